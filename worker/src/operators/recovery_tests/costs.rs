//! What checkpoints and recoveries write and read follows the change, also with panes, timers, a TTL and large keys.

use super::inputs;
use crate::testing::{TestBackend, TestCheckpointOutcome, TestHarness};
use holdfast_common::config::options::CHECKPOINT_INLINE;
use holdfast_common::keygroup::key_hash;
use std::sync::atomic::Ordering;

const KEYS: usize = 4000;
/// One in a hundred.
const CHANGED: usize = KEYS / 100;
/// Enough for every key group to be compacted.
const ROUNDS: usize = 60;
const BACKENDS: [TestBackend; 2] = [TestBackend::Named("hashmap"), TestBackend::Spilling(100_000)];

/// A job with [`KEYS`] keys of 100 bytes in its state, and a checkpoint of them.
struct Filled {
    job: TestHarness,
    table: &'static str,
    backend: TestBackend,
    state_bytes: u64,
}

impl Filled {
    fn empty(sql: &str, table: &'static str, backend: TestBackend) -> Self {
        let tables = inputs::tables("STRING");
        let mut job = TestHarness::new(&format!("SET 'pipeline.max-parallelism' = '4'; {tables}{sql}"), 0);
        job.settings.set(CHECKPOINT_INLINE.info.key, "10 kb").unwrap();
        job.start(1, backend).unwrap();
        Self {
            job,
            table,
            backend,
            state_bytes: 0,
        }
    }

    fn new(sql: &str, table: &'static str, backend: TestBackend) -> Self {
        let mut filled = Self::empty(sql, table, backend);
        filled.feed(0..KEYS, 0);
        filled.state_bytes = filled.checkpoint();
        assert!(filled.state_bytes > 100 * KEYS as u64, "{sql}");
        filled
    }

    fn feed(&mut self, keys: impl Iterator<Item = usize>, second: u32) -> Vec<String> {
        let rows: Vec<String> = keys.map(|key| format!("{key:0100} 1 x {second}")).collect();
        self.feed_rows(&rows)
    }

    fn feed_rows(&mut self, rows: &[String]) -> Vec<String> {
        self.job.tables.feed(self.table, &rows.join(","));
        self.job.rest().unwrap();
        self.job.tables.take_written()
    }

    fn change(&mut self, round: usize) {
        self.feed((0..CHANGED).map(|nth| nth * 100 + round), 1);
    }

    /// Returns the bytes of the runs that it writes.
    fn checkpoint(&mut self) -> u64 {
        self.job.begin_checkpoint().unwrap();
        self.job
            .end_checkpoint(TestCheckpointOutcome::COMPLETE, |_| false)
            .unwrap();
        self.job.objects.bytes_written.swap(0, Ordering::Relaxed)
    }

    fn take_bytes_read(&self) -> u64 {
        self.job.objects.bytes_read.swap(0, Ordering::Relaxed)
    }

    fn check_recovery(&mut self, what: &str) {
        let some_bytes = self.state_bytes / 30;
        assert_eq!(self.checkpoint(), 0, "{what}: an idle checkpoint");
        self.take_bytes_read();
        self.change(0);
        self.job.start_on(1, self.backend, true).unwrap();
        self.job.rest().unwrap();
        let written = self.checkpoint();
        assert_eq!(self.take_bytes_read(), 0, "{what}: a survivor");
        assert!(written < some_bytes, "{what}: a survivor writes {written}");

        self.job.start_on(1, self.backend, false).unwrap();
        let read = self.take_bytes_read();
        assert!(
            read < some_bytes,
            "{what}: a replacement reads {read} before it starts"
        );
        self.change(1);
        let written = self.checkpoint();
        assert!(
            (1..some_bytes).contains(&written),
            "{what}: a replacement writes {written}"
        );
    }
}

