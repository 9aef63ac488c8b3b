//! `OVER` in the order of time, from `UNBOUNDED PRECEDING` to `CURRENT ROW`. Rows wait and are late as with built-in aggregates.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut totals = Example::of(
//!     "CREATE FUNCTION total AS 'test.Sum'; SELECT v, total(v) OVER (PARTITION BY k ORDER BY ts) FROM timed",
//! );
//! assert_eq!(totals.rows("1 5 10, 1 3 11, 1 1 12"), "+I 5 5, +I 3 8, +I 1 9");
//! ```

use super::mixed::MixedAggregates;
use super::requests::{GroupPlace, UserCalls};
use crate::keys::canonical::KeyBatch;
use crate::keys::row::{RowDecoder, RowEncoder};
use crate::operators::conversions::RowConversion;
use crate::operators::registry::OperatorContext;
use crate::operators::time::{is_behind_emitted, times_ms};
use crate::operators::unsent::UnsentRows;
use crate::operators::{
    Collector, LateRows, NO_WATERMARK, Operator, OperatorError, OperatorPoll, RuntimeProperties, batch_of,
    maintain,
};
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::{EntryIndex, StateTable, StateValue};
use crate::state::values::changes::{ChangeWriter, Incremental};
use crate::state::values::queues::TimeOrderedRows;
use crate::state::{KeyedState, StateError};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::operator::{FrameUnit, OverAggregateSpec};
use holdfast_dataflow::rows::RowBatch;
use holdfast_dataflow::udf::AggregateAction;
use std::collections::VecDeque;

/// The table's name in checkpoints.
pub(super) const TABLE: &str = "user frames";

/// The operator of a `BuiltInAggregation::Frames`.
pub(super) struct UserOverAggregate {
    spec: OverAggregateSpec,
    calls: UserCalls,
    input: SchemaRef,
    schema: SchemaRef,
    table: StateTable<UserPartition>,
    keys: KeyBatch,
    watermark_ms: i64,
    entering: RowDecoder,
    /// Rows of processing time that no step has taken yet.
    arrived: VecDeque<RecordBatch>,
    /// The rows of the step that awaits its replies.
    step: Option<RecordBatch>,
    unsent: UnsentRows,
    late_rows: LateRows,
}

/// The state of one partition.
#[derive(Clone, Default)]
pub(super) struct UserPartition {
    /// Rows that wait for the watermark.
    pending: TimeOrderedRows,
    /// The event time of the last row that was emitted.
    last_ms: Option<i64>,
    pub aggregates: MixedAggregates,
}

impl UserPartition {
    /// Accumulates a row of the step.
    fn enter(&mut self, slot: EntryIndex, row: usize, calls: &mut UserCalls) {
        self.aggregates.rows += 1;
        let accumulators = &mut self.aggregates.accumulators;
        calls.push(
            Some(GroupPlace::of(slot)),
            accumulators,
            Some(row),
            AggregateAction::Accumulate,
        );
    }

    fn emit(&self, calls: &mut UserCalls) {
        calls.emit(&self.aggregates.accumulators, self.aggregates.rows);
    }

    fn is_requested(&self) -> bool {
        self.aggregates.accumulators.is_requested()
    }
}

impl UserOverAggregate {
    pub fn new(
        spec: &OverAggregateSpec,
        calls: UserCalls,
        context: &OperatorContext<'_>,
    ) -> Result<Self, OperatorError> {
        let input = context.input(0)?;
        let conversions = RowConversion::all(&context.backend.history, 0)?;
        let convert = move |partition: &mut UserPartition, version: usize| {
            partition.pending.convert(|row| conversions[version].convert(row))
        };
        Ok(Self {
            spec: spec.clone(),
            calls,
            input: input.clone(),
            schema: context.output.clone(),
            table: StateTable::new(TABLE, context.backend, spec.ttl_ms)?.converting(convert)?,
            keys: KeyBatch::default(),
            watermark_ms: NO_WATERMARK,
            entering: RowDecoder::new(input.fields())?,
            arrived: VecDeque::new(),
            step: None,
            unsent: UnsentRows::default(),
            late_rows: LateRows::default(),
        })
    }

    /// Stores rows until the watermark reaches them.
    fn store(&mut self, batch: &RecordBatch, time_column: usize) -> Result<(), OperatorError> {
        let watermark_ms = self.watermark_ms;
        let times = times_ms(batch, time_column)?;
        let rows = RowEncoder::new(batch.columns())?;
        self.keys.fill(batch, &self.spec.window.keys)?;
        for (row, slot) in self.table.load(&self.keys)?.into_iter().enumerate() {
            let time_ms = times[row];
            if time_ms < watermark_ms
                || is_behind_emitted(time_ms, self.table.get(slot).last_ms, watermark_ms)
            {
                let reached_ms = watermark_ms.max(self.table.get(slot).last_ms.unwrap_or(NO_WATERMARK));
                self.late_rows
                    .add(&batch.clone().into(), row, time_ms.saturating_add(1), reached_ms);
                continue;
            }
            let pending = &mut self.table.get_mut(slot).pending;
            pending.push(time_ms, |_| {}, |out| rows.put(row, out));
            if time_ms <= watermark_ms {
                pending.wait_for_advance(watermark_ms);
            }
        }
        Ok(self.table.end_batch()?)
    }

