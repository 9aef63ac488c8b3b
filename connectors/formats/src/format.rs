//! The trait that every format implements.

use crate::file::FileCodec;
use crate::file::binary::BinaryCodec;
use crate::message::{MessageFactory, MessageSpec};
use arrow::datatypes::Schema;
use holdfast_dataflow::connector::{Changelog, ConnectorError};
use holdfast_dataflow::option_table::OptionTable;
use holdfast_dataflow::options::Options;
use holdfast_dataflow::variant::has_variant;
use std::sync::Arc;

/// Where encoded rows are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Medium {
    /// Files of many records.
    Files,
    /// Separate messages, such as the keys and values of Kafka records.
    Messages,
}

/// A value of the option `format`. It describes itself, and creates the codec for a table.
pub trait Format: Sync {
    /// The value of the option `format` that selects it, in lower case.
    fn identifier(&self) -> &'static str;

    /// The media that it reads and writes. It overrides the codec method of each.
    fn media(&self) -> &'static [Medium];

    /// [`Changelog::Retract`] if its records also update and delete rows.
    fn changelog(&self) -> Changelog {
        Changelog::Append
    }

    /// Whether it reads and writes `VARIANT`.
    fn supports_variant(&self) -> bool {
        false
    }

    /// The keys of its options, without a prefix such as `value.`. `options` is for formats that accept a family of keys.
    fn option_keys(&self, medium: Medium, options: &Options<'_>) -> Vec<String>;

    /// The format under whose name the options that it shares are declared.
    fn shares_options_with(&self) -> &'static str {
        self.identifier()
    }

    /// The codec of a format whose files contain their schema, and can therefore be read without a table.
    fn binary_codec(&self) -> Option<Arc<dyn BinaryCodec>> {
        None
    }

    /// Validates the options and the columns of a table that is stored in files.
    fn file_codec(&self, options: &Options<'_>, _schema: &Schema) -> Result<FileCodec, ConnectorError> {
        let codec = self.binary_codec().map(FileCodec::Binary);
        codec.ok_or_else(|| options.invalid("format", "is not supported for files"))
    }

    /// Validates the options and the columns of a message.
    fn message_factory(&self, spec: MessageSpec<'_>) -> Result<Arc<dyn MessageFactory>, ConnectorError> {
        Err(spec.options.invalid("format", "is not supported for messages"))
    }
}

/// Rejects `VARIANT` columns if the format does not support them.
pub(crate) fn check_variants(
    format: &dyn Format,
    options: &Options<'_>,
    schema: &Schema,
) -> Result<(), ConnectorError> {
    match schema
        .fields()
        .iter()
        .find(|field| has_variant(field.data_type()))
    {
        Some(field) if !format.supports_variant() => Err(options.invalid(
            "format",
            &format!(
                "does not support the VARIANT in column '{}'; use 'json', or declare the column STRING",
                field.name()
            ),
        )),
        _ => Ok(()),
    }
}

/// Keys for [`Format::option_keys`].
pub(crate) fn owned_keys(options: OptionTable) -> Vec<String> {
    options.keys().map(str::to_owned).collect()
}

/// The error for a table whose definition does not suit its format.
pub(crate) fn invalid_table(table: &str, reason: impl std::fmt::Display) -> ConnectorError {
    ConnectorError::definition(format!("table '{table}': {reason}"))
}
