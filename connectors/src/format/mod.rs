//! Formats: from bytes to Arrow and back, by the options of a table. This file has the formats of text files, and
//! [`message`] those of messages. All is pure but the client of the schema registry.

mod advice;
pub(crate) mod avro;
mod column;
mod columns;
mod conform;
mod connect;
mod csv_cuts;
mod csv_fill;
mod csv_header;
mod csv_options;
mod csv_read;
mod csv_records;
mod csv_write;
pub(crate) mod cut;
mod decimal;
mod digits;
mod envelope;
mod envelope_read;
#[cfg(feature = "fuzz")]
#[path = "../../../fuzz/src/formats.rs"]
pub mod fuzz;
mod images;
mod json_layout;
mod json_nested;
mod json_object;
mod json_options;
mod json_read;
mod json_scan;
mod json_value;
mod json_write;
mod layout;
pub(crate) mod message;
mod nested;
mod plain;
mod raw;
mod row_lines;
mod text;
pub(crate) mod time;

pub(crate) use column::sql_name;
pub(crate) use columns::check_schema;
pub(crate) use conform::{conform, missing_fields};
#[cfg(feature = "parquet")]
pub(crate) use conform::{find_field, find_name};
pub(crate) use decimal::parse_decimal;
pub(crate) use layout::{Beginning, HEAD_BYTES_MAX, Layout, Remark};
pub(crate) use row_lines::RowLines;
pub(crate) use text::{Style, TextColumn};

use crate::options::Options;
use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use csv_options::CsvOptions;
use csv_read::CsvDecoder;
use csv_write::CsvEncoder;
use envelope::{ENVELOPES, Envelope};
use holdfast_dataflow::connector::{ConnectorError, RowKind};
use json_options::JsonOptions;
use json_read::JsonDecoder;
use json_write::JsonEncoder;
use raw::{RawDecoder, RawOptions};

/// The option `format`: one of `names`, or a JSON format that carries changes.
fn format_name(options: &Options<'_>, names: &[&'static str]) -> Result<&'static str, ConnectorError> {
    let names = [names, &ENVELOPES.map(|envelope| envelope.name)].concat();
    options.required("format", &format!("one of {}", names.join(", ")))?;
    options.choice("format", &names)
}

/// A table's format with its options.
#[derive(Debug, Clone)]
pub(crate) enum Format {
    /// Comma-separated values.
    Csv(CsvOptions),
    /// JSON objects: rows, or changes of rows.
    Json(JsonOptions),
    /// One column, as it is.
    Raw(RawOptions),
}

/// The option keys that a table of this format may have.
pub(crate) fn keys_of(table: &holdfast_dataflow::graph::TableSpec) -> Vec<String> {
    let format = table.options.get("format").map(|f| f.trim().to_ascii_lowercase());
    let mut keys = match format {
        // A table whose format has a wrong name is refused for that, and not for the format's options.
        Some(name) => text_keys(&name).unwrap_or_else(|| table.options.keys().cloned().collect()),
        None => ["csv", "json", "raw"]
            .into_iter()
            .filter_map(text_keys)
            .flatten()
            .collect(),
    };
    keys.push("format".to_owned());
    keys
}

/// The options of a format of texts.
fn text_keys(name: &str) -> Option<Vec<String>> {
    let keys = match name {
        "csv" => csv_options::KEYS,
        "json" => json_options::KEYS,
        "raw" => raw::KEYS,
        _ => return Envelope::named(name).map(Envelope::keys),
    };
    Some(keys.iter().map(|key| (*key).to_owned()).collect())
}

