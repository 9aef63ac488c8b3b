//! Edits that bring rows to an input which may have ended. The state that those rows need may not have been stored
//! ([`crate::ended_inputs`]).

use super::steps::operators;
use super::{Comparison, JobDescription, OperatorDescription, OperatorMapping, StateMapping};
use crate::graph::JobGraph;

const OMITTED: &str = "the job had read all its input, so its last checkpoint does not have this state";
const REMEDY: &str =
    "--reset-state reads all input again, and 'table.exec.state.keep-after-end' prevents this loss";

/// Whether an operator emits rows that the stored one would not, even if its input stays as it is.
fn emits_more(mapping: &OperatorMapping) -> bool {
    let edits = &mapping.source_edits;
    let reads_on = edits.has_new_end
        || edits.has_new_partitions
        || edits.has_new_offsets
        || edits.resnapshots
        || !edits.added_locations.is_empty();
    reads_on || mapping.from.is_none() || mapping.recomputes.is_some() || !mapping.retracts.is_empty()
}

fn is_bounded(operator: &OperatorDescription) -> bool {
    operator
        .details
        .as_ref()
        .is_some_and(|details| details.is_bounded)
}

/// For each operator of `planned` that takes state: the stored one, and those of its inputs that may get further rows.
fn reopened<'a>(
    stored: &'a JobDescription,
    planned: &JobDescription,
    mapping: &StateMapping,
) -> Vec<Option<(&'a OperatorDescription, Vec<usize>)>> {
    let mapping_of = |index: usize| mapping.operators.get(&planned.operators[index].uid);
    let mut found: Vec<Option<(&OperatorDescription, Vec<usize>)>> = Vec::new();
    // An operator comes after those whose rows it gets.
    for (index, own) in planned.operators.iter().enumerate() {
        let from = mapping_of(index).and_then(|own| own.from.as_ref());
        let Some(former) = stored.operators.iter().find(|former| Some(&former.uid) == from) else {
            found.push(None);
            continue;
        };
        let is_swapped = mapping_of(index).is_some_and(|own| own.layout.iter().any(|input| input.is_swapped));
        let mut inputs = Vec::new();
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
            let stays_ended = |origin: usize| {
                let Some(Some((former, inputs))) = found.get(origin) else {
                    return false;
                };
                inputs.is_empty()
                    && was_origin(&former.uid)
                    && is_bounded(former) == is_bounded(&planned.operators[origin])
                    && !mapping_of(origin).is_some_and(emits_more)
            };
            if !input.paths.iter().all(|path| stays_ended(path.from)) {
                inputs.push(number);
            }
        }
        found.push(Some((former, inputs)));
    }
    found
}

/// Marks a loss at each operator that may lack state for such rows.
pub(super) fn mark(comparison: &mut Comparison, stored: &JobDescription, planned: &JobGraph) {
    let may_lack_state =
        |former: &OperatorDescription| former.is_omitted || !former.closing_inputs.is_empty();
    if !stored.operators.iter().any(may_lack_state) {
        return;
    }
    let reopened = reopened(stored, &JobDescription::of(planned), &comparison.mapping);
    for (node, reopened) in operators(planned).zip(reopened) {
        let Some(((former, inputs), own)) = reopened.zip(comparison.mapping.operators.get_mut(&node.uid))
        else {
            continue;
        };
        let is_read = !inputs.is_empty() || !own.fills.is_empty() || !own.retracts.is_empty();
        let note = match inputs.iter().find(|input| former.closing_inputs.contains(input)) {
            _ if former.is_omitted && is_read => OMITTED.to_owned(),
            Some(&input) => {
                let [ended, other] = [input, 1 - input].map(|side| ["left", "right"][side]);
                format!(
                    "if its {ended} input has reached its former end, it has not stored the later rows of its {other} input, \
                     so further rows miss those partners"
                )
            }
            None => continue,
        };
        own.reopens_inputs = true;
        comparison.is_identical = false;
        if let Some(entry) = comparison.entry_of(planned, node) {
            entry.is_loss = true;
            entry.append_note(&format!("{note}; {REMEDY}"));
        }
    }
}
