//! For how long a job with large state is silent when one of its two workers is killed or stopped.

use super::{STEP, Workload, busy_workers, proc_sum, state_bytes, wait_for_checkpoints};
use anyhow::{Context, Result, bail};
use nix::sys::signal::Signal;
use serde::Serialize;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::time::{Duration, Instant};
use tests::cluster::Cluster;

/// Rows a second, with uniform keys. A tenth of them is printed.
const RATE: u64 = 10_000;
/// Output has resumed for good once every subtask has printed this long after the restart.
const STEADY: Duration = Duration::from_secs(2);
/// Between failures: checkpoints, by which the replacement has loaded its state.
const CHECKPOINTS_BETWEEN: u64 = 5;

/// One failure.
#[derive(Debug, Clone, Serialize)]
pub struct Recovery {
    /// `SIGKILL` or `SIGTERM`.
    pub signal: &'static str,
    /// The size of the last checkpoint before it.
    pub state_bytes: u64,
    /// The longest time in which one of the subtasks printed no row of a key that it had seen before.
    pub silent_ms: f64,
    /// What the surviving worker has read from files and sockets meanwhile.
    pub survivor_read_bytes: u64,
}

/// When each subtask last printed a row, and its longest silence.
struct Output {
    logs: Vec<File>,
    printed_at: [Instant; 2],
    longest: Duration,
}

impl Output {
    fn follow(cluster: &Cluster) -> Result<Self> {
        let open = |path| {
            let mut log = File::open(path)?;
            log.seek(SeekFrom::End(0)).map(|_| log)
        };
        Ok(Self {
            logs: cluster
                .worker_logs()?
                .into_iter()
                .map(open)
                .collect::<Result<_, _>>()?,
            printed_at: [Instant::now(); 2],
            longest: Duration::ZERO,
        })
    }

    /// Looks every millisecond, for so long.
    fn watch(&mut self, time: Duration) -> Result<()> {
        let (from, mut text) = (Instant::now(), Vec::new());
        while from.elapsed() < time {
            text.clear();
            for log in &mut self.logs {
                log.read_to_end(&mut text)?;
            }
            for (printed_at, prefix) in self.printed_at.iter_mut().zip([b"1> +", b"2> +"]) {
                if text.windows(prefix.len()).any(|window| window == prefix) {
                    self.longest = self
                        .longest
                        .max(std::mem::replace(printed_at, Instant::now()).elapsed());
                }
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}

/// Sends each signal in turn to a worker of the job, so many times.
///
/// # Errors
/// If the cluster or the job fails, or output does not resume.
pub fn measure(workload: &Workload, runs: u64) -> Result<Vec<Recovery>> {
    let (cluster, job) = workload.start(|_| {
        Ok(format!(
            "'connector' = 'datagen', 'rows-per-second' = '{RATE}', 'fields.k.min' = '1', 'fields.k.max' = '{}'",
            workload.keys
        ))
    })?;
    let mut recoveries = Vec::new();
    for signal in (0..runs).flat_map(|_| [Signal::SIGKILL, Signal::SIGTERM]) {
        cluster.wait_workers(3)?;
        wait_for_checkpoints(&cluster, &job, CHECKPOINTS_BETWEEN)?;
        let (size, restarts) = (state_bytes(&cluster, &job)?, cluster.job(&job)?.restarts);
        let mut survivors = busy_workers(&cluster, &job)?;
        let victim = survivors.pop().context("no worker runs the job")?;
        let read_before = proc_sum(&survivors, "io", "rchar")?;
        let (mut output, from) = (Output::follow(&cluster)?, Instant::now());
        cluster.signal(&victim, signal)?;
        // The cluster is asked only between looks, and seldom: an answer takes longer than a look.
        loop {
            output.watch(STEADY)?;
            let paused = Instant::now();
            let now = cluster.job(&job)?;
            output.printed_at = output.printed_at.map(|at| {
                if at.elapsed() < STEADY / 10 {
                    at + paused.elapsed()
                } else {
                    at
                }
            });
            let prints = output.printed_at.iter().all(|at| at.elapsed() < STEADY / 10);
            if now.restarts > restarts && now.all_running() && prints {
                break;
            }
            if from.elapsed() > STEP {
                bail!("output has not resumed after {signal}");
            }
        }
        recoveries.push(Recovery {
            signal: signal.as_str(),
            state_bytes: size,
            silent_ms: output.longest.as_secs_f64() * 1000.0,
            survivor_read_bytes: proc_sum(&survivors, "io", "rchar")? - read_before,
        });
        cluster.wait_restarted(&victim)?;
    }
    Ok(recoveries)
}
