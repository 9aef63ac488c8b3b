//! What the binlog of MySQL and MariaDB has beside committed rows in today's formats.

use super::capture::{Capture, table};
use super::readers::{ID_AND_N, create, follow};
use super::unlogged::{expect_refusal, while_stopped};
use anyhow::{Context, Result};
use arrow::datatypes::DataType::{Int32, Int64, Utf8};
use test_kit::database::{Product, Server};

pub fn rollbacks(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE lasting (id int PRIMARY KEY, n int) ENGINE = MyISAM; INSERT INTO lasting VALUES (0, 0)",
    )?;
    let mut capture = Capture::start(vec![
        create(server, "undone")?,
        table(server, "lasting", ID_AND_N, &[]),
    ])?;
    capture.expect_rows(0, &["1\t1", "2\t2"])?;
    capture.expect_rows(1, &["0\t0"])?;
    for statements in [
        "BEGIN; +; SAVEPOINT `A b`; +; !; ROLLBACK TO `a B`; +; COMMIT",
        "BEGIN; +; !; SAVEPOINT a; +; SAVEPOINT b; +; ROLLBACK TO b; +; ROLLBACK TO a; +; ROLLBACK TO a; +; COMMIT",
        "BEGIN; +; !; SAVEPOINT a; +; SAVEPOINT a; +; ROLLBACK TO a; +; SAVEPOINT b; +; ROLLBACK TO b; COMMIT",
        "BEGIN; SAVEPOINT a; +; !; ROLLBACK TO a; +; COMMIT",
        "BEGIN; +; !; ROLLBACK",
        "BEGIN; +; CREATE TEMPORARY TABLE scratch (id int); ROLLBACK",
        "XA START 'a'; +; !; XA END 'a'; XA ROLLBACK 'a'",
    ] {
        let sql = format!("{statements}; +").replace('+', "UPDATE undone SET n = n + 1");
        server.sql(&sql.replace('!', "UPDATE lasting SET n = n + 1"))?;
        capture
            .expect_copy(server, 0, "SELECT * FROM undone")
            .context(statements)?;
        capture
            .expect_copy(server, 1, "SELECT * FROM lasting")
            .context(statements)?;
    }
    Ok(())
}

pub fn transaction_too_large_to_hold(server: &mut Server) -> Result<()> {
    server.sql("DROP TABLE IF EXISTS bulky")?;
    let mut capture = follow(server, "bulky")?;
    let rows: Vec<_> = (3..2000).map(|id| format!("({id}, 0, NULL)")).collect();
    // Each has an old and a new row of 1 MiB.
    let updates = "UPDATE bulky SET n = n + 1, body = REPEAT('x', 1 << 20) WHERE id = 1;".repeat(36);
    server.sql(&format!(
        "ALTER TABLE bulky ADD body longblob; BEGIN; {updates} SAVEPOINT a; DELETE FROM bulky;
         CREATE TEMPORARY TABLE scratch (id int); ROLLBACK TO a; INSERT INTO bulky VALUES {}; COMMIT;
         DELETE FROM bulky WHERE id = 2",
        rows.join(", ")
    ))?;
    capture.until("a part of the transaction", |capture| {
        capture.rows(0).len() > 2 && capture.checkpoint()
    })?;
    capture.restore()?;
    capture.expect_copy(server, 0, "SELECT id, n FROM bulky")
}

