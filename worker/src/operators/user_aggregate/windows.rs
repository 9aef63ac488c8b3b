//! `TUMBLE`, `HOP` and `CUMULATE`. Each window of a key has its own accumulators, so no function needs `merge`. Late rows and
//! retractions are treated as in the built-in windows that are kept key by key.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut totals = Example::of(
//!     "CREATE FUNCTION total AS 'test.Sum';
//!      SELECT k, window_end, total(v)
//!      FROM TABLE(HOP(TABLE timed, DESCRIPTOR(ts), INTERVAL '10' SECOND, INTERVAL '20' SECOND))
//!      GROUP BY k, window_start, window_end",
//! );
//! assert_eq!(totals.rows("1 5 3, 1 2 12"), "+I 1 10 5");
//! assert_eq!(totals.rows("1 1 21"), "+I 1 20 7");
//! ```

use super::mixed::{MixedAggregates, MixedInput, MixedResults};
use super::requests::{GroupPlace, RESULT_BYTES_MAX, UserCalls};
use crate::aggregates::AggregateCall;
use crate::keys::canonical::{KeyBatch, KeyDecoder};
use crate::operators::registry::OperatorContext;
use crate::operators::time::from_millis;
use crate::operators::unknown_retractions::UnknownRetractions;
use crate::operators::window::{WindowBounds, WindowClock, clock_times};
use crate::operators::{
    Collector, Operator, OperatorError, OperatorPoll, RuntimeProperties, batch_of, maintain,
};
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::{SmallBytes, StateTable, StateValue};
use crate::state::{KeyedState, StateError};
use arrow::array::ArrayRef;
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::operator::{WindowAggregateSpec, WindowOutput};
use holdfast_dataflow::rows::RowBatch;
use holdfast_dataflow::udf::AggregateAction;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The table's name in checkpoints.
pub(super) const TABLE: &str = "user windows";
/// Rows of a request after which its step ends. An input row makes one for each of its windows.
const REQUEST_ROWS_MAX: usize = 4 * BATCH_ROWS;
/// Windows of a key whose memory is added up; that of more is extrapolated, since it is asked for after every batch.
const WINDOWS_MEASURED: usize = 64;

/// The operator of a `BuiltInAggregation::Windows`.
pub(super) struct UserWindowAggregate {
    spec: WindowAggregateSpec,
    bounds: WindowBounds,
    plans: Vec<AggregateCall>,
    calls: UserCalls,
    key_decoder: KeyDecoder,
    input: SchemaRef,
    schema: SchemaRef,
    table: StateTable<UserWindows>,
    time: WindowClock,
    keys: KeyBatch,
    /// Rows that no step has taken yet.
    arrived: VecDeque<RowBatch>,
    /// Windows that have left the table and are not emitted yet, with their keys.
    ended: VecDeque<(SmallBytes, UserWindow)>,
    step: Option<WindowStep>,
    late_rows: u64,
    unknown: UnknownRetractions,
}

/// A step that awaits its replies.
enum WindowStep {
    /// It adds rows to windows.
    Accumulating,
    /// It emits windows, which have these columns before the results of the functions.
    Firing(Vec<ArrayRef>),
}

/// One window of one key.
#[derive(Clone)]
pub(super) struct UserWindow {
    pub start_ms: i64,
    pub end_ms: i64,
    /// The watermark that closes it, which is the time of its result.
    due_ms: i64,
    pub aggregates: MixedAggregates,
}

/// The open windows of one key, in the order of their ends.
#[derive(Clone, Default)]
pub(super) struct UserWindows(pub VecDeque<UserWindow>);

impl UserWindows {
    /// The index of the window with this end, or else where it belongs.
    #[inline]
    fn position(&self, end_ms: i64) -> Result<usize, usize> {
        self.0.binary_search_by_key(&end_ms, |window| window.end_ms)
    }

    /// The aggregates of the window with this end, which is opened if it is new.
    #[inline]
    fn open(&mut self, end_ms: i64, bounds: &WindowBounds) -> &mut MixedAggregates {
        let at = self.position(end_ms).unwrap_or_else(|at| {
            // Most keys never have more windows than one row has.
            if self.0.capacity() == 0 {
                self.0.reserve_exact(1);
            }
            let window = UserWindow {
                start_ms: bounds.start_of(end_ms),
                end_ms,
                due_ms: bounds.rowtime(end_ms),
                aggregates: MixedAggregates::default(),
            };
            self.0.insert(at, window);
            at
        });
        &mut self.0[at].aggregates
    }
}

