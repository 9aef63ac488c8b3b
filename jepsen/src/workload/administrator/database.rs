//! PostgreSQL, MySQL or MariaDB, whose tables the job copies to an exactly-once changelog in files. The sum of that changelog
//! has to equal what the server's own client selects, so a change that was lost or repeated at any time shows.

use super::AdministeredServer;
use crate::context::RunContext;
use crate::model::changelog::Multiset;
use crate::model::schema::{Migration, Schema};
use crate::plan::administration::ServerKind;
use crate::workload::output::{ChangelogFiles, Output};
use anyhow::{Context, Result, bail};
use holdfast_drill::seed::Stream;
use serde_json::json;
use test_kit::database::{Product, SHOP, Server};
use test_kit::ports::free_port;
use test_kit::wait::{self, SOON};

const LOGICAL_SLOTS: &str = "FROM pg_replication_slots WHERE slot_type = 'logical'";

pub(super) struct Database {
    server: Server,
    schema: Schema,
    /// The tables at the time of the server's backup.
    backup: Option<Schema>,
    replica: Option<Server>,
    output: Output,
    copy: ChangelogFiles,
    /// The server's rows, until it is written again.
    rows: Option<Multiset>,
}

/// Whether a standby of PostgreSQL can continue the job's slot.
fn has_slot(replica: &Server) -> Result<bool> {
    let slots = replica.as_root(&format!("SELECT 1 {LOGICAL_SLOTS} AND synced AND NOT temporary"))?;
    Ok(!slots.is_empty())
}

impl Database {
    pub(super) fn start(context: &RunContext, kind: ServerKind, product: Product) -> Result<Self> {
        let server = match product {
            Product::Postgres => Server::start_postgres_18()?,
            Product::MariaDb | Product::MySql => Server::start_logging(product, free_port()?)?,
        };
        let schema = Schema::new(kind);
        server.sql(&schema.create(&mut Stream::new(context.seed(), "rows")))?;
        Ok(Self {
            server,
            schema,
            backup: None,
            replica: None,
            output: Output::below(context.sinks(), "copy"),
            copy: ChangelogFiles::default(),
            rows: None,
        })
    }

    fn is_postgres(&self) -> bool {
        self.server.product == Product::Postgres
    }

    fn end_sessions(&self) -> Result<()> {
        if self.is_postgres() {
            let end =
                format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{SHOP}'");
            return self.server.as_root(&end).map(drop);
        }
        let sessions = format!("SELECT id FROM information_schema.processlist WHERE user = '{SHOP}'");
        for id in self.server.as_root(&sessions)?.lines() {
            // It may have ended by itself.
            let _ = self.server.as_root(&format!("KILL {id}"));
        }
        Ok(())
    }

    fn drop_slots(&self) -> Result<()> {
        let sql = format!(
            "SELECT pg_terminate_backend(active_pid, 1000) {LOGICAL_SLOTS};
             SELECT pg_drop_replication_slot(slot_name) {LOGICAL_SLOTS}"
        );
        // The job can take its slot again between the two statements.
        wait::until("the slot to be dropped", SOON, || {
            self.server.as_root(&sql).map(Some)
        })
        .map(drop)
    }

    /// Runs an operation on the whole server, and returns the terms for it.
    fn operate_server(&mut self, operation: &str) -> Result<&'static [&'static str]> {
        match operation {
            "rotate-log" => {
                let rotate = self
                    .server
                    .either("SELECT pg_switch_wal(); CHECKPOINT", "FLUSH BINARY LOGS");
                self.server.as_root(rotate)?;
            }
            "end-sessions" => self.end_sessions()?,
            "crash" => {
                self.server.kill_9()?;
                self.server.restart()?;
            }
            "failover" => {
                let replica = self.replica.take().context("there is no replica")?;
                let loses_slot = self.is_postgres() && !has_slot(&replica)?;
                self.server.fail_over(replica)?;
                if loses_slot {
                    return Ok(&["slot"]);
                }
            }
            "restore" => {
                self.schema = self.backup.take().context("there is no backup")?;
                self.server.restore_backup()?;
                // The new log passes the job's position, in transactions and in bytes.
                self.server
                    .sql(&"UPDATE items SET stock = stock + 1 WHERE id < 40;".repeat(60))?;
                return Ok(&["restore", "backup"]);
            }
            "lose-log" if self.is_postgres() => {
                self.drop_slots()?;
                return Ok(&["slot"]);
            }
            "lose-log" => {
                self.server
                    .as_root("FLUSH BINARY LOGS; PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY")?;
                return Ok(&["purge"]);
            }
            _ => bail!("unknown operation '{operation}'"),
        }
        Ok(&[])
    }
}

