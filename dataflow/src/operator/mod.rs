//! The specification of each operator, one file each, and the [`OperatorProperties`] that follow from it.

mod aggregate;
mod calc;
mod firing_window;
mod function_call;
mod group_aggregate;
mod join;
mod lookup_join;
mod match_recognize;
mod over;
mod rank;
mod rank_with_ties;
mod semantics;
mod session_assign;
mod sink;
mod sort;
mod source;
mod state;
mod temporal_join;
mod unnest;
mod upsert;
mod user_aggregate;
mod window;
mod window_aggregate;
mod window_assign;

pub use aggregate::{AggregateFunction, AggregateSpec};
pub use calc::CalcSpec;
pub use firing_window::{FiringSchedule, FiringWindowSpec, LateFiring};
pub use function_call::{CallOutput, FunctionCallSpec};
pub use group_aggregate::{GroupAggregateSpec, MiniBatch};
pub use join::{ForwardedDeletes, JoinKind, JoinSide, JoinSpec, JoinTime};
pub use lookup_join::LookupJoinSpec;
pub use match_recognize::{
    BatchedCondition, MatchAggregate, MatchPosition, MatchSkip, MatchSpec, MatchTerm, PATTERN_VARIABLES_MAX,
    PatternQuantifier, PatternVariable, RunningAggregate, ScalarArithmetic, ScalarComparison, ScalarTerm,
};
pub use over::{FrameUnit, OverAggregateSpec, OverFrame, OverFunction, OverWindowSpec, UpdatingOverSpec};
pub use rank::{RankEmit, RankSpec, SortKey};
pub use rank_with_ties::{RankBound, RankWithTiesSpec, TiedRanking};
pub use semantics::{ChangelogRole, DependsOn, EventTimeRole, ResultKey, Semantics, StateReuse};
pub use session_assign::SessionAssignSpec;
pub use sort::{BatchSortSpec, SortOutput, TemporalSortSpec};
pub use source::{SourceSpec, WatermarkSpec};
pub use state::{InputShape, StateShape, StateSignature};
pub use temporal_join::TemporalJoinSpec;
pub use unnest::UnnestSpec;
pub use upsert::{MaterializeSpec, NormalizeSpec, RecallSpec};
pub use user_aggregate::{BuiltInAggregation, UserAggregateCall, UserAggregateSpec};
pub use window::WindowKind;
pub use window_aggregate::{WindowAggregateSpec, WindowOutput};
pub use window_assign::WindowAssignSpec;

use crate::compatibility::lineage::TracedStream;
use crate::graph::TableSpec;
use crate::identity::type_text;
use crate::udf::UdfCall;
use arrow::datatypes::{DataType, Schema, SchemaRef};
use std::sync::Arc;

