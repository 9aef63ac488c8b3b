//! `OVER` in the order of time. By event time a row waits until the watermark reaches it; by processing time it is emitted at
//! once. A row enters its frame once and leaves it once, so its cost does not grow with the frame.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut sums = Example::of(
//!     "SELECT v, SUM(v) OVER (PARTITION BY k ORDER BY ts ROWS BETWEEN 1 PRECEDING AND CURRENT ROW) FROM timed",
//! );
//! assert_eq!(sums.rows("1 5 10, 1 3 11, 1 1 12"), "+I 5 5, +I 3 8, +I 1 4");
//! ```

use super::calls::WindowFunctions;
use super::running::{FrameEvaluation, FrameStep, RunningResults};
use crate::keys::canonical::KeyBatch;
use crate::keys::column::PhysicalType;
use crate::keys::row::{RowDecoder, RowEncoder};
use crate::operators::conversions::RowConversion;
use crate::operators::processing_time::ProcessingTime;
use crate::operators::registry::OperatorContext;
use crate::operators::time::{is_behind_emitted, times_ms};
use crate::operators::unsent::UnsentRows;
use crate::operators::{
    Collector, LateRows, NO_WATERMARK, Operator, OperatorError, RuntimeProperties, batch_of,
};
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::{EntryIndex, StateTable, StateValue};
use crate::state::values::changes::{ChangeWriter, Incremental};
use crate::state::values::queues::{RowQueue, TimeOrderedRows};
use crate::state::{KeyedState, StateError};
use arrow::datatypes::{FieldRef, SchemaRef};
use arrow::record_batch::RecordBatch;
use holdfast_common::short_copy::append;
use holdfast_dataflow::operator::{FrameUnit, OverAggregateSpec, OverFrame};
use holdfast_dataflow::rows::RowBatch;
use std::borrow::Cow;
use std::time::Duration;

/// The table's name in checkpoints.
pub(super) const TABLE: &str = "frames";
/// Values that the lists of one step's results have together, about: each row repeats the list of its frame.
const LIST_VALUES_MAX: usize = 1 << 21;
/// How often frames of processing time that have passed are looked for.
const CLEANUP_EVERY: Duration = Duration::from_secs(1);

/// The bits in the first byte of a stored partition. Release 0.4.0 stored only the first, and all other fields.
const HAS_LAST_TIME: u8 = 1;
const IS_PACKED: u8 = 2;
const HAS_CLEANUP_TIME: u8 = 4;
const HAS_PENDING_ROWS: u8 = 8;
const HAS_FRAME_ROWS: u8 = 16;

/// The operator of an [`OverAggregateSpec`].
pub(super) struct OverAggregate {
    functions: WindowFunctions,
    /// `None` for processing time.
    time_column: Option<usize>,
    /// Whether a pending row is stored with a copy of its arguments. That saves time for numbers, and would double a text.
    copies_arguments: bool,
    input: SchemaRef,
    schema: SchemaRef,
    table: StateTable<TimedPartition>,
    keys: KeyBatch,
    /// The watermark, or the processing time.
    time_ms: i64,
    moves: FrameMoves,
    /// Rows of processing time that did not fit one step.
    arrived: Option<RecordBatch>,
    unsent: UnsentRows,
    late_rows: LateRows,
}

/// The state of one partition.
#[derive(Clone, Default)]
pub(super) struct TimedPartition {
    /// If rows leave the frame, each has its arguments as its prefix. Arguments that include a string may be omitted.
    pub pending: TimeOrderedRows,
    /// The arguments of the rows in the frame, if rows leave it.
    frame: RowQueue,
    running: RunningResults,
    /// The time of the last row that was emitted.
    last_ms: Option<i64>,
    /// For a frame of an interval: a time by which all rows have left it.
    cleanup_ms: Option<i64>,
}

/// The moves of frames that one step has decided on.
struct FrameMoves {
    frame: OverFrame,
    has_lists: bool,
    /// Finds the arguments in a pending row; `None` if the calls have none.
    arguments_of: Option<RowConversion>,
    steps: Vec<(EntryIndex, FrameStep)>,
    entering: RowDecoder,
    leaving: RowDecoder,
    list_values: usize,
}

