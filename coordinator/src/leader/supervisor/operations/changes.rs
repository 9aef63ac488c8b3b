//! Updates and rescales. The new plan is made while the job runs. Then the sources pause at a checkpoint, as for a worker's
//! graceful shutdown, and one log entry ends the attempt and switches the job to the new plan.

use super::next_operation;
use crate::leader::input::LogLevel;
use crate::leader::operations::{OperationOutcome, PlannedChange};
use crate::leader::placement::SlotShortage;
use crate::leader::scaling::{by_overlap, overlapping};
use crate::leader::supervisor::failures::DetectedFailure;
use crate::leader::supervisor::phase::{JobPhase, candidates};
use crate::leader::supervisor::placing::SlotRequest;
use crate::leader::supervisor::plans::PlanStatus;
use crate::leader::supervisor::preloading::{Preloads, are_preloaded, is_worth_preloading};
use crate::leader::supervisor::{Ctx, JobSupervisor};
use crate::leader::tracker::StopProgress;
use holdfast_common::AttemptId;
use holdfast_dataflow::compatibility::StateMapping;
use holdfast_machine::command::FailureCause;
use holdfast_machine::operations::{Operation, OperationKind, OperationStep};
use holdfast_machine::state::{Job, JobStatus, SlotAssignment};

/// New owners that have not copied their state by then read the rest lazily.
const PRELOAD_MS_MAX: u64 = 300_000;
/// The first checkpoint of an updated job comes after its interval, or after this.
const CONFIRM_AFTER_MS: u64 = 5_000;
/// The same if the sources wait for it.
const RELEASE_AFTER_MS: u64 = 200;

/// How long an update of a job that does not run waits for the old script's sinks to commit.
const COMMIT_WAIT_MS: u64 = 30_000;

fn last_failure(job: &Job) -> &str {
    let mut history = job.checkpoint_stats.history.iter().rev();
    history
        .find_map(|outcome| outcome.failure.as_deref())
        .unwrap_or("see the leader's log")
}

/// The update or rescale that is next.
#[derive(Debug)]
pub(super) struct PendingChange {
    pub(super) operation: String,
    pub(super) planned: PlannedChange,
    /// Where its tasks are to run; empty until that is chosen.
    pub(super) slots: Vec<SlotAssignment>,
    planned_ms: u64,
}

