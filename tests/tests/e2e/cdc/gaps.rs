//! Changes whose rows the log lacks: a job that goes by key reads its table again, and blocks only where rows may stay.

use super::audits::await_audits;
use super::capture::{Capture, table};
use super::readers::{self, ID_AND_N, create};
use super::resnapshots::{await_end, by_key, follow};
use super::unlogged::while_stopped;
use super::{start_writes, stop_writes};
use anyhow::{Context, Result, ensure};
use arrow::datatypes::DataType::{Date32, Int32, Timestamp};
use arrow::datatypes::TimeUnit::Microsecond;
use holdfast_dataflow::resnapshot::ResnapshotEffect::{Differences, Overwrites};
use test_kit::database::{Product, Server};

pub fn a_copy_follows_rewritten_values(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "priced", Overwrites)?;
    server.sql(server.either(
        "ALTER TABLE priced ALTER n TYPE bigint USING n * 100",
        "ALTER TABLE priced MODIFY n int AS (id * 100) STORED",
    ))?;
    server.sql("DELETE FROM priced WHERE id = 1")?;
    capture.expect_rows(0, &["2\t200"])
}

pub fn a_copy_compares_its_keys(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "renumbered", Overwrites)?;
    let widened = [
        "INSERT INTO renumbered VALUES (3, 3)",
        "ALTER TABLE renumbered ALTER id TYPE bigint, ALTER n TYPE bigint USING -n",
        "DELETE FROM renumbered WHERE id = 1",
    ];
    while_stopped(server, &mut capture, &widened)?;
    capture.expect_rows(0, &["2\t-2", "3\t-3"])?;
    await_end(&mut capture)?;
    let shifted = [
        "ALTER TABLE renumbered ALTER id TYPE int USING id + 10",
        "INSERT INTO renumbered VALUES (20, 0)",
    ];
    while_stopped(server, &mut capture, &shifted)?;
    capture.accept("its keys are no longer those that the job has written")?;
    assert_eq!(capture.rows(0), ["2\t-2", "3\t-3"]);
    capture.restore()?;
    capture.expect_rows(0, &["12\t-2", "13\t-3", "2\t-2", "20\t0", "3\t-3"])
}

pub fn a_copy_follows_a_swap(server: &mut Server) -> Result<()> {
    let swap = |name: &str, copy: &str, rows: &str| {
        format!(
            "CREATE TABLE {copy} LIKE {name}; INSERT INTO {copy} SELECT id, n + 1 FROM {name} WHERE {rows};
             RENAME TABLE {name} TO retired, {copy} TO {name}; DROP TABLE retired"
        )
    };
    let mut capture = follow(server, "reloaded", Overwrites)?;
    server.sql(&swap("reloaded", "_reloaded_new", "true"))?;
    capture.expect_rows(0, &["1\t2", "2\t3"])?;
    await_end(&mut capture)?;
    server.sql(&swap("reloaded", "_reloaded_new", "id = 1"))?;
    capture.accept("its keys are no longer")?;
    let mut capture = readers::follow(server, "restaged")?;
    let altered = swap("restaged", "_restaged_gho", "true");
    server.sql(&format!("{altered}; INSERT INTO restaged VALUES (3, 3)"))?;
    capture.accept("has other values than the job, so it was replaced with shop._restaged_gho by RENAME")?;
    assert_eq!(capture.rows(0), ["1\t1", "2\t2"]);
    capture.restore()?;
    // The accepted difference is not found again.
    server.sql("RENAME TABLE restaged TO aside, aside TO restaged; INSERT INTO restaged VALUES (4, 4)")?;
    capture.expect_rows(0, &["1\t1", "2\t2", "3\t3", "4\t4"])?;
    capture.stop();
    server.sql(
        "CREATE TABLE daily (day date PRIMARY KEY, n int); INSERT INTO daily VALUES ('2024-01-01', 1)",
    )?;
    let daily = table(server, "daily", &[("day", Date32), ("n", Int32)], &[]);
    let mut capture = Capture::start(vec![by_key(daily, Overwrites)])?;
    capture.expect_rows(0, &["2024-01-01\t1"])?;
    let moved = |days: u32| {
        format!(
            "CREATE TABLE staged LIKE daily; INSERT INTO staged SELECT day + INTERVAL {days} DAY, n + 1 FROM daily;
             RENAME TABLE daily TO retired, staged TO daily; DROP TABLE retired"
        )
    };
    server.sql(&moved(0))?;
    await_end(&mut capture)?;
    server.sql(&moved(1))?;
    capture.accept("its keys are no longer")
}

