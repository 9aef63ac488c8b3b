//! The format `csv`, for files and messages. Pure.

pub(crate) mod ambiguity;
mod arrays;
mod decoder;
mod encoder;
mod fill;
pub(crate) mod header;
mod later_headers;
mod names;
pub(crate) mod options;
pub(crate) mod records;
mod scanner;
#[cfg(target_arch = "x86_64")]
mod unquoted;

pub(crate) use decoder::CsvDecoder;

use crate::builder::batch::check_schema;
use crate::builder::nested::check_for_csv;
use crate::format::{Format, Medium, invalid_table, owned_keys};
use crate::message::{EncodeMessages, MessageFactory, MessageSpec, WriteMessage};
use crate::registry::{AnyDecoder, AnyWriter};
use crate::{BoundaryFinder, FileCodec, LineBatch, TextCodec, TextColumn, TextDecoder};
use arrow::datatypes::{Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use encoder::CsvEncoder;
use holdfast_dataflow::connector::{ConnectorError, RowKind, Wake};
use holdfast_dataflow::options::Options;
use options::CsvOptions;
use std::sync::Arc;

pub(crate) struct CsvFormat;

impl Format for CsvFormat {
    fn identifier(&self) -> &'static str {
        "csv"
    }

    fn media(&self) -> &'static [Medium] {
        &[Medium::Files, Medium::Messages]
    }

    fn option_keys(&self, medium: Medium, _: &Options<'_>) -> Vec<String> {
        let mut keys = owned_keys(options::OPTIONS);
        // Only files have a header line.
        keys.retain(|key| medium == Medium::Files || key != "csv.skip-header");
        keys
    }

    fn file_codec(&self, options: &Options<'_>, schema: &Schema) -> Result<FileCodec, ConnectorError> {
        Ok(FileCodec::Text(Arc::new(validate(options, schema)?)))
    }

    fn message_factory(&self, spec: MessageSpec<'_>) -> Result<Arc<dyn MessageFactory>, ConnectorError> {
        Ok(Arc::new(CsvMessageFactory {
            options: validate(spec.options, &spec.schema)?,
            schema: spec.schema,
        }))
    }
}

fn validate(options: &Options<'_>, schema: &Schema) -> Result<CsvOptions, ConnectorError> {
    let table = &options.table().name;
    let csv = CsvOptions::new(options)?;
    check_schema(table, schema)?;
    for field in schema.fields() {
        check_for_csv(field).map_err(|error| invalid_table(table, error))?;
    }
    Ok(csv)
}

impl TextCodec for CsvOptions {
    fn extension(&self) -> &'static str {
        "csv"
    }

    fn has_multiline_fields(&self) -> bool {
        true
    }

    fn decoder(&self, schema: &SchemaRef, unread: &[usize]) -> Box<dyn TextDecoder> {
        Box::new(CsvDecoder::new(schema, unread, self.clone()))
    }

    fn boundary_finder(&self) -> BoundaryFinder {
        BoundaryFinder::for_csv(self)
    }

    fn write_header(&self, out: &mut Vec<u8>, schema: &Schema) -> Result<(), ConnectorError> {
        CsvEncoder::new(self).header(out, schema)
    }

    fn write_lines(&self, out: &mut Vec<u8>, batch: &LineBatch<'_>) -> Result<usize, ConnectorError> {
        CsvEncoder::new(self).lines(out, batch)
    }
}

struct CsvMessageFactory {
    options: CsvOptions,
    schema: SchemaRef,
}

impl MessageFactory for CsvMessageFactory {
    fn decoder(&self, unread: &[usize], _: Wake) -> AnyDecoder {
        AnyDecoder::Csv(CsvDecoder::new(&self.schema, unread, self.options.clone()))
    }

    fn encoder(&self, _: Wake) -> Result<Box<dyn EncodeMessages>, ConnectorError> {
        Ok(Box::new(self.options.clone()))
    }
}

impl EncodeMessages for CsvOptions {
    fn batch<'b>(&'b self, rows: &'b RecordBatch, _: &'b [RowKind]) -> Result<AnyWriter<'b>, ConnectorError> {
        Ok(AnyWriter::Csv(CsvMessages {
            encoder: CsvEncoder::new(self),
            columns: TextColumn::all(rows)?,
        }))
    }
}

/// The rows of a batch as CSV messages.
pub struct CsvMessages<'b> {
    encoder: CsvEncoder<'b>,
    columns: Vec<TextColumn<'b>>,
}

impl WriteMessage for CsvMessages<'_> {
    #[inline]
    fn write_message(&self, out: &mut Vec<u8>, row: usize) -> Result<bool, ConnectorError> {
        match self.columns.len() {
            // An empty message has no row, so a single empty field needs its quotes.
            1 => self.encoder.line(out, &self.columns, row)?,
            _ => self.encoder.row(out, &self.columns, row)?,
        }
        Ok(true)
    }
}
