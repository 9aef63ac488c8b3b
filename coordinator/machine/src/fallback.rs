//! Transitions of a job whose newest checkpoint is unusable ([`Fallback`]): the leader's findings, the user's acceptance, and
//! the attempt that falls back to an older checkpoint. Sinks retract output after that attempt's entry, so the skipped
//! checkpoints are never restored afterwards.
//!
//! A checkpoint is unusable if it is corrupt (docs/internals/adr/0020) or has lost a transaction (docs/internals/adr/0066).

use crate::apply::{ApplyResult, bounded};
use crate::blocked::{BlockReason, Fallback, Unblock};
use crate::command::{Command, Rejection, Response};
use crate::jobs::{find, find_live, push_exception, set_status};
use crate::levels::CHECKPOINT_DEFECTS;
use crate::operations::transitions;
use crate::state::{
    Checkpoint, CheckpointDefect, CheckpointEvent, CheckpointStatus, Job, JobFailure, JobStatus, State,
};
use holdfast_common::CheckpointId;
use holdfast_common::clock::UnixMillis;
use std::collections::BTreeSet;

/// Lines of each list of a [`Fallback`], and their bytes. `holdfast checkpoints fsck` lists all objects.
const LINES_MAX: usize = 32;
const LINE_BYTES_MAX: usize = 1024;

pub(crate) fn dispatch(state: &mut State, command: &Command) -> ApplyResult {
    let now_ms = state.now_ms;
    match command {
        Command::RecordDamage {
            job,
            damaged,
            restorable,
            objects,
            obstacles,
            ..
        } => {
            let job = find_live(state, *job)?;
            let Some(fallback) = job
                .blocked
                .fallback_mut()
                .filter(|fallback| !fallback.is_accepted)
            else {
                return Err(does_not_wait(job));
            };
            fallback.objects = Fallback::lines(objects.iter().cloned());
            fallback.obstacles = Fallback::lines(obstacles.iter().cloned());
            mark(job, damaged, restorable, now_ms);
            Ok(Response::Done)
        }
        Command::TransactionLost {
            job,
            checkpoint,
            reason,
            obstacle,
            ..
        } => {
            // The state must equal the one that a snapshot at this level gives.
            let defect = match state.feature_level >= CHECKPOINT_DEFECTS {
                true => CheckpointDefect::LostTransaction,
                false => CheckpointDefect::Corrupt,
            };
            let job = match obstacle {
                Some(_) => find_live(state, *job)?,
                None => find(state, *job)?,
            };
            lose_transaction(job, *checkpoint, defect, reason, obstacle.as_deref(), now_ms)
        }
        Command::AcceptRestore { job, checkpoint } => accept(find_live(state, *job)?, *checkpoint, now_ms),
        other => unreachable!("not a command of this module: {other:?}"),
    }
}

impl Fallback {
    fn new(newest: CheckpointId, reason: &str, obstacle: Option<&str>, now_ms: UnixMillis) -> Self {
        Self {
            since_ms: now_ms,
            newest,
            checkpoints: BTreeSet::from([newest]),
            objects: vec![bounded(reason, LINE_BYTES_MAX)],
            obstacles: Self::lines(obstacle.into_iter().map(str::to_owned)),
            is_accepted: false,
        }
    }

    /// What the log keeps of one of its lists.
    #[must_use]
    pub fn lines(lines: impl Iterator<Item = String>) -> Vec<String> {
        let first = lines.take(LINES_MAX);
        first.map(|line| bounded(&line, LINE_BYTES_MAX)).collect()
    }
}

impl Job {
    /// Whether a checkpoint has lost a transaction before any of its output was committed, so that no row of it is in a table.
    #[must_use]
    pub fn has_discarded(&self, id: CheckpointId) -> bool {
        let is_lost = |c: &Checkpoint| c.defect() == Some(CheckpointDefect::LostTransaction);
        // After a partial commit the job waits, until a user accepts a restore or the job's end gives the commit up.
        let may_be_partial = self.blocked.is_transaction_lost()
            || id <= self.output_kept_through
            || self.abandoned_commit.is_some();
        self.checkpoints.get(&id).is_some_and(is_lost) && !may_be_partial
    }

