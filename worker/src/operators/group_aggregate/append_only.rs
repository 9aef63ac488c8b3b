//! Aggregates an append-only batch one aggregate after the other, instead of one row after the other. Each inner loop then
//! has one type of state and one column. The changes are the same.

use super::{GroupAggregate, GroupChange, RESULT_BYTES_MAX, ResultLog, StepResult, aggregates_mismatch};
use crate::aggregates::{AggregateArgument, ResultBuilder, RetractableAccumulator};
use crate::keys::column::PhysicalType;
use crate::operators::{OperatorError, batch_of};
use crate::state::StateError;
use crate::state::table::{EntryIndex, StateValue};
use holdfast_dataflow::operator::AggregateFunction;
use holdfast_dataflow::rows::{RowBatch, RowKind};

/// The groups of a batch, numbered from 0 in the order of their first rows.
struct BatchGroups {
    slots: Vec<EntryIndex>,
    /// The number of each row's group.
    of_rows: Vec<u32>,
    /// For each group its first row, and how many it has.
    rows: Vec<(u32, u32)>,
}

impl GroupAggregate {
    /// Applies all rows and returns their changes. `None` if they have to be applied one by one.
    pub(super) fn apply_inserts(&mut self, rows: &RowBatch) -> Result<Option<RowBatch>, OperatorError> {
        if self.spec.retracts
            || rows.kinds.is_some()
            || self.spec.mini_batch.is_some()
            || !self.lists.is_empty()
        {
            return Ok(None);
        }
        let arguments = self.plans.iter().map(|plan| plan.argument(&rows.batch));
        let arguments = arguments.collect::<Result<Vec<_>, _>>()?;
        let groups = self.number_groups(rows)?;
        if self
            .result_bytes_max(&groups, &arguments)
            .saturating_mul(rows.len())
            > RESULT_BYTES_MAX
        {
            return Ok(None);
        }
        let needs_old_results = self.emits_update_before || !self.counts_all_rows();
        let mut log = ResultLog {
            columns: self.plans.iter().map(ResultBuilder::new).collect(),
            len: 0,
        };
        log.columns
            .iter_mut()
            .for_each(|column| column.reserve(rows.len() + groups.slots.len()));
        let mut last_results = Vec::new();
        let mut kinds = vec![RowKind::UpdateAfter; rows.len()];
        let mut states = Vec::with_capacity(groups.slots.len());
        for (slot, (first_row, count)) in groups.slots.iter().zip(&groups.rows) {
            let group = self.groups.get_mut(*slot);
            if needs_old_results {
                last_results.push(log.record(group)?);
            }
            if group.rows == 0 {
                kinds[*first_row as usize] = RowKind::Insert;
                group.running = self
                    .plans
                    .iter()
                    .map(|plan| RetractableAccumulator::new(plan, false))
                    .collect();
            }
            if group.running.len() != self.plans.len() {
                return Err(aggregates_mismatch().into());
            }
            group.rows += i64::from(*count);
            states.push(std::mem::take(&mut group.running));
        }
        for (index, (column, argument)) in log.columns.iter_mut().zip(&arguments).enumerate() {
            let mut states: Vec<_> = states.iter_mut().map(|running| &mut running[index]).collect();
            RetractableAccumulator::accumulate_rows(&mut states, &groups.of_rows, argument, column)?;
        }
        for (slot, running) in groups.slots.iter().zip(states) {
            self.groups.get_mut(*slot).running = running;
        }
        self.groups.end_batch()?;
        let results = log
            .columns
            .into_iter()
            .map(ResultBuilder::finish)
            .collect::<Result<Vec<_>, _>>()?;
        if !needs_old_results {
            let keys = self.spec.keys.iter().map(|key| rows.batch.column(*key).clone());
            let batch = batch_of(&self.schema, keys.chain(results).collect(), rows.len())?;
            return Ok(Some(RowBatch::new(batch, kinds)));
        }
        let changes = (0..).zip(&groups.of_rows).map(|(row, group)| GroupChange {
            row,
            before: last_results[*group as usize].replace(log.len + row),
            after: Some(log.len + row),
        });
        let applied = StepResult {
            changes: changes.collect(),
            results,
            done: rows.len(),
        };
        self.emitted(rows, &applied).map(Some)
    }

    /// Whether there is a `COUNT(*)`, so that every row changes its group's result.
    fn counts_all_rows(&self) -> bool {
        self.spec.aggregates.iter().any(|call| {
            call.function == AggregateFunction::Count && call.argument.is_none() && call.filter.is_none()
        })
    }

    /// Loads the groups of a batch. Each takes the number of one result, which marks it as seen.
    fn number_groups(&mut self, rows: &RowBatch) -> Result<BatchGroups, StateError> {
        self.keys.fill(&rows.batch, &self.spec.keys)?;
        let mut groups = BatchGroups {
            slots: Vec::with_capacity(rows.len()),
            of_rows: self.groups.load(&self.keys)?,
            rows: Vec::with_capacity(rows.len()),
        };
        for (row, of_row) in (0..).zip(&mut groups.of_rows) {
            let slot = *of_row;
            if self.groups.get(slot).last_result < self.first_result {
                let group = self.groups.get_mut(slot);
                group.last_result = self.first_result + groups.slots.len() as u64;
                group.prefetch();
                groups.slots.push(slot);
                groups.rows.push((row, 0));
            }
            *of_row = (self.groups.get(slot).last_result - self.first_result) as u32;
            groups.rows[*of_row as usize].1 += 1;
        }
        self.first_result += groups.slots.len() as u64;
        Ok(groups)
    }

    /// About the most that the strings and nested values among the results of one row can take.
    fn result_bytes_max(&self, groups: &BatchGroups, arguments: &[AggregateArgument]) -> usize {
        let is_variable = |index: &usize| {
            matches!(
                PhysicalType::of(&self.plans[*index].spec.result),
                Ok(PhysicalType::Bytes)
            )
        };
        let bytes_max = |index: usize| {
            let states = groups
                .slots
                .iter()
                .filter_map(|slot| self.groups.get(*slot).running.get(index));
            states
                .map(RetractableAccumulator::heap_bytes)
                .fold(arguments[index].value_bytes_max(), usize::max)
        };
        (0..self.plans.len()).filter(is_variable).map(bytes_max).sum()
    }
}
