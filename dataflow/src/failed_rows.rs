//! What becomes of a row on which an expression or a user-defined function fails, if the job has a dead-letter table.
//!
//! The job's result is that of its query without such rows. These rules are not part of an operator's uid or of the plan's
//! fingerprint: they change neither state nor edges.

use crate::graph::TableSpec;
use crate::rows::RowKind;
use std::sync::Arc;

/// How one operator turns its failed rows into dead letters.
#[derive(Debug, Clone)]
pub struct FailedRowRule {
    /// The source or sink table that names the dead-letter table.
    pub table_name: String,
    /// The dead-letter table. All operators of a vertex have the same.
    pub dead_letter_table: Arc<TableSpec>,
    /// Whether the operator opens a writer for that table. Otherwise it shares the writer of an earlier operator in its vertex.
    pub has_writer: bool,
    /// What the operator emits in the place of a failed row.
    pub replacement: FailedRowReplacement,
    /// The output columns that the next operators read as event time. A row with NULL in one of them fails here already, where
    /// its origin is known.
    pub event_times: Vec<usize>,
}

/// What an operator emits in the place of a failed row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailedRowReplacement {
    /// Nothing. A retraction has the values of its row, so it fails too.
    Nothing,
    /// A `-D` with these output columns, which depend on the key alone. The consumers keep one row for each key, and no `-U` may
    /// come to remove the key's former row.
    Delete(Vec<usize>),
    /// A retraction goes on without the function's result. A `Recall` follows, which knows whether its row was emitted
    /// ([`crate::retractions::RetractionRule::RecallKnownRows`]).
    Retraction,
    /// The row itself, and each row gets one more column that says whether it has failed. A `Recall` follows that may not know
    /// all rows, and stores that outcome. Below [`holdfast_common::features::CALL_OUTCOMES`] this is [`Self::Nothing`].
    Outcome,
}

impl FailedRowReplacement {
    /// The kind of the row that replaces a failed one of this kind, if any does.
    #[must_use]
    pub fn kind_for(&self, failed: RowKind) -> Option<RowKind> {
        match self {
            Self::Nothing => None,
            Self::Delete(_) => Some(RowKind::Delete),
            Self::Retraction => (!failed.is_accumulate()).then_some(failed),
            Self::Outcome => Some(failed),
        }
    }
}
