//! A retraction of an unknown row blocks a job that has seen all its input. The script or an update may explain it.

use crate::{TABLES, feed, output, restart, started, update};
use holdfast_dataflow::compatibility::{CompareOptions, compare_with};
use holdfast_worker::testing::TestHarness;

const COUNTS: &str = "SELECT k, COUNT(*) FROM r GROUP BY k";

fn ignored(job: &TestHarness) -> u64 {
    let warnings = job.warnings().into_iter();
    let unknown = warnings.filter(|warning| warning.what.contains("not in the state"));
    unknown.map(|warning| warning.count).sum()
}

/// Feeds a retraction that blocks the job before any row, and accepts it.
fn block_and_accept(job: &mut TestHarness, rows: &str) {
    job.checkpoint().unwrap();
    job.tables.take_written();
    job.tables.feed("r", rows);
    let error = job.rest().unwrap_err();
    assert!(error.to_string().contains("all changes of table 'r'"), "{error}");
    assert_eq!(job.tables.take_written(), [""; 0]);
    job.accept(&error).unwrap();
    restart(job);
}

#[test]
fn one_acceptance_covers_all_rows_and_operators_of_a_changelog() {
    for query in [
        COUNTS,
        "SELECT r.a, x FROM r JOIN u ON r.k = u.k",
        "SELECT * FROM r QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY a) = 1",
        "SELECT k, COUNT(*) FROM r GROUP BY k UNION ALL SELECT a, COUNT(*) FROM r GROUP BY a",
    ] {
        let mut job = started(query, 1);
        feed(&mut job, "r: +I 1 1 1");
        block_and_accept(&mut job, "-D 2 2 2");
        assert_eq!(output(&mut job, "r: -D 3 3 3, -D 4 4 4"), "", "{query}");
        assert!(ignored(&job) >= 3, "{query}");
    }
}

#[test]
fn a_deletion_that_would_leave_its_key_in_an_upsert_sink_blocks() {
    let mut job = started(
        "CREATE TABLE o (k INT, a INT, b INT, PRIMARY KEY (k) NOT ENFORCED) ROWS(''); INSERT INTO o SELECT * FROM r",
        1,
    );
    feed(&mut job, "r: +I 1 1 1, -D 2 2 2");
    block_and_accept(&mut job, "-D 1 1 2");
    assert_eq!(output(&mut job, "r: -D 1 1 3"), "");
}

#[test]
fn what_the_script_asks_for_is_counted() {
    let changes = |options: &str| {
        format!(
            "CREATE TABLE rejected (reason STRING) ROWS('');
             CREATE TABLE c (k INT) ROWS('', 'fed' = 'retract', {options}); SELECT k, COUNT(*) FROM c GROUP BY k"
        )
    };
    for script in [
        changes("'scan.startup.mode' = 'latest-offset'"),
        changes("'debezium-json.ignore-parse-errors' = 'true'"),
        changes("'dead-letter.table' = 'rejected'"),
        format!("SET 'table.exec.state.ttl' = '1 h'; {}", changes("'path' = '/c'")),
    ] {
        let mut job = started(&script, 1);
        assert_eq!(output(&mut job, "c: -D 1"), "", "{script}");
        assert_eq!(ignored(&job), 1, "{script}");
    }
}

#[test]
fn a_change_that_is_delivered_twice_is_harmless_with_a_key() {
    let mut job = started(
        "CREATE TABLE c (id INT, k INT, PRIMARY KEY (id) NOT ENFORCED) ROWS('', 'fed' = 'retract', 'changelog' = 'retract');
         SELECT k, COUNT(*) FROM c GROUP BY k",
        1,
    );
    feed(&mut job, "c: +I 1 7, -D 1 7");
    job.checkpoint().unwrap();
    assert_eq!(output(&mut job, "c: -D 1 7"), "");
}

#[test]
fn state_that_an_update_starts_in_the_middle_never_blocks() {
    let other = "SELECT a, COUNT(*) FROM r GROUP BY a";
    let mut job = started(COUNTS, 1);
    feed(&mut job, "r: +I 1 1 1, +I 2 2 2");
    assert!(update(&mut job, other).refusal(false).is_some());
    assert_eq!(output(&mut job, "r: -D 1 1 1"), "");
    // The state remembers that, also through the next update.
    update(&mut job, &format!("{other} HAVING COUNT(*) > 0"));
    job.checkpoint().unwrap();
    restart(&mut job);
    assert_eq!(output(&mut job, "r: -D 2 2 2"), "");
}

#[test]
fn a_source_that_is_reset_may_repeat_retractions() {
    let mut job = started(COUNTS, 1);
    feed(&mut job, "r: +I 1 1 1");
    job.checkpoint().unwrap();
    let options = CompareOptions {
        reset_sources: ["r".to_owned()].into(),
        ..CompareOptions::default()
    };
    job.update_by(&format!("{TABLES}{COUNTS}"), |stored, planned| {
        compare_with(stored, planned, false, &options)
    })
    .unwrap();
    restart(&mut job);
    output(&mut job, "r: -D 2 2 2");
    assert_eq!(ignored(&job), 1);
}

#[test]
fn an_update_that_keeps_all_rows_keeps_the_check() {
    let mut job = started(COUNTS, 1);
    feed(&mut job, "r: +I 1 1 1");
    update(&mut job, "SELECT k, COUNT(*) + 1 FROM r GROUP BY k");
    job.rest().unwrap();
    block_and_accept(&mut job, "-D 2 2 2");
}
