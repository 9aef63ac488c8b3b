//! A join and totals without a window on several workers, of which some are killed: the changes add up to the right rows.

use anyhow::ensure;
use serde_json::Value;
use std::collections::BTreeMap;
use test_kit::cluster::{Options, with_cluster};
use test_kit::output::visible_lines;
use test_kit::scenario::busy_worker;
use test_kit::wait::LATER;

const ROWS: i64 = 200_000;
const KEYS: i64 = 10;

#[test]
fn changes_add_up_over_killed_workers() {
    with_cluster("changes", Options::relaxed(), |cluster| {
        let output = cluster.out("totals");
        let numbers = |rows: i64, rate: i64| {
            format!(
                "(id BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '{rate}', 'fields.id.kind' = 'sequence',
                 'fields.id.start' = '1', 'fields.id.end' = '{rows}')"
            )
        };
        // The right side counts down, so that rows without a pair are emitted and withdrawn.
        let job = cluster.submit_running(&format!(
            "SET 'parallelism.default' = '3';
             SET 'execution.checkpointing.interval' = '300 ms';
             SET 'restart-strategy.type' = 'fixed-delay';
             SET 'restart-strategy.fixed-delay.attempts' = '10';
             SET 'restart-strategy.fixed-delay.delay' = '1 ms';
             SET 'table.exec.mini-batch.enabled' = 'true';
             SET 'table.exec.mini-batch.allow-latency' = '200 ms';
             SET 'table.exec.mini-batch.size' = '100000';
             CREATE TABLE a {}; CREATE TABLE b {};
             CREATE TABLE totals (k BIGINT, n BIGINT, paired BIGINT, total BIGINT)
             WITH ('connector' = 'filesystem', 'format' = 'debezium-json', 'path' = '{}');
             INSERT INTO totals SELECT MOD(a.id, {KEYS}), COUNT(*), COUNT(b.id), SUM(a.id)
             FROM a LEFT JOIN b ON a.id = {ROWS} + 3 - 3 * b.id GROUP BY MOD(a.id, {KEYS})",
            numbers(ROWS, ROWS / 12),
            numbers(ROWS / 3 + 1, ROWS / 36),
            output.display()
        ))?;
        for _ in 0..2 {
            cluster.wait_checkpoints(&job, 3)?;
            let worker = &busy_worker(cluster, &job)?;
            cluster.kill_9(worker)?;
            cluster.wait_restarted(worker)?;
            cluster.wait_workers(3)?;
        }
        let restarts = cluster.wait_state(&job, "FINISHED", LATER)?.restarts;
        ensure!(restarts >= 2, "only {restarts} restarts");

        let mut found: BTreeMap<[Option<i64>; 4], i64> = BTreeMap::new();
        for line in visible_lines(&output)? {
            let change: Value = serde_json::from_str(&line)?;
            for (row, step) in [(&change["before"], -1), (&change["after"], 1)] {
                if row.is_object() {
                    *found
                        .entry(["k", "n", "paired", "total"].map(|column| row[column].as_i64()))
                        .or_default() += step;
                }
            }
        }
        found.retain(|_, count| *count != 0);
        let group = |k: i64| {
            let ids = || (1..=ROWS).filter(move |id| id % KEYS == k);
            let paired = ids().filter(|id| (ROWS - id) % 3 == 0).count();
            ([k, ids().count() as i64, paired as i64, ids().sum()].map(Some), 1)
        };
        let wanted: BTreeMap<_, _> = (0..KEYS).map(group).collect();
        ensure!(found == wanted, "{found:?} instead of {wanted:?}");
        Ok(())
    });
}
