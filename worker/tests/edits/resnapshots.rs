//! Resnapshots: what a source's markers do to stored rows, and which edits make a source read its snapshot again.

use crate::{TABLES, feed, output, restart, started};
use holdfast_dataflow::compatibility::{CompareOptions, Comparison, JobDescription, compare_with};
use holdfast_dataflow::resnapshot::{KeyChecksum, WrittenRows};
use holdfast_worker::testing::TestHarness;
use holdfast_worker::testing::tables::fold;
use std::collections::BTreeMap;

/// `c` reads snapshots. `p` and `q` take upserts, and `log` all changes.
const CDC: &str = "
CREATE TABLE c (k INT, a INT, b INT, PRIMARY KEY (k) NOT ENFORCED)
  WITH ('connector' = 'cdc', 'table-name' = 'c', 'fed' = 'retract', 'changelog' = 'retract');
CREATE TABLE p (k INT, a INT, b INT, PRIMARY KEY (k) NOT ENFORCED) ROWS('', 'path' = '/p');
CREATE TABLE narrow_p (k INT, a INT, PRIMARY KEY (k) NOT ENFORCED) ROWS('', 'path' = '/p');
CREATE TABLE q (k INT, a INT, b INT, PRIMARY KEY (k) NOT ENFORCED) ROWS('', 'path' = '/q');
CREATE TABLE log (k INT, a INT, b INT) ROWS('', 'path' = '/log');
";
/// It puts a `ChangelogNormalize` after `c`.
const NORMALIZE: &str = "SET 'table.exec.source.cdc-events-duplicate' = 'true';";
const COPY: &str = "INSERT INTO p SELECT * FROM c";
const COPY_OF_A: &str = "INSERT INTO narrow_p SELECT k, a FROM c";
const SUMS: &str = "INSERT INTO narrow_p SELECT b, SUM(a) FROM c GROUP BY b";

fn script(settings: &str, inserts: &str) -> String {
    format!("{settings}{CDC}EXECUTE STATEMENT SET BEGIN {inserts}; END;")
}

fn compared(old: &str, new: &str, requested: &[&str]) -> Comparison {
    let plan = |script: &str| {
        TestHarness::new("", 0)
            .plan(&format!("{TABLES}{script}"))
            .unwrap()
    };
    let options = CompareOptions {
        resnapshots: requested.iter().map(|name| (*name).to_owned()).collect(),
        ..CompareOptions::default()
    };
    compare_with(&JobDescription::of(&plan(old)), &plan(new), false, &options)
}

fn resnapshots(comparison: &Comparison) -> bool {
    let mut operators = comparison.mapping.operators.values();
    operators.any(|own| own.source_edits.resnapshots)
}

fn notes(comparison: &Comparison) -> String {
    let entries = comparison.report.entries.iter();
    entries.filter_map(|entry| entry.note.clone()).collect()
}

#[test]
fn only_the_differences_go_on() {
    for seed in 0..6 {
        let mut job = started(&script(NORMALIZE, "INSERT INTO log SELECT * FROM c"), seed);
        output(&mut job, "c: 1 10 0, 2 20 0, 3 30 0, 4 40 0");
        assert_eq!(
            output(&mut job, "c: BEGIN, +U 1 10 0, +U 2 21 0"),
            "+U 2 21 0, -U 2 20 0"
        );
        restart(&mut job);
        assert_eq!(
            output(&mut job, "c: +U 5 50 0, +U 4 40 0, END"),
            "+I 5 50 0, -D 3 30 0"
        );
        assert_eq!(
            output(&mut job, "c: TRUNCATE, +I 1 11 0"),
            "+I 1 11 0, -D 1 10 0, -D 2 21 0, -D 4 40 0, -D 5 50 0"
        );
    }
}

#[test]
fn a_snapshot_that_may_be_partial_deletes_rows_only_after_an_acceptance() {
    let mut job = started(&script(NORMALIZE, "INSERT INTO log SELECT * FROM c"), 0);
    output(&mut job, "c: 1 10 0, 2 20 0, 3 30 0");
    let whole = "c: BEGIN, +U 1 10 0, +U 2 20 0, +U 3 30 0, DOUBTFUL-1";
    assert_eq!(output(&mut job, whole), "");
    for (snapshot, deleted) in [
        ("BEGIN, +U 1 10 0, +U 3 30 0, DOUBTFUL-1", "-D 2 20 0"),
        ("BEGIN, DOUBTFUL-2", "-D 1 10 0, -D 3 30 0"),
    ] {
        job.tables.take_written();
        job.tables.feed("c", snapshot);
        let error = job.rest().unwrap_err();
        assert!(
            error
                .to_string()
                .contains("lacks rows that the job has, such as k = "),
            "{error}"
        );
        assert_eq!(job.tables.take_written(), [""; 0]);
        job.accept(&error).unwrap();
        restart(&mut job);
        assert_eq!(output(&mut job, ""), deleted);
    }
}

