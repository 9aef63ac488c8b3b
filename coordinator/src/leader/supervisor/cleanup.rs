//! Retention and garbage collection for one job: retires old checkpoints, deletes their objects, and sweeps the objects of
//! incomplete checkpoints.
//!
//! As a rule, checkpoints are retired and forgotten within the entry that completes a newer one. What that leaves gets entries
//! of its own.

use super::phase::JobPhase;
use super::{Ctx, JobEvent, JobPart, PartWatch, Purpose, millis};
use crate::leader::cleaner::{to_collect, to_retire};
use crate::leader::input::{EVERYTHING, Effect, FromWorker, LogLevel};
use crate::live::LiveJob;
use holdfast_common::CheckpointId;
use holdfast_common::backoff::Backoff;
use holdfast_common::limits::LATE_SWEEP_AFTER;
use holdfast_machine::command::{CheckpointDetails, Command, Response};
use holdfast_machine::state::{Checkpoint, Job, JobStatus};
use holdfast_storage::StorageError;
use std::collections::BTreeSet;

/// Least time between two searches for orphans of one job: each lists the job's objects.
const SWEEP_PAUSE_MS: u64 = 30_000;
/// The delay before a failed collection is retried.
const COLLECT_BACKOFF: Backoff = Backoff::from_millis(1_000, 60_000);
/// Deleted checkpoints that wait for the next checkpoint's entry. More would look like a backlog of deletions in the log.
const UNFORGOTTEN_MAX: usize = 8;

/// Checkpoints whose objects are deleted, and which the log has yet to forget.
#[derive(Debug, Default)]
pub(super) struct DeletedCheckpoints(BTreeSet<CheckpointId>);

/// What the entry that completes `checkpoint` retires and forgets.
pub(super) fn retention_with(ctx: &Ctx<'_>, checkpoint: &Checkpoint) -> CheckpointDetails {
    let mut retired = Vec::new();
    // Nothing is retired before the newest checkpoint is committed.
    if checkpoint.is_committed() && may_clean_up(ctx) {
        let mut completed = ctx.job.clone();
        completed.checkpoints.insert(checkpoint.id, checkpoint.clone());
        retired = to_retire(&completed, ctx.shared.settings.retention);
    }
    CheckpointDetails {
        retired,
        forgotten: ctx.shared.deleted.0.iter().copied().collect(),
        ..CheckpointDetails::default()
    }
}

/// The collector would not keep what only corrupt checkpoints name, and those may become restorable again.
fn may_clean_up(ctx: &Ctx<'_>) -> bool {
    let shared = &ctx.shared;
    // The last commit goes by the newest checkpoint.
    let awaits_commit = ctx.job.status.is_terminal() && ctx.job.owes_last_commit;
    shared.record.is_current(ctx) && ctx.job.blocked.fallback().is_none() && !awaits_commit
}

/// Whether every checkpoint that the job has ever triggered is complete. Checkpoint numbers would have a gap otherwise.
fn has_no_late_uploads(job: &Job) -> bool {
    let stats = &job.checkpoint_stats;
    job.status == JobStatus::Finished
        && job.attempts == 1
        && stats.failed == 0
        && stats.completed == stats.newest_completed.0
}

/// Keeps retention and collection going.
#[derive(Debug, Default)]
pub(super) struct Cleanup {
    proposing: bool,
    collecting: bool,
    /// [`to_retire`] has found nothing, and the log has not changed the job since.
    is_retention_met: bool,
    /// Manifests on their way to storage: each is an orphan if its checkpoint is given up meanwhile.
    writing: u32,
    /// The current collection deletes orphans below this number.
    sweeping: Option<CheckpointId>,
    sweep_wanted: bool,
    swept_at_ms: Option<u64>,
    /// When the sweep after the job's end finished. Any task that was still writing has ended by the following sweep.
    end_swept_at_ms: Option<u64>,
    /// That following sweep has finished too, so the ended job has no unreferenced objects.
    is_swept_for_good: bool,
    retry_at_ms: u64,
    tries: u32,
}

