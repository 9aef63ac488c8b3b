//! What PostgreSQL's administrators and other users do beside a job.

use super::capture::{Capture, table};
use super::readers::{ID_AND_N, create, follow};
use super::stop_writes;
use super::unlogged::{expect_refusal, while_stopped};
use anyhow::{Result, ensure};
use holdfast_dataflow::graph::TableSpec;
use std::process::Command;
use test_kit::database::Server;
use test_kit::wait::{self, SOON};

fn expect_warning(capture: &mut Capture, text: &str) -> Result<()> {
    capture.until(text, |capture| {
        let warnings = capture.warnings.list();
        warnings.iter().any(|warning| warning.to_string().contains(text))
    })
}

fn by_key(spec: TableSpec) -> TableSpec {
    TableSpec {
        primary_key: vec![0],
        retracts_by_key: true,
        ..spec
    }
}

pub fn restored_backup(server: &mut Server) -> Result<()> {
    let (data, backup) = (server.file("data"), server.file("backup"));
    let mut capture = follow(server, "backed_up")?;
    capture.stop();
    server.kill_9()?;
    let copied = Command::new("cp").arg("-a").args([&data, &backup]).status();
    server.restart()?;
    ensure!(copied?.success(), "cp failed");
    server.sql("INSERT INTO backed_up VALUES (3, 3)")?;
    capture.restore()?;
    capture.expect_rows(0, &["1\t1", "2\t2", "3\t3"])?;
    capture.await_checkpoint()?;
    capture.stop();
    let lost_lsn = server.sql("SELECT pg_current_wal_lsn()")?;
    server.kill_9()?;
    std::fs::remove_dir_all(&data)?;
    std::fs::rename(&backup, &data)?;
    server.restart()?;
    capture.restore()?;
    capture.expect_error("a restored backup")?;
    wait::until_true("the log to outgrow the lost one", SOON, || {
        server.sql("INSERT INTO backed_up SELECT max(id) + generate_series(1, 1000), 0 FROM backed_up")?;
        Ok(server.sql(&format!("SELECT pg_current_wal_flush_lsn() > '{lost_lsn}'"))? == "t")
    })?;
    capture.restore()?;
    capture.expect_error("a restored backup")?;
    // A server that is restored with its memory has the start time that the position has.
    let started = "SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint";
    let started_us: u64 = server.sql(started)?.parse()?;
    capture.edit_position(|position| position["log"]["wal"]["history"]["started_us"] = started_us.into())?;
    capture.restore()?;
    capture.expect_error("a restored backup")
}

pub fn publishing_breaks_no_writer(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE unkeyed (id int, n int) PARTITION BY LIST (id); CREATE TABLE unkeyed_a PARTITION OF unkeyed DEFAULT;
         ALTER TABLE unkeyed REPLICA IDENTITY FULL; INSERT INTO unkeyed VALUES (1, 1);
         CREATE TABLE indexed (id int NOT NULL, n int); CREATE UNIQUE INDEX once ON indexed (id);
         ALTER TABLE indexed REPLICA IDENTITY USING INDEX once; DROP INDEX once; INSERT INTO indexed VALUES (1, 1);
         CREATE TABLE rekeyed (id int PRIMARY KEY, n int)",
    )?;
    let for_all = [
        ("debezium.publication.name", "everything"),
        ("debezium.publication.autocreate.mode", "all_tables"),
    ];
    for (spec, cause) in [
        (
            by_key(table(server, "unkeyed", ID_AND_N, &[])),
            "unkeyed_a has no primary key",
        ),
        (
            table(server, "indexed", ID_AND_N, &[]),
            "indexed has no primary key",
        ),
        (
            table(server, "rekeyed", ID_AND_N, &for_all),
            "publishing all tables would make",
        ),
    ] {
        expect_refusal(spec, cause)?;
    }
    server.sql("UPDATE unkeyed SET n = 2; UPDATE indexed SET n = 2")?;
    let mut capture = Capture::start(vec![table(server, "rekeyed", ID_AND_N, &[])])?;
    while_stopped(
        server,
        &mut capture,
        &["ALTER TABLE rekeyed DROP CONSTRAINT rekeyed_pkey"],
    )?;
    expect_warning(&mut capture, "rekeyed has no primary key")
}

