//! The supervisor of one job: compares what the log says with what workers report and decides what to do next.
//!
//! Level-triggered: [`Supervisor::reconcile`] may be called at any time and does whatever is missing. Events only record what
//! has changed. Nothing here does IO or reads a clock, and all state that must survive a leader change is in the log.
//!
//! `phase/` has the logic of single phases. The files beside it have the logic and data that span phases.

mod audit;
mod checkpoint;
mod cleanup;
mod commits;
mod context;
mod copies;
mod damage;
mod events;
mod leftovers;
mod memory;
mod operations;
mod phase;
mod plans;
mod records;
mod separation;
mod settings;
mod slots;
mod standstill;
mod trouble;
mod view;

use super::input::{Effect, Now};
use super::tracker::Tracker;
use audit::Audits;
use cleanup::Cleanup;
use commits::Commits;
pub use context::{Ctx, Purpose, Tickets};
use copies::Copies;
use damage::Searches;
use holdfast_common::{Incarnation, JobId};
use holdfast_machine::command::Command;
use holdfast_machine::state::{Attempt, Checkpoint, Job, JobStatus, SlotAssignment};
use leftovers::Leftovers;
use operations::Operations;
use phase::Phase;
use plans::Plans;
use records::Records;
use settings::{JobSettings, job_settings};
pub use slots::{Held, Slots};
use standstill::DryRuns;
use std::collections::{BTreeMap, BTreeSet};
use trouble::Trouble;

/// Wait before something that the log refused is tried again.
const RETRY_MS: u64 = 100;

/// The supervisor of one job under one leader.
pub struct Supervisor {
    job: JobId,
    settings: JobSettings,
    phase: Phase,
    /// A proposal that moves the job to another phase has no answer yet.
    pending: bool,
    /// The log has refused one: none is made before this.
    backoff_until_ms: u64,
    plans: Plans,
    tracker: Tracker,
    commits: Commits,
    trouble: Trouble,
    dry_runs: DryRuns,
    leftovers: Leftovers,
    cleanup: Cleanup,
    copies: Copies,
    audits: Audits,
    searches: Searches,
    records: Records,
    operations: Operations,
    /// How often workers could not build their share of an attempt since one ran.
    unfit: BTreeMap<Incarnation, u32>,
    /// How often in a row workers have stopped the job for lack of memory.
    memory_stops: u32,
}

impl Supervisor {
    /// For a job that this leader sees for the first time.
    #[must_use]
    pub fn new(job: &Job, now: Now) -> Self {
        let settings = job_settings(job);
        Self {
            job: job.id,
            phase: Phase::first(job, now),
            pending: false,
            backoff_until_ms: 0,
            plans: Plans::new(),
            tracker: Tracker::new(settings.tracker, now.mono_ms),
            commits: Commits::default(),
            trouble: Trouble::default(),
            dry_runs: DryRuns::default(),
            leftovers: Leftovers::default(),
            cleanup: Cleanup::default(),
            copies: Copies::default(),
            audits: Audits::new(now.mono_ms),
            searches: Searches::default(),
            records: Records::new(job),
            operations: Operations::new(job),
            unfit: BTreeMap::new(),
            memory_stops: 0,
            settings,
        }
    }

    /// Does what is missing.
    pub fn reconcile(&mut self, ctx: &mut Ctx<'_>) {
        let state = ctx.state;
        let Some(job) = state.jobs.get(&self.job) else {
            return;
        };
        self.sync_revision(job);
        self.drive_record(ctx, job);
        self.sync_tracker(ctx, job);
        self.drive_savepoints(ctx, job);
        let may_propose = !self.pending && ctx.now.mono_ms >= self.backoff_until_ms;
        if job.status.is_terminal() {
            if may_propose {
                self.record_operations(ctx, job);
            }
            return self.wind_up(ctx, job);
        }
        self.ensure_plan(ctx, job);
        self.drive_commit(ctx, job);
        self.drive_cleanup(ctx, job);
        self.drive_copies(ctx, job);
        self.drive_audit(ctx, job);
        if !may_propose || self.record_damage(ctx, job) || self.record_operations(ctx, job) {
            return;
        }
        if job.status == JobStatus::Cancelling || job.stopping().is_some() {
            return self.drive_cancel(ctx, job);
        }
        if let Some(last) = final_checkpoint(job) {
            // Whatever fails now, the result is complete; unless its output can never become visible.
            self.trouble
                .failure
                .take_if(|note| last.committed || !note.terminal);
            if last.committed {
                self.propose_end(ctx, JobStatus::Finished);
            } else {
                self.record_trouble(ctx, job);
            }
            return;
        }
        if self.record_trouble(ctx, job) || job.pending_restore().is_some() || self.drive_change(ctx, job) {
            return;
        }
        self.drive_phase(ctx, job);
    }

