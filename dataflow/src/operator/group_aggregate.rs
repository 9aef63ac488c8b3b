//! `GROUP BY` without a window, and `DISTINCT`. A group is emitted with its first row, updated whenever a result changes, and
//! deleted with its last row. In a batch job it may instead be emitted once, at the end of the input.

use super::semantics::{ChangelogRole, DependsOn, EventTimeRole, ResultKey, Semantics, StateReuse};
use super::{
    AggregateSpec, ExplainContext, InputShape, OperatorProperties, StateShape, StateSignature, aggregate,
    length, list, name, names, numbers, ttl, when,
};
use crate::compatibility::lineage::TracedStream;
use crate::compatibility::values::ValueLineage;
use arrow::datatypes::{Schema, SchemaRef};

/// Aggregation per key. The output has the keys, then the aggregates.
#[derive(Debug, Clone)]
pub struct GroupAggregateSpec {
    /// Grouping columns of the input. The in-edge is hashed by them; with none, the vertex has parallelism 1.
    pub keys: Vec<usize>,
    /// The aggregates; none for `DISTINCT`.
    pub aggregates: Vec<AggregateSpec>,
    /// Whether the input has retractions: then MIN and its like keep all values.
    pub retracts: bool,
    /// Without it every row makes a change of its own.
    pub mini_batch: Option<MiniBatch>,
    /// `table.exec.state.ttl`: a group is forgotten this long after its last row.
    pub ttl_ms: Option<i64>,
    /// It emits only the final result of each group, and then forgets the group. It has keys, and its input only inserts.
    pub is_final: bool,
}

/// `table.exec.mini-batch.*`: rows are collected, and make one change for each of their groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MiniBatch {
    /// How long the first row waits at most.
    pub latency_ms: u64,
    /// How many rows a subtask collects at most.
    pub rows: usize,
}

impl OperatorProperties for GroupAggregateSpec {
    fn kind(&self) -> &'static str {
        if self.is_final {
            "final-aggregate"
        } else {
            "group-aggregate"
        }
    }

    fn name(&self) -> String {
        "GroupAggregate".to_owned()
    }

    fn text(&self) -> String {
        format!(
            "GroupAggregate keys [{}] [{}]{}{}{}",
            numbers(&self.keys),
            list(&self.aggregates, AggregateSpec::text),
            when(self.retracts, " retracts"),
            ttl(self.ttl_ms),
            when(self.is_final, " final")
        )
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        let keys = self.keys.iter().map(|key| name(context.inputs, *key));
        let calls = self.aggregates.iter().map(|call| call.explain(context.inputs));
        let outputs: Vec<String> = keys
            .chain(calls)
            .enumerate()
            .map(|(at, text)| context.named(text, at))
            .collect();
        let mini_batch = self.mini_batch.map_or_else(String::new, |batch| {
            format!(
                " mini-batch({}, {} rows)",
                length(batch.latency_ms as i64),
                batch.rows
            )
        });
        format!(
            "GroupAggregate by({}) select({}){mini_batch}{}{}",
            names(context.inputs, &self.keys),
            outputs.join(", "),
            ttl(self.ttl_ms),
            when(self.is_final, " final")
        )
    }

    fn state_signature(&self, inputs: &[SchemaRef]) -> Option<StateSignature> {
        let (state, about) = aggregate::state_signature(inputs, &self.keys, &self.aggregates);
        let state = format!(
            "groups {state}{}{}",
            when(self.retracts, " retracts"),
            when(self.is_final, " final")
        );
        Some(StateSignature { state, about })
    }

    fn changes(&self, input_changes: bool) -> bool {
        !self.is_final && (input_changes || !self.aggregates.is_empty())
    }

    fn state_shape(&self) -> Option<StateShape<'_>> {
        Some(StateShape {
            parameters: String::new(),
            inputs: vec![InputShape::keyed(&self.keys, self.ttl_ms)],
            aggregates: Some(&self.aggregates),
        })
    }

    fn trace(&self, stream: &mut TracedStream, _output: &Schema) {
        let keys = (0..self.keys.len()).map(ValueLineage::key);
        stream.columns.splice(..0, keys);
    }

    fn semantics(&self) -> Semantics<'_> {
        if self.is_final {
            return Semantics {
                event_time: EventTimeRole::Ignores,
                changelog: ChangelogRole::ByValue,
                depends_on: DependsOn::Rows,
                reuse: StateReuse::TakesBackfill,
                expressions: Vec::new(),
            };
        }
        Semantics {
            event_time: EventTimeRole::Ignores,
            changelog: ChangelogRole::Updates {
                key: ResultKey::Group(self.keys.len()),
                retracts: self.retracts,
                global_aggregates: self.keys.is_empty().then_some(self.aggregates.as_slice()),
            },
            depends_on: DependsOn::Rows,
            reuse: StateReuse::Fills,
            expressions: Vec::new(),
        }
    }
}
