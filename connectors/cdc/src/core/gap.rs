//! Gaps: changes of a table whose rows the log does not have, and what a position stores of them (docs/internals/adr/0100).
//!
//! A resnapshot repairs every gap in state. It deletes nothing from the sink of a plain copy, so there the keys that it reads
//! are compared with those that the job has written.

use super::position::CdcKeySum;
use serde::{Deserialize, Serialize};

/// What a gap may have done to a table's keys, from the mildest to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LogGap {
    /// Rows were added, or values outside the key were changed.
    KeptKeys,
    /// Rows may have been removed.
    UnknownKeys,
    /// A column of the key was converted, so each row may have another key.
    RewrittenKeys,
    RemovedRows,
}

/// The rows that the job had when a resnapshot was requested, plus the log's insertions and minus its deletions since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExpectedSnapshot {
    pub count: i64,
    pub keys: Option<CdcKeySum>,
    /// The gap that may have removed some of them, as a sentence. Without one they are not compared.
    pub cause: Option<String>,
    /// Whether the resnapshot emits only deletions. Rows under new keys would stand beside their former selves.
    pub is_dry_run: bool,
}

impl ExpectedSnapshot {
    /// Whether a complete resnapshot has found these rows.
    pub(super) fn are_found(&self, count: Option<i64>, keys: Option<&CdcKeySum>) -> bool {
        let differs =
            |(own, found): (&CdcKeySum, &CdcKeySum)| own.columns == found.columns && own.sum != found.sum;
        count == Some(self.count) && !self.keys.as_ref().zip(keys).is_some_and(differs)
    }
}

/// The accepted losses that a table has gone past. Their number distinguishes a loss from an earlier one with the same cause.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PassedLosses {
    pub count: u64,
    /// Whether the log's open transaction has one. Its acceptance covers the whole transaction.
    pub is_in_transaction: bool,
}

impl PassedLosses {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn end_transaction(&mut self) {
        self.count += u64::from(std::mem::take(&mut self.is_in_transaction));
    }
}
