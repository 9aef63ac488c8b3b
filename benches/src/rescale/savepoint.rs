//! A savepoint of the running job, beside a plain durable copy of the same files.

use super::Job;
use crate::failover::by_size::clusters::HoldfastCluster;
use anyhow::{Context, Result};
use nix::time::{ClockId, clock_gettime};
use serde::Serialize;
use serde_json::{Value, json};
use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

/// For which the job's own use of the processors is measured: two intervals of its checkpoints.
const BASELINE: Duration = Duration::from_secs(2);

/// One savepoint and its copy.
#[derive(Debug, Clone, Serialize)]
pub struct SavepointCost {
    /// Of all its files.
    pub bytes: u64,
    /// The longest output gap of a subtask meanwhile.
    pub silent_ms: f64,
    /// From the request until it is complete, its checkpoint included.
    pub seconds: f64,
    /// Of the coordinator and all workers, less what they use in the same time without a savepoint.
    pub cpu_seconds: f64,
    /// Of the copy, while the job still runs.
    pub copy_seconds: f64,
    /// Of the thread that copies.
    pub copy_cpu_seconds: f64,
}

/// Copies the files of a directory one by one as `cp` does, and syncs them and their directory. Returns their size.
fn copy_durably(from: &Path, to: &Path) -> Result<u64> {
    std::fs::create_dir(to)?;
    let mut bytes = 0;
    for entry in std::fs::read_dir(from).with_context(|| from.display().to_string())? {
        let entry = entry?;
        let copy = to.join(entry.file_name());
        bytes += std::fs::copy(entry.path(), &copy)?;
        File::open(copy)?.sync_all()?;
    }
    File::open(to)?.sync_all()?;
    Ok(bytes)
}

fn thread_cpu_time() -> Result<Duration> {
    Ok(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?.into())
}

/// The cluster's processor time during `work`, and the time that it takes. Both are seconds.
fn timed(cluster: &HoldfastCluster, work: impl FnOnce() -> Result<()>) -> Result<(f64, f64)> {
    let (cpu_before, began) = (cluster.cpu_time()?, Instant::now());
    work()?;
    Ok((
        (cluster.cpu_time()? - cpu_before).as_secs_f64(),
        began.elapsed().as_secs_f64(),
    ))
}

pub(super) fn measure(job: &Job<'_>, cluster: &HoldfastCluster, work: &Path) -> Result<SavepointCost> {
    let dir = tempfile::Builder::new().prefix("savepoints-").tempdir_in(work)?;
    let (usual_cpu, usual_seconds) = timed(cluster, || {
        std::thread::sleep(BASELINE);
        Ok(())
    })?;
    let request = json!({"target-directory": format!("file://{}", dir.path().display())}).to_string();
    let (mut operation, mut silent_ms) = (Value::Null, 0.0);
    let (cpu, watched_seconds) = timed(cluster, || {
        silent_ms = job.output.gap_ms(|| {
            operation = job.operate("savepoints", "application/json", request)?;
            Ok(())
        })?;
        Ok(())
    })?;
    let moment = |name: &str| {
        operation[name]
            .as_f64()
            .with_context(|| format!("no {name} in {operation}"))
    };
    let location = operation["location"]
        .as_str()
        .context("the savepoint has no location")?;

    let (copy_cpu_before, copy_began) = (thread_cpu_time()?, Instant::now());
    let bytes = copy_durably(
        Path::new(location.trim_start_matches("file://")),
        &dir.path().join("copy"),
    )?;
    let cost = SavepointCost {
        bytes,
        silent_ms,
        copy_seconds: copy_began.elapsed().as_secs_f64(),
        copy_cpu_seconds: (thread_cpu_time()? - copy_cpu_before).as_secs_f64(),
        seconds: (moment("ended_ms")? - moment("requested_ms")?) / 1e3,
        cpu_seconds: (cpu - usual_cpu / usual_seconds * watched_seconds).max(0.0),
    };
    eprintln!("  {cost:.3?}");
    Ok(cost)
}
