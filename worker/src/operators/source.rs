//! The head of a source task: polls a reader, computes columns, and generates watermarks per split.

use super::calc::FilteredRows;
use super::failed_rows::values_or_null;
use super::origins::{BatchOrigins, first_error};
use super::time::to_millis;
use super::watermark::SplitWatermarks;
use super::watermark_alignment::AlignedSubtask;
use super::watermark_holder::{EventTimeSlot, HolderTracker, SourceClock};
use super::window::WindowEnds;
use super::{Calc, CutGuard, FailedRows, KnownLateness, NO_WATERMARK, OperatorError, RetractionGuard};
use holdfast_common::clock::millis;

use crate::state::splits::{CapturedSplits, SplitLayers};
use arrow::array::ArrayRef;
use arrow::buffer::NullBuffer;
use holdfast_common::CheckpointId;
use holdfast_common::inject::{self, bugs};
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::connector::{
    self, ConnectorError, SnapshotChanges, SourcePoll, SourceReader, SplitDemand,
};
use holdfast_dataflow::expr::RuntimeContext;
use holdfast_dataflow::operator::{SourceSpec, WatermarkSpec};
use holdfast_dataflow::resnapshot::SnapshotMarker;
use holdfast_dataflow::rows::RowBatch;
use holdfast_proto::snapshot::{SplitEntry, SplitState};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A paused source is woken when its group advances. Until then it only renews its report.
const PAUSE_WAIT: Duration = Duration::from_secs(1);

/// The result of one step of a source.
#[derive(Debug)]
pub enum SourceStep {
    /// Rows in the table's schema.
    Rows(RowBatch),
    /// The subtask's watermark; after [`SourceStep::Idle`] it also marks the subtask active.
    Watermark(i64),
    Marker(SnapshotMarker),
    /// Every split is idle: the subtask does not hold back the watermark.
    Idle,
    /// Something happened that brings nothing; ask again.
    Again,
    /// Nothing for this long.
    Wait(Duration),
    /// Nothing will ever come again.
    End,
}

/// The source operator of one subtask.
pub struct SourceHead {
    reader: Box<dyn SourceReader>,
    computed: Option<Calc>,
    failed_rows: Option<FailedRows>,
    watermark: Option<WatermarkSpec>,
    marks: SplitWatermarks,
    holder: HolderTracker,
    alignment: Option<AlignedSubtask>,
    cut: Option<CutGuard>,
    retraction_guard: RetractionGuard,
    window_ends: WindowEnds,
    /// `None` if no operator drops its late rows.
    known_lateness: Option<KnownLateness>,
    /// Watermarks of a restore by split, for splits that the reader has not listed yet.
    restored: BTreeMap<String, i64>,
    /// The index of each split that the last snapshot had, and of those since. Empty once there are `layers`.
    numbers: BTreeMap<String, usize>,
    /// The last snapshot, if the reader reports its changes.
    layers: Option<SplitLayers>,
    /// The most rows that a poll asks for.
    batch_rows: usize,
    interval_ms: u64,
    checked_at_ms: Option<u64>,
    emitted_ms: i64,
    idle: bool,
    /// Time in which this head waited for its input: the clock by which splits are silent.
    waited_ms: u64,
    /// The time of the last step, and the delay that it asked for: zero, unless no split had anything to read.
    last_step_ms: u64,
    waiting_ms: u64,
    /// What the last batch brought, if it could not go out at once: the rest of its rows, and watermarks between them.
    held: VecDeque<SourceStep>,
    /// The origins of the last batch's rows that have not been passed on.
    origins: Option<BatchOrigins>,
    /// For a seeded bug: what the last checkpoint saved.
    saved: CapturedSplits,
}

/// A reader's rows in the table's schema.
struct TableRows {
    rows: RowBatch,
    /// The watermark that each row yields, if the table has one.
    marks: Option<ArrayRef>,
}

