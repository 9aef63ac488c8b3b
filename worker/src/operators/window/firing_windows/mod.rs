//! Window aggregation with early and late firing. A window emits its result when the watermark passes its end, and also after
//! changes before or after that. Each result updates the one before.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut sums = Example::of(
//!     "SET 'table.exec.emit.early-fire.enabled' = 'true'; SET 'table.exec.emit.early-fire.delay' = '5 s';
//!      SELECT TUMBLE_END(ts, INTERVAL '1' MINUTE), SUM(v) FROM timed GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE)",
//! );
//! assert_eq!(sums.rows("1 5 1, 1 2 2"), "");
//! assert_eq!(sums.wait(5), "+I 60 7");
//! assert_eq!(sums.rows("1 1 3, 1 4 61"), "-U 60 7, +U 60 8");
//! ```
//!
//! The table's timers are in event time. Those of processing time are a queue in memory, which a restore fills from the
//! table while the job runs.
//!
//! With user-defined functions the operator works in [steps](crate::operators::user_aggregate). Each window has its own
//! accumulators, so no function needs `merge`.

mod factory;
mod output;
mod state;
#[cfg(test)]
mod tests;

use super::bounds::WindowBounds;
use super::clock::WindowClock;
use crate::aggregates::AggregateCall;
use crate::keys::canonical::{KeyBatch, KeyDecoder};
use crate::keys::row::RowDecoder;
use crate::operators::unknown_retractions::UnknownRetractions;
use crate::operators::user_aggregate::{GroupPlace, MixedInput, UserCalls};
use crate::operators::{
    Collector, LateRows, Operator, OperatorError, OperatorPoll, RuntimeProperties, maintain,
};
use crate::state::table::scan::TableScan;
use crate::state::table::{EntryIndex, SmallBytes, StateTable};
use crate::state::{KeyedState, StateError};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::operator::{FiringSchedule, WindowAggregateSpec};
use holdfast_dataflow::rows::RowBatch;
use output::{Firings, PendingFirings};
use state::FiringWindow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub(in crate::operators) use state::FiringKey;

/// The operator of a [`holdfast_dataflow::operator::FiringWindowSpec`], with or without user-defined aggregates.
pub(in crate::operators) struct FiringWindows {
    spec: WindowAggregateSpec,
    firing: FiringSchedule,
    bounds: WindowBounds,
    plans: Arc<[AggregateCall]>,
    calls: UserCalls,
    key_decoder: KeyDecoder,
    result_decoder: RowDecoder,
    input: SchemaRef,
    schema: SchemaRef,
    table: StateTable<FiringKey>,
    keys: KeyBatch,
    time: WindowClock,
    now_ms: i64,
    timers: BinaryHeap<Reverse<FiringTimer>>,
    /// The restored keys whose timers are not in the queue yet.
    restored: Option<TableScan>,
    /// Rows that no step has accepted yet, such as the rest of a batch whose firings did not fit one step.
    pending: VecDeque<RowBatch>,
    step: Option<PendingFirings>,
    late_rows: LateRows,
    unknown: UnknownRetractions,
}

/// When a window fires, in processing time. It is stale if the window has fired since.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FiringTimer {
    fires_ms: i64,
    key: SmallBytes,
    end_ms: i64,
}

/// A row on its way into its windows.
struct IncomingRow {
    slot: EntryIndex,
    index: usize,
    time_ms: i64,
    /// The watermark of its key.
    watermark_ms: i64,
    adds: bool,
}

impl FiringWindows {
    /// Applies rows until their firings make a batch, and keeps the rest.
    fn apply(&mut self, rows: &RowBatch, firings: &mut Firings<'_>) -> Result<(), OperatorError> {
        let zone = self.bounds.zone;
        let times_ms = self.time.row_times(&rows.batch, self.spec.time_column, zone)?;
        let plans = Arc::clone(&self.plans);
        let mut input = MixedInput::new(rows, &plans, self.spec.retracts)?;
        self.time.ahead.advance(self.time.watermark_ms);
        self.keys.fill(&rows.batch, &self.spec.keys)?;
        let mut slots = Vec::new();
        for index in 0..rows.len() {
            if firings.is_full(&self.calls) {
                self.pending.push_front(rows.slice(index, rows.len() - index));
                break;
            }
            self.table.load_ahead(&self.keys, index + 1, &mut slots)?;
            let row = IncomingRow {
                slot: slots[index],
                index,
                time_ms: times_ms[index],
                watermark_ms: self.time.watermark_of(self.keys.hashes[index]),
                adds: rows.kind(index).is_accumulate(),
            };
            self.assign(rows, &row, &mut input, firings)?;
        }
        self.unknown.report()?;
        Ok(())
    }

