//! Windows in the test harness, against their definitions.
#![allow(clippy::unwrap_used)]

use super::clock::WindowClock;
use crate::testing::tables::fold;
use crate::testing::{Example, TestBackend, TestHarness};
use std::collections::{BTreeMap, BTreeSet};

const MEMORY: TestBackend = TestBackend::Named("hashmap");
/// The second one writes after every batch, the third after some.
const BACKENDS: [TestBackend; 3] = [MEMORY, TestBackend::Spilling(0), TestBackend::Spilling(4000)];
const DELAY_S: i64 = 6;
const GAP_S: i64 = 5;

/// Key, value, second.
type Row = (usize, usize, i64);
/// The values of each key, start and end.
type Contents = BTreeMap<(usize, i64, i64), Vec<usize>>;

fn rows(seed: u64, disorder_s: usize) -> Vec<Row> {
    let random = TestHarness::new("", seed);
    (0..150)
        .map(|n| {
            (
                random.below(6),
                random.below(9),
                n - 40 - random.below(disorder_s) as i64,
            )
        })
        .collect()
}

fn script(rows: &[Row], windows: &str) -> String {
    let rows: Vec<String> = rows.iter().map(|(k, v, ts)| format!("{k} {v} {ts}")).collect();
    format!(
        "SET 'pipeline.max-parallelism' = '4';
         CREATE TABLE t (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '{DELAY_S}' SECOND) ROWS('{}');
         SELECT k, window_start, window_end, COUNT(*), SUM(v), MAX(v), COUNT(DISTINCT v), SUM(DISTINCT v)
         FROM TABLE({windows}) GROUP BY k, window_start, window_end",
        rows.join(",")
    )
}

fn results(contents: Contents) -> Vec<String> {
    let line = |((k, start, end), values): ((usize, i64, i64), Vec<usize>)| {
        let distinct: BTreeSet<usize> = values.iter().copied().collect();
        let (sum, most) = (values.iter().sum::<usize>(), distinct.last().unwrap());
        let (kinds, once) = (distinct.len(), distinct.iter().sum::<usize>());
        format!("{k} {start} {end} {} {sum} {most} {kinds} {once}", values.len())
    };
    let mut lines: Vec<String> = contents.into_iter().map(line).collect();
    lines.sort();
    lines
}

/// Each row with the watermark of those before it.
fn with_watermarks(rows: &[Row]) -> impl Iterator<Item = (Row, i64)> {
    rows.iter().scan(i64::MIN, |watermark, row| {
        Some((
            *row,
            std::mem::replace(watermark, (row.2 - DELAY_S).max(*watermark)),
        ))
    })
}

fn regular(rows: &[Row], step: i64, start_of: impl Fn(i64) -> i64) -> Vec<String> {
    let mut contents = Contents::new();
    for ((k, v, ts), watermark) in with_watermarks(rows) {
        let ends = (1..).map(|steps| (ts.div_euclid(step) + steps) * step);
        for end in ends
            .take_while(|end| start_of(*end) <= ts)
            .filter(|end| *end > watermark)
        {
            contents.entry((k, start_of(end), end)).or_default().push(v);
        }
    }
    results(contents)
}

fn sessions(rows: &[Row]) -> Vec<String> {
    let mut contents = Contents::new();
    for ((k, v, ts), watermark) in with_watermarks(rows) {
        let (mut first, mut last, mut values) = (ts, ts + GAP_S, vec![v]);
        let touches = |&(key, start, end): &(usize, i64, i64)| {
            key == k && end > watermark && start <= ts + GAP_S && ts <= end
        };
        for ((_, start, end), more) in contents.extract_if(.., |session, _| touches(session)) {
            (first, last) = (first.min(start), last.max(end));
            values.extend(more);
        }
        if last > watermark {
            contents.insert((k, first, last), values);
        }
    }
    results(contents)
}

/// Table functions with the results that they give.
fn cases(rows: &[Row]) -> [(String, Vec<String>); 5] {
    let two = |name: &str, a, b| {
        format!("{name}(TABLE t, DESCRIPTOR(ts), INTERVAL '{a}' SECOND, INTERVAL '{b}' SECOND)")
    };
    let session = format!("SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '{GAP_S}' SECOND)");
    [
        (two("TUMBLE", 50, 0), regular(rows, 50, |end| end - 50)),
        (two("HOP", 4, 12), regular(rows, 4, |end| end - 12)),
        (two("HOP", 2, 40), regular(rows, 2, |end| end - 40)),
        (
            two("CUMULATE", 4, 40),
            regular(rows, 4, |end| (end - 1).div_euclid(40) * 40),
        ),
        (session, sessions(rows)),
    ]
}

#[test]
fn restores_on_other_backends_and_parallelisms_change_no_window() {
    for seed in 0..4 {
        let rows = rows(seed, DELAY_S as usize);
        for (windows, expected) in cases(&rows) {
            let changes = TestHarness::with_restores(&script(&rows, &windows), seed, &BACKENDS).unwrap();
            assert_eq!(fold(&changes, None).unwrap(), expected, "seed {seed}: {windows}");
        }
    }
}

