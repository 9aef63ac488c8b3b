//! The output of a task: partitions rows, buffers them into batches for each receiver, and keeps the order of rows,
//! watermarks and barriers in each channel.

use super::partition::RowPartitioner;
use crate::exchange::RemoteOutput;
use crate::flow::cell::TaskCell;
use crate::flow::channel::{Credit, CreditReturn, Grant, Inbox, QueuedEvent};
use crate::flow::event::{Barrier, StreamEvent, batch_bytes};
use crate::flow::rounds::Rounds;
use crate::operators::{Collector, OperatorError, Recipients};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_common::inject::{self, bugs};
use holdfast_dataflow::resnapshot::SnapshotMarker;
use holdfast_dataflow::rows::RowBatch;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Where a channel leads.
pub enum ChannelTarget {
    /// To a task of this process.
    Local(Arc<Inbox>, Arc<Credit>),
    /// To another process.
    Remote(RemoteOutput),
}

/// The sending end of a channel.
pub struct OutputChannel {
    target: ChannelTarget,
    /// Events that wait for credit, in order.
    waiting: VecDeque<StreamEvent>,
    /// Whether batches have the kinds of their rows as a last column.
    is_packed: bool,
}

impl OutputChannel {
    /// Nothing sent yet.
    #[must_use]
    pub fn new(target: ChannelTarget) -> Self {
        Self {
            target,
            waiting: VecDeque::new(),
            is_packed: false,
        }
    }

    fn send(&mut self, event: StreamEvent) -> Result<(), OperatorError> {
        self.waiting.push_back(event);
        self.flush().map(|_| ())
    }

