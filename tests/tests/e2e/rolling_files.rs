//! A file sink whose files would stay open for an hour: whatever ends an attempt or copies its state publishes each row once.

use anyhow::{Result, ensure};
use std::path::Path;
use test_kit::cluster::{Options, with_cluster};
use test_kit::output::{visible_files, visible_lines};
use test_kit::scenario::busy_worker;
use test_kit::wait::{self, SOON};

fn script(out: &Path) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '100 ms';
         SET 'parallelism.default' = '2';
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000', 'scan.splits' = '1',
           'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '9999999');
         CREATE TABLE files (n BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv',
           'sink.rolling-policy.rollover-interval' = '1 h', 'auto-compaction' = 'true');
         INSERT INTO files SELECT DISTINCT n FROM numbers;",
        out.display()
    )
}

/// The visible numbers must be those from 0 on, in one file for each event so far.
fn check(out: &Path, events: usize) -> Result<()> {
    let files = visible_files(out)?;
    ensure!(files.len() == events, "{files:?} after {events} events");
    let mut numbers: Vec<u64> = visible_lines(out)?
        .iter()
        .map(|line| line.parse())
        .collect::<Result<_, _>>()?;
    numbers.sort_unstable();
    ensure!(
        numbers.iter().copied().eq(0..numbers.len() as u64),
        "a number is missing or visible twice"
    );
    Ok(())
}

#[test]
fn a_savepoint_a_kill_and_a_cancellation_publish_open_files() {
    with_cluster("rolling-files", Options::relaxed(), |cluster| {
        let out = cluster.home().join("out");
        let id = cluster.submit_running(&script(&out))?;
        cluster.wait_checkpoints(&id, 5)?;
        check(&out, 0)?;
        cluster.operate(&id, "savepoints", "{}")?;
        check(&out, 1)?;

        cluster.wait_checkpoints(&id, 5)?;
        cluster.kill_9(&busy_worker(cluster, &id)?)?;
        wait::until_true("the restart", SOON, || Ok(cluster.job(&id)?.restarts > 0))?;
        cluster.wait_running(&id)?;
        cluster.wait_checkpoints(&id, 5)?;
        check(&out, 2)?;

        cluster.cancel(&id)?;
        cluster.wait_state(&id, "CANCELED", SOON)?;
        check(&out, 3)?;
        ensure!(std::fs::read_dir(&out)?.count() == 3, "a hidden file is left");
        Ok(())
    });
}