impl JobPart for Cleanup {
    fn maintain(&mut self, ctx: &mut Ctx<'_>) {
        // Nearly every job has a checkpoint that the previous leader deleted but the log still lists. That can wait.
        if ctx.phase() == JobPhase::Adopting || !self.is_idle() {
            return;
        }
        self.forget_deleted(ctx);
        if self.proposing || ctx.now.mono_ms < self.retry_at_ms || !may_clean_up(ctx) {
            return;
        }
        let job = ctx.job;
        let mut retire = match self.is_retention_met {
            true => Vec::new(),
            false => to_retire(job, ctx.shared.settings.retention),
        };
        self.is_retention_met = retire.is_empty();
        if retire.is_empty() && ctx.shared.is_running() {
            retire = ctx.shared.audit.to_retire(job);
        }
        if !retire.is_empty() {
            self.proposing = true;
            let command = Command::RetireCheckpoints {
                epoch: ctx.epoch,
                job: job.id,
                checkpoints: retire,
            };
            return ctx.propose(Purpose::Cleanup, command);
        }
        let floor = self.sweep_floor(ctx);
        let queried = ctx.state.kept_for_queries(job);
        let Some(work) = to_collect(job, &ctx.shared.deleted.0, &queried, floor).map(Box::new) else {
            return self.record_end(ctx);
        };
        self.collecting = true;
        self.sweeping = floor;
        // A sweep that is requested from now on may come too late for this collection.
        self.sweep_wanted &= floor.is_none();
        ctx.out.push(Effect::Collect { job: job.id, work });
    }

    fn on_event(&mut self, ctx: &mut Ctx<'_>, event: &JobEvent) {
        match event {
            JobEvent::Changed => self.is_retention_met = false,
            JobEvent::Entered(JobPhase::Ended) => self.is_swept_for_good = false,
            JobEvent::OrphansPossible => self.sweep_wanted = true,
            JobEvent::ManifestBegun(..) => self.writing = self.writing.saturating_add(1),
            JobEvent::ManifestWritten(..) => self.writing = self.writing.saturating_sub(1),
            JobEvent::Collected(result) => self.collected(ctx, result),
            // The worker begins no more uploads for the attempt. Those that it had begun may have come after the last
            // sweep listed the objects, and end within the storage's deadline.
            JobEvent::Message(_, FromWorker::Cancelled { .. }) => {
                self.sweep_wanted = true;
                if ctx.phase() == JobPhase::Ended {
                    self.is_swept_for_good = false;
                    self.end_swept_at_ms = None;
                    self.sweeping = None;
                }
            }
            JobEvent::Answered(Purpose::Cleanup, response) => {
                self.proposing = false;
                if matches!(response, Response::Rejected(_)) {
                    self.tries += 1;
                    self.retry_at_ms = ctx.after(COLLECT_BACKOFF.delay_ms(0));
                }
            }
            _ => {}
        }
    }

    fn watch(&self, ctx: &Ctx<'_>) -> PartWatch {
        let deadline_ms = match self.tries {
            0 => self.late_sweep_at_ms(),
            _ => Some(self.retry_at_ms),
        };
        PartWatch::until(deadline_ms.filter(|_| self.is_idle()))
            // The end of a query does not change the queried job.
            .polled_if(self.is_sweep_due() || !ctx.state.kept_for_queries(ctx.job).is_empty())
            .busy_if(!self.is_idle() || self.tries > 0 || self.writing > 0)
            .busy_if(!self.is_swept_for_good || !ctx.shared.deleted.0.is_empty())
            .busy_if(!ctx.job.is_cleaned_up)
    }

    fn describe(&self, live: &mut LiveJob) {
        live.is_sweep_due = self.is_sweep_due();
    }
}

impl Cleanup {
    /// Whether a sweep is requested or under way, so that objects of aborted checkpoints may still be there.
    fn is_sweep_due(&self) -> bool {
        self.sweep_wanted || self.sweeping.is_some()
    }

    fn is_idle(&self) -> bool {
        !self.proposing && !self.collecting
    }

