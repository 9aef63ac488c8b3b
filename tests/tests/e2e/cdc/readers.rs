//! The readers alone: each change exactly once, all types, and what happens to a table or a server under them.

use super::capture::{Capture, table};
use super::{
    audits, binlog, binlog_history, create_random_tables, gaps, lag, start, start_writes, stop_writes,
    undone, unlogged, visibility,
};
use anyhow::{Context, Result};
use arrow::datatypes::DataType::{
    self, Binary, Boolean, Date32, Decimal128, Float32, Float64, Int32, Int64, Utf8,
};
use arrow::datatypes::TimeUnit::{Microsecond, Millisecond};
use holdfast_dataflow::graph::TableSpec;
use test_kit::database::{Product, Server};

pub const ID_AND_N: &[(&str, DataType)] = &[("id", Int32), ("n", Int32)];

/// Creates a table with two rows, whose old values are logged.
pub fn create(server: &Server, name: &str) -> Result<TableSpec> {
    let identity = server.either(
        format!("; ALTER TABLE {name} REPLICA IDENTITY FULL"),
        String::new(),
    );
    server.sql(&format!(
        "CREATE TABLE {name} (id int PRIMARY KEY, n int); INSERT INTO {name} VALUES (1, 1), (2, 2) {identity}"
    ))?;
    Ok(table(server, name, ID_AND_N, &[]))
}

/// A capture that has read the two rows of a new table into a checkpoint.
pub fn follow(server: &Server, name: &str) -> Result<Capture> {
    let mut capture = Capture::start(vec![create(server, name)?])?;
    capture.expect_rows(0, &["1\t1", "2\t2"])?;
    capture.await_checkpoint()?;
    Ok(capture)
}

fn restores_under_random_writes(server: &mut Server) -> Result<()> {
    create_random_tables(server, 2000)?;
    let chunks = [("scan.incremental.snapshot.chunk.size", "40")];
    let mut writer = start_writes(server)?;
    let mut capture = Capture::start(vec![
        table(server, "items", ID_AND_N, &chunks),
        table(
            server,
            "words",
            &[("word", Utf8), ("id", Int32), ("n", Int32)],
            &chunks,
        ),
    ])?;
    for round in 0..10 {
        // Rows before the checkpoint, and rows that the restore discards.
        for is_kept in [true, false] {
            let mut polls = 0..4;
            capture.until("some polls", |_| polls.next().is_none())?;
            if is_kept {
                capture.await_checkpoint()?;
            }
        }
        match round {
            2 => capture.tables.push(table(server, "notes", ID_AND_N, &[])),
            6 => {
                server.kill_9()?;
                writer.wait()?;
                server.restart()?;
                writer = start_writes(server)?;
                // The readers reconnect by themselves, except amid the snapshot of a table without a key.
                if !capture.saved[2].1.is_empty() {
                    continue;
                }
            }
            _ => {}
        }
        capture.restore()?;
        let before = capture.rows(0);
        capture.until("a change", |capture| capture.rows(0) != before)?;
    }
    capture.until("the snapshot", |capture| capture.rows(1).len() > 1500)?;
    stop_writes(server, writer)?;
    for (index, name) in ["items", "words", "notes"].into_iter().enumerate() {
        capture
            .expect_copy(server, index, &format!("SELECT * FROM {name}"))
            .context(name)?;
    }
    if server.product == Product::Postgres {
        test_kit::wait::until_true("one connection to the log", test_kit::wait::SOON, || {
            Ok(server.sql("SELECT count(*) FROM pg_stat_replication")? == "1")
        })?;
    }
    Ok(())
}