fn windows(function: &str, table: &str, arguments: &str) -> String {
    let intervals = arguments
        .split(' ')
        .map(|seconds| format!(", INTERVAL '{seconds}' SECOND(3)"));
    format!(
        "SELECT window_end, COUNT(*), SUM(v) FROM TABLE({function}(TABLE {table}, DESCRIPTOR(ts){}))
         GROUP BY k, window_start, window_end",
        intervals.collect::<String>()
    )
}

fn with_panes() -> [String; 4] {
    [
        ("TUMBLE", "100"),
        ("HOP", "100 200"),
        ("HOP", "100 800"),
        ("CUMULATE", "100 200"),
    ]
    .map(|(function, arguments)| windows(function, "events", arguments))
}

fn check_costs(sql: &str, table: &'static str) {
    for backend in BACKENDS {
        let (mut filled, what) = (Filled::new(sql, table, backend), format!("{sql} on {backend:?}"));
        filled.check_recovery(&what);
        let mut written = 0;
        for round in 0..ROUNDS {
            filled.change(round);
            written += filled.checkpoint();
            let stored = filled.job.objects.bytes();
            assert!(
                2 * stored < 7 * filled.state_bytes,
                "{what}: {stored} bytes in storage"
            );
        }
        // A join's key grows with its rows.
        let growth = if sql.contains("JOIN") { 2.0 } else { 1.0 };
        let ratio = written as f64 / (growth * (ROUNDS as u64 * filled.state_bytes / 100) as f64);
        assert!(ratio <= 3.5, "{what}: {ratio} times the change");
    }
}

#[test]
fn panes_cost_what_has_changed() {
    with_panes().iter().for_each(|sql| check_costs(sql, "events"));
}

#[test]
fn timers_and_a_ttl_cost_what_has_changed() {
    check_costs(&windows("SESSION", "events PARTITION BY k", "100"), "events");
    check_costs(&windows("TUMBLE", "timed_changes", "100"), "timed_changes");
    check_costs(
        "SELECT a.v FROM events a JOIN other_events b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' HOUR",
        "events",
    );
    check_costs(
        "SET 'table.exec.state.ttl' = '1 h'; SELECT SUM(v) FROM events GROUP BY k",
        "events",
    );
}

#[test]
fn a_fired_pane_leaves_storage_without_tombstones() {
    for backend in BACKENDS {
        let mut filled = Filled::new(&with_panes()[0], "events", backend);
        assert!(filled.feed(0..KEYS / 10, 100).is_empty());
        filled.checkpoint();
        assert_eq!(filled.feed(0..1, 110).len(), KEYS);
        let mut written = 0;
        for _ in 0..4 {
            written += filled.checkpoint();
            filled.job.wait(1000);
            filled.job.rest().unwrap();
        }
        // What is left is rewritten once.
        let (stored, left) = (filled.job.objects.bytes(), filled.state_bytes / 9);
        assert!(
            written < left && stored < left,
            "{backend:?}: {written} written, {stored} stored"
        );
    }
}

#[test]
fn lost_panes_are_written_again_from_live_state() {
    for (sql, backend) in with_panes().iter().zip(BACKENDS.into_iter().cycle()) {
        let mut filled = Filled::new(sql, "events", backend);
        assert!(filled.job.objects.lose(0));
        let written = filled.checkpoint();
        assert!((1..filled.state_bytes / 2).contains(&written), "{sql}: {written}");
        filled.job.start_on(1, backend, false).unwrap();
        assert_eq!(filled.feed(0..1, 110), vec!["+I 100 1 1"; KEYS], "{sql}");
    }
}

const NOTE_BYTES: usize = 600;

/// Gives each key 20 rows with a note, one at a time. Checks what checkpoints write for further rows of the table `then`,
/// compaction included: also after a rollback and after a lazy restore.
fn check_medium_keys(sql: &str, then: &'static str, times_max: f64) {
    check_keys_with_notes(sql, then, NOTE_BYTES, times_max);
}

