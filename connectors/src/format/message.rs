//! Formats of messages, such as the keys and values of Kafka. A message is whole, and holds any number of rows.
//!
//! No call waits. While a schema is fetched or registered elsewhere, `ready` answers `false`, and the [`Wake`] rings when
//! that has changed.

use super::avro::debezium::{self, Unwrapping};
use super::avro::{self, AvroDecoder, AvroEncoder, AvroFormat, AvroMessages};
use super::columns::Columns;
use super::envelope::Envelope;
use super::images::{ImageOptions, PLACEHOLDER_OPTION};
use super::raw::RawOptions;
use super::{
    Decoder, Encoder, Format, Remark, TextColumn, check_schema, format_name, no_metadata, text_keys,
};
use crate::options::Options;
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::{ConnectorError, RowKind, Wake};
use holdfast_dataflow::graph::TableSpec;
use std::sync::Arc;

const NAMES: [&str; 6] = ["csv", "json", "raw", "avro", "avro-confluent", debezium::NAME];

/// The option `{prefix}format` and the options that this format may have, each with `prefix` before it.
pub(crate) fn keys(table: &TableSpec, prefix: &str) -> Result<Vec<String>, ConnectorError> {
    let options = Options::behind(table, prefix);
    let name = format_name(&options, &NAMES)?;
    let mut keys = match text_keys(name) {
        Some(keys) => keys,
        None if name == "avro" => avro::KEYS.iter().map(|key| (*key).to_owned()).collect(),
        None => {
            // Debezium's options are Confluent's with its name before them.
            let maker = name.strip_suffix("avro-confluent").unwrap_or_default();
            let given = table
                .options
                .keys()
                .filter_map(|key| key.strip_prefix(prefix)?.strip_prefix(maker));
            avro::confluent_keys(given)
                .iter()
                .map(|key| format!("{maker}{key}"))
                .collect()
        }
    };
    if name == debezium::NAME {
        keys.push(format!("{name}.{PLACEHOLDER_OPTION}"));
    }
    // Only files have a line of names.
    keys.retain(|key| key != "csv.skip-header");
    keys.push("format".to_owned());
    Ok(keys.iter().map(|key| options.key(key)).collect())
}

/// Whether the messages of the format behind `prefix` also update and delete rows.
pub(crate) fn carries_changes(table: &TableSpec, prefix: &str) -> bool {
    let name = format_name(&Options::behind(table, prefix), &NAMES);
    name.is_ok_and(|name| name == debezium::NAME || Envelope::named(name).is_some())
}

/// A checked format with the columns that its messages hold.
#[derive(Clone)]
pub(crate) struct MessageFormat {
    schema: SchemaRef,
    family: Family<Format, Arc<AvroFormat>>,
    /// If Avro's records are Debezium's envelopes.
    images: Option<ImageOptions>,
    option_names: OptionNames,
}

/// Spells the options in a format's advice as the table must, with `key.` or `value.` before them.
#[derive(Clone)]
struct OptionNames {
    prefix: String,
    format: &'static str,
}

