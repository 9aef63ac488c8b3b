//! How an operator treats `-U` and `-D` rows, as the planner derives it from the operators upstream and downstream.
//!
//! A retraction normally names its row by all values. On the way from a table with a primary key to an upsert sink with the same
//! key, the key alone is enough. Such a retraction still arrives if its other values are missing or have changed, and if no state
//! knows its row.
//!
//! These rules are not part of an operator's uid or of the plan's fingerprint: they change neither state nor edges.

use crate::expr::ExprRef;
use crate::graph::JobGraph;
use crate::rows::RowKind;

/// What an operator may assume of a retraction's values. Each variant but the first names its operators.
#[derive(Debug, Clone, Default)]
pub enum RetractionRule {
    /// A retraction has the values of the row that it retracts. An upsert sink with this rule only gets a `-U` that is
    /// followed by the `+U` of its key.
    #[default]
    ByValue,
    /// A `GROUP BY` or Top-N over append-only rows, all of whose consumers would drop its `-U`: it emits none.
    OmitUpdateBefore,
    /// A Calc whose consumers need only the key of a retraction.
    CalcByKey(CalcByKey),
    /// A lookup join whose consumers need only the key: a retraction that finds no row goes on with NULLs.
    LookupByKey,
    /// A lookup join behind which a `Recall` restores the values that a retracted row had found.
    LookupRecalled,
    /// A `Recall` behind a function whose failed rows become dead letters: it drops the retraction of an unknown row.
    RecallKnownRows,
    /// A ChangelogNormalize whose consumers need only the key: the deletion of an unknown key goes on.
    NormalizeByKey {
        /// Whether a later operator may drop a row because of its values.
        is_filtered: bool,
    },
    /// A ChangelogNormalize before joins that forward deletions to an upsert sink: the `-D` of an unknown key goes on to them.
    NormalizeBeforeJoin,
    /// A ChangelogNormalize whose rows expire while the state behind it may still count them: every change of an unknown key
    /// goes on as it is.
    NormalizeWhileKnown,
    /// A SinkMaterializer whose input has one row for each key: a row replaces it, and any retraction deletes it.
    MaterializeByKey,
    /// A SinkMaterializer that gets a source's rows through operators without state.
    MaterializeSourceRows,
    /// A SinkMaterializer behind a join that forwards deletes, which have NULLs in the place of a partner that has expired.
    MaterializePaddedDeletes,
    /// An upsert sink that may get a retraction without a replacement.
    SinkDeletes {
        /// Whether a `-D` is always a deletion in a source table, and never half of an update.
        deletes_are_final: bool,
    },
}

/// See [`RetractionRule::CalcByKey`].
#[derive(Debug, Clone)]
pub struct CalcByKey {
    /// The output columns that depend on the key alone. A retraction needs no value in the others.
    pub key_columns: Vec<usize>,
    /// The retractions whose other values cannot be trusted, if there are any.
    pub inexact: Option<InexactRetractions>,
    /// The part of the filter that reads only the key. It replaces the filter for inexact retractions.
    pub key_filter: Option<ExprRef>,
    /// The conditions that `AND` joins in the filter, in the order of their evaluation. See
    /// [`crate::compatibility::OperatorMapping::deletes_filtered`].
    pub conditions: Vec<ExprRef>,
}

impl CalcByKey {
    /// Whether only the key of a row of this kind can be trusted.
    #[must_use]
    pub fn is_inexact(&self, kind: RowKind) -> bool {
        self.inexact.is_some_and(|inexact| inexact.include(kind))
    }
}

/// The retractions whose values outside the key may differ from those of the row that they retract.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InexactRetractions {
    /// `-D`: the `before` image of a deletion may hold only the key.
    Deletes,
    /// `-D` and `-U`: a lookup may have found other values.
    All,
}

impl InexactRetractions {
    /// Whether rows of this kind are among them.
    #[must_use]
    pub fn include(self, kind: RowKind) -> bool {
        match self {
            Self::Deletes => kind == RowKind::Delete,
            Self::All => !kind.is_accumulate(),
        }
    }
}

/// What a plan does with a row that a source of changes inserts a second time, as a repeated snapshot does. From the best to
/// the worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RepeatedRows {
    /// The row replaces the one with its key, or no operator keeps it.
    #[default]
    Harmless,
    /// It replaces the one with its key, unless that has expired. Then it counts twice.
    CountAfterTtl {
        /// `table.exec.state.ttl`.
        ttl_ms: i64,
    },
    /// It counts twice.
    Count,
}

/// What a plan does with a retraction of a source whose `before` image has only the key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PartialImages {
    /// State has the row under its key, or the sinks delete by that key.
    #[default]
    Harmless,
    /// An operator or a sink takes the image for the row, so the row stays in the result.
    Wrong,
    /// As [`Self::Wrong`], only because the job has kept the plan of an earlier release.
    WrongInOutdatedPlan,
}

impl JobGraph {
    /// Whether an upsert sink of the job has to distinguish deletions from updates that arrive in two halves.
    #[must_use]
    pub fn has_upsert_deletes(&self) -> bool {
        let mut operators = self.vertices.iter().flat_map(|vertex| &vertex.chain);
        operators.any(|node| matches!(node.retractions, RetractionRule::SinkDeletes { .. }))
    }
}