pub fn publishing_hides_no_partition(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE whole (id int PRIMARY KEY, n int) PARTITION BY LIST (id); CREATE TABLE piece PARTITION OF whole DEFAULT",
    )?;
    let spec = |name, slot| {
        let options = [("debezium.publication.name", "pieces"), ("slot.name", slot)];
        by_key(table(server, name, ID_AND_N, &options))
    };
    let mut capture = Capture::start(vec![spec("piece", "of_piece")])?;
    expect_refusal(spec("whole", "of_whole"), "would hide their partition piece")?;
    server.sql("INSERT INTO whole VALUES (1, 1)")?;
    capture.expect_rows(0, &["1\t1"])?;
    capture.stop();
    let dropped = || {
        server
            .sql("SELECT pg_drop_replication_slot('of_piece')")
            .map(Some)
    };
    wait::until("the slot to be dropped", SOON, dropped).map(drop)
}

pub fn new_and_inherited_tables(server: &mut Server) -> Result<()> {
    create(server, "month_1")?;
    let mut capture = Capture::start(vec![table(server, "month_.", ID_AND_N, &[])])?;
    capture.expect_rows(0, &["1\t1", "2\t2"])?;
    let created = "CREATE TABLE month_2 (LIKE month_1 INCLUDING ALL); INSERT INTO month_2 VALUES (3, 3);
        CREATE TABLE month_3 (LIKE month_1); CREATE TABLE month_4 (LIKE month_1 INCLUDING ALL);
        CREATE TABLE archive () INHERITS (month_1)";
    while_stopped(server, &mut capture, &[created])?;
    capture.expect_rows(0, &["1\t1", "2\t2", "3\t3"])?;
    expect_warning(&mut capture, "month_3 has no primary key")?;
    expect_warning(&mut capture, "public.archive inherits from public.month_1")?;
    capture.until("the snapshots", |capture| {
        capture.checkpoint()
            && String::from_utf8_lossy(&capture.saved[0].0[0].position).contains(r#""tables":[]"#)
    })?;
    let written = "UPDATE month_3 SET n = 0; INSERT INTO month_2 VALUES (4, 4)";
    while_stopped(server, &mut capture, &["DROP TABLE month_4", written])?;
    capture.expect_rows(0, &["1\t1", "2\t2", "3\t3", "4\t4"])?;
    for (unread, cause) in [
        ("archive", "archive inherits from"),
        ("month_3", "month_3 has no primary key"),
    ] {
        while_stopped(
            server,
            &mut capture,
            &[&format!("INSERT INTO {unread} VALUES (9, 9)")],
        )?;
        capture.accept(cause)?;
        capture.restore()?;
    }
    server.sql("DELETE FROM month_1 WHERE id = 1")?;
    capture.expect_rows(0, &["2\t2", "3\t3", "4\t4"])
}

/// The log never has what the transaction wrote before the table was published.
pub fn open_transaction_in_an_added_table(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "steady")?;
    capture.tables.push(create(server, "gained")?);
    server.sql("DELETE FROM halt")?;
    let writer = server.start_sql(
        "DO $$ BEGIN INSERT INTO gained VALUES (3, 3);
         WHILE NOT EXISTS (SELECT FROM halt) LOOP PERFORM pg_sleep(0.01); END LOOP; END $$",
    )?;
    let has_written = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    let outcome =
        wait::until_true("the write", SOON, || Ok(server.sql(has_written)? == "1")).and_then(|()| {
            capture.restore()?;
            server.sql("INSERT INTO steady VALUES (3, 3)")?;
            capture.expect_rows(0, &["1\t1", "2\t2", "3\t3"])?;
            expect_warning(&mut capture, "may have written public.gained")
        });
    stop_writes(server, writer)?;
    outcome?;
    capture.expect_rows(1, &["1\t1", "2\t2", "3\t3"])
}

