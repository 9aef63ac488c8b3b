//! A job's checkpoints: executes the tracker's steps, and keeps the tracker and the workers consistent with the log.

use super::failures::DetectedFailure;
use super::manifest::{propose_complete, write_manifest};
use super::phase::JobPhase;
use super::{Ctx, Flow, JobEvent, JobPart, PartWatch, Purpose};
use crate::leader::error::ManifestWriteError;
use crate::leader::independent::rewrite_before;
use crate::leader::input::{FromWorker, LogLevel};
use crate::leader::tracker::{CheckpointPhase, Decided, InFlight, TrackerStep};
use holdfast_common::limits::CHECKPOINT_ID_BLOCK;
use holdfast_common::{CheckpointId, Incarnation};
use holdfast_machine::command::{Command, Response};
use holdfast_machine::operations::{Operation, OperationKind};
use holdfast_machine::state::{Attempt, Checkpoint, Job, JobStatus};
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::{AbortCheckpoint, CheckpointComplete, Trigger};
use std::collections::BTreeSet;

/// A source that waits for the job's first checkpoint usually knows its start position by this time.
const INITIAL_CHECKPOINT_AFTER_MS: u64 = 500;
/// Paths of missing objects in one trigger. With more missing, everything is written again.
const MISSING_MAX: usize = 1_000;

/// Ends the checkpoint in flight once the log has its commit, in whatever phase the job is.
pub(super) struct CommittedCheckpoints;

impl JobPart for CommittedCheckpoints {
    fn maintain(&mut self, ctx: &mut Ctx<'_>) {
        if let Some(id) = ctx.shared.tracker.in_flight().map(|c| c.id)
            && ctx.job.checkpoints.get(&id).is_none_or(|c| c.is_committed())
        {
            let steps = ctx.shared.tracker.committed(ctx.now.mono_ms, id);
            apply_steps(ctx, steps);
        }
    }

    fn watch(&self, _: &Ctx<'_>) -> PartWatch {
        PartWatch::default()
    }
}

/// Triggers the checkpoints of a running attempt, and follows each until the log has decided on it.
pub(super) struct Checkpointing;

impl JobPart for Checkpointing {
    fn decide(&mut self, ctx: &mut Ctx<'_>) -> Flow {
        let Some(attempt) = ctx.running_attempt() else {
            return Flow::Continue;
        };
        let (now, all_finished) = (ctx.now, ctx.shared.tasks.are_finished());
        let tolerable = ctx.shared.settings.tolerable;
        let tracker = &mut ctx.shared.tracker;
        let failures = tracker.consecutive_failures();
        if failures > tolerable {
            ctx.fail(DetectedFailure::new(format!(
                "{failures} checkpoints in a row have failed; execution.checkpointing.tolerable-failed-checkpoints is {tolerable}"
            )));
            return Flow::Stop;
        }
        let Some(shape) = ctx.shared.plans.shape() else {
            return Flow::Continue;
        };
        if shape.needs_initial_checkpoint
            && ctx.job.latest_restorable().is_none()
            && tracker.in_flight().is_none()
        {
            tracker.request_at(now.mono_ms.saturating_add(INITIAL_CHECKPOINT_AFTER_MS));
        }
        let tasks = match tracker.is_due(now.mono_ms, all_finished) {
            true => shape.tasks(),
            false => BTreeSet::new(),
        };
        let steps = tracker.tick(now.mono_ms, now.wall_ms, attempt.id, &tasks, all_finished);
        apply_steps(ctx, steps);
        Flow::Continue
    }

