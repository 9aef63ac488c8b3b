//! Failures and corrupt checkpoints. Any part may report them, and they are proposed to the log once no other proposal is
//! pending.

use super::checkpoint::abort_in_flight;
use super::dry_runs::with_blocking;
use super::memory::MemoryStops;
use super::moves::task_failed;
use super::operations::revert_update;
use super::phase::JobPhase;
use super::stale_tasks::cancel_attempt;
use super::view::last_reports;
use super::{Ctx, Flow, JobEvent, JobPart, PartWatch, Purpose, assignment};
use crate::leader::input::LogLevel;
use crate::leader::restart::RestartDecision;
use holdfast_common::limits::CANCEL_WAIT;
use holdfast_common::loss::LossId;
use holdfast_common::markers::NOT_RESTORABLE;
use holdfast_common::{CheckpointId, features};
use holdfast_machine::command::{Command, FailureCause};
use holdfast_machine::state::{Job, JobFailure};
use prost::bytes::Bytes;

/// The limit of a failure's message. The log keeps more, so it compares the very text that the leader has compared.
const MESSAGE_BYTES_MAX: usize = 8 << 10;

/// Why an attempt ends, and so how the job goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DetectedCause {
    /// An error that may pass. The restart strategy counts it.
    Transient,
    /// The same input fails in the same way. The restart strategy counts it.
    Permanent,
    /// A permanent error has recurred, and blocks the job until its next dry run.
    Recurring { delay_ms: u64 },
    /// A loss that no user has accepted. It blocks the job under every restart strategy.
    Loss(LossId),
    /// A dry run has got past the permanent error.
    Resolved,
    /// No restart can help.
    Terminal,
    /// The job is not at fault.
    Exempt { delay_ms: u64 },
    /// The job leaves a worker, and nothing has failed.
    Moved,
    /// A worker is lost. `was_full`: it was at its memory limit, and this job is the likely cause.
    WorkerDied { was_full: bool },
    /// A worker is lost that was stopped, or went while no task of the attempt ran, or while there was no leader.
    WorkerLeft { was_full: bool },
    /// A worker has stopped the attempt for lack of memory. Without `delay_ms`, the restart strategy counts it.
    OutOfMemory { slot_bytes: u64, delay_ms: Option<u64> },
}

impl DetectedCause {
    pub(super) fn is_worker_lost(self) -> bool {
        matches!(self, Self::WorkerDied { .. } | Self::WorkerLeft { .. })
    }

    /// The cause in the log, and the restart delay if the restart strategy does not apply.
    fn consequences(self) -> (FailureCause, Option<u64>) {
        match self {
            Self::Transient | Self::Terminal => (FailureCause::Other, None),
            Self::Permanent => (FailureCause::Permanent, None),
            Self::Recurring { delay_ms } => (FailureCause::Permanent, Some(delay_ms)),
            Self::Loss(id) => (FailureCause::Loss(id), Some(0)),
            Self::Resolved => (FailureCause::Resolved, Some(0)),
            Self::Exempt { delay_ms } => (FailureCause::Other, Some(delay_ms)),
            Self::Moved | Self::WorkerLeft { .. } => (FailureCause::Other, Some(0)),
            Self::WorkerDied { was_full } => (FailureCause::WorkerDied { was_full }, None),
            Self::OutOfMemory { slot_bytes, delay_ms } => {
                (FailureCause::OutOfMemory { slot_bytes }, delay_ms)
            }
        }
    }
}

/// A failure that is to be recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DetectedFailure {
    pub(super) task: String,
    pub(super) worker: String,
    pub(super) message: String,
    pub(super) cause: DetectedCause,
    /// When it may be recorded: a task's failure is often the first sign of a lost worker, which is the better reason.
    pub(super) not_before_ms: u64,
}

impl DetectedFailure {
    pub(super) fn of(cause: DetectedCause, message: impl Into<String>) -> Self {
        Self {
            task: String::new(),
            worker: String::new(),
            message: message.into(),
            cause,
            not_before_ms: 0,
        }
    }

    /// A failure that the restart strategy counts.
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self::of(DetectedCause::Transient, message)
    }

    /// A failure that is not the job's fault, so that the job restarts at once.
    pub(super) fn exempt(message: impl Into<String>) -> Self {
        Self::of(DetectedCause::Exempt { delay_ms: 0 }, message)
    }

    /// The failure as a loss, if its message names one that the job has not accepted, or one that has recurred.
    pub(super) fn with_loss(mut self, job: &Job, feature_level: u32) -> Self {
        let loss =
            LossId::named_in(&self.message).filter(|id| id.may_recur() || !job.accepted_losses.contains(id));
        match loss.filter(|_| matches!(self.cause, DetectedCause::Transient | DetectedCause::Permanent)) {
            Some(id) if feature_level >= features::LOSSES => self.cause = DetectedCause::Loss(id),
            Some(_) => self.cause = DetectedCause::Permanent,
            None => {}
        }
        self
    }

    /// Names the worker on which the failure has occurred.
    pub(super) fn on(mut self, worker: impl Into<String>) -> Self {
        self.worker = worker.into();
        self
    }
}

