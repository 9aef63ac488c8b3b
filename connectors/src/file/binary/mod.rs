//! Formats whose files carry their own schema: Parquet and Avro's container files. Their positions count rows, not bytes.

mod avro;
#[cfg(feature = "parquet")]
mod parquet;
mod reader;
mod rows;
#[cfg(test)]
mod testing;

pub(super) use reader::BinaryReader;

use super::content::{Coding, HEAD_BYTES, coding};
use crate::options::Options;
use arrow::datatypes::{Fields, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use holdfast_dataflow::connector::ConnectorError;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

/// What is wrong with a file. The caller adds its name.
pub(super) type Reason = Box<dyn std::error::Error + Send + Sync>;

/// Rows that are decoded at once, unless they are large.
const BATCH_ROWS: usize = 8192;

/// The next thing in a file.
pub(super) enum Chunk {
    Rows(RecordBatch),
    /// One row that cannot be read.
    Unreadable {
        reason: String,
        bytes: Vec<u8>,
    },
}

type Chunks = Box<dyn Iterator<Item = Result<Chunk, Reason>> + Send>;

/// A file that is being read.
pub(super) struct Opened {
    /// In the file's own types.
    chunks: Chunks,
    /// All fields of the file. Those that are not decoded have the type `Null`.
    fields: Fields,
    /// The file's rows before the selected bytes.
    rows_before: u64,
}

/// Begins a file.
pub(super) type NewEncoder = Box<dyn Fn() -> Result<Box<dyn BinaryEncoder>, Reason> + Send + Sync>;

/// What is to be read of a file.
pub(super) struct Selection<'a> {
    /// Groups of rows that begin within these bytes.
    bytes: Range<u64>,
    /// So many of their rows were read before.
    skip: u64,
    /// Columns by name; `None` for all.
    columns: Option<&'a Schema>,
}

/// A format with its own schema.
pub(super) trait BinaryFormat: Send + Sync {
    /// The option `format`, and the ending of files.
    fn name(&self) -> &'static str;

    /// What its files begin with.
    fn magic(&self) -> &'static [u8];

    /// Its options.
    fn keys(&self) -> &'static [&'static str];

    /// Whether a reader can begin in the middle of a file.
    fn may_be_cut(&self) -> bool;

    /// A hash that tells a file from others and stays when rows are appended; `None` if the file lacks its end.
    fn fingerprint(&self, file: &File, size: u64) -> Result<Option<u64>, Reason>;

    fn read(&self, file: File, selection: &Selection<'_>) -> Result<Opened, Reason>;

    fn count_rows(&self, file: File) -> Result<u64, Reason>;

    /// Checks a sink's options and columns.
    fn encoders(&self, options: &Options<'_>, schema: &SchemaRef) -> Result<NewEncoder, ConnectorError>;
}

/// Turns rows into the bytes of one file, which it appends to `out` as they become ready.
pub(super) trait BinaryEncoder: Send {
    fn write(&mut self, rows: &RecordBatch, out: &mut Vec<u8>) -> Result<(), Reason>;

    /// Encoded bytes that it holds back.
    fn held_bytes(&self) -> usize {
        0
    }

    /// Gives up the rows that it holds back.
    fn flush(&mut self, _out: &mut Vec<u8>) -> Result<(), Reason> {
        Ok(())
    }

    /// Ends the file.
    fn finish(&mut self, _out: &mut Vec<u8>) -> Result<(), Reason> {
        Ok(())
    }
}

/// The format of a name, if it is a binary one of this build.
pub(super) fn named(name: &str) -> Option<Arc<dyn BinaryFormat>> {
    match name {
        "avro" => Some(Arc::new(avro::Avro)),
        #[cfg(feature = "parquet")]
        "parquet" => Some(Arc::new(parquet::Parquet)),
        _ => None,
    }
}

fn damaged(detail: impl std::fmt::Display) -> Reason {
    format!("the file is damaged ({detail}): restore it from a copy, or write it again").into()
}

fn bytes_at(file: &File, range: Range<u64>) -> Result<Vec<u8>, Reason> {
    let mut bytes = vec![0; usize::try_from(range.end.saturating_sub(range.start))?];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}

/// As [`BinaryFormat::fingerprint`]; a file of another kind is refused with what it is.
fn identify(format: &dyn BinaryFormat, file: &File, size: u64) -> Result<Option<u64>, Reason> {
    let head = bytes_at(file, 0..size.min(HEAD_BYTES as u64))?;
    if format.magic().starts_with(&head) {
        return Ok(None);
    }
    if head.starts_with(format.magic()) {
        return format.fingerprint(file, size);
    }
    let (what, remedy) = match coding(&head) {
        _ if head.starts_with(b"PARE") => ("an encrypted Parquet file", "decrypt it"),
        Ok(Coding::Gzip | Coding::Zstandard) => ("compressed as a whole", "unpack it"),
        Ok(_) => ("text", "read it with 'format' = 'csv' or 'json'"),
        Err(foreign) => (foreign.what, foreign.remedy),
    };
    let name = format.name();
    Err(format!("the table's format is {name}, and the file is {what}: {remedy}, or leave it out with 'source.path.regex-pattern'").into())
}

/// For people: how many rows a file has, and up to `most` of them as text. `None` unless its ending is a binary format's.
#[must_use]
pub fn first_rows(path: &Path, most: usize) -> Option<std::io::Result<(u64, Vec<String>)>> {
    let format = named(path.extension()?.to_str()?)?;
    let look = || -> Result<_, Reason> {
        let file = File::open(path)?;
        let selection = Selection {
            bytes: 0..file.metadata()?.len(),
            skip: 0,
            columns: None,
        };
        let (mut chunks, mut lines) = (format.read(file, &selection)?.chunks, Vec::new());
        let time = Some("%F %T%.f");
        let style = FormatOptions::new()
            .with_timestamp_format(time)
            .with_timestamp_tz_format(time);
        while lines.len() < most
            && let Some(chunk) = chunks.next().transpose()?
        {
            let rows = match chunk {
                Chunk::Rows(rows) => rows,
                Chunk::Unreadable { reason, .. } => return Err(reason.into()),
            };
            let columns = rows
                .columns()
                .iter()
                .map(|column| ArrayFormatter::try_new(column, &style));
            let columns = columns.collect::<Result<Vec<_>, _>>()?;
            for row in 0..rows.num_rows().min(most - lines.len()) {
                let values: Vec<String> = columns
                    .iter()
                    .map(|column| column.value(row).to_string())
                    .collect();
                lines.push(values.join(","));
            }
        }
        Ok((format.count_rows(File::open(path)?)?, lines))
    };
    Some(look().map_err(std::io::Error::other))
}
