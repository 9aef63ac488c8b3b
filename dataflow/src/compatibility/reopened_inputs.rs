//! Edits that bring rows to an input which may have ended. The state that those rows need may not have been stored
//! ([`crate::ended_inputs`]).

use super::steps::operators;
use super::update_history::UnstoredState;
use super::{Comparison, JobDescription, OperatorDescription, OperatorMapping, StateMapping};
use crate::graph::JobGraph;
use std::collections::BTreeMap;

const OMITTED: &str = "the job had read all its input, so its last checkpoint does not have this state";
const REMEDY: &str = "--reset-state reads all input again; 'table.exec.state.keep-after-end' prevents this loss only if it is \
                      set before the input ends";
const KEPT_FROM_NOW: &str = "and 'table.exec.state.keep-after-end' does not bring them back: an update that continues the ended \
                             input remains a loss, unless you pass --reset-state";

/// Which rows an operator gets or emits although its input has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reopening {
    /// Those by which the update corrects stored results.
    Corrections,
    FurtherRows,
}

impl Reopening {
    /// What an operator emits that the stored one would not, even if its input stays as it is.
    fn by(mapping: &OperatorMapping) -> Option<Self> {
        let edits = &mapping.source_edits;
        let reads_on = edits.has_new_end
            || edits.has_new_partitions
            || edits.has_new_offsets
            || edits.resnapshots
            || !edits.added_locations.is_empty();
        if reads_on || mapping.from.is_none() {
            return Some(Self::FurtherRows);
        }
        (mapping.recomputes.is_some() || !mapping.retracts.is_empty()).then_some(Self::Corrections)
    }

    fn consequence(self) -> &'static str {
        match self {
            Self::Corrections => "the correction of that input does not reach their results",
            Self::FurtherRows => "further rows miss those partners",
        }
    }
}

/// An operator's inputs that may get rows, by their stored numbers.
type ReopenedInputs = BTreeMap<usize, Reopening>;

/// What a join lacks if one of its closing inputs has ended.
fn unstored_rows(input: usize) -> String {
    let [ended, other] = [input, 1 - input].map(|side| ["left", "right"][side]);
    format!(
        "if its {ended} input has reached its former end, it has not stored the later rows of its {other} input"
    )
}

fn is_bounded(operator: &OperatorDescription) -> bool {
    operator
        .details
        .as_ref()
        .is_some_and(|details| details.is_bounded)
}

/// For each operator of `planned` that takes state: the stored one, and those of its inputs that may get rows.
fn reopened<'a>(
    stored: &'a JobDescription,
    planned: &JobDescription,
    mapping: &StateMapping,
) -> Vec<Option<(&'a OperatorDescription, ReopenedInputs)>> {
    let mapping_of = |index: usize| mapping.operators.get(&planned.operators[index].uid);
    let mut found: Vec<Option<(&OperatorDescription, ReopenedInputs)>> = Vec::new();
    // An operator comes after those whose rows it gets.
    for (index, own) in planned.operators.iter().enumerate() {
        let from = mapping_of(index).and_then(|own| own.from.as_ref());
        let Some(former) = stored.operators.iter().find(|former| Some(&former.uid) == from) else {
            found.push(None);
            continue;
        };
        let is_swapped = mapping_of(index).is_some_and(|own| own.layout.iter().any(|input| input.is_swapped));
        let mut inputs = ReopenedInputs::new();
        for (number, input) in own
            .details
            .iter()
            .flat_map(|details| details.inputs.iter().enumerate())
        {
            let number = number ^ usize::from(is_swapped);
            let former_input = former
                .details
                .as_ref()
                .and_then(|details| details.inputs.get(number));
            let was_origin = |uid: &str| {
                let is_from = |origin: usize| {
                    stored
                        .operators
                        .get(origin)
                        .is_some_and(|origin| origin.uid == uid)
                };
                former_input.is_none_or(|input| input.paths.iter().any(|path| is_from(path.from)))
            };
            let reopening_from = |origin: usize| match found.get(origin) {
                Some(Some((former, inputs)))
                    if was_origin(&former.uid)
                        && is_bounded(former) == is_bounded(&planned.operators[origin]) =>
                {
                    let own = mapping_of(origin).and_then(Reopening::by);
                    inputs.values().copied().max().max(own)
                }
                _ => Some(Reopening::FurtherRows),
            };
            let reopenings = input.paths.iter().filter_map(|path| reopening_from(path.from));
            inputs.extend(reopenings.max().map(|reopening| (number, reopening)));
        }
        found.push(Some((former, inputs)));
    }
    found
}

/// Marks a loss at each operator that may lack state for such rows.
pub(super) fn mark(comparison: &mut Comparison, stored: &JobDescription, planned: &JobGraph) {
    let is_complete = |former: &OperatorDescription| UnstoredState::of(stored, former).is_empty();
    if stored.operators.iter().all(is_complete) {
        return;
    }
    let reopened = reopened(stored, &JobDescription::of(planned), &comparison.mapping);
    for (node, reopened) in operators(planned).zip(reopened) {
        let Some(((former, inputs), own)) = reopened.zip(comparison.mapping.operators.get_mut(&node.uid))
        else {
            continue;
        };
        let unstored = UnstoredState::of(stored, former);
        let is_read = !inputs.is_empty() || !own.fills.is_empty() || !own.retracts.is_empty();
        let mut inputs = inputs.into_iter();
        let note = match inputs.find(|(input, _)| unstored.closing_inputs.contains(input)) {
            _ if unstored.is_omitted && is_read => OMITTED.to_owned(),
            Some((input, reopening)) => format!("{}, so {}", unstored_rows(input), reopening.consequence()),
            None => {
                let is_late = |_: &&usize| planned.keeps_state_after_end();
                if let Some(input) = former.closing_inputs.first().filter(is_late)
                    && let Some(entry) = comparison.entry_of(planned, node)
                {
                    entry.append_note(&format!("{}, {KEPT_FROM_NOW}", unstored_rows(*input)));
                }
                continue;
            }
        };
        own.reopens_inputs = true;
        comparison.mapping.history.forget_unstored(&node.uid);
        comparison.is_identical = false;
        if let Some(entry) = comparison.entry_of(planned, node) {
            entry.is_loss = true;
            entry.append_note(&format!("{note}; {REMEDY}"));
        }
    }
}
