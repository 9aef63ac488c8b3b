//! The loop of the task: writes the flushes in order, retries, waits while the sink is blocked, and passes the barriers.

use super::BufferFill;
use super::sizing::FlushSizing;
use holdfast_common::backoff::Backoff;
use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind, SinkContext};
use holdfast_dataflow::rejection::{BLOCKED_RETRY_INTERVAL, Rejected, RejectionAction};
use holdfast_runtime::outages::OutageReport;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep, timeout_at};

/// A subtask's connection, with the rows from buffers of type `B` that are not written yet. Any error fails the attempt.
pub trait Flusher<B> {
    /// Appends to the pending rows.
    fn accept(&mut self, buffer: B);

    /// Whether [`Self::write`] has nothing to do.
    fn is_idle(&self) -> bool;

    /// Tries once to write the first pending rows. Those that can never be written go to [`reject`].
    fn write(
        &mut self,
        rows_max: usize,
        queue: &mut FlushQueue<B>,
    ) -> impl Future<Output = Result<WriteReport, ConnectorError>>;

    /// Called before a failed write is repeated. The remedy may be one that only new connections see.
    fn disconnect(&mut self);

    /// The rows so far were the last of the attempt's replay ([`SinkContext::is_replaying`]).
    fn end_replay(&mut self) {}

    /// Called before a barrier passes an idle flusher. Fails if the server may have lost rows that it has acknowledged. An error
    /// of [`ConnectorErrorKind::Replaying`] only declines the checkpoint.
    fn confirm(&mut self) -> impl Future<Output = Result<(), ConnectorError>> {
        async { Ok(()) }
    }
}

/// What came of [`Flusher::write`].
#[derive(Debug, Default)]
pub struct WriteReport {
    /// Rows that are no longer pending.
    pub settled: usize,
    /// Those of them that were never sent, because a later change replaced them.
    pub merged: u64,
    /// Why other rows must be sent again.
    pub obstacle: Option<WriteObstacle>,
}

/// Why a write is repeated.
#[derive(Debug)]
pub enum WriteObstacle {
    /// The flusher has changed something, so the next write follows at once.
    Handled,
    /// The server is busy or unreachable, for this reason.
    Unavailable(String, SinkRetries),
    /// [`reject`] has blocked the sink.
    Blocked,
}

impl From<WriteObstacle> for WriteReport {
    fn from(obstacle: WriteObstacle) -> Self {
        Self {
            obstacle: Some(obstacle),
            ..Self::default()
        }
    }
}

/// How an unavailable server is retried.
#[derive(Debug, Clone, Copy)]
pub struct SinkRetries {
    pub backoff: Backoff,
    /// Retries in a row that settle no row.
    pub retries_max: u32,
    /// The option that sets `retries_max`.
    pub option: &'static str,
    /// What has failed after the last retry, such as `a bulk request`.
    pub action: &'static str,
    /// The warning that counts the retries.
    pub warning: &'static str,
}

pub(super) struct QueuedFlush<B> {
    pub buffer: B,
    pub fill: BufferFill,
    pub barrier: Option<QueuedBarrier>,
    /// See [`Flusher::end_replay`].
    pub ends_replay: bool,
}

pub(super) struct QueuedBarrier {
    pub rows_before: u64,
    /// Answered when those rows are written or dead-lettered, or with the reason to decline the checkpoint.
    pub passed: Sender<Result<(), ConnectorError>>,
}

/// What the task reports to the slot.
#[derive(Default)]
pub(super) struct FlushProgress {
    /// Flushes that were sent and are not finished.
    pub in_flight: AtomicUsize,
    /// About the memory of their buffers.
    pub in_flight_bytes: AtomicUsize,
    pub failure: OnceLock<ConnectorError>,
    /// The rows of a flush, if they are bounded by time.
    sizing: Mutex<Option<FlushSizing>>,
    /// See [`FlushQueue::store_state`].
    pub state: OnceLock<Box<dyn Fn() -> Vec<u8> + Send + Sync>>,
}

impl FlushProgress {
    pub(super) fn sizing(&self) -> MutexGuard<'_, Option<FlushSizing>> {
        self.sizing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The flushes and barriers of one subtask.
pub struct FlushQueue<B> {
    /// As messages name it.
    table: String,
    context: SinkContext,
    flushes: UnboundedReceiver<QueuedFlush<B>>,
    barriers: VecDeque<QueuedBarrier>,
    /// About the memory of the flush that is being written.
    current_bytes: usize,
    progress: Arc<FlushProgress>,
}

impl<B> FlushQueue<B> {
    pub(super) fn new(
        table: String,
        context: SinkContext,
        flushes: UnboundedReceiver<QueuedFlush<B>>,
        progress: Arc<FlushProgress>,
    ) -> Self {
        Self {
            table,
            context,
            flushes,
            barriers: VecDeque::new(),
            current_bytes: 0,
            progress,
        }
    }

    /// Has checkpoints store what `encode` returns once their barrier has passed. Call it once, before [`Self::serve`].
    pub fn store_state(&self, encode: impl Fn() -> Vec<u8> + Send + Sync + 'static) {
        self.progress.state.get_or_init(|| Box::new(encode));
    }