/// Declares [`OperatorSpec`] with one variant for each line, and its dispatch to [`OperatorProperties`].
macro_rules! operator_specs {
    ($($(#[$doc:meta])* $variant:ident($spec:ty),)*) => {
        /// What an operator does.
        #[derive(Debug, Clone)]
        pub enum OperatorSpec {
            $($(#[$doc])* $variant($spec),)*
        }

        impl OperatorSpec {
            /// What the planner, checkpoints and `EXPLAIN` need to know about the operator.
            #[must_use]
            pub fn properties(&self) -> &dyn OperatorProperties {
                match self {
                    $(Self::$variant(spec) => spec,)*
                }
            }
        }
    };
}

operator_specs! {
    /// Reads a table.
    Source(SourceSpec),
    /// Filters, then projects.
    Calc(CalcSpec),
    /// Appends `window_start`, `window_end` and `window_time` to every row, once per window that holds it.
    WindowAssign(WindowAssignSpec),
    /// Appends them for sessions, when those have ended.
    SessionAssign(SessionAssignSpec),
    /// Aggregates per key and window, emits when the watermark passes the window's end.
    WindowAggregate(WindowAggregateSpec),
    /// Aggregates per key and window, and also emits before or after the window's end.
    FiringWindow(FiringWindowSpec),
    /// Aggregates per key without end, and emits how the results change.
    GroupAggregate(GroupAggregateSpec),
    /// Aggregates groups, windows or frames with user-defined functions.
    UserAggregate(UserAggregateSpec),
    /// Joins two inputs.
    Join(JoinSpec),
    /// Joins each row with what a table holds at that moment.
    LookupJoin(LookupJoinSpec),
    /// Joins each row with the version of a table that was valid at its event time.
    TemporalJoin(TemporalJoinSpec),
    /// Keeps the first rows of each key in some order.
    Rank(RankSpec),
    /// Keeps them with all rows that tie with the last one.
    RankWithTies(RankWithTiesSpec),
    /// Appends the results of functions with `OVER`, in the order of time.
    OverAggregate(OverAggregateSpec),
    /// Appends them in another order, and updates them.
    UpdatingOver(UpdatingOverSpec),
    /// Sorts a stream by its event time.
    TemporalSort(TemporalSortSpec),
    /// Sorts all rows of a batch job.
    BatchSort(BatchSortSpec),
    /// Makes a row of each element of an array or map.
    Unnest(UnnestSpec),
    /// Appends the result of a user-defined scalar or table function.
    FunctionCall(FunctionCallSpec),
    /// Emits a row for each run of a key's rows that fits a pattern.
    MatchRecognize(MatchSpec),
    /// Converts an upsert source to a retract changelog (Flink's ChangelogNormalize).
    Normalize(NormalizeSpec),
    /// Converts a changelog to upserts by a sink's key (Flink's SinkMaterializer).
    Materialize(MaterializeSpec),
    /// Gives a retraction the non-deterministic values that its row was emitted with.
    Recall(RecallSpec),
    /// Writes a table.
    Sink(TableSpec),
}

impl OperatorSpec {
    /// See [`OperatorProperties::semantics`].
    #[must_use]
    pub fn semantics(&self) -> Semantics<'_> {
        self.properties().semantics()
    }

    /// Its calls of user-defined functions.
    #[must_use]
    pub fn udf_calls(&self) -> Vec<&Arc<UdfCall>> {
        let mut calls = match self {
            Self::FunctionCall(spec) => vec![&spec.call],
            Self::UserAggregate(spec) => spec.calls.iter().map(|call| &call.call).collect(),
            _ => Vec::new(),
        };
        calls.extend(self.inline_calls());
        calls
    }

    /// Those of them that its expressions make.
    #[must_use]
    pub fn inline_calls(&self) -> Vec<&Arc<UdfCall>> {
        let expressions = self.semantics().expressions.into_iter();
        expressions.flat_map(|expr| expr.udf_calls()).collect()
    }

    /// Whether a restored job cannot go on without what the operator kept. A sink's output is committed before.
    #[must_use]
    pub fn is_stateful(&self) -> bool {
        !matches!(self, Self::Sink(_)) && self.properties().state_signature(&[]).is_some()
    }
}

/// What follows from an operator's specification. No method has a default, so that a new operator cannot overlook one.
pub trait OperatorProperties {
    /// The beginning of its uid, like `window-aggregate`. Never changes.
    fn kind(&self) -> &'static str;

    /// The display name, like `Source: flights`.
    fn name(&self) -> String;

    /// A canonical text of the whole specification; its uid is a digest of this. The text never changes: a property that an
    /// operator gets later adds nothing where it has the value that reproduces the earlier behaviour.
    fn text(&self) -> String;

    /// Its line in `EXPLAIN`.
    fn explain(&self, context: &ExplainContext<'_>) -> String;

    /// Identifies its state; `None` if it is stateless. Checkpoints store it, so state whose signature has changed is found
    /// only by uid.
    fn state_signature(&self, inputs: &[SchemaRef]) -> Option<StateSignature>;

    /// What it stores, so that an update can decide whether the state is kept. `Some` exactly if it has a signature.
    fn state_shape(&self) -> Option<StateShape<'_>>;

    /// Changes a lineage into that of its `output`. A stateless operator gets that of its input, and one with state that of
    /// the columns or aggregates that it stores, of which surplus ones are ignored.
    fn trace(&self, stream: &mut TracedStream, output: &Schema);

    /// How it treats event time, retractions and updates of the job.
    fn semantics(&self) -> Semantics<'_>;

    /// Whether it emits retractions, given whether any of its inputs does.
    fn changes(&self, input_changes: bool) -> bool;
}

/// What [`OperatorProperties::explain`] needs beside the specification.
pub struct ExplainContext<'a> {
    pub inputs: &'a [SchemaRef],
    /// The schema of what it emits.
    pub output: &'a Schema,
    /// A type as SQL spells it.
    pub type_name: fn(&DataType) -> String,
    /// A name as SQL spells it.
    pub identifier: fn(&str) -> String,
}

impl ExplainContext<'_> {
    /// `text`, with the name of the output's column if that is another.
    fn named(&self, text: String, column: usize) -> String {
        match self.output.fields().get(column) {
            Some(field) if *field.name() != text => format!("{text} AS {}", (self.identifier)(field.name())),
            _ => text,
        }
    }

    /// A table with its connector, `middle`, and its columns.
    fn table(&self, table: &TableSpec, middle: &str) -> String {
        let column =
            |f: &arrow::datatypes::FieldRef| format!("{} {}", f.name(), (self.type_name)(f.data_type()));
        let columns = list(table.schema.fields(), column);
        format!("{} [{}]{middle} ({columns})", table.name, table.connector)
    }
}

/// The name of a column of the first of `inputs`.
fn name(inputs: &[SchemaRef], column: usize) -> String {
    let field = inputs.first().and_then(|schema| schema.fields().get(column));
    field.map_or_else(String::new, |field| field.name().clone())
}

fn names(inputs: &[SchemaRef], columns: &[usize]) -> String {
    list(columns, |column| name(inputs, *column))
}

/// The type of a column of the first of `inputs`, as identities spell it.
fn type_of(inputs: &[SchemaRef], column: usize) -> String {
    let field = inputs.first().and_then(|schema| schema.fields().get(column));
    field.map_or_else(String::new, |field| type_text(field.data_type()))
}

fn types(inputs: &[SchemaRef], columns: &[usize]) -> String {
    list(columns, |column| type_of(inputs, *column))
}

/// All columns of the first of `inputs`.
fn all(inputs: &[SchemaRef]) -> Vec<usize> {
    (0..inputs.first().map_or(0, |schema| schema.fields().len())).collect()
}

fn numbers(columns: &[usize]) -> String {
    list(columns, usize::to_string)
}

pub(crate) fn list<T>(items: &[T], text: impl Fn(&T) -> String) -> String {
    items.iter().map(text).collect::<Vec<_>>().join(", ")
}

/// `text` if `is_so`, else nothing.
fn when(is_so: bool, text: &str) -> &str {
    if is_so { text } else { "" }
}

/// ` ttl(1 h)`, or nothing.
fn ttl(ttl_ms: Option<i64>) -> String {
    ttl_ms.map_or_else(String::new, |ms| format!(" ttl({})", length(ms)))
}

/// Milliseconds as `1 h`, `5 min` or `90 s`.
fn length(millis: i64) -> String {
    for (size, unit) in [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1000, "s")] {
        if millis != 0 && millis % size == 0 {
            return format!("{} {unit}", millis / size);
        }
    }
    format!("{millis} ms")
}
