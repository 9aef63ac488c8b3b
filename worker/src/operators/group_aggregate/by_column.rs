//! Applies a batch one aggregate after the other, instead of one row after the other. Each inner loop then has one type of
//! state and one column. The changes are the same.

use super::changelog::{GroupChange, RESULT_BYTES_MAX, ResultLog};
use super::step::{GroupStep, GroupStepResult};
use crate::aggregates::GroupBatch;
use crate::flow::partials::PartialColumn;
use crate::operators::{OperatorError, batch_of};
use holdfast_dataflow::operator::{AggregateFunction, AggregateSpec};
use holdfast_dataflow::rows::{RowBatch, RowKind};
use std::iter::zip;

/// Applies all rows. `None`, with no group changed, if they have to be applied one by one.
pub(super) fn apply(
    batch: &mut GroupBatch<'_>,
    input: &GroupStep<'_>,
) -> Result<Option<GroupStepResult>, OperatorError> {
    let rows = input.rows;
    let has_retractions = |kinds: &&[RowKind]| kinds.iter().any(|kind| !kind.is_accumulate());
    let kinds = rows.kinds.as_deref().filter(has_retractions);
    let is_mini_batch = input.spec.mini_batch.is_some();
    let results = if is_mini_batch { batch.groups() } else { rows.len() };
    if !input.lists.is_empty()
        || (kinds.is_some() && !batch.retracts_by_column())
        || PartialColumn::of(&rows.batch).is_some()
        || batch.result_bytes_max().saturating_mul(results) > RESULT_BYTES_MAX
    {
        return Ok(None);
    }
    let log = ResultLog::new(batch.calls(), batch.groups() + results);
    let emitted = if is_mini_batch {
        change_each_group(batch, input, kinds, log)?
    } else if kinds.is_none() && emits_every_result(input) {
        replace_results(batch, input, log)?
    } else {
        change_with_each_row(batch, input, kinds, log)?
    };
    Ok(emitted.map(|emitted| GroupStepResult {
        emitted: Some(emitted),
        done: rows.len(),
        listed: 0,
    }))
}

/// Whether each accumulated row emits its group's new result, and nothing else. With a `COUNT(*)`, every row changes it.
fn emits_every_result(input: &GroupStep<'_>) -> bool {
    let counts_all_rows = |call: &AggregateSpec| {
        call.function == AggregateFunction::Count && call.argument.is_none() && call.filter.is_none()
    };
    !input.output.emits_update_before
        && (input.output.keeps_alive || input.spec.aggregates.iter().any(counts_all_rows))
}

/// The result after each row, without a comparison or a copy.
fn replace_results(
    batch: &mut GroupBatch<'_>,
    input: &GroupStep<'_>,
    mut log: ResultLog<'_>,
) -> Result<Option<RowBatch>, OperatorError> {
    let Some(rows_after) = batch.apply_columns(input.groups, None, Some(&mut log.columns[..]))? else {
        return Ok(None);
    };
    let kinds = rows_after.iter().map(|rows| match rows {
        1 => RowKind::Insert,
        _ => RowKind::UpdateAfter,
    });
    let mut columns = input.key_columns();
    columns.extend(log.finish()?);
    let emitted = batch_of(&input.output.schema, columns, rows_after.len())?;
    Ok(Some(RowBatch::new(emitted, kinds.collect())))
}

/// One change for each row, or for each retraction and the row that completes it.
fn change_with_each_row(
    batch: &mut GroupBatch<'_>,
    input: &GroupStep<'_>,
    kinds: Option<&[RowKind]>,
    mut log: ResultLog<'_>,
) -> Result<Option<RowBatch>, OperatorError> {
    let mut last_results = log.record_all(batch)?;
    let Some(rows_after) = batch.apply_columns(input.groups, kinds, Some(&mut log.columns[..]))? else {
        return Ok(None);
    };
    let mut changes = Vec::with_capacity(rows_after.len());
    let mut first_row = 0;
    for (row, (group, rows)) in zip(input.groups, rows_after).enumerate() {
        if kinds.is_some() && input.begins_update(row) {
            continue;
        }
        let after = (rows > 0).then_some(log.len + row as u32);
        changes.push(GroupChange {
            row: std::mem::replace(&mut first_row, row as u32 + 1),
            before: std::mem::replace(&mut last_results[*group as usize], after),
            after,
        });
    }
    let emitted = input
        .output
        .changelog(&input.key_columns(), &changes, &log.finish()?)?;
    Ok(Some(emitted))
}

/// One change for each group of a mini-batch.
fn change_each_group(
    batch: &mut GroupBatch<'_>,
    input: &GroupStep<'_>,
    kinds: Option<&[RowKind]>,
    mut log: ResultLog<'_>,
) -> Result<Option<RowBatch>, OperatorError> {
    let before = log.record_all(batch)?;
    if batch.apply_columns(input.groups, kinds, None)?.is_none() {
        return Ok(None);
    }
    let after = log.record_all(batch)?;
    let mut changes = Vec::with_capacity(after.len());
    for (row, group) in input.groups.iter().map(|group| *group as usize).enumerate() {
        // Groups are numbered in the order of their first rows.
        if group == changes.len() {
            changes.push(GroupChange {
                row: row as u32,
                before: before[group],
                after: after[group],
            });
        }
    }
    let emitted = input
        .output
        .changelog(&input.key_columns(), &changes, &log.finish()?)?;
    Ok(Some(emitted))
}