pub fn xa_transactions(server: &mut Server) -> Result<()> {
    create(server, "elsewhere")?;
    let mut capture = follow(server, "branched")?;
    let write = |id, table| format!("XA START '{id}'; UPDATE {table} SET n = n + 1; XA END '{id}'");
    let prepare = |id, table| format!("{}; XA PREPARE '{id}'", write(id, table));
    // MariaDB frees a prepared transaction a moment after its client has gone.
    let end = |sql| test_kit::wait::until(sql, test_kit::wait::SOON, || server.sql(sql).map(Some));
    server.sql(&format!("{}; XA ROLLBACK 'a'", prepare("a", "branched")))?;
    server.sql("XA START 'r'; SELECT * FROM branched; XA END 'r'; XA PREPARE 'r'; XA COMMIT 'r'")?;
    server.sql(&prepare("b", "elsewhere"))?;
    server.sql(&format!("{}; XA COMMIT 'c' ONE PHASE", write("c", "branched")))?;
    capture.expect_rows(0, &["1\t2", "2\t3"])?;
    while_stopped(server, &mut capture, &[])?;
    end("XA COMMIT 'b'")?;
    server.sql("DELETE FROM branched WHERE id = 2")?;
    capture.expect_rows(0, &["1\t2"])?;
    server.sql(&format!("{}; XA COMMIT 'd'", prepare("d", "branched")))?;
    capture.expect_rows(0, &["1\t3"])?;
    // The checkpoint is after its rows, which the next session must read again.
    server.sql(&prepare("f", "branched").replace("n + 1", "n + 1 WHERE id = 1"))?;
    server.sql("INSERT INTO branched VALUES (9, 9)")?;
    capture.expect_rows(0, &["1\t3", "9\t9"])?;
    while_stopped(server, &mut capture, &[])?;
    end("XA COMMIT 'f'")?;
    server.sql("DELETE FROM branched WHERE id = 9")?;
    capture.expect_rows(0, &["1\t4"])?;
    capture.stop();
    server.sql(&prepare("e", "branched"))?;
    let mut capture = Capture::start(capture.tables)?;
    capture.expect_rows(0, &["1\t4"])?;
    end("XA COMMIT 'e'")?;
    capture.expect_error("prepared before the job began")
}

pub fn exchanged_partitions(server: &mut Server) -> Result<()> {
    let exchange = "EXCHANGE PARTITION p WITH TABLE shop.plain";
    // The captured table, the table that has a row, the clause, and the cause.
    let mut cases = vec![
        ("parted", "parted", exchange, "parted had rows swapped"),
        ("parted", "plain", exchange, "parted had rows swapped"),
        ("plain", "parted", exchange, "plain had rows swapped"),
        ("plain", "plain", exchange, "plain had rows swapped"),
    ];
    if server.product == Product::MariaDb {
        cases.push((
            "plain.*",
            "parted",
            "CONVERT PARTITION p TO TABLE plain2",
            "plain2 got rows",
        ));
        cases.push((
            "parted",
            "parted",
            "CONVERT TABLE plain TO PARTITION r VALUES IN (3)",
            "parted got rows",
        ));
    }
    for (captured, filled, clause, cause) in cases {
        server.sql(
            "DROP TABLE IF EXISTS parted, plain; CREATE TABLE plain (id int PRIMARY KEY, n int);
             CREATE TABLE parted (id int PRIMARY KEY, n int)
             PARTITION BY LIST (id) (PARTITION p VALUES IN (1), PARTITION q VALUES IN (2))",
        )?;
        let mut capture = Capture::start(vec![table(
            server,
            captured,
            ID_AND_N,
            &[("scan.startup.mode", "latest-offset")],
        )])?;
        server.sql(&format!(
            "INSERT INTO {filled} VALUES (1, 1); ALTER TABLE parted {clause}"
        ))?;
        capture.expect_error(cause)?;
    }
    Ok(())
}

/// The catalog has other labels, another sign and another character set than the rows in the binlog.
pub fn columns_several_statements_behind(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE moods (id int PRIMARY KEY, v enum('a', '😀') NOT NULL, word varchar(9) CHARSET latin1) COLLATE utf8mb4_bin;
         INSERT INTO moods VALUES (1, '😀', 'é')",
    )?;
    let mut capture = Capture::start(vec![table(
        server,
        "moods",
        &[("id", Int64), ("v", Utf8), ("word", Utf8)],
        &[],
    )])?;
    capture.expect_rows(0, &["1\t😀\té"])?;
    let statements = r"SET sql_mode = 'STRICT_ALL_TABLES'; UPDATE moods SET id = 2;
        ALTER TABLE moods MODIFY v enum('a', '😀', '😁 '), MODIFY id int unsigned, MODIFY word varchar(10) CHARSET latin1;
        INSERT INTO moods VALUES (4000000000, '😁', 'é'), (3, 'a', '');
        SET sql_mode = 'STRICT_ALL_TABLES,NO_BACKSLASH_ESCAPES';
        ALTER TABLE moods MODIFY v enum('😁', 'b\n', '😀', 'a', x'7a'), MODIFY id bigint, MODIFY word text;
        INSERT INTO moods VALUES (5, 2, 'é'), (6, 'z', ''); UPDATE moods SET id = id + 10";
    while_stopped(server, &mut capture, &[statements])?;
    capture.expect_copy(server, 0, "SELECT * FROM moods")
}