pub fn new_partition_with_the_default_identity(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE grown (id int PRIMARY KEY, n int) PARTITION BY LIST (id); ALTER TABLE grown REPLICA IDENTITY FULL",
    )?;
    let mut capture = Capture::start(vec![by_key(table(server, "grown", ID_AND_N, &[]))])?;
    let statements = [
        "CREATE TABLE grown_a PARTITION OF grown DEFAULT; INSERT INTO grown VALUES (1, 1), (2, 2)",
        "UPDATE grown SET n = 7; DELETE FROM grown WHERE id = 1",
    ];
    while_stopped(server, &mut capture, &statements)?;
    capture.expect_rows(0, &["2\t7"])
}

pub fn only_jobs_leave_a_slot(server: &mut Server) -> Result<()> {
    let job = create(server, "glanced")?;
    let query = TableSpec {
        is_never_resumed: true,
        ..job.clone()
    };
    let registry = holdfast_connectors::registry();
    let leftover = registry.source(&job)?.properties().leftover.unwrap_or_default();
    ensure!(
        leftover.contains("pg_drop_replication_slot('holdfast')"),
        "{leftover}"
    );
    ensure!(
        registry.source(&query)?.properties().leftover.is_none(),
        "the query leaves a slot"
    );
    let mut capture = Capture::start(vec![query])?;
    server.sql("INSERT INTO glanced VALUES (3, 3)")?;
    capture.expect_rows(0, &["1\t1", "2\t2", "3\t3"])?;
    let slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_name LIKE 'holdfast_query%'";
    ensure!(server.sql(slots)? == "1", "the query has no slot of its own");
    capture.stop();
    wait::until_true("the slot to go", SOON, || Ok(server.sql(slots)? == "0"))?;

    let mut ended = job;
    ended.options.insert("slot.name".to_owned(), "left".to_owned());
    let source = registry.source(&ended)?;
    server.sql("SELECT pg_create_logical_replication_slot('left', 'pgoutput')")?;
    server.sql("INSERT INTO glanced VALUES (4, 4)")?;
    let found = source.find_leftover()?;
    ensure!(
        found
            .as_ref()
            .is_some_and(|slot| slot.bytes > 0 && !slot.is_in_use),
        "{found:?}"
    );
    source.delete_leftover()?;
    ensure!(source.find_leftover()?.is_none(), "the slot stays");
    Ok(source.delete_leftover()?)
}

pub fn the_job_is_no_synchronous_standby(server: &mut Server) -> Result<()> {
    let set = |names: &str| {
        server.as_root(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'"))?;
        server.as_root("SELECT pg_reload_conf()").map(drop)
    };
    let holds = |sql: &str| server.as_root(sql).is_ok_and(|answer| answer == "t");
    let reports = "SELECT count(flush_lsn) = 1 FROM pg_stat_replication";
    let mut capture = follow(server, "unsynced")?;
    capture.until("flush_lsn", |_| holds(reports))?;
    set("*")?;
    let outcome = capture.until("no flush_lsn", |_| !holds(reports)).and_then(|()| {
        // A session advances the slot at its first chance, and then only once a minute.
        while_stopped(server, &mut capture, &[])?;
        let insert = |id| {
            server.sql(&format!(
                "SET synchronous_commit = local; INSERT INTO unsynced VALUES ({id}, 0)"
            ))
        };
        let slot = "FROM pg_replication_slots WHERE slot_name = 'holdfast'";
        let before = server.sql(&format!("SELECT confirmed_flush_lsn {slot}"))?;
        insert(3)?;
        let has_advanced = format!("SELECT confirmed_flush_lsn > '{before}' {slot}");
        capture.until("the slot to advance", |capture| {
            capture.checkpoint() && holds(&has_advanced)
        })?;
        insert(4)?;
        capture.expect_rows(0, &["1\t1", "2\t2", "3\t0", "4\t0"])?;
        ensure!(!holds(reports), "the job counts as a standby");
        Ok(())
    });
    set("")?;
    outcome
}
