//! Waiting and Starting: a job without an attempt waits for its restart delay, its plan and its slots, and then for the log.

use super::JobPhase;
use crate::leader::input::{LogLevel, Now};
use crate::leader::placement::{PlacementCandidate, SlotShortage};
use crate::leader::schedule::Dependence;
use crate::leader::supervisor::checkpoint::restart_checkpoints;
use crate::leader::supervisor::isolation::separate;
use crate::leader::supervisor::placing::{
    SlotRequest, candidates, fit, healthiest_of, may_run, predict_slots,
};
use crate::leader::supervisor::{Ctx, Flow, JobEvent, JobPart, PartWatch, Purpose, workers_of};
use holdfast_common::memory::format_bytes;
use holdfast_common::{AttemptId, Incarnation, assert_invariant};
use holdfast_machine::command::{Command, Response};
use holdfast_machine::state::{Attempt, SlotAssignment};
use holdfast_proto::control::CachePlan;
use holdfast_proto::control::coordinator_message::Body;

/// How long a job that has run may lack a worker before jobs that never ran get what is left. Workers come back.
const SLOTS_OWED_MS: u64 = 60_000;

/// A job with a restart delay this long is failing repeatedly. Reserving its slots would block other jobs forever.
const LONG_DELAY_MS: u64 = 10_000;

/// So does one that has failed so often since its last checkpoint, whatever its delays are.
const FAILURES_WITHOUT_PROGRESS: usize = 10;

/// Failures that precede the last one by more than this are ignored.
const RECENT_MS: u64 = 3_600_000;

/// Finds slots for the job's next attempt, and proposes the attempt.
#[derive(Debug, Default)]
pub(crate) struct Scheduling {
    /// When the restart delay began. It does not begin again if the log rejects the attempt.
    since_ms: u64,
    wait: SlotWait,
    /// The slots of the proposed attempt.
    proposed: Vec<Incarnation>,
}

/// The state of one stay in [`JobPhase::Waiting`].
#[derive(Debug, Default)]
struct SlotWait {
    /// Since when there are too few slots, and whether that is longer than [`SLOTS_OWED_MS`].
    short_since_ms: Option<u64>,
    is_long: bool,
    /// Since when there are slots for the job, but only beside other jobs.
    isolated_since_ms: Option<u64>,
    has_requested_plans: bool,
}

impl JobPart for Scheduling {
    fn decide(&mut self, ctx: &mut Ctx<'_>) -> Flow {
        if ctx.phase() != JobPhase::Waiting {
            return Flow::Continue;
        }
        if ctx.job.blocked.loss().is_some() {
            self.wait = SlotWait::default();
            return Flow::Stop;
        }
        let previous = ctx.shared.operations.previous_slots(ctx.job);
        let is_ready = ctx.shared.plans.shape().is_some() && !ctx.shared.tracker.is_undecided();
        if self.restart_delay_ms(ctx) > 0 {
            if !std::mem::replace(&mut self.wait.has_requested_plans, true) {
                request_plans(ctx, &previous);
            }
        } else if is_ready
            && !ctx.registry.awaits_unsuspected()
            && let Some(assignment) = self.wait.place(ctx, &previous)
        {
            self.proposed = assignment.iter().map(|slot| slot.incarnation).collect();
            propose_attempt(ctx, assignment);
        }
        Flow::Stop
    }

    fn on_event(&mut self, ctx: &mut Ctx<'_>, event: &JobEvent) {
        match event {
            JobEvent::AttemptEnded => self.since_ms = ctx.now.mono_ms,
            JobEvent::Entered(phase) if *phase != JobPhase::Waiting => self.wait = SlotWait::default(),
            JobEvent::Answered(Purpose::StartAttempt(replaced), response) => {
                attempt_started(ctx, *replaced, response)
            }
            _ => {}
        }
    }

    fn watch(&self, ctx: &Ctx<'_>) -> PartWatch {
        let mut watch = PartWatch::default();
        match ctx.phase() {
            JobPhase::Waiting => {
                let delay_ms = self.restart_delay_ms(ctx);
                watch.deadline_ms = (delay_ms > 0).then(|| ctx.after(delay_ms));
                watch.slots.owed = self.wait.slots_owed(ctx);
                if self.wait.short_since_ms.is_some() || self.wait.isolated_since_ms.is_some() {
                    watch.dependence = Dependence::FreeSlots;
                }
            }
            JobPhase::Starting => {
                watch.workers.clone_from(&self.proposed);
                watch.slots.workers.clone_from(&self.proposed);
            }
            _ => return watch,
        }
        watch.polled_if(true)
    }
}

