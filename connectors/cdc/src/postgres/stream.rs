//! The replication connection to PostgreSQL, and the task that tells the slot how far completed checkpoints have come.

use super::pgoutput::PgOutputDecoder;
use super::relation::DescribedRelation;
use super::server::{PostgresSource, literal, quote};
use crate::core::error::{CdcError, CdcResult, START_AGAIN};
use crate::core::log::{ChangeLog, ChangeLogEvent, LoggedChange};
use crate::core::table::CdcTable;
use crate::position::{ChangeLogPosition, WalCommit, WalHistory, WalPosition};
use crate::sql::{fill_within, with_advice};
use holdfast_sql_client::{WireConnection, WireWriter};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

/// Also under backpressure, so that `wal_sender_timeout` does not end the connection.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// How often a stream is interrupted to advance its slot. The server then decodes the log since the slot's `restart_lsn` again.
const ADVANCE_INTERVAL: Duration = Duration::from_secs(60);
/// With `*`, any connection that reports a flush position counts as a synchronous standby. Commits would wait for the job's
/// checkpoints, and return although no standby has them.
pub(super) const ANY_STANDBY_COUNTS: &str = "current_setting('synchronous_standby_names') LIKE '%*%'";

#[derive(Default)]
struct WalProgress {
    received_lsn: AtomicU64,
    is_status_due: Notify,
    /// To where the slot must be advanced outside the stream; 0 if it need not.
    advance_lsn: AtomicU64,
    is_ending: AtomicBool,
}

pub(crate) struct WalStream {
    pub(super) connection: WireConnection,
    decoder: PgOutputDecoder,
    start: WalPosition,
    tables: Vec<Arc<CdcTable>>,
    progress: Arc<WalProgress>,
    status: Option<AbortOnDropHandle<()>>,
}

pub(super) fn lsn_text(lsn: u64) -> String {
    format!("{:X}/{:X}", lsn >> 32, lsn & 0xffff_ffff)
}

struct StatusReporter {
    writer: WireWriter,
    /// The session's other connections are not watched under backpressure.
    monitor: WireConnection,
    progress: Arc<WalProgress>,
    checkpointed_lsns: Vec<Arc<AtomicU64>>,
    slot_lsn: u64,
    /// From when the stream may be interrupted; `None` if its slot would not survive that.
    advance_at: Option<Instant>,
}

impl StatusReporter {
    async fn run(mut self) {
        // The stream's reader notices the end too. A server that shuts down would otherwise wait until all is confirmed.
        let _ = self.report().await;
        let _ = self.writer.terminate().await;
    }

    async fn report(&mut self) -> Result<(), holdfast_sql_client::Error> {
        let query = format!("SELECT {ANY_STANDBY_COUNTS}");
        let mut asked_at: Option<Instant> = None;
        let mut would_be_standby = false;
        while !self.progress.is_ending.load(Relaxed) {
            if asked_at.is_none_or(|at| at.elapsed() >= STATUS_INTERVAL) {
                asked_at = Some(Instant::now());
                let [answer] = self.monitor.query_row(&query).await?;
                would_be_standby = answer == "t";
            }
            let checkpointed = self.checkpointed_lsns.iter().map(|lsn| lsn.load(Relaxed));
            let confirmed_lsn = checkpointed.min().unwrap_or_default().max(self.slot_lsn);
            if !would_be_standby {
                self.slot_lsn = confirmed_lsn;
            } else if confirmed_lsn > self.slot_lsn && self.advance_at.is_some_and(|at| at <= Instant::now())
            {
                self.progress.advance_lsn.store(confirmed_lsn, Relaxed);
            }
            let received_lsn = self.progress.received_lsn.load(Relaxed);
            let flush_lsn = if would_be_standby { 0 } else { confirmed_lsn };
            self.writer.report(received_lsn, flush_lsn, true).await?;
            let _ = tokio::time::timeout(STATUS_INTERVAL, self.progress.is_status_due.notified()).await;
        }
        Ok(())
    }
}

