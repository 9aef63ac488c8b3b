//! PostgreSQL's publication and replication slot: creates them, and checks that they still have what the job needs.

use super::stream::lsn_text;
use super::{POLL_PAUSE, PostgresSource, literal, parse_lsn, quote};
use crate::error::{CdcError, CdcResult, START_AGAIN, with_advice};
use crate::position::WalPosition;
use crate::shape::{SourceTableName, TableShape};
use crate::table::{LogAccess, PublicationMode};
use holdfast_sql_client::{SqlDialect, WireConnection};
use std::time::Duration;

/// Pauses of [`POLL_PAUSE`] in which the connection of an earlier attempt must end.
const RELEASE_POLLS_MAX: u32 = 250;
/// A worker cannot tell a cancelled job from one that restarts. The next attempt has taken the slot by this time.
const DROP_DELAY: Duration = Duration::from_secs(15);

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
    /// Makes the publication have these tables. Returns those that it still lacks.
    pub(super) async fn publish(
        &mut self,
        tables: &[TableShape],
        may_add: bool,
    ) -> CdcResult<Vec<SourceTableName>> {
        let missing = self.unpublished(tables).await?;
        if missing.is_empty() || !may_add || self.access.publication_mode == PublicationMode::Disabled {
            return Ok(missing);
        }
        let name = quote(&self.access.publication);
        let list: Vec<_> = missing
            .iter()
            .map(|table| format!("ONLY {}", table.sql(SqlDialect::Postgres)))
            .collect();
        let list = list.join(", ");
        let exists = format!(
            "SELECT 1 FROM pg_publication WHERE pubname = {}",
            literal(&self.access.publication)
        );
        let via_root = if self.version >= 130_000 {
            " WITH (publish_via_partition_root = true)"
        } else {
            ""
        };
        let sql = match (
            self.control.rows(&exists).await?.is_empty(),
            self.access.publication_mode,
        ) {
            (true, PublicationMode::AllTables) => {
                format!("CREATE PUBLICATION {name} FOR ALL TABLES{via_root}")
            }
            (true, _) => format!("CREATE PUBLICATION {name} FOR TABLE {list}{via_root}"),
            (false, _) => format!("ALTER PUBLICATION {name} ADD TABLE {list}"),
        };
        if let Err(error) = self.control.rows(&sql).await {
            // Another job has created the publication at the same time.
            return match error.server_code.as_deref() {
                Some("42710" | "23505") if sql.starts_with("CREATE") => {
                    Box::pin(self.publish(tables, may_add)).await
                }
                Some("42710" | "23505") => self.unpublished(tables).await,
                _ => Err(with_advice(
                    error,
                    &format!("have the table's owner or a superuser run {sql}"),
                )),
            };
        }
        // What a running transaction has written so far is not published, so the job must start after its commit.
        self.await_transactions().await?;
        self.unpublished(tables).await
    }

    async fn unpublished(&mut self, tables: &[TableShape]) -> CdcResult<Vec<SourceTableName>> {
        let published = self.published().await?;
        let names = tables.iter().map(|table| table.name.clone());
        Ok(names
            .filter(|name| !published.iter().any(|known| known.name == *name))
            .collect())
    }

    /// Makes sure that the slot exists and is free, and returns its confirmed position.
    pub(super) async fn acquire_slot(&mut self, has_position: bool) -> CdcResult<u64> {
        let slot = self.access.slot.clone();
        let sql = format!(
            "SELECT plugin, database = current_database(), confirmed_flush_lsn, to_jsonb(s) ->> 'wal_status', active_pid, \
             (SELECT application_name FROM pg_stat_activity WHERE pid = active_pid) \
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
            let Some([plugin, is_local, confirmed, status, pid, holder]) =
                self.control.query(&sql).await?.pop()
            else {
                if has_position {
                    return refuse(format!(
                        "does not exist, so the changes since the job's checkpoint are lost: it was dropped, or the server \
                         is another one after a database failover; {START_AGAIN}"
                    ));
                }
                let create = format!(
                    "SELECT pg_create_logical_replication_slot({}, 'pgoutput')",
                    literal(&slot)
                );
                let created = self.control.rows(&create).await;
                created.map_err(|error| {
                    with_advice(error, "the user needs REPLICATION, and the slot a valid name")
                })?;
                continue;
            };
            if plugin != "pgoutput" || is_local != "t" {
                return refuse(format!(
                    "is not a pgoutput slot of this database; set another 'slot.name', or {drop_it}"
                ));
            }
            if status == "lost" {
                return refuse(format!(
                    "is lost: the server removed its log because of max_slot_wal_keep_size; {drop_it}; {START_AGAIN}"
                ));
            }
            if pid.is_empty() {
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

    /// PostgreSQL silently starts a stream at the slot's position if an older one is asked for, so this must be checked before.
    pub(super) async fn check_history(&mut self, position: &WalPosition) -> CdcResult<()> {
        let now = self.identify().await?;
        let mut end_lsn = now.lsn;
        if position.system == now.system && position.timeline < now.timeline {
            let command = format!("TIMELINE_HISTORY {}", now.timeline);
            let [_, history] = self.replication().await?.query_row(&command).await?;
            let switch = history
                .lines()
                .find_map(|line| line.strip_prefix(&format!("{}\t", position.timeline)));
            end_lsn = parse_lsn(switch.and_then(|rest| rest.split('\t').next()).unwrap_or("0/0"))?;
        }
        let lsn = lsn_text(position.lsn);
        if position.system != now.system || position.timeline > now.timeline || position.lsn > end_lsn {
            return Err(CdcError::permanent(format!(
                "the server's log does not contain the job's position {lsn}: it is another server, or a database failover \
                 or a restored backup has lost transactions that the job has read; {START_AGAIN}"
            )));
        }
        if position.lsn < self.confirmed_lsn {
            return Err(CdcError::permanent(format!(
                "the replication slot '{}' has advanced past the job's position {lsn}, so changes are lost: the slot was \
                 created anew, or another job has used it, or the job was restored from an old savepoint; {START_AGAIN}",
                self.access.slot
            )));
        }
        Ok(())
    }
}