/// What has gone wrong and is not in the log yet.
#[derive(Debug, Default)]
pub(super) struct PendingFailures {
    failure: Option<DetectedFailure>,
    /// A checkpoint that cannot be restored, and why.
    corruption: Option<(CheckpointId, String)>,
    /// Of the last failure that this leader has recorded; see [`is_accident`].
    was_accident: bool,
}

impl PendingFailures {
    /// The first reason counts, but a lost worker or a permanent error explains the failure of the tasks around it. A loss
    /// outranks them, because the next attempt may not meet it again.
    pub(super) fn report(&mut self, detected: DetectedFailure) {
        use DetectedCause::{Exempt, Loss, Moved, Permanent, Terminal, Transient};
        let is_better = detected.cause.is_worker_lost() || detected.cause == Permanent;
        let explains = |known: &DetectedFailure| match (known.cause, detected.cause) {
            (Loss(_) | Terminal, _) => false,
            (_, Loss(_)) => true,
            (known, _) => is_better && matches!(known, Transient | Exempt { .. } | Moved),
        };
        if self.failure.as_ref().is_none_or(explains) {
            self.failure = Some(detected);
        }
    }

    /// A checkpoint cannot be restored or committed. Returns the failure that follows from that.
    pub(super) fn report_corruption(&mut self, checkpoint: CheckpointId, reason: &str) -> DetectedFailure {
        self.corruption.get_or_insert((checkpoint, reason.to_owned()));
        DetectedFailure::exempt(format!("checkpoint {checkpoint} is damaged: {reason}"))
    }

    pub(super) fn has_failure(&self) -> bool {
        self.failure.is_some()
    }

    pub(super) fn was_accident(&self) -> bool {
        self.was_accident
    }

    pub(super) fn has_corruption(&self) -> bool {
        self.corruption.is_some()
    }

    pub(super) fn take_corruption(&mut self) -> Option<(CheckpointId, String)> {
        self.corruption.take()
    }

    /// Drops the failure if a restart could help, because the job needs no more attempts.
    pub(super) fn keep_only_terminal(&mut self) {
        self.failure
            .take_if(|detected| detected.cause != DetectedCause::Terminal);
    }

    pub(super) fn clear_failure(&mut self) {
        self.failure = None;
    }
}

pub(super) struct CorruptionRecorder;

impl JobPart for CorruptionRecorder {
    fn decide(&mut self, ctx: &mut Ctx<'_>) -> Flow {
        // A proposed checkpoint is decided first: the attempt that replaces this one must know whether to restore it.
        let is_undecided = ctx.shared.tracker.is_undecided();
        let Some((checkpoint, reason)) = ctx.shared.failures.corruption.take_if(|_| !is_undecided) else {
            return Flow::stop_if(ctx.shared.failures.has_corruption());
        };
        ctx.log(
            LogLevel::Error,
            format!("checkpoint {checkpoint} {NOT_RESTORABLE}: {reason}"),
        );
        let command = Command::CheckpointDamaged {
            epoch: ctx.epoch,
            job: ctx.job.id,
            checkpoint,
            reason,
        };
        ctx.propose(Purpose::Corruption, command);
        Flow::Stop
    }

    fn watch(&self, ctx: &Ctx<'_>) -> PartWatch {
        PartWatch::default().polled_if(ctx.shared.failures.has_corruption())
    }
}

/// Records a failure, with the time of the restart.
#[derive(Debug, Default)]
pub(super) struct FailureRecorder {
    memory_stops: MemoryStops,
}

impl JobPart for FailureRecorder {
    fn decide(&mut self, ctx: &mut Ctx<'_>) -> Flow {
        let is_undecided = ctx.shared.tracker.is_undecided();
        let is_due =
            |detected: &mut DetectedFailure| ctx.now.mono_ms >= detected.not_before_ms && !is_undecided;
        let Some(mut detected) = ctx.shared.failures.failure.take_if(is_due) else {
            return Flow::stop_if(ctx.shared.failures.has_failure());
        };
        let length = detected.message.floor_char_boundary(MESSAGE_BYTES_MAX);
        detected.message.truncate(length);
        // The silence of a suspect that returns is a delay, which lengthens its timeout.
        for slot in assignment(ctx.job)
            .iter()
            .filter(|_| detected.cause != DetectedCause::Moved)
        {
            ctx.registry.attempt_failed(slot.incarnation, ctx.now.mono_ms);
        }
        // A permanent error, such as a bad record, is the same on every worker.
        if detected.cause == DetectedCause::Transient && !detected.task.is_empty() {
            task_failed(ctx, &detected.worker);
        }
        let detected = with_blocking(ctx, detected);
        let detected = self.memory_stops.explain(ctx, detected);
        ctx.shared.failures.was_accident = is_accident(ctx, &detected);
        if !revert_update(ctx, &detected) {
            propose_failed(ctx, detected);
        }
        Flow::Stop
    }

