//! Ended jobs: what their sinks still owe, what spares a new leader from visiting them, and who still needs their checkpoints
//! (docs/internals/adr/0080).

use crate::apply::{ApplyResult, bounded};
use crate::command::{Rejection, Response};
use crate::jobs::find;
use crate::levels::{CANCELLED_STATE, COMMITS_GIVEN_UP, ENDED_JOBS};
use crate::operations::{Operation, OperationKind};
use crate::state::{CheckpointEvent, Job, State};
use holdfast_common::JobId;
use holdfast_common::clock::UnixMillis;
use holdfast_common::limits::EXCEPTION_TEXT_BYTES_MAX;
use holdfast_proto::command::{AbandonedCommit, EndedJobSummary};

impl Job {
    /// Whether a new leader has nothing to do for it.
    #[must_use]
    pub fn needs_no_supervisor(&self) -> bool {
        self.is_cleaned_up && self.latest_restorable().is_none_or(|c| c.is_committed())
    }

    /// Whether it has started from a checkpoint of the job `origin` in snapshot storage, and not from a savepoint.
    fn is_restored_from(&self, origin: &str) -> bool {
        self.operations.iter().any(|operation| {
            matches!(&operation.request.kind, OperationKind::Restore { location, .. } if location.contains(origin))
        })
    }
}

impl State {
    /// Why the objects of a job must stay in snapshot storage; `None` if a user may delete them. The cluster may have forgotten
    /// the job.
    #[must_use]
    pub fn reason_to_keep(&self, id: JobId) -> Option<String> {
        self.reason_to_keep_unless(id, false)
    }

    /// As [`Self::reason_to_keep`], for a user who gives up the job's last commit.
    #[must_use]
    pub fn reason_to_keep_without_commit(&self, id: JobId) -> Option<String> {
        self.reason_to_keep_unless(id, self.feature_level >= COMMITS_GIVEN_UP)
    }

    fn reason_to_keep_unless(&self, id: JobId, gives_up_commit: bool) -> Option<String> {
        if let Some(reason) = self
            .jobs
            .get(&id)
            .and_then(|job| self.own_reason_to_keep(job, gives_up_commit))
        {
            return Some(reason);
        }
        let origin = id.to_string();
        let expires = self.jobs.get(&id).is_some_and(|job| self.has_expiring_state(job));
        self.jobs.values().find_map(|other| {
            // A job that has ended before its first checkpoint is resumed from where it started.
            let may_start_again = !other.ancestors.is_empty()
                && other.checkpoint_stats.completed == 0
                && !self.has_successor_that_ran(other);
            let is_independent = expires && other.checkpoint_stats.completed > 0;
            if other.pending_restore().is_some() {
                // A restore also reads the last state of the job that it replaces.
                Some(format!(
                    "job {} is still copying the state that it starts from",
                    other.id
                ))
            } else if !is_independent
                && (!other.status.is_terminal() || may_start_again)
                && other.is_restored_from(&origin)
            {
                Some(format!("job {} has started from its checkpoint", other.id))
            } else {
                None
            }
        })
    }

    fn has_expiring_state(&self, job: &Job) -> bool {
        self.feature_level >= CANCELLED_STATE && job.retains_by_default()
    }

    fn own_reason_to_keep(&self, job: &Job, gives_up_commit: bool) -> Option<String> {
        let is_given_up = gives_up_commit || (self.has_expiring_state(job) && !job.owes_last_commit);
        let is_uncommitted = job.latest_restorable().is_some_and(|c| !c.is_committed());
        let reason = if !job.status.is_terminal() {
            "it has not ended"
        } else if job.operations.iter().any(Operation::is_open) {
            "its savepoint is being copied"
        } else if self.open_queries(job).next().is_some() {
            "a query reads its state"
        } else if is_uncommitted && !is_given_up && !self.has_successor_that_ran(job) {
            "the output of its last checkpoint is not committed yet"
        } else {
            return None;
        };
        Some(reason.to_owned())
    }

