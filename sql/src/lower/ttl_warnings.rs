//! Warns of state that a TTL does not bound. A key's state expires as a whole, so what a key collects stays as long as the key
//! keeps changing.

use super::dag::Dag;
use crate::error::Pos;
use crate::warning::PlanWarning;
use holdfast_dataflow::operator::{
    AggregateFunction, AggregateSpec, BuiltInAggregation, GroupAggregateSpec, OperatorSpec,
    OverAggregateSpec, OverFunction,
};

const OF_DISTINCT: &str = "a DISTINCT aggregate, which keeps every value";
const OF_LISTS: &str = "an aggregate such as ARRAY_AGG, LISTAGG or COLLECT, which keeps every value";
const OF_EXTREMES: &str =
    "MIN, MAX, FIRST_VALUE or LAST_VALUE over updating rows, which keeps every value until it is retracted";
const OF_RANKS: &str =
    "a Top-N, deduplication or LIMIT over updating rows, which keeps every row until it is retracted";
const OF_UPDATING_OVER: &str = "an OVER that is not ordered by time, which keeps every row";
const OF_PATTERNS: &str = "the state TTL does not apply to MATCH_RECOGNIZE, so a partial match can stay forever: add WITHIN to \
                           the pattern";

/// One warning for each such operator. `has_ttl` is whether `table.exec.state.ttl` is set.
pub(super) fn warnings(dag: &Dag, has_ttl: bool) -> Vec<PlanWarning> {
    let warning = |id: usize| {
        let message = match &dag.nodes[id].spec {
            OperatorSpec::MatchRecognize(pattern) if has_ttl && pattern.within_ms.is_none() => {
                OF_PATTERNS.to_owned()
            }
            spec => format!(
                "the state TTL does not bound {}: the state of a key expires only when that key stops changing; use a window, \
                 or add a period such as the day to the key",
                growing_state(spec)?
            ),
        };
        let line = dag.lines(id).first().copied().unwrap_or_default();
        Some(PlanWarning::new(Pos { line, column: 1 }, message))
    };
    (0..dag.nodes.len()).filter_map(warning).collect()
}

/// What an operator with a TTL collects for each key, if it does.
fn growing_state(spec: &OperatorSpec) -> Option<&'static str> {
    match spec {
        OperatorSpec::GroupAggregate(groups) => of_groups(groups),
        OperatorSpec::UserAggregate(user) => match &user.built_in {
            BuiltInAggregation::Groups { spec, .. } => of_groups(spec),
            BuiltInAggregation::Windows { .. }
            | BuiltInAggregation::FiringWindows(_)
            | BuiltInAggregation::Frames(_) => None,
        },
        OperatorSpec::Rank(rank) => (rank.ttl_ms.is_some() && rank.retracts).then_some(OF_RANKS),
        OperatorSpec::RankWithTies(rank) => (rank.ttl_ms.is_some() && rank.retracts).then_some(OF_RANKS),
        OperatorSpec::OverAggregate(over) => of_frames(over),
        OperatorSpec::UpdatingOver(over) => over.ttl_ms.map(|_| OF_UPDATING_OVER),
        _ => None,
    }
}

fn of_groups(groups: &GroupAggregateSpec) -> Option<&'static str> {
    groups.ttl_ms?;
    let mut calls = groups.aggregates.iter();
    calls.find_map(|call| of_aggregate(call, groups.retracts))
}

/// A frame with a start forgets the rows before it.
fn of_frames(over: &OverAggregateSpec) -> Option<&'static str> {
    over.ttl_ms.filter(|_| over.window.frame.start.is_none())?;
    over.window.calls.iter().find_map(|call| match call {
        OverFunction::Aggregate(call) => of_aggregate(call, false),
        _ => None,
    })
}

/// Rows that expire in an earlier operator are never retracted.
fn of_aggregate(call: &AggregateSpec, retracts: bool) -> Option<&'static str> {
    use AggregateFunction::{Avg, Count, First, Last, List, Max, Min, SquaredDeviations, Sum};
    match call.function {
        _ if call.distinct => Some(OF_DISTINCT),
        List => Some(OF_LISTS),
        Min | Max | First | Last => retracts.then_some(OF_EXTREMES),
        Count | Sum | Avg | SquaredDeviations => None,
    }
}
