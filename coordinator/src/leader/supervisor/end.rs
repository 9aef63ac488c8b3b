//! The end of a job: finished, cancelled or failed. Tasks are stopped, what the log calls complete is committed, and
//! objects that nobody will read are collected.
//!
//! A cancel just after the newest checkpoint was found damaged removes that checkpoint's output, although nobody replays its
//! rows.

use super::{Ctx, Phase, Purpose, Supervisor, millis};
use crate::leader::commit::Want;
use crate::leader::input::Level;
use crate::leader::registry::Registry;
use holdfast_common::limits::{CANCEL_COMMIT_WAIT, END_WAIT};
use holdfast_common::{AttemptId, Incarnation};
use holdfast_machine::command::Command;
use holdfast_machine::state::{Attempt, Job, JobStatus};
use holdfast_proto::control::Cancel;
use holdfast_proto::control::coordinator_message::Body;

/// What the sinks of a cancelled or failed job still have to do. On behalf of an attempt that will never be, so that they
/// remove what the last one left unfinished.
pub(super) fn cancelled_want(job: &Job, attempt: &Attempt) -> Want {
    Want {
        checkpoint: job.latest_restorable().map(|c| c.id),
        attempt: AttemptId(attempt.id.0 + 1),
        recover: true,
    }
}

impl Supervisor {
    pub(super) fn propose_end(&mut self, ctx: &mut Ctx<'_>, status: JobStatus) {
        ctx.note(
            Level::Info,
            self.job,
            format!("the job ends: {}", status.as_str()),
        );
        let command = Command::EndJob {
            epoch: ctx.epoch,
            job: self.job,
            status,
            reason: String::new(),
            last_reports: self.last_reports(ctx),
        };
        self.propose(ctx, Purpose::EndJob, command);
    }

    /// A user has cancelled the job: its tasks stop, its newest checkpoint is committed, what it left unfinished goes.
    pub(super) fn drive_cancel(&mut self, ctx: &mut Ctx<'_>, job: &Job) {
        if self.tracker.is_undecided() {
            return;
        }
        let Phase::Cancelling { since_ms } = self.phase else {
            // Workers that have yet to come to this leader must hear of it too.
            if ctx.registry.awaits_any() {
                return;
            }
            if let Some(step) = self.tracker.attempt_over() {
                self.apply_steps(ctx, job, vec![step]);
            }
            self.failure = None;
            self.damage = None;
            self.phase = Phase::Cancelling {
                since_ms: ctx.now.mono_ms,
            };
            if let Some(attempt) = &job.attempt {
                self.cancel_attempt(ctx, attempt, millis(END_WAIT));
            }
            return self.drive_cancel(ctx, job);
        };
        let Some(attempt) = &job.attempt else {
            return self.propose_end(ctx, JobStatus::Canceled);
        };
        if !self.is_stopped(ctx) {
            return;
        }
        self.drive_commit(ctx, job);
        let newest = job.latest_restorable();
        let want = cancelled_want(job, attempt);
        let owed = newest.is_some_and(|c| !c.committed);
        // As long for the sinks as the tasks may have taken.
        let patience_ms = millis(if owed { CANCEL_COMMIT_WAIT } else { 2 * END_WAIT });
        let waited_ms = ctx.now.mono_ms.saturating_sub(since_ms);
        if self.committed == Some(want) && !owed {
            return self.propose_end(ctx, JobStatus::Canceled);
        }
        if waited_ms >= patience_ms || self.commit_given_up {
            let text = format!(
                "the cancelled job's sinks did not settle within {waited_ms} ms; unfinished output may remain"
            );
            ctx.note(Level::Error, job.id, text);
            self.propose_end(ctx, JobStatus::Canceled);
        }
    }

    /// Whether anybody waits for a worker to stop an attempt that is over. One whose stream broke comes back within
    /// moments. The next attempt does not wait for it, and removes what it wrote meanwhile; after a cancelled job nobody
    /// does, so that there its tasks have to end first.
    pub(super) fn is_awaited(&self, registry: &Registry, worker: Incarnation) -> bool {
        match self.phase {
            Phase::Cancelling { .. } => registry.get(worker).is_some(),
            _ => registry.session(worker).is_some(),
        }
    }

    pub(super) fn send_cancel(&self, ctx: &mut Ctx<'_>, attempt: AttemptId, worker: Incarnation) {
        let body = Body::Cancel(Cancel {
            leader_epoch: ctx.epoch.0,
            job_id: self.job.to_bytes().to_vec().into(),
            attempt: attempt.0,
        });
        ctx.send(worker, body);
    }

    /// A worker is back that has yet to stop a cancelled job's tasks: the command, or the answer, may have been lost with
    /// its stream.
    pub(super) fn cancel_again(&self, ctx: &mut Ctx<'_>, worker: Incarnation) {
        if let (Phase::Cancelling { .. }, Some(attempt)) = (&self.phase, self.stopping.get(&worker)) {
            self.send_cancel(ctx, *attempt, worker);
        }
    }

    /// The log says that the job is over.
    pub(super) fn wind_up(&mut self, ctx: &mut Ctx<'_>, job: &Job) {
        if !matches!(self.phase, Phase::Ended { .. }) {
            self.failure = None;
            self.damage = None;
            let _ = self.tracker.attempt_over();
            if let Some(attempt) = &job.attempt {
                self.cancel_attempt(ctx, attempt, millis(END_WAIT));
            }
            self.phase = Phase::Ended { swept: false };
            // A dead worker's open transaction would hold up a topic's readers. Behind a damaged checkpoint sinks would
            // also take back output that nobody replays.
            let tidies = job.status == JobStatus::Failed && job.checkpoints.values().all(|c| !c.damaged);
            self.tidy_until_ms = tidies.then(|| ctx.now.mono_ms.saturating_add(millis(CANCEL_COMMIT_WAIT)));
        }
        self.tidy_until_ms
            .take_if(|until_ms| ctx.now.mono_ms >= *until_ms);
        self.is_stopped(ctx);
        if self.damage.take().is_some() {
            self.commit_given_up = true;
        }
        self.drive_commit(ctx, job);
        self.drive_cleanup(ctx, job);
    }
}
