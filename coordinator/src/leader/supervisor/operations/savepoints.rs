//! Checkpoints on request, savepoints and restores.
//!
//! The entry that completes a checkpoint names the operation that requested it, so a stopped or drained job never resumes
//! from that checkpoint by accident.

use super::{OperationQueue, advance, is_committed, next_operation};
use crate::leader::input::SessionId;
use crate::leader::operations::OperationOutcome;
use crate::leader::supervisor::dry_runs::is_blocked;
use crate::leader::supervisor::{Ctx, Flow, JobPart, PartWatch, final_checkpoint, workers_of};
use crate::leader::tracker::{InFlight, StopProgress};
use holdfast_common::backoff::Backoff;
use holdfast_common::{AttemptId, CheckpointId};
use holdfast_machine::operations::{AfterSavepoint, Operation, OperationKind, OperationStep};
use holdfast_machine::state::{Attempt, Job, JobStatus};
use holdfast_proto::control::Drain;
use holdfast_proto::control::coordinator_message::Body;
use prost::bytes::Bytes;
use std::collections::BTreeSet;

/// The number of checkpoints that are tried for one operation.
const TRIES: u32 = 6;
/// The delay between them. Its initial value is subtracted, so that the first try starts at once.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(50, 3_200);

/// The checkpoints that were triggered for operations.
#[derive(Debug, Default)]
pub(super) struct Triggers {
    /// The last one, with the id of its operation.
    last: Option<(CheckpointId, String)>,
    /// How many have failed for that operation, and why the last one did.
    failures: u32,
    reason: String,
}

impl Triggers {
    fn failures_of(&self, operation: &Operation) -> u32 {
        match &self.last {
            Some((_, id)) if *id == operation.request.id => self.failures,
            _ => 0,
        }
    }
}

impl OperationQueue {
    /// A checkpoint has just been triggered. It serves the next operation, if it is of the kind that the operation needs.
    pub(crate) fn checkpoint_triggered(&mut self, job: &Job, c: &InFlight) {
        let is_served = |o: &&Operation| c.is_final || (!is_drain(o) && (c.pauses_sources || !o.is_stop()));
        if let Some(operation) = awaiting_checkpoint(job).filter(is_served) {
            self.triggers.failures = self.triggers.failures_of(operation);
            self.triggers.last = Some((c.id, operation.request.id.clone()));
        }
    }

    pub(crate) fn checkpoint_failed(&mut self, job: &Job, checkpoint: CheckpointId, reason: &str) {
        if self.served_by(job, checkpoint).is_some() {
            self.triggers.failures += 1;
            self.triggers.reason = format!("checkpoint {checkpoint} failed: {reason}");
        }
    }

    /// The operation that a checkpoint was triggered for.
    pub(crate) fn served_by<'j>(&self, job: &'j Job, checkpoint: CheckpointId) -> Option<&'j Operation> {
        let (last, id) = self.triggers.last.as_ref()?;
        job.operation(id).filter(|_| *last == checkpoint)
    }
}

/// The next operation, if it needs a checkpoint.
fn awaiting_checkpoint(job: &Job) -> Option<&Operation> {
    use OperationKind::{Checkpoint, Savepoint};
    next_operation(job).filter(|o| matches!(o.request.kind, Checkpoint { .. } | Savepoint { .. }))
}

fn is_drain(operation: &Operation) -> bool {
    operation.after_savepoint() == Some(AfterSavepoint::Drain)
}

/// Whether the attempt's sources may have ended for a savepoint.
pub(crate) fn is_draining(job: &Job) -> bool {
    next_operation(job).is_some_and(is_drain)
}

/// Whether the savepoint of an open operation is to be copied or deleted now.
pub(super) fn is_due_to_copy(ctx: &Ctx<'_>, operation: &Operation) -> bool {
    match operation.request.kind {
        // Once a stop is acknowledged, no recovery may run the job again.
        OperationKind::Savepoint { .. } if operation.is_stop() && !ctx.shared.record.is_current(ctx) => false,
        OperationKind::Savepoint { .. } => is_committed(ctx.job, operation),
        OperationKind::Restore { .. } if operation.is_pending() => ctx.job.status == JobStatus::Created,
        OperationKind::Restore { .. } => !ctx.job.is_mapped(),
        _ => false,
    }
}

