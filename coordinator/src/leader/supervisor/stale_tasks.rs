//! Stale tasks of an ended attempt: the leader cancels them and waits a limited time for them to stop.

use super::phase::JobPhase;
use super::{Ctx, JobEvent, JobPart, PartWatch, assignment, millis, workers_of};
use crate::leader::input::FromWorker;
use crate::leader::registry::WorkerRegistry;
use holdfast_common::inject::{self, bugs};
use holdfast_common::limits::CANCEL_WAIT;
use holdfast_common::{AttemptId, Incarnation};
use holdfast_proto::control::Cancel;
use holdfast_proto::control::coordinator_message::Body;
use std::collections::BTreeMap;
use std::time::Duration;

/// Workers that have yet to stop an attempt.
#[derive(Debug, Default)]
pub(super) struct StaleTasks {
    workers: BTreeMap<Incarnation, AttemptId>,
    until_ms: u64,
}

impl StaleTasks {
    pub(super) fn is_empty(&self) -> bool {
        self.workers.is_empty()
    }

    /// Whether the remaining stale tasks, if any, are on the silent worker that caused the attempt's end.
    pub(super) fn are_silent(&self, ctx: &Ctx<'_>) -> bool {
        let mut workers = self.workers.keys();
        workers.all(|worker| ctx.registry.is_silent(*worker, ctx.now.mono_ms))
    }
}

/// Cancels the current attempt on all its workers, and waits for them until `timeout`. With rare heartbeats it waits longer,
/// until the write lease of a worker that is cut off has ended.
pub(super) fn cancel_attempt(ctx: &mut Ctx<'_>, timeout: Duration) {
    let Some(attempt) = &ctx.job.attempt else {
        return;
    };
    for worker in workers_of(&attempt.assignment) {
        if is_awaited(ctx.registry, ctx.phase(), worker) && !inject::bug(bugs::TWO_ATTEMPTS) {
            ctx.shared.stale_tasks.workers.insert(worker, attempt.id);
            send_cancel(ctx, attempt.id, worker);
        }
    }
    ctx.shared.stale_tasks.until_ms = ctx.after(millis(timeout).max(ctx.registry.missed_heartbeats_ms()));
}

/// Waits for the workers that report an earlier attempt. They were sent `Cancel` when they registered.
pub(super) fn await_earlier_attempts(ctx: &mut Ctx<'_>, current: AttemptId) {
    for entry in ctx.registry.iter() {
        if let Some(report) = entry.reports.get(&ctx.job.id).filter(|r| r.attempt < current) {
            let stale = &mut ctx.shared.stale_tasks;
            stale.workers.insert(entry.incarnation, report.attempt);
        }
    }
    ctx.shared.stale_tasks.until_ms = ctx.after(millis(CANCEL_WAIT));
}

/// Stops waiting for the workers that cannot answer, and for all after the timeout.
pub(super) fn expire(ctx: &mut Ctx<'_>) {
    let phase = ctx.phase();
    let StaleTasks { workers, until_ms } = &mut ctx.shared.stale_tasks;
    workers.retain(|worker, _| ctx.now.mono_ms < *until_ms && is_awaited(ctx.registry, phase, *worker));
}

/// Whether the leader waits for a worker to stop an ended attempt. A worker whose stream broke reconnects within moments.
/// The next attempt does not wait for it, and removes what it wrote meanwhile. A cancelled job has no next attempt, so
/// its tasks must stop first.
fn is_awaited(registry: &WorkerRegistry, phase: JobPhase, worker: Incarnation) -> bool {
    match phase {
        JobPhase::Cancelling => registry.get(worker).is_some(),
        _ => registry.session(worker).is_some(),
    }
}

fn send_cancel(ctx: &mut Ctx<'_>, attempt: AttemptId, worker: Incarnation) {
    let body = Body::Cancel(Cancel {
        leader_epoch: ctx.epoch.0,
        job_id: ctx.job_id(),
        attempt: attempt.0,
    });
    ctx.send(worker, body);
}

/// Follows the workers of [`StaleTasks`] until they have stopped.
pub(super) struct StaleTaskWatch;

impl JobPart for StaleTaskWatch {
    fn maintain(&mut self, ctx: &mut Ctx<'_>) {
        if ctx.phase().is_ending() {
            expire(ctx);
        }
    }

    fn on_event(&mut self, ctx: &mut Ctx<'_>, event: &JobEvent) {
        let is_cancelling = ctx.phase() == JobPhase::Cancelling;
        let workers = &mut ctx.shared.stale_tasks.workers;
        match event {
            JobEvent::Message(worker, FromWorker::Cancelled { attempt, .. })
                if workers.get(worker) == Some(attempt) =>
            {
                workers.remove(worker);
            }
            JobEvent::Lost(lost) => {
                workers.remove(&lost.incarnation);
            }
            // The command or its answer may have been lost with the worker's stream.
            JobEvent::Attached(worker) if is_cancelling => {
                if let Some(attempt) = workers.get(worker).copied() {
                    send_cancel(ctx, attempt, *worker);
                }
            }
            _ => {}
        }
    }

    fn watch(&self, ctx: &Ctx<'_>) -> PartWatch {
        let stale = &ctx.shared.stale_tasks;
        if stale.is_empty() {
            return PartWatch::default();
        }
        let mut watch = PartWatch::until(Some(stale.until_ms));
        watch.workers.extend(stale.workers.keys());
        if ctx.phase().is_ending() {
            // The job needs only the slots of tasks that have not stopped yet.
            let assigned = assignment(ctx.job).iter().map(|slot| slot.incarnation);
            watch.slots.workers = assigned.filter(|on| stale.workers.contains_key(on)).collect();
        }
        watch.polled_if(true).busy_if(true)
    }
}
