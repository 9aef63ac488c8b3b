//! The checkpoint store: which checkpoints exist, are committed, retained or corrupt, and which may be garbage-collected.
//! It does not know how checkpoints are taken or where their objects are stored.

use crate::apply::{ApplyResult, bounded};
use crate::blocked::Unblock;
use crate::command::{CheckpointDetails, Command, Rejection, Response};
use crate::jobs::{find, find_live, push_exception, require_current};
use crate::levels::DAMAGE_RECOVERY;
use crate::state::{
    Checkpoint, CheckpointDefect, CheckpointEvent, CheckpointOutcome, CheckpointStatus, Job, JobFailure,
    State,
};
use holdfast_common::clock::UnixMillis;
use holdfast_common::inject::{self, bugs};
use holdfast_common::limits::{
    CHECKPOINT_HISTORY, CHECKPOINT_RESERVE_MAX, CHECKPOINTS_PER_JOB_MAX, EXCEPTION_TEXT_BYTES_MAX,
    NAME_BYTES_MAX,
};
use holdfast_common::{AttemptId, CheckpointId, JobId};

pub(crate) fn dispatch(state: &mut State, command: &Command) -> ApplyResult {
    let now_ms = state.now_ms;
    match command {
        Command::ReserveCheckpoints { job, count, .. } => reserve(find_live(state, *job)?, *count),
        Command::CompleteCheckpoint {
            job,
            attempt,
            checkpoint,
            details,
            ..
        } => complete(state, *job, *attempt, checkpoint, details),
        Command::CommitDone { job, checkpoint, .. } => {
            entry(find(state, *job)?, *checkpoint)?.record(CheckpointEvent::Committed);
            Ok(Response::Done)
        }
        Command::CheckpointFailed {
            job,
            checkpoint,
            triggered_ms,
            reason,
            ..
        } => failed(find(state, *job)?, *checkpoint, *triggered_ms, reason, now_ms),
        Command::RetireCheckpoints { job, checkpoints, .. } => retire(find(state, *job)?, checkpoints),
        Command::ForgetCheckpoints { job, checkpoints, .. } => forget(find(state, *job)?, checkpoints),
        Command::CheckpointDamaged {
            job,
            checkpoint,
            reason,
            ..
        } => {
            let may_wait = state.feature_level >= DAMAGE_RECOVERY;
            let job = find(state, *job)?;
            if may_wait {
                crate::fallback::begin(job, *checkpoint, reason, now_ms);
            }
            mark_corrupt(job, *checkpoint, reason, now_ms)
        }
        other => unreachable!("not a command of this module: {other:?}"),
    }
}

fn entry(job: &mut Job, id: CheckpointId) -> Result<&mut Checkpoint, Rejection> {
    let job_id = job.id;
    job.checkpoints
        .get_mut(&id)
        .ok_or_else(|| Rejection::NotFound(format!("job {job_id} has no checkpoint {id}")))
}

fn reserve(job: &mut Job, count: u64) -> ApplyResult {
    if count == 0 || count > CHECKPOINT_RESERVE_MAX {
        let text = format!(
            "invalid count {count} of checkpoint ids to reserve; expected 1 to {CHECKPOINT_RESERVE_MAX}"
        );
        return Err(Rejection::Limit(text));
    }
    let first = job.next_checkpoint;
    let Some(next) = first.0.checked_add(count) else {
        return Err(Rejection::Limit(format!(
            "job {} has run out of checkpoint ids",
            job.id
        )));
    };
    job.next_checkpoint = CheckpointId(next);
    Ok(Response::Checkpoints(first))
}

fn complete(
    state: &mut State,
    id: JobId,
    attempt: AttemptId,
    checkpoint: &Checkpoint,
    details: &CheckpointDetails,
) -> ApplyResult {
    let now_ms = state.now_ms;
    let job = find_live(state, id)?;
    require_current(job, Some(attempt))?;
    require_current(job, Some(checkpoint.attempt))?;
    let number = checkpoint.id;
    if let Some(known) = job.checkpoints.get(&number)
        && known.manifest_sha256 == checkpoint.manifest_sha256
        && known.attempt == attempt
    {
        // Proposed twice because the first answer was lost.
        return Ok(Response::Done);
    }
    if job.attempt.as_ref().is_some_and(|attempt| attempt.is_stopped) {
        return Err(Rejection::Conflict(format!(
            "attempt {attempt} of job {id} is stopped"
        )));
    }
    if number <= job.checkpoint_stats.newest_completed {
        let newest = job.checkpoint_stats.newest_completed;
        let text =
            format!("checkpoint {number} of job {id} is superseded: checkpoint {newest} is already complete");
        return Err(Rejection::Conflict(text));
    }
    if number >= job.next_checkpoint {
        return Err(Rejection::Conflict(format!(
            "checkpoint {number} of job {id} was never reserved"
        )));
    }
    if job.checkpoints.len() >= CHECKPOINTS_PER_JOB_MAX
        && let Some(oldest) = job.checkpoints.values().find(|c| c.is_retired()).map(|c| c.id)
    {
        // Storage that refuses to delete must not end the job's output: whatever is left there has no owner from now on.
        job.checkpoints.remove(&oldest);
    }
    if job.checkpoints.len() >= CHECKPOINTS_PER_JOB_MAX || checkpoint.manifest_path.len() > NAME_BYTES_MAX {
        return Err(Rejection::Limit(format!(
            "job {id} exceeds a limit: it has {} checkpoints, the maximum is {CHECKPOINTS_PER_JOB_MAX}, and a \
             path may have at most {NAME_BYTES_MAX} bytes",
            job.checkpoints.len()
        )));
    }
    let record = Checkpoint {
        completed_ms: now_ms,
        status: CheckpointStatus::initial(checkpoint.needs_commit),
        ..checkpoint.clone()
    };
    let outcome = CheckpointOutcome {
        id: number,
        triggered_ms: record.triggered_ms,
        ended_ms: now_ms,
        state_bytes: record.state_bytes,
        written_bytes: details.written_bytes,
        failure: None,
    };
    let newest = job.checkpoints.values().next_back();
    if newest.is_none_or(|newest| newest.attempt != attempt) {
        crate::losses::expire_acceptances(job);
    }
    job.checkpoints.insert(number, record);
    job.blocked.lift(Unblock::CheckpointRestorable);
    job.checkpoint_stats.newest_completed = number;
    job.checkpoint_stats.completed += 1;
    job.checkpoint_stats.consecutive_failures = 0;
    push_outcome(job, outcome);
    crate::operations::transitions::checkpoint_completed(job, details.operation.as_deref(), now_ms);
    // A refusal, perhaps because a savepoint has pinned one meanwhile, must not fail the checkpoint. The leader sees the state.
    let _ = forget(job, &details.forgotten);
    let _ = retire(job, &details.retired);
    Ok(Response::Done)
}

