//! The event-time temporal join: `FOR SYSTEM_TIME AS OF` a time attribute of the left input.

use super::semantics::{ChangelogRole, DependsOn, EventTimeRole, Semantics, StateReuse};
use super::{
    ExplainContext, InputShape, OperatorProperties, StateShape, StateSignature, all, list, name, names,
    numbers, ttl, types,
};
use crate::compatibility::lineage::TracedStream;
use crate::expr::ExprRef;
use arrow::datatypes::{Schema, SchemaRef};

/// Joins each left row with the version of its key that was valid at the row's time. Both in-edges are hashed by their keys.
///
/// The output is the left columns, then the right ones. It has the kinds of the left rows: a new version retracts nothing.
#[derive(Debug, Clone)]
pub struct TemporalJoinSpec {
    /// Whether a left row without a matching version is emitted with NULLs.
    pub outer: bool,
    /// The primary key of the right input, and the left columns that equal it.
    pub keys: [Vec<usize>; 2],
    /// For each key, whether NULL equals NULL (`IS NOT DISTINCT FROM`).
    pub nulls_equal: Vec<bool>,
    /// The event time of each side.
    pub times: [usize; 2],
    /// What a row and its version must meet beside equal keys; a boolean over the output's columns.
    pub condition: Option<ExprRef>,
    /// Whether the left input has retractions.
    pub retracts: bool,
    /// `table.exec.state.ttl`: a key is forgotten this long after its last row of either side.
    pub ttl_ms: Option<i64>,
}

impl TemporalJoinSpec {
    fn kind_text(&self) -> &'static str {
        if self.outer { "left" } else { "inner" }
    }

    fn condition_text(&self) -> String {
        let condition = self.condition.as_ref();
        condition.map_or_else(String::new, |c| format!(" where({})", c.describe()))
    }
}

impl OperatorProperties for TemporalJoinSpec {
    fn kind(&self) -> &'static str {
        "temporal-join"
    }

    fn name(&self) -> String {
        "TemporalJoin".to_owned()
    }

    fn text(&self) -> String {
        format!(
            "TemporalJoin {} keys [{}] = [{}] nulls [{}] times [{}]{}{}",
            self.kind_text(),
            numbers(&self.keys[0]),
            numbers(&self.keys[1]),
            list(&self.nulls_equal, bool::to_string),
            numbers(&self.times),
            self.condition_text(),
            ttl(self.ttl_ms)
        )
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        let input = |side: usize| context.inputs.get(side..).unwrap_or_default();
        format!(
            "TemporalJoin {} on({} = {}) as of({}) versions by({}){}{}",
            self.kind_text(),
            names(input(0), &self.keys[0]),
            names(input(1), &self.keys[1]),
            name(input(0), self.times[0]),
            name(input(1), self.times[1]),
            self.condition_text(),
            ttl(self.ttl_ms)
        )
    }

    fn state_signature(&self, inputs: &[SchemaRef]) -> Option<StateSignature> {
        let sides = |columns: fn(&[SchemaRef], &[usize]) -> String| {
            list(&[0, 1], |side| {
                let input = inputs.get(*side..).unwrap_or_default();
                let (all, keys) = (columns(input, &all(input)), columns(input, &self.keys[*side]));
                format!("[{all}] by [{keys}] at {}", self.times[*side])
            })
        };
        Some(StateSignature {
            state: format!("temporal-join of {}", sides(types)),
            about: sides(names),
        })
    }

    fn state_shape(&self) -> Option<StateShape<'_>> {
        let input = |side: usize| InputShape {
            keys: &self.keys[side],
            ordered_by: vec![self.times[side]],
            ttl_ms: self.ttl_ms,
        };
        Some(StateShape {
            parameters: format!(
                "{} [{}]",
                self.kind_text(),
                list(&self.nulls_equal, bool::to_string)
            ),
            inputs: vec![input(0), input(1)],
            aggregates: None,
        })
    }

    fn changes(&self, input_changes: bool) -> bool {
        input_changes && self.retracts
    }

    fn trace(&self, _stream: &mut TracedStream, _output: &Schema) {}

    fn semantics(&self) -> Semantics<'_> {
        Semantics {
            event_time: EventTimeRole::OrdersRows,
            changelog: ChangelogRole::JoinsVersions,
            depends_on: DependsOn::Rows,
            reuse: StateReuse::Unjoined(self.condition.as_ref()),
            expressions: self.condition.iter().collect(),
        }
    }
}
