//! Jobs and their attempts: the valid transitions of a job's status.
//!
//! ```text
//! CREATED ──► RUNNING ◄──► RESTARTING          any of these ──► CANCELLING ──► CANCELED
//!    └───────────┴─────────────┴──► FAILED     RUNNING ──► FINISHED (also from CANCELLING, if it was faster)
//! ```

use crate::apply::{ApplyResult, bounded};
use crate::blocked::{BlockReason, Blocked, BlockingLoss, OutOfMemory, Unblock};
use crate::changes::StateChange;
use crate::command::{Command, FailureCause, Rejection, Response};
use crate::levels::{ENDED_JOBS, JOB_HISTORY};
use crate::operations::transitions;
use crate::state::{Attempt, Job, JobFailure, JobStatus, SlotAssignment, State};
use holdfast_common::clock::UnixMillis;
use holdfast_common::inject::{self, bugs};
use holdfast_common::limits::{
    ACTIVE_JOBS_MAX, ENDED_JOBS_MAX, EXCEPTION_TEXT_BYTES_MAX, EXCEPTIONS_PER_JOB, FAILURE_TIMES_PER_JOB,
    LAST_REPORTS_BYTES_MAX, MAX_PARALLELISM_MAX, NAME_BYTES_MAX, SQL_TEXT_BYTES_MAX,
};
use holdfast_common::memory::WORKER_DEATHS_PER_JOB;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use prost::bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;

pub(crate) fn dispatch(state: &mut State, index: u64, command: &Command) -> ApplyResult {
    match command {
        Command::SubmitJob { .. } => submit(state, command),
        Command::CancelJob { job } => cancel(state, *job),
        Command::StartAttempt {
            job,
            replaces,
            assignment,
            restore,
            ..
        } => start_attempt(state, index, *job, *replaces, assignment, *restore),
        Command::AttemptRunning { job, attempt, .. } => attempt_running(state, *job, *attempt),
        Command::RecordDirectories { job, directories, .. } => {
            find_live(state, *job)?.output_directories.clone_from(directories);
            Ok(Response::Done)
        }
        Command::AttemptFailed {
            job,
            attempt,
            failure,
            terminal,
            is_exempt,
            resets_failure_count,
            cause,
            restart_at_ms,
            last_reports,
            ..
        } => {
            let next = match terminal {
                true => AfterFailure::Failed(last_reports),
                false => AfterFailure::RestartAt(*restart_at_ms),
            };
            let counts = match (is_exempt, resets_failure_count) {
                (true, _) => FailureCounting::Not,
                (false, true) => FailureCounting::Anew,
                (false, false) => FailureCounting::On,
            };
            attempt_failed(state, *job, *attempt, (failure, *cause, counts), next)
        }
        Command::EndJob {
            job,
            status,
            reason,
            last_reports,
            ..
        } => end(state, *job, *status, reason, last_reports),
        other => unreachable!("not a command of this module: {other:?}"),
    }
}

/// The job, or a `NotFound` rejection.
pub(crate) fn find(state: &mut State, job: JobId) -> Result<&mut Job, Rejection> {
    state.changes.record(StateChange::Job(job));
    state
        .jobs
        .get_mut(&job)
        .map(Arc::make_mut)
        .ok_or_else(|| Rejection::NotFound(format!("there is no job {job}")))
}

/// The job, unless it has ended.
pub(crate) fn find_live(state: &mut State, job: JobId) -> Result<&mut Job, Rejection> {
    let found = find(state, job)?;
    if found.status.is_terminal() {
        return Err(Rejection::Conflict(format!(
            "job {job} has ended: it is {}",
            found.status.as_str()
        )));
    }
    Ok(found)
}

/// Refuses any attempt but the current one.
pub(crate) fn require_current(job: &Job, given: Option<AttemptId>) -> Result<(), Rejection> {
    let current = job.attempt.as_ref().map(|a| a.id);
    if given == current {
        Ok(())
    } else {
        Err(Rejection::StaleAttempt { given, current })
    }
}

/// Records an exception, bounded in number and size.
pub(crate) fn push_exception(job: &mut Job, failure: JobFailure) {
    job.exceptions.push_back(failure);
    while job.exceptions.len() > EXCEPTIONS_PER_JOB {
        job.exceptions.pop_front();
    }
}

pub(crate) fn set_status(job: &mut Job, status: JobStatus, now_ms: UnixMillis) {
    if job.status != status {
        job.status = status;
        job.status_ms = now_ms;
    }
}

