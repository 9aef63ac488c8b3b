//! Converts the decisions of a comparison into the state mapping for workers and the report for users.

use super::backfill::holds_results;
use super::decision::{BackfillRequests, OperatorDecision, StartState};
use super::matching::{Comparison, Matcher};
use super::values::reads_zone;
use super::{
    ColumnType, OperatorDescription, OperatorMapping, PartsMapping, Recomputation, StateDescription,
    StateEntry, StateOutcome,
};
use crate::operator::{ChangelogRole, OperatorSpec, RankSpec};
use std::collections::BTreeSet;

const UNKNOWN_ZONE: &str = "the checkpoint does not name its 'table.local-time-zone'; results that depend on the time zone are \
                            right only if the script has the zone that the job had";

pub(super) fn comparison(matcher: &Matcher<'_>, is_drained: bool) -> Comparison {
    let mut comparison = Comparison::default();
    comparison.mapping.resets_event_time = is_drained;
    comparison.is_identical = !is_drained;
    let old_code = matcher.notes_on_old_code();
    matcher.warn_of_new_code(&mut comparison);
    for (index, decision) in &matcher.decisions {
        let uid = &matcher.plan.nodes[*index].operator.uid;
        let mapping = mapping(matcher, *index, decision);
        let own = OperatorMapping {
            from: Some(uid.clone()),
            ..OperatorMapping::default()
        };
        comparison.is_identical &= mapping == own;
        comparison.mapping.holds_sources |= decision.start == StartState::Filled
            && decision.continued().is_some()
            && !matches!(matcher.plan.nodes[*index].operator.spec, OperatorSpec::Sink(_));
        comparison.mapping.operators.insert(uid.clone(), mapping);
        comparison.exact.extend(decision.is_exact.then(|| uid.clone()));
        let mut entries = entries(matcher, *index, decision);
        if let Some((whole, note)) = entries.first_mut().zip(old_code.get(index)) {
            whole.append_note(note);
        }
        comparison.report.entries.extend(entries);
    }
    let requests = matcher.decisions.values().map(|decision| &decision.requests);
    for (calc, unchanged) in requests.flat_map(|requests| &requests.deleting_calcs) {
        let uid = matcher.plan.nodes[*calc].operator.uid.clone();
        let mapping = comparison.mapping.operators.entry(uid).or_default();
        // Sinks that share a Calc may have had different filters.
        let shared = mapping.deletes_filtered.get_or_insert_with(|| unchanged.clone());
        shared.retain(|condition| unchanged.contains(condition));
    }
    comparison.mapping.history = matcher.next_history();
    comparison.is_identical &= comparison.mapping.history == matcher.stored.history;
    let dropped = dropped(matcher);
    comparison.is_identical &= dropped.is_empty();
    comparison.report.entries.extend(dropped);
    let has_no_lineage = |operator: &OperatorDescription| operator.has_state() && operator.details.is_none();
    if !comparison.is_identical && !is_drained && matcher.stored.operators.iter().any(has_no_lineage) {
        let warning = "the checkpoint has no column lineage, so state is matched by operator uid, which changes with every \
             upstream edit; restore it with its own script first, then update the job";
        comparison.report.warnings.push(warning.to_owned());
    }
    let mut expressions = matcher
        .plan
        .nodes
        .iter()
        .flat_map(|node| node.operator.spec.semantics().expressions);
    let is_described = matcher
        .stored
        .operators
        .iter()
        .any(|operator| operator.details.is_some());
    if is_described && matcher.stored.time_zone.is_none() && expressions.any(reads_zone) {
        comparison.report.warnings.push(UNKNOWN_ZONE.to_owned());
    }
    comparison
}

/// The uids of the branches of an origin that some operator has in one of its lists of routes.
fn branches(
    matcher: &Matcher<'_>,
    origin: usize,
    routes: fn(&BackfillRequests) -> &[(usize, usize)],
) -> Vec<String> {
    let all = matcher
        .decisions
        .values()
        .flat_map(|decision| routes(&decision.requests));
    let own: BTreeSet<usize> = all
        .filter(|(from, _)| *from == origin)
        .map(|(_, branch)| *branch)
        .collect();
    own.into_iter()
        .map(|branch| matcher.plan.nodes[branch].operator.uid.clone())
        .collect()
}