fn check_keys_with_notes(sql: &str, then: &'static str, note_bytes: usize, times_max: f64) {
    const MEDIUM_KEYS: usize = 64;
    const CHANGED_KEYS: usize = 8;
    const CHECKPOINTS: usize = 48;
    let row = |key: usize, nth: usize| {
        let word = |at: usize| format!("{:016x}", key_hash(format!("{key} {nth} {at}").as_bytes()));
        let note: String = (0..note_bytes.div_ceil(16)).map(word).collect();
        format!("{key} {nth} x{} {}", &note[1..note_bytes], 10 * nth)
    };
    let rocksdb = crate::state::HAS_ROCKSDB.then_some(TestBackend::Named("rocksdb"));
    for backend in BACKENDS.into_iter().chain(rocksdb) {
        let script = format!("SET 'pipeline.max-parallelism' = '64'; {sql}");
        let mut medium = Filled::empty(&script, "events", backend);
        for nth in 0..20 {
            medium.feed_rows(&(0..MEDIUM_KEYS).map(|key| row(key, nth)).collect::<Vec<_>>());
            medium.checkpoint();
        }
        medium.table = then;
        let mut written = 0;
        for round in 0..CHECKPOINTS {
            if round % 20 == 19 {
                medium.job.start_on(1, backend, round < 20).unwrap();
            }
            let keys = (0..CHANGED_KEYS).map(|nth| (round * CHANGED_KEYS + nth) % MEDIUM_KEYS);
            medium.feed_rows(&keys.map(|key| row(key, 20 + round)).collect::<Vec<_>>());
            written += medium.checkpoint();
        }
        let times = written as f64 / (CHECKPOINTS * CHANGED_KEYS * (note_bytes + 10)) as f64;
        println!("{times:.2} times the new rows on {backend:?}: {sql}");
        assert!(
            (1.0..=times_max).contains(&times),
            "{sql} on {backend:?}: {times}"
        );
    }
}

#[test]
fn a_join_with_twenty_rows_a_key_costs_its_new_rows() {
    for kind in ["INNER", "LEFT"] {
        let sql = format!("SELECT a.s = b.s FROM events a {kind} JOIN other_events b ON a.k = b.k");
        check_medium_keys(&sql, "events", 4.0);
        check_medium_keys(&sql, "other_events", 4.0);
    }
}

/// The head of a key costs as much as such a row. Whole keys would cost 60 times.
#[test]
fn a_join_of_narrow_rows_does_not_write_whole_keys() {
    let join = "SELECT a.s = b.s FROM events a LEFT JOIN other_events b ON a.k = b.k";
    for settings in ["", "SET 'table.exec.state.ttl' = '1 d';"] {
        check_keys_with_notes(&format!("{settings} {join}"), "other_events", 50, 12.0);
    }
}

/// Each new row makes an old one obsolete, which alone costs three times its size. Whole keys would cost 60 times.
#[test]
fn a_key_that_keeps_its_last_twenty_rows_costs_its_new_rows() {
    let top_n = "SELECT k, s FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) AS n FROM events) WHERE n <= 20";
    check_medium_keys(top_n, "events", 4.0);
    // Each row changes its key in two checkpoints: when it arrives, and when the watermark reaches it.
    for call in [
        "LAG(s, 19) OVER (PARTITION BY k ORDER BY ts)",
        "COUNT(s) OVER (PARTITION BY k ORDER BY ts ROWS 19 PRECEDING)",
    ] {
        check_medium_keys(&format!("SELECT k, {call} FROM events"), "events", 5.0);
    }
}

#[test]
fn sessions_and_patterns_with_twenty_rows_cost_their_new_rows() {
    for sql in [
        "SELECT k, s, window_end FROM TABLE(SESSION(TABLE events PARTITION BY k, DESCRIPTOR(ts), INTERVAL '1' HOUR))",
        "SELECT * FROM events MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES FIRST(A.s) AS first_s
         PATTERN (S A+ B) DEFINE S AS S.v = 0, A AS A.v > 0, B AS B.v < 0)",
    ] {
        check_medium_keys(sql, "events", 4.0);
    }
}

