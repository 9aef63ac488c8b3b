//! Scripts with the rows that they must leave, in `queries/*.txt`. Each runs with checkpoints, restores and other parallelisms
//! in the middle, on every backend of this build.
//!
//! A file begins with statements that all its cases share. A case is `== name`, a script, `--`, and its rows in any order;
//! `-- by N` says that they are upserts by their first N columns. `holdfast_worker::testing::tables` has the form of rows.
//! `HOLDFAST_QUERY=TEXT` runs only the cases with that text in their file's or their own name.
#![allow(clippy::unwrap_used)]

use holdfast_worker::testing::tables::fold;
use holdfast_worker::testing::{Example, TestBackend, TestHarness};
use std::path::Path;

const MEMORY: TestBackend = TestBackend::Named("hashmap");
/// The second one writes after every batch, the third after some.
const BACKENDS: &[TestBackend] = &[
    MEMORY,
    TestBackend::Spilling(0),
    TestBackend::Spilling(1000),
    #[cfg(feature = "rocksdb")]
    TestBackend::Named("rocksdb"),
];

fn rows(
    script: &str,
    seed: u64,
    backends: &[TestBackend],
    key: Option<usize>,
) -> Result<Vec<String>, String> {
    let changes =
        TestHarness::with_restores(script, seed, backends).map_err(|failure| failure.to_string())?;
    fold(&changes, key)
}

#[test]
fn scripts_leave_their_rows() {
    let wanted = std::env::var("HOLDFAST_QUERY").unwrap_or_default();
    let (mut failures, mut matched) = (Vec::new(), 0);
    for file in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/queries")).unwrap() {
        let file = file.unwrap();
        let text = std::fs::read_to_string(file.path()).unwrap();
        let mut cases = text.split("\n== ");
        let shared = cases.next().unwrap();
        for case in cases {
            let (name, case) = case.split_once('\n').unwrap();
            let name = format!("{}: {name}", file.file_name().display());
            let (script, result) = case.rsplit_once("\n--").unwrap();
            let (key, golden) = result.split_once('\n').unwrap_or((result, ""));
            let key = key.strip_prefix(" by ").map(|columns| columns.parse().unwrap());
            let mut golden: Vec<&str> = golden.lines().filter(|row| !row.is_empty()).collect();
            golden.sort_unstable();
            matched += usize::from(name.contains(&wanted));
            // Each backend by itself, then all alternating.
            let runs = BACKENDS
                .chunks(1)
                .chain([BACKENDS])
                .filter(|_| name.contains(&wanted));
            failures.extend((0..).zip(runs).find_map(|(seed, backends)| {
                let found = rows(&format!("{shared}\n{script}"), seed, backends, key);
                let is_right = found.as_ref().is_ok_and(|found| *found == golden);
                (!is_right).then(|| {
                    format!("{name}, seed {seed} on {backends:?}:\n  {found:?}\n  instead of {golden:?}")
                })
            }));
        }
    }
    assert!(
        matched > 0,
        "HOLDFAST_QUERY is '{wanted}', which no case has in its name"
    );
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Rows of two small numbers that come and go, and those of them that stay.
fn history(random: &TestHarness, len: usize) -> (String, String) {
    let value = |end| match random.below(end) {
        0 => "null".to_owned(),
        number => number.to_string(),
    };
    let (mut changes, mut there) = (Vec::new(), Vec::new());
    for _ in 0..len {
        if there.is_empty() || random.below(5) > 1 {
            there.push(format!("{} {}", value(5), value(8)));
            changes.push(format!("+I {}", there[there.len() - 1]));
        } else {
            changes.push(format!("-D {}", there.swap_remove(random.below(there.len()))));
        }
    }
    (changes.join(", "), there.join(", "))
}

