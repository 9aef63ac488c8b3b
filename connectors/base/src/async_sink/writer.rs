//! The side of the slot thread: buffers rows, decides when they are flushed, and applies backpressure. It never waits.

use super::queue::{FlushProgress, FlushQueue, QueuedBarrier, QueuedFlush};
use super::sizing::FlushSizing;
use super::{AsyncTable, BufferFill};
use crate::lease::while_leased;
use arrow::record_batch::RecordBatch;
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{
    ConnectorError, PrepareJob, Readiness, RowKind, SinkContext, SinkState, SinkWriter,
};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// Held rows are released after the sink has accepted input for one to two times as long.
const RELEASE_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct AsyncWriter<T: AsyncTable> {
    table: Arc<T>,
    context: SinkContext,
    buffer: T::Buffer,
    waiting_since_ms: Option<u64>,
    /// See [`SinkWriter::flush_soon`].
    wants_flush: bool,
    holding_since_ms: Option<u64>,
    /// How many rows it was given.
    rows: u64,
    /// `poll` bounds it.
    flushes: mpsc::UnboundedSender<QueuedFlush<T::Buffer>>,
    progress: Arc<FlushProgress>,
    _task: AbortOnDropHandle<()>,
}

fn failure<T: AsyncTable>(table: &T, progress: &FlushProgress) -> ConnectorError {
    let ended = || ConnectorError::io(format!("{table}: {}", T::TASK_ENDED));
    progress.failure.get().cloned().unwrap_or_else(ended)
}

impl<T: AsyncTable> AsyncWriter<T> {
    pub(super) fn start(table: Arc<T>, context: SinkContext) -> Self {
        let progress = Arc::new(FlushProgress::default());
        let lease = match table.needs_confirmed_lease() {
            true => context.lease.clone().while_confirmed(),
            false => context.lease.clone(),
        };
        let (flushes, waiting) = mpsc::unbounded_channel();
        let mut queue = FlushQueue::new(table.to_string(), context.clone(), waiting, progress.clone());
        Self {
            table: table.clone(),
            context: context.clone(),
            buffer: table.buffer(),
            waiting_since_ms: None,
            wants_flush: false,
            holding_since_ms: None,
            rows: 0,
            flushes,
            progress: progress.clone(),
            _task: holdfast_runtime::io_pool::spawn_owned(move || async move {
                // The failure is set before the queue drops its barriers, whose receivers then read it.
                let run = table.run(&context, &mut queue);
                if let Err(error) = while_leased(lease, run).await {
                    progress.failure.get_or_init(|| error);
                    context.wake.wake();
                }
            }),
        }
    }

    fn flush(&mut self, barrier: Option<QueuedBarrier>, ends_replay: bool) -> Result<(), ConnectorError> {
        let buffer = self.table.take(&mut self.buffer);
        self.waiting_since_ms = None;
        self.wants_flush = false;
        self.progress.in_flight.fetch_add(1, Ordering::SeqCst);
        let fill = T::fill(&buffer);
        self.progress
            .in_flight_bytes
            .fetch_add(fill.bytes, Ordering::Relaxed);
        let sent = self.flushes.send(QueuedFlush {
            buffer,
            fill,
            barrier,
            ends_replay,
        });
        sent.map_err(|_| failure(&*self.table, &self.progress))
    }

    /// Returns when to call it again.
    fn release_held(&mut self, now_ms: u64) -> Option<Duration> {
        let waited = |since_ms: u64| Duration::from_millis(now_ms.abs_diff(since_ms));
        let is_due = |since_ms: &mut u64| waited(*since_ms) >= RELEASE_INTERVAL;
        if self.holding_since_ms.take_if(is_due).is_some() {
            self.table.release(&mut self.buffer, false);
        }
        let since_ms = self.holding_since_ms.unwrap_or(now_ms);
        self.holding_since_ms = T::holds_rows(&self.buffer).then_some(since_ms);
        self.holding_since_ms
            .map(|since_ms| RELEASE_INTERVAL.saturating_sub(waited(since_ms)))
    }