fn submit(state: &mut State, command: &Command) -> ApplyResult {
    let Command::SubmitJob {
        job: id,
        name,
        sql,
        settings,
        fingerprint,
        parallelism,
        max_parallelism,
        idempotency_key,
        options,
    } = command
    else {
        unreachable!("called for SubmitJob only");
    };
    let earlier = idempotency_key
        .as_ref()
        .and_then(|key| state.submissions.get(key))
        .filter(|_| !inject::bug(bugs::SUBMIT_TWICE))
        .copied();
    if let Some(job) = earlier {
        return Ok(Response::Submitted { job, existing: true });
    }
    if state.jobs.contains_key(id) {
        // Each submission generates a random id, so the same id means a retried proposal.
        return Ok(Response::Submitted {
            job: *id,
            existing: true,
        });
    }
    admit(
        state,
        name,
        sql,
        *parallelism,
        *max_parallelism,
        idempotency_key.as_deref(),
    )?;
    let is_namesake =
        |job: &&Arc<Job>| options.has_unique_name && job.name == *name && !job.status.is_terminal();
    if let Some(other) = state.jobs.values().find(is_namesake) {
        return Err(Rejection::Conflict(format!(
            "job {} already has the name '{name}'; update that job, or set another 'pipeline.name'",
            other.id
        )));
    }
    crate::queries::admit(state, *id, settings)?;
    let mut job = Job {
        id: *id,
        name: name.clone(),
        sql: sql.clone(),
        settings: settings.clone(),
        fingerprint: fingerprint.clone(),
        parallelism: *parallelism,
        max_parallelism: *max_parallelism,
        status: JobStatus::Created,
        status_ms: state.now_ms,
        submitted_ms: state.now_ms,
        ended_ms: None,
        attempt: None,
        attempts: 0,
        planned_attempts: 0,
        restart_at_ms: 0,
        failure_times_ms: VecDeque::new(),
        failures_evicted: 0,
        blocked: Blocked::default(),
        worker_deaths_ms: VecDeque::new(),
        full_worker_deaths: 0,
        output_kept_through: CheckpointId(0),
        output_directories: Vec::new(),
        is_cleaned_up: false,
        owes_last_commit: false,
        abandoned_commit: None,
        accepted_losses: std::collections::VecDeque::new(),
        summary: None,
        exceptions: VecDeque::new(),
        next_checkpoint: CheckpointId(1),
        checkpoints: std::collections::BTreeMap::new(),
        queries: std::collections::BTreeMap::new(),
        checkpoint_stats: crate::state::CheckpointStats::default(),
        idempotency_key: idempotency_key.clone(),
        last_reports: Bytes::new(),
        revision: 0,
        operations: VecDeque::new(),
        mapping: None,
        replaced: None,
        bounds: None,
        ancestors: Vec::new(),
    };
    if let Some(initial) = &options.initial_state {
        transitions::submitted(&mut job, initial, state.now_ms);
        if let Some(origin) = initial.origin.filter(|_| state.feature_level >= JOB_HISTORY) {
            job.ancestors = state.ancestry(origin);
        }
    }
    state.jobs.insert(*id, Arc::new(job));
    state.changes.record(StateChange::Job(*id));
    if let Some(key) = idempotency_key {
        state.submissions.insert(key.clone(), *id);
    }
    Ok(Response::Submitted {
        job: *id,
        existing: false,
    })
}

fn admit(
    state: &State,
    name: &str,
    sql: &str,
    parallelism: u32,
    max_parallelism: u32,
    key: Option<&str>,
) -> Result<(), Rejection> {
    let limit = |text: String| Err(Rejection::Limit(text));
    if sql.len() > SQL_TEXT_BYTES_MAX {
        return limit(format!(
            "the script is too large: it has {} bytes, and the limit is {SQL_TEXT_BYTES_MAX}",
            sql.len()
        ));
    }
    if name.len() > NAME_BYTES_MAX || key.is_some_and(|k| k.is_empty() || k.len() > NAME_BYTES_MAX) {
        return limit(format!(
            "the job name or the idempotency key is too long; the limit is {NAME_BYTES_MAX} bytes"
        ));
    }
    if parallelism == 0 || parallelism > max_parallelism || max_parallelism > MAX_PARALLELISM_MAX {
        return limit(format!(
            "invalid parallelism {parallelism} or max parallelism {max_parallelism}; expected 1 <= \
             parallelism <= max parallelism <= {MAX_PARALLELISM_MAX}"
        ));
    }
    let active = state.jobs.values().filter(|j| !j.status.is_terminal()).count();
    if active >= ACTIVE_JOBS_MAX {
        return limit(format!("too many active jobs; the limit is {ACTIVE_JOBS_MAX}"));
    }
    Ok(())
}