/// The source may begin a snapshot again before it has ended one, and the job may fail anywhere.
#[test]
fn results_equal_the_table_after_random_markers_and_failures() {
    for seed in 0..12 {
        // Two consumers put an edge between the source and each of its `ChangelogNormalize`s.
        let inserts = "INSERT INTO log SELECT * FROM c; INSERT INTO log SELECT -1 - k, a, a FROM c";
        let mut job = started(&script(NORMALIZE, inserts), seed);
        // Each key's value, and whether it is stale.
        let mut table: BTreeMap<usize, (usize, bool)> = BTreeMap::new();
        for _ in 0..60 {
            let (key, value) = (job.below(8), job.below(3));
            let row = match job.below(12) {
                0 | 1 => {
                    table.values_mut().for_each(|(_, is_stale)| *is_stale = true);
                    "BEGIN".to_owned()
                }
                2 | 3 => {
                    table.retain(|_, (_, is_stale)| !*is_stale);
                    "END".to_owned()
                }
                4 if key < 3 => {
                    table.clear();
                    "TRUNCATE".to_owned()
                }
                5 => {
                    table.remove(&key);
                    format!("-D {key} null null")
                }
                _ => {
                    table.insert(key, (value, false));
                    format!("+U {key} {value} 0")
                }
            };
            feed(&mut job, &format!("c: {row}"));
            match job.below(10) {
                0 => restart(&mut job),
                1 | 2 => {
                    job.checkpoint().unwrap();
                }
                _ => {}
            }
        }
        output(&mut job, "");
        let rows = table.iter().flat_map(|(key, (value, _))| {
            [
                format!("{key} {value} 0"),
                format!("-{} {value} {value}", key + 1),
            ]
        });
        let mut expected: Vec<String> = rows.collect();
        expected.sort();
        assert_eq!(fold(job.committed(), None), Ok(expected), "seed {seed}");
    }
}

#[test]
fn a_cascade_changes_the_rows_that_refer_to_its_parent() {
    for seed in 0..6 {
        let mut job = started(&script(NORMALIZE, "INSERT INTO log SELECT * FROM c"), seed);
        output(&mut job, "c: 1 10 0, 2 10 0, 3 20 0, 4 30 0, 5 null 0");
        for (input, expected) in [
            (
                "c: CASCADE 1 10 DELETE, +I 6 10 0",
                "+I 6 10 0, -D 1 10 0, -D 2 10 0",
            ),
            ("c: CASCADE 1 99 DELETE", ""),
            ("c: +U 3 30 0, CASCADE 1 20 DELETE", "+U 3 30 0, -U 3 20 0"),
            (
                "c: CASCADE 1 10 11, CASCADE 1 11 NULL",
                "+U 6 11 0, +U 6 null 0, -U 6 10 0, -U 6 11 0",
            ),
            // Row 4 keeps its mark.
            (
                "c: BEGIN, +U 3 30 0, +U 5 null 0, +U 6 null 0, CASCADE 1 30 31, END",
                "+U 3 31 0, -D 4 30 0, -U 3 30 0",
            ),
        ] {
            assert_eq!(output(&mut job, input), expected, "seed {seed}: {input}");
            if job.below(3) == 0 {
                restart(&mut job);
            }
        }
    }
}

#[test]
fn a_cascade_needs_its_column_in_all_state_and_sinks() {
    let jdbc =
        "CREATE TABLE j (a BIGINT, k INT, b INT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'jdbc');";
    let by_a = "INSERT INTO narrow_p SELECT a, SUM(k) FROM c GROUP BY a";
    // Whether a deletion and an update through the column `a` are applied.
    for (inserts, expected) in [
        ("INSERT INTO j SELECT a, k, b FROM c", [true, true]),
        ("INSERT INTO j SELECT a, k, a + b FROM c", [true, false]),
        ("INSERT INTO j SELECT a + 1, k, b FROM c", [false, false]),
        (by_a, [true, true]),
        (
            "INSERT INTO narrow_p SELECT b, SUM(k) FROM c GROUP BY b",
            [false, false],
        ),
        (COPY, [false, false]),
    ] {
        let graph = TestHarness::new("", 0).plan(&script(jdbc, inserts)).unwrap();
        let found = graph
            .vertices
            .iter()
            .find_map(|vertex| graph.cascade_routes(vertex));
        let carries = |is_update| {
            found
                .as_ref()
                .is_some_and(|(routes, _)| routes.carry([1, 1], is_update))
        };
        assert_eq!([false, true].map(carries), expected, "{inserts}");
    }
}