impl JobSupervisor {
    /// Advances the next update or rescale. True if the job's phase must not advance now.
    pub(crate) fn drive_change(&mut self, ctx: &mut Ctx<'_>, job: &Job) -> bool {
        let is_running = matches!(self.phase, JobPhase::Running(_));
        let is_change = |operation: &&Operation| operation.is_update() || operation.is_rescale();
        // A savepoint waits for the job to run, which the job may only do with fewer slots or another script.
        let is_copying = job
            .operations
            .iter()
            .any(|o| o.is_started() && o.after_savepoint().is_some());
        let overtakes = |o: &&Operation| {
            o.is_pending() && !is_running && (o.is_rescale() || (o.is_update() && !is_copying))
        };
        let next = next_operation(job)
            .filter(is_change)
            .or_else(|| job.operations.iter().find(overtakes));
        let Some(operation) = next else {
            return self.drive_scaling(ctx, job);
        };
        if matches!(self.phase, JobPhase::Adopting | JobPhase::Starting(_)) || job.damage.is_some() {
            return false;
        }
        let Some(switch) = self
            .planned_change(ctx, job, operation)
            .map(|change| change.planned.switch.clone())
        else {
            return matches!(self.phase, JobPhase::Waiting(_));
        };
        if is_running && !self.is_in_standstill(ctx, job) {
            // The slots were chosen before the sources were paused, unless a move has paused them. The change follows the move,
            // when the job does not run and a shortage of slots would keep it down.
            let is_moving = self.relocation.slots_owed() > 0;
            if is_moving || self.tracker.stop_so_far().is_none() {
                if let Err(shortage) = self.choose_slots(ctx, job) {
                    self.operations.outcomes.insert(
                        operation.request.id.clone(),
                        OperationOutcome::Failed(shortage.to_string()),
                    );
                    return self.record_operations(ctx, job);
                }
                if is_moving || self.is_preloading(ctx, job) {
                    return false;
                }
            }
            if job.status != JobStatus::Running {
                return false;
            }
            let allows_loss = matches!(
                operation.request.kind,
                OperationKind::Update {
                    allows_loss: true,
                    ..
                }
            );
            match self.tracker.stop(ctx.now.mono_ms) {
                StopProgress::Due { .. } => return false,
                // The update may be what lets the job take checkpoints again.
                StopProgress::GivenUp if !allows_loss => {
                    let reason = format!("no checkpoint could be taken for it: {}", last_failure(job));
                    self.operations
                        .outcomes
                        .insert(operation.request.id.clone(), OperationOutcome::Failed(reason));
                    return self.record_operations(ctx, job);
                }
                StopProgress::GivenUp | StopProgress::Taken(_) => {}
            }
        }
        // The script that has prepared output commits it, unless it cannot: the update may bring a sink's new address.
        if operation.is_update()
            && job.latest_restorable().is_some_and(|c| !c.committed)
            && self.planned_for_ms(ctx) < COMMIT_WAIT_MS
        {
            return false;
        }
        if self.tracker.is_undecided() || self.plans.own == PlanStatus::Asked {
            return true;
        }
        let what = if operation.is_update() {
            "its new script and"
        } else {
            "a new"
        };
        let text = format!(
            "the job restarts with {what} parallelism {}",
            switch.plan.parallelism
        );
        ctx.log(LogLevel::Info, job.id, text);
        self.advance(ctx, operation, OperationStep::Switch(switch));
        true
    }

    /// The operation's plan, if it is made and still fits the job. Has it made otherwise.
    fn planned_change(
        &mut self,
        ctx: &mut Ctx<'_>,
        job: &Job,
        operation: &Operation,
    ) -> Option<&PendingChange> {
        let (id, outcomes) = (&operation.request.id, &mut self.operations.outcomes);
        if matches!(outcomes.get(id), Some(OperationOutcome::Planned(_)))
            && let Some(OperationOutcome::Planned(planned)) = outcomes.remove(id)
        {
            self.operations.change = Some(PendingChange {
                operation: id.clone(),
                planned: *planned,
                slots: Vec::new(),
                planned_ms: ctx.now.mono_ms,
            });
        }
        self.operations.change.take_if(|change| {
            let switch = &change.planned.switch;
            change.operation != *id || switch.revision != job.revision || switch.is_mapped != job.is_mapped()
        });
        if self.operations.change.is_none() {
            self.start_work(ctx, job, operation);
        }
        self.operations.change.as_ref()
    }

    /// A running job is not stopped for slots that are not there.
    fn choose_slots(&mut self, ctx: &Ctx<'_>, job: &Job) -> Result<(), SlotShortage> {
        let (Some(change), Some(attempt)) = (&mut self.operations.change, &job.attempt) else {
            return Ok(());
        };
        let needed = change.planned.switch.plan.parallelism;
        let previous = by_overlap(&attempt.assignment, needed, job.max_parallelism);
        let healthiest = ctx.blocklist.healthiest(job.id, &candidates(ctx, job), needed);
        let request = SlotRequest {
            job,
            settings: &self.settings,
            needed,
            previous: &previous,
        };
        match request.place_change(ctx, healthiest) {
            Ok(slots) => change.slots = slots,
            Err(shortage) if needed > job.parallelism => return Err(shortage),
            // A worker is silent for a moment, or leaves.
            Err(_) => change.slots = previous,
        }
        Ok(())
    }