    /// Runs until the writer is dropped or the attempt has to fail.
    pub async fn serve(&mut self, mut flusher: impl Flusher<B>) -> Result<(), ConnectorError> {
        // A flusher may check its table before the first row.
        self.drain(&mut flusher).await?;
        while let Some(flush) = self.flushes.recv().await {
            self.barriers.extend(flush.barrier);
            self.current_bytes = flush.fill.bytes;
            if let Some(sizing) = self.progress.sizing().as_mut() {
                sizing.on_flush(flush.fill.rows, Instant::now());
            }
            flusher.accept(flush.buffer);
            if flush.ends_replay {
                flusher.end_replay();
            }
            self.drain(&mut flusher).await?;
            if !self.barriers.is_empty()
                && let Err(error) = flusher.confirm().await
            {
                if error.kind != ConnectorErrorKind::Replaying {
                    return Err(error);
                }
                for barrier in self.barriers.drain(..) {
                    let _ = barrier.passed.send(Err(error.clone()));
                }
            }
            self.finish_flush();
            self.pass_barriers(u64::MAX);
        }
        Ok(())
    }

    async fn drain(&mut self, flusher: &mut impl Flusher<B>) -> Result<(), ConnectorError> {
        let mut retries = 0;
        let outage = OutageReport::of_first_try();
        while !flusher.is_idle() {
            let is_probe = (self.progress.sizing().as_ref()).is_some_and(FlushSizing::wants_probe);
            let began = Instant::now();
            let report = flusher.write(if is_probe { 1 } else { usize::MAX }, self).await?;
            if report.settled > 0 {
                retries = 0;
            }
            if report.settled > 0 || !matches!(report.obstacle, Some(WriteObstacle::Unavailable(..))) {
                outage.succeeded();
            }
            match report.obstacle {
                None => {
                    resume(&self.context);
                    if let Some(sizing) = self.progress.sizing().as_mut() {
                        sizing.on_write(&report, is_probe, began.elapsed());
                    }
                    continue;
                }
                Some(WriteObstacle::Handled) => continue,
                Some(WriteObstacle::Blocked) => sleep(BLOCKED_RETRY_INTERVAL).await,
                Some(WriteObstacle::Unavailable(reason, policy)) => {
                    resume(&self.context);
                    outage.failed(&self.table, &reason);
                    sleep(self.retry_delay(&reason, &policy, retries)?).await;
                    retries += 1;
                }
            }
            flusher.disconnect();
        }
        Ok(())
    }

    fn retry_delay(
        &self,
        reason: &str,
        policy: &SinkRetries,
        retries: u32,
    ) -> Result<Duration, ConnectorError> {
        let Self { table, context, .. } = self;
        if retries >= policy.retries_max {
            return Err(ConnectorError::io(format!(
                "{table}: {} failed after {retries} retries: {reason}; check the server, or raise '{}'",
                policy.action, policy.option
            )));
        }
        let example = || format!("{table}: {reason}");
        context.warnings.report(policy.warning, 1, example);
        Ok(policy.backoff.delay(retries))
    }

    fn finish_flush(&mut self) {
        if let Some(sizing) = self.progress.sizing().as_mut() {
            sizing.on_flushed();
        }
        let bytes = std::mem::take(&mut self.current_bytes);
        self.progress.in_flight_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.progress.in_flight.fetch_sub(1, Ordering::SeqCst);
        self.context.wake.wake();
    }

    /// For a flusher whose pending rows need later ones: the next buffer, which becomes part of the current flush. It must
    /// not wait for the end of a replay, of which it would not be told.
    pub async fn read_ahead(&mut self, deadline: Instant) -> Option<B> {
        // The slot does not flush while the server is busy.
        self.finish_flush();
        let Ok(Some(flush)) = timeout_at(deadline, self.flushes.recv()).await else {
            self.progress.in_flight.fetch_add(1, Ordering::SeqCst);
            return None;
        };
        self.barriers.extend(flush.barrier);
        self.current_bytes = flush.fill.bytes;
        Some(flush.buffer)
    }

    /// The writer's first `rows` are settled. A flusher that reads ahead reports this, so that no barrier waits for later rows.
    pub fn pass_barriers(&mut self, rows: u64) {
        while let Some(barrier) = self.barriers.pop_front_if(|barrier| barrier.rows_before <= rows) {
            // The receiver is gone if the checkpoint was aborted.
            let _ = barrier.passed.send(Ok(()));
        }
    }
}

/// Returns whether the sink is blocked on the record, which is otherwise dead-lettered. Fails if the job allows neither.
pub fn reject(context: &SinkContext, record: Rejected) -> Result<bool, ConnectorError> {
    let reason = record.reason.clone();
    let action = context.rejections.reject(record);
    context.wake.wake();
    match action {
        RejectionAction::Fail => Err(ConnectorError::data(reason)),
        RejectionAction::DeadLettered => Ok(false),
        RejectionAction::Block => Ok(true),
    }
}

/// Reports that the sink is not blocked.
pub fn resume(context: &SinkContext) {
    if context.rejections.blocked_on().is_some() {
        context.rejections.resume();
        context.wake.wake();
    }
}
