//! The task that writes a subtask's flushes to the database, in order, and deals with the rows that the database rejects.

use super::json;
use super::table::JdbcTable;
use holdfast_base::buffer_limit::BufferLimit;
use holdfast_dataflow::connector::{ConnectorError, SinkContext, Wake};
use holdfast_dataflow::rejection::{BLOCKED_RETRY_INTERVAL, RecordOrigin, Rejected, RejectionAction};
use holdfast_sql_client::{ChangeBuffer, Error, Reporter, TableWarning, TableWriter, WriterFence};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep, timeout_at};

/// How long a change that conflicts with other rows waits for the changes that may complete or replace it: twice the default
/// flush interval.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);
/// It waits only while the pending rows take less memory than this.
const PENDING_BYTES_MAX: usize = 32 << 20;
/// A flush may take this many times its target if it merges one change in [`MERGED_ONE_IN`]: a longer one merges more.
const MERGING_STRETCH: u32 = 4;
const MERGED_ONE_IN: u64 = 20;
const ROW_REMEDY: &str = "correct or filter out the row in the query, or change the database's table";

pub(super) enum JdbcFlushRequest {
    Rows(ChangeBuffer),
    /// Answered when all rows before it are committed or dead-lettered.
    Barrier(Sender<()>),
}

/// What the task reports to the slot.
pub(super) struct FlushProgress {
    /// Flushes that were sent and are not finished.
    pub in_flight: AtomicUsize,
    pub failure: OnceLock<ConnectorError>,
    pub wake: Wake,
    /// The rows of a flush, if they are bounded by time.
    pub limit: Mutex<Option<BufferLimit>>,
}

impl FlushProgress {
    pub(super) fn failure(&self, table: &JdbcTable) -> ConnectorError {
        self.failure.get().cloned().unwrap_or_else(|| table.ended())
    }

    pub(super) fn limit(&self) -> MutexGuard<'_, Option<BufferLimit>> {
        self.limit.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn finish_flush(&self) {
        self.in_flight.fetch_sub(1, Ordering::SeqCst);
        self.wake.wake();
    }
}

struct WarningReporter<'a> {
    table: &'a JdbcTable,
    context: &'a SinkContext,
}

impl Reporter for WarningReporter<'_> {
    fn warn(&self, warning: &TableWarning) {
        // All subtasks see the same table, and their warnings are added up.
        if self.context.subtask == 0 {
            tracing::warn!(table = %self.table, example = warning.example, "{}", warning.what);
            self.count(warning, 1);
        }
    }

    fn count(&self, warning: &TableWarning, rows: u64) {
        let example = || format!("{}: {}", self.table, warning.example);
        self.context.warnings.report(warning.what, rows, example);
    }
}

/// Runs until the writer is dropped or the attempt has to fail, which it reports in `progress`.
pub(super) async fn run(
    table: &JdbcTable,
    fence: WriterFence,
    retries_max: u32,
    context: &SinkContext,
    flushes: &mut UnboundedReceiver<JdbcFlushRequest>,
    progress: &FlushProgress,
) {
    let reporter = WarningReporter { table, context };
    let mut flusher = JdbcFlusher {
        table,
        context,
        flushes,
        progress,
        writer: TableWriter::new(&table.remote, fence, context.parallelism, retries_max, &reporter),
        pending: ChangeBuffer::new(table.remote.columns.len()),
        next: 0,
        first_ordinal: 0,
        barriers: VecDeque::new(),
        blocked_at: None,
        wait: None,
    };
    // The failure is set before the barriers are dropped, whose receivers then read it.
    if let Err(error) = flusher.write_all().await {
        progress.failure.get_or_init(|| error);
        progress.wake.wake();
    }
}