#[test]
fn a_resnapshot_says_what_it_repairs() {
    for (inserts, note) in [
        (SUMS, "only the differences"),
        (
            COPY,
            "overwrites the rows of 'Sink: p'; no state has all the old rows",
        ),
    ] {
        let comparison = compared(&script("", inserts), &script("", inserts), &["c"]);
        assert_eq!(comparison.report.refusal(false), None);
        assert!(resnapshots(&comparison) && !comparison.is_identical);
        assert!(notes(&comparison).contains(note), "{}", notes(&comparison));
    }
}

#[test]
fn a_resnapshot_is_refused_if_rows_would_count_twice() {
    let without_key = script("", SUMS).replacen(", PRIMARY KEY (k) NOT ENFORCED", "", 1);
    let expiring = script("SET 'table.exec.state.ttl' = '1 h';", SUMS);
    let changelog = script("", "INSERT INTO log SELECT * FROM c");
    for (script, table, reason) in [
        (without_key, "c", "a second time"),
        (expiring, "c", "a second time"),
        (changelog, "c", "'Sink: log' would get its rows a second time"),
        (script("", COPY), "r", "it is possible for 'c'"),
    ] {
        let comparison = compared(&script, &script, &[table]);
        let refusal = comparison.report.refusal(true).unwrap();
        assert!(refusal.contains(reason) && !resnapshots(&comparison), "{refusal}");
    }
}

#[test]
fn an_added_column_table_or_sink_gets_the_old_rows() {
    let wider = script("", COPY).replace("'table-name' = 'c'", "'table-name' = 'c.*'");
    let second_copy = script("", &format!("{COPY}; INSERT INTO q SELECT * FROM c"));
    let second_sums = script("", &format!("{}; {SUMS}", COPY.replace(" p ", " q ")));
    for (old, new, is_read_again) in [
        (script("", COPY), script("", COPY), false),
        (script("", COPY_OF_A), script("", COPY), true),
        (script(NORMALIZE, COPY_OF_A), script(NORMALIZE, COPY), true),
        (script("", COPY), wider, true),
        (script("", COPY), second_copy.clone(), true),
        (script("", &COPY.replace(" p ", " q ")), second_sums, true),
        // The state has the rows.
        (
            script(NORMALIZE, COPY),
            format!("{NORMALIZE}{second_copy}"),
            false,
        ),
    ] {
        let comparison = compared(&old, &new, &[]);
        assert_eq!(comparison.report.refusal(false), None, "{new}");
        assert_eq!(resnapshots(&comparison), is_read_again, "{new}");
    }
}

#[test]
fn stored_rows_get_an_added_column_from_the_snapshot() {
    for seed in 0..3 {
        let mut job = started(&script(NORMALIZE, COPY_OF_A), seed);
        output(&mut job, "c: 1 10 100, 2 20 200");
        let new = format!("{TABLES}{}", script(NORMALIZE, COPY));
        job.update_by(&new, |stored, planned| {
            compare_with(stored, planned, false, &CompareOptions::default())
        })
        .unwrap();
        restart(&mut job);
        output(&mut job, "c: BEGIN, +U 1 10 100, END");
        assert_eq!(fold(job.committed(), Some(1)), Ok(vec!["1 10 100".to_owned()]));
    }
}

#[test]
fn a_renamed_column_keeps_its_values_until_the_snapshot_replaces_them() {
    for seed in 0..3 {
        let old = script(NORMALIZE, "INSERT INTO log SELECT k, a + 1, b FROM c");
        let new = old
            .replace("c (k INT, a INT", "c (k INT, z INT")
            .replace("a + 1", "z + 1");
        let comparison = compared(&old, &new, &[]);
        assert_eq!(comparison.report.refusal(false), None);
        assert!(resnapshots(&comparison));
        let mut job = started(&old, seed);
        output(&mut job, "c: 1 10 100, 2 20 200");
        job.update_by(&format!("{TABLES}{new}"), |stored, planned| {
            compare_with(stored, planned, false, &CompareOptions::default())
        })
        .unwrap();
        restart(&mut job);
        assert_eq!(
            output(&mut job, "c: BEGIN, +U 1 10 100, +U 2 30 200, END"),
            "+U 2 31 200, -U 2 21 200"
        );
    }
}