impl FrameMoves {
    fn is_full(&self) -> bool {
        self.entering.is_full() || self.list_values > LIST_VALUES_MAX
    }

    /// Takes the rows out of a frame that a row of this time does not have in its own. Returns their number.
    #[inline]
    fn leave(&mut self, rows: &mut RowQueue, time_ms: i64) -> Result<usize, StateError> {
        let Some(start) = self.frame.start else {
            return Ok(0);
        };
        let before = rows.len();
        while match self.frame.unit {
            FrameUnit::Rows => rows.len() as u64 > start.unsigned_abs(),
            FrameUnit::Range => rows
                .first_ms()
                .is_some_and(|first_ms| first_ms < time_ms.saturating_add(start)),
        } {
            self.leaving.push(rows.pop())?;
        }
        Ok(before - rows.len())
    }

    #[inline]
    fn push(&mut self, slot: EntryIndex, partition: &TimedPartition, step: FrameStep) {
        self.steps.push((slot, step));
        if self.has_lists {
            let frame_rows = match self.frame.start {
                Some(_) => partition.frame.len(),
                None => partition.running.rows() + self.steps.len(),
            };
            self.list_values += step.entering * frame_rows;
        }
    }

    /// Lets pending rows enter, up to the watermark or until the step is full.
    fn take_due(
        &mut self,
        slot: EntryIndex,
        partition: &mut TimedPartition,
        watermark_ms: i64,
    ) -> Result<(), StateError> {
        while let Some(time_ms) = partition.pending.first_ms()
            && time_ms <= watermark_ms
            && !self.is_full()
        {
            let mut step = FrameStep {
                leaving: self.leave(&mut partition.frame, time_ms)?,
                entering: 0,
                are_peers: partition.last_ms.replace(time_ms) == Some(time_ms),
            };
            while (step.entering == 0 || self.frame.unit == FrameUnit::Range)
                && let Some(row) = partition.pending.pop_at(time_ms)
            {
                let (arguments, row) = partition.pending.get(row);
                self.entering.push(row)?;
                if self.frame.start.is_some() {
                    let arguments = match &self.arguments_of {
                        Some(projection) if arguments.is_empty() => Cow::Owned(projection.convert(row)?),
                        _ => Cow::Borrowed(arguments),
                    };
                    partition.frame.push(time_ms, |out| append(out, &arguments));
                }
                step.entering += 1;
            }
            self.push(slot, partition, step);
        }
        partition.pending.release();
        Ok(())
    }
}

impl TimedPartition {
    /// Keeps a frame of an interval for a row of this time. As in Flink it is kept for half as long again, so that few rows set
    /// a timer.
    #[inline]
    fn keep_for(&mut self, frame: OverFrame, time_ms: i64) {
        if let (FrameUnit::Range, Some(start)) = (frame.unit, frame.start) {
            let left_ms = time_ms.saturating_sub(start).saturating_add(1);
            if self.cleanup_ms.is_none_or(|cleanup_ms| cleanup_ms < left_ms) {
                self.cleanup_ms = Some(left_ms.saturating_sub(start / 2));
            }
        }
    }

    /// Reads what follows the `bits` of a packed partition.
    fn decode_packed(bits: u8, from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let mut partition = Self::default();
        if bits & HAS_LAST_TIME != 0 {
            partition.last_ms = Some(from.trimmed()?.cast_signed());
        }
        if bits & HAS_CLEANUP_TIME != 0 {
            partition.cleanup_ms = Some(from.trimmed()?.cast_signed());
        }
        if bits & HAS_PENDING_ROWS != 0 {
            partition.pending = TimeOrderedRows::decode(from)?;
        }
        if bits & HAS_FRAME_ROWS != 0 {
            partition.frame = RowQueue::decode(from)?;
        }
        partition.running = RunningResults::decode_packed(from)?;
        Ok(partition)
    }

    pub fn convert(&mut self, conversion: &RowConversion) -> Result<(), StateError> {
        self.pending.convert(|row| conversion.convert(row))
    }
}

