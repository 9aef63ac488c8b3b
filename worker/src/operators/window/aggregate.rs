//! Window aggregation over append-only input, for `TUMBLE`, `HOP` and `CUMULATE`. Rows go into panes as long as the slide.
//! When time closes a window, its panes are merged and the result is emitted, one bounded batch at a time. A barrier may pass
//! between two windows.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut sums = Example::of(
//!     "SELECT k, window_end, SUM(v) FROM TABLE(TUMBLE(TABLE timed, DESCRIPTOR(ts), INTERVAL '10' SECOND))
//!      GROUP BY k, window_start, window_end",
//! );
//! assert_eq!(sums.rows("1 5 3, 1 2 8"), "");
//! assert_eq!(sums.rows("1 9 10"), "+I 1 10 7");
//! ```

use super::bounds::WindowBounds;
use super::clock::WindowClock;
use super::firing::{FiringStep, WindowFiring};
use super::pane::Pane;
use super::panes::{GatherStep, Gathering, Panes};
use crate::aggregates::{AggregateCall, merge_into_columns};
use crate::flow::partials::PartialColumn;
use crate::keys::canonical::{KeyBatch, KeyDecoder};
use crate::keys::row::BATCH_BYTES_MAX;
use crate::operators::time::from_millis;
use crate::operators::{Collector, LateRows, Operator, OperatorError, RuntimeProperties, batch_of};
use crate::state::bytes::StateReader;
use crate::state::{KeyedState, RestoredState, StateBackend, StateError};
use arrow::array::ArrayRef;
use arrow::compute::concat_batches;
use arrow::datatypes::{Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use holdfast_common::CheckpointId;
use holdfast_common::inject::{self, bugs};
use holdfast_common::limits::{BATCH_ROWS, FIRING_KEYS_PER_STEP};
use holdfast_dataflow::operator::{WindowAggregateSpec, WindowOutput};
use holdfast_dataflow::rows::{RowBatch, batch_bytes};
use holdfast_proto::snapshot::KeyGroupState;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// What a window costs beside its keys, counted in keys.
const WINDOW_KEYS: u32 = 64;
/// Panes of a batch among which a row looks for its own. Beyond them a pane appears in the batch twice.
const PANES_SEARCHED: usize = 32;

/// The operator of a [`WindowAggregateSpec`] that has panes.
pub struct WindowAggregate {
    spec: WindowAggregateSpec,
    windows: WindowBounds,
    plans: Arc<[AggregateCall]>,
    decoder: KeyDecoder,
    schema: SchemaRef,
    time: WindowClock,
    panes: Panes,
    /// Window ends up to here are done.
    closed: Option<i64>,
    /// The watermark at which nothing was due last.
    drained_ms: i64,
    /// End of the next window that is due.
    due: Option<i64>,
    /// That window, once it is begun, and the keys of it that are coming out.
    gathering: Option<Gathering>,
    firing: Option<WindowFiring>,
    /// A batch that came between two windows and has a row of one that is due: too late for that, in time for a later one.
    held: Option<RecordBatch>,
    late_rows: LateRows,
    scratch: BatchBuffers,
}

/// Reused from batch to batch.
#[derive(Default)]
struct BatchBuffers {
    keys: KeyBatch,
    /// By pane of the batch: its start and its rows.
    panes: Vec<(i64, Vec<u32>)>,
    numbers: Vec<u32>,
    /// The rows that are in no pane, because they are late.
    late: Vec<u32>,
}

/// One batch of results in the making.
struct ResultChunk {
    batches: Vec<RecordBatch>,
    rows: usize,
    bytes: usize,
    /// Keys that may still be merged or sorted for it.
    budget: u32,
}

impl WindowAggregate {
    /// From its specification, its input's schema and its output's.
    ///
    /// # Errors
    /// If a type or the windows are not possible.
    pub fn new(
        spec: &WindowAggregateSpec,
        input: &Schema,
        schema: SchemaRef,
        max_parallelism: u32,
    ) -> Result<Self, OperatorError> {
        let plans = spec.aggregates.iter().map(|a| AggregateCall::new(a, input));
        let plans: Arc<[AggregateCall]> = plans.collect::<Result<_, _>>()?;
        if schema.fields().len() != spec.output.len() {
            return Err(OperatorError::invalid_plan(format!(
                "a window aggregation emits {} columns, its schema has {}",
                spec.output.len(),
                schema.fields().len()
            )));
        }
        let windows = WindowBounds::new(spec.kind)?.in_zone(spec.zone);
        let time = WindowClock::new(spec.processing_time, max_parallelism);
        Ok(Self {
            panes: Panes::new(windows, plans.clone(), max_parallelism),
            windows,
            plans,
            decoder: KeyDecoder::new(spec.keys.iter().map(|k| input.field(*k).data_type().clone()))?,
            schema,
            drained_ms: time.watermark_ms,
            time,
            closed: None,
            due: None,
            gathering: None,
            firing: None,
            held: None,
            late_rows: LateRows::default(),
            scratch: BatchBuffers::default(),
            spec: spec.clone(),
        })
    }

    /// The same with a state backend. Without one all state stays in its columns.
    ///
    /// # Errors
    /// If the backend fails.
    pub fn on(mut self, backend: &StateBackend) -> Result<Self, OperatorError> {
        self.panes.use_backend(backend)?;
        Ok(self)
    }

    /// [`Operator::restore`] from chunks in memory, of which those in `range` count.
    ///
    /// # Errors
    /// If the state is damaged or of another operator.
    pub fn restore_panes<'a>(
        &mut self,
        keyed: impl Iterator<Item = &'a KeyGroupState>,
        range: &Range<u32>,
        watermark_ms: i64,
        reached: &BTreeMap<u32, i64>,
    ) -> Result<(), OperatorError> {
        self.restore(RestoredState {
            checkpoint: CheckpointId(0),
            stored: None,
            check_cancelled: &|| Ok(()),
            keyed: &mut keyed
                .filter(|chunk| range.contains(&chunk.key_group))
                .cloned()
                .map(Ok),
            groups: range.clone(),
            watermark_ms,
            reached: reached.clone(),
        })
    }

    /// Windows up to this end are done.
    fn close(&mut self, end_ms: Option<i64>) {
        self.closed = self.closed.max(end_ms);
        self.panes.on_fired(self.closed);
    }

    /// Finds the next window that time has closed and that has rows. Panes without further windows are dropped.
    fn find_due(&mut self) {
        let (windows, watermark_ms) = (self.windows, self.time.watermark_ms);
        let next = loop {
            let Some(start_ms) = self.panes.starts().next() else {
                break None;
            };
            match windows.next_end(start_ms, self.closed) {
                None => self.panes.forget_first(),
                next => break next,
            }
        };
        self.due = next.filter(|end_ms| end_ms.saturating_sub(1) <= windows.passed(watermark_ms));
        if self.due.is_none() {
            // Windows without rows are done too. A key group ahead counts until now: it may have fired some of them.
            self.close(windows.closed_end(watermark_ms));
            self.time.ahead.advance(watermark_ms);
            self.drained_ms = watermark_ms;
        }
    }

    /// Time has advanced, or rows have come.
    fn search_due(&mut self) {
        if self.due.is_none() && !self.panes.is_flushing() {
            self.find_due();
        }
    }

    /// Continues with the window that ends at `end_ms`, until it is done or the chunk is full. Returns whether it is done.
    fn fire(&mut self, end_ms: i64, chunk: &mut ResultChunk) -> Result<bool, OperatorError> {
        let mut window = self
            .gathering
            .take()
            .map_or_else(|| self.panes.open(end_ms), Ok)?;
        while chunk.budget > 0 && chunk.rows < BATCH_ROWS && chunk.bytes < BATCH_BYTES_MAX / 2 {
            let Some(mut firing) = self.firing.take() else {
                match self.panes.gather(&mut window, &mut chunk.budget)? {
                    GatherStep::Working => {}
                    GatherStep::Parts(parts) => self.firing = Some(WindowFiring::of(parts)),
                    GatherStep::Done => return Ok(true),
                }
                continue;
            };
            let has_fired = |hash| self.windows.closed_end(self.time.ahead_of(hash)) >= Some(end_ms);
            let wanted = |hash| self.time.ahead.is_empty() || !has_fired(hash);
            match firing.step(&self.plans, wanted, &mut chunk.budget, BATCH_ROWS - chunk.rows)? {
                FiringStep::Working => {}
                FiringStep::Keys(keys) => {
                    chunk.rows += keys.len();
                    let results = self.results(end_ms, &firing.merging.pane, &keys)?;
                    chunk.bytes += batch_bytes(&results);
                    chunk.batches.push(results);
                }
                FiringStep::Done => {
                    self.panes.emitted(&window, firing.merging.pane);
                    continue;
                }
            }
            self.firing = Some(firing);
        }
        self.gathering = Some(window);
        Ok(false)
    }

    fn results(&self, end_ms: i64, pane: &Pane, keys: &[u32]) -> Result<RecordBatch, OperatorError> {
        let key_columns = self.decoder.decode(keys.iter().map(|k| pane.keys().get(*k)))?;
        let repeated = |at_ms: i64, column: usize| -> Result<ArrayRef, OperatorError> {
            from_millis(&vec![at_ms; keys.len()], self.schema.field(column).data_type())
        };
        let columns =
            self.spec
                .output
                .iter()
                .enumerate()
                .map(|(i, output)| match *output {
                    WindowOutput::Key(k) => key_columns.get(k).cloned().ok_or_else(|| {
                        OperatorError::invalid_plan(format!("there is no grouping column {k}"))
                    }),
                    WindowOutput::Start => repeated(self.windows.start_of(end_ms), i),
                    WindowOutput::End => repeated(end_ms, i),
                    WindowOutput::Time => repeated(self.windows.rowtime(end_ms), i),
                    WindowOutput::Aggregate(a) => match (self.plans.get(a), pane.accumulators().get(a)) {
                        (Some(plan), Some(accumulator)) => Ok(plan.finish(accumulator, keys)?),
                        _ => Err(OperatorError::invalid_plan(format!("there is no aggregate {a}"))),
                    },
                });
        batch_of(&self.schema, columns.collect::<Result<_, _>>()?, keys.len())
    }

    /// Sorts a batch's rows by pane, and sets the late ones aside.
    fn split(&mut self, times: &[i64]) {
        let panes = &mut self.scratch.panes;
        panes.iter_mut().for_each(|(_, rows)| rows.clear());
        let mut used: usize = 0;
        let mut current = usize::MAX;
        let mut span = 0..0;
        for (row, &at) in times.iter().enumerate() {
            if !span.contains(&at) {
                let start = self.windows.pane_of(at);
                span = start..start.saturating_add(self.windows.slide_ms);
                let mut searched = used.saturating_sub(PANES_SEARCHED)..used;
                current = searched.rfind(|known| panes[*known].0 == start).unwrap_or(used);
                if current == used {
                    if used == panes.len() {
                        panes.push((start, Vec::new()));
                    }
                    panes[used].0 = start;
                    used += 1;
                }
            }
            panes[current].1.push(row as u32);
        }
        let late = &mut self.scratch.late;
        late.clear();
        for (start, rows) in &mut panes[..used] {
            if self.windows.pane_closed(*start, self.time.watermark_ms) {
                late.append(rows);
            } else if !self.time.ahead.is_empty() {
                let ahead = |row: u32| self.time.ahead_of(self.scratch.keys.hashes[row as usize]);
                late.extend(rows.extract_if(.., |row| self.windows.pane_closed(*start, ahead(*row))));
            }
        }
    }

    /// Takes rows, or the partial aggregates that a sender has made of them.
    fn add(&mut self, batch: RecordBatch) -> Result<(), OperatorError> {
        let times = self
            .time
            .row_times(&batch, self.spec.time_column, self.spec.zone)?;
        self.scratch.keys.fill(&batch, &self.spec.keys)?;
        self.split(&times);
        let BatchBuffers {
            keys,
            panes,
            numbers,
            late,
        } = &mut self.scratch;
        let filled = || panes.iter().filter(|(_, rows)| !rows.is_empty());
        let closed = self.windows.closed_end(self.time.watermark_ms);
        if self.due.is_some() && filled().any(|(start, _)| Some(*start) < closed) {
            self.held = Some(batch);
            return Ok(());
        }
        if !late.is_empty() {
            let rows = RowBatch::from(batch.clone());
            for row in late.iter().map(|row| *row as usize) {
                let late_from_ms = self.windows.late_from_ms(times[row]);
                self.late_rows
                    .add(&rows, row, late_from_ms, self.time.watermark_of(keys.hashes[row]));
            }
        }
        if let Some(partials) = PartialColumn::of(&batch) {
            for (start, rows) in filled() {
                let stored = rows
                    .iter()
                    .map(|row| partials.get(*row as usize).unwrap_or_default().1);
                let mut stored: Vec<_> = stored.map(StateReader::new).collect();
                self.panes.change(*start, Some(*start) < self.closed, |pane| {
                    pane.intern_rows(keys, rows, numbers);
                    merge_into_columns(&self.plans, pane.accumulators_mut(), &mut stored, numbers)
                })?;
            }
            return Ok(self.panes.end_batch()?);
        }
        let arguments = self.plans.iter().map(|plan| plan.argument(&batch));
        let arguments = arguments.collect::<Result<Vec<_>, _>>()?;
        for (start, rows) in filled() {
            self.panes.change(*start, Some(*start) < self.closed, |pane| {
                pane.intern_rows(keys, rows, numbers);
                let mut all = self.plans.iter().zip(pane.accumulators_mut()).zip(&arguments);
                all.try_for_each(|((plan, column), argument)| plan.update(column, argument, rows, numbers))
            })?;
        }
        Ok(self.panes.end_batch()?)
    }

    /// Between two windows that are due: a watermark that closes the first and not the second. There is none where clocks
    /// skip an hour, whose windows all end at one instant.
    fn between_windows_ms(&self) -> Option<i64> {
        let done_ms = self.closed.map(|closed| self.windows.rowtime(closed));
        let done_ms = done_ms.map_or(self.drained_ms, |done_ms| done_ms.max(self.drained_ms));
        let closes = self.windows.closed_end(done_ms);
        (self.closed <= closes && closes < self.due).then_some(done_ms.min(self.time.watermark_ms))
    }
}

