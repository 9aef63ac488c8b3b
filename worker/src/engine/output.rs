//! The output of a task: partitions rows, buffers them into batches for each receiver, and keeps the order of rows,
//! watermarks and barriers in each channel.

use super::partition::RowPartitioner;
use super::watermark_demand::{WatermarkDemand, WatermarkThrottle};
use crate::exchange::RemoteOutput;
use crate::flow::cell::TaskCell;
use crate::flow::channel::{Credit, CreditReturn, Grant};
use crate::flow::event::{Barrier, Signal, batch_bytes};
use crate::flow::inbox::{Inbox, QueuedEvent};
use crate::flow::rounds::Rounds;
use crate::operators::call_outcomes::{self, EdgeOutcomes};
use crate::operators::{Collector, Combiner, END_WATERMARK, OperatorError, Recipients};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_common::inject::{self, bugs};
use holdfast_common::limits::EXCHANGE_CREDIT_BYTES;
use holdfast_dataflow::resnapshot::SnapshotMarker;
use holdfast_dataflow::rows::RowBatch;
use std::collections::VecDeque;
use std::num::NonZeroU8;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// How many buffer timeouts rows may wait while their task does not run out of input. Such a task lags anyway, and catches up
/// sooner with full batches.
const BACKLOG_TIMEOUTS: u64 = 10;
/// Rows that follow a pause of so many buffer timeouts are unlikely to be joined by others within one.
const SPARSE_TIMEOUTS: u64 = 5;

pub enum ChannelTarget {
    /// To a task of this process.
    Local(Arc<Inbox>, Arc<Credit>),
    /// To another process.
    Remote(RemoteOutput),
}

/// Rows that wait for credit, or a signal behind them.
enum WaitingEvent {
    Rows(RecordBatch),
    Signal(Signal),
}

/// The sending end of a channel.
pub struct OutputChannel {
    target: ChannelTarget,
    /// The bytes that fill its window.
    window_bytes: usize,
    /// In order.
    waiting: VecDeque<WaitingEvent>,
    /// Whether batches have the kinds of their rows as a last column.
    is_packed: bool,
}

impl OutputChannel {
    /// Nothing sent yet. See [`crate::flow::channel::channel_bytes`] for `window_bytes`.
    #[must_use]
    pub fn new(target: ChannelTarget, window_bytes: usize) -> Self {
        Self {
            target,
            window_bytes,
            waiting: VecDeque::new(),
            is_packed: false,
        }
    }

    /// Sends what credit allows; true if nothing waits any more.
    fn flush(&mut self) -> Result<bool, OperatorError> {
        if self.credit().is_exhausted() {
            return Ok(false);
        }
        while let Some(event) = self.waiting.pop_front() {
            match event {
                WaitingEvent::Signal(signal) => self.send_signal(signal)?,
                WaitingEvent::Rows(batch) => {
                    if !self.send_first_rows(batch)? {
                        return Ok(false);
                    }
                }
            }
        }
        Ok(true)
    }

    /// Sends as many rows as the grant allows in one batch, and lets the rest wait. False if credit allows none.
    fn send_first_rows(&mut self, mut batch: RecordBatch) -> Result<bool, OperatorError> {
        let grant = self.credit().granted();
        let rows = self.first_rows(&batch, grant.first_rows(batch.num_rows()));
        let rest_rows = batch.num_rows() - rows;
        let part = (rest_rows > 0).then(|| batch.slice(0, rows));
        let bytes = batch_bytes(part.as_ref().unwrap_or(&batch)) + COLUMN_BYTES * (1 + batch.num_columns());
        let charge = grant.charge(
            rows,
            bytes.saturating_mul(EXCHANGE_CREDIT_BYTES) / self.window_bytes,
        );
        if !self.credit().take(charge) {
            self.waiting.push_front(WaitingEvent::Rows(batch));
            return Ok(false);
        }
        if let Some(part) = part {
            self.waiting
                .push_front(WaitingEvent::Rows(batch.slice(rows, rest_rows)));
            batch = part;
        }
        match &mut self.target {
            ChannelTarget::Local(inbox, _) => push_local(inbox, QueuedEvent::Rows(batch), charge)?,
            ChannelTarget::Remote(remote) => remote
                .send_rows(&batch, charge)
                .map_err(OperatorError::exchange)?,
        }
        Ok(true)
    }