impl UserWindowAggregate {
    pub fn new(
        spec: &WindowAggregateSpec,
        calls: UserCalls,
        context: &OperatorContext<'_>,
    ) -> Result<Self, OperatorError> {
        let input = context.input(0)?;
        let mut plans = Vec::new();
        for call in &spec.aggregates {
            let plan = AggregateCall::new(call, input)?.retracting(spec.retracts, context.feature_level());
            plans.push(plan.signed(spec.retracts && spec.processing_time));
        }
        Ok(Self {
            spec: spec.clone(),
            bounds: WindowBounds::new(spec.kind)?.in_zone(spec.zone),
            plans,
            calls,
            key_decoder: KeyDecoder::new(spec.keys.iter().map(|key| input.field(*key).data_type().clone()))?,
            input: input.clone(),
            schema: context.output.clone(),
            // An update that changes an aggregate does not keep this state.
            table: StateTable::new(TABLE, context.backend, None)?.converting(|_, _| Ok(()))?,
            time: WindowClock::new(spec.processing_time, context.backend.groups),
            keys: KeyBatch::default(),
            arrived: VecDeque::new(),
            ended: VecDeque::new(),
            step: None,
            late_rows: 0,
            unknown: context.unknown_retractions(false),
        })
    }

    /// Begins a step that puts rows, or the first of them, into their open windows.
    fn accumulate(&mut self, rows: &RowBatch) -> Result<WindowStep, OperatorError> {
        let bounds = self.bounds;
        let times = match self.time.clock_ms {
            Some(clock_ms) => vec![bounds.zone.to_local_ms(clock_ms); rows.len()].into(),
            None => clock_times(&rows.batch, self.spec.time_column, bounds.zone)?,
        };
        self.time.ahead.advance(self.time.watermark_ms);
        self.keys.fill(&rows.batch, &self.spec.keys)?;
        let mut input = MixedInput::new(rows, &self.plans, self.spec.retracts)?;
        let mut slots = Vec::with_capacity(rows.len());
        for (row, time_ms) in times.iter().copied().enumerate() {
            self.table.load_ahead(&self.keys, row + 1, &mut slots)?;
            let slot = slots[row];
            let last = self.table.get(slot).0.back();
            let is_requested = last.is_some_and(|window| window.aggregates.accumulators.is_requested());
            if self.calls.is_full(is_requested) || self.calls.row_count() >= REQUEST_ROWS_MAX {
                self.arrived.push_front(rows.slice(row, rows.len() - row));
                break;
            }
            let mut watermark_ms = self.time.watermark_ms;
            if !self.time.ahead.is_empty() {
                watermark_ms = watermark_ms.max(self.time.ahead_of(self.keys.hashes[row]));
            }
            let next = |closed| bounds.next_end(bounds.pane_of(time_ms), closed);
            let first = next(bounds.closed_end(watermark_ms));
            if first.is_none() {
                self.late_rows += 1;
                continue;
            }
            let ends = || std::iter::successors(first, |end_ms| next(Some(*end_ms)));
            let windows = self.table.get_mut(slot);
            // In processing time a retraction counts in the window in which it arrives.
            let needs_its_row = !rows.kind(row).is_accumulate() && !self.spec.processing_time;
            let may_have_row = |end_ms: i64| match windows.position(end_ms) {
                Ok(at) => input.may_be_in(row, &mut windows.0[at].aggregates),
                Err(_) => false,
            };
            if needs_its_row && !ends().all(may_have_row) {
                self.unknown.count();
                continue;
            }
            for end_ms in ends() {
                let place = GroupPlace { slot, end_ms };
                input.apply(row, place, windows.open(end_ms, &bounds), &mut self.calls)?;
            }
        }
        self.unknown.report();
        self.calls.send(&rows.batch)?;
        Ok(WindowStep::Accumulating)
    }

    /// Takes the windows that have ended out of some keys.
    fn take_ended(&mut self) -> Result<(), StateError> {
        let watermark_ms = self.time.watermark_ms;
        for slot in self.table.load_due(watermark_ms)? {
            let key = SmallBytes::from_slice(self.table.key(slot));
            let windows = &mut self.table.get_mut(slot).0;
            let count = windows.partition_point(|window| window.due_ms <= watermark_ms);
            let filled = windows
                .drain(..count)
                .filter(|window| window.aggregates.rows != 0);
            self.ended.extend(filled.map(|window| (key.clone(), window)));
        }
        self.table.end_batch()
    }