impl OptionNames {
    #[cold]
    fn qualify(&self, advice: &str) -> String {
        let Self { prefix, format } = self;
        let advice = advice.replace(&format!("'{format}."), &format!("'{prefix}{format}."));
        advice.replace("'format'", &format!("'{prefix}format'"))
    }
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
        let name = format_name(&options, &NAMES)?;
        let family = match name {
            "avro" => Family::Avro(AvroFormat::plain(&table.name, &options, &schema)?),
            "avro-confluent" => Family::Avro(AvroFormat::confluent(&table.name, &options, &schema, subject)?),
            debezium::NAME => {
                let (options, envelope) = (
                    options.renamed("avro-confluent", name),
                    debezium::envelope(&schema),
                );
                Family::Avro(AvroFormat::confluent(&table.name, &options, &envelope, subject)?)
            }
            "raw" => Family::Text(Format::Raw(RawOptions::new(&options)?)),
            _ => Family::Text(Format::new(&options)?),
        };
        if let Family::Text(format) = &family {
            format.check(&table.name, &schema)?;
        }
        Ok(Self {
            schema,
            family,
            option_names: OptionNames {
                prefix: prefix.to_owned(),
                format: name,
            },
            images: (name == debezium::NAME)
                .then(|| ImageOptions::new(&options, Some(name)))
                .transpose()?,
        })
    }

    /// As [`Format::read_metadata`].
    pub(crate) fn read_metadata(&mut self, place: usize, name: &str) -> Result<(), String> {
        match &mut self.family {
            Family::Text(format) => format.read_metadata(place, self.schema.field(place), name),
            Family::Avro(_) => Err(no_metadata(name)),
        }
    }

    /// Refuses what can be read and not written.
    pub(crate) fn check_sink(&self, options: &Options<'_>) -> Result<(), ConnectorError> {
        if let Family::Text(format) = &self.family {
            format.check_sink(options)?;
        }
        self.encoder(Wake::default()).map(drop)
    }

    /// The `unread` columns, by their places, are NULL throughout.
    pub(crate) fn decoder(&self, unread: &[usize], wake: Wake) -> MessageDecoder {
        let family = match &self.family {
            Family::Text(format) => Family::Text(format.decoder(&self.schema, unread)),
            Family::Avro(format) if self.images.is_some() => {
                Family::Avro(AvroDecoder::new(format.clone(), &[], wake))
            }
            Family::Avro(format) => Family::Avro(AvroDecoder::new(format.clone(), unread, wake)),
        };
        let unwrapping = self
            .images
            .clone()
            .map(|images| Unwrapping::new(self.schema.clone(), images, unread));
        let mut decoder = MessageDecoder {
            family,
            unwrapping,
            option_names: self.option_names.clone(),
        };
        decoder.columns().reports_placeholders =
            matches!(self.option_names.format, "json" | "avro-confluent");
        decoder
    }

    pub(crate) fn encoder(&self, wake: Wake) -> Result<MessageEncoder, ConnectorError> {
        let family = match &self.family {
            Family::Text(format) => {
                let encoder = format.encoder();
                let names = encoder.names(&RecordBatch::new_empty(self.schema.clone()));
                Family::Text(TextEncoder { encoder, names })
            }
            Family::Avro(format) => Family::Avro(AvroEncoder::new(format.clone(), wake)?),
        };
        Ok(MessageEncoder {
            family,
            is_wrapped: self.images.is_some(),
        })
    }
}

/// Messages to batches.
pub(crate) struct MessageDecoder {
    family: Family<Decoder, AvroDecoder>,
    unwrapping: Option<Unwrapping>,
    option_names: OptionNames,
}

impl MessageDecoder {
    /// Whether [`Self::decode`] can take this message now. If not, its schema is being fetched.
    #[inline]
    pub(crate) fn ready(&mut self, message: Option<&[u8]>) -> Result<bool, ConnectorError> {
        match (&mut self.family, message) {
            (Family::Avro(avro), Some(message)) => avro.ready(message),
            _ => Ok(true),
        }
    }

    /// Takes a message and returns how many rows it has. A null message has none, but in `raw`. Nothing stays of a
    /// message that fails.
    #[inline]
    pub(crate) fn decode(&mut self, message: Option<&[u8]>) -> Result<usize, String> {
        let (before, records) = (self.rows(), self.columns().rows());
        let mut result = match (&mut self.family, message) {
            (Family::Text(Decoder::Json(json)), Some(message)) => json.message(message),
            (Family::Text(Decoder::Csv(csv)), Some(message)) => csv.message(message),
            (Family::Text(Decoder::Raw(raw)), message) => raw.message(message),
            (Family::Avro(avro), Some(message)) => avro.message(message),
            (_, None) => Ok(()),
        };
        if let (Ok(()), Some(unwrapping), Family::Avro(avro)) =
            (&result, &mut self.unwrapping, &mut self.family)
            && avro.columns.rows() > records
        {
            result = unwrapping.follow(&mut avro.columns);
        }
        if let Err(reason) = result {
            self.columns().truncate(records);
            return Err(self.option_names.qualify(&reason));
        }
        Ok(self.rows() - before)
    }

