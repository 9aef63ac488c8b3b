//! Local recovery and standbys of one job: which workers cache its checkpoints on their local disks.
//!
//! None of this is in the log. Workers report their cached state and a new leader prefers those that have some, so it chooses
//! the same standbys again.

use super::placing::{candidate, may_run};
use super::preloading::successors;
use super::{Ctx, JobPart, PartWatch, SharedJobState, assignment, restore_of};
use crate::leader::input::SessionId;
use crate::leader::registry::{WorkerEntry, WorkerRegistry};
use crate::leader::standby::{WarmSlot, choose_standbys};
use crate::live::LiveStandby;
use holdfast_common::config::recovery::Recovery;
use holdfast_common::{AttemptId, CheckpointId, Incarnation};
use holdfast_machine::state::{Attempt, Checkpoint, Job};
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::{CacheCheckpoint, LocalState};
use std::collections::BTreeMap;

/// A restarted job has the disks and the storage to itself for this long, or until its first checkpoint.
const RESTART_GRACE_MS: u64 = 1_000;
/// A restarted job gets no new standby for ten seconds a gigabyte, and at most a minute. Its first copy would take the storage
/// from the tasks that load their state.
const CATCH_UP_BYTES_PER_MS: u64 = 100_000;
const CATCH_UP_MS_MAX: u64 = 60_000;
/// The interval at which standbys are chosen again between checkpoints. The leader ticks at least once per heartbeat.
const CHOOSE_EVERY_MS: u64 = 200;
/// Choosing visits all workers, so standbys that stay are kept for this long for each worker of the cluster.
const KEEP_MS_PER_WORKER: u64 = 10;

/// How long workers without local recovery keep the copies that they made for a rescale or a move.
const PRELOAD_KEPT_MS: u64 = 120_000;

/// The last command that was sent to a worker.
#[derive(Debug, PartialEq, Eq)]
struct SentCacheCommand {
    session: SessionId,
    checkpoint: CheckpointId,
    slots: Vec<u32>,
}

/// A job's standbys, and the checkpoint that each worker was asked to cache.
#[derive(Debug, Default)]
pub(super) struct CopyHolders {
    /// By slot; empty for a job without standbys.
    standbys: Vec<Option<Incarnation>>,
    sent: BTreeMap<Incarnation, SentCacheCommand>,
    /// When the workers that cache the job were last determined, and the newest checkpoint then.
    chosen: Option<(u64, Option<CheckpointId>)>,
    /// By the wall clock, when the successor of a stopping worker last had to copy.
    preloaded_ms: Option<u64>,
}

impl CopyHolders {
    /// Where the state of each slot is; `None` if the job has not run, or its workers keep no copies.
    pub(super) fn warm_slots(&self, ctx: &Ctx<'_>) -> Option<Vec<WarmSlot>> {
        let recovery = ctx.shared.settings.recovery.at_level(ctx.state.feature_level);
        let attempt = ctx
            .job
            .attempt
            .as_ref()
            .filter(|_| recovery != Recovery::Remote)?;
        let warm = attempt.assignment.iter().enumerate().map(|(slot, owner)| {
            let entry = ctx.registry.get(owner.incarnation);
            WarmSlot {
                owner: owner.clone(),
                locality: entry.map(|entry| entry.locality.clone()).unwrap_or_default(),
                standby: self.standbys.get(slot).copied().flatten(),
                copies: BTreeMap::new(),
            }
        });
        let mut slots: Vec<WarmSlot> = warm.collect();
        for (worker, local) in ctx.registry.copies_of(ctx.job.id) {
            for slot in &local.slots {
                if let Some(slot) = slots.get_mut(*slot as usize) {
                    slot.copies.insert(worker, local.checkpoint);
                }
            }
        }
        Some(slots)
    }