impl Scheduling {
    pub(crate) fn new(now: Now) -> Self {
        Self {
            since_ms: now.mono_ms,
            ..Self::default()
        }
    }

    /// What is left of the restart strategy's delay. Measured on both clocks, so that a leader whose wall clock is
    /// behind its predecessor's does not wait longer than was decided.
    fn restart_delay_ms(&self, ctx: &Ctx<'_>) -> u64 {
        let decided_ms = ctx.job.restart_at_ms.saturating_sub(ctx.job.status_ms);
        let waited_ms = ctx.now.mono_ms.saturating_sub(self.since_ms);
        let by_wall_ms = ctx.job.restart_at_ms.saturating_sub(ctx.now.wall_ms);
        by_wall_ms.min(decided_ms.saturating_sub(waited_ms))
    }
}

impl SlotWait {
    /// How many slots are reserved for the waiting job.
    fn slots_owed(&self, ctx: &Ctx<'_>) -> u32 {
        let job = ctx.job;
        let cannot_run = ctx.shared.plans.has_failed()
            || always_fails(ctx)
            || job.blocked.is_waiting()
            || self.isolated_since_ms.is_some()
            || self.is_long;
        if job.attempt.is_none() || cannot_run {
            0
        } else {
            job.parallelism
        }
    }

    /// The slots of the next attempt; `None` if the job has to wait for them.
    fn place(&mut self, ctx: &mut Ctx<'_>, previous: &[SlotAssignment]) -> Option<Vec<SlotAssignment>> {
        let (job, now_ms, needed) = (ctx.job, ctx.now.mono_ms, ctx.job.parallelism);
        // A job that has never run leaves the slots of restarting jobs alone.
        let reserved = || {
            if job.attempt.is_none() {
                ctx.slots_owed()
            } else {
                0
            }
        };
        let usable = || fit(ctx).into_iter().map(|(_, free)| u64::from(free)).sum::<u64>();
        if let Some(since_ms) = self.short_since_ms
            && (ctx.slots.free() < u64::from(needed) || usable() < u64::from(needed) + u64::from(reserved()))
        {
            // The shortage is logged only once more, after a long wait, because thousands of jobs may be waiting.
            let was_long = self.is_long;
            self.is_long = now_ms.saturating_sub(since_ms) >= SLOTS_OWED_MS;
            if self.is_long == was_long {
                return None;
            }
        }
        let reserved = reserved();
        let mut candidates = candidates(ctx);
        keep_free(&mut candidates, reserved);
        let waited_ms = now_ms.saturating_sub(self.isolated_since_ms.unwrap_or(now_ms));
        let healthiest = healthiest_of(ctx, &candidates, needed);
        let separated = separate(ctx, healthiest, waited_ms);
        let Some(candidates) = separated.or_else(|| separate(ctx, candidates, waited_ms)) else {
            if self.isolated_since_ms.is_none() {
                self.isolated_since_ms = Some(now_ms);
                let text =
                    "the job is waiting for dedicated workers, because workers have crashed while running it";
                ctx.log(LogLevel::Warn, text);
            }
            return None;
        };
        let placed = SlotRequest { needed, previous }.place_attempt(ctx, candidates);
        if let Err(shortage) = &placed {
            self.short_since_ms.get_or_insert(now_ms);
            log_shortage(ctx, shortage, reserved);
        }
        placed.ok()
    }
}

fn log_shortage(ctx: &mut Ctx<'_>, shortage: &SlotShortage, reserved: u32) {
    let text = match (ctx.job.blocked.out_of_memory(), reserved) {
        (Some(stop), _) => format!(
            "it needs {} with {} of memory each, and {} have that much available",
            shortage.needed,
            format_bytes(stop.slot_bytes),
            shortage.free
        ),
        _ if ctx.registry.iter().any(|entry| !may_run(entry, ctx.job)) => {
            format!("{shortage}; only workers whose 'user-code.mode' allows its functions count")
        }
        (None, 0) => shortage.to_string(),
        _ => format!("{shortage}; {reserved} are reserved for restarting jobs"),
    };
    // The cause of a restart is logged already, and it may be an orderly stop of all workers.
    let level = match ctx.job.attempt {
        Some(_) => LogLevel::Info,
        None => LogLevel::Warn,
    };
    ctx.log(level, format!("the job waits for slots: {text}"));
}

