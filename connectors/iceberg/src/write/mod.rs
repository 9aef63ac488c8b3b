//! The writer of a sink subtask. The slot thread only queues rows; a task converts, encodes and uploads them in their order.

mod backlog;
mod check;
mod delta;
mod file;
mod known_keys;
mod layout;
mod metrics;
mod open;
mod partition;
mod replay;
mod row_log;
mod settings;

pub(super) use check::check;
pub(super) use replay::recover_row_logs;

use super::catalog;
use super::commit::deferred::DeferredRows;
use super::commit::{COMMITTABLE_VERSION, KeyBasis, PreparedIcebergFiles, ROW_LOG_VERSION, progress_key};
use super::error::{IcebergError, IcebergErrorKind, Result};
use super::options::IcebergOptions;
use super::warehouse::{Warehouse, unique_bits};
use arrow::record_batch::RecordBatch;
use backlog::IcebergBacklog;
use bytes::Bytes;
use delta::DeltaWriter;
use holdfast_common::CheckpointId;
use holdfast_common::backoff::Backoff;
use holdfast_common::clock::millis;
use holdfast_dataflow::connector::{
    Committable, ConnectorError, EarlyWrites, PrepareJob, Readiness, RowKind, SinkContext, SinkState,
    SinkWriter,
};
use holdfast_dataflow::rows::batch_bytes;
use holdfast_dataflow::write_budget::{DurableWrite, WriteBudget};
use holdfast_runtime::io_pool;
use holdfast_runtime::outages::OutageReport;
use known_keys::KnownKeys;
use open::TableOpener;
use row_log::{BarrierAction, RowLog};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, mpsc};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// With these a catalog or a store may be away for more than a minute before the attempt fails.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(100, 5000);
const RETRIES_MAX: u32 = 18;
/// A writer follows changes of the table's columns, partitions and properties after a checkpoint, at most this often.
const RELOAD_INTERVAL_MS: u64 = 30_000;

enum IcebergWork {
    Rows {
        rows: RecordBatch,
        kinds: Option<Vec<RowKind>>,
        bytes: usize,
    },
    /// Store the open files whenever their rows use up this budget.
    Budget(WriteBudget),
    /// Close the files or log their rows, and send the committable.
    Prepare(CheckpointId, mpsc::Sender<Vec<Committable>>),
}

/// What the writer and its task share.
struct IcebergSubtask {
    options: Arc<IcebergOptions>,
    context: SinkContext,
    backlog: Mutex<IcebergBacklog>,
    /// [`DeltaWriter::open_bytes`] after the last work.
    open_bytes: AtomicUsize,
    failure: OnceLock<ConnectorError>,
    /// The writer is gone, so the task finishes what is queued without waiting for servers.
    is_closed: AtomicBool,
    /// No later checkpoint would commit deferred rows.
    has_input_ended: AtomicBool,
    /// The [`RowLog::last`] of the checkpoint that was prepared last, in JSON. If no rows are deferred, the first subtask stores
    /// its committable without files, because a savepoint keeps no committables and a restore needs the binding.
    state: Mutex<Vec<u8>>,
}

/// What only the task has.
struct OpenIcebergTable {
    opener: TableOpener,
    writer: DeltaWriter,
    row_log: Option<RowLog>,
    loaded_ms: u64,
    budget: Option<WriteBudget>,
    /// Of the rows since all files were last stored.
    open_row_bytes: u64,
}

pub(super) struct IcebergWriter {
    subtask: Arc<IcebergSubtask>,
    queue: UnboundedSender<IcebergWork>,
}

impl IcebergWriter {
    pub(super) fn start(options: Arc<IcebergOptions>, context: SinkContext) -> Self {
        let subtask = Arc::new(IcebergSubtask {
            options,
            context,
            backlog: Mutex::default(),
            open_bytes: AtomicUsize::new(0),
            failure: OnceLock::new(),
            is_closed: AtomicBool::new(false),
            has_input_ended: AtomicBool::new(false),
            state: Mutex::default(),
        });
        let (queue, mut work) = unbounded_channel();
        let shared = subtask.clone();
        io_pool::spawn(async move || {
            // The failure is recorded before the queue closes, which is how a waiting checkpoint learns of it.
            if let Err(error) = run(&shared, &mut work).await {
                shared.failure.get_or_init(|| error.about(&shared.options));
                shared.context.wake.wake();
            }
        });
        Self { subtask, queue }
    }

    fn send(&self, work: IcebergWork) -> std::result::Result<(), ConnectorError> {
        self.queue.send(work).map_err(|_| self.subtask.failure())
    }