/// The type in the database, a value, the declared type, and the value as it is displayed.
#[rustfmt::skip]
fn type_cases(product: Product) -> Vec<(&'static str, &'static str, DataType, &'static str)> {
    let stamp = |zone: Option<&str>| DataType::Timestamp(Microsecond, zone.map(Into::into));
    let list = DataType::new_list(Utf8, true);
    let mut cases = vec![
        ("smallint", "-32768", Int32, "-32768"),
        ("bigint", "-9223372036854775808", Int64, "-9223372036854775808"),
        ("decimal(38, 10)", "-1000000000000000000000000008.0000000009", Decimal128(38, 10),
         "-1000000000000000000000000008.0000000009"),
        ("decimal(5, 2)", "0.05", Utf8, "0.05"),
        ("float4", "1.2345678", Float32, "1.2345678"),
        ("float4", "0.1", Float64, "0.1"),
        ("float8", "-1.25", Float64, "-1.25"),
        ("boolean", "true", Boolean, "TRUE"),
        ("varchar(300)", "'it''s 🦀'", Utf8, "it's 🦀"),
        ("text", "''", Utf8, ""),
        ("date", "'1969-12-31'", Date32, "1969-12-31"),
        ("time(3)", "'23:59:58.125'", DataType::Time32(Millisecond), "23:59:58.125"),
    ];
    cases.extend(match product {
        Product::Postgres => vec![
            ("timestamptz", "'2024-01-01 02:00:00.123456+02'", stamp(None), "2024-01-01 00:00:00.123456"),
            ("bytea", r"'\x00ff'", Binary, "x'00ff'"),
            ("jsonb", r#"'{"a":[1]}'"#, Utf8, r#"{"a": [1]}"#),
            ("text[]", "ARRAY['a,b', 'c']", list, "[a,b, c]"),
            ("interval", "'1 day'", Utf8, "1 day"),
        ],
        _ => vec![
            ("bigint unsigned", "18446744073709551615", Decimal128(20, 0), "18446744073709551615"),
            ("mediumint", "-5", Int32, "-5"),
            ("int(5) zerofill", "42", Utf8, "42"),
            ("year", "2024", Int32, "2024"),
            ("bit(10)", "513", Int32, "513"),
            ("char(100)", "'a '", Utf8, "a"),
            ("binary(3)", "x'0100'", Binary, "x'010000'"),
            ("mediumblob", "x'00ff'", Binary, "x'00ff'"),
            ("varchar(9) CHARACTER SET latin1", "'é€'", Utf8, "é€"),
            ("varchar(9) CHARACTER SET utf16", "'é🦀'", Utf8, "é🦀"),
            ("enum('a', 'it''s')", "'it''s'", Utf8, "it's"),
            ("set('a', 'b', 'c')", "'a,c'", list, "[a, c]"),
            ("enum('?', '😀', 'a😁') COLLATE utf8mb4_bin", "'a😁'", Utf8, "a😁"),
            ("set('😀', '?', '😁') COLLATE utf8mb4_bin", "'?,😁'", Utf8, "?,😁"),
            ("time(1)", "'-100:00:01.5'", Utf8, "-100:00:01.5"),
            ("datetime(6)", "'1960-01-02 03:04:05.678901'", stamp(None), "1960-01-02 03:04:05.678901"),
            ("datetime", "'0000-00-00 00:00:00'", stamp(None), "NULL"),
            ("timestamp(6) NULL", "'2024-01-01 02:00:00.123456'", stamp(None), "2024-01-01 02:00:00.123456"),
            ("timestamp(3) NULL", "'2024-01-01 02:00:00.120'", Utf8, "2024-01-01 02:00:00.12"),
        ],
    });
    cases.extend(match product {
        Product::MySql => vec![
            ("json", r#"'{"b": [1, -70000, 1.0, 1e20, 0.25, null, true], "a": {"é": "\\"\\n"}}'"#, Utf8,
             r#"{"a": {"é": "\"\n"}, "b": [1, -70000, 1.0, 1e20, 0.25, null, true]}"#),
            ("json", "JSON_ARRAY(1.50, DATE '2024-01-02', TIMESTAMP '2024-01-02 03:04:05')", Utf8,
             r#"[1.50, "2024-01-02", "2024-01-02 03:04:05.000000"]"#),
        ],
        _ => vec![("uuid", "'123e4567-e89b-12d3-a456-426614174000'", Utf8, "123e4567-e89b-12d3-a456-426614174000")],
    });
    if product == Product::MariaDb {
        cases.push(("inet6", "'1:0:2:0:4:5:6:0'", Utf8, "1::2:0:4:5:6:0"));
        cases.push(("inet6", "'::102:304'", Utf8, "::1.2.3.4"));
    }
    cases
}

fn snapshot_and_log_agree_on_all_types(server: &mut Server) -> Result<()> {
    let cases = type_cases(server.product);
    let names: Vec<_> = (0..cases.len()).map(|index| format!("c{index}")).collect();
    let stored: String = names
        .iter()
        .zip(&cases)
        .map(|(name, case)| format!(", {name} {}", case.0))
        .collect();
    let values: String = cases.iter().map(|case| format!(", {}", case.1)).collect();
    let identity = server.either("ALTER TABLE kinds REPLICA IDENTITY FULL;", "");
    server.sql(&format!(
        "CREATE TABLE kinds (id int PRIMARY KEY {stored}); {identity} INSERT INTO kinds VALUES (1 {values});
         INSERT INTO kinds (id) VALUES (2)"
    ))?;
    let mut columns = vec![("id", Int32)];
    columns.extend(
        names
            .iter()
            .zip(&cases)
            .map(|(name, case)| (name.as_str(), case.2.clone())),
    );
    let mut capture = Capture::start(vec![table(server, "kinds", &columns, &[])])?;
    let shown: String = cases.iter().map(|case| format!("\t{}", case.3)).collect();
    let nulls = "\tNULL".repeat(cases.len());
    capture.until("two rows", |capture| capture.rows(0).len() == 2)?;
    assert_eq!(capture.rows(0), [format!("1{shown}"), format!("2{nulls}")]);
    let compress = if server.product == Product::MySql {
        "SET binlog_transaction_compression = ON;"
    } else {
        ""
    };
    server.sql(&format!("{compress} UPDATE kinds SET id = id + 2"))?;
    capture.expect_rows(0, &[format!("3{shown}"), format!("4{nulls}")])
}

fn altered_and_truncated_tables(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "shaped")?;
    capture.stop();
    // The job reads rows of three layouts, none of which is the table's current one.
    server.sql(&format!(
        "UPDATE shaped SET n = 3; ALTER TABLE shaped ADD a int {0}; INSERT INTO shaped (id, n, a) VALUES (3, 4, 9);
         ALTER TABLE shaped DROP a, ADD b int; UPDATE shaped SET n = n + 1, b = 8; ALTER TABLE shaped ADD c int {0}",
        server.either("", "FIRST")
    ))?;
    capture.restore()?;
    capture.expect_copy(server, 0, "SELECT id, n FROM shaped")?;
    capture.await_checkpoint()?;
    server.sql("TRUNCATE shaped; INSERT INTO shaped (id, n) VALUES (7, 7)")?;
    capture.expect_error("shaped was emptied by TRUNCATE")?;
    capture.tables[0]
        .options
        .insert("debezium.skipped.operations".to_owned(), "t".to_owned());
    capture.restore()?;
    capture.expect_rows(0, &["1\t4", "2\t4", "3\t5", "7\t7"])?;
    server.sql("ALTER TABLE shaped DROP n; DELETE FROM shaped")?;
    capture.expect_error("has no column 'n'")?;
    let mut capture = follow(server, "gone")?;
    capture.stop();
    server.sql("DROP TABLE gone; CREATE TABLE gone (id int PRIMARY KEY, n int)")?;
    capture.restore()?;
    capture.expect_error("gone was dropped")
}

fn patterns_metadata_and_startup_modes(server: &mut Server) -> Result<()> {
    create(server, "shard_1")?;
    create(server, "shard_2")?;
    let shards = |server: &Server, more: &[(&str, &str)]| TableSpec {
        metadata: [(1, "table_name".to_owned())].into(),
        ..table(server, "shard_[0-9]+", &[("id", Int32), ("origin", Utf8)], more)
    };
    let mut capture = Capture::start(vec![shards(server, &[("scan.startup.mode", "snapshot")])])?;
    capture.expect_rows(0, &["1\tshard_1", "1\tshard_2", "2\tshard_1", "2\tshard_2"])?;
    let mut capture = Capture::start(vec![shards(server, &[("scan.startup.mode", "latest-offset")])])?;
    server.sql("INSERT INTO shard_2 VALUES (3, 3)")?;
    capture.expect_rows(0, &["3\tshard_2"])?;
    if server.product != Product::Postgres {
        server.sql("CREATE TABLE shard_3 LIKE shard_1; INSERT INTO shard_3 VALUES (4, 4)")?;
        capture.expect_rows(0, &["3\tshard_2", "4\tshard_3"])?;
        let mut capture = Capture::start(vec![shards(server, &[("scan.startup.mode", "earliest-offset")])])?;
        capture.until("all rows", |capture| capture.rows(0).len() == 6)?;
        server.sql("SET timestamp = 2000000000; INSERT INTO shard_1 VALUES (5, 5)")?;
        let since = [
            ("scan.startup.mode", "timestamp"),
            ("scan.startup.timestamp-millis", "2000000000000"),
        ];
        Capture::start(vec![shards(server, &since)])?.expect_rows(0, &["5\tshard_1"])?;
    }
    Ok(())
}

fn default_replica_identity_and_toast(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE plain (id int PRIMARY KEY, n int, body text); ALTER TABLE plain ALTER body SET STORAGE EXTERNAL;
         INSERT INTO plain VALUES (1, 1, repeat('x', 9000)), (2, 2, '')",
    )?;
    let by_key = |columns| TableSpec {
        primary_key: vec![0],
        retracts_by_key: true,
        ..table(server, "plain", columns, &[])
    };
    let with_body = [("id", Int32), ("n", Int32), ("body", Utf8)];
    for (spec, cause) in [
        (table(server, "plain", ID_AND_N, &[]), "REPLICA IDENTITY"),
        (by_key(&with_body), "TOAST"),
    ] {
        let mut capture = Capture::start(vec![spec])?;
        capture.until("two rows", |capture| capture.rows(0).len() == 2)?;
        server.sql("UPDATE plain SET n = n + 1")?;
        capture.expect_error(cause)?;
    }
    let mut capture = Capture::start(vec![by_key(ID_AND_N)])?;
    capture.expect_copy(server, 0, "SELECT id, n FROM plain")?;
    server.sql(
        "UPDATE plain SET n = 9; UPDATE plain SET id = 5 WHERE id = 1; DELETE FROM plain WHERE id = 2",
    )?;
    capture.expect_rows(0, &["5\t9"])?;
    capture.stop();
    server.sql("ALTER TABLE plain REPLICA IDENTITY FULL")?;
    let mut capture = Capture::start(vec![table(server, "plain", &with_body, &[])])?;
    capture.expect_copy(server, 0, "SELECT * FROM plain")?;
    server.sql("UPDATE plain SET n = 10")?;
    capture.expect_copy(server, 0, "SELECT * FROM plain")
}

fn the_slot_follows_checkpoints(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "idle")?;
    let older = capture.saved.clone();
    server.sql("CREATE TABLE busy AS SELECT generate_series(1, 1000)")?;
    let lsn = server.sql("SELECT pg_current_wal_flush_lsn()")?;
    let has_advanced = || {
        server
            .sql(&format!(
                "SELECT confirmed_flush_lsn >= '{lsn}' FROM pg_replication_slots"
            ))
            .unwrap()
            == "t"
    };
    let was_received = format!("SELECT write_lsn >= '{lsn}' FROM pg_stat_replication");
    capture.until("the reader to report", |_| {
        server.as_root(&was_received).unwrap() == "t"
    })?;
    assert!(!has_advanced());
    capture.until("the slot to advance", |capture| {
        capture.checkpoint() && has_advanced()
    })?;
    capture.saved = older;
    capture.restore()?;
    capture.expect_error("has advanced past the job's position")?;
    server.sql("SELECT pg_drop_replication_slot('holdfast')")?;
    capture.restore()?;
    capture.expect_error("'holdfast' does not exist")
}