impl AdministeredServer for Database {
    fn script(&self) -> String {
        let connector = self.server.either(
            "'connector' = 'postgres-cdc', 'schema-name' = 'public', 'debezium.slot.failover' = 'true'",
            "'connector' = 'mysql-cdc'",
        );
        let (tables, query) = self.schema.script(&format!(
            "{connector},
  'hostname' = '127.0.0.1', 'port' = '{}', 'username' = '{SHOP}', 'password' = '{SHOP}', 'database-name' = '{SHOP}',
  'scan.incremental.snapshot.chunk.size' = '25'",
            self.server.port
        ));
        // The setting keeps the rows in state, so that a new snapshot can repair deletions.
        format!(
            "SET 'table.exec.source.cdc-events-duplicate' = 'true';
{tables}
CREATE TABLE results (content STRING) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'debezium-json');
INSERT INTO results
{query};
",
            self.output.path()
        )
    }

    fn prepare(&mut self, operation: &str) -> Result<bool> {
        match operation {
            "restore" => {
                self.server.back_up()?;
                self.backup = Some(self.schema.clone());
            }
            "failover" => {
                let replica = self.server.start_replica()?;
                if self.is_postgres() {
                    // The slot has to pass the standby's start first. If it never arrives, the failover loses it.
                    let _ = wait::until_true("a synchronised slot", SOON, || {
                        self.server
                            .as_root("SELECT txid_current(), pg_log_standby_snapshot()")?;
                        has_slot(&replica)
                    });
                }
                self.replica = Some(replica);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn operate(&mut self, operation: &str, random: &mut Stream) -> Result<Migration> {
        self.rows = None;
        let Some(migration) = self.schema.operate(operation, random) else {
            return Ok(Migration {
                statements: Vec::new(),
                causes: self.operate_server(operation)?,
            });
        };
        for statement in &migration.statements {
            // PostgreSQL's bug 18351 fails a rewrite of the table for as long as an older snapshot exists.
            let is_passing = |error: &anyhow::Error| format!("{error:#}").contains("missing chunk number");
            let attempt =
                || Ok(Some(self.server.sql(statement)).filter(|done| !done.as_ref().is_err_and(is_passing)));
            wait::until("a rewrite without the server's bug 18351", SOON, attempt)??;
        }
        Ok(migration)
    }

    fn write(&mut self, random: &mut Stream) -> Result<()> {
        self.rows = None;
        self.server.sql(&self.schema.write(random)).map(drop)
    }

    fn surplus(&mut self) -> Result<Multiset> {
        let rows = match self.rows.take() {
            Some(rows) => rows,
            None => {
                let lines = self.server.sql(&self.schema.query())?;
                Multiset::of_objects(lines.lines().map(|line| json!({"content": line})))
            }
        };
        self.copy.refresh(&self.output)?;
        let mut surplus = self.copy.rows.clone();
        surplus.add_all(&rows, -1);
        self.rows = Some(rows);
        Ok(surplus)
    }

    fn remove_job(&mut self) -> Result<()> {
        self.end_sessions()?;
        if self.is_postgres() {
            self.drop_slots()?;
            for name in self
                .server
                .sql("SELECT quote_ident(pubname) FROM pg_publication")?
                .lines()
            {
                self.server.sql(&format!("DROP PUBLICATION {name}"))?;
            }
        }
        Ok(())
    }
}