    fn send_rows(
        &self,
        rows: &RecordBatch,
        kinds: Option<Vec<RowKind>>,
    ) -> std::result::Result<(), ConnectorError> {
        let bytes = rows.get_array_memory_size();
        self.subtask.backlog().on_queued(rows.num_rows(), bytes);
        let rows = rows.clone();
        self.send(IcebergWork::Rows { rows, kinds, bytes })
    }
}

impl Drop for IcebergWriter {
    fn drop(&mut self) {
        self.subtask.is_closed.store(true, Ordering::SeqCst);
    }
}

impl SinkWriter for IcebergWriter {
    fn debloat(&mut self, target: Duration) {
        self.subtask.backlog().debloat(target);
    }

    fn write_early(&mut self, terms: EarlyWrites) {
        if terms.next_checkpoint.is_some() {
            // The next poll reports a task that has failed.
            let _ = self.send(IcebergWork::Budget(terms.budget));
        }
    }

    fn poll(&mut self, _now_ms: u64) -> std::result::Result<Readiness, ConnectorError> {
        match self.subtask.failure.get() {
            Some(failure) => Err(failure.clone()),
            None if self.subtask.backlog().is_full() => Ok(Readiness::Full),
            None => Ok(Readiness::Ready(None)),
        }
    }

    fn memory_bytes(&self) -> usize {
        self.subtask.backlog().bytes() + self.subtask.open_bytes.load(Ordering::Relaxed)
    }

    fn watermark(&mut self, watermark_ms: i64) {
        if watermark_ms == i64::MAX {
            self.subtask.has_input_ended.store(true, Ordering::SeqCst);
        }
    }

    fn state(&self) -> Option<SinkState> {
        let subtask = self.subtask.clone();
        let has_state = subtask.context.subtask == 0 || subtask.options.commit_interval().is_some();
        has_state.then(|| -> SinkState { Box::new(move || subtask.state().clone()) })
    }

    fn write(&mut self, rows: &RecordBatch) -> std::result::Result<(), ConnectorError> {
        self.send_rows(rows, None)
    }

    fn write_changelog(
        &mut self,
        rows: &RecordBatch,
        kinds: &[RowKind],
    ) -> std::result::Result<(), ConnectorError> {
        self.send_rows(rows, Some(kinds.to_vec()))
    }

    fn prepare(&mut self, checkpoint: CheckpointId) -> std::result::Result<PrepareJob, ConnectorError> {
        let (sender, prepared) = mpsc::channel();
        self.send(IcebergWork::Prepare(checkpoint, sender))?;
        let subtask = self.subtask.clone();
        Ok(Box::new(move || prepared.recv().map_err(|_| subtask.failure())))
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = holdfast_runtime::blocking(work).await;
    done.map_err(|panic| IcebergError::unavailable(format!("the writer panicked: {panic}")))?
}

async fn run(subtask: &Arc<IcebergSubtask>, queue: &mut UnboundedReceiver<IcebergWork>) -> Result<()> {
    let shared = subtask.clone();
    let mut table = blocking(move || shared.open()).await?;
    while let Some(work) = queue.recv().await {
        let shared = subtask.clone();
        table = blocking(move || {
            // The sender of a checkpoint is dropped only after the failure is known.
            let done = shared.execute(&mut table, &work);
            shared
                .open_bytes
                .store(table.writer.open_bytes(), Ordering::Relaxed);
            done.inspect_err(|error| _ = shared.failure.set(error.clone().about(&shared.options)))?;
            Ok(table)
        })
        .await?;
    }
    Ok(())
}

impl IcebergSubtask {
    fn backlog(&self) -> MutexGuard<'_, IcebergBacklog> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn state(&self) -> MutexGuard<'_, Vec<u8>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn failure(&self) -> ConnectorError {
        let ended =
            || IcebergError::unavailable("the writer ended unexpectedly".to_owned()).about(&self.options);
        self.failure.get().cloned().unwrap_or_else(ended)
    }

    /// Repeats a call while its server or the table is away. The call is told whether it has failed before.
    fn retry<T>(&self, mut call: impl FnMut(bool) -> Result<T>) -> Result<T> {
        let mut retries = 0;
        let outage = OutageReport::of_first_try();
        loop {
            match call(retries > 0) {
                Err(error)
                    if error.is_transient()
                        && retries < RETRIES_MAX
                        && !self.is_closed.load(Ordering::SeqCst) =>
                {
                    self.context.warnings.report(
                        "requests for an Iceberg table that were retried",
                        1,
                        || error.to_string(),
                    );
                    outage.failed(format!("the Iceberg table '{}'", self.options.spec.name), &error);
                    std::thread::sleep(RETRY_BACKOFF.delay(retries));
                    retries += 1;
                }
                other => return other,
            }
        }
    }

