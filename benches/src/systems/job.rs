//! Runs a bounded job on either system, and measures its worker.

use super::System;
use anyhow::{Result, bail, ensure};
use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;
use serde::Serialize;
use std::time::{Duration, Instant};
use test_kit::wait::SOON;

/// Longest job.
const JOB_TIMEOUT: Duration = Duration::from_secs(600);

/// One job.
#[derive(Debug, Serialize)]
pub struct JobRun {
    /// Of the worker or the TaskManager, from the submission to the end.
    pub cpu_seconds: f64,
    /// Of the same period.
    pub wall_seconds: f64,
    /// How many have completed.
    pub checkpoints: u64,
    /// Of the largest checkpoint.
    pub state_bytes: u64,
}

/// `/proc` counts in steps of 10 ms, which are several per cent of a short job.
fn cpu_time(pid: i32) -> Result<Duration> {
    Ok(clock_gettime(clock_getcpuclockid(Pid::from_raw(pid))?)?.into())
}

/// Waits up to five seconds for a system's worker to be idle. A JVM still compiles after its job, and would compete with the
/// other system's.
///
/// # Errors
/// If the process is gone.
pub fn await_idle(system: &dyn System) -> Result<()> {
    const STEP: Duration = Duration::from_millis(100);
    for _ in 0..50 {
        let before = cpu_time(system.worker_pid())?;
        std::thread::sleep(STEP);
        if cpu_time(system.worker_pid())?.saturating_sub(before) < STEP / 20 {
            break;
        }
    }
    Ok(())
}

/// Runs a script to its end. Both systems answer the same routes.
///
/// # Errors
/// If the job fails or does not end, or if Holdfast has not read `rows` rows or has dropped some as late. Flink reports neither.
pub fn run_to_end(system: &mut dyn System, script: &str, rows: u64) -> Result<JobRun> {
    let (name, pid) = (system.name().to_owned(), system.worker_pid());
    let (before, start) = (cpu_time(pid)?, Instant::now());
    let id = system.submit(script)?;
    let get = |route: &str| system.get_job(&id, route, SOON);
    let job = loop {
        let job = get("")?;
        match job["state"].as_str() {
            Some("FINISHED") => break job,
            Some("FAILED" | "CANCELED") => bail!("the job has failed on {name}: {}", get("/exceptions")?),
            _ => ensure!(
                start.elapsed() < JOB_TIMEOUT,
                "the job does not end on {name} within {JOB_TIMEOUT:?}"
            ),
        }
        // Answers take processor time from the job.
        std::thread::sleep(Duration::from_millis(200));
    };
    let (cpu, wall) = (cpu_time(pid)?.saturating_sub(before), start.elapsed());
    let (read, late) = (&job["records-in"], &job["late-records-dropped"]);
    ensure!(
        system.is_flink() || *read == rows && *late == 0,
        "{name} has read {read} of {rows} rows, and dropped {late} as late"
    );
    let checkpoints = get("/checkpoints")?;
    Ok(JobRun {
        cpu_seconds: cpu.as_secs_f64(),
        wall_seconds: wall.as_secs_f64(),
        checkpoints: checkpoints["counts"]["completed"].as_u64().unwrap_or(0),
        state_bytes: checkpoints["summary"]["state_size"]["max"].as_u64().unwrap_or(0),
    })
}