    /// By worker, the running attempt's slots whose state it copies ahead of a rescale.
    pub(crate) fn preloads(&self, job: &Job) -> Preloads {
        let change = self
            .operations
            .change
            .as_ref()
            .filter(|change| change.planned.is_storage_remote && is_worth_preloading(job));
        let mut preloads = Preloads::new();
        if let Some(change) = change {
            let parallelisms = (job.parallelism, change.planned.switch.plan.parallelism);
            for (slot, owner) in (0..).zip(&change.slots) {
                let former = overlapping(slot, parallelisms, job.max_parallelism);
                preloads.entry(owner.incarnation).or_default().extend(former);
            }
        }
        preloads
    }

    fn planned_for_ms(&self, ctx: &Ctx<'_>) -> u64 {
        let change = self.operations.change.as_ref();
        change.map_or(0, |change| ctx.now.mono_ms.saturating_sub(change.planned_ms))
    }

    fn is_preloading(&self, ctx: &Ctx<'_>, job: &Job) -> bool {
        self.planned_for_ms(ctx) < PRELOAD_MS_MAX.min(self.settings.tracker.timeout_ms / 2)
            && !are_preloaded(ctx, job, &self.preloads(job))
    }

    /// The slots that the next attempt should keep: those of the last one, or after a rescale those with its key groups.
    pub(crate) fn previous_slots(&self, job: &Job) -> Vec<SlotAssignment> {
        let (last, planned) = (
            job.attempt.as_ref().map_or(&[][..], |a| &a.assignment),
            &self.operations.scaling.planned_slots,
        );
        match job.parallelism as usize {
            needed if needed == last.len() => last.to_vec(),
            needed if needed == planned.len() => planned.clone(),
            _ => by_overlap(last, job.parallelism, job.max_parallelism),
        }
    }

    /// A checkpoint confirms an update and releases sources that wait for a backfill, whatever the job's interval is.
    pub(super) fn request_confirmation(&mut self, ctx: &Ctx<'_>, job: &Job, attempt: AttemptId) {
        let after_ms = match self.holds_sources(job, attempt) {
            true => Some(RELEASE_AFTER_MS),
            false => job.unconfirmed_update().map(|_| CONFIRM_AFTER_MS),
        };
        if let Some(after_ms) = after_ms.filter(|_| self.tracker.in_flight().is_none()) {
            self.tracker.request_at(ctx.now.mono_ms.saturating_add(after_ms));
        }
    }

    /// Whether the attempt's sources wait for its first checkpoint. The mapping is decoded once.
    fn holds_sources(&mut self, job: &Job, attempt: AttemptId) -> bool {
        let Some(mapping) = job.mapping.as_ref().filter(|_| job.is_mapped()) else {
            return false;
        };
        let known = &mut self.operations.holds_sources;
        known.take_if(|(of, _)| *of != attempt);
        let decode = || StateMapping::decode(&mapping.encoded).is_ok_and(|mapping| mapping.holds_sources);
        known.get_or_insert_with(|| (attempt, decode())).1
    }

    /// Returns to the former script if the new one has failed before its first checkpoint. A worker that goes is not the script's
    /// fault, unless the job has filled it. True if that was proposed.
    pub(in crate::leader::supervisor) fn revert_update(
        &mut self,
        ctx: &mut Ctx<'_>,
        job: &Job,
        detected: &DetectedFailure,
    ) -> bool {
        let Some(update) = job.unconfirmed_update() else {
            return false;
        };
        let mut slots = job.attempt.iter().flat_map(|attempt| &attempt.assignment);
        let is_silent = slots.any(|slot| ctx.registry.is_silent(slot.incarnation, ctx.now.mono_ms));
        let is_out_of_memory =
            detected.worker_was_full || matches!(detected.cause, FailureCause::OutOfMemory { .. });
        let is_excused = detected.immediate
            || detected.worker_lost
            || (is_silent && detected.cause == FailureCause::Other);
        if (is_excused && !is_out_of_memory && !detected.terminal) || self.plans.own == PlanStatus::Asked {
            return false;
        }
        let task = if detected.task.is_empty() {
            String::new()
        } else {
            format!("{}: ", detected.task)
        };
        self.advance(
            ctx,
            update,
            OperationStep::Fail(format!("{task}{}", detected.message)),
        );
        true
    }
}
