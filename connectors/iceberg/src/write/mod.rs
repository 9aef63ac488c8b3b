//! The writer of a sink subtask. The slot thread only queues rows; a task converts, encodes and uploads them in their order.

mod backlog;
mod delta;
mod file;
mod known_keys;
mod layout;
mod metrics;
mod open;
mod partition;
mod settings;

use super::catalog;
use super::commit::{COMMITTABLE_VERSION, FIRST_VERSION, KeyBasis, PreparedIcebergFiles, progress_key};
use super::error::{IcebergError, Result};
use super::options::IcebergOptions;
use super::warehouse::{Warehouse, unique_bits};
use arrow::record_batch::RecordBatch;
use backlog::IcebergBacklog;
use bytes::Bytes;
use delta::DeltaWriter;
use holdfast_common::CheckpointId;
use holdfast_common::backoff::Backoff;
use holdfast_common::features::{CONNECTOR_IDENTITY, ICEBERG_IDENTITY};
use holdfast_dataflow::connector::{
    Committable, ConnectorError, PrepareJob, Readiness, RowKind, SinkContext, SinkWriter,
};
use holdfast_runtime::io_pool;
use known_keys::KnownKeys;
use open::TableOpener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, mpsc};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// With these a catalog or a store may be away for about a minute before the attempt fails.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(100, 5000);
const RETRIES_MAX: u32 = 16;
/// A writer follows changes of the table's columns, partitions and properties after a checkpoint, at most this often.
const RELOAD_INTERVAL_MS: u64 = 30_000;

enum IcebergWork {
    Rows {
        rows: RecordBatch,
        kinds: Option<Vec<RowKind>>,
        bytes: usize,
    },
    /// Close all files, and send what describes them.
    Prepare(CheckpointId, mpsc::Sender<Vec<Committable>>),
}

/// What the writer and its task share.
struct IcebergSubtask {
    options: Arc<IcebergOptions>,
    context: SinkContext,
    backlog: Mutex<IcebergBacklog>,
    failure: OnceLock<ConnectorError>,
    /// The writer is gone, so the task finishes what is queued without waiting for servers.
    is_closed: AtomicBool,
}

/// What only the task has.
struct OpenIcebergTable {
    opener: TableOpener,
    writer: DeltaWriter,
    loaded_ms: u64,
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
            failure: OnceLock::new(),
            is_closed: AtomicBool::new(false),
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

    fn poll(&mut self, _now_ms: u64) -> std::result::Result<Readiness, ConnectorError> {
        match self.subtask.failure.get() {
            Some(failure) => Err(failure.clone()),
            None if self.subtask.backlog().is_full() => Ok(Readiness::Full),
            None => Ok(Readiness::Ready(None)),
        }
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

    fn failure(&self) -> ConnectorError {
        let ended =
            || IcebergError::unavailable("the writer ended unexpectedly".to_owned()).about(&self.options);
        self.failure.get().cloned().unwrap_or_else(ended)
    }

    /// Repeats a call while its server or the table is away. The call is told whether it has failed before.
    fn retry<T>(&self, mut call: impl FnMut(bool) -> Result<T>) -> Result<T> {
        let mut retries = 0;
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
        let may_stage = self.has_current_version();
        // Release 0.3.0 would commit without checking the key basis.
        let known_keys = KnownKeys::of_table(&self.options, &table, &layout).filter(|_| may_stage);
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
                    files = table.files;
                }
                files.write(location, content.clone())
            })
        };
        Ok(OpenIcebergTable {
            opener,
            writer: DeltaWriter::new(layout, known_keys, name, may_stage, Box::new(upload))?,
            loaded_ms,
        })
    }

    /// Whether every worker can commit [`COMMITTABLE_VERSION`].
    fn has_current_version(&self) -> bool {
        self.context.feature_level >= ICEBERG_IDENTITY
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

    fn execute(&self, table: &mut OpenIcebergTable, work: &IcebergWork) -> Result<()> {
        match work {
            IcebergWork::Rows { rows, kinds, bytes } => {
                let began_us = self.context.clock.now_us();
                table.writer.write(rows, kinds.as_deref())?;
                let took = Duration::from_micros(self.context.clock.now_us().saturating_sub(began_us));
                let was_full = self.backlog().on_written(rows.num_rows(), *bytes, took);
                if was_full {
                    self.context.wake.wake();
                }
            }
            IcebergWork::Prepare(checkpoint, sender) => {
                let is_first = self.context.subtask == 0;
                let is_current = self.has_current_version();
                let prepared = PreparedIcebergFiles {
                    v: if is_current {
                        COMMITTABLE_VERSION
                    } else {
                        FIRST_VERSION
                    },
                    job: self.context.job,
                    sink: self.context.uid.clone(),
                    subtask: self.context.subtask,
                    checkpoint: checkpoint.0,
                    table_uuid: table.writer.layout.table_uuid.clone(),
                    groups: table.writer.finish()?,
                    binding: (is_first && is_current).then(|| table.opener.binding()),
                    key_basis: self.key_basis(&table.writer),
                    prepared_ms: (self.context.feature_level >= CONNECTOR_IDENTITY)
                        .then(|| self.context.clock.now_ms()),
                };
                let committable = Committable {
                    checkpoint: *checkpoint,
                    subtask: prepared.subtask,
                    deadline: None,
                    data: serde_json::to_vec(&prepared)?,
                };
                let has_files = !prepared.groups.is_empty();
                let is_needed = has_files || prepared.binding.is_some();
                // The receiver is gone if the attempt is.
                let _ = sender.send(is_needed.then_some(committable).into_iter().collect());
                // The first subtask reports on the table's history, also while it has no rows.
                if has_files || is_first {
                    self.reload(table)?;
                }
            }
        }
        Ok(())
    }
}