fn cancel(state: &mut State, id: JobId) -> ApplyResult {
    let now_ms = state.now_ms;
    let job = find(state, id)?;
    match job.status {
        JobStatus::Cancelling | JobStatus::Canceled => Ok(Response::Done),
        JobStatus::Finished | JobStatus::Failed => Err(Rejection::Conflict(format!(
            "job {id} cannot be cancelled: it is already {}",
            job.status.as_str()
        ))),
        JobStatus::Created | JobStatus::Running | JobStatus::Restarting => {
            set_status(job, JobStatus::Cancelling, now_ms);
            Ok(Response::Done)
        }
    }
}

fn start_attempt(
    state: &mut State,
    index: u64,
    id: JobId,
    replaces: Option<AttemptId>,
    assignment: &[SlotAssignment],
    restore: Option<CheckpointId>,
) -> ApplyResult {
    let now_ms = state.now_ms;
    let attempt = AttemptId(holdfast_common::generation::number(state.generation(), index));
    let counts_planned = state.feature_level >= JOB_HISTORY;
    let records_last_commit = state.feature_level >= ENDED_JOBS;
    let job = find_live(state, id)?;
    require_current(job, replaces)?;
    if job.status == JobStatus::Cancelling || job.stopping().is_some() {
        return Err(Rejection::Conflict(format!(
            "job {id} is being cancelled or stopped"
        )));
    }
    if job.pending_restore().is_some() {
        return Err(Rejection::Conflict(format!(
            "job {id} is waiting for its savepoint to be restored"
        )));
    }
    if assignment.len() != job.parallelism as usize {
        let text = format!(
            "job {id} needs {} slots, but {} are assigned",
            job.parallelism,
            assignment.len()
        );
        return Err(Rejection::Conflict(text));
    }
    // An older checkpoint would repeat or skip committed work. So a checkpoint that completed while the leader was deciding
    // must not be skipped.
    let newest = job.latest_restorable().map(|c| c.id);
    if restore != newest {
        let text =
            format!("job {id} must be restored from {newest:?}, its newest checkpoint, not {restore:?}");
        return Err(Rejection::Conflict(text));
    }
    if let Some(loss) = job.blocked.loss() {
        return Err(Rejection::Conflict(format!(
            "job {id} is blocked by the loss {}",
            loss.id
        )));
    }
    crate::fallback::fall_back(job, now_ms)?;
    job.owes_last_commit |= records_last_commit && restore.is_some();
    let is_dry_run = job.blocked.needs_dry_run();
    job.attempts = job.attempts.saturating_add(u32::from(!is_dry_run));
    if counts_planned && !is_dry_run && has_ended_as_planned(job) {
        job.planned_attempts = job.planned_attempts.saturating_add(1);
    }
    job.attempt = Some(Attempt {
        id: attempt,
        number: job.attempts,
        assignment: assignment.to_vec(),
        restored: restore,
        started_ms: now_ms,
        running_ms: None,
        is_stopped: false,
    });
    job.checkpoint_stats.restored += u64::from(restore.is_some() && !is_dry_run);
    if job.status == JobStatus::Running {
        set_status(job, JobStatus::Restarting, now_ms);
    }
    Ok(Response::Attempt(attempt))
}

/// Whether an update or a rescale has ended the current attempt while it was healthy. An operation that fails, such as a stop or
/// an update that is rolled back, leaves an exception.
fn has_ended_as_planned(job: &Job) -> bool {
    let failed = job.exceptions.back().map(|failure| failure.attempt_number);
    job.attempt
        .as_ref()
        .is_some_and(|attempt| attempt.is_stopped && failed != Some(attempt.number))
}

fn attempt_running(state: &mut State, id: JobId, attempt: AttemptId) -> ApplyResult {
    let now_ms = state.now_ms;
    let records_last_commit = state.feature_level_of(attempt) >= ENDED_JOBS;
    let job = find_live(state, id)?;
    require_current(job, Some(attempt))?;
    match job.status {
        JobStatus::Running => return Ok(Response::Done),
        JobStatus::Created | JobStatus::Restarting => {}
        _ => {
            return Err(Rejection::Conflict(format!(
                "job {id} is {}",
                job.status.as_str()
            )));
        }
    }
    let Some(current) = job.attempt.as_mut() else {
        return Err(Rejection::StaleAttempt {
            given: Some(attempt),
            current: None,
        });
    };
    if current.running_ms.is_some() {
        // It ran before and has failed since: only a new attempt can run again.
        return Err(Rejection::Conflict(format!(
            "attempt {attempt} of job {id} has failed"
        )));
    }
    current.running_ms = Some(now_ms);
    job.owes_last_commit |= records_last_commit;
    job.blocked.lift(Unblock::TasksRan);
    set_status(job, JobStatus::Running, now_ms);
    transitions::attempt_running(job, now_ms);
    Ok(Response::Done)
}

