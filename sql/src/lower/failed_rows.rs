//! Chooses each operator's [`FailedRowRule`].
//!
//! An operator gets one if it can fail on a row, and that row comes from a source through no state that the query itself asks
//! for. The dead-letter table is that of the source, or else that of the sinks.

use super::dag::{Dag, DagNode};
use super::retractions::role;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::descriptor::descriptor_of;
use holdfast_dataflow::expr::{ExprRef, Term};
use holdfast_dataflow::failed_rows::{FailedRowReplacement, FailedRowRule};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::operator::{
    BuiltInAggregation, ChangelogRole, JoinKind, JoinTime, OperatorSpec, RankEmit, WindowAggregateSpec,
};
use holdfast_dataflow::retractions::RetractionRule;
use std::sync::Arc;

/// The rule of each operator. `delete_keys` is the result of [`super::retractions::choose_rules`].
pub(super) fn choose_rules(
    dag: &mut Dag,
    delete_keys: &[Option<Vec<usize>>],
    registry: &dyn ConnectorRegistry,
) {
    let is_complete = complete_changelogs(dag, registry);
    let rules: Vec<(usize, FailedRowRule)> = rejecting_tables(dag)
        .into_iter()
        .enumerate()
        .filter_map(|(id, table)| {
            Some((
                id,
                rule_of(dag, id, table?, delete_keys[id].as_deref(), is_complete[id])?,
            ))
        })
        .collect();
    for (id, rule) in rules {
        if rule.replacement == FailedRowReplacement::Retraction {
            for recall in Vec::from_iter(dag.consumer_ids(id)) {
                dag.set_retractions(recall, RetractionRule::RecallKnownRows);
            }
        }
        dag.set_failed_rows(id, rule);
    }
}

/// For each operator that gets rows of a source: the table whose dead-letter table takes those that fail.
fn rejecting_tables(dag: &Dag) -> Vec<Option<&TableSpec>> {
    let has_dead_letters = |table: &&TableSpec| table.dead_letter.is_some();
    // A row that fails is missing in every sink downstream, so each of them must accept that.
    let mut of_sinks: Vec<Option<&TableSpec>> = vec![None; dag.nodes.len()];
    for (id, node) in dag.nodes.iter().enumerate().rev() {
        of_sinks[id] = match &node.spec {
            OperatorSpec::Sink(table) => Some(table).filter(has_dead_letters),
            _ => {
                let of_consumers = dag.consumer_ids(id).map(|consumer| of_sinks[consumer]);
                of_consumers.reduce(|first, next| next.and(first)).flatten()
            }
        };
    }
    // Of the sources whose rows reach an operator, one with a dead-letter table if there is any.
    let mut sources: Vec<Option<&TableSpec>> = Vec::with_capacity(dag.nodes.len());
    for node in &dag.nodes {
        let source = match &node.spec {
            OperatorSpec::Source(source) => Some(&source.table),
            _ => {
                let inputs = node
                    .inputs
                    .iter()
                    .filter(|input| passes_source_rows(&dag.nodes[**input]));
                let tables = inputs.filter_map(|input| sources[*input]);
                tables.min_by_key(|table| table.dead_letter.is_none())
            }
        };
        sources.push(source);
    }
    let both = sources.into_iter().zip(of_sinks);
    both.map(|(source, of_sinks)| Some(source?).filter(has_dead_letters).or(of_sinks))
        .collect()
}

/// The state that the planner adds to complete a changelog does not count.
fn passes_source_rows(node: &DagNode) -> bool {
    use ChangelogRole::{Normalizes, Reads, Recalls};
    !node.spec.is_stateful() || matches!(role(node), Reads(_) | Normalizes { .. } | Recalls(_))
}

fn rule_of(
    dag: &Dag,
    id: usize,
    table: &TableSpec,
    delete_key: Option<&[usize]>,
    is_complete: bool,
) -> Option<FailedRowRule> {
    let spec = &dag.nodes[id].spec;
    let is_column = |expr: &&ExprRef| matches!(expr.terms()[..], [Term::Column(_)]);
    let mut event_times = Vec::new();
    let can_fail = match spec {
        OperatorSpec::Source(_) | OperatorSpec::Calc(_) => {
            let retracts_by_value = delete_key.is_none() && dag.update_cause(&[id]).is_some();
            event_times.extend(needed_event_time(dag, id, retracts_by_value));
            // A Calc without a rule keeps all rows, so that their origins stay valid behind it.
            let filters = matches!(spec, OperatorSpec::Calc(calc) if calc.filter.is_some());
            filters || !event_times.is_empty() || !spec.semantics().expressions.iter().all(is_column)
        }
        OperatorSpec::FunctionCall(_) => true,
        OperatorSpec::Join(_) | OperatorSpec::LookupJoin(_) | OperatorSpec::TemporalJoin(_) => {
            !spec.semantics().expressions.is_empty()
        }
        _ => false,
    };
    let is_recall = |next: usize| matches!(dag.nodes[next].spec, OperatorSpec::Recall(_));
    let is_recalled = matches!(spec, OperatorSpec::FunctionCall(_)) && dag.consumer_ids(id).any(is_recall);
    let is_known = |next: usize| knows_all_rows(dag, next, is_complete);
    let replacement = match delete_key {
        Some(key) => FailedRowReplacement::Delete(key.to_vec()),
        None if !is_recalled => FailedRowReplacement::Nothing,
        None if dag.consumer_ids(id).all(is_known) => FailedRowReplacement::Retraction,
        None => FailedRowReplacement::Outcome,
    };
    Some(FailedRowRule {
        table_name: table.name.clone(),
        dead_letter_table: Arc::clone(table.dead_letter.as_ref().filter(|_| can_fail)?),
        has_writer: false,
        replacement,
        event_times,
    })
}

