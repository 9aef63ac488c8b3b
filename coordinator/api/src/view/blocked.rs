//! Why a job is blocked: by a loss, a permanent error or a lack of memory. The log records it, or a sink reports a
//! blocked row.

use super::ClusterSnapshot;
use holdfast_common::loss::LossId;
use holdfast_common::memory::format_bytes;
use holdfast_machine::blocked::BlockReason;
use holdfast_machine::state::{Job, JobFailure, JobStatus};
use holdfast_rest::model::BlockedInfo;

/// The log has only the error's text. So the worker, which knows the error's kind and its connector, writes the remedy there.
const DRY_RUN_ADVICE: &str =
    "it keeps its checkpoint, writes nothing, and resumes automatically once the cause of the error is gone";
const LOSS_DURING_UPGRADE_ADVICE: &str = "it keeps its checkpoint and writes nothing. To go on with this loss, finish the \
     upgrade with `holdfast features enable`, and run `holdfast accept` with the job";
const HELD_ROW_ADVICE: &str = "the sink retries every few seconds and repeats no other row; the job resumes automatically once the target \
     accepts the row. The table option 'dead-letter.table' skips a row that is itself at fault, but none for a fault of the \
     whole table";

/// `None` if the job is not blocked.
#[must_use]
pub fn blocked(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> Option<BlockedInfo> {
    if !matches!(job.status, JobStatus::Running | JobStatus::Restarting) {
        return None;
    }
    // A dry run that was placed has found enough memory.
    let is_dry_running =
        job.blocked.needs_dry_run() && job.attempt.as_ref().is_some_and(|a| a.running_ms.is_none());
    let logged = job.blocked.reasons().find_map(|reason| match reason {
        // REST has another field for these.
        BlockReason::CorruptCheckpoint(_) | BlockReason::LostTransaction(_) => None,
        BlockReason::OutOfMemory(_) if is_dry_running => None,
        BlockReason::OutOfMemory(stop) => Some(BlockedInfo {
            since: stop.failure.at_ms,
            error: stop.failure.message.clone(),
            advice: format!(
                "it keeps its checkpoint, and resumes automatically once workers have {} of memory available \
                 for each of its slots: 90 % of their memory limit, minus the state of other jobs",
                format_bytes(stop.slot_bytes)
            ),
            is_out_of_memory: true,
            loss: None,
        }),
        BlockReason::PermanentError(failure) => Some(BlockedInfo {
            since: failure.at_ms,
            error: failure.message.clone(),
            advice: match LossId::named_in(&failure.message) {
                Some(_) => LOSS_DURING_UPGRADE_ADVICE.to_owned(),
                None => DRY_RUN_ADVICE.to_owned(),
            },
            is_out_of_memory: false,
            loss: LossId::named_in(&failure.message).map(|id| id.to_string()),
        }),
        BlockReason::Loss(loss) => Some(BlockedInfo {
            since: loss.failure.at_ms,
            error: loss.failure.message.clone(),
            advice: format!(
                "it keeps its checkpoint and writes nothing. To go on with this loss, or after you have repaired it, run \
                 `holdfast accept {} {}`",
                job.id, loss.id
            ),
            is_out_of_memory: false,
            loss: Some(loss.id.to_string()),
        }),
    });
    logged.or_else(|| blocked_row(cluster_snapshot, job))
}

/// The restarts that REST shows. As in Flink, the one that waits for the acceptance of a loss counts already.
pub(super) fn restarts(job: &Job) -> u32 {
    let of_attempt = |failure: &&JobFailure| failure.attempt_number == job.attempts;
    let mut failures = job.exceptions.iter().filter(of_attempt);
    job.restarts() + u32::from(failures.any(|failure| LossId::named_in(&failure.message).is_some()))
}

/// The oldest rejected row that a sink of the current attempt holds.
fn blocked_row(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> Option<BlockedInfo> {
    let attempt = job.attempt.as_ref()?.id;
    let live = cluster_snapshot
        .live
        .jobs
        .get(&job.id)
        .filter(|live| live.attempt == attempt)?;
    let held = live
        .tasks
        .values()
        .filter_map(|task| task.report.blocked_row.as_ref());
    held.min_by_key(|row| row.since_ms).map(|row| BlockedInfo {
        since: row.since_ms,
        error: row.error.clone(),
        advice: HELD_ROW_ADVICE.to_owned(),
        is_out_of_memory: false,
        loss: None,
    })
}