impl OverAggregate {
    pub fn new(spec: &OverAggregateSpec, context: &OperatorContext<'_>) -> Result<Self, OperatorError> {
        let input = context.input(0)?;
        let functions = WindowFunctions::new(&spec.window, input)?;
        let conversions = RowConversion::all(&context.backend.history, 0)?;
        let convert =
            move |partition: &mut TimedPartition, version: usize| partition.convert(&conversions[version]);
        let arguments = &spec.window.arguments;
        let is_string =
            |field: &FieldRef| matches!(PhysicalType::of(field.data_type()), Ok(PhysicalType::Bytes));
        let has_strings = functions.argument_schema.fields().iter().any(is_string);
        let arguments_of = RowConversion::projection(input.fields(), arguments)?;
        Ok(Self {
            time_column: spec.time_column(),
            copies_arguments: !has_strings,
            input: input.clone(),
            schema: context.output.clone(),
            table: StateTable::new(TABLE, context.backend, spec.ttl_ms)?.converting(convert)?,
            keys: KeyBatch::default(),
            time_ms: NO_WATERMARK,
            moves: FrameMoves {
                frame: spec.window.frame,
                has_lists: functions.has_lists(),
                arguments_of: (!arguments.is_empty()).then_some(arguments_of),
                steps: Vec::new(),
                entering: RowDecoder::new(input.fields())?,
                leaving: RowDecoder::new(functions.argument_schema.fields())?,
                list_values: 0,
            },
            functions,
            arrived: None,
            unsent: UnsentRows::default(),
            late_rows: LateRows::default(),
        })
    }

    /// Writes what the frame keeps of the rows of a batch.
    fn frame_encoder(&self, batch: &RecordBatch) -> Result<RowEncoder, StateError> {
        match self.moves.frame.start {
            Some(_) => RowEncoder::new(self.functions.project(batch)?.columns()),
            None => RowEncoder::new(&[]),
        }
    }

    /// Stores rows until the watermark reaches them.
    fn store(&mut self, batch: &RecordBatch, time_column: usize) -> Result<(), OperatorError> {
        let (frame, watermark_ms) = (self.moves.frame, self.time_ms);
        let times = times_ms(batch, time_column)?;
        let arguments = match self.copies_arguments {
            true => self.frame_encoder(batch)?,
            false => RowEncoder::new(&[])?,
        };
        let rows = RowEncoder::new(batch.columns())?;
        self.keys.fill(batch, &self.functions.spec.keys)?;
        let mut slots = Vec::with_capacity(times.len());
        for (row, time_ms) in times.iter().copied().enumerate() {
            self.table.load_ahead(&self.keys, row + 1, &mut slots)?;
            // As in Flink, a bounded frame takes a row behind the watermark if its partition has emitted no later one.
            if frame.start.is_none() && time_ms < watermark_ms
                || is_behind_emitted(time_ms, self.table.get(slots[row]).last_ms, watermark_ms)
            {
                let reached_ms = watermark_ms.max(self.table.get(slots[row]).last_ms.unwrap_or(NO_WATERMARK));
                self.late_rows
                    .add(&batch.clone().into(), row, time_ms.saturating_add(1), reached_ms);
                continue;
            }
            let partition = self.table.get_mut(slots[row]);
            partition.keep_for(frame, time_ms);
            let pending = &mut partition.pending;
            pending.push(time_ms, |out| arguments.put(row, out), |out| rows.put(row, out));
            if time_ms <= watermark_ms {
                pending.wait_for_advance(watermark_ms);
            }
        }
        Ok(self.table.end_batch()?)
    }

    /// The results of some of the rows that are due. Frames whose time has passed are dropped.
    fn due_results(&mut self) -> Result<RecordBatch, OperatorError> {
        let mut passed = Vec::new();
        let due = self.table.load_due(self.time_ms)?;
        for (nth, slot) in due.iter().copied().enumerate() {
            self.table.fetch_ahead(&due, nth, TimedPartition::prefetch);
            if self.moves.is_full() {
                break;
            }
            let partition = self.table.get_mut(slot);
            self.moves.take_due(slot, partition, self.time_ms)?;
            if partition.pending.is_empty() && partition.cleanup_ms.is_some_and(|at_ms| at_ms <= self.time_ms)
            {
                passed.push(slot);
            }
        }
        let rows = self.moves.entering.rows();
        let entering = batch_of(&self.input, self.moves.entering.finish()?, rows)?;
        let results = self.results(&entering)?;
        for slot in passed {
            *self.table.get_mut(slot) = TimedPartition::default();
        }
        Ok(results)
    }