    fn send_signal(&mut self, signal: Signal) -> Result<(), OperatorError> {
        match &mut self.target {
            ChannelTarget::Local(inbox, _) => push_local(inbox, QueuedEvent::Signal(signal), 0)?,
            ChannelTarget::Remote(remote) => RemoteOutput::send_signal([remote], signal),
        }
        Ok(())
    }

    /// Whether one frame may carry a signal to both. It must not overtake rows that wait for credit.
    fn can_share_signal(&self, other: &Self) -> bool {
        let both = self.remote().zip(other.remote());
        let is_same_worker = both.is_some_and(|(one, other)| one.shares_connection(other));
        is_same_worker && self.waiting.is_empty() && other.waiting.is_empty()
    }

    fn remote(&self) -> Option<&RemoteOutput> {
        match &self.target {
            ChannelTarget::Local(..) => None,
            ChannelTarget::Remote(remote) => Some(remote),
        }
    }

    fn remote_mut(&mut self) -> Option<&mut RemoteOutput> {
        match &mut self.target {
            ChannelTarget::Local(..) => None,
            ChannelTarget::Remote(remote) => Some(remote),
        }
    }

    /// How many of a batch's rows go first. The halves of an update stay together: an aggregation makes one change of them.
    fn first_rows(&self, batch: &RecordBatch, rows_max: usize) -> usize {
        if batch.num_rows() <= rows_max {
            return batch.num_rows();
        }
        rows_max + usize::from(self.is_packed && RowBatch::is_packed_update_before(batch, rows_max - 1))
    }

    fn credit(&self) -> &Credit {
        match &self.target {
            ChannelTarget::Local(_, credit) => credit,
            ChannelTarget::Remote(outlet) => outlet.credit(),
        }
    }
}

fn push_local(inbox: &Inbox, event: QueuedEvent, charge: u32) -> Result<(), OperatorError> {
    match inbox.push(event, charge) {
        true => Ok(()),
        false => Err(OperatorError::internal(
            "a channel received more rows than its credit allows".to_owned(),
        )),
    }
}

/// What a column costs beside its rows, in memory and on the way: a slow stream sends batches of one row, and the credit is to
/// bound those, too.
const COLUMN_BYTES: usize = 256;

/// One edge out of the task.
pub struct OutEdge {
    /// The rows that it holds came after those in the partitioner.
    combiner: Option<Combiner>,
    partitioner: RowPartitioner,
    /// By worker, and then by destination.
    outlets: Vec<OutputChannel>,
    /// The index in `outlets` of each destination.
    positions: Vec<usize>,
    /// The indexes of the outlets whose rows wait for credit.
    blocked: Vec<usize>,
    /// The schema in which changes travel, if it carries any.
    packed: Option<SchemaRef>,
    outcomes: EdgeOutcomes,
}

impl OutEdge {
    /// `outlets` in the order of the destinations that the partitioner names, which is that of their channel ids.
    #[must_use]
    pub fn new(partitioner: RowPartitioner, outlets: Vec<OutputChannel>, packed: Option<SchemaRef>) -> Self {
        let mut by_worker: Vec<_> = outlets.into_iter().enumerate().collect();
        by_worker.sort_by(|(_, one), (_, other)| {
            let peers = [one, other].map(|outlet| outlet.remote().map(RemoteOutput::peer));
            peers[0].cmp(&peers[1])
        });
        let mut positions = vec![0; by_worker.len()];
        for (position, (destination, outlet)) in by_worker.iter_mut().enumerate() {
            positions[*destination] = position;
            outlet.is_packed = packed.is_some();
        }
        Self {
            combiner: None,
            partitioner,
            outlets: by_worker.into_iter().map(|(_, outlet)| outlet).collect(),
            positions,
            blocked: Vec::new(),
            packed,
            outcomes: EdgeOutcomes::Absent,
        }
    }

