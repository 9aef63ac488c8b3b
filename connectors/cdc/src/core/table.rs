//! A table of the script: which of the database's tables it matches, the columns that the job reads, and what its plan needs.

use super::gap::LogGap;
use super::shape::SourceTableName;
use arrow::datatypes::{DataType, SchemaRef};
use holdfast_dataflow::connector::Changelog;
use holdfast_dataflow::resnapshot::{KeyChecksum, ResnapshotEffect};
use holdfast_dataflow::zone::Zone;
use holdfast_sql_client::SqlDialect;
use regex::Regex;

/// Where a job without a checkpoint begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CdcStartup {
    Initial,
    SnapshotOnly,
    Latest,
    /// The oldest point that the server has kept.
    Earliest,
    Timestamp {
        epoch_ms: i64,
    },
    /// A point of the log that the options name.
    Offset {
        rows_skipped: u64,
    },
}

impl CdcStartup {
    pub(crate) fn has_snapshot(&self) -> bool {
        matches!(self, Self::Initial | Self::SnapshotOnly)
    }
}

/// A name, or a regular expression for whole names.
pub(crate) struct NamePattern {
    pub text: String,
    pub regex: Regex,
    /// The server's own names, which the regular expression does not match.
    pub reserved: &'static [&'static str],
}

impl NamePattern {
    fn matches(&self, name: &str) -> bool {
        self.text == name || self.regex.is_match(name) && !self.reserved.contains(&name)
    }
}

/// Where a column's values come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CdcColumnSource {
    Stored,
    DatabaseName,
    SchemaName,
    TableName,
    CommitTime,
    RowKind,
}

/// A column that the job reads.
pub(crate) struct CdcColumn {
    /// Its index in the schema.
    pub field: usize,
    pub source: CdcColumnSource,
    pub is_key: bool,
}

pub(crate) struct CdcTable {
    pub name: String,
    pub schema: SchemaRef,
    pub columns: Vec<CdcColumn>,
    /// Tells the parsers of values how the server prints them.
    pub dialect: SqlDialect,
    /// `None` on a server whose databases take the place of schemas.
    pub database_name: Option<String>,
    pub schemas: NamePattern,
    pub tables: NamePattern,
    pub startup: CdcStartup,
    pub chunk_rows: usize,
    pub changelog: Changelog,
    /// Whether the job needs only the primary key of a retraction.
    pub retracts_by_key: bool,
    /// What the job does with rows that it gets again.
    pub resnapshot: ResnapshotEffect,
    pub zone: Option<Zone>,
    /// The letters of `debezium.skipped.operations`.
    pub skipped_operations: Vec<u8>,
    /// The number of completed checkpoints for which the server keeps the log.
    pub checkpoints_delay: usize,
}

impl CdcTable {
    pub(crate) fn matches(&self, name: &SourceTableName) -> bool {
        self.tables.matches(&name.table) && self.schemas.matches(&name.schema)
    }

    /// `schema.table` as the options have them.
    pub(crate) fn pattern(&self) -> String {
        format!("{}.{}", self.schemas.text, self.tables.text)
    }

    /// The names of the database's columns that the job reads.
    pub(crate) fn stored_columns(&self) -> impl Iterator<Item = &str> {
        let stored = self
            .columns
            .iter()
            .filter(|column| column.source == CdcColumnSource::Stored);
        stored.map(|column| self.schema.field(column.field).name().as_str())
    }

    /// The type as which the job reads a column of the database, if it reads it.
    pub(crate) fn read_type(&self, column: &str) -> Option<&DataType> {
        let name = self
            .stored_columns()
            .find(|read| read.to_lowercase() == column.to_lowercase())?;
        Some(self.schema.field_with_name(name).ok()?.data_type())
    }

    /// The index of a database's column among those that the job reads.
    pub(crate) fn read_index(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| {
            let own = self.schema.field(column.field).name();
            column.source == CdcColumnSource::Stored && own.to_lowercase() == name.to_lowercase()
        })
    }

    /// Whether the job's rows depend on how the database prints a column's values.
    pub(crate) fn reads_text_of(&self, column: &str) -> bool {
        let mut read = self.read_type(column);
        while let Some(DataType::List(element)) = read {
            read = Some(element.data_type());
        }
        matches!(read, Some(DataType::Utf8 | DataType::Binary))
    }

    pub(crate) fn has_key_column(&self, name: &str) -> bool {
        self.read_index(name)
            .is_some_and(|read| self.columns[read].is_key)
    }

    /// The gap that other values in a column are. A [`KeyChecksum`] ignores how a text is spelled, so it shows only of an
    /// integer that it has stayed the same.
    pub(crate) fn gap_in(&self, column: &str) -> LogGap {
        match self.read_type(column).filter(|_| self.has_key_column(column)) {
            None => LogGap::KeptKeys,
            Some(key) if key.is_integer() => LogGap::RewrittenKeys,
            Some(_) => LogGap::RemovedRows,
        }
    }

    /// Whether the job sums its rows. It must get all of them with their retractions, and be unable to read them again.
    pub(crate) fn keeps_checksums(&self) -> bool {
        self.resnapshot != ResnapshotEffect::Differences
            && !self.is_plain_copy()
            && self.startup == CdcStartup::Initial
            && self.skipped_operations.is_empty()
            && self.changelog != Changelog::Upsert
    }

    /// Whether each row overwrites the one with its key in a sink, whatever its other values are.
    pub(crate) fn is_plain_copy(&self) -> bool {
        self.resnapshot == ResnapshotEffect::Overwrites && self.retracts_by_key
    }

    /// The key's columns that the database stores, each with its index among those that the job reads.
    pub(crate) fn key_columns(&self) -> impl Iterator<Item = (usize, &CdcColumn)> {
        let all = self.columns.iter().enumerate();
        all.filter(|(_, column)| column.is_key && column.source == CdcColumnSource::Stored)
    }

    /// Those of them that a [`KeyChecksum`] covers.
    pub(crate) fn hashed_columns(&self) -> impl Iterator<Item = (usize, &CdcColumn)> {
        self.key_columns()
            .filter(|(_, column)| KeyChecksum::covers(self.schema.field(column.field).data_type()))
    }
}