    /// The results of rows of processing time, or of the first of them.
    fn arrived_results(&mut self, batch: &RecordBatch) -> Result<RecordBatch, OperatorError> {
        let (frame, arguments) = (self.moves.frame, self.frame_encoder(batch)?);
        self.keys.fill(batch, &self.functions.spec.keys)?;
        let (mut slots, mut done) = (Vec::with_capacity(batch.num_rows()), 0);
        while done < batch.num_rows() && !self.moves.is_full() {
            self.table.load_ahead(&self.keys, done + 1, &mut slots)?;
            let partition = self.table.get_mut(slots[done]);
            // The clock of the worker that restores a checkpoint may be behind.
            let time_ms = self.time_ms.max(partition.last_ms.unwrap_or(self.time_ms));
            partition.last_ms = Some(time_ms);
            partition.keep_for(frame, time_ms);
            let step = FrameStep {
                leaving: self.moves.leave(&mut partition.frame, time_ms)?,
                entering: 1,
                are_peers: false,
            };
            if frame.start.is_some() {
                partition.frame.push(time_ms, |out| arguments.put(done, out));
            }
            self.moves.push(slots[done], partition, step);
            done += 1;
        }
        self.arrived = (done < batch.num_rows()).then(|| batch.slice(done, batch.num_rows() - done));
        self.results(&batch.slice(0, done))
    }

    /// Makes the moves that were decided on. Returns the rows that have entered, with their results.
    fn results(&mut self, entering: &RecordBatch) -> Result<RecordBatch, OperatorError> {
        let rows = self.moves.leaving.rows();
        let leaving = batch_of(
            &self.functions.argument_schema,
            self.moves.leaving.finish()?,
            rows,
        )?;
        let mut evaluation = FrameEvaluation::new(&self.functions, entering, &leaving)?;
        for (slot, step) in self.moves.steps.drain(..) {
            evaluation.step(&mut self.table.get_mut(slot).running, step)?;
        }
        self.moves.list_values = 0;
        let mut columns = entering.columns().to_vec();
        columns.extend(evaluation.finish()?);
        batch_of(&self.schema, columns, entering.num_rows())
    }
}

impl Operator for OverAggregate {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties {
            processing_time: match self.time_column.is_none() {
                true => ProcessingTime::OfAttempt(self.time_ms),
                false => ProcessingTime::Unused,
            },
            reached_ms: None,
            can_pause: false,
            is_buffering: false,
        }
    }

    fn state(&mut self) -> Option<&mut dyn KeyedState> {
        Some(&mut self.table)
    }

    fn on_rows(
        &mut self,
        _input: usize,
        rows: RowBatch,
        out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        if let Some(time_column) = self.time_column {
            return self.store(&rows.batch, time_column);
        }
        self.arrived = Some(rows.batch);
        self.drain(out)
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        if self.time_column.is_some() {
            self.time_ms = self.time_ms.max(watermark_ms);
        }
        Ok(())
    }

    fn on_clock(&mut self, now_ms: u64) -> Result<Option<Duration>, OperatorError> {
        if self.time_column.is_some() {
            return Ok(None);
        }
        self.time_ms = self.time_ms.max(i64::try_from(now_ms).unwrap_or(i64::MAX));
        Ok(self.table.next_due_ms().map(|_| CLEANUP_EVERY))
    }

    fn has_more(&self) -> bool {
        !self.unsent.is_empty() || self.arrived.is_some() || self.table.is_due(self.time_ms)
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        if self.unsent.is_empty() {
            let results = match self.arrived.take() {
                Some(batch) => self.arrived_results(&batch)?,
                None => self.due_results()?,
            };
            self.table.end_batch()?;
            self.unsent = UnsentRows::new(results.into());
        }
        self.unsent.emit(out)
    }

    fn late_rows(&mut self) -> Option<&mut LateRows> {
        Some(&mut self.late_rows)
    }
}

