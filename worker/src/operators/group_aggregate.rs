//! Group aggregation without a window. Every row changes its group's result, or every mini-batch does. A retraction and the
//! row after it are one change if they belong to the same group.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut totals = Example::of("SELECT k, SUM(v) FROM a GROUP BY k");
//! assert_eq!(totals.rows("+I 1 5, +I 1 2"), "+I 1 5, -U 1 5, +U 1 7");
//! assert_eq!(totals.rows("-U 1 2, +U 1 3"), "-U 1 7, +U 1 8");
//! ```

mod by_column;
mod by_row;
mod changelog;
mod factory;
mod final_groups;
mod step;
mod stored;

use super::backfill::Backfill;
use super::unknown_retractions::UnknownRetractions;
use super::{
    Collector, END_WATERMARK, Operator, OperatorError, ProcessingTime, RuntimeProperties, TaskNotice,
};
use crate::aggregates::{AggregateCall, GroupBatch, GroupLayout, GroupState};
use crate::flow::partials::{PartialColumn, with_partials};
use crate::keys::canonical::KeyBatch;
use crate::state::table::{StateTable, StateValue};
use crate::state::{KeyedState, StateBackend};
use arrow::compute::concat_batches;
use changelog::GroupOutput;
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::operator::{AggregateFunction, GroupAggregateSpec};
use holdfast_dataflow::rows::RowBatch;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use step::{GroupStep, GroupStepResult, number_groups};

/// After a step that emitted long lists, the next one waits for one row for so many of their values.
const LIST_VALUES_PER_ROW: usize = 4;
/// How long it waits at most.
const LONG_LIST_LATENCY_MS: u64 = 200;
/// Rows of a mini-batch at most, whatever its size is set to: they are worked in one step.
const HELD_ROWS_MAX: usize = 1 << 18;

/// The operator of a [`GroupAggregateSpec`], whose groups hold `INLINE` bytes of cells without an allocation.
struct GroupAggregate<const INLINE: usize> {
    spec: GroupAggregateSpec,
    layout: Arc<GroupLayout>,
    /// See [`stored::former_calls`].
    former_calls: Vec<AggregateCall>,
    /// The indexes of the aggregates whose result is a list.
    lists: Vec<usize>,
    output: GroupOutput,
    groups: StateTable<GroupState<INLINE>>,
    keys: KeyBatch,
    /// Rows that are not worked yet, and how many they are.
    held: Vec<RowBatch>,
    held_rows: usize,
    /// How many more rows they stand for, as partial aggregates. These count towards the size of a mini-batch.
    combined_rows: usize,
    /// How many may be held, and how many once those are worked: the task's limit grows while rows are only collected.
    held_rows_max: usize,
    next_held_rows_max: usize,
    /// When the first of them came.
    since_ms: u64,
    now_ms: u64,
    is_due: bool,
    /// Rows that the next step waits for, because of the long lists that the last one emitted.
    awaited_rows: usize,
    unknown: UnknownRetractions,
    backfill: Backfill<GroupState<INLINE>>,
}

impl<const INLINE: usize> GroupAggregate<INLINE> {
    fn new(
        spec: &GroupAggregateSpec,
        layout: GroupLayout,
        output: GroupOutput,
        backend: &StateBackend,
        unknown: UnknownRetractions,
    ) -> Result<Self, OperatorError> {
        let layout = Arc::new(layout);
        let convert = stored::conversion::<INLINE>(
            &backend.history,
            layout.calls(),
            spec.retracts,
            Some(layout.clone()),
        )?;
        let is_list = |call: &usize| spec.aggregates[*call].function == AggregateFunction::List;
        Ok(Self {
            spec: spec.clone(),
            former_calls: stored::former_calls(layout.calls(), &backend.edit)?,
            layout,
            lists: (0..spec.aggregates.len()).filter(is_list).collect(),
            output,
            groups: StateTable::new("groups", backend, spec.ttl_ms)?.converting(convert)?,
            keys: KeyBatch::default(),
            held: Vec::new(),
            held_rows: 0,
            combined_rows: 0,
            held_rows_max: HELD_ROWS_MAX,
            next_held_rows_max: HELD_ROWS_MAX,
            since_ms: 0,
            now_ms: 0,
            is_due: false,
            awaited_rows: 0,
            unknown,
            backfill: Backfill::new(&backend.edit),
        })
    }

