//! PostgreSQL's replication slot: creates it, and takes it over from an earlier attempt.

use super::server::{POLL_PAUSE, PostgresSource, WAIT_QUIET, literal, parse_lsn, quote};
use crate::core::error::{CdcError, CdcResult, START_AGAIN};
use crate::options::LogAccess;
use crate::sql::with_advice;
use holdfast_sql_client::WireConnection;
use std::time::{Duration, Instant};

/// Pauses of [`POLL_PAUSE`] in which the connection of an earlier attempt must end.
const RELEASE_POLLS_MAX: u32 = 250;
/// A worker cannot tell a cancelled job from one that restarts. The next attempt has taken the slot by this time.
const DROP_DELAY: Duration = Duration::from_secs(15);
/// From this version on, standbys synchronize the slots that have `failover`.
const FAILOVER_VERSION: u32 = 170_000;
const CREATE_ADVICE: &str = "the user needs REPLICATION, and the slot a valid name";

/// Drops the slot some time after it is itself dropped, unless the slot is in use then.
pub(crate) struct SlotDropper(pub LogAccess);

impl Drop for SlotDropper {
    fn drop(&mut self) {
        let access = self.0.clone();
        holdfast_runtime::io_pool::spawn(move || async move {
            tokio::time::sleep(DROP_DELAY).await;
            let sql = format!(
                "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = {} AND NOT active",
                literal(&access.slot)
            );
            let dropped = async {
                WireConnection::open(&access.database, "holdfast", false)
                    .await?
                    .rows(&sql)
                    .await
            };
            if let Err(error) = dropped.await {
                tracing::warn!(slot = access.slot, %error, "failed to drop the replication slot");
            }
        });
    }
}

