//! Transitions of a job whose newest checkpoint is damaged ([`CheckpointDamage`]): the leader's findings, the user's
//! acceptance, and the attempt that falls back to an older checkpoint. Sinks retract output after that attempt's entry, so
//! the damaged checkpoints are never restored afterwards.
//!
//! A checkpoint with a lost transaction counts as damaged too (docs/internals/adr/0066).

use crate::apply::{ApplyResult, bounded};
use crate::command::{Command, Rejection, Response};
use crate::jobs::{find, find_live, push_exception, set_status};
use crate::operations::transitions;
use crate::state::{CheckpointDamage, Job, JobFailure, JobStatus, State};
use holdfast_common::CheckpointId;
use holdfast_common::clock::UnixMillis;
use std::collections::BTreeSet;

/// Lines of each list of a [`CheckpointDamage`], and their bytes. `holdfast checkpoints fsck` lists all objects.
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
            let Some(damage) = job.damage.as_mut().filter(|damage| !damage.is_accepted) else {
                return Err(does_not_wait(job));
            };
            damage.objects = CheckpointDamage::lines(objects.iter().cloned());
            damage.obstacles = CheckpointDamage::lines(obstacles.iter().cloned());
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
            let job = match obstacle {
                Some(_) => find_live(state, *job)?,
                None => find(state, *job)?,
            };
            lose_transaction(job, *checkpoint, reason, obstacle.as_deref(), now_ms)
        }
        Command::AcceptRestore { job, checkpoint } => accept(find_live(state, *job)?, *checkpoint, now_ms),
        other => unreachable!("not a command of this module: {other:?}"),
    }
}

impl CheckpointDamage {
    /// What the log keeps of one of its lists.
    #[must_use]
    pub fn lines(lines: impl Iterator<Item = String>) -> Vec<String> {
        let first = lines.take(LINES_MAX);
        first.map(|line| bounded(&line, LINE_BYTES_MAX)).collect()
    }
}

impl Job {
    /// Whether the job can restart from before its newest checkpoint `id`, as long as its output is uncommitted or retractable.
    /// The checkpoint before is retained until that commit, unless another script or job has taken `id`.
    #[must_use]
    pub fn may_discard(&self, id: CheckpointId) -> bool {
        let mut earlier = self.checkpoints.range(..id);
        let has_previous = earlier.any(|(_, c)| !c.retired && !c.damaged);
        self.mapping_of(id).is_none() && (has_previous || self.mapping.is_none())
    }
}

fn does_not_wait(job: &Job) -> Rejection {
    Rejection::Conflict(format!(
        "job {} is not waiting because of damaged checkpoints",
        job.id
    ))
}

fn report(job: &mut Job, message: String, now_ms: UnixMillis) {
    let failure = JobFailure {
        at_ms: now_ms,
        attempt_number: job.attempts,
        task: String::new(),
        worker: String::new(),
        message,
    };
    push_exception(job, failure);
}

/// A checkpoint is about to be marked as damaged.
pub(crate) fn begin(job: &mut Job, id: CheckpointId, reason: &str, now_ms: UnixMillis) {
    if job.status.is_terminal() || job.latest_restorable().is_none_or(|newest| newest.id != id) {
        return;
    }
    let damage = job.damage.get_or_insert_with(|| CheckpointDamage {
        since_ms: now_ms,
        newest: id,
        checkpoints: BTreeSet::new(),
        objects: vec![bounded(reason, LINE_BYTES_MAX)],
        obstacles: Vec::new(),
        is_accepted: false,
        is_transaction_lost: false,
    });
    damage.checkpoints.insert(id);
    damage.is_accepted = false;
}