    /// All rows that are held, as one batch.
    fn take_held(&mut self) -> Result<RowBatch, OperatorError> {
        let mut held = std::mem::take(&mut self.held);
        (self.held_rows, self.combined_rows, self.is_due) = (0, 0, false);
        if held.len() == 1 {
            return Ok(held.remove(0));
        }
        let has_partials = |rows: &RowBatch| PartialColumn::of(&rows.batch).is_some();
        if held.iter().any(has_partials) {
            for rows in held.iter_mut().filter(|rows| !has_partials(rows)) {
                rows.batch = with_partials(&rows.batch, &[], |_, _| {})?;
            }
        }
        let batch = concat_batches(&held[0].batch.schema(), held.iter().map(|rows| &rows.batch))?;
        let kinds = held
            .iter()
            .flat_map(|rows| (0..rows.len()).map(|row| rows.kind(row)));
        Ok(RowBatch::new(batch, kinds.collect()))
    }

    /// Takes the groups of some rows from the table, applies the rows, and puts the groups back.
    fn apply(&mut self, rows: &RowBatch) -> Result<GroupStepResult, OperatorError> {
        self.keys.fill(&rows.batch, &self.spec.keys)?;
        let mut groups = self.groups.load(&self.keys)?;
        let slots = number_groups(&mut groups);
        let mut batch = GroupBatch::new(&self.layout, &rows.batch, slots.len())?;
        for (group, slot) in slots.iter().enumerate() {
            self.groups.fetch_ahead(&slots, group, GroupState::prefetch);
            batch.take(self.groups.get_mut(*slot))?;
        }
        let input = GroupStep {
            spec: &self.spec,
            lists: &self.lists,
            output: &self.output,
            rows,
            groups: &groups,
        };
        let applied = match by_column::apply(&mut batch, &input)? {
            Some(applied) => applied,
            None => by_row::apply(&mut batch, &input, &mut self.unknown)?,
        };
        for (group, slot) in slots.iter().enumerate() {
            batch.put_back(group, self.groups.get_mut(*slot));
        }
        self.groups.end_batch()?;
        Ok(applied)
    }
}

impl<const INLINE: usize> Operator for GroupAggregate<INLINE> {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties {
            processing_time: ProcessingTime::Unused,
            reached_ms: None,
            can_pause: false,
            is_buffering: !self.held.is_empty(),
        }
    }

    fn state(&mut self) -> Option<&mut dyn KeyedState> {
        Some(&mut self.groups)
    }

    fn on_rows(
        &mut self,
        _input: usize,
        rows: RowBatch,
        out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        if self.held.is_empty() {
            self.since_ms = self.now_ms;
            self.held_rows_max = self.next_held_rows_max;
        }
        self.held_rows += rows.len();
        if let Some(partials) = PartialColumn::of(&rows.batch) {
            self.combined_rows += partials.rows().saturating_sub(rows.len());
        }
        self.held.push(rows);
        let mini_batch_rows = self
            .spec
            .mini_batch
            .map_or(0, |batch| batch.rows.saturating_sub(self.combined_rows));
        if self.held_rows
            < mini_batch_rows
                .min(self.held_rows_max)
                .max(self.awaited_rows)
                .min(HELD_ROWS_MAX)
        {
            return Ok(());
        }
        self.drain(out)
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        if watermark_ms == END_WATERMARK {
            self.flush();
        }
        Ok(())
    }

    fn on_clock(&mut self, now_ms: u64) -> Result<Option<Duration>, OperatorError> {
        self.now_ms = now_ms;
        let latency_ms = self
            .spec
            .mini_batch
            .map_or(LONG_LIST_LATENCY_MS, |batch| batch.latency_ms);
        let left_ms =
            (!self.held.is_empty()).then(|| latency_ms.saturating_sub(now_ms.abs_diff(self.since_ms)));
        self.is_due |= left_ms == Some(0);
        Ok(left_ms.map(Duration::from_millis))
    }

    fn has_more(&self) -> bool {
        self.is_due || self.backfill.is_due()
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        if self.held.is_empty() {
            return self.emit_stored(out);
        }
        let rows = self.take_held()?;
        let applied = self.apply(&rows)?;
        let awaited_rows = applied.listed / LIST_VALUES_PER_ROW;
        self.awaited_rows = if awaited_rows > BATCH_ROWS {
            awaited_rows
        } else {
            0
        };
        let done = applied.done;
        if done < rows.len() {
            (self.held_rows, self.is_due) = (rows.len() - done, true);
            self.held.push(rows.slice(done, self.held_rows));
        }
        applied.emitted.map_or(Ok(()), |emitted| out.emit(emitted))
    }

    fn on_notice(&mut self, notice: TaskNotice<'_>) -> Result<(), OperatorError> {
        if let TaskNotice::MiniBatchLimit(rows_max) = notice {
            self.next_held_rows_max = rows_max;
        }
        Ok(())
    }

    fn flush(&mut self) {
        self.is_due = !self.held.is_empty();
        self.backfill.flush();
    }

    fn after_restore(&mut self, watermark_ms: i64, _: &BTreeMap<u32, i64>) -> Result<(), OperatorError> {
        self.backfill.begin(&mut self.groups)?;
        self.on_watermark(watermark_ms)
    }
}
