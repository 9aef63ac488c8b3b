//! The history of MySQL and MariaDB: the schemas of other times, and binlogs that are reset, purged or incomplete.

use super::capture::{Capture, table};
use super::readers::{ID_AND_N, follow};
use super::unlogged::{expect_refusal, while_stopped};
use anyhow::{Context, Result};
use arrow::datatypes::DataType::{Int32, Int64, Utf8};
use test_kit::database::{Product, Server};
use test_kit::wait::{self, SOON};

/// The file and the offset of the binlog's end.
fn binlog_end(server: &Server) -> Result<(String, String)> {
    let files = server.sql("SHOW BINARY LOGS")?;
    let mut newest = files
        .lines()
        .last()
        .context("no binlog")?
        .split('\t')
        .map(str::to_owned);
    newest.next().zip(newest.next()).context("no size")
}

pub fn online_migrations(server: &mut Server) -> Result<()> {
    // The job does not see how the first shadow table is made.
    server.sql(
        "CREATE TABLE migrated (id int PRIMARY KEY, legacy int, n int); INSERT INTO migrated VALUES (1, 0, 1);
         CREATE TABLE _migrated_gho (a int, id int PRIMARY KEY, legacy int, n int)",
    )?;
    let mut capture = Capture::start(vec![table(server, "migrated", ID_AND_N, &[])])?;
    capture.expect_rows(0, &["1\t1"])?;
    let swap =
        "INSERT INTO _migrated_gho (id, n) SELECT id, n FROM migrated; RENAME TABLE migrated TO retired,
        _migrated_gho TO migrated; DROP TABLE retired; UPDATE migrated SET n = n + 1";
    let copy = |clauses| {
        format!("CREATE TABLE _migrated_gho LIKE migrated; ALTER TABLE _migrated_gho {clauses}; {swap}")
    };
    while_stopped(server, &mut capture, &[swap, &copy("ADD b int FIRST")])?;
    capture.expect_rows(0, &["1\t3"])?;
    let shift = "ALTER TABLE migrated DROP b, ADD d int; UPDATE migrated SET n = n + 1";
    while_stopped(server, &mut capture, &[&copy("DROP legacy, ADD c int"), shift])?;
    capture.expect_rows(0, &["1\t5"])?;
    // As in a rolling upgrade of the schema.
    server.sql("SET sql_log_bin = 0; ALTER TABLE migrated ADD e int FIRST; SET sql_log_bin = 1; UPDATE migrated SET n = 6")?;
    capture.expect_rows(0, &["1\t6"])
}

pub fn start_before_an_alter(server: &mut Server) -> Result<()> {
    let usual = server.sql("SELECT @@binlog_row_metadata")?;
    for (metadata, clauses, is_readable) in [
        ("MINIMAL", "ADD a int FIRST", true),
        ("MINIMAL", "DROP unread, ADD a int", false),
        (
            "FULL",
            "DROP unread, MODIFY state enum('new', 'cancelled', 'paid'), MODIFY n bigint",
            true,
        ),
    ] {
        server.sql(&format!(
            "SET GLOBAL binlog_row_metadata = {metadata}; DROP TABLE IF EXISTS early;
             CREATE TABLE early (state enum('new', 'paid'), unread int, n int unsigned)"
        ))?;
        let (file, offset) = binlog_end(server)?;
        server.sql(&format!(
            "INSERT INTO early VALUES ('paid', 0, 3000000000); ALTER TABLE early {clauses}"
        ))?;
        let start = [
            ("scan.startup.mode", "specific-offset"),
            ("scan.startup.specific-offset.file", file.as_str()),
            ("scan.startup.specific-offset.pos", offset.as_str()),
        ];
        let mut capture = Capture::default();
        capture
            .tables
            .push(table(server, "early", &[("state", Utf8), ("n", Int64)], &start));
        capture.restore()?;
        match is_readable {
            true => capture.expect_rows(0, &["paid\t3000000000"]),
            false => capture.expect_error("binlog_row_metadata"),
        }
        .context(clauses)?;
    }
    server
        .sql(&format!("SET GLOBAL binlog_row_metadata = {usual}"))
        .map(drop)
}

