//! Formats whose files carry their own schema: Parquet and Avro's container files. Their positions count rows, not bytes.

use super::detect::{FileEncoding, HEAD_BYTES, UnsupportedContent, detect_encoding};
use super::input::InputFile;
use crate::DecodeWarning;
use crate::error::FileError;
use crate::format::Medium;
use crate::registry::formats;
use arrow::datatypes::{Fields, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::options::Options;
use holdfast_dataflow::scan_filter::ScanFilter;
use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// Rows that are decoded at once, unless they are large.
pub(crate) const BATCH_ROWS: usize = 8192;

/// The next thing in a file.
pub enum RowChunk {
    Rows(RecordBatch),
    /// One row that cannot be read.
    Unreadable {
        /// Why it cannot be read.
        reason: String,
        /// Its content, for the dead-letter table.
        bytes: Vec<u8>,
    },
    /// So many rows that fail [`Selection::filter`]. A position counts them, so it is valid under any filter.
    Skipped(u64),
}

pub type RowChunks = Box<dyn Iterator<Item = Result<RowChunk, FileError>> + Send>;

/// A file that is being read.
pub struct OpenedFile {
    /// In the file's own types.
    pub chunks: RowChunks,
    /// All fields of the file. Those that are not decoded have the type `Null`.
    pub fields: Fields,
    /// The file's rows before the selected bytes.
    pub rows_before: u64,
}

pub type EncoderFactory = Box<dyn Fn() -> Result<Box<dyn BinaryEncoder>, FileError> + Send + Sync>;

/// Receives the warnings about one file's values. They have no line.
pub type ReportWarning = Arc<dyn Fn(DecodeWarning) + Send + Sync>;

/// What is to be read of a file.
pub struct Selection<'a> {
    /// Groups of rows that begin within these bytes.
    pub bytes: Range<u64>,
    /// So many of their rows were read before.
    pub skip: u64,
    /// Columns by name; `None` for all.
    pub columns: Option<&'a Schema>,
    /// Rows that fail it may be skipped. Its columns are among `columns`.
    pub filter: Option<&'a ScanFilter>,
    /// Called while the rows are decoded.
    pub report: ReportWarning,
}

/// A format with its own schema.
pub trait BinaryCodec: Send + Sync {
    /// The option `format`, and the ending of files.
    fn name(&self) -> &'static str;

    /// What its files begin with.
    fn magic(&self) -> &'static [u8];

    /// Whether a reader can begin in the middle of a file.
    fn is_splittable(&self) -> bool;

    /// Whether its files have statistics by which a reader applies [`Selection::filter`].
    fn has_statistics(&self) -> bool {
        false
    }

    /// A hash that identifies a file, and does not change when rows are appended. `None` if the file is incomplete.
    fn fingerprint(&self, file: &InputFile, size: u64) -> Result<Option<u64>, FileError>;

    fn read(&self, file: InputFile, selection: &Selection<'_>) -> Result<OpenedFile, FileError>;

    /// Counts the rows of a file without decoding them.
    fn count_rows(&self, file: InputFile) -> Result<u64, FileError>;

    /// Checks a sink's options and columns.
    fn encoders(&self, options: &Options<'_>, schema: &SchemaRef) -> Result<EncoderFactory, ConnectorError>;
}

/// Turns rows into the bytes of one file, which it appends to `out` as they become ready.
pub trait BinaryEncoder: Send {
    fn write(&mut self, rows: &RecordBatch, out: &mut Vec<u8>) -> Result<(), FileError>;

    /// Encoded bytes that it holds back.
    fn buffered_bytes(&self) -> usize {
        0
    }

    /// Gives up the rows that it holds back.
    fn flush(&mut self, _out: &mut Vec<u8>) -> Result<(), FileError> {
        Ok(())
    }

    fn finish(&mut self, _out: &mut Vec<u8>) -> Result<(), FileError> {
        Ok(())
    }
}

pub(crate) fn bytes_at(file: &InputFile, range: Range<u64>) -> Result<Vec<u8>, FileError> {
    let mut bytes = vec![0; usize::try_from(range.end.saturating_sub(range.start))?];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}

/// Like [`BinaryCodec::fingerprint`], but rejects a file of another format and names that format.
pub fn identify(format: &dyn BinaryCodec, file: &InputFile, size: u64) -> Result<Option<u64>, FileError> {
    let head = bytes_at(file, 0..size.min(HEAD_BYTES as u64))?;
    if format.magic().starts_with(&head) {
        return Ok(None);
    }
    if head.starts_with(format.magic()) {
        return format.fingerprint(file, size);
    }
    let other = |what, remedy| UnsupportedContent { what, remedy };
    let content = match detect_encoding(&head) {
        _ if head.starts_with(b"PARE") => other("an encrypted Parquet file", "decrypt it"),
        Ok(FileEncoding::Gzip | FileEncoding::Zstandard) => other("compressed as a whole", "decompress it"),
        Ok(_) => other("text", "read it with 'format' = 'csv' or 'json'"),
        Err(content) => content,
    };
    Err(FileError::WrongFormat {
        format: format.name(),
        content,
    })
}

/// The row count of a file, and up to `most` of its rows as text. `None` unless its extension is that of a binary format.
#[must_use]
pub fn preview_file(path: &Path, most: usize) -> Option<std::io::Result<(u64, Vec<String>)>> {
    let extension = path.extension()?;
    let mut codecs = formats(Medium::Files).filter_map(|format| format.binary_codec());
    let format = codecs.find(|codec| extension == codec.name())?;
    let look = || -> Result<_, FileError> {
        let file = InputFile::from(File::open(path)?);
        let selection = Selection {
            bytes: 0..file.size()?,
            skip: 0,
            columns: None,
            filter: None,
            report: Arc::new(|_| {}),
        };
        let (mut chunks, mut lines) = (format.read(file.clone(), &selection)?.chunks, Vec::new());
        let time = Some("%F %T%.f");
        let style = FormatOptions::new()
            .with_timestamp_format(time)
            .with_timestamp_tz_format(time);
        while lines.len() < most
            && let Some(chunk) = chunks.next().transpose()?
        {
            let rows = match chunk {
                RowChunk::Rows(rows) => rows,
                RowChunk::Unreadable { reason, .. } => return Err(FileError::UnreadableRow(reason)),
                RowChunk::Skipped(_) => continue,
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
        Ok((format.count_rows(file)?, lines))
    };
    Some(look().map_err(std::io::Error::other))
}
