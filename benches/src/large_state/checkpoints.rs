//! What checkpoints of large state cost: without changes, and when a hundredth of the keys changes between them.

use super::{Workload, busy_workers, proc_sum, state_bytes, wait_for_checkpoints, wait_for_rows};
use anyhow::Result;
use serde::Serialize;
use std::fmt::Write;
use std::time::Duration;
use tests::process::Process;

/// Working sets shrink and the allocator returns memory within this time.
const REST: Duration = Duration::from_secs(15);
const IDLE_CHECKPOINTS: u64 = 5;

/// See the module. Memory and CPU are those of the two workers together.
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
}

fn cpu_seconds(workers: &[Process]) -> Result<f64> {
    workers
        .iter()
        .map(|worker| Ok(worker.cpu_time()?.as_secs_f64()))
        .sum()
}

/// Measures so many rounds of changes.
///
/// # Errors
/// If the cluster or the job fails.
pub fn measure(workload: &Workload, rounds: u64) -> Result<CheckpointCosts> {
    let (cluster, job) = workload.start(|cluster| {
        let input = cluster.home().join("in");
        std::fs::create_dir_all(&input)?;
        Ok(format!(
            "'connector' = 'filesystem', 'format' = 'csv', 'path' = '{}', 'source.monitor-interval' = '200 ms'",
            input.display()
        ))
    })?;
    let (workers, input) = (busy_workers(&cluster, &job)?, cluster.home().join("in"));
    std::thread::sleep(REST);
    let (size, resident_kb) = (
        state_bytes(&cluster, &job)?,
        proc_sum(&workers, "status", "VmRSS")?,
    );

    wait_for_checkpoints(&cluster, &job, 1)?;
    let idle_from = cpu_seconds(&workers)?;
    wait_for_checkpoints(&cluster, &job, IDLE_CHECKPOINTS)?;
    let (changed_from, written_from) = (cpu_seconds(&workers)?, proc_sum(&workers, "io", "wchar")?);

    let changed = workload.keys / 100;
    for round in 0..rounds {
        // Keys that the sample leaves out, so that nothing is printed.
        let mut text = String::new();
        for nth in 0..changed {
            writeln!(text, "{}", nth * 100 + round % 90 / 9 * 10 + round % 9 + 1)?;
        }
        std::fs::write(input.join(".staged"), text)?;
        std::fs::rename(input.join(".staged"), input.join(format!("{round}.csv")))?;
        wait_for_rows(&cluster, &job, workload.keys + (round + 1) * changed)?;
    }
    let written = proc_sum(&workers, "io", "wchar")? - written_from;
    Ok(CheckpointCosts {
        state_bytes: size,
        resident_bytes: resident_kb << 10,
        peak_bytes: proc_sum(&workers, "status", "VmHWM")? << 10,
        idle_cpu_seconds: (changed_from - idle_from) / IDLE_CHECKPOINTS as f64,
        changed_cpu_seconds: (cpu_seconds(&workers)? - changed_from) / rounds as f64,
        written_per_changed_byte: written as f64 / rounds as f64 / (size as f64 / 100.0),
        final_state_bytes: state_bytes(&cluster, &job)?,
    })
}
