//! What a checkpoint stores of a table.

use super::checksum::TableChecksums;
use super::gap::{ExpectedSnapshot, PassedLosses};
use super::shape::{ChunkKey, ChunkKeySorting, SourceTableName};
use super::table::CdcTable;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The first byte of a stored position.
const VERSION: u8 = 1;

/// A point between two transactions of a log.
pub(crate) trait LogPosition: Clone + PartialEq + Serialize {
    type Catalog: CdcCatalog;

    /// Whether every transaction before `other` is before this position too.
    fn includes(&self, other: &Self) -> bool;

    /// The offset from which the server must keep its log to continue here; 0 if the server is not told.
    fn retention_offset(&self) -> u64;

    /// The columns of a script's table through which cascades can reach its rows without being logged.
    fn referring_columns(&self, _table: &CdcTable) -> Vec<&str> {
        Vec::new()
    }
}

/// What a database whose log has no DDL remembers of its catalog.
pub(crate) trait CdcCatalog: Clone + Default + PartialEq + Serialize {
    fn table_id(&self, name: &SourceTableName) -> Option<u32>;

    /// Forgets what is about the rows that the job has had.
    fn begin_resnapshot(&mut self);
}

/// The stored form of a [`holdfast_dataflow::resnapshot::KeyChecksum`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CdcKeySum {
    /// The names of the hashed columns.
    pub columns: Arc<Vec<String>>,
    pub sum: u64,
}

impl CdcKeySum {
    pub(super) fn add(&mut self, hash: u64, is_removed: bool) {
        self.sum = self
            .sum
            .wrapping_add(if is_removed { hash.wrapping_neg() } else { hash });
    }
}

