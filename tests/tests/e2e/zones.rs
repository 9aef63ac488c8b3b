//! The loss of a whole zone, with the leader and all workers of a job: the standbys in another zone take over, exactly.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::collections::{BTreeMap, BTreeSet};
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::{Job, JobId};
use test_kit::process::Process;
use test_kit::scenario::Running;
use test_kit::script::Numbers;
use test_kit::wait::{self, SOON};

/// By name, each worker's process and zone.
type Workers = BTreeMap<String, (Process, String)>;

fn name_of(worker: &Process) -> String {
    format!("worker-{}", worker.id())
}

/// Starts the workers again, in three zones by turns, and returns the zones that the leader shows.
fn restart_in_zones(cluster: &mut Cluster) -> Result<Workers> {
    for (number, worker) in cluster.workers()?.iter().enumerate() {
        let mut command_line = cluster.command_line(worker)?;
        command_line
            .args
            .push(format!("-Dtaskmanager.zone=zone-{}", number % 3));
        cluster.kill_9(worker)?;
        cluster.start_by_hand(&command_line)?;
    }
    wait::until("workers with zones", SOON, || {
        let shown = cluster.rest().get("/v1/taskmanagers", SOON)?;
        let mut workers = Workers::new();
        for worker in cluster.workers()? {
            let name = name_of(&worker);
            let mut listed = shown["taskmanagers"].as_array().into_iter().flatten();
            let zone = listed
                .find(|one| one["id"] == name)
                .and_then(|one| one["zone"].as_str());
            let zone = zone
                .filter(|zone| !zone.is_empty())
                .with_context(|| shown.to_string())?;
            workers.insert(name, (worker, zone.to_owned()));
        }
        Ok(Some(workers))
    })
}

/// The worker of each slot.
fn owners(job: &Job) -> Vec<String> {
    let subtasks = job.subtasks.iter();
    let by_slot: BTreeMap<u64, String> = subtasks
        .map(|((_, slot), subtask)| (*slot, subtask.worker.clone()))
        .collect();
    by_slot.into_values().collect()
}

/// The standby of each slot, once all have a checkpoint.
fn standbys(cluster: &Cluster, id: &JobId) -> Result<Vec<String>> {
    wait::until("standbys with a checkpoint", SOON, || {
        let details = cluster.rest().get(&format!("/v1/jobs/{}", id.0), SOON)?;
        let name = |slot: usize| {
            let standby =
                Some(&details["standbys"][slot]).filter(|standby| standby["checkpoint"].as_u64() > Some(0));
            standby?["worker"].as_str().map(str::to_owned)
        };
        Ok((0..2).map(name).collect())
    })
}

fn only_zone<'a>(names: &[String], workers: &'a Workers) -> Result<&'a str> {
    let mut zones: BTreeSet<&str> = names.iter().map(|name| workers[name].1.as_str()).collect();
    ensure!(zones.len() == 1, "{names:?} are in {zones:?}");
    zones.pop_first().context("no zone")
}

#[test]
fn a_job_survives_the_loss_of_its_zone_on_its_standbys() {
    let options = Options::sized(3, 6)
        .slots(1)
        .no_restart()
        .set("taskmanager.load-balance.mode", "NONE")
        // The result must not depend on how full this machine's disk is.
        .set("execution.checkpointing.local-backup.min-free-percent", "0");
    with_cluster("zones", options, |cluster| {
        let workers = restart_in_zones(cluster)?;
        let spec = Numbers::lasting(20, &cluster.home().join("out"))
            .set("execution.state-recovery.standby.enabled", "true");
        let running = Running::start_spec(cluster, spec)?;
        let heirs = standbys(cluster, &running.id)?;
        let lost = only_zone(&owners(&running.first), &workers)?;
        ensure!(
            only_zone(&heirs, &workers)? != lost,
            "the standbys are in {lost} too"
        );

        let leader = cluster.leader()?;
        let of_zone = workers
            .values()
            .filter(|(_, zone)| zone == lost)
            .map(|(worker, _)| worker);
        for process in [&leader].into_iter().chain(of_zone) {
            cluster.signal(process, Signal::SIGKILL)?;
        }
        let restarted = wait::until("the next attempt", SOON, || {
            let job = cluster.job(&running.id)?;
            Ok((job.restarts > 0 && job.all_running()).then_some(job))
        })?;
        ensure!(
            owners(&restarted) == heirs,
            "it runs on {:?}, not on {heirs:?}",
            owners(&restarted)
        );
        running.finish(cluster).map(drop)
    });
}