    fn on_event(&mut self, ctx: &mut Ctx<'_>, event: &JobEvent) {
        match event {
            JobEvent::Answered(Purpose::AttemptFailed, _) => end_attempt(ctx),
            // Failures that were reported while the proposal was pending are the same failure, seen by other tasks.
            JobEvent::AttemptEnded | JobEvent::Entered(JobPhase::Stopping) => {
                ctx.shared.failures.clear_failure()
            }
            JobEvent::Entered(phase) if phase.is_ending() => ctx.shared.failures = PendingFailures::default(),
            _ => {}
        }
    }

    fn watch(&self, ctx: &Ctx<'_>) -> PartWatch {
        let failure = ctx.shared.failures.failure.as_ref();
        PartWatch::until(failure.map(|detected| detected.not_before_ms)).polled_if(failure.is_some())
    }
}

/// The log has recorded the attempt's end: what is left of it is stopped, and the job waits for the next one.
pub(super) fn end_attempt(ctx: &mut Ctx<'_>) {
    abort_in_flight(ctx);
    cancel_attempt(ctx, CANCEL_WAIT);
    ctx.emit(JobEvent::AttemptEnded);
    ctx.enter(JobPhase::Waiting);
}

fn propose_failed(ctx: &mut Ctx<'_>, detected: DetectedFailure) {
    let (job, now_ms) = (ctx.job, ctx.now.wall_ms);
    let strategy = &ctx.shared.settings.restart;
    let earlier: Vec<u64> = job.failure_times_ms.iter().copied().collect();
    let failures = job.failures_evicted + earlier.len() as u64 + 1;
    let resets_failure_count = strategy.resets_failure_count(&earlier, now_ms);
    let (cause, exempt_delay_ms) = detected.cause.consequences();
    let is_move = detected.cause == DetectedCause::Moved;
    let decision = match exempt_delay_ms {
        Some(delay_ms) => RestartDecision::RestartAt(now_ms.saturating_add(delay_ms)),
        None => strategy.decide(&earlier, failures, now_ms, ctx.now.bits),
    };
    let latest_ms = match makes_progress(ctx, &detected) {
        true => now_ms.saturating_add(strategy.first_delay_ms()),
        false => u64::MAX,
    };
    let is_still_blocked = job
        .blocked
        .permanent_error()
        .is_some_and(|known| known.message == detected.message);
    let (terminal, restart_at_ms, message) = match decision {
        _ if detected.cause == DetectedCause::Terminal => (true, 0, detected.message),
        RestartDecision::RestartAt(at_ms) => (false, at_ms.min(latest_ms), detected.message),
        RestartDecision::GiveUp(why) => (true, 0, format!("{} (no restart: {why})", detected.message)),
    };
    let number = job.attempt.as_ref().map_or(0, |attempt| attempt.number);
    let level = match terminal {
        true => LogLevel::Error,
        false if is_still_blocked => LogLevel::Debug,
        false if is_move => LogLevel::Info,
        false => LogLevel::Warn,
    };
    let DetectedFailure { task, worker, .. } = detected;
    let text = match is_move {
        true => format!("attempt {number} ends: {message}"),
        false => format!("attempt {number} failed: {message}; task '{task}', worker '{worker}'"),
    };
    ctx.log(level, text);
    let command = Command::AttemptFailed {
        epoch: ctx.epoch,
        job: job.id,
        attempt: job.attempt.as_ref().map(|a| a.id),
        failure: JobFailure {
            at_ms: now_ms,
            attempt_number: number,
            task,
            worker,
            message,
        },
        terminal,
        is_exempt: exempt_delay_ms.is_some(),
        cause,
        resets_failure_count,
        restart_at_ms,
        last_reports: if terminal { last_reports(ctx) } else { Bytes::new() },
    };
    ctx.propose(Purpose::AttemptFailed, command);
}

/// A worker went although the attempt had completed a checkpoint: the job makes progress, so the delay need not grow as
/// if it ran in circles. An attempt that dies with its worker before its first checkpoint may be what kills workers.
fn makes_progress(ctx: &Ctx<'_>, detected: &DetectedFailure) -> bool {
    let Some(attempt) = &ctx.job.attempt else {
        return false;
    };
    let progressed = ctx.job.checkpoints.values().any(|c| c.attempt == attempt.id);
    progressed && (detected.cause.is_worker_lost() || ctx.has_silent_worker())
}

/// Whether a worker has gone, or a job fails that had completed a periodic checkpoint in this attempt. Only then does the next
/// attempt get early checkpoints. They count as progress, and would hide a job that fails or stalls soon after each start.
fn is_accident(ctx: &Ctx<'_>, detected: &DetectedFailure) -> bool {
    let Some(attempt) = &ctx.job.attempt else {
        return false;
    };
    // The interval passes on another clock than the stamps, which can differ a little.
    let periodic_ms = attempt
        .started_ms
        .saturating_add(ctx.shared.settings.tracker.interval_ms / 10 * 9);
    let has_worked = ctx
        .job
        .latest_restorable()
        .is_some_and(|c| c.triggered_ms >= periodic_ms);
    detected.cause.is_worker_lost()
        || ctx.has_silent_worker()
        || (has_worked && detected.cause != DetectedCause::Moved)
}
