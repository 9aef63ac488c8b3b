//! A job that stands still at a permanent error or for lack of memory: the log says so, or a sink reports that it holds a row.

use super::Scene;
use holdfast_common::memory::format_bytes;
use holdfast_machine::state::{Job, JobStatus};
use holdfast_rest::model::BlockedInfo;

const DRY_RUN_ADVICE: &str = "it keeps its checkpoint, writes nothing, and goes on by itself once the cause is gone: \
                              correct or remove the input record (delete Kafka records only if the table has \
                              'properties.auto.offset.reset' = 'earliest'). For a script that sets bad records aside, use the \
                              table option 'dead-letter.table' or TRY_CAST";
const HELD_ROW_ADVICE: &str = "the sink retries every few seconds and repeats no other row; the job goes on by itself once \
                               the target accepts the row. For a script that sets such rows aside, use the table option \
                               'dead-letter.table'";

/// `None` if the job does not stand still.
#[must_use]
pub fn standstill(scene: Scene<'_>, job: &Job) -> Option<BlockedInfo> {
    if !matches!(job.status, JobStatus::Running | JobStatus::Restarting) {
        return None;
    }
    // A dry run that was placed has found room.
    let is_dry_running =
        job.standstill.is_some() && job.attempt.as_ref().is_some_and(|a| a.running_ms.is_none());
    if let Some(stop) = job.out_of_memory.as_ref().filter(|_| !is_dry_running) {
        return Some(BlockedInfo {
            since: stop.failure.at_ms,
            error: stop.failure.message.clone(),
            advice: format!(
                "it keeps its checkpoint, and goes on by itself once workers have {} of room for each of its slots: 90 % of \
                 their memory limit, less the state of other jobs",
                format_bytes(stop.slot_bytes)
            ),
            is_out_of_memory: true,
        });
    }
    if let Some(failure) = &job.standstill {
        return Some(BlockedInfo {
            since: failure.at_ms,
            error: failure.message.clone(),
            advice: DRY_RUN_ADVICE.to_owned(),
            is_out_of_memory: false,
        });
    }
    let attempt = job.attempt.as_ref()?.id;
    let live = scene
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
    })
}