    /// Begins a step that asks for the results of some of the ended windows.
    fn fire(&mut self) -> Result<WindowStep, OperatorError> {
        let mut results = MixedResults::new(&self.plans);
        let (mut fired, mut key_bytes) = (Vec::new(), 0);
        while fired.len() < BATCH_ROWS
            && !self.calls.is_full(false)
            && key_bytes + results.bytes() <= RESULT_BYTES_MAX
            && let Some((key, mut window)) = self.ended.pop_front()
        {
            self.calls.push(
                None,
                &mut window.aggregates.accumulators,
                None,
                AggregateAction::Keep,
            );
            results.push(&window.aggregates, &mut self.calls)?;
            key_bytes += key.len();
            fired.push((key, window));
        }
        self.calls.send(&RecordBatch::new_empty(self.input.clone()))?;
        let results = results.finish()?;
        let keys = self.key_decoder.decode(fired.iter().map(|(key, _)| &key[..]))?;
        let mut columns = Vec::with_capacity(self.schema.fields().len());
        for (output, field) in self.spec.output.iter().zip(self.schema.fields()) {
            let times = |of: fn(&UserWindow) -> i64| {
                let times: Vec<i64> = fired.iter().map(|(_, window)| of(window)).collect();
                from_millis(&times, field.data_type())
            };
            let missing =
                || OperatorError::invalid_plan(format!("there is no column for '{}'", field.name()));
            columns.push(match *output {
                WindowOutput::Key(key) => keys.get(key).cloned().ok_or_else(missing)?,
                WindowOutput::Start => times(|window| window.start_ms)?,
                WindowOutput::End => times(|window| window.end_ms)?,
                WindowOutput::Time => times(|window| window.due_ms)?,
                WindowOutput::Aggregate(call) => results.get(call).cloned().ok_or_else(missing)?,
            });
        }
        Ok(WindowStep::Firing(columns))
    }

    fn end_step(&mut self, step: WindowStep, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let replies = self.calls.finish()?;
        if let WindowStep::Firing(mut columns) = step {
            let rows = replies.values.first().map_or(0, |values| values.len());
            columns.extend(replies.values);
            return out.emit(batch_of(&self.schema, columns, rows)?.into());
        }
        for (place, row) in &replies.groups {
            let window = self.table.get_mut(place.slot).open(place.end_ms, &self.bounds);
            replies.store(*row, &mut window.accumulators);
        }
        Ok(self.table.end_batch()?)
    }
}

impl Operator for UserWindowAggregate {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties {
            processing_time: self.time.processing_time(),
            reached_ms: Some(self.time.watermark_ms),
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
        _out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        self.arrived.push_back(rows);
        Ok(())
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        self.time.on_watermark(watermark_ms);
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

    fn on_clock(&mut self, now_ms: u64) -> Result<Option<Duration>, OperatorError> {
        self.time.on_clock(now_ms);
        Ok(self.time.wait(|| self.table.next_due_ms()))
    }

    fn has_more(&self) -> bool {
        self.step.is_some()
            || !self.arrived.is_empty()
            || !self.ended.is_empty()
            || self.table.is_due(self.time.watermark_ms)
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        if self.calls.is_waiting() {
            return Ok(());
        }
        if let Some(step) = self.step.take() {
            return self.end_step(step, out);
        }
        if let Some(rows) = self.arrived.pop_front() {
            self.step = Some(self.accumulate(&rows)?);
            return Ok(());
        }
        if self.ended.is_empty() {
            self.take_ended()?;
        }
        if !self.ended.is_empty() {
            self.step = Some(self.fire()?);
        }
        Ok(())
    }

    fn before_capture(&mut self) -> Result<Vec<u8>, StateError> {
        Ok(self.time.ahead.encode())
    }

    fn after_restore(
        &mut self,
        watermark_ms: i64,
        reached: &BTreeMap<u32, i64>,
    ) -> Result<(), OperatorError> {
        self.time.restore(watermark_ms, reached);
        Ok(())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }
}

impl StateValue for UserWindows {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        let stride = self.0.len().div_ceil(WINDOWS_MEASURED).max(1);
        let measured = self
            .0
            .iter()
            .step_by(stride)
            .map(|window| window.aggregates.heap_bytes());
        self.0.capacity() * size_of::<UserWindow>() + stride * measured.sum::<usize>()
    }

    fn due_ms(&self) -> Option<i64> {
        self.0.front().map(|window| window.due_ms)
    }

    fn encode(&self, out: &mut StateWriter) {
        out.size(self.0.len());
        for window in &self.0 {
            out.i64(window.start_ms);
            out.i64(window.end_ms);
            out.i64(window.due_ms);
            window.aggregates.encode(out);
        }
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let mut windows = Vec::new();
        for _ in 0..from.size()? {
            windows.push(UserWindow {
                start_ms: from.i64()?,
                end_ms: from.i64()?,
                due_ms: from.i64()?,
                aggregates: MixedAggregates::decode(from)?,
            });
        }
        windows.shrink_to_fit();
        Ok(Self(windows.into()))
    }
}