    /// Applies a row to its windows that have not expired, and fires them or sets their timers.
    fn assign(
        &mut self,
        rows: &RowBatch,
        row: &IncomingRow,
        input: &mut MixedInput<'_>,
        firings: &mut Firings<'_>,
    ) -> Result<(), StateError> {
        let (bounds, lateness_ms) = (self.bounds, self.firing.allowed_lateness_ms());
        let next = |closed| bounds.next_end(bounds.pane_of(row.time_ms), closed);
        let Some(first) = next(bounds.closed_end(row.watermark_ms.saturating_sub(lateness_ms))) else {
            let late_from_ms = bounds.late_from_ms(row.time_ms).saturating_add(lateness_ms);
            self.late_rows
                .add(rows, row.index, late_from_ms, row.watermark_ms);
            return Ok(());
        };
        let ends = || std::iter::successors(Some(first), |end_ms| next(Some(*end_ms)));
        let key_bytes = self.table.key(row.slot).len();
        let key = self.table.get_mut(row.slot);
        let mut has_row = |end_ms| {
            let window = key.ending_at(end_ms);
            window.is_some_and(|open| input.may_be_in(row.index, &mut open.aggregates))
        };
        if !row.adds && !self.spec.processing_time && !ends().all(&mut has_row) {
            self.unknown.count();
            return Ok(());
        }
        if key.windows.is_empty() || key.fired_ms > row.watermark_ms {
            key.fired_ms = row.watermark_ms;
        }
        for end_ms in ends() {
            let is_new = key.ending_at(end_ms).is_none();
            if is_new {
                let window = FiringWindow {
                    start_ms: bounds.start_of(end_ms),
                    end_ms,
                    ..FiringWindow::default()
                };
                key.windows.insert(key.index_of(end_ms), window);
            }
            let Some(window) = key.ending_at(end_ms) else {
                continue;
            };
            let place = GroupPlace::of_window(row.slot, end_ms);
            input.apply(row.index, place, &mut window.aggregates, &mut self.calls)?;
            let delay_ms = match bounds.rowtime(end_ms) <= row.watermark_ms {
                false => self.firing.early_delay_ms,
                // It has missed its on-time result.
                true if is_new => Some(0),
                true => self.firing.late.map(|late| late.delay_ms),
            };
            match delay_ms {
                None => {}
                Some(0) => firings.push(row.slot, key_bytes, window, &mut self.calls)?,
                Some(delay_ms) => {
                    self.timers
                        .extend(window.schedule(self.now_ms, delay_ms).map(|fires_ms| {
                            let key = SmallBytes::from_slice(self.keys.key(row.index));
                            Reverse(FiringTimer {
                                fires_ms,
                                key,
                                end_ms,
                            })
                        }))
                }
            }
        }
        key.set_timer(&bounds, lateness_ms);
        Ok(())
    }

    /// Fires some of the windows that the watermark has ended or expired. Returns how many of each key's first ones expire.
    fn fire_by_watermark(
        &mut self,
        firings: &mut Firings<'_>,
    ) -> Result<Vec<(EntryIndex, usize)>, StateError> {
        let (bounds, watermark_ms) = (self.bounds, self.time.watermark_ms);
        let mut expiring = Vec::new();
        for slot in self.table.load_due(watermark_ms)? {
            // The other keys stay due.
            if firings.is_full(&self.calls) {
                break;
            }
            let key_bytes = self.table.key(slot).len();
            let key = self.table.get_mut(slot);
            let ended = key.ended_by(&bounds, watermark_ms);
            let mut fired = key.ended_by(&bounds, key.fired_ms).min(ended);
            while fired < ended && !firings.is_full(&self.calls) {
                if let Some(window) = key.windows.get_mut(fired) {
                    window.first_row_ms = None;
                    firings.push(slot, key_bytes, window, &mut self.calls)?;
                    key.fired_ms = bounds.rowtime(window.end_ms);
                }
                fired += 1;
            }
            let expired_ms = watermark_ms.saturating_sub(self.firing.allowed_lateness_ms());
            let expired = key.ended_by(&bounds, expired_ms).min(fired);
            // Late rows that wait for their delay must not expire with their window.
            for index in 0..expired {
                if let Some(window) = key
                    .windows
                    .get_mut(index)
                    .filter(|window| window.fires_ms.is_some())
                {
                    firings.push(slot, key_bytes, window, &mut self.calls)?;
                }
            }
            expiring.push((slot, expired));
        }
        Ok(expiring)
    }

    fn has_due_timer(&self) -> bool {
        self.timers
            .peek()
            .is_some_and(|Reverse(timer)| timer.fires_ms <= self.now_ms)
    }