impl Operator for WindowAggregate {
    fn properties(&self) -> RuntimeProperties {
        let between_ms = self.between_windows_ms();
        let is_in_window = self.gathering.is_some() || self.held.is_some() || self.panes.is_flushing();
        RuntimeProperties {
            processing_time: self.time.processing_time(),
            reached_ms: between_ms.or(Some(self.time.watermark_ms)),
            can_pause: between_ms.is_some() && !is_in_window,
            is_buffering: false,
        }
    }

    fn state(&mut self) -> Option<&mut dyn KeyedState> {
        Some(&mut self.panes)
    }

    fn on_rows(
        &mut self,
        _input: usize,
        rows: RowBatch,
        _out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        self.add(rows.batch)
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        if self.time.on_watermark(watermark_ms) {
            self.search_due();
        }
        Ok(())
    }

    fn on_clock(&mut self, now_ms: u64) -> Result<Option<Duration>, OperatorError> {
        if self.time.on_clock(now_ms) {
            self.search_due();
        }
        let next_end = || self.windows.next_end(self.panes.starts().next()?, self.closed);
        Ok(self
            .time
            .wait(|| next_end().map(|end_ms| self.windows.rowtime(end_ms))))
    }

    fn has_more(&self) -> bool {
        self.due.is_some() || self.panes.is_flushing()
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        if self.panes.is_flushing() {
            self.panes.flush()?;
            self.search_due();
            return Ok(());
        }
        let mut chunk = ResultChunk {
            batches: Vec::new(),
            rows: 0,
            bytes: 0,
            budget: FIRING_KEYS_PER_STEP,
        };
        // Small windows share a batch. It ends with a window where it can, since a barrier passes only there.
        let mut is_last = self.gathering.is_some();
        while let Some(end_ms) = self.due
            && self.fire(end_ms, &mut chunk)?
        {
            self.close(Some(end_ms));
            self.find_due();
            chunk.budget = chunk.budget.saturating_sub(WINDOW_KEYS);
            is_last |= chunk.budget < FIRING_KEYS_PER_STEP / 2 || chunk.rows > BATCH_ROWS / 4;
            is_last |= chunk.bytes > BATCH_BYTES_MAX / 4;
            // A window that is read from snapshot storage takes too long to wait for the next one.
            if is_last || self.panes.is_loading() {
                break;
            }
        }
        if let Some(batch) = self.held.take_if(|_| self.due.is_none()) {
            self.add(batch)?;
        }
        match chunk.batches.len() {
            0 => Ok(()),
            1 => out.emit(chunk.batches.remove(0).into()),
            _ => out.emit(concat_batches(&self.schema, &chunk.batches)?.into()),
        }
    }

    fn before_capture(&mut self) -> Result<Vec<u8>, StateError> {
        debug_assert!(!self.has_more() || self.properties().can_pause);
        Ok(self.time.ahead.encode())
    }

    fn restore(&mut self, state: RestoredState<'_>) -> Result<(), OperatorError> {
        self.time.restore(state.watermark_ms, &state.reached);
        self.drained_ms = state.watermark_ms;
        self.close(self.windows.closed_end(state.watermark_ms));
        self.panes.restore(state)?;
        if inject::bug(bugs::TIMER_LOST_ON_RESTORE)
            && let Some(last) = self.panes.starts().next_back()
        {
            self.closed = Some(self.windows.last_end(last));
        }
        Ok(())
    }

    fn late_rows(&mut self) -> Option<&mut LateRows> {
        Some(&mut self.late_rows)
    }
}