impl StateValue for TimedPartition {
    const MAY_OUTLIVE_TTL: bool = true;

    fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.last_ms.is_none()
    }

    fn heap_bytes(&self) -> usize {
        self.pending.heap_bytes() + self.frame.heap_bytes() + self.running.heap_bytes()
    }

    fn due_ms(&self) -> Option<i64> {
        self.pending.due_ms().or(self.cleanup_ms)
    }

    fn prefetch(&self) {
        self.pending.prefetch();
        self.frame.prefetch();
        self.running.prefetch();
    }

    fn outlives_ttl(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Every change of a partition writes these fields again, also where its rows are in pieces.
    fn encode(&self, out: &mut StateWriter) {
        let bit = |bit: u8, is_set: bool| if is_set { bit } else { 0 };
        out.u8(IS_PACKED
            | bit(HAS_LAST_TIME, self.last_ms.is_some())
            | bit(HAS_CLEANUP_TIME, self.cleanup_ms.is_some())
            | bit(HAS_PENDING_ROWS, !self.pending.is_empty())
            | bit(HAS_FRAME_ROWS, !self.frame.is_empty()));
        for time_ms in [self.last_ms, self.cleanup_ms].into_iter().flatten() {
            out.trimmed(time_ms.cast_unsigned());
        }
        if !self.pending.is_empty() {
            self.pending.encode(out);
        }
        if !self.frame.is_empty() {
            self.frame.encode(out);
        }
        self.running.encode_packed(out);
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let bits = from.u8()?;
        if bits & IS_PACKED != 0 {
            return Self::decode_packed(bits, from);
        }
        Ok(Self {
            last_ms: (bits & HAS_LAST_TIME != 0).then(|| from.i64()).transpose()?,
            cleanup_ms: from.time()?,
            pending: TimeOrderedRows::decode(from)?,
            frame: RowQueue::decode(from)?,
            running: RunningResults::decode_unpacked(from)?,
        })
    }

    fn incremental(&mut self) -> Option<&mut dyn Incremental> {
        Some(self)
    }
}

impl Incremental for TimedPartition {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        out.time(self.last_ms);
        out.time(self.cleanup_ms);
        self.pending.encode_changes(out);
        self.frame.encode_changes(out);
        self.running.encode_changes(out);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.last_ms = from.time()?;
        self.cleanup_ms = from.time()?;
        self.pending.apply_changes(from)?;
        self.frame.apply_changes(from)?;
        self.running.apply_changes(from)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn decoded(bytes: &[u8]) -> TimedPartition {
        let mut from = StateReader::new(bytes);
        let partition = TimedPartition::decode(&mut from).unwrap();
        from.finish().unwrap();
        partition
    }

    #[test]
    fn a_partition_that_release_0_4_stored_is_packed_without_a_loss() {
        let mut pending = TimeOrderedRows::default();
        pending.push(30, |out| out.push(1), |out| out.push(2));
        let mut frame = RowQueue::default();
        frame.push(20, |out| out.push(3));
        let count_of_four = [1, 4, 0, 0, 0, 0, 0, 0, 0];

        let mut unpacked = StateWriter::default();
        unpacked.time(Some(20));
        unpacked.time(Some(90));
        pending.encode(&mut unpacked);
        frame.encode(&mut unpacked);
        for position in [4, 3, 2] {
            unpacked.i64(position);
        }
        unpacked.u32(1);
        unpacked.out.extend(count_of_four);
        unpacked.u32(1);
        frame.encode(&mut unpacked);

        let mut packed = StateWriter::default();
        packed.out.extend([0b1_1111, 1, 20, 1, 90]);
        pending.encode(&mut packed);
        frame.encode(&mut packed);
        packed.out.extend([1, 4, 1, 4 ^ 3, 1, 4 ^ 2, 1, 1]);
        packed.out.extend(count_of_four);
        frame.encode(&mut packed);

        for stored in [&unpacked.out, &packed.out] {
            let mut written = StateWriter::default();
            decoded(stored).encode(&mut written);
            assert_eq!(written.out, packed.out);
        }
    }
}