    /// The same edge, which aggregates its rows before the shuffle if there is a combiner.
    #[must_use]
    pub fn with_combiner(self, combiner: Option<Combiner>) -> Self {
        Self { combiner, ..self }
    }

    /// The same edge after a function's call, whose rows may have their outcomes.
    #[must_use]
    pub fn with_outcomes(self, outcomes: EdgeOutcomes) -> Self {
        Self { outcomes, ..self }
    }

    fn push(&mut self, rows: &RowBatch) -> Result<(), OperatorError> {
        let batch = match (&self.packed, &rows.kinds) {
            (Some(packed), _) if self.outcomes == EdgeOutcomes::Stripped => match call_outcomes::strip(rows)?
            {
                rows if rows.is_empty() => return Ok(()),
                rows => rows.pack(packed)?,
            },
            (Some(packed), _) => rows.pack(packed)?,
            (None, None) => rows.batch.clone(),
            (None, Some(_)) => {
                return Err(OperatorError::internal(
                    "a retraction reached an append-only edge".to_owned(),
                ));
            }
        };
        if self.combine(&batch)? {
            return Ok(());
        }
        self.partitioner.push(batch)?;
        if self.fills_grants(self.partitioner.open_rows()) {
            self.partitioner.close()?;
        }
        self.send_full()
    }

    /// Offers rows to the combiner. Returns whether it has taken them.
    fn combine(&mut self, batch: &RecordBatch) -> Result<bool, OperatorError> {
        let Some(combiner) = &mut self.combiner else {
            return Ok(false);
        };
        let is_taken = combiner.add(batch)?;
        let groups = combiner.groups();
        if !is_taken || combiner.is_full() || self.fills_grants(groups) {
            self.send_partials()?;
        }
        Ok(is_taken)
    }

    /// Sends what the combiner holds. It has one more column than rows do, so it shares no batch with them.
    fn send_partials(&mut self) -> Result<(), OperatorError> {
        let Some(partials) = self.combiner.as_mut().map_or(Ok(None), Combiner::take_partials)? else {
            return Ok(());
        };
        self.partitioner.close()?;
        self.partitioner.push(partials)?;
        self.partitioner.close()?;
        self.send_full()
    }

    /// Whether it has rows that wait for the buffer timeout.
    fn is_collecting(&self) -> bool {
        self.partitioner.is_collecting() || self.combiner.as_ref().is_some_and(Combiner::is_lingering)
    }

    fn has_one_local_receiver(&self) -> bool {
        matches!(&self.outlets[..], [outlet] if matches!(outlet.target, ChannelTarget::Local(..)))
    }

    /// Whether so many rows must wait no longer.
    fn fills_grants(&self, rows: usize) -> bool {
        // The limit is at least a row for each destination, so a slow stream does not look at all grants.
        rows >= self.outlets.len() && rows >= self.open_rows_max()
    }

    /// The rows that may wait for company: a granted batch for each destination. All may be for the slowest one.
    fn open_rows_max(&self) -> usize {
        let grants = self.outlets.iter().map(|outlet| outlet.credit().granted());
        let all = grants
            .clone()
            .map(Grant::batch_rows)
            .fold(0, usize::saturating_add);
        let slow = grants
            .filter(|grant| grant.backpressure.is_some())
            .map(Grant::batch_rows);
        slow.map(|rows| rows.saturating_mul(self.outlets.len()))
            .fold(all, usize::min)
    }

    fn send_full(&mut self) -> Result<(), OperatorError> {
        while let Some((to, batch)) = self.partitioner.take_full() {
            self.send(to, batch)?;
        }
        Ok(())
    }