    /// The jobs that were submitted after the end of `job`, and continue its state, or have the name that a user gave it.
    pub fn successors<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = &'a Job> {
        let is_named = job.is_named();
        let later = self
            .jobs
            .values()
            .filter(move |other| other.id != job.id && other.submitted_ms >= job.status_ms);
        later.map(|other| &**other).filter(move |other| {
            (is_named && other.name == job.name) || other.ancestors.iter().any(|origin| origin.job == job.id)
        })
    }

    /// Whether the job has [successors](Self::successors).
    #[must_use]
    pub fn has_successor(&self, job: &Job) -> bool {
        self.successors(job).next().is_some()
    }

    /// Whether one of the job's [successors](Self::successors) has completed a checkpoint.
    #[must_use]
    pub fn has_successor_that_ran(&self, job: &Job) -> bool {
        self.successors(job)
            .any(|successor| successor.checkpoint_stats.completed > 0)
    }
}

fn find_ended(state: &mut State, id: JobId) -> Result<&mut Job, Rejection> {
    state.require_level(ENDED_JOBS, "the upkeep of ended jobs")?;
    let job = find(state, id)?;
    match job.status.is_terminal() {
        true => Ok(job),
        false => Err(Rejection::Conflict(format!("job {id} has not ended"))),
    }
}

pub(crate) fn set_cleaned_up(state: &mut State, id: JobId, is_cleaned_up: bool) -> ApplyResult {
    let job = find_ended(state, id)?;
    // A user may have discarded checkpoints since the leader's proposal.
    job.is_cleaned_up = is_cleaned_up && job.checkpoints.values().all(|c| !c.is_retired());
    Ok(Response::Done)
}

/// Decides what a job that ends now still owes.
pub(crate) fn close_output(job: &mut Job, now_ms: UnixMillis) {
    if job.owes_last_commit && job.blocked.fallback().is_some() {
        // Its sinks would retract output that no attempt replays.
        job.owes_last_commit = false;
        if job.checkpoints.values().any(|c| c.needs_commit) {
            let reason = "the job has ended while its newest checkpoint could not be restored";
            abandon_commit(job, reason, now_ms);
        }
    }
    // The commit of a final checkpoint is the last one.
    let newest = job.latest_restorable();
    job.owes_last_commit &= !newest.is_some_and(|c| c.is_final && c.is_committed());
}

fn abandon_commit(job: &mut Job, reason: &str, now_ms: UnixMillis) {
    job.abandoned_commit = Some(AbandonedCommit {
        at_ms: now_ms,
        reason: bounded(reason, EXCEPTION_TEXT_BYTES_MAX),
    });
}

pub(crate) fn settle_commit(
    state: &mut State,
    id: JobId,
    is_last: bool,
    failure: Option<&str>,
) -> ApplyResult {
    state.require_level(ENDED_JOBS, "the record of a job's last commit")?;
    let now_ms = state.now_ms;
    let job = match is_last {
        true => find_ended(state, id)?,
        false => find(state, id)?,
    };
    let was_open = !is_last || std::mem::take(&mut job.owes_last_commit);
    if let Some(reason) = failure.filter(|_| was_open) {
        abandon_commit(job, reason, now_ms);
    }
    Ok(Response::Done)
}

pub(crate) fn summarize(state: &mut State, id: JobId, summary: EndedJobSummary) -> ApplyResult {
    find_ended(state, id)?.summary = Some(summary);
    Ok(Response::Done)
}

pub(crate) fn discard_checkpoints(state: &mut State, id: JobId) -> ApplyResult {
    if let Some(reason) = state.reason_to_keep_without_commit(id) {
        return Err(Rejection::Conflict(format!(
            "the checkpoints of job {id} are kept: {reason}"
        )));
    }
    let job = find_ended(state, id)?;
    job.checkpoints
        .values_mut()
        .for_each(|c| c.record(CheckpointEvent::Retired));
    job.is_cleaned_up = false;
    // Without a checkpoint to go by, the sinks would retract all of their output.
    job.owes_last_commit = false;
    job.abandoned_commit = None;
    Ok(Response::Done)
}