fn failover_and_purge(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "moved")?;
    capture.stop();
    server.sql("INSERT INTO moved VALUES (3, 3)")?;
    // Another server with the same transactions.
    server.kill_9()?;
    server.arguments += " --server-id=7";
    if server.product == Product::MySql {
        std::fs::remove_file(server.file("data/auto.cnf"))?;
    }
    server.restart()?;
    server.sql("INSERT INTO moved VALUES (4, 4)")?;
    capture.restore()?;
    capture.expect_copy(server, 0, "SELECT * FROM moved")?;
    capture.stop();
    server.sql("FLUSH BINARY LOGS")?;
    test_kit::wait::until_true("the binlog to be purged", test_kit::wait::SOON, || {
        let files = server.sql("SHOW BINARY LOGS")?;
        let newest = files
            .lines()
            .last()
            .and_then(|line| line.split('\t').next())
            .unwrap();
        server.sql(&format!("PURGE BINARY LOGS TO '{newest}'"))?;
        Ok(files.lines().count() == 1)
    })?;
    capture.restore()?;
    capture.expect_error("the binlog was purged")
}

fn mysql_without_gtids(server: &mut Server) -> Result<()> {
    server.sql("SET GLOBAL gtid_mode = ON_PERMISSIVE; SET GLOBAL gtid_mode = OFF_PERMISSIVE; SET GLOBAL gtid_mode = OFF")?;
    server.sql("SET GLOBAL enforce_gtid_consistency = OFF")?;
    server.sql("DELETE FROM halt")?;
    let writer = start_writes(server)?;
    let mut capture = Capture::start(vec![table(
        server,
        "items",
        ID_AND_N,
        &[("debezium.database.ssl.mode", "disabled")],
    )])?;
    capture.accept("may miss a commit")?;
    capture.restore()?;
    capture.until("a chunk", |capture| {
        capture.rows(0).len() > 200 && capture.checkpoint()
    })?;
    capture.restore()?;
    // The number of rows depends on how long the writes have run.
    let is_late = |row: &String| row.split('\t').next().unwrap().parse::<u32>().unwrap() > 1500;
    capture.until("the snapshot", |capture| capture.rows(0).iter().any(is_late))?;
    stop_writes(server, writer)?;
    capture.expect_copy(server, 0, "SELECT * FROM items")
}