    fn send(&mut self, to: usize, batch: RecordBatch) -> Result<(), OperatorError> {
        let Some(&position) = self.positions.get(to) else {
            return Err(OperatorError::internal(format!(
                "an edge has no destination {to}"
            )));
        };
        let outlet = &mut self.outlets[position];
        let is_blocked = !outlet.waiting.is_empty();
        outlet.waiting.push_back(WaitingEvent::Rows(batch));
        if !is_blocked && !outlet.flush()? {
            self.blocked.push(position);
        }
        Ok(())
    }

    /// Sends what waits, as far as credit allows.
    fn flush(&mut self) -> Result<(), OperatorError> {
        for position in &self.blocked {
            self.outlets[*position].flush()?;
        }
        self.blocked
            .retain(|position| !self.outlets[*position].waiting.is_empty());
        Ok(())
    }

    fn send_all(&mut self) -> Result<(), OperatorError> {
        if self.combiner.as_ref().is_some_and(Combiner::is_lingering) {
            self.send_partials()?;
        }
        self.partitioner.close()?;
        self.send_full()
    }

    /// Sends a signal to every destination, after all rows so far. A combiner keeps those that the signal does not concern.
    fn broadcast(&mut self, signal: Signal) -> Result<(), OperatorError> {
        if self
            .combiner
            .as_mut()
            .is_some_and(|combiner| combiner.on_signal(signal))
        {
            self.send_partials()?;
        }
        self.send_all()?;
        self.send_signal(signal)
    }

    /// A channel without credit delays the signal for no other, or an alignment could wait for itself.
    fn send_signal(&mut self, signal: Signal) -> Result<(), OperatorError> {
        for outlets in self.outlets.chunk_by_mut(OutputChannel::can_share_signal) {
            if outlets.len() > 1 {
                RemoteOutput::send_signal(outlets.iter_mut().filter_map(OutputChannel::remote_mut), signal);
            } else if outlets[0].waiting.is_empty() {
                outlets[0].send_signal(signal)?;
            } else {
                outlets[0].waiting.push_back(WaitingEvent::Signal(signal));
            }
        }
        Ok(())
    }
}

/// All edges out of a task.
pub struct TaskOutput {
    edges: Vec<OutEdge>,
    cell: Arc<TaskCell>,
    linger_ms: u64,
    /// When the oldest rows that are being collected came.
    since_ms: Option<u64>,
    /// Whether the task has emitted rows since it last ran out of work.
    has_backlog: bool,
    /// When the task last emitted rows, or the buffer timeout sent them.
    active_ms: Option<u64>,
    /// Whether the rows that are being collected came after a pause.
    is_sparse: bool,
    throttle: WatermarkThrottle,
    now_ms: u64,
    recipients: Recipients,
    /// The indexes of the edges of [`Recipients::Filled`].
    filled: Vec<usize>,
    /// Those of [`Recipients::Retracted`].
    retracted: Vec<usize>,
    /// Those of [`Recipients::Rewound`].
    rewound: Vec<usize>,
    /// Those that carry [`SnapshotMarker`]s.
    marked: Vec<usize>,
}

impl TaskOutput {
    /// Over the task's edges; rows wait at most `linger_ms` for a batch to fill.
    #[must_use]
    pub fn new(edges: Vec<OutEdge>, cell: Arc<TaskCell>, linger_ms: u64, demand: WatermarkDemand) -> Self {
        Self {
            edges,
            cell,
            linger_ms,
            since_ms: None,
            has_backlog: false,
            active_ms: None,
            is_sparse: false,
            throttle: WatermarkThrottle::new(demand),
            now_ms: 0,
            recipients: Recipients::All,
            filled: Vec::new(),
            retracted: Vec::new(),
            rewound: Vec::new(),
            marked: Vec::new(),
        }
    }