pub fn load_data_as_a_statement(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "loaded")?;
    let file = server.file("rows.tsv");
    std::fs::write(&file, "3\t3\n")?;
    server.sql(&format!(
        "SET binlog_format = STATEMENT; LOAD DATA INFILE '{}' INTO TABLE loaded",
        file.display()
    ))?;
    capture.expect_error("binlog_format is not ROW")
}

/// Without fractional digits these are the formats of MySQL 5.5, and with them those of MariaDB 5.3.
pub fn old_time_formats(server: &mut Server) -> Result<()> {
    for digits in 0..=6 {
        let name = format!("aged{digits}");
        server.sql(&format!(
            "SET GLOBAL mysql56_temporal_format = OFF;
             CREATE TABLE {name} (a time({digits}), b datetime({digits}), c timestamp({digits}) NULL, id int PRIMARY KEY);
             SET GLOBAL mysql56_temporal_format = ON, SESSION time_zone = '+00:00';
             INSERT INTO {name} VALUES ('-838:59:58.012345', '1000-01-01 00:00:00.012345', '1970-01-02 00:00:00.012345', 1),
               ('838:59:59.999999', '9999-12-31 23:59:59.999999', '2038-01-18 23:59:59.999999', 2)"
        ))?;
        let columns = [("a", Utf8), ("b", Utf8), ("c", Utf8), ("id", Int32)];
        let mut capture = Capture::start(vec![table(
            server,
            &name,
            &columns,
            &[("server-time-zone", "UTC")],
        )])?;
        let all = format!("SET time_zone = '+00:00'; SELECT * FROM {name}");
        capture.expect_copy(server, 0, &all)?;
        server.sql(&format!("UPDATE {name} SET id = id + 2"))?;
        capture.expect_copy(server, 0, &all).context(name)?;
    }
    Ok(())
}

pub fn two_phase_and_compressed_alter(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "phased")?;
    let alter = |clauses| {
        server.sql(&format!(
            "SET binlog_alter_two_phase = ON; ALTER TABLE phased {clauses}"
        ))
    };
    alter("ADD a int DEFAULT 8 FIRST, ADD b int DEFAULT 9")?;
    for failing in ["MODIFY n int FIRST, ADD UNIQUE (a)", "DROP n, ADD UNIQUE (a)"] {
        assert!(format!("{:#}", alter(failing).unwrap_err()).contains("Duplicate"));
    }
    // Applied twice, it would swap the names back.
    alter("CHANGE a b int, CHANGE b a int")?;
    server.sql("ALTER TABLE phased DROP b; UPDATE phased SET n = n + 1")?;
    capture.expect_rows(0, &["1\t2", "2\t3"])?;
    server.sql(&format!(
        "SET GLOBAL log_bin_compress = ON; ALTER TABLE phased MODIFY n int COMMENT '{}' FIRST;
         SET GLOBAL log_bin_compress = OFF; UPDATE phased SET n = n + 1",
        "x".repeat(300)
    ))?;
    capture.expect_rows(0, &["1\t3", "2\t4"])
}

pub fn filtered_database(server: &mut Server) -> Result<()> {
    server.kill_9()?;
    server.arguments += " --binlog-do-db=shop";
    server.restart()?;
    server.sql(
        "CREATE DATABASE aside; CREATE TABLE aside.t (id int, n int); GRANT SELECT ON aside.* TO shop",
    )?;
    expect_refusal(
        table(server, "t", ID_AND_N, &[("database-name", "aside")]),
        "binlog-do-db",
    )
}