    /// Sends what credit allows; true if nothing waits any more.
    fn flush(&mut self) -> Result<bool, OperatorError> {
        while let Some(mut event) = self.waiting.pop_front() {
            let mut charge = 0;
            if let StreamEvent::Data(batch) = &mut event {
                let grant = self.credit().granted();
                let rows = self.first_rows(batch, grant.batch_rows());
                let rest_rows = batch.num_rows() - rows;
                let part = (rest_rows > 0).then(|| batch.slice(0, rows));
                let bytes = batch_bytes(part.as_ref().unwrap_or(batch));
                charge = grant.charge(rows, bytes + COLUMN_BYTES * (1 + batch.num_columns()));
                if !self.credit().take(charge) {
                    self.waiting.push_front(event);
                    return Ok(false);
                }
                if let Some(part) = part {
                    self.waiting
                        .push_front(StreamEvent::Data(batch.slice(rows, rest_rows)));
                    *batch = part;
                }
            }
            match &mut self.target {
                ChannelTarget::Local(inbox, _) => {
                    if !inbox.push(QueuedEvent::Event(event), charge) {
                        return Err(OperatorError::internal(
                            "a channel received more rows than its credit allows".to_owned(),
                        ));
                    }
                }
                ChannelTarget::Remote(outlet) => {
                    outlet.send(event, charge).map_err(OperatorError::exchange)?
                }
            }
        }
        Ok(true)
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

/// What a column costs beside its rows, in memory and on the way: a slow stream sends batches of one row, and the credit is to
/// bound those, too.
const COLUMN_BYTES: usize = 256;

/// One edge out of the task.
pub struct OutEdge {
    partitioner: RowPartitioner,
    outlets: Vec<OutputChannel>,
    /// The schema in which changes travel, if it carries any.
    packed: Option<SchemaRef>,
}

impl OutEdge {
    /// `outlets` in the order of the destinations that the partitioner names.
    #[must_use]
    pub fn new(
        partitioner: RowPartitioner,
        mut outlets: Vec<OutputChannel>,
        packed: Option<SchemaRef>,
    ) -> Self {
        outlets
            .iter_mut()
            .for_each(|outlet| outlet.is_packed = packed.is_some());
        Self {
            partitioner,
            outlets,
            packed,
        }
    }

    fn push(&mut self, rows: &RowBatch) -> Result<(), OperatorError> {
        let batch = match (&self.packed, &rows.kinds) {
            (Some(packed), _) => rows.pack(packed)?,
            (None, None) => rows.batch.clone(),
            (None, Some(_)) => {
                return Err(OperatorError::internal(
                    "a retraction reached an append-only edge".to_owned(),
                ));
            }
        };
        self.partitioner.push(batch)?;
        if self.partitioner.open_rows() >= self.open_rows_max() {
            self.partitioner.close()?;
        }
        self.send_full()
    }

    /// The rows that may wait for company: a granted batch for each destination. All may be for the slowest one.
    fn open_rows_max(&self) -> usize {
        let grants = self.outlets.iter().map(|outlet| outlet.credit().granted());
        let all = grants
            .clone()
            .map(Grant::batch_rows)
            .fold(0, usize::saturating_add);
        let slow = grants
            .filter(|grant| grant.is_backpressured)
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
        match self.outlets.get_mut(to) {
            Some(outlet) => outlet.send(StreamEvent::Data(batch)),
            None => Err(OperatorError::internal(format!(
                "an edge has no destination {to}"
            ))),
        }
    }

    fn send_all(&mut self) -> Result<(), OperatorError> {
        self.partitioner.close()?;
        self.send_full()
    }

    fn broadcast(&mut self, event: &StreamEvent) -> Result<(), OperatorError> {
        self.send_all()?;
        self.outlets.iter_mut().try_for_each(|o| o.send(event.clone()))
    }
}

/// All edges out of a task.
pub struct TaskOutput {
    edges: Vec<OutEdge>,
    cell: Arc<TaskCell>,
    linger_ms: u64,
    /// When the oldest rows that are being collected came.
    since_ms: Option<u64>,
    now_ms: u64,
    recipients: Recipients,
    /// The indexes of the edges of [`Recipients::Filled`].
    filled: Vec<usize>,
    /// Those of [`Recipients::Retracted`].
    retracted: Vec<usize>,
    /// Those that carry [`SnapshotMarker`]s.
    marked: Vec<usize>,
}

impl TaskOutput {
    /// Over the task's edges; rows wait at most `linger_ms` for a batch to fill.
    #[must_use]
    pub fn new(edges: Vec<OutEdge>, cell: Arc<TaskCell>, linger_ms: u64) -> Self {
        Self {
            edges,
            cell,
            linger_ms,
            since_ms: None,
            now_ms: 0,
            recipients: Recipients::All,
            filled: Vec::new(),
            retracted: Vec::new(),
            marked: Vec::new(),
        }
    }

    /// Sets the indexes of the edges that get a backfill, and of those that get its retractions.
    pub fn set_backfill_edges(&mut self, filled: Vec<usize>, retracted: Vec<usize>) {
        (self.filled, self.retracted) = (filled, retracted);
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
        let mut room = true;
        for edge in &mut self.edges {
            for outlet in &mut edge.outlets {
                room &= outlet.flush()?;
            }
        }
        if room
            && self
                .since_ms
                .is_some_and(|since| now_ms.abs_diff(since) >= self.linger_ms)
        {
            self.since_ms = None;
            for edge in &mut self.edges {
                edge.send_all()?;
                room &= edge.outlets.iter().all(|o| o.waiting.is_empty());
            }
        }
        Ok(room)
    }

    /// Has every channel wait for its receiver's first grant with a single row.
    pub fn start_small(&self) {
        self.outlets()
            .for_each(|outlet| outlet.credit().grant(Grant::SMALLEST));
    }

    /// Whether the task ends in a sink.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.edges.is_empty()
    }

    /// Whether rows wait for a receiver that has backpressure.
    #[must_use]
    pub fn is_backpressured(&self) -> bool {
        self.outlets()
            .any(|outlet| !outlet.waiting.is_empty() && outlet.credit().granted().is_backpressured)
    }

    fn outlets(&self) -> impl Iterator<Item = &OutputChannel> {
        self.edges.iter().flat_map(|edge| &edge.outlets)
    }

    /// Milliseconds until rows have lingered long enough; none if there are none.
    #[must_use]
    pub fn linger_left_ms(&self, now_ms: u64) -> Option<u64> {
        self.since_ms
            .map(|since| self.linger_ms.saturating_sub(now_ms.abs_diff(since)))
    }

    fn broadcast(&mut self, event: &StreamEvent) -> Result<(), OperatorError> {
        self.since_ms = None;
        self.edges.iter_mut().try_for_each(|e| e.broadcast(event))
    }

    /// The task has become idle.
    ///
    /// # Errors
    /// If a destination is gone; so for the others.
    pub fn idle(&mut self) -> Result<(), OperatorError> {
        self.broadcast(&StreamEvent::Idle)
    }

    /// Announces the rounds of the rows that follow.
    ///
    /// # Errors
    /// If a destination is gone.
    pub fn rounds(&mut self, rounds: Rounds) -> Result<(), OperatorError> {
        self.broadcast(&StreamEvent::Rounds(rounds))
    }

    /// Passes a source's marker on to the operators that keep its rows.
    ///
    /// # Errors
    /// If a destination is gone.
    pub fn marker(&mut self, marker: SnapshotMarker) -> Result<(), OperatorError> {
        for index in &self.marked {
            self.edges[*index].broadcast(&StreamEvent::Marker(marker))?;
        }
        Ok(())
    }

    /// A checkpoint's cut.
    ///
    /// # Errors
    /// If a destination is gone.
    pub fn barrier(&mut self, barrier: Barrier) -> Result<(), OperatorError> {
        let event = StreamEvent::Barrier(barrier);
        if inject::bug(bugs::BARRIER_OVERTAKES) {
            let mut outlets = self.edges.iter_mut().flat_map(|e| &mut e.outlets);
            return outlets.try_for_each(|o| o.send(event.clone()));
        }
        self.broadcast(&event)
    }

    /// Nothing follows.
    ///
    /// # Errors
    /// If a destination is gone.
    pub fn end(&mut self) -> Result<(), OperatorError> {
        self.broadcast(&StreamEvent::End)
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
        let mut collecting = false;
        for (index, edge) in self.edges.iter_mut().enumerate() {
            let is_recipient = match self.recipients {
                Recipients::All => true,
                Recipients::Filled => self.filled.contains(&index),
                Recipients::Retracted => self.retracted.contains(&index),
            };
            if is_recipient {
                edge.push(&rows)?;
            }
            collecting |= edge.partitioner.is_collecting();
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
        self.broadcast(&StreamEvent::Watermark(watermark_ms))
    }

    fn address(&mut self, recipients: Recipients) {
        self.recipients = recipients;
    }
}

#[cfg(test)]
mod tests;