/// Whether the job's restart delays have grown, or it fails again and again without a checkpoint.
fn always_fails(ctx: &Ctx<'_>) -> bool {
    let job = ctx.job;
    let progress_ms = job.latest_restorable().map_or(0, |c| c.completed_ms);
    let last_ms = job.failure_times_ms.back().copied().unwrap_or(0);
    let since_ms = progress_ms.max(last_ms.saturating_sub(RECENT_MS));
    let failures = job.failure_times_ms.iter().filter(|at_ms| **at_ms > since_ms);
    let failed_ms = job.exceptions.back().map_or(job.status_ms, |last| last.at_ms);
    let delay_ms = job.restart_at_ms.saturating_sub(failed_ms);
    failures.count() >= FAILURES_WITHOUT_PROGRESS
        || (delay_ms >= LONG_DELAY_MS && delay_ms > 2 * ctx.shared.settings.restart.first_delay_ms())
}

/// Lets the workers that would join the job now plan it during its restart delay. Planning is the longest step in the
/// deployment of a job with little state.
pub(crate) fn request_plans(ctx: &mut Ctx<'_>, previous: &[SlotAssignment]) {
    for worker in workers_of(&predict_slots(ctx, previous)).difference(&workers_of(previous)) {
        let (sql, config) = (ctx.job.sql.clone(), ctx.job.settings.clone());
        ctx.send(*worker, Body::CachePlan(CachePlan { sql, config }));
    }
}

fn propose_attempt(ctx: &mut Ctx<'_>, assignment: Vec<SlotAssignment>) {
    assert_invariant!(
        has_room(ctx, &assignment),
        "an attempt gets only free slots: {assignment:?}"
    );
    let fallback = ctx.job.blocked.fallback();
    assert_invariant!(
        fallback.is_none_or(|fallback| !fallback.is_waiting()),
        "a job that waits for its objects or for a user gets no attempt: {fallback:?}"
    );
    let replaces = ctx.job.attempt.as_ref().map(|a| a.id);
    let command = Command::StartAttempt {
        epoch: ctx.epoch,
        job: ctx.job.id,
        replaces,
        assignment,
        restore: ctx.job.latest_restorable().map(|c| c.id),
    };
    ctx.enter(JobPhase::Starting);
    ctx.propose(Purpose::StartAttempt(replaces), command);
}

/// Handles the response to `StartAttempt`. A retried proposal may be rejected because its first copy was applied, so the
/// state decides.
fn attempt_started(ctx: &mut Ctx<'_>, replaced: Option<AttemptId>, response: &Response) {
    let Some(attempt) = ctx.job.attempt.as_ref().filter(|a| Some(a.id) != replaced) else {
        ctx.log(
            LogLevel::Warn,
            format!("failed to start a new attempt: {response:?}"),
        );
        if ctx.phase() == JobPhase::Starting {
            ctx.enter(JobPhase::Waiting);
        }
        return ctx.back_off();
    };
    let workers: Vec<&str> = attempt.assignment.iter().map(|s| &s.resource_id[..]).collect();
    let from = attempt
        .restored
        .map_or("nothing".to_owned(), |c| format!("checkpoint {c}"));
    let Attempt { number, id, .. } = attempt;
    let text = format!(
        "attempt {number} (attempt id {id}) starts from {from} on {}",
        workers.join(", ")
    );
    let is_dry_run = ctx.job.blocked.needs_dry_run();
    ctx.log(
        if is_dry_run {
            LogLevel::Debug
        } else {
            LogLevel::Info
        },
        text,
    );
    restart_checkpoints(ctx);
    ctx.enter(JobPhase::Stopping);
}

fn has_room(ctx: &Ctx<'_>, assignment: &[SlotAssignment]) -> bool {
    workers_of(assignment).into_iter().all(|worker| {
        let own = assignment.iter().filter(|slot| slot.incarnation == worker);
        let used = own.count() + ctx.slots.used_beside(ctx.job.id, worker) as usize;
        let entry = ctx.registry.get(worker);
        entry.is_some_and(|entry| used <= entry.slots as usize)
    })
}

/// Takes so many slots out, where there are most.
fn keep_free(candidates: &mut [PlacementCandidate], slots: u32) {
    for _ in 0..slots {
        let fullest = candidates.iter_mut().max_by_key(|c| c.free_slots);
        let Some(candidate) = fullest.filter(|c| c.free_slots > 0) else {
            return;
        };
        candidate.free_slots -= 1;
    }
}
