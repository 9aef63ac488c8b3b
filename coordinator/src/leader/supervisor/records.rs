//! Keeps a job's record in snapshot storage up to date, for `holdfast recover` (docs/internals/adr/0025).
//!
//! Recovery takes the newest manifest of the recorded attempt. Four things therefore come after the record:
//!
//! | what | or else recovery would take |
//! |---|---|
//! | a manifest | the checkpoint of one script for another's |
//! | deleting objects | a job that has ended for one that has lost its checkpoints |
//! | the savepoint of a stop | a stopped job for one that runs |
//! | sinks discarding output, if a manifest may be newer than what they go back to | a checkpoint whose output is gone |
//!
//! Usually no manifest is newer, so a restart waits neither for the record nor for the storage.

use super::failures::DetectedFailure;
use super::{Ctx, JobPhase, JobSupervisor};
use crate::leader::commit::CommitTarget;
use crate::leader::input::{Effect, LogLevel};
use holdfast_common::CheckpointId;
use holdfast_common::backoff::Backoff;
use holdfast_common::features::JOB_RECORDS;
use holdfast_machine::recovery::{JobRecord, RecordKey};
use holdfast_machine::state::Job;
use holdfast_storage::StorageError;

/// The delay before a failed write of a record is retried.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(100, 2_000);

/// Which record of the job is stored, and which is being written.
#[derive(Debug)]
pub(super) struct JobRecordWriter {
    /// Of the newest record that this leader has stored.
    stored: Option<RecordKey>,
    /// Of the one under way.
    writing: Option<RecordKey>,
    /// No manifest has a greater number. `None` while an earlier leader may have written one.
    newest_manifest: Option<CheckpointId>,
    failures: u32,
    retry_at_ms: Option<u64>,
}

impl JobRecordWriter {
    pub(super) fn new(job: &Job) -> Self {
        Self {
            stored: None,
            writing: None,
            newest_manifest: job.attempt.is_none().then_some(CheckpointId(0)),
            failures: 0,
            retry_at_ms: None,
        }
    }

    /// Whether snapshot storage has everything that recovery needs for the job.
    pub(super) fn is_current(&self, ctx: &Ctx<'_>, job: &Job) -> bool {
        ctx.state.feature_level < JOB_RECORDS
            || self.stored.as_ref().is_some_and(|key| *key == RecordKey::of(job))
    }

    /// Whether the sinks may do this now.
    pub(super) fn allow(&self, ctx: &Ctx<'_>, job: &Job, want: CommitTarget) -> bool {
        let is_newest = self
            .newest_manifest
            .is_some_and(|newest| want.checkpoint.unwrap_or_default() >= newest);
        !want.recover || is_newest || self.is_current(ctx, job)
    }

    /// A manifest is about to be written. Returns the record that has to be stored before it, if any.
    pub(super) fn before_manifest(
        &mut self,
        ctx: &Ctx<'_>,
        job: &Job,
        id: CheckpointId,
    ) -> Option<Box<JobRecord>> {
        self.newest_manifest = Some(id);
        (!self.is_current(ctx, job)).then(|| Box::new(JobRecord::new(ctx.state, job)))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.writing.is_none() && self.retry_at_ms.is_none()
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.retry_at_ms
    }
}

impl JobSupervisor {
    /// Has the record written if it is out of date.
    pub(super) fn drive_record(&mut self, ctx: &mut Ctx<'_>, job: &Job) {
        let records = &mut self.records;
        records.retry_at_ms.take_if(|at_ms| ctx.now.mono_ms >= *at_ms);
        if records.is_idle() && !records.is_current(ctx, job) {
            records.writing = Some(RecordKey::of(job));
            ctx.out
                .push(Effect::WriteRecord(Box::new(JobRecord::new(ctx.state, job))));
        }
    }

    /// A record was stored, or not.
    pub fn record_written(&mut self, ctx: &mut Ctx<'_>, result: Result<(), StorageError>) {
        let records = &mut self.records;
        let key = records.writing.take();
        let Err(reason) = result else {
            records.stored = key;
            records.failures = 0;
            return;
        };
        // It may be there all the same, and hide the one before.
        records.stored = None;
        let wait_ms = RETRY_BACKOFF.delay_ms(records.failures);
        records.retry_at_ms = Some(ctx.now.mono_ms.saturating_add(wait_ms));
        records.failures = records.failures.saturating_add(1);
        let message = format!("failed to write the job's record to snapshot storage; retrying: {reason}");
        if records.failures == 1 {
            ctx.log(LogLevel::Warn, self.job, message.clone());
        }
        let is_held_up = matches!(self.phase, JobPhase::Recovering)
            && self.commits.task.is_none()
            && self.commits.done.is_none();
        if is_held_up {
            // Users look for the reason among the job's exceptions. The restart strategy does not count it.
            self.fail(DetectedFailure {
                message,
                immediate: true,
                ..DetectedFailure::default()
            });
        }
    }
}