    /// The standby of each slot, for display. A standby that has taken over its slot is omitted.
    pub(super) fn live_standbys(&self, registry: &WorkerRegistry, job: &Job) -> Vec<Option<LiveStandby>> {
        let live = self.standbys.iter().zip(assignment(job)).map(|(standby, owner)| {
            let entry = registry.get(standby.filter(|standby| *standby != owner.incarnation)?)?;
            Some(LiveStandby {
                worker: entry.resource_id.clone(),
                local: entry.local_states.get(&job.id).cloned().unwrap_or_default(),
            })
        });
        live.collect()
    }
}

/// Whether a worker keeps its copies. One that neither runs nor follows the job keeps those of retained checkpoints.
pub(super) fn needs_copies(
    shared: &SharedJobState,
    job: &Job,
    worker: Incarnation,
    local: &LocalState,
) -> bool {
    let holders = &shared.copies;
    let is_decided = shared.is_running() && holders.chosen.is_some();
    let is_owner = assignment(job).iter().any(|slot| slot.incarnation == worker);
    let checkpoint = job.checkpoints.get(&CheckpointId(local.checkpoint));
    // Preloaded copies serve until the new owners have loaded them, which takes longer than a checkpoint is retained.
    let rescale = job.operations.iter().rfind(|o| o.is_rescale());
    let preloaded_ms = rescale.and_then(|o| o.started_ms).max(holders.preloaded_ms);
    let newest_ms = job.latest_restorable().map_or(0, |c| c.completed_ms);
    let may_be_loading = preloaded_ms.is_some_and(|at_ms| newest_ms < at_ms.saturating_add(PRELOAD_KEPT_MS));
    !is_decided
        || ((shared.settings.recovery != Recovery::Remote || may_be_loading) && is_owner)
        || holders.standbys.contains(&Some(worker))
        || holders.sent.contains_key(&worker)
        || checkpoint.is_some_and(|c| !c.retired)
}

/// Chooses standbys, and sends the newest checkpoint to them and to the job's workers.
#[derive(Debug, Default)]
pub(super) struct LocalRecovery {
    /// For which attempt the standbys were chosen, and when.
    standbys_chosen: Option<(AttemptId, u64)>,
    /// The last reconciliation has left the copies for later.
    is_deferred: bool,
}

impl JobPart for LocalRecovery {
    fn maintain(&mut self, ctx: &mut Ctx<'_>) {
        let Some(attempt) = ctx.running_attempt() else {
            return;
        };
        let newest = ctx.job.latest_restorable();
        let is_restoring = newest.is_some_and(|c| c.attempt != attempt.id)
            && running_for_ms(ctx, attempt) < RESTART_GRACE_MS;
        // Choosing standbys or successors visits all workers.
        let is_costly = has_standbys(ctx) || ctx.leaving_slot().is_some();
        let is_recent = ctx.shared.copies.chosen.is_some_and(|(at_ms, checkpoint)| {
            checkpoint == newest.map(|c| c.id) && ctx.now.mono_ms < at_ms + CHOOSE_EVERY_MS
        });
        // A standby that has yet to come to a new leader is not replaced.
        self.is_deferred = is_restoring || (is_costly && is_recent) || ctx.registry.awaits_any();
        if self.is_deferred {
            return;
        }
        ctx.shared.copies.chosen = Some((ctx.now.mono_ms, newest.map(|c| c.id)));
        let slots = ctx.shared.copies.warm_slots(ctx).unwrap_or_default();
        if has_standbys(ctx) && !self.keeps_standbys(ctx, attempt.id) {
            self.standbys_chosen = Some((attempt.id, ctx.now.mono_ms));
            ctx.shared.copies.standbys = new_standbys(ctx, attempt, &slots);
        }
        let mut followed = ctx.shared.operations.preloads(ctx.job);
        for (worker, slots) in successors(ctx) {
            ctx.shared.copies.preloaded_ms = Some(ctx.now.wall_ms);
            followed.entry(worker).or_default().extend(slots);
        }
        let holders = &mut ctx.shared.copies;
        for (number, slot) in (0..).zip(&slots) {
            let standby = holders.standbys.get(number as usize).copied().flatten();
            for worker in standby.into_iter().chain([slot.owner.incarnation]) {
                followed.entry(worker).or_default().insert(number);
            }
        }
        holders.sent.retain(|worker, _| followed.contains_key(worker));
        if let Some(checkpoint) = newest {
            for (worker, slots) in followed {
                send_cache_command(ctx, worker, checkpoint, slots.into_iter().collect());
            }
        }
    }

