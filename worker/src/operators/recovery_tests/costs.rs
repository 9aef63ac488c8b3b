//! What checkpoints and recoveries write and read follows the change, also with panes, timers and a TTL.

use super::inputs;
use crate::testing::{TestBackend, TestCheckpointOutcome, TestHarness};
use holdfast_common::config::options::CHECKPOINT_INLINE;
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
    fn new(sql: &str, table: &'static str, backend: TestBackend) -> Self {
        let tables = inputs::tables("STRING");
        let mut job = TestHarness::new(&format!("SET 'pipeline.max-parallelism' = '4'; {tables}{sql}"), 0);
        job.settings.set(CHECKPOINT_INLINE.info.key, "10 kb").unwrap();
        job.start(1, backend).unwrap();
        let mut filled = Self {
            job,
            table,
            backend,
            state_bytes: 0,
        };
        filled.feed(0..KEYS, 0);
        filled.state_bytes = filled.checkpoint();
        assert!(filled.state_bytes > 100 * KEYS as u64, "{sql}");
        filled
    }

    fn feed(&mut self, keys: impl Iterator<Item = usize>, second: u32) -> Vec<String> {
        let rows: Vec<String> = keys.map(|key| format!("{key:0100} 1 x {second}")).collect();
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
