//! The replication connection to PostgreSQL, and the task that tells the slot how far completed checkpoints have come.

use super::pgoutput::PgOutputDecoder;
use crate::database::{ChangeLog, ChangeLogEvent, LoggedChange};
use crate::error::{CdcError, CdcResult, START_AGAIN, with_advice};
use crate::hub::{CdcReaderLink, CdcSubscription};
use crate::position::{ChangeLogPosition, WalPosition};
use crate::table::LogAccess;
use holdfast_sql_client::{SqlDialect, WireConnection, WireWriter};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

/// Also under backpressure, so that `wal_sender_timeout` does not end the connection.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct WalProgress {
    received_lsn: AtomicU64,
    is_status_due: Notify,
}

pub(crate) struct WalStream {
    connection: WireConnection,
    decoder: PgOutputDecoder,
    start: WalPosition,
    progress: Arc<WalProgress>,
    _status: AbortOnDropHandle<()>,
}

pub(super) fn lsn_text(lsn: u64) -> String {
    format!("{:X}/{:X}", lsn >> 32, lsn & 0xffff_ffff)
}

/// Ends when the connection is lost, which its reader notices too.
async fn report_status(mut writer: WireWriter, progress: Arc<WalProgress>, readers: Vec<Arc<CdcReaderLink>>) {
    let mut reported_lsn = 0;
    loop {
        let _ = tokio::time::timeout(STATUS_INTERVAL, progress.is_status_due.notified()).await;
        let confirmed_lsn = readers
            .iter()
            .map(|reader| reader.confirmed_lsn.load(Relaxed))
            .min()
            .unwrap_or_default();
        let received_lsn = progress.received_lsn.load(Relaxed);
        let has_advanced = std::mem::replace(&mut reported_lsn, confirmed_lsn) < confirmed_lsn;
        if has_advanced && writer.report(received_lsn, confirmed_lsn, false).await.is_err() {
            return;
        }
        // A server that shuts down waits until the last reported position is its own, so that one is what was received.
        if writer.report(received_lsn, 0, true).await.is_err() {
            return;
        }
    }
}

impl WalStream {
    pub(super) async fn start(
        mut connection: WireConnection,
        access: &LogAccess,
        start: WalPosition,
        subscriptions: &[CdcSubscription],
    ) -> CdcResult<Self> {
        let command = format!(
            "START_REPLICATION SLOT {} LOGICAL {} (proto_version '1', publication_names '{}')",
            SqlDialect::Postgres.quote(&access.slot),
            lsn_text(start.lsn),
            SqlDialect::Postgres
                .quote(&access.publication)
                .replace('\'', "''"),
        );
        let writer = connection.start_replication(&command).await;
        let writer = writer.map_err(|error| with_advice(error, START_AGAIN))?;
        let progress = Arc::<WalProgress>::default();
        let readers = subscriptions
            .iter()
            .map(|subscription| subscription.link.clone())
            .collect();
        let tables = subscriptions
            .iter()
            .map(|subscription| subscription.table.clone())
            .collect();
        Ok(Self {
            connection,
            decoder: PgOutputDecoder::new(tables, start.lsn),
            start,
            _status: AbortOnDropHandle::new(tokio::spawn(report_status(writer, progress.clone(), readers))),
            progress,
        })
    }
}

impl ChangeLog for WalStream {
    fn connection(&mut self) -> &mut WireConnection {
        &mut self.connection
    }

    fn next_event(&mut self) -> CdcResult<ChangeLogEvent> {
        loop {
            if let Some(event) = self.decoder.events.pop_front() {
                return Ok(event);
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

    fn change(&self) -> &LoggedChange {
        &self.decoder.change
    }

    fn position(&self) -> ChangeLogPosition {
        ChangeLogPosition::Wal(WalPosition {
            lsn: self.decoder.lsn,
            ..self.start
        })
    }

    fn has_reached(&self, position: &ChangeLogPosition) -> bool {
        matches!(position, ChangeLogPosition::Wal(wal) if wal.lsn <= self.decoder.lsn)
    }

    fn request_progress(&self) {
        self.progress.is_status_due.notify_one();
    }
}
