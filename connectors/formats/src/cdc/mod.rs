//! Change data capture: `debezium-json`, `canal-json`, `maxwell-json` and `ogg-json`, and the rules that
//! `debezium-avro-confluent` shares with them. Each JSON format is an [`Envelope`] around rows of the format `json`. Pure.

pub(crate) mod complete_rows;
pub(crate) mod connect;
pub(crate) mod envelope;
pub(crate) mod images;
pub(crate) mod partial_images;
pub(crate) mod reader;
pub(crate) mod truncation;

use crate::FileCodec;
use crate::format::{Format, Medium};
use crate::json::{self, options::JsonOptions};
use crate::message::{MessageFactory, MessageSpec};
use arrow::datatypes::Schema;
use envelope::Envelope;
use holdfast_dataflow::connector::{Changelog, ConnectorError};
use holdfast_dataflow::option_table;
use holdfast_dataflow::option_table::OptionTable;
use holdfast_dataflow::options::Options;
use std::sync::Arc;

pub(crate) const OPTIONS: OptionTable = option_table! { "cdc-formats":
    Used ["debezium-json.schema-include"],
        "A source ignores this option, because it detects the envelope. A sink rejects `true`.";
    Used ["debezium-json.unavailable-value.mode", "debezium-avro-confluent.unavailable-value.mode"],
        "`FAIL` (the default) or `KEEP`. See [TOAST values](#toast-values).";
    Used ["debezium-json.unavailable-value.placeholder", "debezium-avro-confluent.unavailable-value.placeholder"],
        "Debezium's `unavailable.value.placeholder`, if it is not the default: a text, or `hex:` and its bytes.";
    Used ["canal-json.database.include", "canal-json.table.include"],
        "The source reads only messages whose whole database or table name matches this regular expression.";
};

/// A row's place in a snapshot of its table, by Debezium's `source.snapshot`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotPart {
    /// The first row of its table.
    First,
    /// A later row. Before version 2.0, Debezium marks the first row so too.
    Further,
    /// The last row of its table.
    Last,
    /// The snapshot may be partial, and changes go on beside it: an incremental one, or Maxwell's bootstrap.
    Unmarked,
}

/// A row that its message declares as part of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotRow {
    pub part: SnapshotPart,
    /// A hash of the names of its server and table. Checkpoints store it.
    pub table: u32,
}

impl SnapshotRow {
    /// `mark` is Debezium's `source.snapshot`.
    pub(crate) fn new(mark: &[u8], table: truncation::TableName<'_>) -> Self {
        let part = match mark {
            b"first" | b"first_in_data_collection" => SnapshotPart::First,
            b"true" => SnapshotPart::Further,
            b"last" | b"last_in_data_collection" => SnapshotPart::Last,
            _ => SnapshotPart::Unmarked,
        };
        let hash = |seed, name: &[u8]| xxhash_rust::xxh3::xxh3_64_with_seed(name, seed);
        Self {
            part,
            table: table.into_iter().fold(0, hash) as u32,
        }
    }
}

/// Consecutive rows of Debezium that have the same mark, or none. The first and the last row of a snapshot stand alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeRun {
    /// The index of its first row in the batch.
    pub(crate) row: usize,
    /// The line of that row, which the other fields describe too.
    pub line: u64,
    /// `None` unless the rows belong to a marked snapshot.
    pub snapshot_row: Option<SnapshotRow>,
    /// A hash of the position in the database's log, which all rows of one snapshot share. Checkpoints store it.
    pub log_position: Option<u32>,
    /// `source.ts_ms`.
    pub time_ms: Option<i64>,
}

impl Format for &'static Envelope {
    fn identifier(&self) -> &'static str {
        self.name
    }

    fn media(&self) -> &'static [Medium] {
        &[Medium::Files, Medium::Messages]
    }

    fn changelog(&self) -> Changelog {
        Changelog::Retract
    }

    fn supports_variant(&self) -> bool {
        true
    }

    fn shares_options_with(&self) -> &'static str {
        "json"
    }

    fn option_keys(&self, _: Medium, _: &Options<'_>) -> Vec<String> {
        self.keys()
    }

    fn file_codec(&self, options: &Options<'_>, schema: &Schema) -> Result<FileCodec, ConnectorError> {
        json::file_codec(JsonOptions::within(self, options)?, options, schema)
    }

    fn message_factory(&self, spec: MessageSpec<'_>) -> Result<Arc<dyn MessageFactory>, ConnectorError> {
        json::message_factory(JsonOptions::within(self, spec.options)?, spec)
    }
}
