//! The last commit of an ended job: its sinks commit its last checkpoint, publish the rows that they have kept hidden, and remove
//! its unfinished output.
//!
//! The log says that the job owes this commit, so it outlasts leaders and waits for a worker for any time. This part logs that
//! the commit is done, or why it is given up. `/problems` reports both the wait and that reason.

use super::last_target;
use crate::leader::input::LogLevel;
use crate::leader::supervisor::phase::JobPhase;
use crate::leader::supervisor::{Ctx, JobEvent, JobPart, PartWatch, Purpose};
use holdfast_common::loss::LossId;
use holdfast_common::{features, generation};
use holdfast_machine::command::Command;

fn is_owed(ctx: &Ctx<'_>) -> bool {
    ctx.phase() == JobPhase::Ended && ctx.job.owes_last_commit
}

fn is_uncommitted(ctx: &Ctx<'_>) -> bool {
    ctx.job.latest_restorable().is_some_and(|c| !c.is_committed())
}

fn is_done(ctx: &Ctx<'_>) -> bool {
    let is_needless = ctx
        .shared
        .plans
        .shape()
        .is_some_and(|shape| !shape.commits_output);
    let has_run = last_target(ctx.job).is_none_or(|last| ctx.shared.commit.is_done(last));
    has_run || (is_needless && !is_uncommitted(ctx))
}

/// Whether a worker is to do the commit now.
pub(super) fn is_due(ctx: &Ctx<'_>) -> bool {
    is_owed(ctx) && (!is_done(ctx) || is_uncommitted(ctx)) && obstacle(ctx).is_none()
}

/// Why the commit must not be tried any more.
fn obstacle(ctx: &Ctx<'_>) -> Option<&'static str> {
    let (job, state) = (ctx.job, ctx.state);
    let newest = job.latest_restorable().map(|c| c.id);
    let mut later = job.checkpoints.values().filter(|c| Some(c.id) > newest);
    let attempt = job.attempt.as_ref()?.id;
    if later.any(|c| c.is_committed()) {
        // The sinks would retract output that no attempt replays.
        Some("the job's newest checkpoint cannot be restored")
    } else if generation::of(attempt.0) != state.generation() {
        Some("the job has not run since the cluster's recovery")
    } else if state.has_successor_that_ran(job) {
        // Late rows could replace the newer ones of that job.
        Some("another job has taken its place")
    } else {
        None
    }
}

/// Whether an update must not go past this failure of a sink that it has replaced: committed rows would stay hidden. The update
/// is then rolled back, and succeeds after a user has accepted the loss.
pub(super) fn stops_update(ctx: &Ctx<'_>, failure: &str) -> bool {
    let is_update = ctx.phase() == JobPhase::Recovering && ctx.job.unconfirmed_update().is_some();
    let is_unaccepted =
        LossId::named_in(failure).is_some_and(|loss| !ctx.job.accepted_losses.contains(&loss));
    is_update && is_unaccepted && ctx.state.feature_level >= features::LOSSES
}

/// Records that a sink of the script which an update has replaced could not do its last commit. The update goes on, because it
/// may be for a server that is gone.
pub(super) fn abandon_replaced_sink(ctx: &mut Ctx<'_>, failure: &str) {
    let command = Command::SettleCommit {
        epoch: ctx.epoch,
        job: ctx.job.id,
        is_last: false,
        failure: Some(failure.to_owned()),
    };
    ctx.propose(Purpose::ReplacedSink, command);
}

/// Logs the outcome of an ended job's last commit.
#[derive(Debug, Default)]
pub(crate) struct LastCommit {
    is_proposing: bool,
}

impl JobPart for LastCommit {
    fn maintain(&mut self, ctx: &mut Ctx<'_>) {
        if !is_owed(ctx) || self.is_proposing {
            return;
        }
        let commit = &ctx.shared.commit;
        let cause = match is_done(ctx) {
            // The checkpoint's own entry comes first.
            true if is_uncommitted(ctx) => return,
            true => None,
            false if commit.is_given_up => Some("no worker can do it"),
            false => match obstacle(ctx) {
                None => return,
                obstacle => obstacle,
            },
        };
        let failure = cause.map(|cause| match &commit.last_failure {
            Some(failure) => format!("{cause}: {failure}"),
            None => cause.to_owned(),
        });
        if let Some(failure) = &failure {
            ctx.log(
                LogLevel::Error,
                format!("the job's last commit is given up, because {failure}"),
            );
        }
        self.is_proposing = true;
        let command = Command::SettleCommit {
            epoch: ctx.epoch,
            job: ctx.job.id,
            is_last: true,
            failure,
        };
        ctx.propose(Purpose::LastCommit, command);
    }

    fn on_event(&mut self, _: &mut Ctx<'_>, event: &JobEvent) {
        if matches!(event, JobEvent::Answered(Purpose::LastCommit, _)) {
            self.is_proposing = false;
        }
    }

    fn watch(&self, ctx: &Ctx<'_>) -> PartWatch {
        // An obstacle depends on other jobs.
        PartWatch::default()
            .polled_if(is_owed(ctx))
            .busy_if(is_owed(ctx) || self.is_proposing)
    }
}