/// Requests the checkpoint of the next operation. A drain allows only the final checkpoint, and those that held changes need.
#[derive(Debug, Default)]
pub(crate) struct OperationCheckpoints {
    /// The streams on which `Drain` was sent for an attempt.
    drained: BTreeSet<(AttemptId, SessionId)>,
}

impl JobPart for OperationCheckpoints {
    fn decide(&mut self, ctx: &mut Ctx<'_>) -> Flow {
        let Some((attempt, operation)) = ctx.running_attempt().zip(awaiting_checkpoint(ctx.job)) else {
            return Flow::Continue;
        };
        let is_in_flight = ctx.shared.tracker.in_flight().is_some();
        if is_drain(operation) {
            if !is_in_flight {
                self.send_drain(ctx, attempt);
                return Flow::stop_if(!ctx.shared.tasks.are_finished() && !ctx.shared.tracker.drain());
            }
        } else if operation.is_stop() {
            ctx.shared.tracker.stop(ctx.now.mono_ms);
        } else if !is_in_flight {
            let failures = ctx.shared.operations.triggers.failures_of(operation);
            let at_ms = ctx.after(RETRY_BACKOFF.delay_ms(failures) - RETRY_BACKOFF.delay_ms(0));
            ctx.shared.tracker.request_at(at_ms);
        }
        Flow::Continue
    }

    fn watch(&self, _: &Ctx<'_>) -> PartWatch {
        PartWatch::default()
    }
}

impl OperationCheckpoints {
    fn send_drain(&mut self, ctx: &mut Ctx<'_>, attempt: &Attempt) {
        self.drained.retain(|(of, _)| *of == attempt.id);
        for worker in workers_of(&attempt.assignment) {
            let session = ctx.registry.session(worker);
            if session.is_some_and(|session| self.drained.insert((attempt.id, session))) {
                let drain = Drain {
                    leader_epoch: ctx.epoch.0,
                    job_id: ctx.job_id(),
                    attempt: attempt.id.0,
                };
                ctx.send(worker, Body::Drain(drain));
            }
        }
    }
}

/// The step of an operation whose checkpoint will not be taken. A job that has finished its input or is blocked has its state
/// in its newest checkpoint.
pub(super) fn step_without_checkpoint(ctx: &Ctx<'_>, operation: &Operation) -> Option<OperationStep> {
    let (job, triggers) = (ctx.job, &ctx.shared.operations.triggers);
    if awaiting_checkpoint(job)?.request.id != operation.request.id || job.status == JobStatus::Cancelling {
        return None;
    }
    if let Some(last) = final_checkpoint(job) {
        let may_lack_state = ctx
            .shared
            .plans
            .shape()
            .is_some_and(|shape| shape.may_omit_final_state);
        return Some(match operation.request.kind {
            OperationKind::Savepoint { .. } if may_lack_state => OperationStep::Fail(
                "the job has read all its input, and its last checkpoint has no state; set 'table.exec.state.keep-after-end' \
                 to keep that state"
                    .to_owned(),
            ),
            _ => OperationStep::Pin(last.id),
        });
    }
    let is_given_up = operation.is_stop() && ctx.shared.tracker.stop_so_far() == Some(StopProgress::GivenUp);
    if triggers.failures_of(operation) >= TRIES || is_given_up {
        return Some(OperationStep::Fail(triggers.reason.clone()));
    }
    if !is_blocked(ctx) || job.blocked.fallback().is_some() {
        return None;
    }
    Some(match (job.latest_restorable(), operation.after_savepoint()) {
        (Some(newest), Some(_)) if !is_drain(operation) => OperationStep::Pin(newest.id),
        _ => OperationStep::Fail(
            "the job is blocked and takes no checkpoints; `holdfast job` shows why".to_owned(),
        ),
    })
}

/// The tasks of a job that stops have ended, and its sinks have done what they can. The stop completes once its savepoint is
/// copied.
pub(crate) fn end_stop(ctx: &mut Ctx<'_>, stop: &Operation, last_reports: Bytes) {
    let outcome = ctx.shared.operations.outcomes.get(&stop.request.id);
    if ctx.job.blocked.fallback().is_some() || ctx.job.latest_restorable().is_none_or(|c| !c.is_committed()) {
        let reason = "the sinks have not committed its checkpoint; the leader's log has their errors";
        advance(ctx, stop, OperationStep::Fail(reason.to_owned()));
    } else if matches!(outcome, Some(OperationOutcome::Done)) {
        advance(ctx, stop, OperationStep::Complete { last_reports });
    }
}