impl PostgresSource {
    /// A new slot waits for the transactions of all databases. The server would wait without a word, and create the slot even
    /// after the job is cancelled.
    async fn await_transactions(&mut self) -> CdcResult<()> {
        let own = self.new_xid().await?;
        let mut quiet_since = Some(Instant::now());
        while !self.have_ended_up_to(&own).await? {
            if quiet_since
                .take_if(|since| since.elapsed() >= WAIT_QUIET)
                .is_some()
            {
                let sql = "SELECT concat('process ', pid, ' in the database ', datname), age(backend_xid) \
                           FROM pg_stat_activity WHERE backend_xid IS NOT NULL \
                           UNION ALL SELECT concat('the prepared transaction ', gid), age(p.transaction) \
                           FROM pg_prepared_xacts p ORDER BY 2 DESC LIMIT 1";
                for [oldest] in self.control.query::<1>(sql).await? {
                    self.warnings.report(
                        "new replication slots that wait for an open transaction",
                        1,
                        || format!("'{}' waits for {oldest}; end that transaction", self.access.slot),
                    );
                }
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
        // The writers of the tables are among them.
        self.newly_published.clear();
        Ok(())
    }

    async fn create_slot(&mut self) -> CdcResult<()> {
        self.await_transactions().await?;
        let has_failover = self.version >= FAILOVER_VERSION && self.access.slot_failover != Some(false);
        let sql = format!(
            "SELECT pg_create_logical_replication_slot({}, 'pgoutput'{})",
            literal(&self.access.slot),
            if has_failover { ", failover => true" } else { "" }
        );
        let created = self.control.rows(&sql).await;
        created
            .map(drop)
            .map_err(|error| with_advice(error, CREATE_ADVICE))
    }

    /// Creates a slot that the server drops with the replication connection, and returns its position.
    pub(super) async fn create_temporary_slot(&mut self, has_position: bool) -> CdcResult<u64> {
        if has_position {
            return Err(CdcError::permanent(
                "the query has lost its connection, and with it its temporary replication slot; run it again, or set \
                 'restart-strategy.type' so that it uses the slot of 'slot.name'"
                    .to_owned(),
            ));
        }
        let [process] = self.control.query_row("SELECT pg_backend_pid()").await?;
        self.access.slot = format!("holdfast_query_{process}");
        self.await_transactions().await?;
        let command = format!(
            "CREATE_REPLICATION_SLOT {} TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT",
            quote(&self.access.slot)
        );
        let created = self.replication().await?.query_row::<2>(&command).await;
        let [_, lsn] = created.map_err(|error| with_advice(error, CREATE_ADVICE))?;
        parse_lsn(&lsn)
    }

    /// Applies `debezium.slot.failover` to an unused slot. `failover` is what the slot has.
    async fn apply_failover(&mut self, failover: &str) -> CdcResult<()> {
        match self.access.slot_failover {
            Some(true) if self.version < FAILOVER_VERSION => {
                self.warnings
                    .report("replication slots that no standby synchronizes", 1, || {
                        format!(
                            "'{}': 'debezium.slot.failover' needs PostgreSQL 17",
                            self.access.slot
                        )
                    });
            }
            Some(wanted) if wanted != (failover == "true") => {
                let command = format!(
                    "ALTER_REPLICATION_SLOT {} (FAILOVER {wanted})",
                    quote(&self.access.slot)
                );
                self.replication().await?.rows(&command).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Makes sure that the slot exists and is free, and returns its confirmed position.
    pub(super) async fn acquire_slot(&mut self, has_position: bool) -> CdcResult<u64> {
        let slot = self.access.slot.clone();
        let sql = format!(
            "SELECT plugin, database = current_database(), confirmed_flush_lsn, to_jsonb(s) ->> 'wal_status', active_pid, \
             (SELECT application_name FROM pg_stat_activity WHERE pid = active_pid), \
             to_jsonb(s) ->> 'invalidation_reason', to_jsonb(s) ->> 'failover' \
             FROM pg_replication_slots s WHERE slot_name = {}",
            literal(&slot)
        );
        let refuse = |reason: String| {
            Err(CdcError::permanent(format!(
                "the replication slot '{slot}' {reason}"
            )))
        };
        let drop_it = format!("run SELECT pg_drop_replication_slot('{slot}')");
        for _ in 0..RELEASE_POLLS_MAX {
            let Some(
                [
                    plugin,
                    is_local,
                    confirmed,
                    status,
                    pid,
                    holder,
                    invalidation,
                    failover,
                ],
            ) = self.control.query(&sql).await?.pop()
            else {
                if has_position {
                    return refuse(format!(
                        "does not exist, so the changes since the job's checkpoint are lost: it was dropped, or the server \
                         is another one after a database failover; {START_AGAIN}"
                    ));
                }
                self.create_slot().await?;
                continue;
            };
            if plugin != "pgoutput" || is_local != "t" {
                return refuse(format!(
                    "is not a pgoutput slot of this database; set another 'slot.name', or {drop_it}"
                ));
            }
            if status == "lost" || !invalidation.is_empty() {
                // Nothing can continue from it.
                if !has_position {
                    let dropping = format!("SELECT pg_drop_replication_slot({})", literal(&slot));
                    self.control.rows(&dropping).await?;
                    continue;
                }
                let cause = match invalidation.as_str() {
                    "" | "wal_removed" => "removed its log because of max_slot_wal_keep_size".to_owned(),
                    "idle_timeout" => "invalidated it because of idle_replication_slot_timeout".to_owned(),
                    other => format!("invalidated it with the reason {other}"),
                };
                return refuse(format!("is lost: the server {cause}; {START_AGAIN}"));
            }
            if pid.is_empty() {
                self.apply_failover(&failover).await?;
                return parse_lsn(&confirmed);
            }
            // The connection of a worker that hangs or is cut off lasts until wal_sender_timeout.
            let job = |label: &str| label.rsplit_once(' ').map(|(job, _)| job.to_owned());
            if job(&holder) == job(&self.label) && holder <= self.label {
                self.control
                    .rows(&format!("SELECT pg_terminate_backend({})", literal(&pid)))
                    .await?;
            } else if !holder.is_empty() {
                return Err(CdcError::transient(format!(
                    "the replication slot '{slot}' is in use by '{holder}'; give each job its own 'slot.name'"
                )));
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
        Err(CdcError::transient(format!(
            "the replication slot '{slot}' is in use; give each job its own 'slot.name'"
        )))
    }
}
