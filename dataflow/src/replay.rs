//! Whether a job that goes back past damaged checkpoints still gives the exact result: its sinks retract the later output, its
//! sources have the same input, and its operators compute the same from it.

use crate::connector::{ConnectorRegistry, Replay};
use crate::expr::{ExprRef, RuntimeContext};
use crate::graph::{JobGraph, OperatorNode};
use crate::operator::{CalcSpec, OperatorSpec};
use holdfast_common::clock::{Clock, Random};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How a job would go back.
#[derive(Debug, Clone, Default)]
pub struct Rewind {
    /// By the uid of a source, what it would read again.
    pub sources: BTreeMap<String, Replay>,
    /// It repeats no more than any restart may, so that the clock and random values matter no more than there.
    pub is_short: bool,
}

/// Why the result would not be exact, one sentence for each reason. Asks the sources, and so may block.
#[must_use]
pub fn obstacles(graph: &JobGraph, registry: &dyn ConnectorRegistry, rewind: &Rewind) -> Vec<String> {
    let mut found = Vec::new();
    for (_, table) in graph.sinks() {
        if !registry.sink(table).is_ok_and(|sink| sink.retracts_output()) {
            let (name, connector) = (&table.name, &table.connector);
            found.push(format!(
                "sink '{name}' ({connector}) cannot retract output and would get rows twice"
            ));
        }
    }
    for node in graph.vertices.iter().flat_map(|vertex| &vertex.chain) {
        if let OperatorSpec::Source(spec) = &node.spec {
            let name = &spec.table.name;
            match rewind.sources.get(&node.uid) {
                None => found.push(format!("source '{name}' is not in the checkpoint under its uid")),
                Some(replay) => {
                    let checked = registry
                        .source(&spec.table)
                        .and_then(|source| source.check_replay(replay));
                    found.extend(
                        checked
                            .err()
                            .map(|error| format!("source '{name}' cannot be replayed: {error}")),
                    );
                }
            }
        }
        if let Some(cause) = non_determinism(node).filter(|_| !rewind.is_short) {
            found.push(format!("operator '{}' is non-deterministic: {cause}", node.name));
        }
    }
    found
}

/// Why an operator may compute something else from the same rows.
fn non_determinism(node: &OperatorNode) -> Option<String> {
    let expires = |ttl_ms: Option<i64>| ttl_ms.map(|_| "its state expires by the clock".to_owned());
    match &node.spec {
        OperatorSpec::Source(spec) => {
            let watermark = spec.watermark.iter().map(|watermark| &watermark.expression);
            first_non_deterministic(spec.computed.iter().flat_map(expressions).chain(watermark))
        }
        OperatorSpec::Calc(spec) => first_non_deterministic(expressions(spec)),
        OperatorSpec::Join(spec) => expires(spec.sides.iter().find_map(|side| side.ttl_ms))
            .or_else(|| first_non_deterministic(spec.condition.iter())),
        OperatorSpec::LookupJoin(_) => Some("the table that it looks up may have changed".to_owned()),
        OperatorSpec::GroupAggregate(spec) => expires(spec.ttl_ms),
        OperatorSpec::Rank(spec) => expires(spec.ttl_ms),
        OperatorSpec::Normalize(spec) => expires(spec.ttl_ms),
        OperatorSpec::Materialize(spec) => expires(spec.ttl_ms),
        OperatorSpec::Recall(spec) => expires(spec.ttl_ms),
        OperatorSpec::WindowAssign(_)
        | OperatorSpec::SessionAssign(_)
        | OperatorSpec::WindowAggregate(_)
        | OperatorSpec::Unnest(_)
        | OperatorSpec::Sink(_) => None,
    }
}

fn expressions(calc: &CalcSpec) -> impl Iterator<Item = &ExprRef> {
    calc.filter.iter().chain(calc.projection.iter().flatten())
}

/// Stands in for the clock and for randomness where an expression is only asked whether it needs them.
struct Unused;

impl Clock for Unused {
    fn now_ms(&self) -> u64 {
        0
    }
}

impl Random for Unused {
    fn next_u64(&self) -> u64 {
        0
    }
}

fn first_non_deterministic<'a>(mut expressions: impl Iterator<Item = &'a ExprRef>) -> Option<String> {
    let runtime = RuntimeContext {
        clock: Arc::new(Unused),
        random: Arc::new(Unused),
    };
    let found = expressions.find(|expression| expression.with_runtime_context(&runtime).is_some())?;
    Some(format!("it evaluates {}", found.describe()))
}