    fn on_event(&mut self, ctx: &mut Ctx<'_>, event: &JobEvent) {
        let now_ms = ctx.now.mono_ms;
        let tracker = &mut ctx.shared.tracker;
        match event {
            JobEvent::Message(_, message) => on_message(ctx, message),
            JobEvent::Attached(worker) => repeat_checkpoint(ctx, *worker),
            JobEvent::Entered(JobPhase::Running) if ctx.shared.failures.was_accident() => {
                if let Some(replay_ms) = replay_ms(ctx.job) {
                    tracker.begin_replay(now_ms, replay_ms);
                }
            }
            JobEvent::ManifestWritten(id, result) => {
                let in_flight = tracker.in_flight().filter(|c| c.id == *id);
                if in_flight.is_some_and(|c| c.is_too_late_to_commit(now_ms)) {
                    return fail_with_attempt(ctx, ManifestWriteError::CommitDeadlinePassed);
                }
                let steps = tracker.written(now_ms, *id, result.clone().map_err(Into::into));
                apply_steps(ctx, steps);
            }
            JobEvent::Answered(Purpose::Reserve, Response::Checkpoints(first)) => tracker.reserved(*first),
            JobEvent::Answered(Purpose::Reserve, _) => tracker.not_reserved(),
            JobEvent::Answered(Purpose::Complete(id), response) => completion_decided(ctx, *id, response),
            _ => {}
        }
    }

    fn watch(&self, ctx: &Ctx<'_>) -> PartWatch {
        let (tracker, tasks) = (&ctx.shared.tracker, &ctx.shared.tasks);
        let is_blocked = tasks.is_blocked_on_row() || ctx.job.blocked.needs_dry_run();
        let deadline_ms = tracker.next_deadline(tasks.are_finished());
        PartWatch::until(deadline_ms.filter(|_| ctx.shared.is_running() && !is_blocked))
    }
}

fn on_message(ctx: &mut Ctx<'_>, message: &FromWorker) {
    let tracker = &mut ctx.shared.tracker;
    let steps = match message {
        FromWorker::Ack {
            attempt,
            checkpoint,
            task,
            ack,
            ..
        } => tracker.ack(*attempt, *checkpoint, *task, ack.clone()),
        FromWorker::Declined {
            attempt,
            checkpoint,
            task,
            reason,
            busy,
            ..
        } => {
            let reason = format!("{}: {reason}", ctx.shared.plans.task_name(*task));
            tracker.declined(ctx.now.mono_ms, *attempt, *checkpoint, *task, reason, *busy)
        }
        _ => return,
    };
    apply_steps(ctx, steps);
}

/// Begins the checkpoints of an attempt that has been started or adopted. An adopted one keeps its schedule.
pub(super) fn restart_checkpoints(ctx: &mut Ctx<'_>) {
    let (now, interval_ms) = (ctx.now, ctx.shared.settings.tracker.interval_ms);
    let waited_ms = ctx.running_attempt().map_or(0, |attempt| {
        let since_ms = newest_of(ctx.job, attempt).map_or(attempt.started_ms, |c| c.triggered_ms);
        now.wall_ms.saturating_sub(since_ms)
    });
    let mut turn_ms = || {
        ctx.pacer
            .delay_ms(now.mono_ms, interval_ms, ctx.slots.jobs_with_slots())
    };
    let wait_ms = match waited_ms {
        0 => interval_ms.saturating_add(turn_ms()),
        _ if waited_ms >= interval_ms => turn_ms(),
        _ => interval_ms - waited_ms,
    };
    let tracker = &mut ctx.shared.tracker;
    tracker.restart(now.mono_ms);
    tracker.schedule_at(now.mono_ms.saturating_add(wait_ms));
    if let Some(newest) = ctx.job.latest_restorable() {
        tracker.pause_after(now.mono_ms, now.wall_ms.saturating_sub(newest.completed_ms));
    }
}

/// How much input the attempt that starts now reads again. `None` if it follows no failure, or must prove itself before its first
/// checkpoint: that would confirm an update, or save the state for which memory was short.
fn replay_ms(job: &Job) -> Option<u64> {
    let attempt = job
        .attempt
        .as_ref()
        .filter(|_| job.status != JobStatus::Running)?;
    let failure = job.exceptions.back()?;
    let is_on_trial = job.unconfirmed_update().is_some() || job.blocked.fails_tasks();
    let saved_ms = job
        .latest_restorable()
        .map_or(job.submitted_ms, |c| c.triggered_ms);
    let follows_failure = failure.attempt_number.saturating_add(1) == attempt.number;
    (follows_failure && !is_on_trial).then(|| failure.at_ms.saturating_sub(saved_ms))
}

