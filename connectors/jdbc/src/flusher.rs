//! Writes a subtask's flushes to the database, and deals with the rows that it rejects. The client retries lost transactions.

use super::context::SubtaskContext;
use super::json;
use super::replay::ReplayConflicts;
use super::table::JdbcTable;
use holdfast_base::async_sink::{self, FlushQueue, Flusher, WriteObstacle, WriteReport};
use holdfast_base::lease::confirmation;
use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind, SinkContext};
use holdfast_dataflow::rejection::{RecordOrigin, Rejected};
use holdfast_dataflow::warnings::REPLAY_CONFLICTS;
use holdfast_sql_client::{ChangeBuffer, Error, TableWriter};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// How long a change that conflicts with other rows waits for those that are on their way: the rest of a swap under a deferred
/// constraint, or another subtask's. It is twice the default flush interval. A replay does not depend on it.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);
/// It waits only while the pending rows take less memory than this.
const PENDING_BYTES_MAX: usize = 32 << 20;
const SUPERSEDED: &str =
    "changes skipped because they conflict with another row and a later change replaces them";
const ROW_REMEDY: &str = "correct or filter out the row in the query, or change the database's table";

pub(super) async fn run(
    table: &JdbcTable,
    retries_max: u32,
    context: &SinkContext,
    queue: &mut FlushQueue<ChangeBuffer>,
) -> Result<(), ConnectorError> {
    let name = format!("{} {}", context.uid, context.subtask);
    let fence = super::table::fence(context.job, context.attempt, &name);
    let subtask = SubtaskContext::new(table, context);
    queue.store_state(subtask.state_encoder());
    let flusher = JdbcFlusher {
        table,
        context,
        is_open: false,
        writer: TableWriter::new(&table.remote, fence, context.parallelism, retries_max, &subtask),
        pending: ChangeBuffer::new(table.remote.columns.len()),
        next: 0,
        first_ordinal: 0,
        wait: None,
        replay: (context.is_replaying && !table.remote.key.is_empty())
            .then(|| ReplayConflicts::new(&table.remote)),
        returned: VecDeque::new(),
        last_conflict: String::new(),
    };
    queue.serve(flusher).await
}

struct JdbcFlusher<'a> {
    table: &'a JdbcTable,
    context: &'a SinkContext,
    /// Older attempts are fenced, and the database's table is checked.
    is_open: bool,
    writer: TableWriter<'a>,
    pending: ChangeBuffer,
    /// The index in `pending` of the first row that is neither committed nor dead-lettered.
    next: usize,
    /// How many rows the sink was given before those of `pending`.
    first_ordinal: u64,
    wait: Option<SuccessorWait>,
    /// Present until the table is no longer ahead of the rows.
    replay: Option<ReplayConflicts<'a>>,
    /// The ordinals of the next pending rows, if the replay has left them over.
    returned: VecDeque<u64>,
    /// The database's reason for the change that was last set aside.
    last_conflict: String,
}

/// One wait for later changes. It counts for all rows that were pending when it began, so that many rejected rows do not
/// each wait again.
#[derive(Clone, Copy)]
struct SuccessorWait {
    /// The time that writing takes does not count.
    left: Duration,
    position_end: u64,
}

impl Flusher<ChangeBuffer> for JdbcFlusher<'_> {
    fn accept(&mut self, mut changes: ChangeBuffer) {
        if self.remaining() > self.next {
            return self.pending.extend(&changes, 0);
        }
        if self.remaining() > 0 {
            let mut joined = ChangeBuffer::new(self.table.remote.columns.len());
            joined.extend(&self.pending, self.next);
            joined.extend(&changes, 0);
            changes = joined;
        }
        self.first_ordinal = self.position();
        self.next = 0;
        self.pending = changes;
    }

    fn is_idle(&self) -> bool {
        self.is_open && self.remaining() == 0 && !self.replay.as_ref().is_some_and(ReplayConflicts::is_due)
    }

    fn end_replay(&mut self) {
        if let Some(replay) = &mut self.replay {
            replay.has_caught_up = true;
        }
    }

    async fn write(
        &mut self,
        rows_max: usize,
        queue: &mut FlushQueue<ChangeBuffer>,
    ) -> Result<WriteReport, ConnectorError> {
        if !self.is_open {
            if let Err(error) = self.writer.open().await {
                return self.reject(&error, RecordOrigin::Table).map(WriteReport::from);
            }
            self.is_open = true;
            return Ok(WriteReport::default());
        }
        if self.remaining() == 0 {
            self.settle_replay().await?;
            return Ok(WriteObstacle::Handled.into());
        }
        let mut next = self.next;
        let end = next + self.remaining().min(rows_max);
        let merged_before = self.writer.merged_changes();
        let written = self.writer.write_until(&self.pending, &mut next, end).await;
        let settled = next - self.next;
        if let Some(replay) = &mut self.replay {
            let dropped = replay.supersede(&self.pending, self.next..next);
            self.count_replayed(dropped);
        }
        self.advance(settled);
        self.report_set_aside();
        if !self.has_set_aside() {
            queue.pass_barriers(self.ordinal());
        }
        let obstacle = match written {
            Ok(()) => None,
            Err(error) => Some(self.on_error(&error, queue).await?),
        };
        Ok(WriteReport {
            settled,
            merged: self.writer.merged_changes() - merged_before,
            obstacle,
        })
    }

    fn disconnect(&mut self) {
        self.writer.disconnect();
    }

    async fn confirm(&mut self) -> Result<(), ConnectorError> {
        if !self.has_set_aside() {
            return Ok(());
        }
        self.report_set_aside();
        let reason = format!(
            "{}: rows conflict with others, which may be ahead of the job; they are written or rejected when the job has caught \
             up with its input",
            self.table
        );
        Err(ConnectorError::new(ConnectorErrorKind::Replaying, reason))
    }
}