    fn late_sweep_at_ms(&self) -> Option<u64> {
        Some(self.end_swept_at_ms?.saturating_add(millis(LATE_SWEEP_AFTER)))
    }

    /// Keeps the log's record of whether an ended job is cleaned up, by which later leaders leave it alone. It is called when
    /// nothing is to be retired or deleted now.
    fn record_end(&mut self, ctx: &mut Ctx<'_>) {
        let job = ctx.job;
        // The checkpoint of a savepoint is retired once that is copied.
        let is_cleaned_up = self.is_swept_for_good
            && job.operations.iter().all(|operation| !operation.is_open())
            && ctx.state.kept_for_queries(job).is_empty();
        if job.status.is_terminal() && job.is_cleaned_up != is_cleaned_up {
            self.proposing = true;
            let command = Command::SetCleanedUp {
                epoch: ctx.epoch,
                job: job.id,
                is_cleaned_up,
            };
            ctx.propose(Purpose::Cleanup, command);
        }
    }

    /// Proposes to forget the deleted checkpoints, unless the entry of a later checkpoint will.
    fn forget_deleted(&mut self, ctx: &mut Ctx<'_>) {
        let deleted = &mut ctx.shared.deleted.0;
        deleted.retain(|id| ctx.job.checkpoints.contains_key(id));
        let may_wait = !ctx.job.status.is_terminal() && deleted.len() <= UNFORGOTTEN_MAX;
        if deleted.is_empty() || may_wait {
            return;
        }
        let command = Command::ForgetCheckpoints {
            epoch: ctx.epoch,
            job: ctx.job.id,
            checkpoints: std::mem::take(deleted).into_iter().collect(),
        };
        self.proposing = true;
        ctx.propose(Purpose::Cleanup, command);
    }

    /// Below which number orphans may be collected, if it is time.
    fn sweep_floor(&self, ctx: &Ctx<'_>) -> Option<CheckpointId> {
        let (shared, now_ms) = (&ctx.shared, ctx.now.mono_ms);
        if ctx.phase() == JobPhase::Ended {
            let is_quiet = shared.stale_tasks.is_empty() && self.writing == 0 && shared.operations.is_idle();
            let is_due = self.late_sweep_at_ms().is_none_or(|at_ms| now_ms >= at_ms);
            return (!self.is_swept_for_good && is_quiet && is_due).then_some(EVERYTHING);
        }
        let has_paused = |at_ms: u64| now_ms >= at_ms.saturating_add(SWEEP_PAUSE_MS);
        let is_due = self.sweep_wanted && self.swept_at_ms.is_none_or(has_paused);
        shared
            .tracker
            .floor()
            .filter(|_| is_due && ctx.job.attempt.is_some())
    }

    fn collected(&mut self, ctx: &mut Ctx<'_>, result: &Result<BTreeSet<CheckpointId>, StorageError>) {
        self.collecting = false;
        let floor = self.sweeping.take();
        match result {
            Ok(gone) => {
                self.tries = 0;
                self.retry_at_ms = 0;
                ctx.shared.deleted.0.extend(gone);
                if floor.is_some() {
                    self.swept_at_ms = Some(ctx.now.mono_ms);
                }
                // A sweep that began before the job's end may have missed objects, and does not count.
                if floor == Some(EVERYTHING) && ctx.phase() == JobPhase::Ended {
                    self.is_swept_for_good = self.end_swept_at_ms.is_some() || has_no_late_uploads(ctx.job);
                    self.end_swept_at_ms = (!self.is_swept_for_good).then_some(ctx.now.mono_ms);
                }
            }
            Err(reason) => {
                self.sweep_wanted |= floor.is_some();
                let wait = COLLECT_BACKOFF.delay_ms(self.tries);
                self.tries += 1;
                self.retry_at_ms = ctx.after(wait);
                let text = format!(
                    "failed to delete objects of retired checkpoints; retrying in {wait} ms: {reason}"
                );
                ctx.log(LogLevel::Warn, text);
            }
        }
    }
}