fn mapping(matcher: &Matcher<'_>, index: usize, decision: &OperatorDecision) -> OperatorMapping {
    let spec = &matcher.plan.nodes[index].operator.spec;
    let retracts = branches(matcher, index, |requests| &requests.retractions);
    let takes_state =
        matches!(spec, OperatorSpec::Sink(_)) || decision.start == StartState::Kept || !retracts.is_empty();
    let is_rebuilt = decision.start == StartState::Filled && decision.is_exact;
    let Some(stored) = decision.stored.filter(|_| takes_state) else {
        return OperatorMapping {
            is_rebuilt,
            ..OperatorMapping::default()
        };
    };
    let retracts_all = matcher.decisions.values().any(|other| {
        other.requests.retracts_all
            && other
                .requests
                .retractions
                .iter()
                .any(|(origin, _)| *origin == index)
    });
    let mut mapping = OperatorMapping {
        from: Some(matcher.stored.operators[stored].uid.clone()),
        fills: branches(matcher, index, |requests| &requests.fills),
        retracts,
        recomputes: decision.has_other_rows.then_some(match retracts_all {
            true => Recomputation::RetractsAll,
            false => Recomputation::DeletesStale,
        }),
        former_ranks: decision.former_ranks,
        is_rebuilt,
        has_former_values: decision.start == StartState::Kept
            && matcher.plan.nodes[index].operator.table().is_none()
            && matcher.stored.operators[stored].has_former_values,
        ..OperatorMapping::default()
    };
    let Some(former) = &decision.former else {
        return mapping;
    };
    if matches!(spec, OperatorSpec::Source(_)) {
        mapping.resets_watermarks =
            matcher.plan.condition(index, &decision.stored_parts()).id != former.condition;
        return mapping;
    }
    mapping.layout = layout(decision, former);
    if former.ttl_ms != decision.traced.details.ttl_ms {
        mapping.former_ttl_ms.clone_from(&former.ttl_ms);
    }
    mapping
}

/// [`OperatorMapping::layout`].
pub(super) fn layout(decision: &OperatorDecision, former: &StateDescription) -> Vec<PartsMapping> {
    let mut inputs = Vec::new();
    for (number, (input, from)) in former.inputs.iter().zip(&decision.layout).enumerate() {
        let conversions = decision.parts(number).map(|(own, stored)| {
            let is_converted = stored.is_some_and(|stored| stored.ty != own.ty);
            is_converted.then(|| own.ty.clone()).into_iter().collect()
        });
        let mut conversions: Vec<Vec<ColumnType>> = conversions.collect();
        if conversions.iter().all(Vec::is_empty) {
            conversions.clear();
        }
        inputs.push(PartsMapping {
            stored: input.parts.clone(),
            from: from.clone(),
            conversions,
            is_swapped: decision.is_swapped,
        });
    }
    let is_as_stored = |input: &PartsMapping| {
        let is_in_place = input.from.iter().copied().eq((0..input.stored.len()).map(Some));
        is_in_place && input.conversions.is_empty() && !input.is_swapped
    };
    if inputs.iter().all(is_as_stored) {
        inputs.clear();
    }
    inputs
}

/// An operator of the plan, then its aggregates and its added columns.
fn entries(matcher: &Matcher<'_>, index: usize, decision: &OperatorDecision) -> Vec<StateEntry> {
    let operator = matcher.plan.nodes[index].operator;
    let is_kept = decision.start == StartState::Kept;
    let whole = StateEntry {
        operator: operator.name.clone(),
        lines: operator.lines.clone(),
        outcome: match decision.start {
            StartState::Kept => StateOutcome::Kept,
            StartState::Filled => StateOutcome::Filled,
            StartState::Empty => StateOutcome::StartsEmpty,
        },
        is_loss: decision.is_loss,
        stored_uid: (decision.stored.filter(|_| is_kept))
            .map(|stored| matcher.stored.operators[stored].uid.clone()),
        note: decision.note.clone(),
        ..StateEntry::default()
    };
    let mut entries = vec![whole.clone()];
    if operator.table().is_some() {
        return entries;
    }
    // It is the only copy of a table whose snapshot is not read again.
    let is_table_copy = matches!(
        operator.spec.semantics().changelog,
        ChangelogRole::Normalizes { .. }
    );
    let inputs = decision.traced.details.inputs.iter().zip(&decision.layout);
    for (part, stored) in inputs.flat_map(|(input, layout)| input.parts.iter().zip(layout)) {
        let entry = StateEntry {
            part: Some(part.label.clone()),
            is_loss: false,
            note: None,
            ..whole.clone()
        };
        let added = |note: &str| StateEntry {
            outcome: StateOutcome::StartsEmpty,
            is_loss: is_table_copy,
            stored_uid: None,
            note: Some(note.to_owned()),
            ..entry.clone()
        };
        entries.extend(match (is_kept && stored.is_none(), part.aggregate.is_some()) {
            (true, true) => Some(added("it aggregates only rows from now on")),
            (true, false) => Some(added("the stored rows have NULL in this column")),
            (false, true) => Some(entry.clone()),
            (false, false) => None,
        });
    }
    entries
}

