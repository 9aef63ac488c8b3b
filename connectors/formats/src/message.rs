//! What connectors for message systems, such as Kafka, need from a format. A message holds any number of rows.
//!
//! No call blocks. While a schema is fetched from a registry or registered there, `ready` returns `false`, and the [`Wake`]
//! is called when the request has finished.

use crate::builder::batch::{RowBatchBuilder, check_schema};
use crate::error::DecodeError;
use crate::format::{Medium, check_variants};
use crate::registry::{AnyDecoder, AnyWriter, select};
use crate::{DecodeLoss, DecodeWarning, MetadataError};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::{Changelog, ConnectorError, RowKind, Wake};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use std::sync::Arc;

/// The key or the value of a table's messages.
pub struct MessageSpec<'a> {
    /// The table's options, without the prefix `key.` or `value.`.
    pub options: &'a Options<'a>,
    /// The columns that a message holds.
    pub schema: SchemaRef,
    /// The subject in a schema registry, unless an option names another.
    pub subject: Option<String>,
}

/// Creates the decoders and encoders of one format for one [`MessageSpec`].
pub trait MessageFactory: Send + Sync {
    /// A factory whose decoders also fill column `index` with the metadata `key`.
    fn with_metadata(&self, _index: usize, key: &str) -> Result<Arc<dyn MessageFactory>, MetadataError> {
        Err(MetadataError::NotSupported { key: key.to_owned() })
    }

    /// Rejects options that only a source supports.
    fn check_sink(&self, _options: &Options<'_>) -> Result<(), ConnectorError> {
        Ok(())
    }

    /// See [`MessageCodec::decoder`].
    fn decoder(&self, unread: &[usize], wake: Wake) -> AnyDecoder;

    /// See [`MessageCodec::encoder`].
    fn encoder(&self, wake: Wake) -> Result<Box<dyn EncodeMessages>, ConnectorError>;
}

/// A format's part of [`MessageDecoder`]. It is called for each message, through an enum.
pub(crate) trait DecodeMessage {
    fn ready(&mut self, _message: &[u8]) -> Result<bool, ConnectorError> {
        Ok(true)
    }

    /// Appends a message's rows. After an error, the caller truncates the builder.
    fn decode_message(&mut self, message: &[u8]) -> Result<(), DecodeError>;

    /// Appends the rows of a null message.
    fn decode_null(&mut self) -> Result<(), DecodeError> {
        Ok(())
    }

    fn builder(&mut self) -> &mut RowBatchBuilder;

    /// The number of rows that [`Self::flush`] would return.
    fn rows(&self) -> usize;

    fn take_kinds(&mut self) -> Vec<RowKind> {
        std::mem::take(&mut self.builder().kinds)
    }

    fn flush(&mut self) -> Result<(RecordBatch, u64), ConnectorError> {
        self.builder().finish()
    }
}

/// A format's part of [`MessageEncoder`]. It is called for each batch.
pub trait EncodeMessages: Send {
    /// See [`MessageEncoder::ready`].
    fn ready(&mut self) -> Result<bool, ConnectorError> {
        Ok(true)
    }

    /// See [`MessageEncoder::batch`].
    fn batch<'b>(
        &'b self,
        rows: &'b RecordBatch,
        kinds: &'b [RowKind],
    ) -> Result<AnyWriter<'b>, ConnectorError>;
}

/// A format's part of [`MessageBatch`]. It is called for each row, through an enum.
pub(crate) trait WriteMessage {
    fn write_message(&self, out: &mut Vec<u8>, row: usize) -> Result<bool, ConnectorError>;
}

/// A format with the validated options and the columns of a table's keys or values.
#[derive(Clone)]
pub struct MessageCodec {
    factory: Arc<dyn MessageFactory>,
    option_names: OptionNames,
}

/// Adds the prefix `key.` or `value.` to the options that a format's advice names.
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

impl MessageCodec {
    /// The key `{prefix}format`, and the option keys of the format that it names, each with `prefix`.
    pub fn option_keys(table: &TableSpec, prefix: &str) -> Result<Vec<String>, ConnectorError> {
        let options = Options::with_prefix(table, prefix);
        let mut keys = select(Medium::Messages, &options)?.option_keys(Medium::Messages, &options);
        keys.push("format".to_owned());
        Ok(keys.iter().map(|key| options.key(key)).collect())
    }

    /// Whether `{prefix}format` names a format whose messages also update and delete rows.
    #[must_use]
    pub fn is_changelog(table: &TableSpec, prefix: &str) -> bool {
        let format = select(Medium::Messages, &Options::with_prefix(table, prefix));
        format.is_ok_and(|format| format.changelog() != Changelog::Append)
    }

    /// The codec that `{prefix}format` selects. `subject` is the default subject in a schema registry.
    pub fn new(
        table: &TableSpec,
        prefix: &str,
        schema: SchemaRef,
        subject: Option<String>,
    ) -> Result<Self, ConnectorError> {
        let options = Options::with_prefix(table, prefix);
        check_schema(&table.name, &schema)?;
        let format = select(Medium::Messages, &options)?;
        check_variants(format, &options, &schema)?;
        let spec = MessageSpec {
            options: &options,
            schema,
            subject,
        };
        Ok(Self {
            factory: format.message_factory(spec)?,
            option_names: OptionNames {
                prefix: prefix.to_owned(),
                format: format.identifier(),
            },
        })
    }

