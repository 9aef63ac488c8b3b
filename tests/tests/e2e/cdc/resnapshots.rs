//! Readers whose job can take rows again: resnapshots, `TRUNCATE`, TOAST values, and keys whose order is unusual or changes.

use super::capture::{Capture, table};
use super::readers::{ID_AND_N, create};
use anyhow::Result;
use arrow::datatypes::DataType::{Int32, Utf8};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::resnapshot::{ResnapshotEffect, SnapshotMarker};
use test_kit::database::Server;

const SMALL_CHUNKS: &[(&str, &str)] = &[("scan.incremental.snapshot.chunk.size", "7")];

/// The job goes by the first column.
pub fn by_key(table: TableSpec, resnapshot: ResnapshotEffect) -> TableSpec {
    TableSpec {
        primary_key: vec![0],
        retracts_by_key: true,
        resnapshot,
        ..table
    }
}

/// A capture whose checkpoint has the two rows of a new table.
pub fn follow(server: &Server, name: &str, resnapshot: ResnapshotEffect) -> Result<Capture> {
    let mut capture = Capture::start(vec![by_key(create(server, name)?, resnapshot)])?;
    capture.expect_rows(0, &["1\t1", "2\t2"])?;
    capture.await_checkpoint()?;
    Ok(capture)
}

pub fn await_end(capture: &mut Capture) -> Result<()> {
    capture.until("the end of the resnapshot", |capture| {
        capture.markers.last() == Some(&SnapshotMarker::End)
    })
}

pub fn state_follows_statements_without_rows(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "held", ResnapshotEffect::Differences)?;
    server.sql("TRUNCATE held; INSERT INTO held VALUES (7, 7)")?;
    capture.expect_rows(0, &["7\t7"])?;
    assert_eq!(capture.markers, [SnapshotMarker::Truncate]);
    capture.await_checkpoint()?;
    capture.stop();
    server.sql(
        "DROP TABLE held; CREATE TABLE held (id int PRIMARY KEY, n int); INSERT INTO held VALUES (8, 8)",
    )?;
    capture.restore()?;
    await_end(&mut capture)?;
    assert_eq!(capture.rows(0), ["8\t8"]);
    server.sql("INSERT INTO held VALUES (9, 9)")?;
    capture.expect_rows(0, &["8\t8", "9\t9"])
}

pub fn state_follows_an_empty_table_that_is_created_again(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "emptied", ResnapshotEffect::Differences)?;
    server.sql("DELETE FROM emptied")?;
    capture.expect_rows(0, &[""; 0])?;
    capture.await_checkpoint()?;
    capture.stop();
    server.sql("DROP TABLE emptied; CREATE TABLE emptied (id int PRIMARY KEY, n int); INSERT INTO emptied VALUES (8, 8)")?;
    capture.restore()?;
    capture.expect_rows(0, &["8\t8"])
}

/// MySQL's binlog has no rows of a table that gets a matching name.
pub fn state_follows_a_rename_to_its_table(server: &mut Server) -> Result<()> {
    create(server, "tenant_1")?;
    let spec = table(server, "tenant_.", ID_AND_N, &[]);
    let mut capture = Capture::start(vec![by_key(spec, ResnapshotEffect::Differences)])?;
    capture.expect_rows(0, &["1\t1", "2\t2"])?;
    let stage = "CREATE TABLE staging LIKE tenant_1; INSERT INTO staging VALUES";
    server.sql(&format!("{stage} (3, 3); RENAME TABLE staging TO tenant_2"))?;
    capture.expect_rows(0, &["1\t1", "2\t2", "3\t3"])?;
    server.sql(&format!(
        "{stage} (4, 4); RENAME TABLE tenant_1 TO former, staging TO tenant_1"
    ))?;
    capture.expect_rows(0, &["3\t3", "4\t4"])
}

/// The deletion is only in the log, and the update's value only under the column's former name.
pub fn a_copy_follows_a_renamed_column(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "relabelled", ResnapshotEffect::Overwrites)?;
    capture.stop();
    server.sql(&format!(
        "UPDATE relabelled SET n = 11 WHERE id = 1; DELETE FROM relabelled WHERE id = 2; ALTER TABLE relabelled {};
         INSERT INTO relabelled VALUES (3, 33)",
        server.either("RENAME n TO amount", "CHANGE n amount int")
    ))?;
    let renamed = table(server, "relabelled", &[("id", Int32), ("amount", Int32)], &[]);
    capture.tables = vec![by_key(renamed, ResnapshotEffect::Overwrites)];
    capture.edits.resnapshots = true;
    capture.restore()?;
    await_end(&mut capture)?;
    assert_eq!(capture.rows(0), ["1\t11", "3\t33"]);
    Ok(())
}