fn tls(server: &mut Server) -> Result<()> {
    create(server, "guarded")?;
    server.restart_with_tls()?;
    let files = ["authority.pem", "shop.pem", "shop.key"].map(|name| server.file(name).display().to_string());
    let secured = [
        ("debezium.database.sslmode", "verify-full"),
        ("debezium.database.sslrootcert", &files[0]),
        ("jdbc.properties.sslcert", &files[1]),
        ("jdbc.properties.sslkey", &files[2]),
    ];
    let refused = Capture::start(vec![table(server, "guarded", ID_AND_N, &secured[..1])])
        .err()
        .unwrap();
    assert!(refused.to_string().contains("TLS handshake failed"), "{refused}");
    Capture::start(vec![table(server, "guarded", ID_AND_N, &secured)])?.expect_rows(0, &["1\t1", "2\t2"])
}

type ReaderCase = fn(&mut Server) -> Result<()>;

/// The cases share a server, which takes longer to start than they take to run.
fn run(product: Product, own: &[ReaderCase]) -> Result<()> {
    let mut server = start(product)?;
    if product == Product::Postgres {
        // Its transactions and estimates would decide by which evidence, and so with which message, a job stops.
        server.as_root("ALTER SYSTEM SET autovacuum = off")?;
        server.as_root("SELECT pg_reload_conf()")?;
    }
    let common: [ReaderCase; 13] = [
        snapshot_and_log_agree_on_all_types,
        altered_and_truncated_tables,
        patterns_metadata_and_startup_modes,
        restores_under_random_writes,
        lag::grows_until_the_backlog_is_emitted,
        unlogged::wider_types_read_as_text,
        super::resnapshots::state_follows_statements_without_rows,
        super::resnapshots::state_follows_an_empty_table_that_is_created_again,
        super::resnapshots::a_copy_follows_a_renamed_column,
        super::resnapshots::a_resnapshot_leaves_an_unreadable_log,
        gaps::a_copy_follows_rewritten_values,
        super::resnapshots::chunks_follow_a_descending_index,
        super::resnapshots::a_changed_collation_restarts_the_snapshot,
    ];
    let outcomes = common.iter().chain(own).map(|case| case(&mut server)).enumerate();
    let failures: Vec<_> = outcomes
        .filter_map(|(index, outcome)| Some(format!("case {index}: {:#}", outcome.err()?)))
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[test]
#[ignore = "needs PostgreSQL"]
fn cdc_readers_of_postgres() -> Result<()> {
    run(
        Product::Postgres,
        &[
            default_replica_identity_and_toast,
            super::resnapshots::unchanged_toast_values_come_from_the_table,
            unlogged::deferrable_keys,
            unlogged::partitions,
            unlogged::publications,
            unlogged::rewrites_of_postgres,
            gaps::a_copy_compares_its_keys,
            audits::hidden_changes,
            audits::without_a_count,
            audits::older_transaction_fills_a_new_partition,
            audits::maintenance_under_random_writes,
            undone::catalog_changes,
            undone::partition_identities,
            undone::tables_that_join_a_pattern,
            super::postgres::publishing_breaks_no_writer,
            super::postgres::publishing_hides_no_partition,
            super::postgres::new_and_inherited_tables,
            super::postgres::open_transaction_in_an_added_table,
            super::postgres::new_partition_with_the_default_identity,
            super::postgres::only_jobs_leave_a_slot,
            super::postgres::the_job_is_no_synchronous_standby,
            super::postgres::restored_backup,
            visibility::synchronous_standby,
            the_slot_follows_checkpoints,
            tls,
        ],
    )
}

#[test]
#[ignore = "needs MariaDB"]
fn cdc_readers_of_mariadb() -> Result<()> {
    run(
        Product::MariaDb,
        &[
            unlogged::rewrites_of_mysql,
            unlogged::mariadb_extensions,
            binlog_history::online_migrations,
            super::resnapshots::state_follows_a_rename_to_its_table,
            binlog_history::start_before_an_alter,
            gaps::cascades,
            gaps::triggers_in_statement_format,
            gaps::a_copy_follows_a_swap,
            gaps::harmless_swaps_under_random_writes,
            gaps::the_offsets_of_the_server,
            binlog_history::hidden_hash_columns,
            binlog_history::reset_and_purged_binlog,
            binlog::rollbacks,
            binlog::transaction_too_large_to_hold,
            binlog::xa_transactions,
            binlog::exchanged_partitions,
            binlog::columns_several_statements_behind,
            binlog::load_data_as_a_statement,
            visibility::keyless_myisam,
            binlog::old_time_formats,
            binlog::two_phase_and_compressed_alter,
            visibility::semi_synchronous_replica,
            binlog::filtered_database,
            failover_and_purge,
            tls,
        ],
    )
}

#[test]
#[ignore = "needs MySQL"]
fn cdc_readers_of_mysql() -> Result<()> {
    run(
        Product::MySql,
        &[
            unlogged::rewrites_of_mysql,
            binlog_history::online_migrations,
            super::resnapshots::state_follows_a_rename_to_its_table,
            binlog_history::start_before_an_alter,
            gaps::cascades,
            gaps::triggers_in_statement_format,
            gaps::a_copy_follows_a_swap,
            gaps::harmless_swaps_under_random_writes,
            gaps::the_offsets_of_the_server,
            binlog_history::tagged_gtids_and_long_compressed_transactions,
            binlog_history::reset_and_purged_binlog,
            binlog::transaction_too_large_to_hold,
            binlog::xa_transactions,
            binlog::exchanged_partitions,
            binlog::columns_several_statements_behind,
            visibility::keyless_myisam,
            visibility::semi_synchronous_replica,
            failover_and_purge,
            mysql_without_gtids,
            visibility::hidden_commits,
            binlog::rollbacks,
            binlog::transaction_too_large_to_hold,
            visibility::semi_synchronous_replica,
            tls,
        ],
    )
}
