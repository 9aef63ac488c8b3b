//! State that an earlier version has stored is restored, for every operator with a state table.
//!
//! `released/tables/NAME.state` is written by the first run of a new case, and never again.
#![allow(clippy::unwrap_used)]

use holdfast_worker::testing::Example;
use std::path::Path;

/// Rows for the left and the right table before the checkpoint, and after it.
const CHANGING: [&str; 4] = [
    "1 5, 1 7, 1 7, 2 null, null 3",
    "1 6, 3 1",
    "-D 1 5, 2 4, 1 9, -D null 3",
    "2 8, -D 1 6",
];
const TIMED: [&str; 4] = [
    "1 5 1, 1 7 2, 2 3 3",
    "1 6 2, 3 1 3",
    "1 9 4, 3 2 5, 2 1 60",
    "2 8 4, 4 4 60",
];
const UPSERTS: [&str; 4] = ["+U 1 5, +U 2 6", "", "+U 1 7, -D 2 null", ""];

const CASES: &[(&str, [&str; 4], &str)] = &[
    (
        "groups",
        TIMED,
        "SELECT k, COUNT(*), SUM(v), AVG(v * 0.5e0), MAX(v), MIN(CAST(v AS STRING)), VAR_POP(v * 1e0) FROM timed GROUP BY k",
    ),
    (
        "groups-retracting",
        CHANGING,
        "SELECT k, MIN(v), COUNT(DISTINCT v), FIRST_VALUE(v), SUM(v * 0.25) FROM a GROUP BY k",
    ),
    (
        "join",
        CHANGING,
        "SELECT * FROM (SELECT k, ARRAY[v] AS vs, CAST(v AS STRING), v > 5, v * 0.5, v * 1e0 FROM a) a FULL JOIN b ON a.k = b.k",
    ),
    (
        "interval-join",
        TIMED,
        "SELECT a.v, b.v FROM timed a LEFT JOIN other b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '5' SECOND",
    ),
    (
        "rank",
        CHANGING,
        "SELECT * FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) AS n FROM a) WHERE n <= 2",
    ),
    (
        "first-row",
        TIMED,
        "SELECT k, v FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) AS n FROM timed) WHERE n = 1",
    ),
    ("upserts", UPSERTS, "SELECT * FROM upserts"),
    (
        "materializer",
        [
            "1 5, 1 7, 1 7, 1 8, 2 6, 3 null",
            "",
            "-D 1 8, 2 4, -D 1 7, 3 null, -D 1 7",
            "",
        ],
        "CREATE TABLE o (k INT, v INT, PRIMARY KEY (k) NOT ENFORCED) ROWS(''); INSERT INTO o SELECT * FROM a",
    ),
];

#[test]
fn stored_tables_are_restored_unchanged() {
    for (name, [left, right, more_left, more_right], query) in CASES {
        let begun = || {
            let mut job = Example::of_first_release(query);
            job.rows(left);
            job.right(right);
            job
        };
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("released/tables/{name}.state"));
        if !path.exists() {
            let mut job = begun();
            job.restore_after(0);
            std::fs::write(&path, job.stored()).unwrap();
        }
        let (mut plain, mut restored) = (begun(), begun());
        restored.restore(&std::fs::read(&path).unwrap());
        let [wanted, found] =
            [&mut plain, &mut restored].map(|job| [job.rows(more_left), job.right(more_right)]);
        assert!(!wanted.concat().is_empty(), "{name}");
        assert_eq!(found, wanted, "{name}");
    }
}
