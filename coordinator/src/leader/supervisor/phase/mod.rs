//! The phases of a supervised job. Each phase has a file with its logic and its data, which is dropped when the phase ends.
//!
//! ```text
//! Waiting ─► Starting ─► Stopping ─► Recovering ─► Deploying ─► Running ◄─ Adopting
//!    ▲                       │            │             │           │          │
//!    └───────────────────────┴────────────┴─ a failure ─┴───────────┴──────────┘      any ─► Cancelling, Ended
//! ```

mod adopting;
mod cancelling;
mod deploying;
mod ended;
mod recovering;
mod running;
mod waiting;

use super::{Ctx, Supervisor};
use crate::leader::input::Now;
use cancelling::Cancelling;
use deploying::Deploying;
pub(super) use ended::Ended;
use holdfast_machine::state::{Attempt, Job, JobStatus};
use running::Running;
use waiting::Starting;
pub(super) use waiting::{Waiting, candidates, free};

/// The phase of a supervised job, with its data.
#[derive(Debug)]
pub(super) enum Phase {
    /// The log has an attempt that this leader has not started: do its tasks run?
    Adopting,
    /// No attempt runs; one is to be started.
    Waiting(Waiting),
    /// StartAttempt is proposed.
    Starting(Starting),
    /// The new attempt exists; tasks of the old one are being stopped.
    Stopping,
    /// Sinks commit and undo.
    Recovering,
    /// Workers build their tasks.
    Deploying(Deploying),
    /// Start was sent.
    Running(Running),
    /// A user cancelled it.
    Cancelling(Cancelling),
    /// The job has ended in the log.
    Ended(Ended),
}

impl Phase {
    /// Of a job that this leader sees for the first time.
    pub(super) fn first(job: &Job, now: Now) -> Self {
        if job.status.is_terminal() {
            return Self::Ended(Ended::default());
        }
        let may_run = |a: &Attempt| job.status == JobStatus::Running || a.running_ms.is_none();
        if job.attempt.as_ref().is_some_and(may_run) {
            return Self::Adopting;
        }
        Self::Waiting(Waiting::since(now.mono_ms))
    }
}

impl Supervisor {
    pub(super) fn drive_phase(&mut self, ctx: &mut Ctx<'_>, job: &Job) {
        match &self.phase {
            Phase::Adopting => self.drive_adoption(ctx, job),
            Phase::Waiting(_) => self.drive_waiting(ctx, job),
            Phase::Stopping => self.drive_stopping(ctx, job),
            Phase::Recovering => self.drive_recovering(ctx, job),
            Phase::Deploying(_) => self.drive_deploying(ctx, job),
            Phase::Running(_) => self.drive_running(ctx, job),
            Phase::Starting(_) | Phase::Cancelling(_) | Phase::Ended(_) => {}
        }
    }

    /// When the phase has something to do next, if nothing happens before.
    pub(super) fn phase_deadline(&self, job: &Job, now: Now) -> Option<u64> {
        match &self.phase {
            Phase::Waiting(waiting) => waiting.next_deadline(job, now),
            Phase::Deploying(deploying) => Some(deploying.until_ms),
            Phase::Running(running) => {
                let passes_at_ms = self.dry_runs.passes_at_ms(self.settings.tracker.interval_ms);
                running.next_deadline(&self.tracker, passes_at_ms.filter(|_| job.standstill.is_some()))
            }
            Phase::Cancelling(cancelling) => Some(cancelling.next_deadline()),
            Phase::Ended(ended) => ended.tidy_until_ms,
            Phase::Adopting | Phase::Starting(_) | Phase::Stopping | Phase::Recovering => None,
        }
    }

    /// The current attempt, if this leader watches over it.
    pub(super) fn active_attempt<'j>(&self, job: &'j Job) -> Option<&'j Attempt> {
        match self.phase {
            Phase::Stopping | Phase::Recovering | Phase::Deploying(_) | Phase::Running(_) => {
                job.attempt.as_ref()
            }
            _ => None,
        }
    }
}