/// Whether an operator is a Recall that may drop the retraction of a row that it does not know. It may not if rows expire, or if
/// a sink may have the row from before the job's start.
fn knows_all_rows(dag: &Dag, id: usize, is_complete: bool) -> bool {
    matches!(&dag.nodes[id].spec, OperatorSpec::Recall(recall) if recall.ttl_ms.is_none())
        && (is_complete || feeds_only_state(dag, id))
}

/// For each operator: whether it emits the insertion of every row that it retracts.
fn complete_changelogs(dag: &Dag, registry: &dyn ConnectorRegistry) -> Vec<bool> {
    let mut complete: Vec<bool> = Vec::with_capacity(dag.nodes.len());
    for node in &dag.nodes {
        let omits_rows = match &node.spec {
            OperatorSpec::Source(source) => {
                let table = TableSpec {
                    descriptor: descriptor_of(registry, &source.table),
                    ..source.table.clone()
                };
                source.changes && table.starts_mid_input()
            }
            OperatorSpec::Normalize(normalize) => normalize.ttl_ms.is_some(),
            _ => false,
        };
        complete.push(!omits_rows && node.inputs.iter().all(|input| complete[*input]));
    }
    complete
}

fn feeds_only_state(dag: &Dag, id: usize) -> bool {
    dag.consumer_ids(id).all(|next| match role(&dag.nodes[next]) {
        ChangelogRole::Writes(_) | ChangelogRole::Materializes(_) | ChangelogRole::JoinsVersions => false,
        ChangelogRole::Joins(join) => join.sides.iter().all(|side| side.forwards_deletes.is_none()),
        _ => !passes_source_rows(&dag.nodes[next]) || feeds_only_state(dag, next),
    })
}

/// The column of an operator's output in which all its consumers fail on NULL.
fn needed_event_time(dag: &Dag, id: usize, retracts_by_value: bool) -> Option<usize> {
    let edges = dag.consumer_ids(id).flat_map(|consumer| {
        let node = &dag.nodes[consumer];
        let indexes = (0..node.inputs.len()).filter(move |index| node.inputs[*index] == id);
        indexes.map(move |index| (&node.spec, node.exchange.of(index).0 as usize))
    });
    let times = edges.map(|(spec, side)| match spec {
        // The deletion of a version needs no time.
        OperatorSpec::TemporalJoin(_) if side == 1 && retracts_by_value => None,
        _ => event_time(spec, side),
    });
    times.reduce(|a, b| a.filter(|_| a == b)).flatten()
}

/// The column of one input that an operator reads as event time, and that must not be NULL.
fn event_time(spec: &OperatorSpec, side: usize) -> Option<usize> {
    let of_windows = |spec: &WindowAggregateSpec| (!spec.processing_time).then_some(spec.time_column);
    match spec {
        OperatorSpec::WindowAssign(assign) => Some(assign.time_column),
        OperatorSpec::SessionAssign(assign) => (!assign.processing_time).then_some(assign.time_column),
        OperatorSpec::WindowAggregate(windows) => of_windows(windows),
        OperatorSpec::FiringWindow(firing) => of_windows(&firing.aggregate),
        OperatorSpec::UserAggregate(user) => match &user.built_in {
            BuiltInAggregation::Windows { spec, .. } => of_windows(spec),
            BuiltInAggregation::FiringWindows(firing) => of_windows(&firing.aggregate),
            BuiltInAggregation::Frames(over) => over.time_column(),
            BuiltInAggregation::Groups { .. } => None,
        },
        OperatorSpec::OverAggregate(over) => over.time_column(),
        OperatorSpec::TemporalSort(sort) => Some(sort.time_column),
        OperatorSpec::MatchRecognize(pattern) => pattern.time_column,
        OperatorSpec::TemporalJoin(join) => Some(join.times[side]),
        OperatorSpec::Join(join) => match (join.kind, join.time?) {
            (JoinKind::Semi | JoinKind::Anti, _) | (_, JoinTime::Window { .. }) => None,
            (_, JoinTime::Interval { columns, .. }) => Some(columns?[side]),
        },
        OperatorSpec::Rank(rank) => match rank.emit {
            RankEmit::FirstInTime { column } => Some(column),
            _ => None,
        },
        _ => None,
    }
}