fn mark(job: &mut Job, damaged: &[CheckpointId], restorable: &[CheckpointId], now_ms: UnixMillis) {
    let Some(damage) = &mut job.damage else {
        return;
    };
    for checkpoint in job.checkpoints.values_mut().filter(|c| !c.retired) {
        if !checkpoint.damaged && damaged.contains(&checkpoint.id) {
            checkpoint.damaged = true;
            damage.checkpoints.insert(checkpoint.id);
        } else if restorable.contains(&checkpoint.id) && damage.checkpoints.remove(&checkpoint.id) {
            checkpoint.damaged = false;
        }
    }
    let newest = damage.newest;
    if !damage.checkpoints.contains(&newest) {
        job.damage = None;
        let message =
            format!("the objects of checkpoint {newest} are available again; the job resumes from it");
        report(job, message, now_ms);
    }
}

/// No worker learns of a checkpoint's completion before its commit. So one whose committed output, if any, the sinks can
/// retract is discarded at once, and the restart from the one before is like any other.
fn lose_transaction(
    job: &mut Job,
    id: CheckpointId,
    reason: &str,
    obstacle: Option<&str>,
    now_ms: UnixMillis,
) -> ApplyResult {
    if job.checkpoints.get(&id).is_some_and(|c| c.damaged) {
        return Ok(Response::Done);
    }
    if job.damage.is_some() || job.latest_restorable().is_none_or(|c| c.id != id || c.committed) {
        let text = format!("checkpoint {id} of job {} is not waiting for its commit", job.id);
        return Err(Rejection::Conflict(text));
    }
    job.checkpoints.entry(id).and_modify(|c| c.damaged = true);
    let reason = bounded(reason, LINE_BYTES_MAX);
    let message = match obstacle {
        Some(obstacle) => {
            job.damage = Some(CheckpointDamage {
                since_ms: now_ms,
                newest: id,
                checkpoints: BTreeSet::from([id]),
                objects: vec![reason.clone()],
                obstacles: vec![bounded(obstacle, LINE_BYTES_MAX)],
                is_accepted: false,
                is_transaction_lost: true,
            });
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
    let Some(damage) = job.damage.as_mut().filter(|damage| !damage.obstacles.is_empty()) else {
        return Err(does_not_wait(job));
    };
    let with_gap = damage.is_transaction_lost.then_some(damage.newest);
    if let Some(id) = with_gap.filter(|_| checkpoint == with_gap && !damage.is_accepted) {
        job.damage = None;
        job.output_kept_through = job.output_kept_through.max(id);
        job.checkpoints.entry(id).and_modify(|c| c.damaged = false);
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
    damage.is_accepted = true;
    job.output_kept_through = job.output_kept_through.max(damage.newest);
    if checkpoint.is_none() {
        let whole = job.checkpoints.values_mut().filter(|c| !c.damaged);
        whole.for_each(|c| c.retired = true);
    }
    Ok(Response::Done)
}

/// An attempt is about to start from the newest restorable checkpoint.
pub(crate) fn fall_back(job: &mut Job, now_ms: UnixMillis) -> Result<(), Rejection> {
    if job.damage.as_ref().is_some_and(CheckpointDamage::is_waiting) {
        let text = format!("job {} is waiting because its checkpoints are damaged", job.id);
        return Err(Rejection::Conflict(text));
    }
    let Some(damage) = job.damage.take() else {
        return Ok(());
    };
    let from = match job.latest_restorable() {
        Some(checkpoint) => {
            let seconds = now_ms.saturating_sub(checkpoint.triggered_ms) / 1000;
            format!("restores checkpoint {}, which is {seconds} s old", checkpoint.id)
        }
        None => "starts without state".to_owned(),
    };
    let how = match damage.is_accepted {
        true => format!("a user has accepted that {}", damage.obstacles.join("; ")),
        false => "its sinks retract the later output, and its sources read that input again".to_owned(),
    };
    let newest = damage.newest;
    let message = format!("damaged checkpoint {newest} is skipped, and the job {from}: {how}");
    report(job, bounded(&message, 4 * LINE_BYTES_MAX), now_ms);
    Ok(())
}