    fn flush_if_due(&mut self, now_ms: u64) -> Result<Readiness, ConnectorError> {
        if self.progress.failure.get().is_some() || self.flushes.is_closed() {
            return Err(failure(&*self.table, &self.progress));
        }
        let BufferFill { rows, bytes } = T::fill(&self.buffer);
        if rows == 0 {
            return Ok(Readiness::Ready(None));
        }
        let policy = self.table.flush_policy();
        // A clock that was set back flushes early, never late.
        let waited = Duration::from_millis(now_ms.abs_diff(*self.waiting_since_ms.get_or_insert(now_ms)));
        let left = policy.interval.map(|interval| interval.saturating_sub(waited));
        let limit = (self.progress.sizing().as_ref()).map(|sizing| sizing.rows_max(Instant::now()));
        let is_full = rows >= limit.unwrap_or(policy.rows_max) || bytes >= policy.bytes_max;
        let is_due = is_full || self.wants_flush || rows >= policy.rows || left == Some(Duration::ZERO);
        let in_flight = self.progress.in_flight.load(Ordering::SeqCst);
        match in_flight.checked_sub(policy.flushes_max) {
            None if is_due => self.flush(None, false).map(|()| Readiness::Ready(None)),
            None => Ok(Readiness::Ready(left)),
            // While the server works the next flush grows, so a slow server gets fewer requests.
            Some(0) if !is_full => Ok(Readiness::Ready(None)),
            Some(_) => Ok(Readiness::Full),
        }
    }
}

impl<T: AsyncTable> SinkWriter for AsyncWriter<T> {
    fn debloat(&mut self, target: Duration) {
        *self.progress.sizing() = Some(FlushSizing::new(target, &self.table.flush_policy()));
    }

    fn poll(&mut self, now_ms: u64) -> Result<Readiness, ConnectorError> {
        let release_due = self.release_held(now_ms);
        match self.flush_if_due(now_ms)? {
            Readiness::Ready(flush_due) => {
                Ok(Readiness::Ready(flush_due.into_iter().chain(release_due).min()))
            }
            Readiness::Full | Readiness::Throttled(_) => {
                // The rows that the held ones wait for cannot arrive meanwhile.
                self.holding_since_ms = None;
                Ok(Readiness::Full)
            }
        }
    }

    fn flush_soon(&mut self) {
        self.wants_flush = T::fill(&self.buffer).rows > 0;
    }

    fn is_writing(&self) -> bool {
        T::fill(&self.buffer).rows > 0 || self.progress.in_flight.load(Ordering::SeqCst) > 0
    }

    fn memory_bytes(&self) -> usize {
        T::fill(&self.buffer).bytes + self.progress.in_flight_bytes.load(Ordering::Relaxed)
    }

    fn end_replay(&mut self) -> Result<(), ConnectorError> {
        self.flush(None, true)
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.write_changelog(rows, &[])
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        self.table
            .encode(&mut self.buffer, rows, kinds, self.rows, &self.context)?;
        self.rows += rows.num_rows() as u64;
        Ok(())
    }

    fn state(&self) -> Option<SinkState> {
        let progress = self.progress.clone();
        Some(Box::new(move || {
            progress.state.get().map(|encode| encode()).unwrap_or_default()
        }))
    }

    fn prepare(&mut self, _: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        let (passed, waiting) = std::sync::mpsc::channel();
        let rows_before = self.rows;
        self.table.release(&mut self.buffer, true);
        self.flush(Some(QueuedBarrier { rows_before, passed }), false)?;
        let table = self.table.clone();
        let progress = self.progress.clone();
        // The wait ends with the attempt at the latest: a task that ends drops the barrier.
        Ok(Box::new(move || {
            waiting.recv().map_err(|_| failure(&*table, &progress))??;
            Ok(Vec::new())
        }))
    }
}
