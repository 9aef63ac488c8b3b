//! The sink: buffers actions on the slot thread and hands them to a task that sends them. A checkpoint waits until the server
//! has acknowledged all rows before its barrier, so there is nothing to commit afterwards.

use super::document::{BulkAction, BulkOperation};
use super::flusher::{self, BulkFlush, BulkProgress};
use super::options::ElasticsearchTable;
use arrow::record_batch::RecordBatch;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::{
    Changelog, Committable, ConnectorError, PrepareJob, Readiness, RowKind, Sink, SinkContext, SinkWriter,
};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

const NOT_RETRACTED: &str =
    "updated or deleted rows whose old documents remain, because the table has no PRIMARY KEY";

pub(super) struct ElasticsearchSink(pub Arc<ElasticsearchTable>);

impl Sink for ElasticsearchSink {
    fn changelog(&self) -> Changelog {
        self.0.layout.changelog()
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        let progress = Arc::new(BulkProgress::default());
        let (flushes, waiting) = mpsc::unbounded_channel();
        let (table, task_context, task_progress) = (self.0.clone(), context.clone(), progress.clone());
        let task = holdfast_runtime::io_pool::spawn_owned(move || async move {
            flusher::run(&table, &task_context, waiting, &task_progress).await;
        });
        Ok(Box::new(ElasticsearchWriter {
            table: self.0.clone(),
            context,
            buffer: BulkBuffer::default(),
            rows: 0,
            flushes,
            progress,
            _task: task,
        }))
    }

    fn rejects_rows(&self) -> bool {
        true
    }

    fn writes_to_server(&self) -> bool {
        true
    }

    fn commits(&self) -> bool {
        false
    }

    fn commit(&self, _: CheckpointId, _: &[Committable]) -> Result<(), ConnectorError> {
        Ok(())
    }

    fn recover(&self, _: JobId, _: AttemptId, _: Option<CheckpointId>) -> Result<(), ConnectorError> {
        Ok(())
    }
}

/// The actions of the next flush. A hot key has only its last one here.
#[derive(Default)]
struct BulkBuffer {
    actions: Vec<BulkAction>,
    /// The index in `actions` of each document's last action.
    last_actions: HashMap<Arc<str>, usize>,
    bytes: usize,
    waiting_since_ms: Option<u64>,
}

impl BulkBuffer {
    fn push(&mut self, action: BulkAction, supersedes: bool) {
        self.bytes += action.bytes();
        if supersedes && let Some(last) = self.last_actions.get(&action.target) {
            self.bytes -= std::mem::replace(&mut self.actions[*last], action).bytes();
            return;
        }
        if action.operation != BulkOperation::Add {
            self.last_actions
                .insert(action.target.clone(), self.actions.len());
        }
        self.actions.push(action);
    }
}

struct ElasticsearchWriter {
    table: Arc<ElasticsearchTable>,
    context: SinkContext,
    buffer: BulkBuffer,
    /// How many rows it was given.
    rows: u64,
    /// `poll` bounds it.
    flushes: mpsc::UnboundedSender<BulkFlush>,
    progress: Arc<BulkProgress>,
    _task: AbortOnDropHandle<()>,
}

fn failure(table: &ElasticsearchTable, progress: &BulkProgress) -> ConnectorError {
    let ended = || ConnectorError::io(format!("{table}: the task that sends bulk requests has ended"));
    progress.failure.get().cloned().unwrap_or_else(ended)
}

impl ElasticsearchWriter {
    fn flush(&mut self, barrier: Option<Sender<()>>) -> Result<(), ConnectorError> {
        let actions = std::mem::take(&mut self.buffer).actions;
        self.progress.in_flight.fetch_add(1, Ordering::SeqCst);
        let sent = self.flushes.send(BulkFlush { actions, barrier });
        sent.map_err(|_| failure(&self.table, &self.progress))
    }
}

impl SinkWriter for ElasticsearchWriter {
    fn poll(&mut self, now_ms: u64) -> Result<Readiness, ConnectorError> {
        if self.progress.failure.get().is_some() || self.flushes.is_closed() {
            return Err(failure(&self.table, &self.progress));
        }
        let (table, buffer) = (&self.table, &mut self.buffer);
        if buffer.actions.is_empty() {
            return Ok(Readiness::Ready(None));
        }
        // A clock that was set back flushes early, never late.
        let waited = Duration::from_millis(now_ms.abs_diff(*buffer.waiting_since_ms.get_or_insert(now_ms)));
        let left = table
            .flush_interval
            .map(|interval| interval.saturating_sub(waited));
        let is_full = buffer.actions.len() >= table.flush_actions || buffer.bytes >= table.flush_bytes;
        match self.progress.in_flight.load(Ordering::SeqCst) {
            0 if is_full || left == Some(Duration::ZERO) => self.flush(None).map(|()| Readiness::Ready(None)),
            0 => Ok(Readiness::Ready(left)),
            1 if !is_full => Ok(Readiness::Ready(None)),
            _ => Ok(Readiness::Full),
        }
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.write_changelog(rows, &[])
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        let layout = &self.table.layout;
        let mut actions = layout.actions(rows, kinds, self.rows, self.context.clock.now_ms())?;
        self.rows += rows.num_rows() as u64;
        if !layout.has_key() {
            actions.retain(|action| action.operation != BulkOperation::Delete);
        }
        let skipped = rows.num_rows() - actions.len();
        if skipped > 0 {
            let advice = || {
                format!(
                    "{}: declare a PRIMARY KEY to keep one document for each key",
                    self.table
                )
            };
            self.context
                .warnings
                .report(NOT_RETRACTED, skipped as u64, advice);
        }
        for action in actions {
            let supersedes = layout.supersedes(&action);
            self.buffer.push(action, supersedes);
        }
        Ok(())
    }

    fn prepare(&mut self, _: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        let (barrier, passed) = std::sync::mpsc::channel();
        self.flush(Some(barrier))?;
        let (table, progress) = (self.table.clone(), self.progress.clone());
        // The wait ends: each request has a deadline, and a task that ends drops the barrier.
        Ok(Box::new(move || {
            passed
                .recv()
                .map(|()| Vec::new())
                .map_err(|_| failure(&table, &progress))
        }))
    }
}
