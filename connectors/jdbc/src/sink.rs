//! The sink: buffers rows on the slot thread and hands them to a task that writes them. A checkpoint waits until the database
//! has committed all rows before its barrier, so there is nothing to commit afterwards.

use super::encode;
use super::flusher::{self, FlushProgress, JdbcFlushRequest};
use super::table::{self, JdbcTable, KEYS};
use arrow::record_batch::RecordBatch;
use holdfast_base::buffer_limit::BufferLimit;
use holdfast_common::limits::BATCH_ROWS;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::{
    Changelog, Committable, ConnectorError, PrepareJob, Readiness, RowKind, Sink, SinkContext, SinkWriter,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_sql_client::{ChangeBuffer, WriterFence};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

/// A buffer of this size is flushed whatever the options say.
const BUFFER_BYTES_MAX: usize = 8 << 20;

#[derive(Clone)]
pub(crate) struct JdbcSink {
    table: Arc<JdbcTable>,
    flush_rows: usize,
    flush_interval: Option<Duration>,
    retries_max: u32,
}

impl JdbcSink {
    pub(crate) fn new(spec: &TableSpec) -> Result<Self, ConnectorError> {
        let options = Options::new(spec, KEYS)?;
        let interval = options
            .value("sink.buffer-flush.interval")?
            .unwrap_or(Duration::from_secs(1));
        Ok(Self {
            table: Arc::new(JdbcTable::new(spec, &options)?),
            flush_rows: table::rows(&options, "sink.buffer-flush.max-rows", 100)?.unwrap_or(usize::MAX),
            flush_interval: (!interval.is_zero()).then_some(interval),
            retries_max: options.value("sink.max-retries")?.unwrap_or(3),
        })
    }

    /// The rows to which a flush grows while the database is busy.
    fn rows_max(&self) -> usize {
        self.flush_rows.max(BATCH_ROWS)
    }
}

impl Sink for JdbcSink {
    fn changelog(&self) -> Changelog {
        match self.table.remote.key.is_empty() {
            true => Changelog::Append,
            false => Changelog::Upsert,
        }
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        let name = format!("{} {} {}", context.job, context.uid, context.subtask);
        let fence = WriterFence {
            id: xxhash_rust::xxh3::xxh3_64(name.as_bytes()),
            attempt: context.attempt.0,
        };
        let progress = Arc::new(FlushProgress {
            in_flight: AtomicUsize::new(0),
            failure: OnceLock::new(),
            wake: context.wake.clone(),
            limit: Mutex::default(),
        });
        let (flushes, mut waiting) = mpsc::unbounded_channel();
        let (sink, task_progress) = (self.clone(), progress.clone());
        let task = holdfast_runtime::io_pool::spawn_owned(move || async move {
            flusher::run(
                &sink.table,
                fence,
                sink.retries_max,
                &context,
                &mut waiting,
                &task_progress,
            )
            .await;
        });
        Ok(Box::new(JdbcWriter {
            sink: self.clone(),
            buffer: ChangeBuffer::new(self.table.remote.columns.len()),
            waiting_since_ms: None,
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

struct JdbcWriter {
    sink: JdbcSink,
    buffer: ChangeBuffer,
    waiting_since_ms: Option<u64>,
    /// `access_order` bounds it.
    flushes: mpsc::UnboundedSender<JdbcFlushRequest>,
    progress: Arc<FlushProgress>,
    _task: AbortOnDropHandle<()>,
}

impl JdbcWriter {
    fn send(&self, flush: JdbcFlushRequest) -> Result<(), ConnectorError> {
        self.progress.in_flight.fetch_add(1, Ordering::SeqCst);
        self.flushes
            .send(flush)
            .map_err(|_| self.progress.failure(&self.sink.table))
    }

    fn flush(&mut self) -> Result<(), ConnectorError> {
        let empty = ChangeBuffer::new(self.sink.table.remote.columns.len());
        let changes = std::mem::replace(&mut self.buffer, empty);
        self.waiting_since_ms = None;
        self.send(JdbcFlushRequest::Rows(changes))
    }

    fn gather(&mut self, rows: &RecordBatch, deletes: impl Fn(usize) -> bool) -> Result<(), ConnectorError> {
        let table = &self.sink.table;
        let mut text = Vec::new();
        for row in 0..rows.num_rows() {
            for column in rows.columns() {
                text.clear();
                if column.is_valid(row) {
                    encode::value(&mut text, column, row, table.remote.database.dialect)
                        .map_err(|e| ConnectorError::data(format!("{table}: {e}")).caused_by(e))?;
                }
                self.buffer.rows.push(column.is_valid(row).then_some(&text));
            }
            self.buffer.deletes.push(deletes(row));
        }
        Ok(())
    }
}

impl SinkWriter for JdbcWriter {
    fn debloat(&mut self, target: Duration) {
        let limit = BufferLimit::new(target, self.sink.flush_rows, 1..=self.sink.rows_max());
        *self.progress.limit() = Some(limit);
    }

    fn poll(&mut self, now_ms: u64) -> Result<Readiness, ConnectorError> {
        if self.progress.failure.get().is_some() || self.flushes.is_closed() {
            return Err(self.progress.failure(&self.sink.table));
        }
        let rows = self.buffer.rows.count();
        if rows == 0 {
            return Ok(Readiness::Ready(None));
        }
        // A clock that was set back flushes early, never late.
        let waited = Duration::from_millis(now_ms.abs_diff(*self.waiting_since_ms.get_or_insert(now_ms)));
        let limit = self.progress.limit().as_ref().map(BufferLimit::get);
        let is_full =
            rows >= limit.unwrap_or(self.sink.rows_max()) || self.buffer.rows.bytes() >= BUFFER_BYTES_MAX;
        // While the database works on one flush the next one grows, so a slow database gets fewer statements.
        match self.progress.in_flight.load(Ordering::SeqCst) {
            0 => {}
            1 if !is_full => return Ok(Readiness::Ready(None)),
            _ => return Ok(Readiness::Full),
        }
        let left = self
            .sink
            .flush_interval
            .map(|interval| interval.saturating_sub(waited));
        if is_full || rows >= self.sink.flush_rows || left == Some(Duration::ZERO) {
            self.flush()?;
            return Ok(Readiness::Ready(None));
        }
        Ok(Readiness::Ready(left))
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.gather(rows, |_| false)
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        if self.sink.changelog() == Changelog::Append {
            let table = &self.sink.table;
            return Err(ConnectorError::definition(format!(
                "{table} needs a PRIMARY KEY to accept updates"
            )));
        }
        self.gather(rows, |row| {
            matches!(kinds[row], RowKind::UpdateBefore | RowKind::Delete)
        })
    }

    fn prepare(&mut self, _: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        self.flush()?;
        let (barrier, passed) = std::sync::mpsc::channel();
        self.send(JdbcFlushRequest::Barrier(barrier))?;
        let (table, progress) = (self.sink.table.clone(), self.progress.clone());
        // The wait ends: each step of the task has a deadline, and a task that ends drops the barrier.
        Ok(Box::new(move || {
            passed
                .recv()
                .map(|()| Vec::new())
                .map_err(|_| progress.failure(&table))
        }))
    }
}
