//! A job that a worker has stopped for lack of memory keeps its checkpoint and waits until workers have enough memory for it.
//! No trial attempt is needed: workers report their available memory, and the log records what each slot needs.

use super::failures::{DetectedCause, DetectedFailure};
use super::phase::JobPhase;
use super::{Ctx, worker_name, workers_of};
use crate::leader::registry::{LostWorker, WorkerEntry};
use holdfast_common::backoff::Backoff;
use holdfast_common::memory::stop_bytes;
use holdfast_machine::state::{Attempt, Job};
use holdfast_proto::control::{MemoryReport, StoppedAttempt};
use std::collections::BTreeMap;

/// The delay after a stop, during which the job's memory is freed. It doubles if the job is soon stopped again, because other
/// processes may repeatedly allocate and free the machine's memory.
const RESTART_BACKOFF: Backoff = Backoff::from_millis(1_000, 600_000);

fn stop_of<'a>(memory: &'a MemoryReport, job: &Job, attempt: &Attempt) -> Option<&'a StoppedAttempt> {
    let mut stopped = memory.stopped.iter();
    stopped.find(|stop| stop.attempt == attempt.id.0 && stop.job_id[..] == job.id.to_bytes())
}

/// Whether a worker that has died was at its memory limit, and this job is the likely cause.
pub(super) fn has_filled(ctx: &Ctx<'_>, lost: &LostWorker) -> bool {
    let job = ctx.job;
    let (Some(memory), Some(attempt)) = (&lost.memory, &job.attempt) else {
        return false;
    };
    let is_cause = match &memory.largest {
        // The largest of the others is not why the worker was full.
        _ if !memory.stopped.is_empty() => stop_of(memory, job, attempt).is_some(),
        Some(largest) => largest.job_id[..] == job.id.to_bytes(),
        None => ctx.slots.used_beside(job.id, lost.incarnation) == 0,
    };
    is_cause && memory.used_bytes >= stop_bytes(memory.limit_bytes)
}

/// Limits workers' free slots to those with enough memory for a job that waits for memory.
pub(super) fn limit_to_available_memory(job: &Job, workers: &mut [(&WorkerEntry, u32)]) {
    let Some(slot_bytes) = job.blocked.out_of_memory().map(|stop| stop.slot_bytes.max(1)) else {
        return;
    };
    let slots_in = |bytes: u64| u32::try_from(bytes / slot_bytes).unwrap_or(u32::MAX);
    let mut shared: BTreeMap<&str, u32> = BTreeMap::new();
    // Workers without another job get shared memory first, because an isolated job uses no others.
    let mut workers: Vec<_> = workers.iter_mut().collect();
    workers.sort_by_key(|(entry, free_slots)| entry.slots > *free_slots);
    for (entry, free_slots) in workers {
        let Some(memory) = &entry.memory else {
            continue;
        };
        *free_slots = slots_in(memory.available_bytes).min(*free_slots);
        if !memory.shared_id.is_empty() {
            let left = shared.entry(&memory.shared_id);
            let left = left.or_insert(slots_in(memory.shared_available_bytes));
            *free_slots = (*left).min(*free_slots);
            *left -= *free_slots;
        }
    }
}

/// How often in a row workers have stopped the job for lack of memory.
#[derive(Debug, Default)]
pub(super) struct MemoryStops(u32);

impl MemoryStops {
    /// Applies what workers report of their memory to a failure that is about to be recorded. Whatever failed first, an attempt
    /// that a worker has stopped has failed for that reason.
    pub(super) fn explain(&mut self, ctx: &Ctx<'_>, detected: DetectedFailure) -> DetectedFailure {
        let job = ctx.job;
        let is_explained = matches!(detected.cause, DetectedCause::Terminal | DetectedCause::Loss(_))
            || detected.cause.is_worker_lost();
        let is_open = !is_explained && ctx.phase() != JobPhase::Waiting;
        let Some(attempt) = job.attempt.as_ref().filter(|_| is_open) else {
            return detected;
        };
        let stop_on = |worker| {
            let stop = stop_of(ctx.registry.get(worker)?.memory.as_ref()?, job, attempt)?;
            let slots = attempt
                .assignment
                .iter()
                .filter(|slot| slot.incarnation == worker);
            Some((stop.needed_bytes / slots.count() as u64, worker, stop))
        };
        let stops = workers_of(&attempt.assignment).into_iter().filter_map(stop_on);
        let Some((slot_bytes, worker, stop)) = stops.max_by_key(|(slot_bytes, ..)| *slot_bytes) else {
            return detected;
        };
        if ctx.now.wall_ms.saturating_sub(attempt.started_ms) > RESTART_BACKOFF.max_ms() {
            self.0 = 0;
        }
        let pause_ms = RESTART_BACKOFF.delay_ms(self.0);
        self.0 += 1;
        let delay_ms = ctx.shared.settings.has_default_restarts.then_some(pause_ms);
        let cause = DetectedCause::OutOfMemory { slot_bytes, delay_ms };
        DetectedFailure::of(cause, &stop.error).on(worker_name(job, worker))
    }
}