/// Aborts the checkpoint in flight because its attempt ends, unless it is proposed already.
pub(super) fn abort_in_flight(ctx: &mut Ctx<'_>) {
    let step = ctx.shared.tracker.attempt_over();
    apply_steps(ctx, step);
}

fn apply_steps(ctx: &mut Ctx<'_>, steps: impl IntoIterator<Item = TrackerStep>) {
    for step in steps {
        apply_step(ctx, step);
    }
}

fn apply_step(ctx: &mut Ctx<'_>, step: TrackerStep) {
    let job = ctx.job;
    match step {
        TrackerStep::Reserve => {
            let command = Command::ReserveCheckpoints {
                epoch: ctx.epoch,
                job: job.id,
                count: CHECKPOINT_ID_BLOCK,
            };
            ctx.propose(Purpose::Reserve, command);
        }
        TrackerStep::Trigger { .. } => {
            // A savepoint or an update could take the checkpoint's state.
            let is_unwanted = !job.operations.iter().any(Operation::is_open);
            if is_unwanted
                && ctx
                    .shared
                    .plans
                    .shape()
                    .is_some_and(|shape| shape.may_omit_final_state)
            {
                ctx.shared.tracker.omit_final_state();
            }
            if let Some(c) = ctx.shared.tracker.in_flight() {
                ctx.shared.operations.checkpoint_triggered(job, c);
                ctx.broadcast(trigger_body(ctx, c));
            }
        }
        TrackerStep::Write => {
            if let Err(error) = write_manifest(ctx) {
                fail_with_attempt(ctx, error);
            }
        }
        TrackerStep::Propose(sha256) => propose_complete(ctx, sha256),
        TrackerStep::Fail {
            checkpoint,
            triggered_ms,
            reason,
        } => {
            ctx.log(
                LogLevel::Warn,
                format!("checkpoint {checkpoint} failed: {reason}"),
            );
            ctx.broadcast(abort_body(ctx, checkpoint, &reason));
            ctx.shared.operations.checkpoint_failed(job, checkpoint, &reason);
            ctx.emit(JobEvent::OrphansPossible);
            propose_failed(ctx, checkpoint, triggered_ms, reason);
        }
        TrackerStep::NotifyComplete { checkpoint } => {
            ctx.log(LogLevel::Debug, format!("checkpoint {checkpoint} is committed"));
            ctx.broadcast(complete_body(ctx, checkpoint));
        }
    }
}

pub(super) fn propose_failed(ctx: &mut Ctx<'_>, checkpoint: CheckpointId, triggered_ms: u64, reason: String) {
    let command = Command::CheckpointFailed {
        epoch: ctx.epoch,
        job: ctx.job.id,
        checkpoint,
        triggered_ms,
        reason,
    };
    ctx.propose(Purpose::CheckpointFailed, command);
}

/// The checkpoint fails because of its committables, which every later checkpoint of the attempt would list too. So the
/// attempt fails as well, and the next one writes those rows again.
fn fail_with_attempt(ctx: &mut Ctx<'_>, error: ManifestWriteError) {
    let Some(id) = ctx.shared.tracker.in_flight().map(|c| c.id) else {
        return;
    };
    let message = format!("checkpoint {id} cannot be taken: {error}");
    let steps = ctx.shared.tracker.written(ctx.now.mono_ms, id, Err(error));
    apply_steps(ctx, steps);
    ctx.fail(DetectedFailure::new(message));
}

