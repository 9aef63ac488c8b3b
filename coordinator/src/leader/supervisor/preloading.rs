//! Before a planned move, the next owners of large state copy it from remote storage to their disks while the job runs on.

use super::placing::predict_slots;
use super::{Ctx, assignment};
use holdfast_common::Incarnation;
use holdfast_common::features::LOCAL_COPIES;
use holdfast_machine::state::Job;
use std::collections::{BTreeMap, BTreeSet};

/// Less state than this is read from remote storage in a few requests.
const PRELOAD_BYTES_MIN: u64 = 4 << 20;

/// By worker, the running attempt's slots whose state it copies.
pub(super) type Preloads = BTreeMap<Incarnation, BTreeSet<u32>>;

pub(super) fn is_worth_preloading(job: &Job) -> bool {
    let newest = job.latest_restorable();
    newest.is_some_and(|checkpoint| checkpoint.state_bytes >= PRELOAD_BYTES_MIN)
}

/// Whether each worker has its copies, or cannot make them.
pub(super) fn are_preloaded(ctx: &Ctx<'_>, preloads: &Preloads) -> bool {
    preloads.iter().all(|(worker, slots)| {
        let entry = ctx.registry.get(*worker);
        let local = entry.and_then(|entry| entry.local_states.get(&ctx.job.id));
        local.is_some_and(|local| {
            !local.error.is_empty() || slots.iter().all(|slot| local.slots.contains(slot))
        })
    })
}

/// Until when the job's stopping workers allow preloading, if all of them do.
fn preload_until_ms(ctx: &Ctx<'_>) -> Option<u64> {
    let slots = assignment(ctx.job).iter();
    let workers = slots.filter_map(|slot| ctx.registry.get(slot.incarnation));
    let stopping = workers.filter(|entry| entry.leaving);
    stopping.map(|entry| entry.preload_until_ms).min().flatten()
}

/// The workers that would get slots of the job if its stopping workers left now.
pub(super) fn successors(ctx: &Ctx<'_>) -> Preloads {
    let mut successors = Preloads::new();
    let may_preload = ctx.leaving_slot().is_some() && preload_until_ms(ctx).is_some();
    if !may_preload || !is_worth_preloading(ctx.job) || ctx.state.feature_level < LOCAL_COPIES {
        return successors;
    }
    let owners = assignment(ctx.job);
    for (slot, (next, owner)) in (0..).zip(predict_slots(ctx, owners).iter().zip(owners)) {
        if next.incarnation != owner.incarnation {
            successors.entry(next.incarnation).or_default().insert(slot);
        }
    }
    successors
}

/// Whether the job stays on its stopping workers for now, because their successors are still copying.
pub(super) fn awaits_successors(ctx: &Ctx<'_>) -> bool {
    ctx.shared.tracker.stop_so_far().is_none()
        && preload_until_ms(ctx).is_some_and(|until_ms| ctx.now.mono_ms < until_ms)
        && !are_preloaded(ctx, &successors(ctx))
}
