//! The sink: queues commands for a task that sends them at once. A checkpoint waits until the server has acknowledged all
//! rows before its barrier, so there is nothing to commit afterwards.

use super::flusher::{self, RedisFlush, RedisProgress};
use super::layout::RedisWrite;
use super::options::RedisTable;
use arrow::record_batch::RecordBatch;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::{
    Changelog, Committable, ConnectorError, PrepareJob, Readiness, RowKind, Sink, SinkContext, SinkWriter,
};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

/// A few pipelines, so that the next one is ready when the server answers.
const PENDING_BYTES_MAX: usize = 1 << 20;
const NOT_RETRACTED: &str = "retractions that were skipped because their Redis command cannot be undone";
const EXTRA_COLUMNS: &str = "rows with more columns than their Redis command writes";

pub(super) struct RedisSink(pub Arc<RedisTable>);

impl Sink for RedisSink {
    fn changelog(&self) -> Changelog {
        self.0.layout.changelog()
    }

    fn own_key(&self) -> Option<Vec<usize>> {
        Some(self.0.layout.key())
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        let progress = Arc::new(RedisProgress::default());
        let (flushes, waiting) = mpsc::unbounded_channel();
        let (table, task_context, task_progress) = (self.0.clone(), context.clone(), progress.clone());
        let task = holdfast_runtime::io_pool::spawn_owned(move || async move {
            flusher::run(&table, &task_context, waiting, &task_progress).await;
        });
        Ok(Box::new(RedisWriter {
            table: self.0.clone(),
            context,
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

struct RedisWriter {
    table: Arc<RedisTable>,
    context: SinkContext,
    /// How many rows it was given.
    rows: u64,
    /// `poll` bounds it.
    flushes: mpsc::UnboundedSender<RedisFlush>,
    progress: Arc<RedisProgress>,
    _task: AbortOnDropHandle<()>,
}

fn failure(table: &RedisTable, progress: &RedisProgress) -> ConnectorError {
    let ended = || ConnectorError::io(format!("{table}: the task that writes to Redis has ended"));
    progress.failure.get().cloned().unwrap_or_else(ended)
}

impl RedisWriter {
    fn send(&self, flush: RedisFlush) -> Result<(), ConnectorError> {
        let bytes = flush.writes.iter().map(RedisWrite::bytes).sum();
        self.progress.pending_bytes.fetch_add(bytes, Ordering::SeqCst);
        self.flushes
            .send(flush)
            .map_err(|_| failure(&self.table, &self.progress))
    }

    fn warn(&self, warning: &'static str, rows: usize, advice: &str) {
        self.context
            .warnings
            .report(warning, rows as u64, || format!("{}: {advice}", self.table));
    }
}

impl SinkWriter for RedisWriter {
    fn poll(&mut self, _now_ms: u64) -> Result<Readiness, ConnectorError> {
        if self.progress.failure.get().is_some() || self.flushes.is_closed() {
            return Err(failure(&self.table, &self.progress));
        }
        Ok(
            match self.progress.pending_bytes.load(Ordering::SeqCst) < PENDING_BYTES_MAX {
                true => Readiness::Ready(None),
                false => Readiness::Full,
            },
        )
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.write_changelog(rows, &[])
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        let writes = self.table.layout.writes(rows, kinds, self.rows)?;
        self.rows += rows.num_rows() as u64;
        if writes.len() < rows.num_rows() {
            self.warn(
                NOT_RETRACTED,
                rows.num_rows() - writes.len(),
                "write an updating result with SET, HSET, SADD or ZADD",
            );
        }
        if self.table.layout.columns < rows.num_columns() {
            self.warn(
                EXTRA_COLUMNS,
                rows.num_rows(),
                "remove the last columns, or set 'value.data.structure' = 'row'",
            );
        }
        self.send(RedisFlush {
            writes,
            barrier: None,
        })
    }

    fn prepare(&mut self, _: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        let (barrier, passed) = std::sync::mpsc::channel();
        self.send(RedisFlush {
            writes: Vec::new(),
            barrier: Some(barrier),
        })?;
        let (table, progress) = (self.table.clone(), self.progress.clone());
        // The wait ends: each pipeline has a deadline, and a task that ends drops the barrier.
        Ok(Box::new(move || {
            passed
                .recv()
                .map(|()| Vec::new())
                .map_err(|_| failure(&table, &progress))
        }))
    }
}