/// Times that steer watermark generation.
#[derive(Debug, Clone)]
pub struct SourceTiming {
    /// `pipeline.auto-watermark-interval`.
    pub watermark_interval: Duration,
    /// `table.exec.source.idle-timeout`.
    pub idle_timeout: Duration,
    /// When the job's windows end.
    pub window_ends: WindowEnds,
}

impl SourceHead {
    /// Around a reader that was given `restored`.
    ///
    /// # Errors
    /// If the reader cannot snapshot its positions.
    pub fn new(
        spec: &SourceSpec,
        reader: Box<dyn SourceReader>,
        restored: &[SplitState],
        timing: SourceTiming,
        now_ms: u64,
    ) -> Result<Self, OperatorError> {
        let idle_ms = millis(timing.idle_timeout);
        let mut head = Self {
            reader,
            computed: spec.computed.clone().map(Calc::new),
            failed_rows: None,
            watermark: spec.watermark.clone(),
            marks: SplitWatermarks::new(idle_ms),
            holder: HolderTracker::default(),
            alignment: None,
            cut: None,
            retraction_guard: RetractionGuard::default(),
            window_ends: timing.window_ends.at_interval(timing.watermark_interval),
            known_lateness: None,
            restored: restored
                .iter()
                .map(|s| (s.split_id.clone(), s.watermark_ms))
                .collect(),
            numbers: BTreeMap::new(),
            layers: None,
            batch_rows: BATCH_ROWS,
            interval_ms: millis(timing.watermark_interval),
            checked_at_ms: None,
            emitted_ms: NO_WATERMARK,
            idle: false,
            waited_ms: 0,
            last_step_ms: now_ms,
            waiting_ms: 0,
            held: VecDeque::new(),
            origins: None,
            saved: CapturedSplits::default(),
        };
        // A finished split never speaks again: that it no longer counts must be known from the start.
        let finished: BTreeMap<&str, bool> = restored
            .iter()
            .map(|s| (s.split_id.as_str(), s.finished))
            .collect();
        head.list_splits(&finished);
        Ok(head)
    }

    /// Hands the time and random bits to computed columns and the watermark.
    #[must_use]
    pub fn with_runtime_context(mut self, runtime: &RuntimeContext) -> Self {
        self.computed = self.computed.map(|calc| calc.with_runtime_context(runtime));
        if let Some(watermark) = &mut self.watermark
            && let Some(drawing) = watermark.expression.with_runtime_context(runtime)
        {
            watermark.expression = drawing;
        }
        self
    }

    /// Sends the rows there whose computed columns or watermark fail, instead of failing the attempt.
    #[must_use]
    pub fn with_failed_rows(mut self, failed_rows: Option<FailedRows>) -> Self {
        self.failed_rows = failed_rows;
        self
    }

    /// Announces the exact watermark before each row that may exceed this lateness.
    #[must_use]
    pub fn with_known_lateness(mut self, known_lateness: Option<KnownLateness>) -> Self {
        self.known_lateness = known_lateness;
        self
    }

    /// Publishes in `slot` which split holds the watermark.
    #[must_use]
    pub fn reporting_to(mut self, slot: EventTimeSlot) -> Self {
        self.holder = HolderTracker::new(slot);
        self
    }

    /// Keeps the watermarks of its splits near those of an alignment group.
    #[must_use]
    pub fn aligned_as(mut self, alignment: Option<AlignedSubtask>) -> Self {
        self.alignment = alignment;
        self
    }

    /// Holds its watermark at Flink's while the job is muted for a takeover.
    #[must_use]
    pub fn guarded_by(mut self, cut: Option<CutGuard>) -> Self {
        self.cut = cut;
        self
    }

    /// Inspects the reader's rows before their columns are computed.
    #[must_use]
    pub fn with_retraction_guard(mut self, guard: RetractionGuard) -> Self {
        self.retraction_guard = guard;
        self
    }

    /// The source reads nothing more, because it had ended at the restored checkpoint.
    pub fn end(&mut self) {
        self.held.push_back(SourceStep::End);
    }

