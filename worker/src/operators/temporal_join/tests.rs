//! What a temporal join emits when, and what it keeps.
#![allow(clippy::unwrap_used)]

use crate::testing::{TestBackend, TestHarness};

/// A running join of `orders` with `rates`. Their watermarks are their times.
struct RunningJoin(TestHarness);

impl RunningJoin {
    fn start(settings: &str, order_changes: &str, kind: &str) -> Self {
        let script = format!(
            "{settings}
             CREATE TABLE orders (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
               WITH ('connector' = 'rows', 'fed' = '{order_changes}');
             CREATE TABLE rates (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts, PRIMARY KEY (k) NOT ENFORCED)
               WITH ('connector' = 'rows', 'fed' = 'upsert');
             SELECT o.v, r.v FROM orders o {kind} JOIN rates FOR SYSTEM_TIME AS OF o.ts r ON o.k = r.k"
        );
        let mut job = TestHarness::new(&script, 0);
        job.start(1, TestBackend::Named("hashmap")).unwrap();
        Self(job)
    }

    fn feed(&mut self, table: &str, rows: &str) -> String {
        self.0.tables.feed(table, rows);
        self.0.rest().unwrap();
        self.0.tables.take_written().join(", ")
    }

    fn wait(&mut self, seconds: u64) {
        self.0.wait(seconds * 1000);
        self.0.rest().unwrap();
    }
}

#[test]
fn a_late_row_gets_the_last_version_or_is_reported() {
    let mut join = RunningJoin::start("", "append", "LEFT");
    join.feed("rates", "+U 1 7 0, +U 1 8 10, +U 9 0 100");
    assert_eq!(join.feed("orders", "1 100 20"), "+I 100 8");
    assert_eq!(join.feed("orders", "1 200 15"), "+I 200 8");
    assert!(join.0.warnings().is_empty());
    assert_eq!(join.feed("orders", "1 300 5"), "+I 300 null");
    assert_eq!(join.0.warnings()[0].what, super::LOST_VERSIONS);
}

#[test]
fn a_retraction_has_the_version_of_its_row_after_that_is_cleaned_up() {
    let mut join = RunningJoin::start("", "retract", "INNER");
    join.feed("rates", "+U 1 7 0, +U 1 8 10, +U 9 0 100");
    assert_eq!(
        join.feed("orders", "+I 1 100 5, +I 2 200 6, +I 1 300 20"),
        "+I 100 7, +I 300 8"
    );
    assert_eq!(join.feed("orders", "-D 1 100 5, -D 2 200 6"), "-D 100 7");
}

#[test]
fn versions_expire_by_the_ttl_but_rows_that_wait_for_a_stalled_watermark_do_not() {
    let mut join = RunningJoin::start("SET 'table.exec.state.ttl' = '10 s';", "append", "LEFT");
    join.feed("rates", "+U 1 7 0");
    assert_eq!(join.feed("orders", "1 100 5"), "");
    join.wait(3600);
    assert_eq!(join.feed("rates", "+U 9 0 100"), "+I 100 7");
    join.wait(11);
    assert_eq!(join.feed("orders", "1 200 6"), "+I 200 null");
}

#[test]
fn a_row_outlives_the_ttl_while_the_watermark_approaches_it() {
    let mut join = RunningJoin::start("SET 'table.exec.state.ttl' = '10 s';", "append", "LEFT");
    join.feed("rates", "+U 1 7 0");
    assert_eq!(join.feed("orders", "1 100 50"), "");
    for second in 1..10 {
        join.wait(4);
        assert_eq!(join.feed("rates", &format!("+U 9 0 {second}")), "");
    }
    assert_eq!(join.feed("rates", "+U 9 0 100"), "+I 100 7");
}

#[test]
fn more_due_rows_than_a_batch_all_get_their_versions() {
    let mut join = RunningJoin::start("", "append", "INNER");
    let orders: Vec<String> = (0..10_000).map(|second| format!("1 {second} {second}")).collect();
    assert_eq!(join.feed("orders", &orders.join(",")), "");
    let joined = join.feed("rates", "+U 1 7 0, +U 1 8 9000, +U 1 9 9990, +U 9 0 10000");
    let count = |rate: &str| joined.split(", ").filter(|row| row.ends_with(rate)).count();
    assert_eq!([" 7", " 8", " 9"].map(count), [9000, 990, 10]);
}

#[test]
fn a_key_keeps_one_version_behind_the_watermark_and_a_deleted_one_keeps_nothing() {
    use super::state::{KeyHistory, TimedRow};
    use crate::state::table::{SmallBytes, StateValue};
    use holdfast_dataflow::rows::RowKind;
    let mut key = KeyHistory::default();
    for time_ms in [10, 30, 20] {
        key.put_version(TimedRow {
            time_ms,
            kind: RowKind::UpdateAfter,
            values: SmallBytes::from_slice(&[time_ms as u8]),
        });
    }
    key.prune(25);
    assert_eq!(key.stored(1).collect::<Vec<_>>(), [[20], [30]]);
    key.retract_version(RowKind::Delete, Some(40));
    key.prune(39);
    assert_eq!((key.version_at(39), key.due_ms()), (Some(&[30][..]), Some(40)));
    key.prune(40);
    assert!(key.is_empty());
}

#[test]
fn whether_a_row_is_late_does_not_depend_on_batches() {
    for batches in [&["1 100 20", "1 200 5"][..], &["1 100 20, 1 200 5"]] {
        let mut join = RunningJoin::start("", "append", "LEFT");
        join.feed("rates", "+U 1 7 0, +U 1 8 10, +U 9 0 100");
        let emitted: Vec<String> = batches.iter().map(|rows| join.feed("orders", rows)).collect();
        assert_eq!(emitted.join(", "), "+I 100 8, +I 200 null", "{batches:?}");
    }
}
