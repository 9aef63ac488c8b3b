//! What a session needs of a database and of its log.

use super::audit::CountOutcome;
use super::error::{CdcError, CdcResult};
use super::feed::TableFeed;
use super::hub::CdcSubscription;
use super::mysql::gtid::{Gtid, GtidSet};
use super::position::{CdcPosition, ChangeLogPosition};
use super::postgres::DescribedRelation;
use super::rows::RowImage;
use super::shape::{SourceColumn, SourceTableName, TableShape};
use super::table::{CdcStartup, CdcTable, LogAccess};
use holdfast_dataflow::zone::Zone;
use holdfast_sql_client::WireConnection;
use std::rc::Rc;
use std::time::Instant;

/// A table as the log describes it at one point.
#[derive(Clone)]
pub(super) struct LoggedTable {
    pub name: SourceTableName,
    pub columns: Vec<SourceColumn>,
    /// The indexes of the subscriptions that read it.
    pub readers: Vec<usize>,
}

/// Debezium's letters are the values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum RowOperation {
    #[default]
    Insert = b'c',
    Update = b'u',
    Delete = b'd',
}

/// How much of a row's old values the log has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum BeforeImage {
    #[default]
    Complete,
    /// Only the columns of the replica identity.
    Identity,
    /// None, since the columns of the replica identity are unchanged.
    Omitted,
}

#[derive(Clone, Default)]
pub(super) struct LoggedChange {
    pub operation: RowOperation,
    pub before: RowImage,
    pub before_image: BeforeImage,
    pub after: RowImage,
    pub transaction: LoggedTransaction,
    pub commit_ms: i64,
}

/// Identifies a transaction to a [`SnapshotView`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LoggedTransaction {
    Postgres {
        xid: u32,
    },
    Binlog {
        start: (u64, u64),
        gtid: Option<Gtid>,
        read_at: Instant,
    },
}

impl Default for LoggedTransaction {
    fn default() -> Self {
        Self::Postgres { xid: 0 }
    }
}

/// Which transactions a query sees. A commit is in the log a moment before queries see it.
pub(super) enum SnapshotView {
    /// PostgreSQL: exactly those before `xmax` that are not running.
    Xids { xmax: u32, running: Vec<u32> },
    /// MariaDB: exactly those before this file and offset.
    UpTo((u64, u64)),
    /// MySQL: at least these.
    Gtids(GtidSet),
    /// MySQL without GTIDs: at least those that were read from the log before this time.
    ReadBefore(Instant),
}

impl SnapshotView {
    /// `None` if it is not known.
    pub(super) fn sees(&self, transaction: &LoggedTransaction) -> Option<bool> {
        match (self, transaction) {
            // Transaction ids wrap around.
            (Self::Xids { xmax, running }, LoggedTransaction::Postgres { xid }) => {
                Some(xid.wrapping_sub(*xmax).cast_signed() < 0 && !running.contains(xid))
            }
            (Self::UpTo(end), LoggedTransaction::Binlog { start, .. }) => Some(start < end),
            (Self::Gtids(executed), LoggedTransaction::Binlog { gtid: Some(gtid), .. }) => {
                executed.contains(gtid).then_some(true)
            }
            (Self::ReadBefore(time), LoggedTransaction::Binlog { read_at, .. }) => {
                (read_at < time).then_some(true)
            }
            _ => None,
        }
    }
}

/// What a statement did to a table without logging rows.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum UnloggedEffect {
    /// It removed all of them.
    Truncated,
    RemovedRows,
    /// It may have removed others.
    AddedRows,
    /// It committed changes that the log has before the job's start position.
    CommittedEarlierRows,
    /// Of this column.
    ChangedValues(String),
    /// This column's values are the same, but are printed differently.
    ChangedText(String),
}

pub(super) enum ChangeLogEvent {
    /// Nothing before [`ChangeLog::connection`] has more input.
    NeedsInput,
    /// [`ChangeLog::change`] has a change of this table.
    Change(Rc<LoggedTable>),
    /// [`ChangeLog::position`] has advanced, and no change after it was returned.
    Boundary,
    /// The text continues a sentence whose subject is the table.
    Unlogged(SourceTableName, UnloggedEffect, String),
    /// PostgreSQL: the table and partition of the next change, if it is their first in the session or after DDL.
    Described(Box<DescribedRelation>),
    /// Another table took this name.
    Replaced(SourceTableName),
    /// The log has changes of this table that cannot be read.
    Unreadable(SourceTableName, CdcError),
    /// [`CdcDatabase::explain`] must be called for this table.
    NeedsColumns(SourceTableName),
    /// [`CdcDatabase::rewind`] must be called.
    NeedsRewind,
}