/// A job that cannot read its table again compares checksums, whatever its query sees of the concurrent commits.
pub fn harmless_swaps_under_random_writes(server: &mut Server) -> Result<()> {
    server.sql("DELETE FROM halt")?;
    let writer = start_writes(server)?;
    let capture = Capture::start(vec![table(server, "items", ID_AND_N, &[])]).and_then(|mut capture| {
        for _ in 0..3 {
            server.sql("RENAME TABLE items TO aside, aside TO items")?;
            let before = capture.rows(0);
            capture.until("a change", |capture| capture.rows(0) != before)?;
        }
        Ok(capture)
    });
    let mut capture = capture.and_then(|mut capture| {
        server.sql("INSERT INTO items VALUES (-1, 0)")?;
        capture.until("the last row", |capture| {
            capture.rows(0).iter().any(|row| row == "-1\t0")
        })?;
        await_audits(&mut capture).map(|()| capture)
    });
    stop_writes(server, writer)?;
    server.sql("DELETE FROM items WHERE id = -1")?;
    if let Ok(capture) = &mut capture {
        capture.expect_copy(server, 0, "SELECT * FROM items")?;
    }
    capture.map(drop)
}

/// No known zone has these offsets.
pub fn the_offsets_of_the_server(server: &mut Server) -> Result<()> {
    server.as_root(
        "INSERT INTO mysql.time_zone VALUES (9000, 'N'); INSERT INTO mysql.time_zone_name VALUES ('Own/Zone', 9000);
         INSERT INTO mysql.time_zone_transition_type VALUES (9000, 0, 3600, 0, 'A'), (9000, 1, 8400, 1, 'B');
         INSERT INTO mysql.time_zone_transition VALUES (9000, 1700000007, 1), (9000, 1700200000, 0);
         SET GLOBAL time_zone = 'Own/Zone'",
    )?;
    let outcome = || {
        let insert = |first: u32| {
            format!(
                "SET time_zone = '+00:00'; INSERT INTO stamped SELECT {first} + s, FROM_UNIXTIME(1700000000.123456 + s)
                 FROM (SELECT 6 AS s UNION SELECT 7 UNION SELECT 199999 UNION SELECT 200000) AS seconds"
            )
        };
        server.sql(&format!(
            "CREATE TABLE stamped (id int PRIMARY KEY, at timestamp(6) NULL); {}",
            insert(0)
        ))?;
        let columns = [("id", Int32), ("at", Timestamp(Microsecond, None))];
        let spec = table(server, "stamped", &columns, &[]);
        let mut capture = Capture::start(vec![spec])?;
        capture.expect_copy(server, 0, "SELECT * FROM stamped")?;
        server.sql(&insert(1_000_000))?;
        capture.expect_copy(server, 0, "SELECT * FROM stamped")
    };
    let outcome = outcome();
    server.as_root("SET GLOBAL time_zone = SYSTEM")?;
    outcome
}