    /// Sets the indexes of the edges that get a backfill, and of those that get its retractions.
    pub fn set_backfill_edges(&mut self, filled: Vec<usize>, retracted: Vec<usize>) {
        (self.filled, self.retracted) = (filled, retracted);
    }

    /// Sets the indexes of the edges that get the retractions of a later state.
    pub fn set_rewound_edges(&mut self, rewound: Vec<usize>) {
        self.rewound = rewound;
    }

    /// Sets the indexes of the edges that carry [`SnapshotMarker`]s.
    pub fn set_marker_edges(&mut self, marked: Vec<usize>) {
        self.marked = marked;
    }

    /// Sends what waits, as far as credit allows, and what has lingered long enough. Returns whether it can take more rows.
    ///
    /// # Errors
    /// If a destination is gone.
    pub fn flush(&mut self, now_ms: u64) -> Result<bool, OperatorError> {
        self.now_ms = now_ms;
        self.edges.iter_mut().try_for_each(OutEdge::flush)?;
        if !self.has_room() {
            return Ok(false);
        }
        if self.throttle.is_overdue(now_ms) {
            self.send_held_watermark()?;
        }
        let timeouts = if self.has_backlog { BACKLOG_TIMEOUTS } else { 1 };
        let linger_ms = self.linger_ms.saturating_mul(timeouts);
        if self
            .since_ms
            .is_some_and(|since| now_ms.abs_diff(since) >= linger_ms)
        {
            self.since_ms = None;
            self.active_ms = Some(now_ms);
            self.edges.iter_mut().try_for_each(OutEdge::send_all)?;
        }
        Ok(self.has_room())
    }

    fn has_room(&self) -> bool {
        self.edges.iter().all(|edge| edge.blocked.is_empty())
    }

    /// Has every channel wait for its receiver's first grant with a single row.
    pub fn start_small(&self) {
        self.outlets()
            .for_each(|outlet| outlet.credit().grant(Grant::SMALLEST));
    }

    /// The highest [`Grant::backpressure`] of the receivers that rows wait for.
    #[must_use]
    pub fn backpressure(&self) -> Option<NonZeroU8> {
        let edges = self.edges.iter();
        let blocked = edges.flat_map(|edge| edge.blocked.iter().map(|position| &edge.outlets[*position]));
        blocked
            .filter_map(|outlet| outlet.credit().granted().backpressure)
            .max()
    }

    fn outlets(&self) -> impl Iterator<Item = &OutputChannel> {
        self.edges.iter().flat_map(|edge| &edge.outlets)
    }

    /// The task has run out of work. Returns the milliseconds until rows have lingered long enough; none if there are none.
    pub fn on_out_of_work(&mut self, now_ms: u64) -> Option<u64> {
        self.has_backlog = false;
        // Waiting would only wake the thread a second time for each row. With other receivers, it can save frames.
        if self.is_sparse && self.edges.iter().all(OutEdge::has_one_local_receiver) {
            self.since_ms = self.since_ms.map(|_| now_ms.saturating_sub(self.linger_ms));
        }
        self.since_ms
            .map(|since| self.linger_ms.saturating_sub(now_ms.abs_diff(since)))
    }

    fn broadcast(&mut self, signal: Signal) -> Result<(), OperatorError> {
        self.since_ms = None;
        self.edges.iter_mut().try_for_each(|edge| edge.broadcast(signal))
    }

    /// The next watermark is sent at once, even if it closes no window.
    pub fn expedite_watermark(&mut self) {
        self.throttle.expedite();
    }

    /// Receivers need the exact watermark at a barrier, which stores it, and once no other follows.
    fn send_held_watermark(&mut self) -> Result<(), OperatorError> {
        match self.throttle.take_held(self.now_ms) {
            Some(watermark_ms) => self.broadcast(Signal::Watermark(watermark_ms)),
            None => Ok(()),
        }
    }