#[test]
fn rows_that_came_and_went_leave_no_trace() {
    let ranked = "SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) AS n FROM a";
    let queries = [
        "SELECT k, COUNT(*), COUNT(v), SUM(v), AVG(v), MIN(v), MAX(v), COUNT(DISTINCT v), SUM(DISTINCT v) FROM a GROUP BY k",
        "SET 'table.exec.mini-batch.enabled' = 'true'; SET 'table.exec.mini-batch.allow-latency' = '1 s';
         SET 'table.exec.mini-batch.size' = '9'; SELECT n, MIN(k), COUNT(*) FROM (SELECT k, COUNT(v) n FROM a GROUP BY k) GROUP BY n",
        "SELECT * FROM a JOIN b ON a.k = b.k",
        "SELECT * FROM a LEFT JOIN b ON a.k = b.k AND a.v < b.v",
        "SELECT * FROM a RIGHT JOIN b ON a.k IS NOT DISTINCT FROM b.k AND a.v = b.v",
        "SELECT * FROM a FULL JOIN b ON a.k = b.k AND a.v + b.v = 7",
        "SELECT * FROM a WHERE EXISTS (SELECT * FROM b WHERE a.k = b.k AND a.v > b.v)",
        "SELECT * FROM a WHERE NOT EXISTS (SELECT * FROM b WHERE a.k = b.k AND a.v = b.v)",
        &format!("SELECT * FROM ({ranked}) WHERE n <= 3"),
        &format!("SELECT k, v FROM ({ranked}) WHERE n BETWEEN 2 AND 4"),
        &format!("SELECT k, v FROM ({ranked}) WHERE n = 1"),
    ];
    for (seed, query) in (0..).zip(queries.iter().cycle().take(3 * queries.len())) {
        let random = TestHarness::new("", seed);
        let (a, b) = (history(&random, 90), history(&random, 50));
        let script = |a: &str, b: &str| {
            format!(
                "CREATE TABLE a (k INT, v INT) ROWS('{a}'); CREATE TABLE b (k INT, v INT) ROWS('{b}'); {query}"
            )
        };
        let plain = rows(&script(&a.1, &b.1), 0, &[MEMORY], None).unwrap();
        assert!(!plain.is_empty(), "{query}");
        assert_eq!(
            rows(&script(&a.0, &b.0), seed, BACKENDS, None),
            Ok(plain),
            "seed {seed}: {query}"
        );
    }
}

#[test]
fn a_key_with_more_pairs_than_a_batch_gives_them_all() {
    let many: Vec<String> = (0..5000).map(|v| format!("1 {v}")).collect();
    let script = format!(
        "CREATE TABLE a (k INT, v INT) ROWS('{}'); CREATE TABLE b (k INT, v INT) ROWS('+I 1 10, +I 1 20, +I 1 4990, -D 1 10');
         SELECT COUNT(*), COUNT(b.v) FROM a LEFT JOIN b ON a.k = b.k AND a.v >= b.v",
        many.join(",")
    );
    assert_eq!(rows(&script, 1, &[MEMORY], None).unwrap(), ["5010 4990"]);
}

#[test]
fn state_does_not_expire_while_its_job_is_down() {
    for backend in BACKENDS {
        let ttl = "SET 'table.exec.state.ttl' = '10 s';";
        let mut sums = Example::on(&format!("{ttl} SELECT k, SUM(v) FROM a GROUP BY k"), *backend);
        sums.rows("1 5, 2 5");
        sums.wait(6);
        assert_eq!(sums.rows("1 1"), "-U 1 5, +U 1 6");
        sums.restore_after(3600);
        sums.wait(6);
        assert_eq!(sums.rows("1 1, 2 1"), "-U 1 6, +U 1 7, +I 2 1", "{backend:?}");

        // A join forgets single rows, also of a key that is in use.
        let mut pairs = Example::on(
            &format!("{ttl} SELECT a.v, b.v FROM a JOIN b ON a.k = b.k"),
            *backend,
        );
        pairs.rows("1 1");
        pairs.wait(6);
        pairs.rows("1 2");
        pairs.restore_after(3600);
        pairs.wait(6);
        assert_eq!(pairs.right("1 9"), "+I 2 9", "{backend:?}");
    }
}

