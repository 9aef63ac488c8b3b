//! Writes the content of one merged file. Text is concatenated, and the rows of binary formats are encoded again.

use super::ledger::{Merge, Piece};
use super::staging::{Append, TableFiles};
use crate::sink::output::{BinaryOutput, OutputEncoding, SinkOptions};
use arrow::datatypes::{Field, Schema};
use holdfast_common::limits::SINK_BUFFER_BYTES;
use holdfast_dataflow::compatibility::ColumnType;
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_formats::{ConformingReader, FileCodec, FileError, InputFile, RowChunk, Selection};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Pieces that are opened at once, and their bytes unless one is larger: an object store fetches them concurrently.
const OPENED_MAX: usize = 16;
const OPENED_BYTES_MAX: u64 = 16 << 20;

/// The format of pieces. It is stored with them, because an update may have changed the table when they are merged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::sink) struct Layout {
    pub(super) extension: String,
    /// `None` for text.
    binary: Option<BinaryLayout>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct BinaryLayout {
    /// See [`ColumnType::encode_columns`].
    columns: String,
    /// Those of the format.
    options: BTreeMap<String, String>,
}

impl Layout {
    pub(in crate::sink) fn new(table: &TableSpec, extension: &str, encoding: &OutputEncoding) -> Self {
        let binary = match encoding {
            OutputEncoding::Text(_) => None,
            OutputEncoding::Binary(binary) => {
                let keys = FileCodec::option_keys(table);
                let mut options = table.options.clone();
                options.retain(|key, _| keys.contains(key));
                Some(BinaryLayout {
                    columns: String::from_utf8_lossy(&ColumnType::encode_columns(&binary.schema))
                        .into_owned(),
                    options,
                })
            }
        };
        Self {
            extension: extension.to_owned(),
            binary,
        }
    }
}

impl BinaryLayout {
    /// The format of another script's table. All of its columns are nullable.
    fn output(&self) -> Result<BinaryOutput, ConnectorError> {
        let invalid =
            |reason: String| ConnectorError::conflict(format!("invalid layout of staged files: {reason}"));
        let mut fields = Vec::new();
        for (name, ty) in
            ColumnType::decode_columns(self.columns.as_bytes()).map_err(|e| invalid(e.to_string()))?
        {
            fields.push(Field::new(
                name,
                ty.data_type().map_err(|e| invalid(e.to_string()))?,
                true,
            ));
        }
        let table = TableSpec {
            options: self.options.clone(),
            schema: Arc::new(Schema::new(fields)),
            ..TableSpec::default()
        };
        let options = Options::with_prefix(&table, "");
        match FileCodec::new(&options, &table.schema)? {
            FileCodec::Binary(codec) => BinaryOutput::new(codec, &options, table.schema.clone()),
            FileCodec::Text(_) => Err(invalid("its format is not binary".to_owned())),
        }
    }
}

/// Passes the bytes of a merge's target to `append`.
pub(super) fn write(
    files: &dyn TableFiles,
    output: &SinkOptions,
    layout: &Layout,
    merge: &Merge,
    append: Append<'_>,
) -> Result<(), ConnectorError> {
    let inputs = Inputs { files, merge };
    let is_copy = merge.inputs.len() == 1 && merge.kept.is_none();
    match (&layout.binary, &output.encoding) {
        (None, _) => inputs.concatenate(true, append),
        (Some(_), _) if is_copy => inputs.concatenate(false, append),
        (Some(_), OutputEncoding::Binary(own)) if *layout == output.layout => inputs.encode(own, append),
        (Some(other), _) => inputs.encode(&other.output()?, append),
    }
}

struct Inputs<'a> {
    files: &'a dyn TableFiles,
    merge: &'a Merge,
}

