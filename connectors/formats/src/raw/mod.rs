//! The format `raw`: a message, or a line of a file, is the value of the only column. Pure.

mod charset;
pub(crate) mod codec;

pub(crate) use codec::RawDecoder;

use crate::builder::batch::check_schema;
use crate::format::{Format, Medium, invalid_table, owned_keys};
use crate::message::{EncodeMessages, MessageFactory, MessageSpec, WriteMessage};
use crate::registry::{AnyDecoder, AnyWriter};
use crate::{FileCodec, LineBatch, LineEnds, TextCodec, TextColumn, TextDecoder};
use arrow::datatypes::{Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use codec::RawOptions;
use holdfast_dataflow::connector::{ConnectorError, RowKind, Wake};
use holdfast_dataflow::options::Options;
use std::sync::Arc;

pub(crate) struct RawFormat;

impl Format for RawFormat {
    fn identifier(&self) -> &'static str {
        "raw"
    }

    fn media(&self) -> &'static [Medium] {
        &[Medium::Files, Medium::Messages]
    }

    fn option_keys(&self, _: Medium, _: &Options<'_>) -> Vec<String> {
        owned_keys(codec::OPTIONS)
    }

    fn file_codec(&self, options: &Options<'_>, schema: &Schema) -> Result<FileCodec, ConnectorError> {
        let raw = RawOptions::of_lines(options)?;
        check_columns(&raw, &options.table().name, schema)?;
        Ok(FileCodec::Text(Arc::new(raw)))
    }

    fn message_factory(&self, spec: MessageSpec<'_>) -> Result<Arc<dyn MessageFactory>, ConnectorError> {
        let raw = RawOptions::new(spec.options)?;
        check_columns(&raw, &spec.options.table().name, &spec.schema)?;
        Ok(Arc::new(RawMessageFactory {
            options: raw,
            schema: spec.schema,
        }))
    }
}

fn check_columns(raw: &RawOptions, table: &str, schema: &Schema) -> Result<(), ConnectorError> {
    check_schema(table, schema)?;
    raw.check(schema).map_err(|error| invalid_table(table, error))
}

impl TextCodec for RawOptions {
    fn extension(&self) -> &'static str {
        "txt"
    }

    fn decoder(&self, schema: &SchemaRef, unread: &[usize]) -> Box<dyn TextDecoder> {
        Box::new(RawDecoder::new(schema, unread, self.clone()))
    }

    fn line_ends(&self, text: &mut dyn Iterator<Item = u8>, is_complete: bool) -> LineEnds {
        match self.splits_at_carriage_returns() {
            true => LineEnds::LineFeed,
            false => self.boundary_finder().line_ends(text, is_complete),
        }
    }

    fn write_lines(&self, out: &mut Vec<u8>, batch: &LineBatch<'_>) -> Result<usize, ConnectorError> {
        let column = TextColumn::new(batch.rows.column(0))?;
        batch.write_with(out, |out, row| self.line(out, &column, row))
    }
}

struct RawMessageFactory {
    options: RawOptions,
    schema: SchemaRef,
}

impl MessageFactory for RawMessageFactory {
    fn decoder(&self, unread: &[usize], _: Wake) -> AnyDecoder {
        AnyDecoder::Raw(RawDecoder::new(&self.schema, unread, self.options.clone()))
    }

    fn encoder(&self, _: Wake) -> Result<Box<dyn EncodeMessages>, ConnectorError> {
        Ok(Box::new(self.options.clone()))
    }
}

impl EncodeMessages for RawOptions {
    fn batch<'b>(&'b self, rows: &'b RecordBatch, _: &'b [RowKind]) -> Result<AnyWriter<'b>, ConnectorError> {
        Ok(AnyWriter::Raw(RawMessages {
            options: self,
            column: TextColumn::new(rows.column(0))?,
        }))
    }
}

/// The values of a column as messages.
pub struct RawMessages<'b> {
    options: &'b RawOptions,
    column: TextColumn<'b>,
}

impl WriteMessage for RawMessages<'_> {
    #[inline]
    fn write_message(&self, out: &mut Vec<u8>, row: usize) -> Result<bool, ConnectorError> {
        self.options.message(out, &self.column, row)
    }
}