    /// The task has become idle.
    ///
    /// # Errors
    /// If a destination is gone; so for the others.
    pub fn idle(&mut self) -> Result<(), OperatorError> {
        self.send_held_watermark()?;
        self.throttle.on_idle();
        self.broadcast(Signal::Idle)
    }

    /// Announces the rounds of the rows that follow.
    ///
    /// # Errors
    /// If a destination is gone.
    pub fn rounds(&mut self, rounds: Rounds) -> Result<(), OperatorError> {
        self.broadcast(Signal::Rounds(rounds))
    }

    /// See [`Signal::CaughtUp`].
    ///
    /// # Errors
    /// If a destination is gone.
    pub fn caught_up(&mut self) -> Result<(), OperatorError> {
        self.broadcast(Signal::CaughtUp)
    }

    /// Passes a source's marker on to the operators that keep its rows.
    ///
    /// # Errors
    /// If a destination is gone.
    pub fn marker(&mut self, marker: SnapshotMarker) -> Result<(), OperatorError> {
        for index in &self.marked {
            self.edges[*index].broadcast(Signal::Marker(marker))?;
        }
        Ok(())
    }

    /// A checkpoint's cut.
    ///
    /// # Errors
    /// If a destination is gone.
    pub fn barrier(&mut self, barrier: Barrier) -> Result<(), OperatorError> {
        let signal = Signal::Barrier(barrier);
        if inject::bug(bugs::BARRIER_OVERTAKES) {
            return self
                .edges
                .iter_mut()
                .try_for_each(|edge| edge.send_signal(signal));
        }
        self.send_held_watermark()?;
        self.broadcast(signal)
    }

    /// Nothing follows. See [`Signal::Exhausted`] for `is_exhausted`.
    ///
    /// # Errors
    /// If a destination is gone.
    pub fn end(&mut self, is_exhausted: bool) -> Result<(), OperatorError> {
        self.send_held_watermark()?;
        if is_exhausted {
            self.broadcast(Signal::Exhausted)?;
        }
        self.broadcast(Signal::End)
    }
}

impl Collector for TaskOutput {
    fn emit(&mut self, rows: RowBatch) -> Result<(), OperatorError> {
        let counters = &self.cell.counters;
        counters
            .records_out
            .fetch_add(rows.len() as u64, Ordering::Relaxed);
        counters
            .bytes_out
            .fetch_add(batch_bytes(&rows.batch) as u64, Ordering::Relaxed);
        self.has_backlog = true;
        let before_ms = self.active_ms.replace(self.now_ms);
        if self.since_ms.is_none() {
            let pause_ms = before_ms.map_or(0, |at_ms| self.now_ms.saturating_sub(at_ms));
            self.is_sparse = pause_ms > self.linger_ms.saturating_mul(SPARSE_TIMEOUTS);
        }
        let mut collecting = false;
        for (index, edge) in self.edges.iter_mut().enumerate() {
            let is_recipient = match self.recipients {
                Recipients::All => true,
                Recipients::Filled => self.filled.contains(&index),
                Recipients::Retracted => self.retracted.contains(&index),
                Recipients::Rewound => self.rewound.contains(&index),
            };
            if is_recipient {
                edge.push(&rows)?;
            }
            collecting |= edge.is_collecting();
        }
        self.since_ms = match (collecting, self.since_ms) {
            (false, _) => None,
            (true, since) => since.or(Some(self.now_ms)),
        };
        Ok(())
    }

    fn watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        self.cell
            .counters
            .watermark_ms
            .store(watermark_ms, Ordering::Relaxed);
        if watermark_ms == END_WATERMARK {
            self.send_held_watermark()?;
        }
        if self.throttle.offer(watermark_ms, self.now_ms) {
            self.broadcast(Signal::Watermark(watermark_ms))?;
        }
        Ok(())
    }

    fn address(&mut self, recipients: Recipients) {
        self.recipients = recipients;
    }
}

#[cfg(test)]
mod tests;
