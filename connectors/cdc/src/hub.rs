//! The task that reads one log for all tables of a job that come from it, and reconnects when the server goes away.
//!
//! A worker builds all readers of an attempt before it polls one. So a hub gathers subscriptions until its first poll, and a
//! reader that is built later belongs to the next attempt.

use super::database::CdcDatabase;
use super::error::{CdcError, CdcResult};
use super::mysql::MySqlSource;
use super::position::CdcPosition;
use super::postgres::{PostgresSource, SlotDropper};
use super::resnapshot::skip_log;
use super::session::CaptureSession;
use super::table::CdcTable;
use arrow::record_batch::RecordBatch;
use holdfast_common::JobId;
use holdfast_common::clock::SharedClock;
use holdfast_dataflow::connector::{RowKind, SourceContext, Wake};
use holdfast_dataflow::resnapshot::{SnapshotMarker, TruncateSinks};
use holdfast_dataflow::warnings::Warnings;
use holdfast_sql_client::SqlDialect;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

/// Batches that wait for a reader.
const DELIVERIES_MAX: usize = 2;
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// A session that lasts this long has ended an outage.
const STABLE_SESSION: Duration = Duration::from_secs(10);

static HUBS: Mutex<Vec<Weak<CdcHub>>> = Mutex::new(Vec::new());

pub(super) struct CdcDelivery {
    pub rows: Option<(RecordBatch, Vec<RowKind>)>,
    /// In the place of rows.
    pub marker: Option<SnapshotMarker>,
    /// After the rows; `None` if the table cannot continue from there.
    pub position: Option<CdcPosition>,
    /// The time up to which the table's changes are delivered with these rows; 0 if it is not known.
    pub complete_to_ms: u64,
}

/// What a reader and its hub tell each other beside rows.
#[derive(Default)]
pub(super) struct CdcReaderLink {
    /// The number of rows that the job wants in a batch.
    pub batch_rows: AtomicUsize,
    /// How far PostgreSQL's slot may advance for this table; 0 if not at all.
    pub confirmed_lsn: AtomicU64,
    /// The time up to which the reader has emitted the table's changes; 0 if it is not known.
    pub emitted_to_ms: AtomicU64,
    /// How many completed checkpoints of this attempt have the table's position.
    pub completed_checkpoints: AtomicU64,
    /// Set if the job's sinks can apply a `TRUNCATE`.
    pub truncate_sinks: OnceLock<TruncateSinks>,
    pub failure: OnceLock<CdcError>,
}

/// The hub's side of a reader. It outlives sessions.
pub(super) struct CdcSubscription {
    pub table: Arc<CdcTable>,
    pub link: Arc<CdcReaderLink>,
    pub deliveries: mpsc::Sender<CdcDelivery>,
    pub wake: Wake,
    pub clock: SharedClock,
    pub warnings: Arc<Warnings>,
    /// The last one that was delivered or restored. The next session begins there.
    pub position: Option<CdcPosition>,
    /// False while rows were delivered that have no position.
    pub is_resumable: bool,
    /// Whether an earlier attempt may have written rows from after the position to a sink.
    pub is_restored: bool,
    /// Whether a resnapshot has given up the position, from which the log could not be read.
    pub has_skipped_log: bool,
    /// In this attempt.
    pub has_delivered_rows: bool,
    pub feature_level: u32,
    pub created_at: Instant,
}

/// Dropping it ends its task.
pub(super) struct CdcHub {
    job: JobId,
    identity: String,
    /// The name by which the server lists the connections: the job, and when this hub was made.
    label: String,
    /// `None` once the task has started.
    gathered: Mutex<Option<Vec<CdcSubscription>>>,
    task: OnceLock<AbortOnDropHandle<()>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn subscribe(
    table: &Arc<CdcTable>,
    context: &SourceContext,
    position: Option<CdcPosition>,
) -> (Arc<CdcHub>, Arc<CdcReaderLink>, mpsc::Receiver<CdcDelivery>) {
    let (deliveries, receiver) = mpsc::channel(DELIVERIES_MAX);
    let link = Arc::<CdcReaderLink>::default();
    let subscription = CdcSubscription {
        table: table.clone(),
        link: link.clone(),
        deliveries,
        wake: context.wake.clone(),
        clock: context.clock.clone(),
        warnings: context.warnings.clone(),
        is_restored: position.is_some(),
        has_skipped_log: false,
        has_delivered_rows: false,
        feature_level: context.feature_level,
        position,
        is_resumable: true,
        created_at: Instant::now(),
    };
    let mut hubs = locked(&HUBS);
    hubs.retain(|hub| hub.strong_count() > 0);
    for hub in hubs.iter().filter_map(Weak::upgrade) {
        if hub.job == context.job
            && hub.identity == table.access.identity
            && let Some(gathered) = locked(&hub.gathered).as_mut()
        {
            gathered.push(subscription);
            return (hub.clone(), link, receiver);
        }
    }
    let hub = Arc::new(CdcHub {
        job: context.job,
        identity: table.access.identity.clone(),
        label: format!("holdfast {} {:013}", context.job, context.clock.now_ms()),
        gathered: Mutex::new(Some(vec![subscription])),
        task: OnceLock::new(),
    });
    hubs.push(Arc::downgrade(&hub));
    (hub, link, receiver)
}

impl CdcHub {
    /// Starts the task, unless it has been started.
    pub(super) fn start(&self) {
        self.task.get_or_init(|| {
            let mut subscriptions = locked(&self.gathered).take().unwrap_or_default();
            // Those of a deployment that was cancelled.
            subscriptions.retain(|subscription| !subscription.deliveries.is_closed());
            let label = self.label.clone();
            holdfast_runtime::io_pool::spawn_owned(move || run(subscriptions, label))
        });
    }
}

async fn run(mut subscriptions: Vec<CdcSubscription>, label: String) {
    let Some(access) = subscriptions.first().map(|first| first.table.access.clone()) else {
        return;
    };
    let _dropper = access.drops_slot.then(|| SlotDropper(access.clone()));
    let outcome = match access.database.dialect {
        SqlDialect::Postgres => Box::pin(capture::<PostgresSource>(&mut subscriptions, &label)).await,
        SqlDialect::MySql => Box::pin(capture::<MySqlSource>(&mut subscriptions, &label)).await,
    };
    for subscription in subscriptions {
        if let Err(error) = &outcome {
            subscription.link.failure.get_or_init(|| error.clone());
        }
        drop(subscription.deliveries);
        subscription.wake.wake();
    }
}

/// Runs one session after another. A failure of the first connection is reported at once, so that a wrong address shows.
async fn capture<D: CdcDatabase>(subscriptions: &mut [CdcSubscription], label: &str) -> CdcResult<()> {
    let access = subscriptions[0].table.access.clone();
    let mut failing_since = None;
    loop {
        let outcome = match CaptureSession::<D>::open(&access, label, subscriptions).await {
            Ok(session) => {
                let opened_at = Instant::now();
                let outcome = session.run().await;
                if failing_since.is_none() || opened_at.elapsed() >= STABLE_SESSION {
                    failing_since = Some(Instant::now());
                }
                outcome
            }
            Err(error) => Err(error),
        };
        let may_retry = failing_since
            .is_some_and(|since| since.elapsed() < access.database.reconnect_timeout)
            && subscriptions.iter().all(|subscription| subscription.is_resumable);
        match outcome {
            Err(error) if may_retry && error.is_transient() => {
                tracing::warn!(database = %access.database, %error, "reconnecting to continue change data capture");
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
            Err(error) if skip_log(subscriptions, &error) => {}
            outcome => return outcome,
        }
    }
}