    fn watch(&self, ctx: &Ctx<'_>) -> PartWatch {
        PartWatch::default().polled_if(ctx.shared.is_running() && (has_standbys(ctx) || self.is_deferred))
    }
}

impl LocalRecovery {
    fn keeps_standbys(&self, ctx: &Ctx<'_>, attempt: AttemptId) -> bool {
        let stays = |worker: &Incarnation| {
            let entry = ctx.registry.get(*worker);
            entry.is_some_and(|entry| !entry.leaving && !ctx.blocklist.has(entry))
        };
        let keep_ms = KEEP_MS_PER_WORKER * ctx.registry.worker_count() as u64;
        let is_recent = |(of, at_ms): (AttemptId, u64)| of == attempt && ctx.now.mono_ms < at_ms + keep_ms;
        self.standbys_chosen.is_some_and(is_recent) && ctx.shared.copies.standbys.iter().flatten().all(stays)
    }
}

fn has_standbys(ctx: &Ctx<'_>) -> bool {
    ctx.shared.settings.recovery == Recovery::Standby
}

fn running_for_ms(ctx: &Ctx<'_>, attempt: &Attempt) -> u64 {
    attempt
        .running_ms
        .map_or(0, |at_ms| ctx.now.wall_ms.abs_diff(at_ms))
}

fn new_standbys(ctx: &Ctx<'_>, attempt: &Attempt, slots: &[WarmSlot]) -> Vec<Option<Incarnation>> {
    let job = ctx.job;
    let with_free_slots = |entry: &WorkerEntry| {
        let used = ctx.slots.used_beside(job.id, entry.incarnation);
        candidate(entry, job, entry.slots.saturating_sub(used))
    };
    let stays = |entry: &&WorkerEntry| !entry.leaving && !ctx.blocklist.has(entry) && may_run(entry, job);
    let candidates: Vec<_> = ctx.registry.iter().filter(stays).map(with_free_slots).collect();
    let mut standbys = choose_standbys(slots, &candidates, ctx.shared.settings.balance);
    let state_bytes = job.latest_restorable().map_or(0, |c| c.state_bytes);
    let catch_up_ms = (state_bytes / CATCH_UP_BYTES_PER_MS).min(CATCH_UP_MS_MAX);
    let is_catching_up = attempt.restored.is_some() && running_for_ms(ctx, attempt) < catch_up_ms;
    for (standby, slot) in standbys.iter_mut().zip(slots) {
        standby.take_if(|worker| is_catching_up && !slot.copies.contains_key(worker));
    }
    standbys
}

fn send_cache_command(ctx: &mut Ctx<'_>, worker: Incarnation, checkpoint: &Checkpoint, slots: Vec<u32>) {
    let Some(session) = ctx.registry.session(worker) else {
        return;
    };
    let sent = SentCacheCommand {
        session,
        checkpoint: checkpoint.id,
        slots,
    };
    if ctx.shared.copies.sent.get(&worker) == Some(&sent) {
        return;
    }
    let body = Body::CacheCheckpoint(CacheCheckpoint {
        leader_epoch: ctx.epoch.0,
        job_id: ctx.job_id(),
        checkpoint: Some(restore_of(checkpoint)),
        slots: sent.slots.clone(),
    });
    ctx.send(worker, body);
    ctx.shared.copies.sent.insert(worker, sent);
}
