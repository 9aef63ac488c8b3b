//! A fast input waits for a slow one on another worker, takes its checkpoints meanwhile, and does so under a new leader too.

use anyhow::{Result, ensure};
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::wait::{self, LATER};

/// In seconds of event time. The fast input has one row for each.
const DRIFT: u64 = 100;

fn fast_rows(cluster: &Cluster, id: &JobId) -> Result<u64> {
    let subtasks = cluster.job(id)?.subtasks.into_iter();
    let fast = subtasks.filter(|((vertex, _), _)| vertex.starts_with("Source: fast"));
    Ok(fast.map(|(_, subtask)| subtask.read).sum())
}

/// The rows of the fast input, once it has read at least so many and has stayed there for three checkpoints.
fn wait_paused(cluster: &Cluster, id: &JobId, rows_min: u64) -> Result<u64> {
    wait::until(format!("a pause after {rows_min} rows"), LATER, || {
        let before = fast_rows(cluster, id)?;
        cluster.wait_checkpoints(id, 3)?;
        Ok((before >= rows_min && fast_rows(cluster, id)? == before).then_some(before))
    })
}

#[test]
fn a_fast_input_stays_near_a_slow_one_through_a_leader_change() {
    with_cluster("watermark-alignment", Options::sized(3, 2).slots(1), |cluster| {
        let slow = cluster.home().join("slow");
        std::fs::create_dir(&slow)?;
        let advance_to =
            |second: u64| std::fs::write(slow.join(format!("{second}.csv")), format!("{second}\n"));
        advance_to(1_000)?;
        let columns = "n BIGINT, ts AS TO_TIMESTAMP_LTZ(n * 1000, 3), WATERMARK FOR ts AS ts";
        let aligned = format!(
            "'scan.watermark.alignment.group' = 'g', 'scan.watermark.alignment.max-drift' = '{DRIFT} s'"
        );
        let id = cluster.submit_running(&format!(
            "SET 'parallelism.default' = '2'; SET 'execution.checkpointing.interval' = '200 ms';
             CREATE TABLE fast ({columns}) WITH ('connector' = 'datagen', 'rows-per-second' = '20000',
               'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '1000000000');
             CREATE TABLE slow ({columns}) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv',
               'source.monitor-interval' = '100 ms', 'scan.parallelism' = '1', {aligned});
             CREATE TABLE pairs (n BIGINT) WITH ('connector' = 'blackhole');
             INSERT INTO pairs SELECT f.n FROM fast /*+ OPTIONS({aligned}) */ AS f JOIN slow AS s
             ON f.n = s.n AND f.ts BETWEEN s.ts AND s.ts + INTERVAL '1' SECOND;",
            slow.display()
        ))?;
        let attempt = cluster.job(&id)?.attempt;
        let rows = wait_paused(cluster, &id, 1_000 + DRIFT)?;
        ensure!(rows <= 1_000 + 3 * DRIFT, "{rows}");

        // During a long election the other worker may run ahead.
        cluster.kill_9(&cluster.leader()?)?;
        let second = wait_paused(cluster, &id, rows)? + 100 * DRIFT;
        advance_to(second)?;
        let rows = wait_paused(cluster, &id, second + DRIFT / 2)?;
        ensure!(rows <= second + 3 * DRIFT, "{rows} at {second}");
        ensure!(cluster.job(&id)?.attempt == attempt);
        Ok(())
    });
}