pub fn hidden_hash_columns(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "hashed")?;
    server.sql(
        "ALTER TABLE hashed ADD url varchar(2000) UNIQUE, ADD body text UNIQUE; UPDATE hashed SET n = n + 1",
    )?;
    capture.expect_rows(0, &["1\t2", "2\t3"])
}

pub fn tagged_gtids_and_long_compressed_transactions(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "tagged")?;
    server.as_root("SET gtid_next = 'AUTOMATIC:admin'; UPDATE shop.tagged SET n = n + 1")?;
    capture.expect_rows(0, &["1\t2", "2\t3"])?;
    // Random bytes do not shrink, so the transaction has two packets.
    let long = "CREATE TABLE noise (body varbinary(1024)); SET binlog_transaction_compression = ON, cte_max_recursion_depth = 20000;
        BEGIN; UPDATE tagged SET n = n + 1;
        INSERT INTO noise WITH RECURSIVE c AS (SELECT 1 AS i UNION ALL SELECT i + 1 FROM c WHERE i < 17000)
          SELECT RANDOM_BYTES(1024 - i % 2) FROM c;
        UPDATE tagged SET n = n + 1; COMMIT; DROP TABLE noise";
    while_stopped(server, &mut capture, &[long])?;
    capture.expect_rows(0, &["1\t4", "2\t5"])?;
    capture.await_checkpoint()?;
    let position = String::from_utf8_lossy(&capture.saved[0].0[0].position).into_owned();
    assert!(position.contains(":admin:1-1"), "{position}");
    Ok(())
}

pub fn reset_and_purged_binlog(server: &mut Server) -> Result<()> {
    let statement = match server.product {
        Product::MySql => "RESET BINARY LOGS AND GTIDS",
        _ => "RESET MASTER",
    };
    // MariaDB refuses while it still sends the binlog to a reader that has gone.
    let reset = || wait::until(statement, SOON, || server.as_root(statement).map(Some));
    reset()?;
    let mut capture = follow(server, "rewound")?;
    server.sql("UPDATE rewound SET n = n + 1; UPDATE rewound SET n = n - 1 WHERE id = 1")?;
    capture.expect_rows(0, &["1\t1", "2\t3"])?;
    server.sql("UPDATE rewound SET n = 2 WHERE id = 2")?;
    capture.expect_rows(0, &["1\t1", "2\t2"])?;
    capture.until("a position after a transaction", |capture| {
        capture.checkpoint()
            && String::from_utf8_lossy(&capture.saved[0].0[0].position).contains("last_transaction")
    })?;
    capture.stop();
    // A file's time has whole seconds.
    server.sql("DO SLEEP(1)")?;
    reset()?;
    capture.restore()?;
    capture.expect_error("the binlog was reset")?;
    server.sql(&"UPDATE rewound SET n = n + 1;".repeat(30))?;
    capture.restore()?;
    capture.expect_error("another file has taken that name")?;
    // A server that is restored with its memory keeps writing the same file.
    capture
        .edit_position(|position| position["log"]["binlog"]["file_created_s"] = serde_json::Value::Null)?;
    capture.restore()?;
    capture.expect_error("other transactions than the job has read")?;
    // An idle job loses nothing when the file of its position is purged.
    let mut capture = Capture::start(capture.tables)?;
    capture.expect_rows(0, &["1\t31", "2\t32"])?;
    capture.await_checkpoint()?;
    capture.stop();
    server.sql("FLUSH BINARY LOGS")?;
    wait::until_true("the binlog to be purged", SOON, || {
        server.sql(&format!("PURGE BINARY LOGS TO '{}'", binlog_end(server)?.0))?;
        Ok(server.sql("SHOW BINARY LOGS")?.lines().count() == 1)
    })?;
    server.sql("DELETE FROM rewound WHERE id = 2")?;
    capture.restore()?;
    capture.expect_rows(0, &["1\t31"])?;
    capture.stop();
    let since = [
        ("scan.startup.mode", "timestamp"),
        ("scan.startup.timestamp-millis", "1000"),
    ];
    expect_refusal(
        table(server, "rewound", &[("id", Int32)], &since),
        "but the binlog begins at",
    )
}