/// Rows of a large key. They take at least a hundred times what a checkpoint may write for one of them.
const LARGE_KEY_ROWS: usize = 20_000;
const ONE_ROW_BYTES_MAX: u64 = 4000;

/// Fills one key, and then checks a checkpoint after each single change: also after a rollback and after a lazy restore. The
/// rows' times are `seconds_per_row` apart.
fn check_large_key(sql: &str, table: &'static str, seconds_per_row: usize) {
    let row = |number: usize| format!("1 {number} {number:020} {}", number * seconds_per_row);
    let rocksdb = crate::state::HAS_ROCKSDB.then_some(TestBackend::Named("rocksdb"));
    for backend in BACKENDS.into_iter().chain(rocksdb) {
        let mut large = Filled::empty(sql, table, backend);
        for first in (0..LARGE_KEY_ROWS).step_by(KEYS) {
            large.feed_rows(&(first..first + KEYS).map(row).collect::<Vec<_>>());
        }
        let state_bytes = large.checkpoint();
        assert!(
            state_bytes > 100 * ONE_ROW_BYTES_MAX,
            "{sql}: {state_bytes} bytes"
        );
        for (attempt, is_same_worker) in [None, Some(true), Some(false)].into_iter().enumerate() {
            if let Some(is_same_worker) = is_same_worker {
                large.job.start_on(1, backend, is_same_worker).unwrap();
            }
            let added = row(LARGE_KEY_ROWS + attempt);
            let retracted = table.ends_with("changes").then(|| format!("-D {added}"));
            for change in [Some(added), retracted].into_iter().flatten() {
                large.feed_rows(std::slice::from_ref(&change));
                let written = large.checkpoint();
                assert!(
                    (1..ONE_ROW_BYTES_MAX).contains(&written),
                    "{sql} on {backend:?}, attempt {attempt}: {written} bytes after {change}"
                );
            }
        }
    }
}

#[test]
fn a_large_key_of_a_join_costs_what_has_changed() {
    let regular = "SELECT a.s, b.v FROM changes a JOIN other_changes b ON a.k = b.k";
    check_large_key(regular, "changes", 0);
    let interval = "SELECT a.s FROM events a JOIN other_events b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' HOUR";
    check_large_key(interval, "events", 0);
    let temporal = "CREATE VIEW versions AS
                    SELECT * FROM other_events QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) = 1;
                    SELECT a.s, b.v FROM events a JOIN versions FOR SYSTEM_TIME AS OF a.ts b ON a.k = b.k";
    check_large_key(temporal, "events", 0);
}

/// Its appended rows counted as growth, and stayed in storage after their retraction.
#[test]
fn a_side_of_a_join_that_fills_and_drains_leaves_storage() {
    let rows = |kind: &str, numbers: std::ops::Range<usize>| -> Vec<String> {
        numbers
            .map(|number| format!("{kind}1 {number} {number:0500} 0"))
            .collect()
    };
    let sql = "SELECT a.s, b.s FROM changes a JOIN other_changes b ON a.k = b.k AND a.v + b.v < 0";
    let mut join = Filled::empty(sql, "other_changes", TestBackend::Named("hashmap"));
    join.feed_rows(&rows("", 0..200));
    let live_bytes = join.checkpoint();
    join.table = "changes";
    for _ in 0..6 {
        for (kind, numbers) in [("", 0..1), ("", 1..150), ("-D ", 0..150)] {
            join.feed_rows(&rows(kind, numbers));
            join.checkpoint();
        }
        let stored = join.job.objects.bytes();
        assert!(stored < 3 * live_bytes, "{stored} bytes for {live_bytes}");
    }
}