    /// The job is over and everything about it is done.
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(&self.phase, Phase::Ended(ended) if ended.swept)
            && self.leftovers.is_empty()
            && self.commits.is_idle()
            && self.cleanup.is_done()
            && self.records.is_idle()
            && self.operations.is_done()
    }

    /// When [`Self::reconcile`] has something to do next, if nothing happens before.
    #[must_use]
    pub fn next_deadline(&self, job: &Job, now: Now) -> Option<u64> {
        let deadlines = [
            Some(self.backoff_until_ms).filter(|until_ms| *until_ms > now.mono_ms),
            self.trouble.failure.as_ref().map(|note| note.not_before_ms),
            self.plans.next_deadline(),
            self.commits.next_deadline(),
            self.leftovers.next_deadline(),
            self.cleanup.next_deadline(),
            self.records.next_deadline(),
            self.audit_deadline(),
            self.operations.next_deadline(job, now),
            self.search_deadline(job),
            self.phase_deadline(job, now),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Slots of this job.
    #[must_use]
    pub fn held(&self, job: &Job) -> Held {
        let assigned = job
            .attempt
            .iter()
            .flat_map(|a| &a.assignment)
            .map(|slot| slot.incarnation);
        let (workers, owed) = match &self.phase {
            Phase::Waiting(waiting) => (Vec::new(), self.slots_owed(waiting, job)),
            Phase::Starting(starting) => (
                starting.assignment.iter().map(|slot| slot.incarnation).collect(),
                0,
            ),
            // A cancelled job needs only the slots of tasks that have not stopped yet.
            Phase::Ended(_) | Phase::Cancelling(_) => {
                (assigned.filter(|w| self.leftovers.are_on(*w)).collect(), 0)
            }
            _ => (assigned.collect(), 0),
        };
        Held { workers, owed }
    }

    fn propose(&mut self, ctx: &mut Ctx<'_>, purpose: Purpose, command: Command) {
        self.pending |= purpose.is_lifecycle();
        let ticket = ctx.tickets.issue(Some(self.job), purpose);
        ctx.out.push(Effect::Propose {
            ticket,
            command: Box::new(command),
        });
    }
}

/// The job's last checkpoint, if it is in the log.
fn final_checkpoint(job: &Job) -> Option<&Checkpoint> {
    job.checkpoints
        .values()
        .rev()
        .find(|c| c.is_final && !c.damaged && !c.retired)
}

/// A slot of an attempt whose worker waits to leave.
fn leaving_slot<'a>(ctx: &Ctx<'_>, attempt: &'a Attempt) -> Option<&'a SlotAssignment> {
    attempt
        .assignment
        .iter()
        .find(|slot| ctx.registry.is_leaving(slot.incarnation))
}

/// Every worker of an assignment, once.
fn workers_of(assignment: &[SlotAssignment]) -> BTreeSet<Incarnation> {
    assignment.iter().map(|slot| slot.incarnation).collect()
}

/// A worker's name in an assignment.
fn worker_name(assignment: &[SlotAssignment], worker: Incarnation) -> String {
    assignment
        .iter()
        .find(|slot| slot.incarnation == worker)
        .map_or_else(|| worker.to_string(), |slot| slot.resource_id.clone())
}

/// A worker's name in a job's current attempt.
fn name_in(job: &Job, worker: Incarnation) -> String {
    job.attempt
        .as_ref()
        .map_or_else(|| worker.to_string(), |a| worker_name(&a.assignment, worker))
}

fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