impl PostgresSource {
    /// Starts to read the log for all of the job's tables, or for none. The slot must have been acquired.
    pub(super) async fn stream(
        &mut self,
        start: WalPosition,
        tables: Vec<Arc<CdcTable>>,
    ) -> CdcResult<WalStream> {
        let monitor = WireConnection::open(&self.access.database, &self.label, false).await?;
        let mut connection = self.take_replication().await?;
        let command = format!(
            "START_REPLICATION SLOT {} LOGICAL {} (proto_version '1', publication_names '{}')",
            quote(&self.access.slot),
            lsn_text(start.lsn),
            quote(&self.access.publication).replace('\'', "''"),
        );
        let writer = connection.start_replication(&command).await;
        let progress = Arc::<WalProgress>::default();
        let advance_at = self
            .advanced_at
            .map_or_else(Instant::now, |at| at + ADVANCE_INTERVAL);
        let reporter = StatusReporter {
            writer: writer.map_err(|error| with_advice(error, START_AGAIN))?,
            monitor,
            progress: progress.clone(),
            checkpointed_lsns: self.checkpointed_lsns[..tables.len()].to_vec(),
            slot_lsn: self.confirmed_lsn,
            advance_at: (!self.access.has_temporary_slot).then_some(advance_at),
        };
        let last = start
            .history
            .map_or(WalCommit::none_since(start.lsn), |history| history.last);
        Ok(WalStream {
            connection,
            decoder: PgOutputDecoder::new(tables.clone(), start.lsn, last),
            start: self.position(start.lsn, last),
            tables,
            progress,
            status: Some(AbortOnDropHandle::new(tokio::task::spawn_local(reporter.run()))),
        })
    }

    /// Advances the slot by a query, which needs it unused, and continues the stream.
    pub(super) async fn advance_slot(&mut self, log: &mut WalStream) -> CdcResult<()> {
        log.end().await;
        self.confirmed_lsn = self.acquire_slot(true).await?;
        let lsn = log.progress.advance_lsn.load(Relaxed);
        if lsn > self.confirmed_lsn {
            let sql = format!(
                "SELECT pg_replication_slot_advance({}, '{}')",
                literal(&self.access.slot),
                lsn_text(lsn)
            );
            let advanced = self.control.rows(&sql).await;
            advanced.map_err(|error| {
                with_advice(
                    error,
                    "name the standbys in synchronous_standby_names, instead of *",
                )
            })?;
            self.confirmed_lsn = lsn;
        }
        self.advanced_at = Some(Instant::now());
        *log = self.stream(log.wal_position(), log.tables.clone()).await?;
        Ok(())
    }
}

impl WalStream {
    /// The last boundary, and the last transaction that has begun.
    pub(super) fn boundary(&self) -> (u64, WalCommit) {
        (self.decoder.lsn, self.decoder.last_commit)
    }

    fn wal_position(&self) -> WalPosition {
        let (lsn, last) = self.boundary();
        WalPosition {
            lsn,
            history: self.start.history.map(|history| WalHistory { last, ..history }),
            ..self.start
        }
    }

    /// Tells the server to end the connection, which frees the slot a moment later.
    pub(super) async fn end(&mut self) {
        self.progress.is_ending.store(true, Relaxed);
        self.request_progress();
        if let Some(status) = self.status.take() {
            let _ = status.await;
        }
    }
}

impl ChangeLog<PostgresSource> for WalStream {
    async fn receive(&mut self, wait: Duration) -> CdcResult<Option<usize>> {
        fill_within(&mut self.connection, wait).await
    }

    fn next_event(&mut self) -> CdcResult<ChangeLogEvent<DescribedRelation>> {
        loop {
            if let Some(event) = self.decoder.events.pop_front() {
                return Ok(event);
            }
            if !self.decoder.is_in_transaction && self.progress.advance_lsn.load(Relaxed) != 0 {
                return Ok(ChangeLogEvent::NeedsRewind);
            }
            let Some(message) = self
                .connection
                .poll_log()
                .map_err(|error| with_advice(error, START_AGAIN))?
            else {
                self.progress.received_lsn.store(self.decoder.lsn, Relaxed);
                if std::mem::take(&mut self.decoder.owes_reply) {
                    self.request_progress();
                }
                return Ok(ChangeLogEvent::NeedsInput);
            };
            self.decoder
                .decode(message)
                .ok_or_else(|| CdcError::malformed("message of pgoutput"))?;
        }
    }

    fn change(&self) -> &LoggedChange<u32> {
        &self.decoder.change
    }

    fn position(&self) -> ChangeLogPosition {
        ChangeLogPosition::Wal(self.wal_position())
    }

    fn has_reached(&self, position: &ChangeLogPosition) -> bool {
        matches!(position, ChangeLogPosition::Wal(wal) if wal.lsn <= self.decoder.lsn)
    }

    fn request_progress(&self) {
        self.progress.is_status_due.notify_one();
    }
}