enum AfterFailure<'a> {
    /// The job's end, with what was reported last.
    Failed(&'a Bytes),
    /// Another attempt, not before this.
    RestartAt(UnixMillis),
}

/// How the restart strategy counts a failure.
#[derive(Clone, Copy)]
enum FailureCounting {
    /// It was none of the job's.
    Not,
    /// Those before it are forgotten.
    Anew,
    /// After those before it.
    On,
}

fn count_failure(job: &mut Job, counts: FailureCounting, now_ms: UnixMillis) {
    match counts {
        FailureCounting::Not => return,
        FailureCounting::Anew => {
            job.failure_times_ms.clear();
            job.failures_evicted = 0;
        }
        FailureCounting::On => {}
    }
    job.failure_times_ms.push_back(now_ms);
    while job.failure_times_ms.len() > FAILURE_TIMES_PER_JOB {
        job.failure_times_ms.pop_front();
        job.failures_evicted = job.failures_evicted.saturating_add(1);
    }
}

/// Begins or ends the block by a permanent error or a loss. True if the failure only confirms it, and so needs no exception.
fn update_permanent_error(job: &mut Job, failure: &JobFailure, cause: FailureCause) -> bool {
    match cause {
        FailureCause::Other | FailureCause::OutOfMemory { .. } | FailureCause::WorkerDied { .. } => {}
        FailureCause::Permanent if job.has_failed_with(&failure.message) => {
            let since_ms = job.blocked.permanent_error().map(|earlier| earlier.at_ms);
            job.blocked.set(BlockReason::PermanentError(JobFailure {
                at_ms: since_ms.unwrap_or(failure.at_ms),
                ..failure.clone()
            }));
            return since_ms.is_some();
        }
        // The acceptance may have overtaken the failure.
        FailureCause::Loss(id) if job.accepted_losses.contains(&id) && !id.may_recur() => {}
        FailureCause::Loss(id) => {
            job.accepted_losses.retain(|accepted| *accepted != id);
            let failure = failure.clone();
            job.blocked.set(BlockReason::Loss(BlockingLoss { id, failure }));
        }
        // Another error than before: the job may have got past the earlier one.
        FailureCause::Permanent | FailureCause::Resolved => job.blocked.lift(Unblock::ErrorPassed),
    }
    false
}

/// Keeps what the placement of the next attempts goes by.
fn record_for_placement(job: &mut Job, failure: &JobFailure, cause: FailureCause, now_ms: UnixMillis) {
    match cause {
        FailureCause::OutOfMemory { slot_bytes } => {
            let failure = failure.clone();
            job.blocked
                .set(BlockReason::OutOfMemory(OutOfMemory { failure, slot_bytes }));
        }
        FailureCause::WorkerDied { was_full } => {
            job.full_worker_deaths = job.full_worker_deaths.saturating_add(u32::from(was_full));
            job.worker_deaths_ms.push_back(now_ms);
            if job.worker_deaths_ms.len() > WORKER_DEATHS_PER_JOB {
                job.worker_deaths_ms.pop_front();
            }
        }
        // A job in a dry run never comes to run in the log.
        FailureCause::Permanent | FailureCause::Resolved => job.blocked.lift(Unblock::TasksRan),
        FailureCause::Other | FailureCause::Loss(_) => {}
    }
}