impl Format {
    /// From the options `format`, `csv.*`, `json.*` and `raw.*`.
    pub(crate) fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        match format_name(options, &["csv", "json", "raw", "avro", "parquet"])? {
            "csv" => Ok(Self::Csv(CsvOptions::new(options)?)),
            "json" => Ok(Self::Json(JsonOptions::new(options)?)),
            "raw" => Ok(Self::Raw(RawOptions::of_lines(options)?)),
            name => match Envelope::named(name) {
                Some(envelope) => Ok(Self::Json(JsonOptions::within(envelope, options)?)),
                None => Err(options.wrong("format", "is no format of texts, as csv, json and raw are")),
            },
        }
    }

    /// Whether its records also update and delete rows.
    pub(crate) fn carries_changes(&self) -> bool {
        matches!(self, Self::Json(json) if json.changes.is_some())
    }

    /// Has the column at `place` of a decoder's schema filled with metadata of the records, or says why it cannot be.
    pub(crate) fn read_metadata(&mut self, place: usize, column: &Field, name: &str) -> Result<(), String> {
        match self {
            Self::Json(JsonOptions {
                changes: Some(changes),
                ..
            }) => changes.read_metadata(place, column, name),
            _ => Err(no_metadata(name)),
        }
    }

    /// Refuses what can be read and not written.
    pub(crate) fn check_sink(&self, options: &Options<'_>) -> Result<(), ConnectorError> {
        match self {
            Self::Json(JsonOptions {
                changes: Some(changes),
                ..
            }) if changes.includes_schema => Err(options.wrong(
                "debezium-json.schema-include",
                "is for reading: no schema is written",
            )),
            _ => Ok(()),
        }
    }

    /// Refuses columns that the format cannot hold.
    pub(crate) fn check(&self, table: &str, schema: &Schema) -> Result<(), ConnectorError> {
        check_schema(table, schema)?;
        let mut fields = schema.fields().iter();
        let checked = match self {
            Self::Csv(_) => fields.try_for_each(|field| nested::check_for_csv(field)),
            Self::Json(_) => fields.try_for_each(|field| nested::check_for_json(field)),
            Self::Raw(raw) => raw.check(schema),
        };
        checked.map_err(|reason| ConnectorError::Definition(format!("table '{table}': {reason}")))
    }

    /// The usual ending of a file's name.
    pub(crate) fn extension(&self) -> &'static str {
        match self {
            Self::Csv(_) => "csv",
            Self::Json(_) => "json",
            Self::Raw(_) => "txt",
        }
    }

    /// A decoder for a schema that [`Self::check`] has accepted. The `unread` columns, by their places, are NULL throughout.
    pub(crate) fn decoder(&self, schema: &SchemaRef, unread: &[usize]) -> Decoder {
        match self {
            Self::Csv(options) => Decoder::Csv(CsvDecoder::new(schema, unread, options.clone())),
            Self::Json(options) => Decoder::Json(JsonDecoder::new(schema, unread, options.clone())),
            Self::Raw(options) => Decoder::Raw(RawDecoder::new(schema, unread, options.clone())),
        }
    }

    /// An encoder.
    pub(crate) fn encoder(&self) -> Encoder {
        match self {
            Self::Csv(options) => Encoder::Csv(CsvEncoder::new(options.clone())),
            Self::Json(options) => Encoder::Json(JsonEncoder::new(options.clone())),
            Self::Raw(options) => Encoder::Raw(options.clone()),
        }
    }
}

fn no_metadata(name: &str) -> String {
    format!(
        "asks its format for the metadata '{name}'; only debezium-json and the other JSON formats of changes have any"
    )
}

/// Where and why a record does not parse.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ParseFailure {
    /// Line of the record, 1 being the first line of the input.
    pub line: u64,
    /// What is wrong, with the column and the text.
    pub reason: String,
    /// `None` if decoding cannot go on after it.
    pub record: Option<BadRecord>,
}

/// Where a record is that does not parse. The decoder keeps the rows before it, and nothing of the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BadRecord {
    /// What the call took before it.
    pub before: Decoded,
    /// The record with its line end.
    pub extent: Decoded,
    /// Its bytes without the line end.
    pub length: usize,
}

/// What a call of a decoder did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Decoded {
    /// Bytes of whole records that were taken.
    pub bytes: usize,
    /// Lines in them.
    pub lines: u64,
}

/// Bytes to batches. The caller shows it a window of the input that begins at a record and moves it on by what was
/// taken; what remains is shown again with more behind it.
pub(crate) enum Decoder {
    Csv(CsvDecoder),
    Json(JsonDecoder),
    Raw(RawDecoder),
}

impl Decoder {
    /// Takes whole records from `input` until `max_rows` rows are gathered. `at_end`: nothing follows `input`, so its last
    /// record needs no line end. `first_line` is the line number of `input`'s first byte.
    pub(crate) fn decode(
        &mut self,
        input: &[u8],
        at_end: bool,
        first_line: u64,
        max_rows: usize,
    ) -> Result<Decoded, ParseFailure> {
        match self {
            Self::Csv(csv) => csv.decode(input, at_end, first_line, max_rows),
            Self::Json(json) => json.decode(input, at_end, first_line, max_rows),
            Self::Raw(raw) => raw.lines(input, at_end, first_line, max_rows),
        }
    }

    /// What `head`, the first bytes of a file without a byte order mark, says of its records; `None` if more of the file
    /// must be seen. `at_end`: nothing follows `head`. [`HEAD_BYTES_MAX`] bytes always suffice.
    pub(crate) fn beginning(&self, head: &[u8], at_end: bool) -> Result<Option<Beginning>, ParseFailure> {
        match self {
            Self::Csv(csv) => csv.beginning(head, at_end),
            Self::Json(json) => Ok(json.beginning(head, at_end)),
            Self::Raw(_) => Ok(Some(Beginning::default())),
        }
    }