/// The state, not the response, shows whether a checkpoint is in the log: a retried proposal may be rejected although its
/// first copy was applied.
fn completion_decided(ctx: &mut Ctx<'_>, id: CheckpointId, response: &Response) {
    let decided = match (ctx.job.checkpoints.get(&id).map(|c| c.is_committed()), response) {
        (Some(committed), _) => {
            ctx.log(LogLevel::Debug, format!("checkpoint {id} is complete"));
            ctx.emit(JobEvent::CheckpointCompleted);
            Decided::Complete { committed }
        }
        (None, Response::Rejected(rejection)) => Decided::Refused(rejection.to_string()),
        (None, _) => Decided::Refused("it was not recorded in the log".to_owned()),
    };
    let steps = ctx.shared.tracker.decided(ctx.now.mono_ms, id, decided);
    apply_steps(ctx, steps);
}

/// The newest checkpoint that an attempt has completed.
pub(super) fn newest_of<'j>(job: &'j Job, attempt: &Attempt) -> Option<&'j Checkpoint> {
    job.checkpoints.values().rev().find(|c| c.attempt == attempt.id)
}

/// Resends the checkpoint messages that a worker may have missed while it was disconnected.
fn repeat_checkpoint(ctx: &mut Ctx<'_>, worker: Incarnation) {
    let seen = ctx.report(worker).map(|report| report.checkpoint_seen);
    let Some((attempt, seen)) = ctx.running_attempt().zip(seen) else {
        return;
    };
    let newest = newest_of(ctx.job, attempt);
    if let Some(c) = newest.filter(|c| c.is_committed()) {
        ctx.send(worker, complete_body(ctx, c.id));
    }
    let tracker = &ctx.shared.tracker;
    let Some(c) = tracker
        .in_flight()
        .filter(|c| c.phase != CheckpointPhase::Committing)
    else {
        let known = newest.map(|c| c.id).max(attempt.restored).unwrap_or_default();
        // The worker may have missed the trigger and still wait for barriers, because its peers have sent theirs.
        let undecided = Some(seen).max(tracker.last_failed()).unwrap_or_default();
        if undecided > known {
            let reason = "it was aborted while the worker was disconnected";
            ctx.send(worker, abort_body(ctx, undecided, reason));
        }
        return;
    };
    if c.phase == CheckpointPhase::Triggered && seen < c.id {
        ctx.send(worker, trigger_body(ctx, c));
    }
}

/// A trigger also names the objects that the checkpoint must not reference again.
fn trigger_body(ctx: &Ctx<'_>, c: &InFlight) -> Body {
    let missing = ctx.shared.audit.missing();
    let operation = ctx.shared.operations.served_by(ctx.job, c.id);
    let is_full = operation.is_some_and(|o| o.request.kind == OperationKind::Checkpoint { is_full: true });
    let (rewrite_before, missing_objects) = if is_full || missing.len() > MISSING_MAX {
        (ctx.job.checkpoint_stats.newest_completed.0 + 1, Vec::new())
    } else {
        (rewrite_before(ctx.job).0, missing.to_vec())
    };
    Body::Trigger(Trigger {
        leader_epoch: ctx.epoch.0,
        job_id: ctx.job_id(),
        attempt: c.attempt.0,
        checkpoint: c.id.0,
        r#final: c.is_final,
        omits_state: c.omits_state,
        pause_sources: c.pauses_sources,
        rewrite_before,
        missing_objects,
    })
}

pub(super) fn abort_body(ctx: &Ctx<'_>, checkpoint: CheckpointId, reason: &str) -> Body {
    Body::AbortCheckpoint(AbortCheckpoint {
        leader_epoch: ctx.epoch.0,
        job_id: ctx.job_id(),
        attempt: ctx.job.attempt.as_ref().map_or(0, |a| a.id.0),
        checkpoint: checkpoint.0,
        reason: reason.to_owned(),
    })
}

pub(super) fn complete_body(ctx: &Ctx<'_>, checkpoint: CheckpointId) -> Body {
    Body::CheckpointComplete(CheckpointComplete {
        leader_epoch: ctx.epoch.0,
        job_id: ctx.job_id(),
        attempt: ctx.job.attempt.as_ref().map_or(0, |a| a.id.0),
        checkpoint: checkpoint.0,
    })
}