    /// Rows gathered.
    #[inline]
    pub(crate) fn rows(&self) -> usize {
        match (&self.family, &self.unwrapping) {
            (Family::Text(text), _) => text.rows(),
            (Family::Avro(avro), None) => avro.columns.rows(),
            (Family::Avro(_), Some(unwrapping)) => unwrapping.rows(),
        }
    }

    /// As [`Decoder::take_kinds`].
    pub(crate) fn take_kinds(&mut self) -> Vec<RowKind> {
        match &mut self.unwrapping {
            Some(unwrapping) => std::mem::take(&mut unwrapping.kinds),
            None => std::mem::take(&mut self.columns().kinds),
        }
    }

    /// As [`Decoder::take_snapshot_rows`].
    pub(crate) fn take_snapshot_rows(&mut self) -> u64 {
        std::mem::take(&mut self.columns().snapshot_rows)
    }

    /// The gathered rows, and how many records had errors that were passed over.
    pub(crate) fn flush(&mut self) -> Result<(RecordBatch, u64), ConnectorError> {
        let (records, bad) = self.columns().finish()?;
        match &mut self.unwrapping {
            Some(unwrapping) => Ok((unwrapping.finish(&records).map_err(in_envelope)?, bad)),
            None => Ok((records, bad)),
        }
    }

    /// What people should know of the messages since the last call.
    pub(crate) fn remarks(&mut self) -> Vec<Remark> {
        let mut remarks = self.columns().remarks();
        for remark in &mut remarks {
            remark.example = self.option_names.qualify(&remark.example);
        }
        remarks
    }

    fn columns(&mut self) -> &mut Columns {
        match &mut self.family {
            Family::Text(Decoder::Json(json)) => &mut json.columns,
            Family::Text(Decoder::Csv(csv)) => &mut csv.columns,
            Family::Text(Decoder::Raw(raw)) => &mut raw.columns,
            Family::Avro(avro) => &mut avro.columns,
        }
    }
}

fn in_envelope(error: arrow::error::ArrowError) -> ConnectorError {
    ConnectorError::Data(format!(
        "a row of {} does not fit the table: {error}",
        debezium::NAME
    ))
}

/// Rows to messages.
pub(crate) struct MessageEncoder {
    family: Family<TextEncoder, AvroEncoder>,
    is_wrapped: bool,
}

struct TextEncoder {
    encoder: Encoder,
    names: Vec<Vec<u8>>,
}

impl MessageEncoder {
    /// Whether [`Self::batch`] can take rows now. If not, their schema is being registered.
    pub(crate) fn ready(&mut self) -> Result<bool, ConnectorError> {
        match &mut self.family {
            Family::Text(_) => Ok(true),
            Family::Avro(avro) => avro.ready(),
        }
    }

    /// Prepares rows whose columns are the format's by their places. Without `kinds` all are new.
    pub(crate) fn batch<'b>(
        &'b self,
        rows: &'b RecordBatch,
        kinds: &'b [RowKind],
    ) -> Result<Messages<'b>, ConnectorError> {
        let family = match &self.family {
            Family::Text(text) => Family::Text((text, text.encoder.columns(rows)?)),
            Family::Avro(avro) if self.is_wrapped => {
                Family::Avro(avro.batch(&debezium::wrap(rows, kinds).map_err(in_envelope)?)?)
            }
            Family::Avro(avro) => Family::Avro(avro.batch(rows)?),
        };
        Ok(Messages { family, kinds })
    }
}

/// The messages of a batch, one for each row.
pub(crate) struct Messages<'b> {
    family: Family<(&'b TextEncoder, Vec<TextColumn<'b>>), AvroMessages<'b>>,
    kinds: &'b [RowKind],
}

impl Messages<'_> {
    /// Appends a row's message; `false` if that is the null message.
    #[inline]
    pub(crate) fn write(&self, out: &mut Vec<u8>, row: usize) -> Result<bool, ConnectorError> {
        match &self.family {
            Family::Text((text, columns)) => match &text.encoder {
                Encoder::Json(json) => {
                    let adds = self.kinds.get(row).is_none_or(|kind| kind.adds());
                    json.change(out, columns, &text.names, row, adds);
                }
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
