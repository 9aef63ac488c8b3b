//! The stored positions of both logs. They are one type, so that a job can tell when it meets the other database. Pure.

use crate::core::feed::TableFeed;
use crate::core::position::{CdcPosition, LogPosition};
use crate::core::shape::SourceTableName;
use crate::core::subscription::CdcSubscription;
use crate::core::table::CdcTable;
use crate::mysql::cascades::CascadingKeys;
use crate::mysql::gtid::GtidSet;
use crate::mysql::layout::BinlogLayouts;
use crate::postgres::captured::CapturedCatalog;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) type ServerPosition = CdcPosition<ChangeLogPosition>;
pub(crate) type ServerSubscription = CdcSubscription<ChangeLogPosition>;
pub(crate) type ServerFeed<'a> = TableFeed<'a, ChangeLogPosition>;

/// A point between two transactions of PostgreSQL's write-ahead log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WalPosition {
    /// Transactions whose commit record begins before it are done.
    pub lsn: u64,
    /// The cluster's system identifier, which its standbys share.
    pub system: u64,
    pub timeline: u64,
    /// `None` in a position of release 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<WalHistory>,
}

/// What identifies the log before a position.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WalHistory {
    /// The server's major version.
    pub version: u32,
    /// When the server was started. Unused, but release 0.5.0 reads no position without it.
    pub started_us: u64,
    pub last: WalCommit,
}

/// The last published transaction up to a position, or else the point at which the job began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WalCommit {
    /// Where its commit record begins.
    pub lsn: u64,
    /// As the log has it; `None` for the job's beginning.
    pub time_us: Option<u64>,
}

impl WalCommit {
    pub(crate) fn none_since(lsn: u64) -> Self {
        Self { lsn, time_us: None }
    }
}

/// A point between two transactions of a binlog.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BinlogPosition {
    /// The server whose files are meant: MySQL's UUID, or MariaDB's id.
    pub server: String,
    pub file: String,
    pub offset: u64,
    /// When the file was created. A server that is restored or reset uses the same names, offsets and GTIDs again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_created_s: Option<u64>,
    /// The last transaction of that file before the offset. A server that is restored with its memory keeps writing the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_transaction: Option<BinlogMark>,
    /// The transactions that are done. Unlike the offset, they mean the same on a replica.
    #[serde(flatten, with = "super::mysql::gtid::stored")]
    pub gtids: Option<GtidSet>,
    /// The columns that the captured tables had at this point.
    pub layouts: Arc<BinlogLayouts>,
    /// The foreign keys through which other tables change the captured ones at this point.
    #[serde(default, skip_serializing_if = "CascadingKeys::is_empty")]
    pub cascading_keys: Arc<CascadingKeys>,
    /// The XA transactions that are prepared at this point, by id, with the tables that they change.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub prepared: BTreeMap<String, BTreeSet<SourceTableName>>,
    /// By id, the position from which each of them can be read again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub prepared_after: BTreeMap<String, BinlogPosition>,
}

/// Tells a transaction from another one that has taken its place in a binlog file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BinlogMark {
    /// Where its first event begins.
    pub offset: u64,
    /// A checksum of that event, which has the transaction's time.
    pub checksum: u64,
}

/// The number of a binlog file like `binlog.000012`.
pub(crate) fn file_number(file: &str) -> u64 {
    file.rsplit('.')
        .next()
        .and_then(|digits| digits.parse().ok())
        .unwrap_or_default()
}

impl BinlogPosition {
    pub(crate) fn coordinates(&self) -> (u64, u64) {
        (file_number(&self.file), self.offset)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ChangeLogPosition {
    Wal(WalPosition),
    Binlog(BinlogPosition),
}

impl LogPosition for ChangeLogPosition {
    type Catalog = CapturedCatalog;

    fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Wal(own), Self::Wal(other)) => own.lsn >= other.lsn,
            (Self::Binlog(own), Self::Binlog(other)) => match (&own.gtids, &other.gtids) {
                (Some(own), Some(other)) => own.includes(other),
                _ => own.coordinates() >= other.coordinates(),
            },
            _ => false,
        }
    }

    fn retention_offset(&self) -> u64 {
        match self {
            Self::Wal(wal) => wal.lsn,
            Self::Binlog(_) => 0,
        }
    }

    fn referring_columns(&self, table: &CdcTable) -> Vec<&str> {
        match self {
            Self::Wal(_) => Vec::new(),
            Self::Binlog(binlog) => binlog.cascading_keys.referring_columns(table).collect(),
        }
    }
}