pub fn a_resnapshot_leaves_an_unreadable_log(server: &mut Server) -> Result<()> {
    let mut capture = follow(server, "gap", ResnapshotEffect::Overwrites)?;
    capture.stop();
    // The deleted key does not fit the declared type.
    server.sql(&format!(
        "ALTER TABLE gap {} bigint; INSERT INTO gap VALUES (5000000000, 0); DELETE FROM gap WHERE id > 2; UPDATE gap SET n = 5",
        server.either("ALTER id TYPE", "MODIFY id")
    ))?;
    capture.edits.resnapshots = true;
    capture.restore()?;
    capture.accept("must skip a part of the log")?;
    capture.edits.resnapshots = true;
    capture.restore()?;
    await_end(&mut capture)?;
    assert_eq!(capture.rows(0), ["1\t5", "2\t5"]);
    let warnings = capture.warnings.list();
    assert!(
        warnings
            .iter()
            .any(|warning| warning.what.contains("cannot repair"))
    );
    Ok(())
}

pub fn chunks_follow_a_descending_index(server: &mut Server) -> Result<()> {
    let values: Vec<String> = (0..100).map(|n| format!("({}, {n})", n / 10)).collect();
    server.sql(&format!(
        "CREATE TABLE falling (id int NOT NULL, n int NOT NULL); CREATE UNIQUE INDEX falling_key ON falling (id, n DESC);
         INSERT INTO falling VALUES {} {}",
        values.join(", "),
        server.either("; ALTER TABLE falling REPLICA IDENTITY FULL", "")
    ))?;
    let mut capture = Capture::start(vec![table(server, "falling", ID_AND_N, SMALL_CHUNKS)])?;
    capture.until("some chunks", |capture| capture.rows(0).len() > 10)?;
    assert!(capture.checkpoint());
    capture.stop();
    // The last key is inside a group of `id`, whose rows come from the greatest `n` on.
    assert!(capture.rows(0).contains(&"1\t19".to_owned()));
    server.sql("UPDATE falling SET n = -1 - n WHERE MOD(n, 3) = 0")?;
    capture.restore()?;
    capture.expect_copy(server, 0, "SELECT * FROM falling")
}

pub fn a_changed_collation_restarts_the_snapshot(server: &mut Server) -> Result<()> {
    let values: Vec<String> = (0..100)
        .map(|n| format!("('{}{n}', 0)", ["a", "B"][n % 2]))
        .collect();
    server.sql(&format!(
        "CREATE TABLE collated (id varchar(9) {} PRIMARY KEY, n int); INSERT INTO collated VALUES {}",
        server.either("COLLATE \"C\"", "CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"),
        values.join(", ")
    ))?;
    let spec = table(server, "collated", &[("id", Utf8), ("n", Int32)], SMALL_CHUNKS);
    let mut capture = Capture::start(vec![by_key(spec, ResnapshotEffect::Duplicates)])?;
    capture.until("some chunks", |capture| capture.rows(0).len() > 10)?;
    assert!(capture.checkpoint());
    capture.stop();
    server.sql(server.either(
        "ALTER TABLE collated ALTER id TYPE varchar(9) COLLATE \"und-x-icu\"",
        "ALTER TABLE collated MODIFY id varchar(9) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci NOT NULL",
    ))?;
    capture.restore()?;
    capture.expect_error("the key's collation")?;
    capture.tables[0].resnapshot = ResnapshotEffect::Overwrites;
    capture.restore()?;
    capture.expect_copy(server, 0, "SELECT * FROM collated")
}

/// The job is behind, so the table has other keys than the updates, or none.
pub fn unchanged_toast_values_come_from_the_table(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE toasted (id int PRIMARY KEY, n int, body text); ALTER TABLE toasted ALTER body SET STORAGE EXTERNAL;
         INSERT INTO toasted SELECT id, 0, repeat(id::text, 4000) FROM generate_series(1, 4) id",
    )?;
    let spec = table(
        server,
        "toasted",
        &[("id", Int32), ("n", Int32), ("body", Utf8)],
        &[],
    );
    let mut capture = Capture::start(vec![by_key(spec, ResnapshotEffect::Overwrites)])?;
    capture.expect_copy(server, 0, "SELECT * FROM toasted")?;
    capture.await_checkpoint()?;
    capture.stop();
    server.sql(
        "UPDATE toasted SET n = 1; UPDATE toasted SET id = 5 WHERE id = 1; DELETE FROM toasted WHERE id = 2;
         UPDATE toasted SET body = 'short' WHERE id = 3",
    )?;
    capture.restore()?;
    capture.expect_copy(server, 0, "SELECT * FROM toasted")
}