impl Inputs<'_> {
    fn each(
        &self,
        mut visit: impl FnMut(&Piece, InputFile) -> Result<(), ConnectorError>,
    ) -> Result<(), ConnectorError> {
        let mut rest = &self.merge.inputs[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take(OPENED_MAX).take_while(|piece| {
                bytes += piece.size;
                bytes <= OPENED_BYTES_MAX
            });
            let (round, later) = rest.split_at(fitting.count().max(1));
            for (piece, file) in round.iter().zip(self.files.open(round)?) {
                visit(piece, file)?;
            }
            rest = later;
        }
        Ok(())
    }

    fn failed(&self, piece: &Piece, error: FileError) -> ConnectorError {
        let message = format!("cannot merge '{}/{}': {error}", self.files.url(), piece.name);
        match error {
            FileError::Io(cause) => ConnectorError::io(message).caused_by(cause),
            _ => ConnectorError::conflict(message),
        }
    }

    fn check_count(
        &self,
        piece: &Piece,
        unit: &str,
        found: u64,
        expected: u64,
    ) -> Result<(), ConnectorError> {
        if found == expected {
            return Ok(());
        }
        Err(ConnectorError::conflict(format!(
            "the staged file '{}/{}' has {found} {unit} instead of {expected}",
            self.files.url(),
            piece.name
        )))
    }

    /// Only the first piece keeps its header.
    fn concatenate(&self, has_exact_sizes: bool, append: Append<'_>) -> Result<(), ConnectorError> {
        let mut left = self.merge.kept.map_or(u64::MAX, |kept| kept.bytes);
        let mut is_first = true;
        let mut buffer = vec![0; SINK_BUFFER_BYTES];
        self.each(|piece, file| {
            let size = file.size().map_err(|e| self.failed(piece, e.into()))?;
            if has_exact_sizes {
                self.check_count(piece, "bytes", size, piece.size)?;
            }
            let mut offset = if std::mem::take(&mut is_first) {
                0
            } else {
                piece.header
            };
            while offset < size && left > 0 {
                let length = (size - offset).min(left).min(SINK_BUFFER_BYTES as u64);
                let bytes = &mut buffer[..length as usize];
                file.read_exact_at(bytes, offset)
                    .map_err(|e| self.failed(piece, e.into()))?;
                append(bytes)?;
                offset += length;
                left -= length;
            }
            Ok(())
        })
    }

    fn encode(&self, output: &BinaryOutput, append: Append<'_>) -> Result<(), ConnectorError> {
        let unwritable = |error: FileError| {
            ConnectorError::conflict(format!(
                "cannot encode '{}/{}': {error}",
                self.files.url(),
                self.merge.target
            ))
        };
        let mut encoder = (output.encoders)().map_err(unwritable)?;
        let mut left = self.merge.kept.map_or(u64::MAX, |kept| kept.rows);
        let mut buffer = Vec::new();
        self.each(|piece, file| {
            let selection = Selection {
                bytes: 0..file.size().map_err(|e| self.failed(piece, e.into()))?,
                skip: 0,
                columns: Some(&output.schema),
                filter: None,
                report: Arc::new(|_| {}),
            };
            let opened = output
                .codec
                .read(file, &selection)
                .map_err(|e| self.failed(piece, e))?;
            let mut reader = ConformingReader::new(opened.chunks, output.schema.clone());
            let mut count = 0;
            while let Some(chunk) = reader.next(usize::MAX).map_err(|e| self.failed(piece, e))? {
                let rows = match chunk {
                    RowChunk::Rows(rows) => rows,
                    RowChunk::Skipped(_) => continue,
                    RowChunk::Unreadable { reason, .. } => {
                        return Err(self.failed(piece, FileError::Corrupt(reason)));
                    }
                };
                count += rows.num_rows() as u64;
                let taken = left.min(rows.num_rows() as u64);
                left -= taken;
                if taken > 0 {
                    encoder
                        .write(&rows.slice(0, taken as usize), &mut buffer)
                        .map_err(unwritable)?;
                    append(&std::mem::take(&mut buffer))?;
                }
            }
            self.check_count(piece, "rows", count, piece.rows)
        })?;
        encoder.finish(&mut buffer).map_err(unwritable)?;
        append(&buffer)
    }
}