    /// Makes decoders fill column `index` with the metadata `key`.
    pub fn read_metadata(&mut self, index: usize, key: &str) -> Result<(), MetadataError> {
        self.factory = self.factory.with_metadata(index, key)?;
        Ok(())
    }

    /// Rejects options and columns that only a source supports.
    pub fn check_sink(&self, options: &Options<'_>) -> Result<(), ConnectorError> {
        self.factory.check_sink(options)?;
        self.encoder(Wake::default()).map(drop)
    }

    /// A decoder. The columns whose indexes are in `unread` are NULL in every row.
    #[must_use]
    pub fn decoder(&self, unread: &[usize], wake: Wake) -> MessageDecoder {
        MessageDecoder {
            decoder: self.factory.decoder(unread, wake),
            option_names: self.option_names.clone(),
        }
    }

    /// An encoder. It fails if the format cannot write the columns.
    pub fn encoder(&self, wake: Wake) -> Result<MessageEncoder, ConnectorError> {
        self.factory.encoder(wake).map(MessageEncoder)
    }
}

pub struct MessageDecoder {
    decoder: AnyDecoder,
    option_names: OptionNames,
}

impl MessageDecoder {
    /// Whether [`Self::decode`] can take this message now. If not, its schema is being fetched.
    #[inline]
    pub fn ready(&mut self, message: Option<&[u8]>) -> Result<bool, ConnectorError> {
        message.map_or(Ok(true), |message| self.decoder.ready(message))
    }

    /// Decodes a message and returns its number of rows. A null message has none, except in `raw`. A message that fails adds
    /// no row.
    #[inline]
    pub fn decode(&mut self, message: Option<&[u8]>) -> Result<usize, DecodeError> {
        let rows_before = self.rows();
        let records_before = self.decoder.builder().rows();
        let result = match message {
            Some(message) => self.decoder.decode_message(message),
            None => self.decoder.decode_null(),
        };
        if let Err(error) = result {
            self.decoder.builder().truncate(records_before);
            let message = self.option_names.qualify(&error.to_string());
            return Err(error.explained(message));
        }
        Ok(self.rows() - rows_before)
    }

    /// The next messages are those of the partition with this number.
    pub fn set_partition(&mut self, number: usize) {
        self.decoder.builder().input_part = crate::cdc::complete_rows::InputPart::Partition(number);
    }

    /// The number of buffered rows.
    #[inline]
    #[must_use]
    pub fn rows(&self) -> usize {
        self.decoder.rows()
    }

    /// The kinds of the buffered rows; empty for an append-only format. Call it once per [`Self::flush`].
    pub fn take_kinds(&mut self) -> Vec<RowKind> {
        self.decoder.take_kinds()
    }

    /// The number of rows since the last call that may belong to the initial snapshot of a database.
    pub fn take_snapshot_rows(&mut self) -> u64 {
        std::mem::take(&mut self.decoder.builder().snapshot_rows)
    }

    /// The last row since the last call that its message declares as part of a snapshot.
    #[inline]
    pub fn take_snapshot_row(&mut self) -> Option<crate::SnapshotRow> {
        self.decoder.builder().snapshot_row.take()
    }

    /// The losses since the last call. The buffered rows may go on only if all are accepted.
    pub fn take_losses(&mut self) -> Vec<DecodeLoss> {
        let mut losses = std::mem::take(&mut self.decoder.builder().losses);
        for loss in &mut losses {
            loss.message = self.option_names.qualify(&loss.message);
        }
        losses
    }

    /// The buffered rows, and the number of records whose errors were ignored.
    pub fn flush(&mut self) -> Result<(RecordBatch, u64), ConnectorError> {
        self.decoder.flush()
    }

    /// The warnings since the last call.
    pub fn take_warnings(&mut self) -> Vec<DecodeWarning> {
        let mut warnings = self.decoder.builder().take_warnings();
        for warning in &mut warnings {
            warning.example = self.option_names.qualify(&warning.example);
        }
        warnings
    }
}

pub struct MessageEncoder(Box<dyn EncodeMessages>);

impl MessageEncoder {
    /// Whether [`Self::batch`] can take rows now. If not, their schema is being registered.
    pub fn ready(&mut self) -> Result<bool, ConnectorError> {
        self.0.ready()
    }

    /// Prepares rows whose columns are the codec's, in order. `kinds` is empty for append-only rows.
    pub fn batch<'b>(
        &'b self,
        rows: &'b RecordBatch,
        kinds: &'b [RowKind],
    ) -> Result<MessageBatch<'b>, ConnectorError> {
        self.0.batch(rows, kinds).map(MessageBatch)
    }
}

/// The messages of a batch, one per row.
pub struct MessageBatch<'b>(AnyWriter<'b>);

impl MessageBatch<'_> {
    /// Appends a row's message. Returns `false` for a null message.
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>, row: usize) -> Result<bool, ConnectorError> {
        self.0.write_message(out, row)
    }
}