fn attempt_failed(
    state: &mut State,
    id: JobId,
    attempt: Option<AttemptId>,
    (failure, cause, counts): (&JobFailure, FailureCause, FailureCounting),
    next: AfterFailure<'_>,
) -> ApplyResult {
    let now_ms = state.now_ms;
    let job = find_live(state, id)?;
    require_current(job, attempt)?;
    let failure = bounded_failure(failure);
    let repeated = job.exceptions.back() == Some(&failure);
    if !repeated {
        record_for_placement(job, &failure, cause, now_ms);
    }
    if !repeated && !update_permanent_error(job, &failure, cause) {
        push_exception(job, failure);
        count_failure(job, counts, now_ms);
    }
    if job.status == JobStatus::Cancelling {
        // Its tasks were to stop anyway; the leader ends the job.
        return Ok(Response::Done);
    }
    match next {
        AfterFailure::Failed(last_reports) => {
            finish(job, JobStatus::Failed, now_ms, last_reports);
            bound_ended(state, id);
            return Ok(Response::Done);
        }
        AfterFailure::RestartAt(at_ms) => job.restart_at_ms = at_ms,
    }
    // What has failed cannot come to run any more, even if it failed while deploying.
    if let Some(current) = job.attempt.as_mut() {
        current.running_ms.get_or_insert(now_ms);
    }
    set_status(job, JobStatus::Restarting, now_ms);
    Ok(Response::Done)
}

fn bounded_failure(failure: &JobFailure) -> JobFailure {
    JobFailure {
        at_ms: failure.at_ms,
        attempt_number: failure.attempt_number,
        task: bounded(&failure.task, NAME_BYTES_MAX),
        worker: bounded(&failure.worker, NAME_BYTES_MAX),
        message: bounded(&failure.message, EXCEPTION_TEXT_BYTES_MAX),
    }
}

fn end(state: &mut State, id: JobId, status: JobStatus, reason: &str, last_reports: &Bytes) -> ApplyResult {
    let now_ms = state.now_ms;
    let job = find(state, id)?;
    if job.status == status && status.is_terminal() {
        return Ok(Response::Done);
    }
    let refused = |why: &str| {
        let (from, to) = (job.status.as_str(), status.as_str());
        Err(Rejection::Conflict(format!(
            "job {id} cannot change from {from} to {to}: {why}"
        )))
    };
    if !status.is_terminal() {
        return refused("a job ends as FINISHED, CANCELED or FAILED");
    }
    if job.status.is_terminal() {
        return refused("it has already ended");
    }
    if status == JobStatus::Canceled && job.status != JobStatus::Cancelling {
        return refused("no cancellation was requested");
    }
    if status == JobStatus::Finished {
        let complete = job
            .checkpoints
            .values()
            .next_back()
            .is_some_and(|c| c.is_final && c.is_committed());
        if !complete {
            return refused("its newest checkpoint is not final and committed");
        }
    }
    if status == JobStatus::Failed && !reason.is_empty() {
        let attempt_number = job.attempts;
        let failure = JobFailure {
            at_ms: now_ms,
            attempt_number,
            task: String::new(),
            worker: String::new(),
            message: bounded(reason, EXCEPTION_TEXT_BYTES_MAX),
        };
        push_exception(job, failure);
    }
    finish(job, status, now_ms, last_reports);
    bound_ended(state, id);
    Ok(Response::Done)
}

pub(crate) fn finish(job: &mut Job, status: JobStatus, now_ms: UnixMillis, last_reports: &Bytes) {
    if last_reports.len() <= LAST_REPORTS_BYTES_MAX {
        job.last_reports = last_reports.clone();
    }
    set_status(job, status, now_ms);
    job.ended_ms = Some(now_ms);
    job.restart_at_ms = 0;
    crate::ended::close_output(job, now_ms);
    job.blocked.lift(Unblock::JobEnded);
    transitions::job_ended(job, now_ms);
}

/// Evicts the oldest ended jobs beyond the limit. Prefers those without a commit to do or objects to collect, because the leader
/// finds both through the job's record. The job that has `just_ended` stays, because a client may be waiting for its result.
pub(crate) fn bound_ended(state: &mut State, just_ended: JobId) {
    let ended = state.jobs.values().filter(|j| j.status.is_terminal());
    let excess = ended.clone().count().saturating_sub(ENDED_JOBS_MAX);
    if excess == 0 {
        return;
    }
    let last_jobs = state.last_jobs();
    let mut evictable: Vec<(bool, Option<UnixMillis>, JobId)> = ended
        .filter(|j| j.id != just_ended && !last_jobs.contains(&j.id))
        .map(|j| {
            (
                j.owes_last_commit || j.checkpoints.values().any(|c| c.is_retired()),
                j.ended_ms,
                j.id,
            )
        })
        .collect();
    evictable.sort_unstable();
    evictable.truncate(excess.saturating_sub(last_jobs.len()));
    for (_, _, id) in evictable {
        state.changes.record(StateChange::Job(id));
        if let Some(key) = state.jobs.remove(&id).and_then(|job| job.idempotency_key.clone()) {
            state.submissions.remove(&key);
        }
    }
}