    fn open(self: Arc<Self>) -> Result<OpenIcebergTable> {
        let mut opener = TableOpener::new(self.options.clone(), self.context.restored.as_ref())?;
        let (table, layout) = self.retry(|_| opener.open(&self.context))?;
        if self.context.subtask == 0 {
            self.commit_restored_rows(&layout.table_uuid)?;
        }
        let row_log = self.row_log();
        let known_keys = KnownKeys::of_table(&self.options, &table, &layout);
        let loaded_ms = self.context.clock.now_ms();
        let SinkContext {
            job,
            attempt,
            subtask,
            ..
        } = &self.context;
        let name = format!("{subtask:05}-{attempt}-{job}-{:016x}", unique_bits());
        let mut files: Warehouse = table.files;
        let upload = move |location: &str, content: Bytes| {
            self.retry(|has_failed| {
                // The keys that a catalog hands out expire.
                if has_failed
                    && let Ok(table) =
                        catalog::open(&self.options).and_then(|catalog| catalog.load_existing())
                {
                    files.renew(table.files);
                }
                files.write(location, content.clone())
            })
        };
        Ok(OpenIcebergTable {
            opener,
            writer: DeltaWriter::new(layout, known_keys, name, Box::new(upload))?,
            row_log,
            loaded_ms,
            budget: None,
            open_row_bytes: 0,
        })
    }

    fn key_basis(&self, writer: &DeltaWriter) -> Option<KeyBasis> {
        Some(KeyBasis {
            attempt: self.context.attempt,
            snapshot: writer.known_keys.as_ref()?.start,
            key: writer.layout.ids(&writer.layout.upserts.as_ref()?.key),
        })
    }

    /// Files of the former layout stay valid, so a table that cannot be loaded or written now does not stop the writer.
    fn reload(&self, table: &mut OpenIcebergTable) -> Result<()> {
        if self.context.clock.now_ms() < table.loaded_ms + RELOAD_INTERVAL_MS {
            return Ok(());
        }
        match table.opener.open(&self.context) {
            Ok((loaded, layout)) => {
                let key = progress_key(self.context.job, &self.context.uid);
                // The writer's own deletes are smaller than those that a commit adds.
                let basis = self.key_basis(&table.writer);
                if basis.is_some_and(|basis| !basis.holds(&self.options, &loaded, &key)) {
                    table.writer.known_keys = None;
                }
                table.writer.set_layout(layout)?;
            }
            Err(error) if error.kind == IcebergErrorKind::Unaccepted => return Err(error),
            Err(error) => {
                let what =
                    "reloads of an Iceberg table that failed, so that the writer keeps its former definition";
                self.context
                    .warnings
                    .report(what, 1, || error.about(&self.options).message);
            }
        }
        table.loaded_ms = self.context.clock.now_ms();
        Ok(())
    }

    /// Stores the open files, and adapts the budget to the time that this takes.
    fn store_open_files(&self, table: &mut OpenIcebergTable) -> Result<()> {
        let (began_us, rounds) = (self.context.clock.now_us(), table.writer.open_files());
        table.writer.close_largest(0)?;
        let took = Duration::from_micros(self.context.clock.now_us().saturating_sub(began_us));
        let bytes = std::mem::take(&mut table.open_row_bytes);
        if let Some(budget) = table.budget.as_mut().filter(|_| rounds > 0) {
            budget.on_durable(DurableWrite { bytes, rounds, took });
        }
        Ok(())
    }

    fn execute(&self, table: &mut OpenIcebergTable, work: &IcebergWork) -> Result<()> {
        match work {
            IcebergWork::Budget(budget) => table.budget = Some(budget.clone()),
            IcebergWork::Rows { rows, kinds, bytes } => {
                let began_us = self.context.clock.now_us();
                table.writer.write(rows, kinds.as_deref())?;
                if let Some(log) = &mut table.row_log {
                    log.append(rows, kinds.as_deref(), self.context.clock.now_ms())?;
                }
                let took = Duration::from_micros(self.context.clock.now_us().saturating_sub(began_us));
                let was_full = self.backlog().on_written(rows.num_rows(), *bytes, took);
                if was_full {
                    self.context.wake.wake();
                }
                // The queue fills meanwhile, which backpressures the job.
                table.open_row_bytes += batch_bytes(rows) as u64;
                let due_bytes = table
                    .budget
                    .as_ref()
                    .map(|budget| budget.bytes(table.writer.open_files()));
                if due_bytes.is_some_and(|due_bytes| table.open_row_bytes >= due_bytes) {
                    self.store_open_files(table)?;
                }
            }
            IcebergWork::Prepare(checkpoint, sender) => {
                let has_input_ended = self.has_input_ended.load(Ordering::SeqCst);
                let action = match &mut table.row_log {
                    Some(log) => log.on_barrier(self.context.clock.now_ms(), has_input_ended)?,
                    None => BarrierAction::Close,
                };
                let is_closed = matches!(action, BarrierAction::Close);
                if is_closed {
                    self.store_open_files(table)?;
                }
                let prepared = self.prepare(table, *checkpoint, action)?;
                let logged = table.row_log.as_ref().and_then(|log| log.last.clone());
                let state = logged.or_else(|| prepared.binding_only());
                *self.state() = state
                    .as_ref()
                    .map(serde_json::to_vec)
                    .transpose()?
                    .unwrap_or_default();
                let committable = Committable {
                    checkpoint: *checkpoint,
                    subtask: prepared.subtask,
                    deadline: None,
                    data: serde_json::to_vec(&prepared)?,
                };
                let has_rows = !prepared.groups.is_empty() || prepared.deferred.is_some();
                let is_needed = has_rows || prepared.binding.is_some();
                // The receiver is gone if the attempt is.
                let _ = sender.send(is_needed.then_some(committable).into_iter().collect());
                // The first subtask reports on the table's history, also while it has no rows.
                if is_closed && (has_rows || prepared.subtask == 0) {
                    self.reload(table)?;
                }
            }
        }
        Ok(())
    }