/// Whether the current rows of a stored operator's input give its state. Those of an operator that goes by time do not.
fn takes_backfill(operator: &OperatorDescription) -> bool {
    let form = operator.details.as_ref().map_or("", |details| &details.form);
    match RankSpec::bounds_of(form) {
        Some((_, _, emission)) => emission.starts_with("changes"),
        None => matches!(
            operator.kind(),
            "group-aggregate"
                | "final-aggregate"
                | "user-group-aggregate"
                | "join"
                | "normalize"
                | "recall"
                | "materialize"
                | "rank-with-ties"
                | "updating-over"
                | "batch-sort"
        ),
    }
}

/// The stored operators, aggregates and columns that no operator takes.
fn dropped(matcher: &Matcher<'_>) -> Vec<StateEntry> {
    let mut entries = Vec::new();
    // The stored operators whose rows kept operators can give again.
    let mut recomputable = BTreeSet::new();
    for (index, operator) in matcher
        .stored
        .operators
        .iter()
        .enumerate()
        .filter(|(_, operator)| operator.has_state())
    {
        let successors = matcher
            .decisions
            .iter()
            .filter(|(_, decision)| decision.continued() == Some(index));
        let kept = successors
            .clone()
            .filter(|(_, decision)| decision.start == StartState::Kept);
        let keepers: Vec<&OperatorDecision> = kept.clone().map(|(_, decision)| decision).collect();
        let mut specs = kept.map(|(keeper, _)| &matcher.plan.nodes[*keeper].operator.spec);
        let inputs = operator.details.iter().flat_map(|details| &details.inputs);
        let mut paths = inputs.flat_map(|input| &input.paths).peekable();
        let is_derived = takes_backfill(operator)
            && paths.peek().is_some()
            && paths.all(|path| recomputable.contains(&path.from));
        if is_derived || specs.any(holds_results) {
            recomputable.insert(index);
        }
        let whole = StateEntry {
            operator: operator.name.clone(),
            lines: operator.lines.clone(),
            outcome: StateOutcome::Dropped,
            is_loss: !is_derived && !matches!(operator.kind(), "sink" | "materialize"),
            stored_uid: Some(operator.uid.clone()),
            ..StateEntry::default()
        };
        if successors.count() == 0 {
            entries.push(whole);
        } else if !keepers.is_empty() && !matches!(operator.kind(), "sink" | "source") {
            entries.extend(dropped_parts(operator, &keepers, &whole));
        }
    }
    entries
}

/// A part that is only removed takes nothing from the new script's results. One that another replaces does.
fn dropped_parts(
    operator: &OperatorDescription,
    keepers: &[&OperatorDecision],
    whole: &StateEntry,
) -> Vec<StateEntry> {
    let mut entries = Vec::new();
    for (number, input) in operator
        .details
        .iter()
        .flat_map(|details| details.inputs.iter().enumerate())
    {
        let has = |keeper: &OperatorDecision, stored: Option<usize>| {
            keeper.layout[number ^ usize::from(keeper.is_swapped)].contains(&stored)
        };
        let is_replaced = operator.kind() != "materialize"
            && keepers.iter().any(|keeper| !keeper.is_copy && has(keeper, None));
        for (index, part) in input.parts.iter().enumerate() {
            if !keepers.iter().any(|keeper| has(keeper, Some(index))) {
                entries.push(StateEntry {
                    part: Some(part.label.clone()),
                    is_loss: is_replaced,
                    note: is_replaced.then(|| "its replacement starts empty".to_owned()),
                    ..whole.clone()
                });
            }
        }
    }
    entries
}
