//! A job with the default restart strategy enters a *standstill* at a permanent error, instead of repeating its output in a
//! restart loop.
//!
//! The log records the standstill after the same permanent error has occurred twice ([`Job::standstill`]). From then on the
//! job's attempts are *dry runs*: they restore the checkpoint and process input, but write to no sink and take no checkpoint.
//! A dry run that gets past the error ends the standstill. Dry runs cannot detect a sink's errors, so from the second attempt
//! on a sink blocks on a rejected row and retries it. docs/internals/adr/0011 has the reasons.

use super::failures::DetectedFailure;
use super::{Ctx, JobSupervisor, workers_of};
use holdfast_common::backoff::Backoff;
use holdfast_common::features::STANDSTILL;
use holdfast_machine::command::FailureCause;
use holdfast_machine::state::{Attempt, Job};

/// The least pause between dry runs: this is how soon a job notices that the cause is gone.
const PAUSE_MIN_MS: u64 = 5_000;
/// The longest pause.
const PAUSE_MAX_MS: u64 = 600_000;
/// The pause is this many times the time that a dry run takes, which includes restoring the job's state.
const PAUSE_FACTOR: u64 = 5;
/// A dry run has got past the error after twice the time that the error took to appear, and this much more.
const MARGIN_MS: u64 = 2_000;

/// What one leader has measured about a job's permanent errors.
#[derive(Debug, Default)]
pub(super) struct DryRuns {
    /// When the current attempt's tasks were started, or adopted.
    running_since_ms: Option<u64>,
    /// For how long the last attempt with a permanent error had run.
    failed_after_ms: Option<u64>,
    /// Dry runs that have passed since the last checkpoint. If the error came back, they were too short.
    passed: u32,
}

impl DryRuns {
    /// The current attempt's tasks run.
    pub(super) fn started(&mut self, now_ms: u64) {
        self.running_since_ms = Some(now_ms);
    }

    /// The job has made progress.
    pub(super) fn checkpoint_completed(&mut self) {
        self.passed = 0;
    }

    /// When the current dry run counts as passed. Without a measurement the checkpoint interval is used, because the input
    /// since the last checkpoint is replayed at least as fast as it arrived.
    pub(super) fn passes_at_ms(&self, checkpoint_interval_ms: u64) -> Option<u64> {
        let error_ms = self.failed_after_ms.unwrap_or(checkpoint_interval_ms);
        let duration_ms = error_ms.saturating_mul(2).saturating_add(MARGIN_MS);
        let duration_ms =
            Backoff::from_millis(duration_ms, duration_ms.saturating_mul(1024)).delay_ms(self.passed);
        Some(self.running_since_ms?.saturating_add(duration_ms))
    }
}

impl JobSupervisor {
    /// Whether the sinks of an attempt hold a rejected row. The first attempt fails on it, which records the exception.
    /// So does a new script, which makes the job return to the old one.
    pub(super) fn retry_rejected_rows(&self, job: &Job, attempt: &Attempt) -> bool {
        self.settings.has_default_restarts && attempt.number > 1 && job.unconfirmed_update().is_none()
    }

    /// Whether a sink of the attempt holds a rejected row. No barrier passes it, so checkpoints wait.
    pub(super) fn is_blocked_on_row(&self, ctx: &Ctx<'_>, attempt: &Attempt) -> bool {
        let workers = workers_of(&attempt.assignment).into_iter();
        let reports = workers.filter_map(|worker| ctx.registry.report(worker, self.job, attempt.id));
        reports
            .flat_map(|report| report.tasks.values())
            .any(|task| task.blocked_row.is_some())
    }

    /// Ends a dry run that has got past the error, or to the end of the input.
    pub(super) fn drive_dry_run(&mut self, ctx: &mut Ctx<'_>, job: &Job, all_finished: bool) {
        let passes_at_ms = self.dry_runs.passes_at_ms(self.settings.tracker.interval_ms);
        if !all_finished && passes_at_ms.is_none_or(|at_ms| ctx.now.mono_ms < at_ms) {
            return;
        }
        self.dry_runs.passed += 1;
        self.fail(DetectedFailure {
            message: "the permanent error is resolved; the job resumes from its last checkpoint".to_owned(),
            cause: FailureCause::Resolved,
            immediate: true,
            ..DetectedFailure::default()
        });
        self.propose_pending_failures(ctx, job);
    }

    /// Applies the rules of a standstill to a failure that is about to be recorded.
    pub(super) fn with_standstill(
        &mut self,
        ctx: &Ctx<'_>,
        job: &Job,
        detected: DetectedFailure,
    ) -> DetectedFailure {
        let running_since_ms = self.dry_runs.running_since_ms.take();
        if !self.settings.has_default_restarts || ctx.state.feature_level < STANDSTILL {
            return DetectedFailure {
                cause: FailureCause::Other,
                ..detected
            };
        }
        if detected.cause != FailureCause::Permanent {
            return detected;
        }
        self.dry_runs.failed_after_ms =
            running_since_ms.map(|since_ms| ctx.now.mono_ms.saturating_sub(since_ms));
        if !job.has_failed_with(&detected.message) || job.unconfirmed_update().is_some() {
            return detected;
        }
        let started_ms = job
            .attempt
            .as_ref()
            .map_or(ctx.now.wall_ms, |attempt| attempt.started_ms);
        let cost_ms = match job.standstill {
            Some(_) => ctx.now.wall_ms.saturating_sub(started_ms),
            None => 0,
        };
        DetectedFailure {
            immediate: true,
            restart_after_ms: cost_ms
                .saturating_mul(PAUSE_FACTOR)
                .clamp(PAUSE_MIN_MS, PAUSE_MAX_MS),
            ..detected
        }
    }
}