    /// Fires some of the windows whose delay is over.
    fn fire_by_clock(&mut self, firings: &mut Firings<'_>) -> Result<(), StateError> {
        let (mut keys, mut due) = (KeyBatch::default(), Vec::new());
        while due.len() < BATCH_ROWS / 2
            && self.has_due_timer()
            && let Some(Reverse(timer)) = self.timers.pop()
        {
            keys.push(&timer.key);
            due.push(timer);
        }
        for (slot, timer) in self.table.load(&keys)?.into_iter().zip(due) {
            if firings.is_full(&self.calls) {
                self.timers.push(Reverse(timer));
            } else if let Some(window) = self.table.get_mut(slot).ending_at(timer.end_ms)
                && window.fires_ms == Some(timer.fires_ms)
            {
                firings.push(slot, timer.key.len(), window, &mut self.calls)?;
            }
        }
        Ok(())
    }

    /// Begins a step with the pending rows, or else with the windows that are due.
    fn begin_step(&mut self) -> Result<PendingFirings, OperatorError> {
        let plans = Arc::clone(&self.plans);
        let mut firings = Firings::new(&plans);
        let mut expiring = Vec::new();
        let rows = self.pending.pop_front();
        match &rows {
            Some(rows) => self.apply(rows, &mut firings)?,
            None if self.table.is_due(self.time.watermark_ms) => {
                expiring = self.fire_by_watermark(&mut firings)?
            }
            None => self.fire_by_clock(&mut firings)?,
        }
        if !self.calls.is_empty() {
            let input = rows.map_or_else(|| RecordBatch::new_empty(self.input.clone()), |rows| rows.batch);
            self.calls.send(&input)?;
        }
        Ok(firings.into_step(expiring)?)
    }

    /// Stores the accumulators of a step whose replies have all arrived, drops its expired windows, and returns its changes.
    fn end_step(&mut self, step: PendingFirings) -> Result<Option<RowBatch>, OperatorError> {
        let replies = self.calls.finish()?;
        for (place, row) in &replies.groups {
            let window = self.table.get_mut(place.slot).ending_at(place.time_ms);
            let missing =
                || OperatorError::invalid_plan("a window has expired while its functions were called");
            replies.store(*row, &mut window.ok_or_else(missing)?.aggregates.accumulators);
        }
        let changes = self.changes(&step, &replies.values)?;
        for (slot, expired) in step.expiring {
            let key = self.table.get_mut(slot);
            (0..expired).for_each(|_| drop(key.windows.remove(0)));
            key.set_timer(&self.bounds, self.firing.allowed_lateness_ms());
        }
        self.table.end_batch()?;
        Ok(changes)
    }

    /// Puts the timers of some restored keys into the queue.
    fn restore_timers(&mut self, scan: &mut TableScan) -> Result<(), StateError> {
        for _ in 0..BATCH_ROWS {
            let Some((name, key)) = self.table.next_scanned(scan)? else {
                break;
            };
            self.timers.extend(key.windows.iter().filter_map(|window| {
                Some(Reverse(FiringTimer {
                    fires_ms: window.fires_ms?,
                    key: SmallBytes::from_slice(name),
                    end_ms: window.end_ms,
                }))
            }));
        }
        Ok(())
    }
}

impl Operator for FiringWindows {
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
        out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        self.pending.push_back(rows);
        self.drain(out)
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

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        self.time.on_watermark(watermark_ms);
        Ok(())
    }

    fn on_clock(&mut self, now_ms: u64) -> Result<Option<Duration>, OperatorError> {
        self.time.on_clock(now_ms);
        self.now_ms = i64::try_from(now_ms).unwrap_or(i64::MAX);
        // A step has the table's batch open.
        if let Some(mut scan) = self.restored.take_if(|_| self.step.is_none()) {
            self.restore_timers(&mut scan)?;
            self.restored = Some(scan).filter(|scan| !scan.is_done());
        }
        let scan_ms = self.restored.as_ref().map(|_| 1);
        let timer_ms = self
            .timers
            .peek()
            .map(|Reverse(timer)| timer.fires_ms.saturating_sub(self.now_ms));
        let delay = scan_ms
            .or(timer_ms)
            .map(|left_ms| Duration::from_millis(left_ms.max(1).unsigned_abs()));
        let end = self.time.wait(|| self.table.next_due_ms());
        Ok(delay.into_iter().chain(end).min())
    }

    fn has_more(&self) -> bool {
        self.step.is_some()
            || !self.pending.is_empty()
            || self.table.is_due(self.time.watermark_ms)
            || self.has_due_timer()
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        if self.step.is_none() {
            self.step = Some(self.begin_step()?);
        }
        let Some(step) = self.step.take_if(|_| !self.calls.is_waiting()) else {
            return Ok(());
        };
        self.end_step(step)?.map_or(Ok(()), |changes| out.emit(changes))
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
        let late_delay_ms = self.firing.late.map(|late| late.delay_ms);
        let has_delay = self.firing.early_delay_ms.max(late_delay_ms) > Some(0);
        self.restored = has_delay.then(|| self.table.scan()).transpose()?;
        Ok(())
    }

    fn late_rows(&mut self) -> Option<&mut LateRows> {
        Some(&mut self.late_rows)
    }
}
