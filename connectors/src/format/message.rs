//! Formats of messages, such as the keys and values of Kafka. A message is whole, and holds any number of rows.
//!
//! No call waits. While a schema is fetched or registered elsewhere, `ready` answers `false`, and the [`Wake`] rings when
//! that has changed.

use super::avro::{self, AvroDecoder, AvroEncoder, AvroFormat, AvroMessages};
use super::columns::Columns;
use super::raw::{self, RawOptions};
use super::{
    Decoder, Encoder, Format, Remark, TextColumn, check_schema, csv_options, format_name, json_options,
};
use crate::options::Options;
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::{ConnectorError, Wake};
use holdfast_dataflow::graph::TableSpec;
use std::sync::Arc;

const NAMES: [&str; 5] = ["csv", "json", "raw", "avro", "avro-confluent"];

/// The option `{prefix}format` and the options that this format may have, each with `prefix` before it.
pub(crate) fn keys(table: &TableSpec, prefix: &str) -> Result<Vec<String>, ConnectorError> {
    let options = Options::behind(table, prefix);
    let mut keys = match format_name(&options, &NAMES)? {
        "csv" => csv_options::KEYS.to_vec(),
        "json" => json_options::KEYS.to_vec(),
        "raw" => raw::KEYS.to_vec(),
        "avro" => avro::KEYS.to_vec(),
        _ => avro::confluent_keys(table.options.keys().filter_map(|key| key.strip_prefix(prefix))),
    };
    // Only files have a line of names.
    keys.retain(|key| *key != "csv.skip-header");
    keys.push("format");
    Ok(keys.into_iter().map(|key| options.key(key)).collect())
}

/// A checked format with the columns that its messages hold.
#[derive(Clone)]
pub(crate) struct MessageFormat {
    schema: SchemaRef,
    family: Family<Format, Arc<AvroFormat>>,
}

/// Formats that files have too, and Avro.
#[derive(Clone)]
enum Family<Text, Avro> {
    Text(Text),
    Avro(Avro),
}

impl MessageFormat {
    /// From the options behind `prefix`. `subject` names the schema in a registry unless an option does.
    pub(crate) fn new(
        table: &TableSpec,
        prefix: &str,
        schema: SchemaRef,
        subject: Option<String>,
    ) -> Result<Self, ConnectorError> {
        let options = Options::behind(table, prefix);
        check_schema(&table.name, &schema)?;
        let family = match format_name(&options, &NAMES)? {
            "avro" => Family::Avro(AvroFormat::plain(&table.name, &options, &schema)?),
            "avro-confluent" => Family::Avro(AvroFormat::confluent(&table.name, &options, &schema, subject)?),
            "raw" => Family::Text(Format::Raw(RawOptions::new(&options)?)),
            _ => Family::Text(Format::new(&options)?),
        };
        if let Family::Text(format) = &family {
            format.check(&table.name, &schema)?;
        }
        Ok(Self { schema, family })
    }

    /// Refuses what can be read and not written.
    pub(crate) fn check_sink(&self) -> Result<(), ConnectorError> {
        self.encoder(Wake::default()).map(drop)
    }

    /// The `unread` columns, by their places, are NULL throughout.
    pub(crate) fn decoder(&self, unread: &[usize], wake: Wake) -> MessageDecoder {
        MessageDecoder(match &self.family {
            Family::Text(format) => Family::Text(format.decoder(&self.schema, unread)),
            Family::Avro(format) => Family::Avro(AvroDecoder::new(format.clone(), unread, wake)),
        })
    }

    pub(crate) fn encoder(&self, wake: Wake) -> Result<MessageEncoder, ConnectorError> {
        Ok(MessageEncoder(match &self.family {
            Family::Text(format) => {
                let encoder = format.encoder();
                let names = encoder.names(&RecordBatch::new_empty(self.schema.clone()));
                Family::Text(TextEncoder { encoder, names })
            }
            Family::Avro(format) => Family::Avro(AvroEncoder::new(format.clone(), wake)?),
        }))
    }
}

/// Messages to batches.
pub(crate) struct MessageDecoder(Family<Decoder, AvroDecoder>);

