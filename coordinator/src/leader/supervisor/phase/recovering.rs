//! Stopping and Recovering: before a new attempt is deployed, the old attempt's tasks stop, and sinks commit the restored
//! checkpoint and roll back later output.

use super::JobPhase;
use crate::leader::commit::CommitTarget;
use crate::leader::supervisor::{Ctx, JobSupervisor};
use holdfast_common::inject::{self, bugs};
use holdfast_machine::state::Job;

impl JobSupervisor {
    pub(super) fn drive_stopping(&mut self, ctx: &mut Ctx<'_>, job: &Job) {
        let Some(attempt) = job.attempt.as_ref() else {
            return;
        };
        if !self.check_workers_stay(ctx, job, attempt) {
            self.propose_pending_failures(ctx, job);
            return;
        }
        if !self.is_stopped(ctx) && !self.stale_tasks.are_silent(ctx) {
            return;
        }
        // The first attempt has nothing to commit and no earlier output to remove.
        let nothing = attempt.number <= 1 && attempt.restored.is_none() && !ctx.state.is_recovered(job);
        if nothing || inject::bug(bugs::COMMIT_AFTER_START) {
            return self.begin_deploy(ctx, job, attempt);
        }
        self.phase = JobPhase::Recovering;
        self.drive_commit(ctx, job);
    }

    pub(super) fn drive_recovering(&mut self, ctx: &mut Ctx<'_>, job: &Job) {
        let Some(attempt) = job.attempt.as_ref() else {
            return;
        };
        if !self.check_workers_stay(ctx, job, attempt) {
            self.propose_pending_failures(ctx, job);
            return;
        }
        let want = CommitTarget {
            checkpoint: attempt.restored,
            attempt: attempt.id,
            recover: true,
        };
        let recorded = attempt
            .restored
            .and_then(|id| job.checkpoints.get(&id))
            .is_none_or(|c| c.committed);
        if self.commits.done == Some(want) && recorded {
            self.begin_deploy(ctx, job, attempt);
        }
    }
}
