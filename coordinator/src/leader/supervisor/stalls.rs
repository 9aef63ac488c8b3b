//! Tries a job without the workers that stall it (docs/internals/adr/0077). Unlike a move away from a blocked worker, this one
//! waits for no checkpoint, since none would complete. So it also moves a job that is finishing or stopping.

use super::failures::DetectedFailure;
use super::isolation::separate;
use super::phase::JobPhase;
use super::placing::healthiest;
use super::{Ctx, Flow, JobEvent, JobPart, PartWatch, worker_name, workers_of};
use crate::leader::input::LogLevel;
use holdfast_common::Incarnation;

/// Between two searches for free slots, which visit every worker.
const SEARCH_PAUSE_MS: u64 = 500;

#[derive(Debug, Default)]
pub(super) struct Stalls {
    search_at_ms: u64,
}

impl JobPart for Stalls {
    fn maintain(&mut self, ctx: &mut Ctx<'_>) {
        let job = ctx.job;
        let Some(attempt) = job.attempt.as_ref().filter(|_| !ctx.phase().is_ending()) else {
            return;
        };
        for (worker, cause) in ctx.blocklist.judge_faults(ctx.now.mono_ms, job.id, attempt.id) {
            let name = worker_name(job, worker);
            ctx.log(
                LogLevel::Warn,
                format!("the job avoids worker '{name}', because {cause}"),
            );
        }
    }

    fn decide(&mut self, ctx: &mut Ctx<'_>) -> Flow {
        let Some((worker, cause)) = stalling(ctx).filter(|_| ctx.now.mono_ms >= self.search_at_ms) else {
            return Flow::Continue;
        };
        self.search_at_ms = ctx.after(SEARCH_PAUSE_MS);
        // Without snapshot storage, the next attempt could not restore.
        if ctx.blocklist.is_storage_down(ctx.now.mono_ms) || !has_room_elsewhere(ctx) {
            return Flow::Continue;
        }
        let name = worker_name(ctx.job, worker);
        ctx.fail(DetectedFailure::moved(&name, "stalls the job", &cause));
        Flow::Stop
    }

    fn on_event(&mut self, ctx: &mut Ctx<'_>, event: &JobEvent) {
        if let (JobEvent::CheckpointCompleted, Some(attempt)) = (event, &ctx.job.attempt) {
            ctx.blocklist.checkpoint_completed(ctx.job.id, attempt.id);
        }
    }

    fn watch(&self, ctx: &Ctx<'_>) -> PartWatch {
        PartWatch::default().polled_if(stalling(ctx).is_some())
    }
}

/// A worker that holds the current attempt up, with the evidence.
///
/// A recovery is not left: it goes from worker to worker by itself. While it succeeds on none, the output is down for all.
fn stalling(ctx: &Ctx<'_>) -> Option<(Incarnation, String)> {
    let is_on_workers = matches!(ctx.phase(), JobPhase::Deploying | JobPhase::Running);
    let attempt = ctx.active_attempt().filter(|_| is_on_workers)?;
    let mut stalling = ctx.blocklist.faults(ctx.job.id)?.stalling(attempt.id);
    stalling.find(|(worker, _)| workers_of(&attempt.assignment).contains(worker))
}

/// Whether the next attempt would start at once, and only on workers that are not known to stall the job.
fn has_room_elsewhere(ctx: &Ctx<'_>) -> bool {
    let needed = ctx.job.parallelism.saturating_add(ctx.slots_owed());
    let workers = healthiest(ctx, needed);
    let free: u64 = workers.iter().map(|worker| u64::from(worker.free_slots)).sum();
    let are_usable = workers
        .iter()
        .all(|worker| ctx.blocklist.is_usable(ctx.job.id, worker));
    free >= u64::from(needed) && are_usable && separate(ctx, workers, 0).is_some()
}