fn push_outcome(job: &mut Job, outcome: CheckpointOutcome) {
    let history = &mut job.checkpoint_stats.history;
    history.push_back(outcome);
    while history.len() > CHECKPOINT_HISTORY {
        // The latest failure is reported until there is a newer one, as in Flink.
        let newest_failed = history.iter().rposition(|outcome| outcome.failure.is_some());
        history.remove(usize::from(newest_failed == Some(0)));
    }
}

fn failed(
    job: &mut Job,
    id: CheckpointId,
    triggered_ms: UnixMillis,
    reason: &str,
    now_ms: UnixMillis,
) -> ApplyResult {
    if inject::bug(bugs::STALE_ABORT) {
        job.checkpoints.remove(&id);
    }
    if job.checkpoints.contains_key(&id) {
        return Err(Rejection::Conflict(format!(
            "checkpoint {id} of job {} is complete",
            job.id
        )));
    }
    if job.checkpoint_stats.history.iter().any(|o| o.id == id) {
        return Ok(Response::Done);
    }
    let stats = &mut job.checkpoint_stats;
    stats.failed += 1;
    stats.consecutive_failures = stats.consecutive_failures.saturating_add(1);
    let failure = Some(bounded(reason, EXCEPTION_TEXT_BYTES_MAX));
    push_outcome(
        job,
        CheckpointOutcome {
            id,
            triggered_ms,
            ended_ms: now_ms,
            state_bytes: 0,
            written_bytes: None,
            failure,
        },
    );
    Ok(Response::Done)
}

fn retire(job: &mut Job, ids: &[CheckpointId]) -> ApplyResult {
    if let Some(id) = ids.iter().find(|id| job.is_pinned(**id)) {
        let text = format!(
            "a savepoint is being copied from checkpoint {id} of job {}",
            job.id
        );
        return Err(Rejection::Conflict(text));
    }
    // A job that can still restart keeps the checkpoint that it would restart from, and every one whose results
    // are not yet visible.
    if !job.status.is_terminal() {
        let newest = job.latest_restorable().map(|c| c.id);
        let kept = ids.iter().find(|id| {
            Some(**id) == newest
                || job
                    .checkpoints
                    .get(id)
                    .is_some_and(|c| !c.is_committed() && !c.has_defect())
        });
        if let Some(id) = kept {
            let text = format!(
                "checkpoint {id} of job {} is still needed for a restart or for commits",
                job.id
            );
            return Err(Rejection::Conflict(text));
        }
    }
    for id in ids {
        if let Some(checkpoint) = job.checkpoints.get_mut(id) {
            checkpoint.record(CheckpointEvent::Retired);
        }
    }
    Ok(Response::Done)
}

fn forget(job: &mut Job, ids: &[CheckpointId]) -> ApplyResult {
    let retained = ids
        .iter()
        .find(|id| job.checkpoints.get(id).is_some_and(|c| !c.is_retired()));
    if let Some(id) = retained {
        return Err(Rejection::Conflict(format!(
            "checkpoint {id} of job {} is not retired",
            job.id
        )));
    }
    for id in ids {
        job.checkpoints.remove(id);
    }
    Ok(Response::Done)
}

fn mark_corrupt(job: &mut Job, id: CheckpointId, reason: &str, now_ms: UnixMillis) -> ApplyResult {
    let checkpoint = entry(job, id)?;
    if checkpoint.has_defect() {
        return Ok(Response::Done);
    }
    checkpoint.record(CheckpointEvent::DefectFound(CheckpointDefect::Corrupt));
    // Released versions store this text, and it is part of the state's digest: it cannot change.
    let outcome = if job.blocked.fallback().is_some() {
        ""
    } else {
        " and is passed over"
    };
    let failure = JobFailure {
        at_ms: now_ms,
        attempt_number: job.attempts,
        task: String::new(),
        worker: String::new(),
        message: bounded(
            &format!("checkpoint {id} cannot be restored{outcome}: {reason}"),
            EXCEPTION_TEXT_BYTES_MAX,
        ),
    };
    push_exception(job, failure);
    Ok(Response::Done)
}