#[test]
fn the_first_row_in_time_outlives_the_ttl_until_the_watermark_reaches_it() {
    let query = "SET 'table.exec.state.ttl' = '10 s';
        CREATE VIEW first_rows AS SELECT * FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) = 1;
        SELECT k, v FROM first_rows";
    let table =
        "CREATE TABLE t (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '100' SECOND)
        ROWS('', 'fed' = 'append');";
    for (seed, backend) in (0..6).zip(BACKENDS.iter().cycle()) {
        let mut job = TestHarness::new(&format!("{table}{query}"), seed);
        let after = |job: &mut TestHarness, seconds: u64, rows: &str| {
            job.rest().unwrap();
            job.wait(1000 * seconds);
            job.rest().unwrap();
            job.tables.feed("t", rows);
            job.rest().unwrap();
            job.tables.take_written().join(", ")
        };
        job.start(1, *backend).unwrap();
        assert_eq!(after(&mut job, 0, "1 5 10"), "");
        assert_eq!(after(&mut job, 60, "1 6 20"), "");
        job.checkpoint().unwrap();
        job.start(1, *backend).unwrap();
        assert_eq!(after(&mut job, 60, "2 0 200"), "+I 1 5", "seed {seed}");
        // The TTL counts from the output of the row.
        assert_eq!(after(&mut job, 6, "1 7 210"), "");
        assert_eq!(
            after(&mut job, 6, "1 8 220, 3 0 400"),
            "+I 2 0, +I 1 8",
            "seed {seed}"
        );
    }
}

#[test]
fn a_scalar_count_is_zero_before_its_first_row_and_after_its_last() {
    let mut counts = Example::of("SELECT v, (SELECT COUNT(*) FROM b WHERE v > 0) FROM a");
    assert_eq!(counts.rows("+I 1 5"), "+I 5 0");
    assert_eq!(counts.right("+I 1 -1"), "");
    assert_eq!(counts.right("+I 1 7"), "-D 5 0, +I 5 1");
    assert_eq!(counts.restore_after(0), "");
    assert_eq!(counts.right("-D 1 7"), "-D 5 1, +I 5 0");
}

#[test]
fn a_mini_batch_ends_by_size_by_time_and_at_a_barrier() {
    let mut sums = Example::of(
        "SET 'table.exec.mini-batch.enabled' = 'true'; SET 'table.exec.mini-batch.allow-latency' = '5 s';
         SET 'table.exec.mini-batch.size' = '3'; SELECT k, SUM(v) FROM a GROUP BY k",
    );
    assert_eq!(sums.rows("1 1, 1 2"), "");
    assert_eq!(sums.rows("1 4"), "+I 1 7");
    assert_eq!(sums.rows("1 1"), "");
    assert_eq!(sums.wait(5), "-U 1 7, +U 1 8");
    assert_eq!(sums.rows("1 1"), "");
    assert_eq!(sums.restore_after(0), "-U 1 8, +U 1 9");
}

/// An update relies on this when it fills such an operator again.
#[test]
fn an_updating_over_orders_ties_alike_however_they_arrive() {
    let result = |input: &str| {
        let script = format!(
            "CREATE TABLE t (k INT, v INT) ROWS('{input}');
             SELECT v, LAG(v) OVER w, SUM(v) OVER w FROM t WINDOW w AS (ORDER BY k)"
        );
        rows(&script, 0, &[MEMORY], None).unwrap()
    };
    for input in ["1 1, 1 2, 1 3", "1 3, 1 2, 1 1", "1 2, 1 3, 1 1"] {
        assert_eq!(result(input), ["1 null 6", "2 1 6", "3 2 6"], "{input}");
    }
}
