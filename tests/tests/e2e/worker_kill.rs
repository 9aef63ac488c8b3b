//! `kill -9` of a worker with spare slots: the job goes on from its last checkpoint, exactly and without a timeout.

use anyhow::{Context, ensure};
use holdfast_drill::stats::Samples;
use std::thread::sleep;
use std::time::{Duration, Instant};
use test_kit::cluster::{Options, with_cluster};
use test_kit::output::Pulse;
use test_kit::scenario::Running;
use test_kit::script::Numbers;
use test_kit::wait::{self, SOON};

const KILLS: usize = 5;
/// Longer than the test waits for anything: the job goes on only if the leader notices the worker's death by other means.
const HEARTBEAT_TIMEOUT: &str = "10 min";

#[test]
fn worker_kill_is_exact_and_waits_for_no_timeout() {
    let options = Options::relaxed().set("heartbeat.timeout", HEARTBEAT_TIMEOUT);
    with_cluster("worker-kill", options, |cluster| {
        let mut spec = Numbers::lasting(40, &cluster.home().join("out"));
        spec.printed = true;
        let running = Running::start_spec(cluster, spec)?;
        let pulse = Pulse::start(cluster.worker_logs()?);
        let mut silences = Samples::new();
        let mut pauses = Samples::new();
        for kill in 1..=KILLS {
            let worker = running.busy_worker(cluster)?;
            let before = cluster.job(&running.id)?.restarts;
            let at = cluster.kill_9(&worker)?;
            running.raw.wait_growth(SOON)?;
            sleep(Duration::from_secs(2));
            silences.push(running.raw.longest_gap(at, Instant::now()));
            pauses.push(pulse.longest_gap(at, Instant::now()));
            wait::until_true(format!("the restart after kill {kill}"), SOON, || {
                Ok(cluster.job(&running.id)?.restarts > before)
            })?;
            cluster.wait_running(&running.id)?;
            cluster.wait_restarted(&worker)?;
            cluster.wait_workers(3)?;
            cluster.wait_checkpoints(&running.id, 1)?;
        }
        println!("    output paused: {pauses}");
        println!("    committed output silent: {silences}");
        let restored = cluster.checkpoints(&running.id)?.restored;
        ensure!(restored >= KILLS as u64, "only {restored} restores");
        running.finish(cluster)?;
        Ok(())
    });
}

#[test]
fn idle_worker_kill_is_not_noticed() {
    with_cluster("idle-worker-kill", Options::relaxed(), |cluster| {
        let running = Running::start(cluster, 8)?;
        let busy = cluster.job(&running.id)?.by_worker();
        let view = cluster.view()?;
        let idle = view["workers"]
            .as_array()
            .into_iter()
            .flatten()
            .find_map(|worker| {
                let name = worker["resource_id"].as_str()?;
                (!busy.contains_key(name)).then_some(worker["pid"].as_i64()?)
            });
        let workers = cluster.workers()?;
        let worker = workers.into_iter().find(|p| Some(i64::from(p.pid)) == idle);
        let worker = worker.context("every worker has tasks")?;
        cluster.kill_9(&worker)?;
        cluster.wait_restarted(&worker)?;
        running.check_untouched(cluster)?;
        running.finish(cluster)?;
        Ok(())
    });
}
