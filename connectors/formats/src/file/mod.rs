//! What the `filesystem` connector needs from a format.

pub(crate) mod binary;
pub(crate) mod boundary;
pub(crate) mod detect;
pub(crate) mod input;
pub(crate) mod layout;
pub(crate) mod line_ends;
pub(crate) mod row_lines;
pub(crate) mod rows;
pub(crate) mod text;

use crate::format::{Medium, check_variants};
use crate::registry::{formats, select};
use arrow::datatypes::Schema;
use binary::BinaryCodec;
use holdfast_dataflow::connector::{Changelog, ConnectorError};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use std::sync::Arc;
use text::TextCodec;

/// A format with the validated options of a table that is stored in files.
#[derive(Clone)]
pub enum FileCodec {
    /// Records are lines of text, and a position is a byte offset.
    Text(Arc<dyn TextCodec>),
    /// Each file contains its schema, and a position is a row count.
    Binary(Arc<dyn BinaryCodec>),
}

impl FileCodec {
    /// The key `format`, and the option keys of the format that it names.
    #[must_use]
    pub fn option_keys(table: &TableSpec) -> Vec<String> {
        let options = Options::with_prefix(table, "");
        let mut keys: Vec<String> = match select(Medium::Files, &options) {
            Ok(format) => format.option_keys(Medium::Files, &options),
            // The error to report is the unknown format, not its options.
            Err(_) if options.text("format").is_some() => table.options.keys().cloned().collect(),
            Err(_) => formats(Medium::Files)
                .flat_map(|format| format.option_keys(Medium::Files, &options))
                .collect(),
        };
        keys.push("format".to_owned());
        keys
    }

    /// The codec that the option `format` selects. `schema` has the columns that are stored in the files.
    pub fn new(options: &Options<'_>, schema: &Schema) -> Result<Self, ConnectorError> {
        let format = select(Medium::Files, options)?;
        check_variants(format, options, schema)?;
        format.file_codec(options, schema)
    }

    /// The changelog mode of the records.
    #[must_use]
    pub fn changelog(&self) -> Changelog {
        match self {
            Self::Text(codec) if codec.is_changelog() => Changelog::Retract,
            _ => Changelog::Append,
        }
    }
}
