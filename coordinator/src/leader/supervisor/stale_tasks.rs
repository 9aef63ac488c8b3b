//! Stale tasks of an ended attempt: the leader cancels them and waits a limited time for them to stop.

use super::phase::JobPhase;
use super::{Ctx, JobSupervisor, millis, workers_of};
use crate::leader::registry::WorkerRegistry;
use holdfast_common::inject::{self, bugs};
use holdfast_common::limits::CANCEL_WAIT;
use holdfast_common::{AttemptId, Incarnation, JobId};
use holdfast_machine::state::Attempt;
use holdfast_proto::control::Cancel;
use holdfast_proto::control::coordinator_message::Body;
use std::collections::BTreeMap;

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

    pub(super) fn are_on(&self, worker: Incarnation) -> bool {
        self.workers.contains_key(&worker)
    }

    pub(super) fn workers(&self) -> impl Iterator<Item = Incarnation> {
        self.workers.keys().copied()
    }

    /// Waits for the workers that report an earlier attempt. They were sent `Cancel` when they registered.
    pub(super) fn find(&mut self, ctx: &Ctx<'_>, job: JobId, current: AttemptId) {
        for entry in ctx.registry.iter() {
            let older = entry.reports.get(&job).filter(|report| report.attempt < current);
            self.workers
                .extend(older.map(|report| (entry.incarnation, report.attempt)));
        }
        self.until_ms = ctx.now.mono_ms.saturating_add(millis(CANCEL_WAIT));
    }

    pub(super) fn stopped(&mut self, worker: Incarnation, attempt: AttemptId) {
        if self.workers.get(&worker) == Some(&attempt) {
            self.workers.remove(&worker);
        }
    }

    pub(super) fn lost(&mut self, worker: Incarnation) {
        self.workers.remove(&worker);
    }

    /// Whether the remaining stale tasks are on the silent worker that caused the attempt's end.
    pub(super) fn are_silent(&self, ctx: &Ctx<'_>) -> bool {
        self.workers
            .keys()
            .all(|worker| ctx.registry.is_silent(*worker, ctx.now.mono_ms))
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        (!self.is_empty()).then_some(self.until_ms)
    }
}

impl JobSupervisor {
    /// Cancels an attempt on all its workers, and records which ones to wait for.
    pub(super) fn cancel_attempt(&mut self, ctx: &mut Ctx<'_>, attempt: &Attempt, wait_ms: u64) {
        for worker in workers_of(&attempt.assignment) {
            if !self.is_awaited(ctx.registry, worker) || inject::bug(bugs::TWO_ATTEMPTS) {
                continue;
            }
            self.stale_tasks.workers.insert(worker, attempt.id);
            self.send_cancel(ctx, attempt.id, worker);
        }
        self.stale_tasks.until_ms = ctx.now.mono_ms.saturating_add(wait_ms);
    }

    /// Whether the stale tasks that are waited for have stopped.
    pub(super) fn is_stopped(&mut self, ctx: &Ctx<'_>) -> bool {
        let mut stopping = std::mem::take(&mut self.stale_tasks.workers);
        stopping.retain(|worker, _| self.is_awaited(ctx.registry, *worker));
        self.stale_tasks.workers = stopping;
        if ctx.now.mono_ms >= self.stale_tasks.until_ms {
            self.stale_tasks.workers.clear();
        }
        self.stale_tasks.is_empty()
    }

    /// Whether the leader waits for a worker to stop an ended attempt. A worker whose stream broke reconnects within moments.
    /// The next attempt does not wait for it, and removes what it wrote meanwhile. A cancelled job has no next attempt, so
    /// its tasks must stop first.
    fn is_awaited(&self, registry: &WorkerRegistry, worker: Incarnation) -> bool {
        match self.phase {
            JobPhase::Cancelling(_) => registry.get(worker).is_some(),
            _ => registry.session(worker).is_some(),
        }
    }

    fn send_cancel(&self, ctx: &mut Ctx<'_>, attempt: AttemptId, worker: Incarnation) {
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
        if let (JobPhase::Cancelling(_), Some(attempt)) = (&self.phase, self.stale_tasks.workers.get(&worker))
        {
            self.send_cancel(ctx, *attempt, worker);
        }
    }
}
