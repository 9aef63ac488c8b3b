//! Finds the settings and definitions under which the binlog lacks changes. Only the privileges of the manual are needed.

use super::layout::BinlogColumn;
use super::server::MySqlSource;
use super::stream::{GRANT_ADVICE, warn};
use super::value::BinlogEncoding;
use crate::core::error::{CdcError, CdcResult, START_AGAIN};
use crate::core::shape::SourceTableName;
use crate::core::table::CdcTable;
use crate::position::{ServerFeed, ServerSubscription};
use crate::sql::{query_if_possible, with_advice};

/// The column `Replica_SQL_Running` of `SHOW REPLICA STATUS`.
const SQL_THREAD_RUNNING: usize = 11;

/// `binlog-do-db` and `binlog-ignore-db`, as lists with commas.
struct BinlogFilters {
    logged: String,
    ignored: String,
}

impl MySqlSource {
    async fn filters(&mut self) -> CdcResult<BinlogFilters> {
        let status = self.control.query::<4>(self.show_status).await;
        let [_, _, logged, ignored] = status
            .map_err(|error| with_advice(error, GRANT_ADVICE))?
            .pop()
            .unwrap_or_default();
        Ok(BinlogFilters { logged, ignored })
    }

    fn check_logged(
        &self,
        filters: &BinlogFilters,
        table: &CdcTable,
        name: &SourceTableName,
    ) -> CdcResult<()> {
        let is_in = |list: &str| {
            list.split(',').any(|listed| {
                listed == name.schema || self.server.folds_case && listed.to_lowercase() == name.schema
            })
        };
        let is_logged = if filters.logged.is_empty() {
            !is_in(&filters.ignored)
        } else {
            is_in(&filters.logged)
        };
        if is_logged {
            return Ok(());
        }
        Err(CdcError::permanent(format!(
            "table '{}': the server does not log the changes of {name}; change its binlog-do-db or binlog-ignore-db",
            table.name
        )))
    }

    fn logs_replicated_changes(&self) -> bool {
        ["log_slave_updates", "log_replica_updates"]
            .iter()
            .any(|name| self.variable(name) == "ON")
    }

    /// Whether the server applies the changes of another.
    pub(super) async fn is_replicating(&mut self) -> CdcResult<bool> {
        // MariaDB's SHOW REPLICA STATUS needs a privilege of its own.
        if self.server.is_mariadb {
            let status = self
                .control
                .query::<2>("SHOW GLOBAL STATUS LIKE 'Slaves_running'")
                .await?;
            return Ok(self.variable("wsrep_on") == "ON" || status.iter().any(|[_, count]| count != "0"));
        }
        // The second name is that before MySQL 8.0.22.
        for sql in ["SHOW REPLICA STATUS", "SHOW SLAVE STATUS"] {
            let channels = query_if_possible::<{ SQL_THREAD_RUNNING + 1 }>(&mut self.control, sql).await?;
            if channels
                .iter()
                .any(|channel| channel[SQL_THREAD_RUNNING] == "Yes")
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// At the start of a session, for tables that were described.
    pub(super) async fn check_subscription(
        &mut self,
        subscription: &ServerSubscription,
        names: &[&SourceTableName],
    ) -> CdcResult<()> {
        let (table, warnings) = (&subscription.table, &subscription.warnings);
        let filters = self.filters().await?;
        for name in names.iter().copied() {
            self.check_logged(&filters, table, name)?;
            let is_read = |column: &&BinlogColumn| table.read_type(&column.name).is_some();
            for column in self.described.get(name).into_iter().flatten().filter(is_read) {
                if BinlogEncoding::of(column) == BinlogEncoding::Skipped {
                    return Err(CdcError::permanent(format!(
                        "table '{}': column '{}' of {name} has the character set {}, which is not supported; convert it to utf8mb4",
                        table.name, column.name, column.charset
                    )));
                }
            }
        }
        if self.variable("read_only") == "ON" && !self.logs_replicated_changes() {
            let what = "read-only servers whose binlog lacks replicated changes";
            warn(table, warnings, what, "set log_slave_updates = ON");
        }
        Ok(())
    }

    /// Repeated while the job runs, for what can change without a statement in the binlog.
    pub(super) async fn check_settings(&mut self, feeds: &[&mut ServerFeed<'_>]) -> CdcResult<()> {
        let filters = self.filters().await?;
        if !(filters.logged.is_empty() && filters.ignored.is_empty()) {
            for (name, _) in self.base_tables().await? {
                for feed in feeds.iter().filter(|feed| feed.table.matches(&name)) {
                    self.check_logged(&filters, &feed.table, &name)?;
                }
            }
        }
        if self.logs_replicated_changes() || !self.is_replicating().await? {
            return Ok(());
        }
        for feed in feeds {
            if !feed.table.skipped_operations.contains(&b't') {
                return Err(CdcError::permanent(format!(
                    "table '{}': the server is a replica whose binlog lacks the replicated changes; read its primary, or \
                     restart it with log_slave_updates = ON (log_replica_updates); if the job has run on it meanwhile, it has \
                     missed changes; {START_AGAIN}; if the job's tables are written only on this server, set \
                     'debezium.skipped.operations' = 't'",
                    feed.table.name
                )));
            }
            feed.warn("replicas whose binlog lacks replicated changes", || {
                "set log_slave_updates = ON".to_owned()
            });
        }
        Ok(())
    }
}
