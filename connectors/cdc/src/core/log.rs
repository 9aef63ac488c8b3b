//! A database's log as the core sees it: its events, its transactions, and which of them a query sees.

use super::cascade::LoggedCascade;
use super::error::{CdcError, CdcResult};
use super::gap::LogGap;
use super::position::LogPosition;
use super::rows::RowImage;
use super::shape::{SourceColumn, SourceTableName};
use super::table::CdcTable;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

/// What differs between the logs of two databases.
pub(crate) trait LogKind {
    type Position: LogPosition;
    /// Identifies a transaction to a view.
    type Transaction: Copy + PartialEq;
    type View: SnapshotView<Self::Transaction>;
    /// See [`ChangeLogEvent::Described`].
    type Relation;
    /// Whether a value that an update lacks is unchanged, so that the table has it.
    const OMITS_UNCHANGED_VALUES: bool;

    /// The cause or the remedy in the database's terms, for a message.
    fn advice(shortfall: LogShortfall, table: &SourceTableName) -> String;
}

pub(crate) enum LogShortfall {
    /// A change lacks a value that the job needs.
    AbsentValue,
    /// The job has read such a value from the table.
    LookedUpValue,
    /// An update or a deletion has too few of the old values.
    NarrowIdentity,
    /// No query is known to see a commit.
    InvisibleCommit,
}

/// Which transactions a query sees. A commit is in the log a moment before queries see it.
pub(crate) trait SnapshotView<T> {
    /// `None` if it is not known.
    fn sees(&self, transaction: &T) -> Option<bool>;
}

/// A table as the log describes it at one point.
#[derive(Clone)]
pub(crate) struct LoggedTable {
    pub name: SourceTableName,
    pub columns: Vec<SourceColumn>,
    /// The indexes of the subscriptions that read it.
    pub readers: Vec<usize>,
}

/// Debezium's letters are the values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum RowOperation {
    #[default]
    Insert = b'c',
    Update = b'u',
    Delete = b'd',
}

/// How much of a row's old values the log has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum BeforeImage {
    #[default]
    Complete,
    /// Only the columns of the replica identity.
    Identity,
    /// None, since the columns of the replica identity are unchanged.
    Omitted,
}

#[derive(Clone, Default)]
pub(crate) struct LoggedChange<T> {
    pub operation: RowOperation,
    pub before: RowImage,
    pub before_image: BeforeImage,
    pub after: RowImage,
    pub transaction: T,
    pub commit_ms: i64,
}

/// What a statement did to a table without logging rows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum UnloggedEffect {
    /// It removed all of them.
    Truncated,
    RemovedRows,
    AddedRows,
    /// It may have added, changed and removed any.
    ExchangedRows,
    /// Another table took the name, as in an online schema change.
    Replaced,
    /// Of this column.
    ChangedValues(String),
    /// This column's values are the same, but are printed differently.
    ChangedText(String),
    /// It deleted a row to which rows of this table may have referred.
    CascadedDeletion,
    /// It deleted or updated a row to which this column may have referred.
    CascadedValues(String),
    /// It ran a trigger or a function, which may have written this table.
    SideEffects,
}

impl UnloggedEffect {
    /// Whether it comes with an application's writes, and so may come all the time.
    pub(super) fn is_routine(&self) -> bool {
        matches!(
            self,
            Self::CascadedDeletion | Self::CascadedValues(_) | Self::SideEffects
        )
    }

    /// What it means for a table of the script; `None` if its rows stay the same.
    pub(super) fn gap(&self, table: &CdcTable) -> Option<LogGap> {
        match self {
            Self::Truncated | Self::RemovedRows | Self::CascadedDeletion => Some(LogGap::RemovedRows),
            Self::AddedRows => Some(LogGap::KeptKeys),
            Self::Replaced | Self::ExchangedRows | Self::SideEffects => Some(LogGap::UnknownKeys),
            Self::CascadedValues(column) if table.has_key_column(column) => Some(LogGap::RemovedRows),
            Self::CascadedValues(column) | Self::ChangedValues(column) => {
                table.read_type(column).map(|_| table.gap_in(column))
            }
            Self::ChangedText(column) => table.reads_text_of(column).then(|| table.gap_in(column)),
        }
    }
}

pub(crate) enum ChangeLogEvent<R = Infallible> {
    /// Nothing before [`ChangeLog::receive`] has brought more input.
    NeedsInput,
    /// [`ChangeLog::change`] has a change of this table.
    Change(Rc<LoggedTable>),
    /// [`ChangeLog::position`] has advanced, and no change after it was returned.
    Boundary,
    /// The text continues a sentence whose subject is the table.
    Unlogged(SourceTableName, UnloggedEffect, String),
    /// Changes of parents whose keys are known. Otherwise a cascade is [`Self::Unlogged`].
    Cascade(Box<LoggedCascade>),
    /// From a log without DDL: the table of the next change, if that is its first in the session or after DDL.
    Described(Rc<LoggedTable>, Box<R>),
    /// The log has changes of this table that cannot be read.
    Unreadable(SourceTableName, CdcError),
    /// `CdcDatabase::explain` must be called for this table.
    NeedsColumns(SourceTableName),
    /// `CdcDatabase::consult_catalog` must be called.
    NeedsCatalog,
    /// `CdcDatabase::rewind` must be called.
    NeedsRewind,
}

pub(crate) trait ChangeLog<K: LogKind> {
    /// Waits for input. Returns its size in bytes, or `None` if none has come in time.
    async fn receive(&mut self, wait: Duration) -> CdcResult<Option<usize>>;

    /// The next event among the input that has come.
    fn next_event(&mut self) -> CdcResult<ChangeLogEvent<K::Relation>>;

    fn change(&self) -> &LoggedChange<K::Transaction>;

    /// That of the last boundary.
    fn position(&self) -> K::Position;

    fn has_reached(&self, position: &K::Position) -> bool;

    /// Asks a silent server how far it has read.
    fn request_progress(&self) {}
}