#[test]
fn a_row_is_late_by_the_rows_before_it_alone() {
    for seed in 0..4 {
        let rows = rows(seed, 20);
        for (windows, expected) in cases(&rows) {
            let mut job = TestHarness::new(&script(&rows, &windows), seed);
            for attempt in 0..3 {
                job.start(1, BACKENDS[(seed as usize + attempt) % 3]).unwrap();
                for _ in 0..2 {
                    (0..job.below(30)).try_for_each(|_| job.step()).unwrap();
                    job.checkpoint().unwrap();
                }
            }
            assert_eq!(
                fold(&job.finish().unwrap(), None).unwrap(),
                expected,
                "seed {seed}: {windows}"
            );
        }
    }
}

const WIDE_HOP: &str = "HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '90' MINUTE)";

fn wide_hop(rows: &[Row]) -> Vec<String> {
    regular(rows, 1, |end| end - 90 * 60)
}

/// Restores the last checkpoint, and takes one as soon as results come out.
fn checkpoint_amid_results(job: &mut TestHarness, parallelism: usize) {
    job.start(parallelism, MEMORY).unwrap();
    job.tables.take_written();
    while job.tables.take_written().is_empty() {
        job.step().unwrap();
    }
    job.checkpoint().unwrap();
}

#[test]
fn checkpoints_complete_between_the_windows_that_the_end_of_the_input_closes() {
    let rows = [(1, 1, 0), (2, 2, 3)];
    let expected = wide_hop(&rows);
    let mut job = TestHarness::new(&script(&rows, WIDE_HOP), 1);
    checkpoint_amid_results(&mut job, 1);
    checkpoint_amid_results(&mut job, 2);
    assert!((1..expected.len() / 2).contains(&job.committed().len()));
    job.start(1, MEMORY).unwrap();
    assert_eq!(fold(&job.finish().unwrap(), None).unwrap(), expected);
}

#[test]
fn rows_before_a_barrier_do_not_slip_into_windows_that_wait() {
    let rows = [(1, 1, 0), (2, 2, 5000), (3, 3, 5001), (1, 4, 2), (2, 5, 20_000)];
    let endless = script(&[], WIDE_HOP).replace("ROWS('')", "WITH ('connector' = 'rows', 'fed' = 'append')");
    let mut job = TestHarness::new(&endless, 1);
    let feed = |job: &TestHarness, rows: &[Row]| {
        rows.iter()
            .for_each(|(k, v, ts)| job.tables.feed("t", &format!("{k} {v} {ts}")))
    };
    feed(&job, &rows[..3]);
    checkpoint_amid_results(&mut job, 1);
    assert!((1..2500).contains(&job.committed().len()));
    // The first one is late for the windows that are due, and in time for four hundred more.
    feed(&job, &rows[3..]);
    checkpoint_amid_results(&mut job, 1);
    job.rest().unwrap();
    job.checkpoint().unwrap();
    let mut expected = wide_hop(&rows);
    expected.retain(|row| !row.ends_with(" 1 5 5 1 5"));
    assert_eq!(fold(job.committed(), None).unwrap(), expected);
}

#[test]
fn windows_of_processing_time_end_by_the_clock_and_outlast_a_restore() {
    let arrivals = "(SELECT k, v, PROCTIME() AS pt FROM timed)";
    let function = |name: &str, keys: &str, more: &str| {
        format!(
            "SELECT window_start, window_end, SUM(v)
             FROM TABLE({name}({arrivals}{keys}, DESCRIPTOR(pt), INTERVAL '10' SECOND{more}))
             GROUP BY k, window_start, window_end"
        )
    };
    let older = |name: &str| {
        let call = |part: &str| format!("{name}{part}(pt, INTERVAL '10' SECOND)");
        format!(
            "SELECT {}, {}, SUM(v) FROM {arrivals} GROUP BY k, {}",
            call("_START"),
            call("_END"),
            call("")
        )
    };
    // Rows come at 3 and 11. What has ended at 11, and what at 31.
    let (tumbled, session) = (["+I 0 10 5", "+I 10 20 2"], ["", "+I 3 21 7"]);
    let twenty = ", INTERVAL '20' SECOND";
    for (query, [first, rest]) in [
        (function("TUMBLE", "", ""), tumbled),
        (older("TUMBLE"), tumbled),
        (
            function("HOP", "", twenty),
            ["+I -10 10 5", "+I 0 20 7, +I 10 30 2"],
        ),
        (function("CUMULATE", "", twenty), ["+I 0 10 5", "+I 0 20 7"]),
        (function("SESSION", " PARTITION BY k", ""), session),
        (older("SESSION"), session),
    ] {
        let mut sums = Example::of(&query);
        sums.wait(3);
        // Event time is ignored.
        assert_eq!(sums.rows("1 5 900"), "", "{query}");
        assert_eq!(sums.wait(8), first, "{query}");
        assert_eq!(sums.rows("1 2 0"), "", "{query}");
        assert_eq!(sums.restore_after(20), rest, "{query}");
        assert_eq!(sums.restore_after(20), "", "{query}");
    }
}

#[test]
fn processing_time_does_not_go_back_with_a_clock() {
    let mut time = WindowClock::new(true, 4);
    time.restore(999, &BTreeMap::from([(0, 999), (1, 1999)]));
    assert!(time.on_clock(500));
    assert_eq!((time.watermark_ms, time.clock_ms), (1999, Some(2000)));
    assert!(!time.on_watermark(5000) && !time.on_clock(1500));
}