struct JdbcFlusher<'a> {
    table: &'a JdbcTable,
    context: &'a SinkContext,
    flushes: &'a mut UnboundedReceiver<JdbcFlushRequest>,
    progress: &'a FlushProgress,
    writer: TableWriter<'a>,
    pending: ChangeBuffer,
    /// The index in `pending` of the first row that is neither committed nor dead-lettered.
    next: usize,
    /// How many rows the sink was given before those of `pending`.
    first_ordinal: u64,
    /// Each with the number of rows before it.
    barriers: VecDeque<(u64, Sender<()>)>,
    /// The ordinal of the row on which the sink is blocked.
    blocked_at: Option<u64>,
    wait: Option<SuccessorWait>,
}

/// One wait for later changes. It counts for all rows that were pending when it began, so that many rejected rows do not
/// each wait again.
#[derive(Clone, Copy)]
struct SuccessorWait {
    /// The time that writing takes does not count.
    left: Duration,
    ordinals_end: u64,
}

impl JdbcFlusher<'_> {
    async fn write_all(&mut self) -> Result<(), ConnectorError> {
        while let Err(error) = self.writer.open().await {
            self.reject(&error, RecordOrigin::Table).await?;
        }
        self.resume();
        while let Some(flush) = self.flushes.recv().await {
            self.accept(flush);
            self.write_pending().await?;
            self.progress.finish_flush();
        }
        Ok(())
    }

    fn ordinal(&self) -> u64 {
        self.first_ordinal + self.next as u64
    }

    fn remaining(&self) -> usize {
        self.pending.rows.count() - self.next
    }

    fn is_full(&self) -> bool {
        let row_bytes = self.pending.rows.bytes() / self.pending.rows.count().max(1);
        row_bytes * self.remaining() >= PENDING_BYTES_MAX
    }

    fn accept(&mut self, flush: JdbcFlushRequest) {
        let mut changes = match flush {
            JdbcFlushRequest::Rows(changes) => changes,
            JdbcFlushRequest::Barrier(passed) => {
                return self
                    .barriers
                    .push_back((self.ordinal() + self.remaining() as u64, passed));
            }
        };
        if self.remaining() > self.next {
            return self.pending.extend(&changes, 0);
        }
        if self.remaining() > 0 {
            let mut joined = ChangeBuffer::new(self.table.remote.columns.len());
            joined.extend(&self.pending, self.next);
            joined.extend(&changes, 0);
            changes = joined;
        }
        self.first_ordinal = self.ordinal();
        self.next = 0;
        self.pending = changes;
    }

    async fn write_pending(&mut self) -> Result<(), ConnectorError> {
        loop {
            let Err(error) = self.write_some().await else {
                return Ok(());
            };
            if error.kind.depends_on_other_rows()
                && (self.skip_superseded(&error) || self.wait_for_successors().await)
            {
                continue;
            }
            let origin = match error.kind.is_of_row() {
                true => RecordOrigin::Row(self.ordinal()),
                false => RecordOrigin::Table,
            };
            self.reject(&error, origin).await?;
        }
    }

    /// Writes as far as the database accepts rows, and fits the size of flushes to the time that it takes.
    async fn write_timed(&mut self) -> Result<(), Error> {
        let wants_probe = self
            .progress
            .limit()
            .as_ref()
            .is_some_and(BufferLimit::wants_probe);
        if wants_probe && self.remaining() > 0 {
            let (began, end) = (Instant::now(), self.next + 1);
            self.writer
                .write_until(&self.pending, &mut self.next, end)
                .await?;
            if let Some(limit) = &mut *self.progress.limit() {
                limit.on_probe(began.elapsed());
            }
        }
        let (began, rows) = (Instant::now(), self.remaining());
        let merged_before = self.writer.merged_changes();
        self.writer.write(&self.pending, &mut self.next).await?;
        let merges = (self.writer.merged_changes() - merged_before) * MERGED_ONE_IN >= rows as u64;
        if let Some(limit) = self.progress.limit().as_mut().filter(|_| rows > 0) {
            limit.on_write(rows, began.elapsed() / if merges { MERGING_STRETCH } else { 1 });
        }
        Ok(())
    }

    /// Writes as far as the database accepts rows, and reports the progress.
    async fn write_some(&mut self) -> Result<(), Error> {
        let written = self.write_timed().await;
        let ordinal = self.ordinal();
        if self.blocked_at.is_some_and(|blocked_at| blocked_at < ordinal) {
            self.resume();
        }
        while self.barriers.front().is_some_and(|(rows, _)| *rows <= ordinal) {
            if let Some((_, passed)) = self.barriers.pop_front() {
                // The receiver is gone if the checkpoint was aborted.
                let _ = passed.send(());
            }
        }
        written
    }

    /// After a restart the table is ahead of the changes, so an old value can conflict with a newer row of another key. Its
    /// own key then has a later change, which gives the right result without it.
    fn skip_superseded(&mut self, error: &Error) -> bool {
        let key = &self.table.remote.key;
        let is_superseded = !key.is_empty() && self.pending.is_superseded(self.next, key);
        if is_superseded {
            let what =
                "changes skipped because they conflict with another row and a later change replaces them";
            self.context
                .warnings
                .report(what, 1, || self.table.failed(error).to_string());
            self.next += 1;
        }
        is_superseded
    }

    /// A flush may end before the change that completes or replaces a refused one, and another subtask may be about to write
    /// the row that it needs. Returns whether it has waited, so that another try may succeed.
    async fn wait_for_successors(&mut self) -> bool {
        let before = self.remaining();
        let ordinal = self.ordinal();
        let current = self.wait.filter(|wait| ordinal < wait.ordinals_end);
        let mut wait = current.unwrap_or(SuccessorWait {
            left: SUCCESSOR_TIMEOUT,
            ordinals_end: ordinal + before as u64,
        });
        if self.is_full() || wait.left.is_zero() {
            return false;
        }
        let deadline = Instant::now() + wait.left;
        // The slot flushes only while nothing is in flight.
        self.progress.finish_flush();
        // Each try goes through the pending rows, so there is one for each doubling.
        while self.remaining() < 2 * before
            && !self.is_full()
            && let Ok(Some(flush)) = timeout_at(deadline, self.flushes.recv()).await
        {
            self.accept(flush);
            self.progress.finish_flush();
        }
        self.progress.in_flight.fetch_add(1, Ordering::SeqCst);
        wait.left = deadline.saturating_duration_since(Instant::now());
        self.wait = Some(wait);
        true
    }

    fn resume(&mut self) {
        if self.blocked_at.take().is_some() {
            self.context.rejections.resume();
            self.progress.wake.wake();
        }
    }

    /// Returns when writing may continue: after the dead-lettered row, or with another try of the held one.
    async fn reject(&mut self, error: &Error, origin: RecordOrigin) -> Result<(), ConnectorError> {
        let failure = self.table.failed(error);
        if !error.kind.is_permanent() {
            return Err(failure);
        }
        let row =
            (origin != RecordOrigin::Table).then(|| json::row(self.table, &self.pending.rows, self.next));
        let reason = match origin {
            RecordOrigin::Table => failure.to_string(),
            _ if self.pending.deletes[self.next] => {
                format!("{}: cannot delete the row: {error}; {ROW_REMEDY}", self.table)
            }
            _ => format!("{failure}; {ROW_REMEDY}"),
        };
        let verdict = self.context.rejections.reject(Rejected {
            reason: reason.clone(),
            origin,
            key: None,
            value: row.map(String::into_bytes),
        });
        self.progress.wake.wake();
        match verdict {
            RejectionAction::Fail => return Err(ConnectorError::data(reason)),
            RejectionAction::DeadLettered => {
                self.next += 1;
                self.resume();
            }
            RejectionAction::Block => {
                self.blocked_at = Some(self.ordinal());
                self.wait = None;
                sleep(BLOCKED_RETRY_INTERVAL).await;
                // The fix may be a changed table or a setting that only new connections see.
                self.writer.disconnect();
            }
        }
        Ok(())
    }
}