/// The readers are given no state and no sink that could apply a cascade.
pub fn cascades(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE owners (id int PRIMARY KEY); INSERT INTO owners VALUES (1), (2), (3), (4), (5);
         CREATE TABLE carts (id int PRIMARY KEY, owner int, note text,
           FOREIGN KEY (owner) REFERENCES owners (id) ON DELETE CASCADE);
         INSERT INTO carts SELECT id, id, '' FROM owners",
    )?;
    server.as_root(
        "CREATE USER reader IDENTIFIED BY 'reader'; GRANT SELECT, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO reader",
    )?;
    create(server, "picks")?;
    let spec = table(
        server,
        "picks",
        ID_AND_N,
        &[("username", "reader"), ("password", "reader")],
    );
    let mut copy = Capture::start(vec![by_key(spec.clone(), Overwrites)])?;
    copy.expect_rows(0, &["1\t1", "2\t2"])?;
    server.sql(
        "ALTER TABLE picks ADD CONSTRAINT cart FOREIGN KEY (n) REFERENCES carts (id) ON DELETE CASCADE ON UPDATE CASCADE;
         UPDATE carts SET note = 'a'; ALTER TABLE carts ADD first int FIRST; UPDATE carts SET first = id;
         INSERT INTO owners VALUES (6); BEGIN; DELETE FROM owners; ROLLBACK; SET foreign_key_checks = 0;
         DELETE FROM carts WHERE id = 5; INSERT INTO picks VALUES (3, 3), (4, 4)",
    )?;
    copy.expect_copy(server, 0, "SELECT * FROM picks")?;
    ensure!(copy.markers.is_empty(), "a resnapshot without a cascade");
    server.sql("UPDATE carts SET id = 11 WHERE id = 1")?;
    copy.expect_copy(server, 0, "SELECT * FROM picks")
        .context("an update")?;
    // MySQL logs its cascades from version 9.6 on.
    let is_logged = server.product == Product::MySql;
    if !is_logged {
        await_end(&mut copy)?;
    }
    for owner in [1, 2] {
        while_stopped(
            server,
            &mut copy,
            &[&format!("DELETE FROM owners WHERE id = {owner}")],
        )?;
        if is_logged {
            copy.expect_copy(server, 0, "SELECT * FROM picks")?;
        } else {
            copy.accept("a change of shop.owners cascaded through the foreign key 'cart'")?;
            copy.markers.clear();
            copy.restore()?;
            await_end(&mut copy)?;
        }
    }
    copy.stop();
    let mut state = Capture::start(vec![by_key(spec, Differences)])?;
    state.expect_rows(0, &["3\t3", "4\t4"])?;
    // Only the checkpoint still has the foreign key.
    let dropped = "DELETE FROM owners WHERE id = 3; ALTER TABLE picks DROP FOREIGN KEY cart";
    while_stopped(server, &mut state, &[dropped])?;
    state.expect_rows(0, &["4\t4"])?;
    if !is_logged {
        await_end(&mut state)?;
    }
    state.markers.clear();
    server.sql("DELETE FROM owners; INSERT INTO picks VALUES (5, 5)")?;
    state.expect_rows(0, &["4\t4", "5\t5"])?;
    ensure!(state.markers.is_empty(), "a resnapshot without a foreign key");
    Ok(())
}

pub fn triggers_in_statement_format(server: &mut Server) -> Result<()> {
    let mut capture = readers::follow(server, "stocked")?;
    server.sql("CREATE TABLE sold (id int); SET binlog_format = STATEMENT; INSERT INTO sold VALUES (1)")?;
    server.sql("DELETE FROM stocked WHERE id = 2")?;
    capture.expect_rows(0, &["1\t1"])?;
    capture.await_checkpoint()?;
    server.as_root(
        "CREATE TRIGGER shop.sale AFTER INSERT ON shop.sold FOR EACH ROW UPDATE stocked SET n = n - 1",
    )?;
    let sell = "SET binlog_format = STATEMENT; INSERT INTO sold VALUES (1)";
    server.sql(sell)?;
    capture.accept("the trigger or view of shop.sold")?;
    capture.stop();
    let mut capture = Capture::start(vec![by_key(capture.tables.remove(0), Overwrites)])?;
    capture.expect_rows(0, &["1\t0"])?;
    server.sql(sell)?;
    capture.expect_rows(0, &["1\t-1"])
}