impl JdbcFlusher<'_> {
    /// How many rows are not pending.
    fn position(&self) -> u64 {
        self.first_ordinal + self.next as u64
    }

    /// How many rows the sink was given before the next pending one.
    fn ordinal(&self) -> u64 {
        self.returned.front().copied().unwrap_or(self.position())
    }

    fn has_set_aside(&self) -> bool {
        self.replay.as_ref().is_some_and(|replay| !replay.is_empty())
    }

    fn report_set_aside(&self) {
        let changes = self.replay.as_ref().map_or(0, ReplayConflicts::overdue);
        let example = || format!("{}: {}", self.table, self.last_conflict);
        self.context.warnings.set(REPLAY_CONFLICTS, changes, example);
    }

    fn count_replayed(&self, changes: u64) {
        let example = || format!("{}: the table was ahead of the job's input", self.table);
        self.context.warnings.report(SUPERSEDED, changes, example);
    }

    /// Ends the replay while no row is pending. Changes that still conflict are pending again, and rejected like others.
    async fn settle_replay(&mut self) -> Result<(), ConnectorError> {
        let Some(replay) = self.replay.take() else {
            return Ok(());
        };
        self.report_set_aside();
        let settled = replay.settle(&mut self.writer).await;
        let (changes, ordinals) = settled.map_err(|error| self.table.failed(&error))?;
        self.first_ordinal = self.position() - ordinals.len() as u64;
        self.next = 0;
        self.pending = changes;
        self.returned = ordinals.into();
        Ok(())
    }

    fn remaining(&self) -> usize {
        self.pending.rows.count() - self.next
    }

    fn is_full(&self) -> bool {
        let row_bytes = self.pending.rows.bytes() / self.pending.rows.count().max(1);
        row_bytes * self.remaining() >= PENDING_BYTES_MAX
    }

    /// Moves past rows that are committed or skipped. The sink may have been blocked on the first.
    fn advance(&mut self, rows: usize) {
        self.next += rows;
        self.returned.drain(..rows.min(self.returned.len()));
        if rows > 0 {
            async_sink::resume(self.context);
        }
    }

    async fn on_error(
        &mut self,
        error: &Error,
        queue: &mut FlushQueue<ChangeBuffer>,
    ) -> Result<WriteObstacle, ConnectorError> {
        if error.kind.depends_on_other_rows()
            && (self.set_aside(error) || self.skip_superseded(error) || self.wait_for_successors(queue).await)
        {
            return Ok(WriteObstacle::Handled);
        }
        let origin = match error.kind.is_of_row() {
            true => RecordOrigin::Row(self.ordinal()),
            false => RecordOrigin::Table,
        };
        self.reject(error, origin)
    }

    /// During a replay, moves past the next row and keeps it. Returns whether it has.
    fn set_aside(&mut self, error: &Error) -> bool {
        let ordinal = self.ordinal();
        let Some(replay) = &mut self.replay else {
            return false;
        };
        let dropped = replay.set_aside(&self.pending, self.next, ordinal);
        self.last_conflict = error.to_string();
        self.count_replayed(dropped);
        self.advance(1);
        true
    }

    /// A pending later change of the same key gives the right result without the refused one.
    fn skip_superseded(&mut self, error: &Error) -> bool {
        let key = &self.table.remote.key;
        let is_superseded = !key.is_empty() && self.pending.is_superseded(self.next, key);
        if is_superseded {
            self.context
                .warnings
                .report(SUPERSEDED, 1, || self.table.failed(error).to_string());
            self.advance(1);
        }
        is_superseded
    }

    /// A flush may end before the change that completes or replaces a refused one, and another subtask may be about to write
    /// the row that it needs. Returns whether it has waited, so that another try may succeed.
    async fn wait_for_successors(&mut self, queue: &mut FlushQueue<ChangeBuffer>) -> bool {
        // The other subtask writes nothing while the cluster has no leader, so the wait begins anew after that.
        if !self.context.lease.is_confirmed() {
            confirmation(&self.context.lease).await;
            self.wait = None;
            return true;
        }
        let before = self.remaining();
        let position = self.position();
        let current = self.wait.filter(|wait| position < wait.position_end);
        let mut wait = current.unwrap_or(SuccessorWait {
            left: SUCCESSOR_TIMEOUT,
            position_end: position + before as u64,
        });
        if self.is_full() || wait.left.is_zero() {
            return false;
        }
        let deadline = Instant::now() + wait.left;
        // Each try goes through the pending rows, so there is one for each doubling.
        while self.remaining() < 2 * before
            && !self.is_full()
            && let Some(changes) = queue.read_ahead(deadline).await
        {
            self.accept(changes);
        }
        wait.left = deadline.saturating_duration_since(Instant::now());
        self.wait = self.context.lease.is_confirmed().then_some(wait);
        true
    }

    fn reject(&mut self, error: &Error, origin: RecordOrigin) -> Result<WriteObstacle, ConnectorError> {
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
        let record = Rejected {
            reason,
            origin,
            key: None,
            value: row.map(String::into_bytes),
        };
        if async_sink::reject(self.context, record).map_err(|failure| failure.caused_by(error.clone()))? {
            self.wait = None;
            return Ok(WriteObstacle::Blocked);
        }
        self.advance(1);
        Ok(WriteObstacle::Handled)
    }
}