    /// Puts some of the rows that the watermark has reached into a step, and returns them.
    fn enter_due(&mut self) -> Result<RecordBatch, OperatorError> {
        let has_peers = self.spec.window.frame.unit == FrameUnit::Range;
        for slot in self.table.load_due(self.watermark_ms)? {
            let partition = self.table.get_mut(slot);
            while let Some(time_ms) = partition.pending.first_ms()
                && time_ms <= self.watermark_ms
                && !self.entering.is_full()
                && !self.calls.is_full(partition.is_requested())
            {
                let first = self.entering.rows();
                while (has_peers || self.entering.rows() == first)
                    && let Some(row) = partition.pending.pop_at(time_ms)
                {
                    partition.enter(slot, self.entering.rows(), &mut self.calls);
                    self.entering.push(partition.pending.get(row).1)?;
                }
                partition.last_ms = Some(time_ms);
                (first..self.entering.rows()).for_each(|_| partition.emit(&mut self.calls));
            }
            partition.pending.release();
        }
        let rows = self.entering.rows();
        batch_of(&self.input, self.entering.finish()?, rows)
    }

    /// Puts rows of processing time, or the first of them, into a step, and returns those.
    fn enter_arrived(&mut self, batch: RecordBatch) -> Result<RecordBatch, OperatorError> {
        self.keys.fill(&batch, &self.spec.window.keys)?;
        let mut slots = Vec::with_capacity(batch.num_rows());
        for row in 0..batch.num_rows() {
            self.table.load_ahead(&self.keys, row + 1, &mut slots)?;
            let slot = slots[row];
            if self.calls.is_full(self.table.get(slot).is_requested()) {
                self.arrived.push_front(batch.slice(row, batch.num_rows() - row));
                return Ok(batch.slice(0, row));
            }
            let partition = self.table.get_mut(slot);
            partition.enter(slot, row, &mut self.calls);
            partition.emit(&mut self.calls);
        }
        Ok(batch)
    }

    /// Stores the new accumulators, and returns the step's rows with their results.
    fn end_step(&mut self, rows: &RecordBatch) -> Result<RecordBatch, OperatorError> {
        let replies = self.calls.finish()?;
        for (place, row) in &replies.groups {
            replies.store(*row, &mut self.table.get_mut(place.slot).aggregates.accumulators);
        }
        self.table.end_batch()?;
        let mut columns = rows.columns().to_vec();
        columns.extend(replies.values);
        batch_of(&self.schema, columns, rows.num_rows())
    }
}

impl Operator for UserOverAggregate {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties::PLAIN
    }

    fn state(&mut self) -> Option<&mut dyn KeyedState> {
        Some(&mut self.table)
    }

    fn on_rows(
        &mut self,
        _input: usize,
        rows: RowBatch,
        _out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        if let Some(time_column) = self.spec.time_column() {
            return self.store(&rows.batch, time_column);
        }
        self.arrived.push_back(rows.batch);
        Ok(())
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        self.watermark_ms = self.watermark_ms.max(watermark_ms);
        Ok(())
    }

    fn poll(&mut self, now_ms: u64) -> Result<OperatorPoll, OperatorError> {
        match self.calls.poll()? {
            None => maintain(self, now_ms),
            wait => Ok(OperatorPoll::waiting(wait)),
        }
    }

    fn poll_close(&mut self) -> Result<bool, OperatorError> {
        self.calls.poll_close()
    }

    fn has_more(&self) -> bool {
        self.step.is_some()
            || !self.unsent.is_empty()
            || !self.arrived.is_empty()
            || self.table.is_due(self.watermark_ms)
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        if self.calls.is_waiting() {
            return Ok(());
        }
        if let Some(rows) = self.step.take() {
            self.unsent = UnsentRows::new(self.end_step(&rows)?.into());
        }
        if !self.unsent.is_empty() {
            return self.unsent.emit(out);
        }
        let rows = match self.arrived.pop_front() {
            Some(batch) => self.enter_arrived(batch)?,
            None => self.enter_due()?,
        };
        self.calls.send(&rows)?;
        self.step = Some(rows);
        Ok(())
    }

    fn late_rows(&mut self) -> Option<&mut LateRows> {
        Some(&mut self.late_rows)
    }
}

impl StateValue for UserPartition {
    const MAY_OUTLIVE_TTL: bool = true;

    fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.aggregates.rows == 0
    }

    fn heap_bytes(&self) -> usize {
        self.pending.heap_bytes() + self.aggregates.heap_bytes()
    }

    fn due_ms(&self) -> Option<i64> {
        self.pending.due_ms()
    }

    fn outlives_ttl(&self) -> bool {
        !self.pending.is_empty()
    }

    fn encode(&self, out: &mut StateWriter) {
        out.time(self.last_ms);
        self.pending.encode(out);
        self.aggregates.encode(out);
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        Ok(Self {
            last_ms: from.time()?,
            pending: TimeOrderedRows::decode(from)?,
            aggregates: MixedAggregates::decode(from)?,
        })
    }

    fn incremental(&mut self) -> Option<&mut dyn Incremental> {
        Some(self)
    }
}

impl Incremental for UserPartition {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        out.time(self.last_ms);
        self.pending.encode_changes(out);
        self.aggregates.encode_changes(out);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.last_ms = from.time()?;
        self.pending.apply_changes(from)?;
        self.aggregates.apply_changes(from)
    }
}
