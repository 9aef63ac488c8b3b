//! Applies a batch one row after the other. Each retraction is checked against its group first, and the step ends early if its
//! results grow too large.

use super::changelog::{GroupChange, RESULT_BYTES_MAX, ResultLog};
use super::step::{GroupStep, GroupStepResult};
use crate::aggregates::{Direction, GroupBatch};
use crate::flow::partials::PartialColumn;
use crate::operators::OperatorError;
use crate::operators::unknown_retractions::UnknownRetractions;

/// [`RESULT_BYTES_MAX`] for groups that change once in a step, where another step would repeat their lists. A column holds 2 GiB.
const COALESCED_BYTES_MAX: usize = 256 << 20;
/// Values of a list from which on its group changes once in a step instead of with every row. A change costs the whole list,
/// also where the query only keeps a summary of it, as `COLLECT` and `PERCENTILE` do.
const LONG_LIST: usize = 256;
/// Rows between two checks of the results' size.
const CHECKED_EVERY: usize = 16;

/// What a step has recorded of a group.
#[derive(Clone, Copy)]
enum GroupProgress {
    Unchanged,
    /// The index of its last result, which is the old result of its next change.
    Changed(Option<u32>),
    /// Its one change for all further rows is completed when the step ends.
    Coalesced,
}

/// Applies the first rows, and usually all.
pub(super) fn apply(
    batch: &mut GroupBatch<'_>,
    input: &GroupStep<'_>,
    unknown: &mut UnknownRetractions,
) -> Result<GroupStepResult, OperatorError> {
    let rows = input.rows;
    let partials = PartialColumn::of(&rows.batch);
    let mut log = ResultLog::new(batch.calls(), batch.groups() + rows.len());
    let mut changes = Vec::<GroupChange>::with_capacity(rows.len());
    let mut progress = vec![GroupProgress::Unchanged; batch.groups()];
    // The changes of groups that change once in this step, and the bytes of their results before it.
    let (mut coalesced, mut coalesced_bytes) = (Vec::new(), 0);
    // The row before was a retraction, and this one completes its change.
    let mut completes_update = false;
    let mut next_check = CHECKED_EVERY - 1;
    let mut done = rows.len();
    for (row, group) in input.groups.iter().map(|group| *group as usize).enumerate() {
        if row >= next_check && !completes_update {
            next_check = row + CHECKED_EVERY;
            if log.bytes() - coalesced_bytes > RESULT_BYTES_MAX || coalesced_bytes > COALESCED_BYTES_MAX {
                done = row;
                break;
            }
        }
        batch.prefetch_after(input.groups, row);
        let direction = Direction::of(rows.kind(row).is_accumulate());
        if direction == Direction::Retract && !batch.can_retract(group, row) {
            unknown.count();
            continue;
        }
        match progress[group] {
            GroupProgress::Coalesced => {}
            _ if completes_update => {}
            _ if input.spec.mini_batch.is_some() || batch.list_len(group, input.lists) > LONG_LIST => {
                progress[group] = GroupProgress::Coalesced;
                coalesced.push(changes.len());
                let bytes = log.bytes();
                changes.push(GroupChange::new(row, log.record(batch, group)?));
                coalesced_bytes += log.bytes() - bytes;
            }
            GroupProgress::Changed(before) => changes.push(GroupChange::new(row, before)),
            GroupProgress::Unchanged => changes.push(GroupChange::new(row, log.record(batch, group)?)),
        }
        match partials.and_then(|partials| partials.get(row)) {
            Some((count, partial)) => batch.merge_partial(group, count, partial)?,
            None => batch.apply_row(group, row, direction)?,
        }
        if matches!(progress[group], GroupProgress::Coalesced) {
            continue;
        }
        completes_update = input.begins_update(row);
        if let Some(change) = changes.last_mut().filter(|_| !completes_update) {
            change.after = log.record(batch, group)?;
            progress[group] = GroupProgress::Changed(change.after);
        }
    }
    let mut listed = 0;
    for change in coalesced {
        let group = input.groups[changes[change].row as usize] as usize;
        listed += batch.list_len(group, input.lists);
        changes[change].after = log.record(batch, group)?;
    }
    unknown.report()?;
    let emitted = match changes.is_empty() {
        true => None,
        false => Some(
            input
                .output
                .changelog(&input.key_columns(), &changes, &log.finish()?)?,
        ),
    };
    Ok(GroupStepResult {
        emitted,
        done,
        listed,
    })
}
