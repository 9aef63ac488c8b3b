//! Waits until a job has started. As for an update, that is when its script has completed a checkpoint.

use super::UNREACHABLE_TIMEOUT;
use super::operation::{POLL_INTERVAL, PendingOperation, REPORT_WAIT_AFTER};
use crate::error::CliError;
use crate::output::printable;
use holdfast_rest::client::{RestClient, RestRequest};
use holdfast_rest::model::{
    CheckpointStatistics, ExceptionEntry, JobDetails, JobExceptions, JobWarning, SERVER_UNAVAILABLE,
    is_terminal_state,
};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::time::{Duration, Instant};

/// A job that has run for so long without a checkpoint is asked for one. The leader confirms an update after the same time.
const CHECKPOINT_AFTER_MS: i64 = 5_000;
/// How long a job that was blocked before the command gets to notice that the cause is gone. A blocked sink retries thrice in it.
const UNBLOCK_WAIT: Duration = Duration::from_secs(6);
/// One failure may be that of a worker, for which no update is rolled back either. The script's own failure repeats.
const FAILURES_MAX: usize = 2;

/// Since when a job exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobAge {
    /// This command has submitted it.
    New,
    /// An earlier command has. Only its later failures count, and any checkpoint shows that it has started.
    Existing,
}

async fn read<T: DeserializeOwned>(client: &RestClient, job: &str, below: &str) -> Result<T, CliError> {
    let request = RestRequest::get(format!("/v1/jobs/{job}{below}")).deadline(UNREACHABLE_TIMEOUT);
    let unknown = format!("job {job} is submitted, but it is unknown whether it has started");
    client
        .read(&request)
        .await
        .map_err(|error| CliError::from(error).context(unknown))
}

fn outage(details: &JobDetails) -> Option<&JobWarning> {
    details
        .warnings
        .iter()
        .find(|warning| warning.kind == SERVER_UNAVAILABLE)
}

/// What the job waits for, or its last error.
fn obstacle(details: &JobDetails, failures: &[ExceptionEntry]) -> String {
    if let Some(blocked) = &details.blocked {
        return format!("{}; {}", blocked.error, blocked.advice);
    }
    match (failures.first(), details.warnings.first()) {
        (Some(failure), _) => failure.stacktrace.clone(),
        (None, Some(warning)) => format!("{}; {}", warning.message, warning.advice),
        (None, None) => format!("it is {} without a completed checkpoint", details.state),
    }
}

/// The error of a job that has not started. `what` is a verb phrase about the job.
pub fn not_started(details: &JobDetails, what: &str, cause: &str) -> CliError {
    let JobDetails { name, jid, .. } = details;
    let next = match is_terminal_state(&details.state) {
        true => String::new(),
        false => format!(
            "\nThe job keeps trying; apply a corrected script, or run `holdfast cancel {jid}`. Correct a source's topic or \
             path with `holdfast update {jid} FILE --reset-source TABLE`"
        ),
    };
    let failure = format!("job '{name}' ({jid}) {what}: {cause}");
    let lines: Vec<String> = failure.lines().map(printable).collect();
    CliError::error(lines.join("\n") + &next)
}

/// Waits until the job has completed a checkpoint or read all its input, and returns its details of that moment.
///
/// # Errors
/// With the job's error if it ends, is blocked or keeps failing before that, or with what it waits for when `timeout` has
/// passed since `began`.
pub async fn await_start(
    client: &RestClient,
    job: &str,
    age: JobAge,
    began: Instant,
    timeout: Duration,
) -> Result<JobDetails, CliError> {
    let mut report_at = Some(began + REPORT_WAIT_AFTER);
    let mut failures_from_ms = (age == JobAge::New).then_some(0);
    let mut asked_attempt = None;
    loop {
        // The details come second, so that they show what has happened before the checkpoint.
        let checkpoints: CheckpointStatistics = read(client, job, "/checkpoints").await?;
        let details: JobDetails = read(client, job, "?subtasks=false").await?;
        let is_healthy =
            details.blocked.is_none() && outage(&details).is_none() && details.state == "RUNNING";
        let has_checkpoint = checkpoints.counts.completed > 0;
        if details.state == "FINISHED" || (has_checkpoint && is_healthy) {
            return Ok(details);
        }
        if has_checkpoint && age == JobAge::Existing {
            if details.blocked.is_some() || outage(&details).is_some() {
                notify!(
                    "warning: job '{}': {}",
                    details.name,
                    printable(&obstacle(&details, &[]))
                );
            }
            return Ok(details);
        }
        let from_ms = *failures_from_ms.get_or_insert(details.now.unsigned_abs());
        let failures = read::<JobExceptions>(client, job, "/exceptions")
            .await?
            .exception_history
            .entries;
        let recent = failures
            .iter()
            .filter(|failure| failure.timestamp >= from_ms)
            .count();
        let is_blocked = details.blocked.is_some() && (age == JobAge::New || began.elapsed() >= UNBLOCK_WAIT);
        let cause = obstacle(&details, &failures);
        if is_terminal_state(&details.state) || is_blocked || recent >= FAILURES_MAX {
            return Err(not_started(&details, "failed to start", &cause));
        }
        if began.elapsed() >= timeout {
            // The snapshot of a CDC table without a key postpones checkpoints for as long as it takes.
            if is_healthy && recent == 0 && details.records_in > 0 && checkpoints.counts.failed == 0 {
                notify!(
                    "warning: job '{}' reads its input, but has no checkpoint yet",
                    details.name
                );
                return Ok(details);
            }
            let what = format!("has not started within {} s (--start-timeout)", timeout.as_secs());
            return Err(not_started(&details, &what, &cause));
        }
        let running_since_ms = details.timestamps.get("RUNNING").copied().unwrap_or(details.now);
        if is_healthy
            && details.now - running_since_ms >= CHECKPOINT_AFTER_MS
            && asked_attempt != Some(details.attempt)
        {
            asked_attempt = Some(details.attempt);
            let body = json!({ "checkpointType": "CONFIGURED" });
            // The request is refused if the job has just ended, which the next poll shows.
            let _ = PendingOperation::new(job, "checkpoint")
                .send(client, "checkpoints", body)
                .await;
        }
        if report_at.take_if(|at| *at <= Instant::now()).is_some() {
            notify!(
                "still waiting for job '{}' to start: {}",
                details.name,
                printable(&cause)
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