/// What remains of the snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CdcSnapshotProgress {
    /// The first one is being read. The snapshot is complete when there is none.
    pub tables: Arc<Vec<SourceTableName>>,
    /// The names of the first table's key columns, and the key up to which its rows are emitted.
    pub last_key: Option<(Vec<String>, ChunkKey)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ResnapshotPhase {
    /// The log has yet to be read to its end.
    #[serde(rename = "requested")]
    Requested,
    /// `SnapshotMarker::Begin` is emitted.
    #[serde(rename = "reading")]
    Reading,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SuspectedEffect {
    #[serde(rename = "added")]
    Added,
    #[serde(rename = "removed")]
    Removed,
    /// Also updates, which only a checksum shows.
    #[serde(rename = "any")]
    Any,
}

/// What may have happened to a table's rows without the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SuspectedChange {
    pub table: SourceTableName,
    pub effect: SuspectedEffect,
    /// Continues a sentence whose subject is the table.
    pub how: String,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct CdcPosition<L: LogPosition> {
    /// `None` for a table that reads only the snapshot.
    pub log: Option<L>,
    /// The table's changes in the next transaction that are done: a transaction may span checkpoints.
    pub rows_skipped: u64,
    /// As many of its cascades are done. Release 0.5.0 does not see them, so they are not among those changes.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub cascades_skipped: u64,
    pub snapshot: CdcSnapshotProgress,
    /// The order in which the snapshot's last key is the last. Release 0.3.0 stored none, and its chunks ascend.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key_order: Vec<ChunkKeySorting>,
    /// Present while the snapshot is taken again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resnapshot: Option<ResnapshotPhase>,
    /// Whether another one must follow it, for changes that its chunks may have missed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeats_resnapshot: bool,
    /// What it must find, unless rows came or went without the log. `None` if that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_rows: Option<ExpectedSnapshot>,
    #[serde(default, skip_serializing_if = "PassedLosses::is_empty")]
    pub losses: PassedLosses,
    /// The number of rows that the job has, if it has counted from the first. Only a sink with as many is truncated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub row_count: Option<i64>,
    /// Of the same rows, if the job has summed them from the first. Releases before 0.5.0 stored none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_sum: Option<CdcKeySum>,
    /// Of all columns of the key, if that sum covers only some of them. No sink can compare it, but a resnapshot can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub whole_key_sum: Option<CdcKeySum>,
    /// Whether the sinks had no more rows than the job at its first cascade.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub owns_sinks: bool,
    /// Of all values of the job's rows, if it has summed them from the first ([`CdcTable::keeps_checksums`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksums: Option<TableChecksums>,
    /// The database's tables from which the job may have rows. Empty unless it can take a resnapshot.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tables: Arc<BTreeSet<SourceTableName>>,
    #[serde(flatten)]
    pub catalog: L::Catalog,
    /// By [`CdcCatalog::table_id`], the number of the job's rows of each table whose rows and changes it reads in full.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub row_counts: BTreeMap<u32, i64>,
    /// What an audit has yet to decide.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suspected: Vec<SuspectedChange>,
    /// Whether any row was emitted. Until then a TRUNCATE has nothing to retract.
    pub has_rows: bool,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl<L: LogPosition> CdcPosition<L> {
    /// Before any row, and without a snapshot.
    pub(crate) fn at(log: Option<L>) -> Self {
        Self {
            log,
            rows_skipped: 0,
            cascades_skipped: 0,
            snapshot: CdcSnapshotProgress::default(),
            key_order: Vec::new(),
            resnapshot: None,
            repeats_resnapshot: false,
            expected_rows: None,
            losses: PassedLosses::default(),
            row_count: None,
            key_sum: None,
            whole_key_sum: None,
            owns_sinks: false,
            checksums: None,
            tables: Arc::default(),
            catalog: L::Catalog::default(),
            row_counts: BTreeMap::new(),
            suspected: Vec::new(),
            has_rows: false,
        }
    }

    pub(crate) fn encode(&self) -> serde_json::Result<Vec<u8>> {
        // Release 0.5.0 would continue a dry run as if it had emitted its rows.
        if self.is_dry_run() && self.resnapshot == Some(ResnapshotPhase::Reading) {
            let mut requested = self.clone();
            requested.request_resnapshot();
            return requested.encode();
        }
        let mut bytes = vec![VERSION];
        serde_json::to_writer(&mut bytes, self)?;
        Ok(bytes)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self>
    where
        Self: DeserializeOwned,
    {
        serde_json::from_slice(bytes.strip_prefix(&[VERSION])?).ok()
    }

    pub(super) fn is_dry_run(&self) -> bool {
        self.expected_rows.as_ref().is_some_and(|rows| rows.is_dry_run)
    }

    /// The sum of the job's keys that covers the most columns.
    pub(super) fn widest_key_sum(&self) -> Option<&CdcKeySum> {
        self.whole_key_sum.as_ref().or(self.key_sum.as_ref())
    }

    /// What a resnapshot must find that is under way, or is requested now.
    pub(super) fn rows_to_expect(&self) -> Option<ExpectedSnapshot> {
        if self.resnapshot.is_some() || self.expected_rows.is_some() || !self.snapshot.tables.is_empty() {
            return self.expected_rows.clone();
        }
        Some(ExpectedSnapshot {
            count: self.row_count?,
            keys: self.widest_key_sum().cloned(),
            cause: None,
            is_dry_run: false,
        })
    }

    /// Abandons a snapshot that is under way.
    pub(crate) fn request_resnapshot(&mut self) {
        self.expected_rows = self.rows_to_expect();
        self.repeats_resnapshot = false;
        self.checksums = None;
        self.resnapshot = Some(ResnapshotPhase::Requested);
        self.snapshot = CdcSnapshotProgress::default();
        self.key_order.clear();
    }

    /// What was counted or suspected is about the former rows.
    pub(super) fn begin_resnapshot(&mut self, tables: Vec<SourceTableName>) {
        self.resnapshot = Some(ResnapshotPhase::Reading);
        self.snapshot.tables = Arc::new(tables);
        self.tables = Arc::default();
        self.row_counts.values_mut().for_each(|rows| *rows = 0);
        self.row_count = Some(0);
        self.suspected.clear();
        self.catalog.begin_resnapshot();
    }
}
