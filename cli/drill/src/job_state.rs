//! What the REST API's view of a job means for a drill of any kind.

use crate::{DrillError, NotSteady};
use holdfast_rest::model::{CheckpointConfigInfo, JobDetails, SubtaskInfo};

/// The corrupt objects that an error names.
const OBJECTS_MAX: usize = 3;

/// The subtasks of all vertices.
pub fn tasks(job: &JobDetails) -> impl Iterator<Item = &SubtaskInfo> {
    job.vertices.iter().flat_map(|vertex| &vertex.subtasks)
}

pub fn is_finished(job: &JobDetails) -> bool {
    job.state == "FINISHED"
}

/// The longest time between two checkpoints that the settings ask for; 0 without periodic checkpoints.
pub fn checkpoint_interval_ms(config: &CheckpointConfigInfo) -> u64 {
    match config.interval {
        0 => 0,
        interval_ms => interval_ms.max(config.min_pause),
    }
}

/// Checks that a job and all its tasks run.
///
/// # Errors
/// If they do not.
pub fn running(job: &JobDetails) -> Result<(), NotSteady> {
    let waiting = tasks(job)
        .filter(|task| task.status != "RUNNING" && task.status != "FINISHED")
        .count();
    if job.state == "RUNNING" && waiting == 0 && !job.vertices.is_empty() {
        return Ok(());
    }
    Err(NotSteady::JobNotRunning {
        state: job.state.clone(),
        tasks: waiting,
    })
}

/// Checks that a job runs, or will run again by itself. `exception` gives the error of a job that has ended.
///
/// # Errors
/// If it is blocked, cannot restore, has failed or is cancelled.
pub async fn check_alive(
    job: &JobDetails,
    exception: impl AsyncFnOnce() -> String,
) -> Result<(), DrillError> {
    let (condition, error) = if let Some(blocked) = &job.blocked {
        (format!("is blocked {}", blocked.cause()), blocked.error.clone())
    } else if let Some(damage) = &job.damage {
        (
            "cannot restore".to_owned(),
            format!("it {}", damage.summary(OBJECTS_MAX)),
        )
    } else if matches!(job.state.as_str(), "FAILED" | "CANCELED") {
        (format!("is {}", job.state), exception().await)
    } else {
        return Ok(());
    };
    Err(DrillError::JobFailed {
        name: job.name.clone(),
        condition,
        error,
    })
}