    fn prepare(
        &self,
        table: &mut OpenIcebergTable,
        checkpoint: CheckpointId,
        action: BarrierAction,
    ) -> Result<PreparedIcebergFiles> {
        let context = &self.context;
        let mut prepared = PreparedIcebergFiles {
            v: match table.row_log {
                Some(_) => ROW_LOG_VERSION,
                None => COMMITTABLE_VERSION,
            },
            job: context.job,
            sink: context.uid.clone(),
            subtask: context.subtask,
            checkpoint: checkpoint.0,
            table_uuid: table.writer.layout.table_uuid.clone(),
            groups: Vec::new(),
            binding: (context.subtask == 0).then(|| table.opener.binding()),
            key_basis: None,
            prepared_ms: Some(context.clock.now_ms()),
            deferred: None,
            closed_log: None,
        };
        match (action, &mut table.row_log) {
            (BarrierAction::Keep, _) => {}
            (BarrierAction::Log(part), Some(log)) => {
                let layout = &table.writer.layout;
                let earlier = log.last.take().and_then(|last| last.deferred);
                let mut rows = earlier.unwrap_or_else(|| DeferredRows {
                    directory: DeferredRows::new_directory(
                        &layout.settings.metadata_directory,
                        context.job,
                        context.attempt,
                        context.subtask,
                    ),
                    parts: 0,
                    columns: table.opener.binding().columns,
                    key: match layout.upserts {
                        Some(_) => self.options.spec.primary_key.clone(),
                        None => Vec::new(),
                    },
                    branch: catalog::branch(&self.options).to_owned(),
                });
                rows.parts += 1;
                table.writer.upload(&rows.part(rows.parts), part)?;
                prepared.deferred = Some(rows);
                log.last = Some(prepared.clone());
            }
            (_, log) => {
                prepared.groups = table.writer.finish()?;
                prepared.key_basis = self.key_basis(&table.writer);
                let logged = log.as_mut().and_then(|log| log.last.take()?.deferred);
                prepared.closed_log = logged.map(|rows| rows.directory);
            }
        }
        Ok(prepared)
    }

    /// `None` if every checkpoint is committed.
    fn row_log(&self) -> Option<RowLog> {
        let interval = self.options.commit_interval()?;
        let interval_ms = millis(interval);
        Some(RowLog::new(interval_ms, self.options.spec.schema.clone()))
    }

    /// Commits the rows that the restored checkpoint has deferred, before any later ones. A job's own recovery has usually done
    /// that, but not for a savepoint of another job, and it cannot notice a log that is gone.
    fn commit_restored_rows(&self, table_uuid: &str) -> Result<()> {
        let states = self
            .context
            .restored
            .iter()
            .flat_map(|restored| restored.states.iter());
        let logged = states
            .filter(|state| !state.is_empty())
            .map(|state| PreparedIcebergFiles::read(state));
        let mut logged = logged.collect::<Result<Vec<_>>>()?;
        logged.retain(|rows| rows.deferred.is_some());
        let of_other_table = logged.iter().filter(|rows| rows.table_uuid != table_uuid);
        self.context.warnings.report(
            "Iceberg subtasks whose restored state has deferred rows for another table",
            of_other_table.count() as u64,
            || {
                "that table has the rows if the former job was running when it was stopped or updated"
                    .to_owned()
            },
        );
        self.retry(|_| replay::commit_row_logs(&self.options, &logged))
    }
}