    /// Sets how many rows are read at once. No barrier passes between them.
    pub fn set_batch_rows(&mut self, rows: usize) {
        self.batch_rows = rows;
    }

    /// See [`SourceReader::has_caught_up`].
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        !self.holds_rows() && self.reader.has_caught_up(self.waiting_ms > 0)
    }

    fn list_splits(&mut self, finished: &BTreeMap<&str, bool>) {
        for name in self.reader.splits_from(self.marks.len()) {
            let watermark_ms = self.restored.get(&name).copied().unwrap_or(NO_WATERMARK);
            let finished = finished.get(name.as_str()).copied().unwrap_or(false);
            if self.layers.is_none() {
                self.numbers.insert(name, self.marks.len());
            }
            self.marks.add(watermark_ms, finished, self.waited_ms);
        }
    }

    /// Reads once, or passes on what is due. Never waits.
    ///
    /// # Errors
    /// The attempt fails.
    pub fn step(&mut self, now_ms: u64) -> Result<SourceStep, OperatorError> {
        let step = self.own_step(now_ms)?;
        Ok(match &mut self.cut {
            Some(cut) => cut.pass(step, || self.reader.has_caught_up(true)),
            None => step,
        })
    }

    fn own_step(&mut self, now_ms: u64) -> Result<SourceStep, OperatorError> {
        let since_last_ms = now_ms.saturating_sub(std::mem::replace(&mut self.last_step_ms, now_ms));
        self.waited_ms += since_last_ms.min(self.waiting_ms);
        self.align(now_ms);
        let due = self.due(now_ms);
        self.waiting_ms = 0;
        if let Some(step) = due {
            return Ok(step);
        }
        if let Some(step) = self.held.pop_front() {
            return Ok(step);
        }
        if self.marks.all_paused() || self.alignment.as_ref().is_some_and(AlignedSubtask::is_paused) {
            // This is no wait for input, so the subtask does not become idle.
            return Ok(SourceStep::Wait(self.wait(PAUSE_WAIT)));
        }
        match self.poll().map_err(failed)? {
            SourcePoll::Batch(batch) => self.on_rows(batch.split, batch.rows.into()),
            SourcePoll::Changes(batch, kinds) => self.on_rows(batch.split, RowBatch::new(batch.rows, kinds)),
            SourcePoll::Marker(marker) => Ok(SourceStep::Marker(marker)),
            SourcePoll::Pending(wanted) => {
                let wait = self.wait(wanted);
                if !wanted.is_zero() {
                    self.waiting_ms = millis(wait).max(1);
                }
                Ok(SourceStep::Wait(wait))
            }
            SourcePoll::SplitFinished(split) => {
                self.list_splits(&BTreeMap::new());
                self.marks.finish(split);
                if let Some(alignment) = &mut self.alignment {
                    alignment.on_finished(split);
                }
                Ok(SourceStep::Again)
            }
            SourcePoll::End => Ok(self.on_end(now_ms)),
        }
    }

    /// Publishes the subtask's position, and pauses or resumes its splits.
    fn align(&mut self, now_ms: u64) {
        let Some(alignment) = self.alignment.as_mut().filter(|_| self.held.is_empty()) else {
            return;
        };
        if alignment.advance(&self.marks, self.idle, now_ms) {
            // The watermark is due at once: one interval of a backfill spans many drifts, and state would grow by them.
            self.checked_at_ms = None;
        }
        self.marks.pause_beyond(alignment.limit_ms(), self.waited_ms);
    }

    /// The last watermark goes out before the end: beside an idle input, event time stays there.
    fn on_end(&mut self, now_ms: u64) -> SourceStep {
        if self.watermark.is_none() {
            return SourceStep::End;
        }
        self.holder.finish(now_ms, &self.marks);
        if let Some(mut alignment) = self.alignment.take() {
            alignment.leave();
        }
        if self.marks.furthest_ms() <= self.emitted_ms {
            return SourceStep::End;
        }
        self.emitted_ms = self.marks.furthest_ms();
        self.held.push_back(SourceStep::End);
        SourceStep::Watermark(self.emitted_ms)
    }

    fn on_rows(&mut self, split: usize, rows: RowBatch) -> Result<SourceStep, OperatorError> {
        self.retraction_guard.check(&rows)?;
        if std::mem::take(&mut self.idle) {
            self.held.push_back(SourceStep::Watermark(self.emitted_ms));
        }
        self.origins = self.reader.origins().map(BatchOrigins::new);
        let (count, before_ms) = (rows.len(), self.marks.of(split));
        self.take(split, rows)?;
        if let Some(alignment) = &mut self.alignment {
            alignment.on_batch(split, count, before_ms, self.marks.of(split));
        }
        Ok(self.held.pop_front().unwrap_or(SourceStep::Again))
    }

    fn poll(&mut self) -> Result<SourcePoll, ConnectorError> {
        if self.watermark.is_none() {
            return self.reader.poll(self.batch_rows);
        }
        let (marks, alignment, batch_rows) = (&self.marks, self.alignment.as_ref(), self.batch_rows);
        self.reader.poll_by_event_time(&|split| SplitDemand {
            event_time_ms: marks.of(split),
            rows_max: alignment.map_or(batch_rows, |alignment| {
                batch_rows.min(alignment.rows_max(split, marks.is_finished(split)))
            }),
            is_paused: marks.is_paused(split),
            is_aligned: alignment.is_some(),
        })
    }

    /// The watermark or the silence, when it is time for one.
    fn due(&mut self, now_ms: u64) -> Option<SourceStep> {
        self.watermark.as_ref()?;
        let waited = self.checked_at_ms.map(|at| now_ms.abs_diff(at));
        if self.holds_rows() || waited.is_some_and(|w| w < self.interval_ms) {
            return None;
        }
        self.checked_at_ms = Some(now_ms);
        self.list_splits(&BTreeMap::new());
        // Only when no split has anything to read: a file that is not open yet is not idle.
        let is_waiting = self.waiting_ms > 0;
        if is_waiting {
            self.marks.tick(self.waited_ms);
        }
        self.marks.correct(|split| self.reader.idle_time(split));
        let combined = self.marks.combined();
        let clock = SourceClock {
            now_ms,
            waited_ms: self.waited_ms,
        };
        self.holder.is_aligned = self.alignment.is_some();
        self.holder.sample(clock, &self.marks, &*self.reader, self.idle);
        if combined > self.emitted_ms {
            self.emitted_ms = combined;
            self.idle = false;
            return Some(SourceStep::Watermark(combined));
        }
        if is_waiting
            && !self.idle
            && (self.reader.has_no_assigned_splits() || self.marks.all_idle(self.waited_ms))
        {
            self.idle = true;
            return Some(SourceStep::Idle);
        }
        None
    }

    /// Evaluates the computed columns and the watermark.
    fn compute(&self, rows: RowBatch) -> Result<TableRows, OperatorError> {
        let rows = match &self.computed {
            Some(calc) => calc.apply(rows)?,
            None => rows,
        };
        if let Some(failed_rows) = &self.failed_rows {
            failed_rows.check_event_times(&rows)?;
        }
        let marks = self
            .watermark
            .as_ref()
            .map(|spec| spec.expression.evaluate(&rows.batch));
        Ok(TableRows {
            marks: marks.transpose()?,
            rows,
        })
    }

    /// The same for a batch that has failed with `error`, whose failed rows become dead letters if they can.
    fn compute_rest(&mut self, rows: &RowBatch, error: OperatorError) -> Result<TableRows, OperatorError> {
        let origins = self.origins.take();
        let compute = |rows| self.compute(rows).map(|computed| computed.rows);
        let Some(failed_rows) = &self.failed_rows else {
            return Err(first_error(rows, origins.as_ref(), compute).unwrap_or(error));
        };
        let FilteredRows { rows, kept } = failed_rows.evaluate_rest(
            rows,
            origins.as_ref(),
            self.computed
                .as_ref()
                .map_or(rows.batch.schema_ref(), Calc::schema),
            |rows| compute(rows).map(|rows| FilteredRows { rows, kept: None }),
            |row, key| match &self.computed {
                Some(calc) => calc.deletion(row, key),
                None => Ok(Some(row)),
            },
        )?;
        self.origins = origins.map(|origins| origins.filtered(kept));
        // The deletion that replaces a failed row may yield no watermark.
        let marks = self.watermark.as_ref().map(|spec| {
            let time_type = rows.batch.column(spec.column).data_type();
            values_or_null(&spec.expression, &rows.batch, time_type, |_, _| {})
        });
        Ok(TableRows {
            marks: marks.transpose()?,
            rows,
        })
    }

    /// Puts a batch's rows into `held`, and watermarks between them where a row would slip into a window that has ended.
    fn take(&mut self, split: usize, rows: RowBatch) -> Result<(), OperatorError> {
        let computed = self.compute(rows.clone());
        let TableRows { rows, marks } = computed.or_else(|error| self.compute_rest(&rows, error))?;
        let mut next = 0;
        if let Some((column, marks)) = self.watermark.as_ref().map(|spec| spec.column).zip(marks) {
            if split >= self.marks.len() {
                self.list_splits(&BTreeMap::new());
            }
            for (row, watermark_ms) in self.observe(split, rows.batch.column(column), &marks)? {
                if row > next {
                    self.held
                        .push_back(SourceStep::Rows(rows.slice(next, row - next)));
                }
                self.held.push_back(SourceStep::Watermark(watermark_ms));
                next = row;
            }
        }
        let rest = rows.slice(next, rows.len() - next);
        self.held.push_back(SourceStep::Rows(rest));
        Ok(())
    }

    /// Advances a split's watermark by the times of its next rows. Returns before which of them the subtask's watermark must
    /// be announced, and which one that is.
    fn observe(
        &mut self,
        split: usize,
        times: &ArrayRef,
        marks: &ArrayRef,
    ) -> Result<Vec<(usize, i64)>, OperatorError> {
        let (marks, no_mark) = to_millis(marks)?;
        let greatest_ms = match &no_mark {
            None => marks.iter().copied().max(),
            Some(nulls) => nulls.valid_indices().map(|row| marks[row]).max(),
        };
        let before_ms = self.marks.of(split);
        let reached_ms = before_ms
            .max(greatest_ms.unwrap_or(NO_WATERMARK))
            .max(self.marks.reached_ms());
        let (times, no_time) = to_millis(times)?;
        let least_ms = times.iter().copied().min().unwrap_or(i64::MAX);
        let mut cuts = Vec::new();
        let known_ms = self.known_lateness.as_ref().map(KnownLateness::millis);
        self.window_ends.set_known_lateness(known_ms);
        // Nearly always false: windows are longer than batches, and rows come in time.
        if self
            .window_ends
            .any_between(least_ms, self.emitted_ms, reached_ms)
        {
            let valid = |nulls: &Option<NullBuffer>, row| nulls.as_ref().is_none_or(|n| n.is_valid(row));
            let rows = (0..times.len()).map(|row| {
                let time_ms = if valid(&no_time, row) {
                    times[row]
                } else {
                    i64::MAX
                };
                let mark_ms = if valid(&no_mark, row) {
                    marks[row]
                } else {
                    NO_WATERMARK
                };
                (time_ms, mark_ms)
            });
            let beside = self.marks.beside(split);
            let found = self
                .window_ends
                .cuts(rows, before_ms, self.emitted_ms, |mark| beside.combined(mark));
            cuts.extend(found.into_iter().map(|cut| (cut.row, cut.watermark_ms)));
        }
        if let Some((_, announced_ms)) = cuts.last() {
            self.emitted_ms = *announced_ms;
        }
        self.marks.observe(split, greatest_ms, self.waited_ms);
        let timed_rows = marks.len() - no_mark.as_ref().map_or(0, NullBuffer::null_count);
        self.marks.count_rows(split, timed_rows, || match &no_mark {
            None => marks.iter().copied().min(),
            Some(nulls) => nulls.valid_indices().map(|row| marks[row]).min(),
        });
        Ok(cuts)
    }

    fn wait(&self, wanted: Duration) -> Duration {
        let wanted = wanted.max(Duration::from_millis(1));
        if self.watermark.is_none() {
            return wanted;
        }
        wanted.min(Duration::from_millis(self.interval_ms.max(1)))
    }

    /// Where every split goes on.
    ///
    /// # Errors
    /// If the reader cannot snapshot its positions.
    pub fn snapshot(&mut self) -> Result<CapturedSplits, ConnectorError> {
        if inject::bug(bugs::SOURCE_OFFSET_AHEAD)
            && let Ok(SourcePoll::Batch(batch)) = self.reader.poll(BATCH_ROWS)
        {
            let _ = self.take(batch.split, batch.rows.into());
        }
        let states = match self.reader.snapshot_changes() {
            Some(changes) => self.changed_positions(changes)?,
            None => CapturedSplits::Whole(self.positions()?),
        };
        if inject::bug(bugs::SOURCE_OFFSET_BEHIND) {
            return Ok(std::mem::replace(&mut self.saved, states));
        }
        Ok(states)
    }

    fn changed_positions(&mut self, changes: SnapshotChanges) -> Result<CapturedSplits, ConnectorError> {
        self.numbers.clear();
        let entries = changes.entries.into_iter().map(|entry| {
            let mut listed_ms = entry.split.map(|split| self.marks.of(split));
            let splits = entry.states.into_iter().map(|state| {
                let restored_ms = self.restored.get(&state.split_id).copied();
                stored(state, listed_ms.take().max(restored_ms).unwrap_or(NO_WATERMARK))
            });
            SplitEntry {
                number: entry.number as u64,
                splits: splits.collect(),
            }
        });
        let layers = self.layers.get_or_insert_default();
        layers.apply(entries, changes.has_all);
        layers
            .capture()
            .map_err(|error| ConnectorError::conflict(error.to_string()).caused_by(error))
    }

    fn positions(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        let states = self.reader.snapshot()?;
        // A file that goes on growing has another split after each pause: those before it are not asked for again.
        let numbers = states
            .iter()
            .filter_map(|state| self.numbers.remove_entry(&state.split_id));
        self.numbers = numbers.collect();
        Ok(states
            .into_iter()
            .map(|state| {
                let watermark_ms = self
                    .numbers
                    .get(&state.split_id)
                    .map(|i| self.marks.of(*i))
                    .or_else(|| self.restored.get(&state.split_id).copied())
                    .unwrap_or(NO_WATERMARK);
                stored(state, watermark_ms)
            })
            .collect())
    }

    /// The origins of the rows from the last step; `rows` is their number.
    pub fn take_origins(&mut self, rows: usize) -> Option<BatchOrigins> {
        Some(self.origins.as_mut()?.take(rows))
    }

    /// Whether rows were read that have not been passed on: no barrier may pass before them.
    #[must_use]
    pub fn holds_rows(&self) -> bool {
        !self.held.is_empty()
    }

    /// A checkpoint is complete in the log.
    pub fn notify_checkpoint_complete(&mut self, checkpoint: CheckpointId) {
        self.reader.notify_checkpoint_complete(checkpoint);
    }
}

fn stored(state: connector::SplitState, watermark_ms: i64) -> SplitState {
    SplitState {
        split_id: state.split_id,
        position: state.position.into(),
        watermark_ms,
        finished: state.finished,
    }
}

fn failed(error: ConnectorError) -> OperatorError {
    OperatorError::connector("the source failed", error)
}

#[cfg(test)]
mod tests;