    /// Whether it has completed a checkpoint after `id`, other than those that it has discarded.
    #[must_use]
    pub fn has_continued_from(&self, id: CheckpointId) -> bool {
        let newest = self.checkpoint_stats.newest_completed;
        let mut later = self.checkpoints.keys().filter(|later| **later > id);
        let is_back = self.latest_restorable().is_some_and(|c| c.id == id)
            && self.has_discarded(newest)
            && later.all(|later| self.has_discarded(*later));
        newest > id && !is_back
    }

    /// Whether the job can restart from before its newest checkpoint `id`, as long as its output is uncommitted.
    /// The checkpoint before is retained until that commit, unless another script or job has taken `id`.
    #[must_use]
    pub fn may_discard(&self, id: CheckpointId) -> bool {
        let mut earlier = self.checkpoints.range(..id);
        let has_previous = earlier.any(|(_, c)| c.is_restorable());
        self.mapping_of(id).is_none() && (has_previous || self.mapping.is_none())
    }
}

fn does_not_wait(job: &Job) -> Rejection {
    Rejection::Conflict(format!(
        "job {} is not waiting because of damaged checkpoints",
        job.id
    ))
}

/// Adds an event to the job's exception history.
pub(crate) fn report(job: &mut Job, message: String, now_ms: UnixMillis) {
    let failure = JobFailure {
        at_ms: now_ms,
        attempt_number: job.attempts,
        task: String::new(),
        worker: String::new(),
        message,
    };
    push_exception(job, failure);
}

/// A checkpoint is about to be marked as corrupt.
pub(crate) fn begin(job: &mut Job, id: CheckpointId, reason: &str, now_ms: UnixMillis) {
    if job.status.is_terminal() || job.latest_restorable().is_none_or(|newest| newest.id != id) {
        return;
    }
    match job.blocked.fallback_mut() {
        Some(fallback) => {
            fallback.checkpoints.insert(id);
            fallback.is_accepted = false;
        }
        None => job.blocked.set(BlockReason::CorruptCheckpoint(Fallback::new(
            id, reason, None, now_ms,
        ))),
    }
}

fn mark(job: &mut Job, corrupt: &[CheckpointId], restorable: &[CheckpointId], now_ms: UnixMillis) {
    let Some(fallback) = job.blocked.fallback_mut() else {
        return;
    };
    for checkpoint in job.checkpoints.values_mut().filter(|c| !c.is_retired()) {
        if !checkpoint.has_defect() && corrupt.contains(&checkpoint.id) {
            checkpoint.record(CheckpointEvent::DefectFound(CheckpointDefect::Corrupt));
            fallback.checkpoints.insert(checkpoint.id);
        } else if restorable.contains(&checkpoint.id) && fallback.checkpoints.remove(&checkpoint.id) {
            checkpoint.record(CheckpointEvent::DefectResolved);
        }
    }
    let newest = fallback.newest;
    if !fallback.checkpoints.contains(&newest) {
        job.blocked.lift(Unblock::CheckpointRestorable);
        let message =
            format!("the objects of checkpoint {newest} are available again; the job resumes from it");
        report(job, message, now_ms);
    }
}

