//! Snapshots while the log and queries disagree about a change.

use super::capture::{Capture, table};
use super::readers::{ID_AND_N, follow};
use anyhow::{Result, ensure};
use test_kit::database::{Product, Server};
use test_kit::wait::{self, SOON};

/// Starts a snapshot while a commit waits. `delay` makes commits wait, `waiting` counts them, and `release` ends the wait.
fn snapshot_beside_a_waiting_commit(
    server: &Server,
    delay: impl Fn() -> Result<()>,
    waiting: &str,
    release: impl Fn() -> Result<()>,
) -> Result<()> {
    server.sql("DROP TABLE IF EXISTS awaited")?;
    let tables = follow(server, "awaited")?.tables;
    delay()?;
    let mut writer = server.start_sql("UPDATE awaited SET n = 7")?;
    let capture = wait::until_true("the commit to wait", SOON, || Ok(server.as_root(waiting)? == "1"))
        .and_then(|()| Capture::start(tables))
        .and_then(|mut capture| capture.expect_waiting_snapshot().map(|()| capture));
    release()?;
    ensure!(writer.wait()?.success(), "the writer failed");
    capture?.expect_rows(0, &["1\t7", "2\t7"])
}

pub fn semi_synchronous_replica(server: &mut Server) -> Result<()> {
    let is_mysql = server.product == Product::MySql;
    if is_mysql && server.sql("SELECT 1 FROM mysql.plugin")?.is_empty() {
        server.sql("INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'")?;
    }
    let role = if is_mysql { "source" } else { "master" };
    let set = |setting| {
        server
            .sql(&format!("SET GLOBAL rpl_semi_sync_{role}_{setting}"))
            .map(drop)
    };
    set("wait_point = AFTER_SYNC")?;
    set("timeout = 3600000")?;
    let waiting = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE STATE LIKE '%semi-sync%'";
    snapshot_beside_a_waiting_commit(server, || set("enabled = ON"), waiting, || set("enabled = OFF"))
}

/// For MySQL without GTIDs.
pub fn hidden_commits(server: &mut Server) -> Result<()> {
    server.arguments += " --performance-schema=ON --gtid-mode=OFF --enforce-gtid-consistency=OFF";
    server.kill_9()?;
    server.restart()?;
    // This user may read only its database, but no other session runs a statement.
    let tables = follow(server, "hidden")?.tables;
    server.as_root(
        "CREATE USER wide IDENTIFIED BY 'wide'; GRANT SELECT, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO wide",
    )?;
    let mut sleeper = server.start_sql("DO SLEEP(600)")?;
    let sleeping = "SELECT ID FROM information_schema.PROCESSLIST WHERE STATE = 'User sleep'";
    let session = wait::until("a session", SOON, || {
        Ok(server.sql(sleeping)?.parse::<u64>().ok())
    })?;
    let login = [("username", "wide"), ("password", "wide")];
    let outcome = Capture::start(vec![table(server, "hidden", ID_AND_N, &login)])
        .and_then(|mut capture| capture.expect_rows(0, &["1\t1", "2\t2"]))
        .and_then(|()| Capture::start(tables)?.accept("may miss a commit"));
    server.sql(&format!("KILL QUERY {session}"))?;
    sleeper.wait()?;
    outcome
}

pub fn synchronous_standby(server: &mut Server) -> Result<()> {
    let set = |names: &str| {
        server.as_root(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'"))?;
        server.as_root("SELECT pg_reload_conf()")?;
        wait::until_true("the setting", SOON, || {
            Ok(server.as_root("SHOW synchronous_standby_names")? == names)
        })?;
        // Commits learn of the setting from the checkpointer.
        server.as_root("CHECKPOINT").map(drop)
    };
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    snapshot_beside_a_waiting_commit(server, || set("absent"), waiting, || set(""))
}

/// The write comes after the snapshot's transaction has begun, and its query sees it all the same.
pub fn keyless_myisam(server: &mut Server) -> Result<()> {
    server.sql("CREATE TABLE heap (id int, n int) ENGINE = MyISAM; INSERT INTO heap VALUES (1, 1)")?;
    let session = |condition| {
        let sql = format!("SELECT ID FROM information_schema.PROCESSLIST WHERE {condition}");
        wait::until("a session", SOON, || Ok(server.sql(&sql)?.parse::<u64>().ok()))
    };
    let mut gate = server.start_sql("DO GET_LOCK('gate', 0), SLEEP(600)")?;
    let sleeper = session("STATE = 'User sleep'")?;
    let mut writer = server
        .start_sql("LOCK TABLES heap WRITE; DO GET_LOCK('gate', 600); INSERT INTO heap VALUES (2, 2)")?;
    session("STATE = 'User lock'")?;
    let mut capture = Capture::start(vec![table(server, "heap", ID_AND_N, &[])])?;
    let is_locked_out = "SELECT 1 FROM information_schema.PROCESSLIST WHERE STATE LIKE 'Waiting for table%'";
    capture.until("the snapshot's query", |_| {
        server.sql(is_locked_out).unwrap() == "1"
    })?;
    server.sql(&format!("KILL QUERY {sleeper}"))?;
    gate.wait()?;
    ensure!(writer.wait()?.success(), "the writer failed");
    capture.until("the snapshot", |capture| !capture.rows(0).is_empty())?;
    server.sql("INSERT INTO heap VALUES (3, 3)")?;
    capture.expect_rows(0, &["1\t1", "2\t2", "3\t3"])
}