impl MessageDecoder {
    /// Whether [`Self::decode`] can take this message now. If not, its schema is being fetched.
    #[inline]
    pub(crate) fn ready(&mut self, message: Option<&[u8]>) -> Result<bool, ConnectorError> {
        match (&mut self.0, message) {
            (Family::Avro(avro), Some(message)) => avro.ready(message),
            _ => Ok(true),
        }
    }

    /// Takes a message and returns how many rows it has. A null message has none, but in `raw`. Nothing stays of a
    /// message that fails.
    #[inline]
    pub(crate) fn decode(&mut self, message: Option<&[u8]>) -> Result<usize, String> {
        let before = self.rows();
        let result = match (&mut self.0, message) {
            (Family::Text(Decoder::Json(json)), Some(message)) => json.message(message),
            (Family::Text(Decoder::Csv(csv)), Some(message)) => csv.message(message),
            (Family::Text(Decoder::Raw(raw)), message) => raw.message(message),
            (Family::Avro(avro), Some(message)) => avro.message(message),
            (_, None) => Ok(()),
        };
        if result.is_err() {
            self.columns().truncate(before);
        }
        result.map(|()| self.rows() - before)
    }

    /// Rows gathered.
    #[inline]
    pub(crate) fn rows(&self) -> usize {
        match &self.0 {
            Family::Text(text) => text.rows(),
            Family::Avro(avro) => avro.columns.rows(),
        }
    }

    /// The gathered rows, and how many records had errors that were passed over.
    pub(crate) fn flush(&mut self) -> Result<(RecordBatch, u64), ConnectorError> {
        self.columns().finish()
    }

    /// What people should know of the messages since the last call.
    pub(crate) fn remarks(&mut self) -> Vec<Remark> {
        self.columns().remarks()
    }

    fn columns(&mut self) -> &mut Columns {
        match &mut self.0 {
            Family::Text(Decoder::Json(json)) => &mut json.columns,
            Family::Text(Decoder::Csv(csv)) => &mut csv.columns,
            Family::Text(Decoder::Raw(raw)) => &mut raw.columns,
            Family::Avro(avro) => &mut avro.columns,
        }
    }
}

/// Rows to messages.
pub(crate) struct MessageEncoder(Family<TextEncoder, AvroEncoder>);

struct TextEncoder {
    encoder: Encoder,
    names: Vec<Vec<u8>>,
}

impl MessageEncoder {
    /// Whether [`Self::batch`] can take rows now. If not, their schema is being registered.
    pub(crate) fn ready(&mut self) -> Result<bool, ConnectorError> {
        match &mut self.0 {
            Family::Text(_) => Ok(true),
            Family::Avro(avro) => avro.ready(),
        }
    }

    /// Prepares rows whose columns are the format's by their places.
    pub(crate) fn batch<'b>(&'b self, rows: &'b RecordBatch) -> Result<Messages<'b>, ConnectorError> {
        Ok(Messages(match &self.0 {
            Family::Text(text) => Family::Text((text, text.encoder.columns(rows)?)),
            Family::Avro(avro) => Family::Avro(avro.batch(rows)?),
        }))
    }
}

/// The messages of a batch, one for each row.
pub(crate) struct Messages<'b>(Family<(&'b TextEncoder, Vec<TextColumn<'b>>), AvroMessages<'b>>);

impl Messages<'_> {
    /// Appends a row's message; `false` if that is the null message.
    #[inline]
    pub(crate) fn write(&self, out: &mut Vec<u8>, row: usize) -> Result<bool, ConnectorError> {
        match &self.0 {
            Family::Text((text, columns)) => match &text.encoder {
                Encoder::Json(json) => json.row(out, columns, &text.names, row),
                // An empty message would be no row, so a single empty field needs its quotes.
                Encoder::Csv(csv) if columns.len() == 1 => csv.line(out, columns, row)?,
                Encoder::Csv(csv) => csv.row(out, columns, row)?,
                Encoder::Raw(raw) => return raw.message(out, &columns[0], row),
            },
            Family::Avro(avro) => avro.write(out, row)?,
        }
        Ok(true)
    }
}
