//! A join reads no more rows under a hot key than its input and its output explain. The tests count reads, not time.
#![allow(clippy::unwrap_used)]

use super::rows::tests::READS;
use crate::testing::{Example, TestBackend, TestHarness};

const ROWS: usize = 3000;

thread_local! {
    /// The most pairs that one step has made.
    pub(super) static LARGEST_STEP: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

fn rows(numbers: std::ops::Range<usize>, row: impl Fn(usize) -> String) -> String {
    numbers.map(row).collect::<Vec<_>>().join(",")
}

/// Runs `work`, which returns how many changes it has seen.
fn assert_linear(query: &str, work: impl Fn(&mut Example) -> usize) {
    let mut job = Example::of(query);
    READS.set(0);
    let emitted = work(&mut job);
    let reads = READS.get();
    assert!(
        reads < 30 * (ROWS + emitted),
        "{reads} reads for {emitted} changes: {query}"
    );
}

fn count(changes: &str) -> usize {
    changes.split_terminator(", ").count()
}

#[test]
fn semi_and_anti_joins_do_not_read_the_other_side() {
    for exists in ["EXISTS", "NOT EXISTS"] {
        assert_linear(
            &format!("SELECT * FROM a WHERE {exists} (SELECT * FROM b WHERE a.k = b.k)"),
            |job| {
                let mut emitted = 0;
                for kind in ["+I", "-D"] {
                    for half in [0..ROWS / 2, ROWS / 2..ROWS] {
                        emitted += count(&job.rows(&rows(half.clone(), |v| format!("{kind} 1 {v}"))));
                        emitted += count(&job.right(&rows(half, |v| format!("{kind} 1 {v}"))));
                    }
                }
                assert_eq!(emitted, if exists == "EXISTS" { 2 * ROWS } else { ROWS });
                emitted
            },
        );
    }
}

#[test]
fn an_interval_join_reads_the_rows_of_its_interval() {
    let query = "SELECT a.v, b.v FROM timed a LEFT JOIN other b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' SECOND";
    assert_linear(query, |job| {
        job.rows(&rows(0..ROWS, |v| format!("1 {v} {}", 2 * v)));
        // Each batch moves the watermark past a few of the left rows.
        let batches = (0..ROWS)
            .step_by(20)
            .map(|first| rows(first..first + 20, |v| format!("1 {v} {}", 2 * v)));
        let emitted = batches.map(|batch| count(&job.right(&batch))).sum();
        assert_eq!(emitted, ROWS);
        emitted
    });
}

#[test]
fn a_window_semi_join_reads_a_left_row_until_its_first_pair() {
    let [left, right] = ["timed", "other"].map(|table| {
        format!("(SELECT * FROM TABLE(TUMBLE(TABLE {table}, DESCRIPTOR(ts), INTERVAL '1' DAY)))")
    });
    let query = format!(
        "SELECT v FROM {left} a WHERE EXISTS
         (SELECT * FROM {right} b WHERE a.k = b.k AND a.window_start = b.window_start AND a.window_end = b.window_end)"
    );
    assert_linear(&query, |job| {
        let mut emitted = 0;
        for half in [0..ROWS / 2, ROWS / 2..ROWS] {
            emitted += count(&job.rows(&rows(half.clone(), |v| format!("1 {v} {v}"))));
            emitted += count(&job.right(&rows(half, |v| format!("1 {v} {v}"))));
        }
        assert_eq!(emitted, ROWS);
        emitted
    });
}

#[test]
fn expiry_reads_the_rows_that_expire() {
    let query = "SET 'table.exec.state.ttl' = '100 s'; SELECT a.v, b.v FROM a JOIN b ON a.k = b.k";
    assert_linear(query, |job| {
        for first in (0..ROWS).step_by(10) {
            job.rows(&(rows(first..first + 10, |v| format!("+I 1 {v}")) + &format!(",-D 1 {first}")));
            job.wait(1);
        }
        let emitted = count(&job.right("1 0"));
        assert_eq!(emitted, 99 * 9);
        emitted
    });
}

/// A row of 50 KB with 4,096 partners made a batch of 200 MB, and its worker was killed.
#[test]
fn a_wide_row_meets_its_partners_in_small_batches() {
    let mut job = Example::of(
        "SELECT CHAR_LENGTH(CONCAT(a.wide, CAST(b.v AS STRING)))
         FROM (SELECT k, REPEAT('x', v) AS wide FROM a) AS a JOIN b ON a.k = b.k",
    );
    job.right(&rows(0..50, |v| format!("+I 1 {v}")));
    LARGEST_STEP.set(0);
    assert_eq!(count(&job.rows("+I 1 1000000")), 50);
    assert_eq!(LARGEST_STEP.get(), 8);
}

const PAID: &str =
    "(SELECT * FROM other p WHERE p.k = o.k AND p.ts BETWEEN o.ts AND o.ts + INTERVAL '10' SECOND)";

#[test]
fn a_subquery_with_a_time_condition_emits_each_row_once() {
    let mut paid = Example::of(&format!("SELECT v FROM timed o WHERE EXISTS {PAID}"));
    let mut unpaid = Example::of(&format!("SELECT v FROM timed o WHERE NOT EXISTS {PAID}"));
    let orders = "1 1 0, 2 2 0, 3 3 null, null 4 0";
    assert_eq!([paid.rows(orders), unpaid.rows(orders)], ["", "+I 3, +I 4"]);
    let payments = "1 0 10, 1 0 10, 3 0 null, 2 0 11";
    assert_eq!([paid.right(payments), unpaid.right(payments)], ["+I 1", ""]);
    assert_eq!([paid.restore_after(1), unpaid.restore_after(1)], ["", ""]);
    let later = "2 5 11";
    assert_eq!([paid.rows(later), unpaid.rows(later)], ["+I 5", "+I 2"]);
}

#[test]
fn a_subquery_with_a_time_condition_forgets_its_rows() {
    for test in ["EXISTS", "NOT EXISTS"] {
        let mut job = Example::of(&format!("SELECT v FROM timed o WHERE {test} {PAID}"));
        let mut emitted = 0;
        for first in [0, 1000] {
            emitted += count(&job.rows(&rows(first..first + 1000, |n| {
                format!("{} {n} {}", n % 2 * n, 20 * n)
            })));
            emitted += count(&job.right(&rows(first..first + 1000, |n| format!("{} 0 {}", n / 2, 20 * n))));
        }
        job.restore_after(0);
        assert_eq!(emitted, if test == "EXISTS" { 1 } else { 1998 });
        assert!(job.stored().len() < 10_000, "{} bytes", job.stored().len());
    }
}

/// A join whose left rows have this TTL, and whose right ones stay.
fn with_left_ttl(seconds: u32) -> String {
    format!(
        "CREATE TABLE l (k INT, v INT) ROWS('', 'fed' = 'append');
         CREATE TABLE r (k INT, v INT) ROWS('', 'fed' = 'append');
         SELECT /*+ STATE_TTL('l' = '{seconds} s', 'r' = '0 s') */ l.v, r.v FROM l JOIN r ON l.k = r.k"
    )
}

/// The rows are written with the hint's first TTL, and the job goes on with one of 8 s. A key's next row would read the expired
/// rows that it still has.
#[test]
fn the_shorter_ttl_frees_the_rows_of_idle_keys() {
    const KEYS: usize = 10;
    let backends = [TestBackend::Named("hashmap"), TestBackend::Spilling(0)];
    for (seed, first_ttl) in (0..12).zip([8, 0, 1000, 8].into_iter().cycle()) {
        let backend = backends[seed as usize / 6];
        let mut job = TestHarness::new(&with_left_ttl(first_ttl), seed);
        let feed = |job: &mut TestHarness, table: &str, rows: &str| {
            job.tables.feed(table, rows);
            job.rest().unwrap();
            job.tables.take_written().join(", ")
        };
        let wait = |job: &mut TestHarness, seconds: u64| {
            job.rest().unwrap();
            job.wait(1000 * seconds);
            // The sweep takes a step each time that its task is polled.
            for _ in 0..200 {
                job.rest().unwrap();
            }
        };
        job.start(1, backend).unwrap();
        feed(&mut job, "l", &rows(0..ROWS, |v| format!("{} {v}", v % KEYS)));
        assert_eq!(count(&feed(&mut job, "r", "0 7")), ROWS / KEYS);
        job.checkpoint().unwrap();
        job.update(&with_left_ttl(8), false).unwrap();
        job.start(1, backend).unwrap();
        wait(&mut job, 7);
        assert_eq!(count(&feed(&mut job, "r", "1 8")), ROWS / KEYS, "seed {seed}");
        wait(&mut job, 5);
        READS.set(0);
        let partners = rows(0..KEYS, |k| format!("{k} 9"));
        assert_eq!(feed(&mut job, "r", &partners), "", "seed {seed}");
        assert!(READS.get() < ROWS / KEYS, "{} reads, seed {seed}", READS.get());
        assert_eq!(feed(&mut job, "l", "0 1"), "+I 1 7, +I 1 9", "seed {seed}");
    }
}