/// No worker learns of a checkpoint's completion before its commit. So one without committed output is discarded at once,
/// and the restart from the one before is like any other.
fn lose_transaction(
    job: &mut Job,
    id: CheckpointId,
    defect: CheckpointDefect,
    reason: &str,
    obstacle: Option<&str>,
    now_ms: UnixMillis,
) -> ApplyResult {
    if job.checkpoints.get(&id).is_some_and(|c| c.has_defect()) {
        return Ok(Response::Done);
    }
    let is_committing = |c: &Checkpoint| c.id == id && c.status == CheckpointStatus::Committing;
    if job.blocked.fallback().is_some() || !job.latest_restorable().is_some_and(is_committing) {
        let text = format!("checkpoint {id} of job {} is not waiting for its commit", job.id);
        return Err(Rejection::Conflict(text));
    }
    job.checkpoints
        .entry(id)
        .and_modify(|c| c.record(CheckpointEvent::DefectFound(defect)));
    let reason = bounded(reason, LINE_BYTES_MAX);
    let message = match obstacle {
        Some(obstacle) => {
            let fallback = Fallback::new(id, &reason, Some(obstacle), now_ms);
            job.blocked.set(BlockReason::LostTransaction(fallback));
            format!("checkpoint {id} cannot be committed: {reason}")
        }
        None => {
            // The job's state is another script's again, if the checkpoint was the first of this one.
            let previous = job.latest_restorable().map(|c| c.id).unwrap_or_default();
            if let Some(mapping) = job.mapping.as_mut().filter(|mapping| previous <= mapping.through) {
                mapping.through = id;
            }
            format!("checkpoint {id} is discarded, because its output cannot be committed: {reason}")
        }
    };
    transitions::checkpoint_lost(job, id, &message, now_ms);
    report(job, message, now_ms);
    if !job.status.is_terminal() && job.status != JobStatus::Cancelling {
        if let Some(attempt) = &mut job.attempt {
            attempt.running_ms.get_or_insert(now_ms);
        }
        set_status(job, JobStatus::Restarting, now_ms);
    }
    Ok(Response::Done)
}

fn accept(job: &mut Job, checkpoint: Option<CheckpointId>, now_ms: UnixMillis) -> ApplyResult {
    let restorable = job.latest_restorable().map(|c| c.id);
    let is_transaction_lost = job.blocked.is_transaction_lost();
    let Some(fallback) = job
        .blocked
        .fallback_mut()
        .filter(|fallback| !fallback.obstacles.is_empty())
    else {
        return Err(does_not_wait(job));
    };
    let with_gap = is_transaction_lost.then_some(fallback.newest);
    if let Some(id) = with_gap.filter(|_| checkpoint == with_gap && !fallback.is_accepted) {
        job.blocked.lift(Unblock::CheckpointRestorable);
        job.output_kept_through = job.output_kept_through.max(id);
        job.checkpoints
            .entry(id)
            .and_modify(|c| c.record(CheckpointEvent::DefectResolved));
        let message =
            format!("a user has accepted that the rows of checkpoint {id}'s lost transactions are missing");
        report(job, message, now_ms);
        return Ok(Response::Done);
    }
    if let Some(id) = checkpoint.filter(|_| checkpoint != restorable) {
        let choices = with_gap.into_iter().chain(restorable);
        let choice: String = choices.map(|id| format!("checkpoint {id} or from ")).collect();
        return Err(Rejection::Conflict(format!(
            "job {} cannot be restored from checkpoint {id}; it can restart from {choice}empty state",
            job.id
        )));
    }
    fallback.is_accepted = true;
    job.output_kept_through = job.output_kept_through.max(fallback.newest);
    if checkpoint.is_none() {
        let whole = job.checkpoints.values_mut().filter(|c| !c.has_defect());
        whole.for_each(|c| c.record(CheckpointEvent::Retired));
    }
    Ok(Response::Done)
}

/// An attempt is about to start from the newest restorable checkpoint.
pub(crate) fn fall_back(job: &mut Job, now_ms: UnixMillis) -> Result<(), Rejection> {
    let Some(fallback) = job.blocked.fallback() else {
        return Ok(());
    };
    if fallback.is_waiting() {
        let text = format!("job {} is waiting because its checkpoints are damaged", job.id);
        return Err(Rejection::Conflict(text));
    }
    let from = match job.latest_restorable() {
        Some(checkpoint) => {
            let seconds = now_ms.saturating_sub(checkpoint.triggered_ms) / 1000;
            format!("restores checkpoint {}, which is {seconds} s old", checkpoint.id)
        }
        None => "starts without state".to_owned(),
    };
    let how = match fallback.is_accepted {
        true => format!("a user has accepted that {}", fallback.obstacles.join("; ")),
        false => "its sinks retract the later output, and its sources read that input again".to_owned(),
    };
    let newest = fallback.newest;
    let message = format!("damaged checkpoint {newest} is skipped, and the job {from}: {how}");
    job.blocked.lift(Unblock::AttemptStarted);
    report(job, bounded(&message, 4 * LINE_BYTES_MAX), now_ms);
    Ok(())
}