pub(super) trait ChangeLog {
    fn connection(&mut self) -> &mut WireConnection;

    /// The next event among the input that has come.
    fn next_event(&mut self) -> CdcResult<ChangeLogEvent>;

    fn change(&self) -> &LoggedChange;

    /// That of the last boundary.
    fn position(&self) -> ChangeLogPosition;

    fn has_reached(&self, position: &ChangeLogPosition) -> bool;

    /// Asks a silent server how far it has read.
    fn request_progress(&self) {}
}

pub(super) trait CdcDatabase: Sized {
    type Log: ChangeLog;

    async fn connect(access: &LogAccess, label: &str) -> CdcResult<Self>;

    /// A connection that is outside any transaction.
    fn control(&mut self) -> &mut WireConnection;

    /// The zone of a table that names none.
    fn zone(&self) -> Zone {
        Zone::UTC
    }

    async fn tables(&mut self, table: &CdcTable) -> CdcResult<Vec<SourceTableName>>;

    /// `None` if there is no such table.
    async fn describe(&mut self, name: &SourceTableName) -> CdcResult<Option<TableShape>>;

    /// Checks that the log will have the changes of a subscription's tables, and arranges it where it can.
    async fn capture(&mut self, subscription: &CdcSubscription, tables: &[TableShape]) -> CdcResult<()>;

    /// Checks that the log can be read, and creates what is missing unless a subscription has a position.
    async fn prepare_log(&mut self, has_position: bool) -> CdcResult<()>;

    /// Looks for changes of the feeds' tables that the log lacks, and returns which transactions it has seen; `None` if the
    /// log shows such changes itself.
    async fn check_tables(&mut self, feeds: &mut [TableFeed<'_>]) -> CdcResult<Option<SnapshotView>>;

    /// Counts the rows of a table in which [`Self::check_tables`] suspects a change.
    async fn count_rows(&mut self, _name: &SourceTableName) -> CdcResult<CountOutcome> {
        Ok(CountOutcome::Unavailable(
            "only PostgreSQL's tables are counted".to_owned(),
        ))
    }

    async fn start_position(&mut self, startup: &CdcStartup) -> CdcResult<ChangeLogPosition>;

    /// A subscription's position as this server counts, which differs after `pg_upgrade`.
    fn adopt_position(&self, _subscription: &CdcSubscription, position: CdcPosition) -> CdcPosition {
        position
    }

    /// Checks that the log still continues from a position.
    async fn check_position(&mut self, position: &ChangeLogPosition) -> CdcResult<()>;

    async fn open_log(
        &mut self,
        from: &ChangeLogPosition,
        subscriptions: &[CdcSubscription],
    ) -> CdcResult<Self::Log>;

    /// Tells the log a table's current columns.
    async fn explain(&mut self, _log: &mut Self::Log, _name: &SourceTableName) -> CdcResult<()> {
        Ok(())
    }

    /// Makes the server send the log again from its last boundary.
    async fn rewind(&mut self, _log: &mut Self::Log) -> CdcResult<()> {
        Ok(())
    }

    /// A position after every transaction that queries see now, which the log reaches without further writes.
    async fn high_watermark(&mut self) -> CdcResult<ChangeLogPosition>;

    /// The end of the log, which may be before the newest commits. It writes nothing.
    async fn log_end(&mut self) -> CdcResult<ChangeLogPosition> {
        self.high_watermark().await
    }

    /// Whether queries see the transactions that were in the log at the first call. A commit that waits for a synchronous
    /// replica stays invisible for any length of time.
    async fn sees_earlier_commits(&mut self) -> CdcResult<bool>;

    /// Whether the log has all changes of the table at a feed's cursor that a query does not see yet.
    async fn may_snapshot(&mut self, _feed: &TableFeed<'_>) -> CdcResult<bool> {
        Ok(true)
    }

    /// Begins a read-only transaction on `scan`.
    async fn begin_snapshot(
        &mut self,
        scan: &mut WireConnection,
        table: &TableShape,
    ) -> CdcResult<SnapshotView>;
}