#[test]
fn sinks_know_whether_they_share_their_table() {
    let inserts = format!("{COPY}; INSERT INTO narrow_p SELECT k, b FROM r; INSERT INTO q SELECT * FROM c");
    let graph = TestHarness::new("", 0)
        .plan(&format!("{TABLES}{}", script("", &inserts)))
        .unwrap();
    let operators = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    let tables = operators.filter_map(|operator| operator.table());
    let mut shared: Vec<&str> = tables
        .filter(|table| table.has_other_writer)
        .map(|table| table.name.as_str())
        .collect();
    shared.sort_unstable();
    assert_eq!(shared, ["narrow_p", "p"]);
}

#[test]
fn only_a_sink_that_gets_every_row_is_truncated() {
    let jdbc =
        "CREATE TABLE j (k INT, a INT, b INT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'jdbc');";
    let to_j = "INSERT INTO j SELECT * FROM c";
    for (inserts, expected) in [
        (to_j.to_owned(), 1),
        (format!("{to_j}; {SUMS}"), 1),
        (format!("{to_j} WHERE k > 1"), 0),
        // The other sink would keep its rows.
        (format!("{to_j}; {COPY}"), 0),
    ] {
        let graph = TestHarness::new("", 0).plan(&script(jdbc, &inserts)).unwrap();
        let sinks = graph
            .vertices
            .iter()
            .flat_map(|vertex| graph.truncated_sinks(vertex));
        assert_eq!(sinks.count(), expected, "{inserts}");
    }
}

#[test]
fn a_truncated_sink_compares_the_keys_that_it_gets_unchanged() {
    let jdbc = "CREATE TABLE j (a INT, k BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'jdbc');";
    let graph = TestHarness::new("", 0)
        .plan(&script(jdbc, "INSERT INTO j SELECT a + 1, k FROM c"))
        .unwrap();
    let mut sinks = graph
        .vertices
        .iter()
        .flat_map(|vertex| graph.truncated_sinks(vertex));
    let copied = sinks.next().unwrap().columns;
    let by = |columns: Option<Vec<usize>>| WrittenRows {
        count: 2,
        keys: columns.map(|columns| KeyChecksum { columns, sum: 7 }),
    };
    assert_eq!(copied.of(&by(Some(vec![0]))), by(Some(vec![1])));
    assert_eq!(copied.of(&by(Some(vec![0, 1]))), by(None));
}

#[test]
fn a_truncated_sink_knows_of_a_constant_in_its_key() {
    for (key, expected) in [("k", false), ("shard, k", true)] {
        let jdbc = format!(
            "CREATE TABLE j (shard STRING, k INT, PRIMARY KEY ({key}) NOT ENFORCED) WITH ('connector' = 'jdbc');"
        );
        let graph = TestHarness::new("", 0)
            .plan(&script(&jdbc, "INSERT INTO j SELECT 'a', k FROM c"))
            .unwrap();
        let mut sinks = graph
            .vertices
            .iter()
            .flat_map(|vertex| graph.truncated_sinks(vertex));
        assert_eq!(sinks.next().unwrap().has_constant_key, expected, "{key}");
    }
}

/// `resnapshot --all` warns of them. `t` has another connector.
#[test]
fn cdc_tables_that_keep_each_change_are_left_out() {
    let history = "CREATE TABLE h (k INT, a INT, b INT) WITH ('connector' = 'cdc', 'table-name' = 'h', 'fed' = 'append');";
    let inserts = format!("{COPY}; INSERT INTO log SELECT * FROM h; INSERT INTO log SELECT k, a, b FROM t");
    let whole = format!("{TABLES}{}", script(history, &inserts));
    let graph = TestHarness::new("", 0).plan(&whole).unwrap();
    let read_again: Vec<&str> = graph.snapshot_tables().map(|table| table.name.as_str()).collect();
    let left_out: Vec<&str> = graph
        .unrepaired_tables()
        .map(|table| table.name.as_str())
        .collect();
    assert_eq!(read_again, ["c"]);
    assert_eq!(left_out, ["h"]);
}
