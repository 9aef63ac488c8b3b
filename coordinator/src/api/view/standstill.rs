//! A job that stands still at a permanent error: the log says so, or a sink reports that it holds a row.

use super::Scene;
use holdfast_machine::state::{Job, JobStatus};
use serde::{Deserialize, Serialize};

/// Why a job stands still.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standstill {
    /// Since when, in milliseconds since the epoch.
    pub since: u64,
    /// The error, with its position and script line.
    pub error: String,
    /// What happens next, and what a person can do.
    pub advice: String,
}

const DRY_RUN_ADVICE: &str = "it keeps its checkpoint, writes nothing, and goes on by itself once the cause is gone: \
                              correct or remove the input record (delete Kafka records only if the table has \
                              'properties.auto.offset.reset' = 'earliest'). For a script that sets bad records aside, use the \
                              table option 'dead-letter.table' or TRY_CAST";
const HELD_ROW_ADVICE: &str = "the sink retries every few seconds and repeats no other row; the job goes on by itself once \
                               the target accepts the row. For a script that sets such rows aside, use the table option \
                               'dead-letter.table'";

/// `None` if the job does not stand still.
#[must_use]
pub fn standstill(scene: Scene<'_>, job: &Job) -> Option<Standstill> {
    if !matches!(job.status, JobStatus::Running | JobStatus::Restarting) {
        return None;
    }
    if let Some(failure) = &job.standstill {
        return Some(Standstill {
            since: failure.at_ms,
            error: failure.message.clone(),
            advice: DRY_RUN_ADVICE.to_owned(),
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
        .filter_map(|task| task.report.held_row.as_ref());
    held.min_by_key(|row| row.since_ms).map(|row| Standstill {
        since: row.since_ms,
        error: row.error.clone(),
        advice: HELD_ROW_ADVICE.to_owned(),
    })
}
