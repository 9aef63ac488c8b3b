//! The output gap of a job with large state when one of its two workers is killed or stopped.

use super::output_gap::{PrintedResults, shift_phase};
use super::query::Changes;
use super::s3::{wait_for_loaders, wait_for_standbys};
use super::{Workload, busy_workers, checkpoints_of, proc_sum};
use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use serde::Serialize;
use test_kit::cluster::Cluster;
use test_kit::job::JobId;
use test_kit::process;

/// One failure.
#[derive(Debug, Clone, Serialize)]
pub struct Recovery {
    /// `SIGKILL` or `SIGTERM`.
    pub signal: &'static str,
    /// The size of the last checkpoint before it.
    pub state_bytes: u64,
    /// The longest time in which one of the subtasks printed no result of a restored key, until the state was loaded.
    pub silent_ms: f64,
    /// What the surviving worker has read meanwhile. On RocksDB that includes its own files.
    pub survivor_read_bytes: u64,
}

/// The failures of one job.
#[derive(Debug, Clone, Serialize)]
pub struct Recoveries {
    /// The longest output gap of a subtask without a failure.
    pub undisturbed_ms: f64,
    /// In their order.
    pub failures: Vec<Recovery>,
}

/// Sends a signal to one of the job's workers, and watches until the job has loaded its state again.
///
/// # Errors
/// If the cluster or the job fails, or output does not resume.
pub fn fail(cluster: &Cluster, job: &JobId, output: &PrintedResults, signal: Signal) -> Result<Recovery> {
    let checkpoints = checkpoints_of(cluster, job);
    let state_bytes = checkpoints.state_bytes()?;
    let mut survivors = busy_workers(cluster, job)?;
    let victim = survivors.pop().context("no worker runs the job")?;
    let read_before = proc_sum(&survivors, "io", "rchar")?;
    let silent_ms = output.gap_ms(|| {
        checkpoints.fail(|| process::send(victim.pid, signal))?;
        let pids: Vec<i32> = cluster.workers()?.iter().map(|worker| worker.pid).collect();
        wait_for_loaders(&pids)?;
        checkpoints.wait_loaded(&pids)
    })?;
    let survivor_read_bytes = proc_sum(&survivors, "io", "rchar")? - read_before;
    cluster.wait_restarted(&victim)?;
    cluster.wait_workers(3)?;
    Ok(Recovery {
        signal: signal.as_str(),
        state_bytes,
        silent_ms,
        survivor_read_bytes,
    })
}

/// Sends each signal in turn to a worker of the job, the given number of times.
///
/// # Errors
/// As [`fail`].
pub fn measure(workload: &Workload, runs: u64) -> Result<Recoveries> {
    let cluster = workload.start_cluster()?;
    let job = workload.start_job(&cluster, Changes::Steady)?;
    let output = PrintedResults::follow(cluster.worker_logs()?);
    let undisturbed_ms = output.undisturbed_ms()?;
    let mut failures = Vec::new();
    for signal in (0..runs).flat_map(|_| [Signal::SIGKILL, Signal::SIGTERM]) {
        wait_for_standbys(&cluster, &job)?;
        shift_phase(failures.len());
        let recovery = fail(&cluster, &job, &output, signal)?;
        eprintln!("  {signal}: silent for {:.0} ms", recovery.silent_ms);
        failures.push(recovery);
    }
    Ok(Recoveries {
        undisturbed_ms,
        failures,
    })
}
