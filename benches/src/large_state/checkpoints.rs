//! What checkpoints of large state cost: without changes, when a hundredth of the keys changes between them, and after a
//! restart.

use super::query::Changes;
use super::{Workload, busy_workers, checkpoints_of, proc_sum, wait_for_rows, written};
use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use serde::Serialize;
use std::fmt::Write;
use std::time::Duration;
use test_kit::process::{self, Process};

/// Working sets shrink and the allocator returns memory within this time.
const REST: Duration = Duration::from_secs(12);
const IDLE_CHECKPOINTS: u64 = 4;

/// What a job's checkpoints cost. Memory and CPU are those of the two workers together.
#[derive(Debug, Clone, Serialize)]
pub struct CheckpointCosts {
    /// The size of a checkpoint after the state was filled.
    pub state_bytes: u64,
    /// Resident memory at rest.
    pub resident_bytes: u64,
    /// Its peak, over filling and all changes.
    pub peak_bytes: u64,
    /// From one checkpoint without changes to the next.
    pub idle_cpu_seconds: f64,
    /// Of a round: processing the changed rows, and the checkpoints until they are covered.
    pub changed_cpu_seconds: f64,
    /// Bytes of the state's objects that a round writes, over those of a hundredth of the state.
    pub written_per_changed_byte: f64,
    /// The size of a checkpoint after the last round.
    pub final_state_bytes: u64,
    /// Written from a worker's death until the first checkpoint after it is complete. No key changes meanwhile.
    pub after_restart_bytes: u64,
}

fn cpu_seconds(workers: &[Process]) -> Result<f64> {
    workers
        .iter()
        .map(|worker| Ok(worker.cpu_time()?.as_secs_f64()))
        .sum()
}

/// Measures the given number of rounds of changes.
///
/// # Errors
/// If the cluster or the job fails.
pub fn measure(workload: &Workload, rounds: u64) -> Result<CheckpointCosts> {
    let cluster = workload.start_cluster()?;
    let input = cluster.home().join("in");
    std::fs::create_dir_all(&input)?;
    let job = workload.start_job(&cluster, Changes::Files(&input))?;
    let (workers, checkpoints) = (busy_workers(&cluster, &job)?, checkpoints_of(&cluster, &job));
    std::thread::sleep(REST);
    let state_bytes = checkpoints.state_bytes()?;
    let resident_kb = proc_sum(&workers, "status", "VmRSS")?;

    checkpoints.wait(1)?;
    let idle_from = cpu_seconds(&workers)?;
    checkpoints.wait(IDLE_CHECKPOINTS)?;
    let changed_from = cpu_seconds(&workers)?;

    let changed = workload.keys / 100;
    let round = |round: u64| {
        // Keys that the sample leaves out, so that nothing is printed.
        let mut text = String::new();
        for nth in 0..changed {
            writeln!(
                text,
                "{},{round}",
                nth * 100 + round % 90 / 9 * 10 + round % 9 + 1
            )?;
        }
        std::fs::write(input.join(".staged"), text)?;
        std::fs::rename(input.join(".staged"), input.join(format!("{round}.csv")))?;
        wait_for_rows(&cluster, &job, workload.keys + (round + 1) * changed)
    };
    let changed_bytes = written::during(workload, &cluster, || (0..rounds).try_for_each(round))?;
    let changed_cpu_seconds = (cpu_seconds(&workers)? - changed_from) / rounds as f64;
    let peak_kb = proc_sum(&workers, "status", "VmHWM")?;
    let final_state_bytes = checkpoints.state_bytes()?;

    let victim = workers.last().context("no worker runs the job")?;
    let restart = || checkpoints.fail(|| process::send(victim.pid, Signal::SIGKILL));
    Ok(CheckpointCosts {
        state_bytes,
        resident_bytes: resident_kb << 10,
        peak_bytes: peak_kb << 10,
        idle_cpu_seconds: (changed_from - idle_from) / IDLE_CHECKPOINTS as f64,
        changed_cpu_seconds,
        written_per_changed_byte: changed_bytes as f64 / rounds as f64 / (state_bytes as f64 / 100.0),
        final_state_bytes,
        after_restart_bytes: written::during(workload, &cluster, restart)?,
    })
}
