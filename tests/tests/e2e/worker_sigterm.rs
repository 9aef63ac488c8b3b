//! SIGTERM of a busy worker: its job takes a checkpoint and moves, with one restart and no row reprocessed.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::time::Duration;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::scenario::busy_worker;
use test_kit::script::Numbers;
use test_kit::wait::{self, SOON};

/// The lines that the job's `print` sink has written, as often as it has.
fn printed(cluster: &Cluster) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for log in cluster.worker_logs()? {
        let text = std::fs::read_to_string(log)?;
        lines.extend(
            text.lines()
                .filter_map(|line| Some(line.split_once("+I[")?.1.to_owned())),
        );
    }
    Ok(lines)
}

#[test]
fn worker_sigterm_moves_the_job_and_works_no_row_twice() {
    with_cluster("worker-sigterm", Options::relaxed(), |cluster| {
        let mut spec = Numbers::lasting(3600, &cluster.home().join("out"));
        // The only checkpoints are those of the moves.
        (spec.printed, spec.checkpoint) = (true, Duration::from_secs(3600));
        let id = cluster.submit_running(&spec.sql())?;
        let wait_for_rows = |cluster: &Cluster| {
            let before = printed(cluster)?.len();
            wait::until_true("more rows", SOON, || Ok(printed(cluster)?.len() > before + 100))
        };
        for (restarts, with_leader) in [(1, false), (2, true)] {
            wait_for_rows(cluster)?;
            let worker = busy_worker(cluster, &id)?;
            let leader = cluster.leader()?;
            cluster.signal(&worker, Signal::SIGTERM)?;
            if with_leader {
                // As when their machine is drained.
                cluster.signal(&leader, Signal::SIGTERM)?;
            }
            cluster.wait_restarted(&worker)?;
            cluster.wait_workers(3)?;
            let job = cluster.wait_running(&id)?;
            ensure!(
                job.restarts == restarts,
                "{} restarts: {}",
                job.restarts,
                cluster.exceptions(&id)?
            );
        }
        wait_for_rows(cluster)?;
        cluster.cancel(&id)?;
        cluster.wait_state(&id, "CANCELED", SOON)?;

        let printed = printed(cluster)?;
        let twice = printed.len() - printed.iter().collect::<BTreeSet<_>>().len();
        ensure!(
            twice == 0,
            "{twice} of {} printed rows were worked twice",
            printed.len()
        );
        let committed = test_kit::output::visible_lines(&spec.raw)?;
        let distinct = committed.iter().collect::<BTreeSet<_>>().len();
        ensure!(
            distinct > 0 && distinct == committed.len(),
            "{} rows are visible, {distinct} differ",
            committed.len()
        );
        Ok(())
    });
}
