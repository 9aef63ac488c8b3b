//! The failure of Flink's leading JobManager, observed in Flink's znodes and in the job's events.

use super::{HaFlink, JVM_DEADLINE};
use crate::wait;
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The course of a failover, from the signal on.
#[derive(Debug, Clone, Copy)]
pub struct JobManagerFailover {
    /// Until the leader's ephemeral node was gone.
    pub session_ended: Duration,
    /// Until every subtask had restored its state and processed a row.
    pub tasks_running: Duration,
}

impl fmt::Display for JobManagerFailover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "its session ended after {:.2} s, and tasks ran again after {:.2} s",
            self.session_ended.as_secs_f64(),
            self.tasks_running.as_secs_f64()
        )
    }
}

impl HaFlink {
    /// Kills or freezes the leading JobManager, and waits until the other one runs the job. Only then is the first one started
    /// again or woken up, so that it takes no processor time from the recovery.
    ///
    /// # Errors
    /// If the job does not recover, or not from its last checkpoint.
    pub fn fail_leading_job_manager(&mut self, signal: Signal) -> Result<JobManagerFailover> {
        let mut observer = self.flink.observer()?;
        let leaders_node = self.flink.wait_standby(&mut observer)?;
        let leader = self.flink.leading_job_manager(&mut observer)?;
        let last_checkpoint = self.job.checkpoints()?.last().copied().unwrap_or(0);

        let failed_at = SystemTime::now();
        self.flink.job_managers[leader].signal(signal)?;
        let session_ended = wait::until("the end of the leader's session", JVM_DEADLINE, || {
            let is_gone = observer.exists(&leaders_node, false)?.is_none();
            Ok(is_gone.then_some(failed_at.elapsed()?))
        })?;
        let failed_at_ms = u64::try_from(failed_at.duration_since(UNIX_EPOCH)?.as_millis())?;
        let starts = wait::until("the tasks' start under the new leader", JVM_DEADLINE, || {
            observer.ping()?;
            self.job.starts_since(failed_at_ms)
        })?;
        let running_at_ms = starts.iter().map(|start| start.unix_ms).max();
        let failover = JobManagerFailover {
            session_ended,
            tasks_running: Duration::from_millis(running_at_ms.unwrap_or(failed_at_ms) - failed_at_ms),
        };
        eprintln!("    {signal} to the leading JobManager: {failover}");
        ensure!(
            starts.iter().all(|start| start.checkpoint >= last_checkpoint),
            "checkpoint {last_checkpoint} was complete, but the tasks restored {starts:?}"
        );

        if signal == Signal::SIGSTOP {
            self.flink.job_managers[leader].signal(Signal::SIGCONT)?;
        }
        self.flink.wait_standby(&mut observer)?;
        observer.close()?;
        self.wait_checkpoints()?;
        Ok(failover)
    }
}