/// Each way in which an operator drops a row must release it, or the row log would keep it for ever.
#[test]
fn wide_rows_that_an_operator_drops_leave_storage() {
    let ranked = |table: &str, order: &str, last: usize| {
        format!(
            "SELECT k, s FROM {table} QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY {order}) <= {last}"
        )
    };
    let in_windows = "SELECT k, s FROM TABLE(TUMBLE(TABLE events, DESCRIPTOR(ts), INTERVAL '20' SECOND))
                      QUALIFY ROW_NUMBER() OVER (PARTITION BY k, window_start, window_end ORDER BY v) <= 2";
    let joined = |table: &str| format!("SELECT a.s = b.s FROM {table} a JOIN {table} b ON a.k = b.k");
    let in_interval = joined("events") + " AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' SECOND";
    let cases = [
        (ranked("events", "v DESC", 1), "events"),
        (ranked("events", "v DESC", 2), "events"),
        (ranked("changes", "v", 1), "changes"),
        (in_windows.to_owned(), "events"),
        (joined("changes"), "changes"),
        (in_interval, "events"),
        (
            format!("SET 'table.exec.state.ttl' = '70 s'; {}", joined("events")),
            "events",
        ),
    ];
    for ((sql, table), backend) in cases
        .iter()
        .flat_map(|case| BACKENDS.map(|backend| (case, backend)))
    {
        let row = |key: usize, round: usize| format!("{key} {round} {round:0500} {}", 20 * round);
        let mut filled = Filled::empty(sql, table, backend);
        for round in 0..60 {
            let retracted = (0..40).filter(|_| *table == "changes" && round > 0);
            let retractions = retracted.map(|key| format!("-D {}", row(key, round - 1)));
            filled.feed_rows(
                &retractions
                    .chain((0..40).map(|key| row(key, round)))
                    .collect::<Vec<_>>(),
            );
            filled.checkpoint();
            filled.job.wait(40_000);
        }
        let rounds = filled.job.objects.bytes() / (40 * 500);
        assert!(
            (1..15).contains(&rounds),
            "{sql} on {backend:?}: the rows of {rounds} rounds"
        );
    }
}

#[test]
fn a_large_key_of_a_top_n_costs_what_has_changed() {
    let sql = "SELECT k, s FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v) AS n FROM changes) WHERE n <= 10";
    check_large_key(sql, "changes", 0);
}

#[test]
fn a_group_with_distinct_calls_costs_its_new_values() {
    let sql = "SELECT k, COUNT(DISTINCT v), COUNT(DISTINCT v) FILTER (WHERE v > 9), COUNT(DISTINCT s) FROM events GROUP BY k";
    check_large_key(sql, "events", 0);
}

#[test]
fn a_large_group_costs_what_has_changed() {
    let sql = "SELECT k, COUNT(DISTINCT v), COUNT(DISTINCT s), MIN(v), MAX(s), LAST_VALUE(s) FROM changes GROUP BY k";
    check_large_key(sql, "changes", 0);
}

#[test]
fn a_large_partition_of_over_costs_what_has_changed() {
    let by_time = "SELECT k, MAX(v) OVER (PARTITION BY k ORDER BY ts ROWS 15000 PRECEDING) FROM events";
    // The rows are in the frame, or they wait for the watermark.
    check_large_key(by_time, "events", 1);
    check_large_key(by_time, "events", 0);
    let updating = "SELECT k, v, SUM(v) OVER (PARTITION BY k ORDER BY v) FROM changes";
    check_large_key(updating, "changes", 0);
}

#[test]
fn a_large_key_of_an_upsert_sink_costs_what_has_changed() {
    let sql = "CREATE TABLE sink (k STRING, v INT, s STRING, PRIMARY KEY (k) NOT ENFORCED) ROWS('');
               INSERT INTO sink SELECT k, v, s FROM changes";
    check_large_key(sql, "changes", 0);
}