    /// What is decoded next is of a file that begins so.
    pub(crate) fn use_layout(&mut self, layout: &Layout) {
        match self {
            Self::Csv(csv) => csv.use_layout(layout),
            Self::Json(json) => json.use_layout(layout),
            Self::Raw(_) => {}
        }
    }

    /// What people should know of the records decoded since the last call.
    pub(crate) fn remarks(&mut self) -> Vec<Remark> {
        match self {
            Self::Csv(csv) => csv.remarks(),
            Self::Json(json) => json.remarks(),
            Self::Raw(raw) => raw.columns.remarks(),
        }
    }

    /// Passes over the first line of a record that is longer than any may be, if the options ask for it and one ends there.
    pub(crate) fn drop_line(&mut self, input: &[u8]) -> Option<Decoded> {
        match self {
            Self::Csv(csv) => csv.drop_line(input),
            Self::Json(_) | Self::Raw(_) => None,
        }
    }

    /// Rows gathered.
    pub(crate) fn rows(&self) -> usize {
        match self {
            Self::Csv(csv) => csv.rows(),
            Self::Json(json) => json.rows(),
            Self::Raw(raw) => raw.columns.rows(),
        }
    }

    /// The lines of the gathered rows. Goes with each [`Self::flush`].
    pub(crate) fn take_lines(&mut self) -> RowLines {
        match self {
            Self::Csv(csv) => csv.columns.row_lines.take(),
            Self::Json(json) => json.columns.row_lines.take(),
            Self::Raw(raw) => raw.columns.row_lines.take(),
        }
    }

    /// The kinds of the gathered rows; none unless the format carries changes. Goes with each [`Self::flush`].
    pub(crate) fn take_kinds(&mut self) -> Vec<RowKind> {
        match self {
            Self::Json(json) => std::mem::take(&mut json.columns.kinds),
            Self::Csv(_) | Self::Raw(_) => Vec::new(),
        }
    }

    /// How many rows since the last call may belong to a database's snapshot.
    pub(crate) fn take_snapshot_rows(&mut self) -> u64 {
        match self {
            Self::Json(json) => std::mem::take(&mut json.columns.snapshot_rows),
            Self::Csv(_) | Self::Raw(_) => 0,
        }
    }

    /// The gathered rows, and how many records had errors that were passed over.
    pub(crate) fn flush(&mut self) -> Result<(RecordBatch, u64), ConnectorError> {
        match self {
            Self::Csv(csv) => csv.flush(),
            Self::Json(json) => json.flush(),
            Self::Raw(raw) => raw.columns.finish(),
        }
    }
}

/// Batches to bytes.
pub(crate) enum Encoder {
    Csv(CsvEncoder),
    Json(JsonEncoder),
    Raw(RawOptions),
}

impl Encoder {
    /// Appends what a file begins with.
    pub(crate) fn header(&self, out: &mut Vec<u8>, schema: &Schema) -> Result<(), ConnectorError> {
        match self {
            Self::Csv(csv) => csv.header(out, schema),
            Self::Json(_) | Self::Raw(_) => Ok(()),
        }
    }

    /// Prepares a batch's columns.
    pub(crate) fn columns<'b>(&self, rows: &'b RecordBatch) -> Result<Vec<TextColumn<'b>>, ConnectorError> {
        rows.columns().iter().map(TextColumn::new).collect()
    }

    /// The batch's column names as they stand in every row, if the format repeats them.
    pub(crate) fn names(&self, rows: &RecordBatch) -> Vec<Vec<u8>> {
        match self {
            Self::Csv(_) | Self::Raw(_) => Vec::new(),
            Self::Json(json) => json.names(rows.schema_ref()),
        }
    }

    /// Appends one row with its line end. Only a format that carries changes writes whether it `adds` the row.
    pub(crate) fn row(
        &self,
        out: &mut Vec<u8>,
        columns: &[TextColumn<'_>],
        names: &[Vec<u8>],
        row: usize,
        adds: bool,
    ) -> Result<(), ConnectorError> {
        match self {
            Self::Csv(csv) => csv.line(out, columns, row)?,
            Self::Json(json) => json.change(out, columns, names, row, adds),
            Self::Raw(raw) => raw.line(out, &columns[0], row)?,
        }
        out.push(b'\n');
        Ok(())
    }
}

#[cfg(test)]
mod csv_tests;
#[cfg(test)]
mod tests;
