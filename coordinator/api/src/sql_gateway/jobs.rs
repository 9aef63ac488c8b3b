//! The statements that act on jobs: INSERT, SHOW JOBS, DESCRIBE JOB and STOP JOB.

use super::caller::{SqlCaller, internal_error};
use super::result::StatementResult;
use super::statement::StatementOutcome;
use crate::ApiError;
use crate::script_results::{choose_job, job_rows};
use axum::http::{Method, StatusCode};
use holdfast_rest::model::{
    JobExceptions, JobStatusInfo, JobSummary, JobsOverview, OperationInfo, SubmittedJob, is_terminal_state,
};
use holdfast_sql::{StopJob, StopMode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::time::Duration;

/// Between two checks whether a job or a savepoint has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Submits a script, and returns the id of its first job.
pub(super) async fn submit(caller: &SqlCaller, sql: &str) -> Result<String, ApiError> {
    match caller.call::<SubmittedJob>(Method::POST, "/v1/jobs", sql).await {
        Ok(job) => Ok(job.id),
        // An earlier try may have reached the log, whatever the last one says.
        Err(error) if error.status() == StatusCode::SERVICE_UNAVAILABLE => Err(ApiError::outcome_unknown(
            "no leader has confirmed the job, so it may or may not have been submitted; check with SHOW JOBS when a \
             majority of the coordinators is up",
        )),
        Err(error) => Err(error),
    }
}

pub(super) async fn cancel(caller: &SqlCaller, job: &str) -> Result<(), ApiError> {
    caller
        .call::<Value>(Method::PATCH, &format!("/v1/jobs/{job}"), "")
        .await
        .map(drop)
}

/// The error for a job that has failed or was cancelled.
pub(super) fn unfinished(job: &str, status: &str, cause: Option<String>) -> ApiError {
    let what = if status == "CANCELED" {
        "was cancelled"
    } else {
        "failed"
    };
    let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
    internal_error(format!("job {job} {what}{cause}"))
}

/// Reads a resource until it has ended, also through a lost quorum.
async fn poll<T: DeserializeOwned>(
    caller: &SqlCaller,
    path: String,
    has_ended: fn(&T) -> bool,
) -> Result<T, ApiError> {
    loop {
        match caller.get(&path).await {
            Ok(resource) if has_ended(&resource) => return Ok(resource),
            Err(error) if error.status() != StatusCode::SERVICE_UNAVAILABLE => return Err(error),
            _ => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// With `waits` (`table.dml-sync`) the result comes at the job's end.
pub(super) async fn insert(caller: &SqlCaller, sql: &str, waits: bool) -> Result<StatementOutcome, ApiError> {
    let job = submit(caller, sql).await?;
    let result = StatementResult::of_insert(&job);
    if !waits {
        return Ok(StatementOutcome::Done(result));
    }
    let caller = caller.clone();
    Ok(StatementOutcome::Waiting(Box::pin(async move {
        let path = format!("/v1/jobs/{job}/status");
        let end = poll::<JobStatusInfo>(&caller, path, |job| is_terminal_state(&job.status)).await?;
        if end.status == "FINISHED" {
            return Ok(result);
        }
        let exceptions: JobExceptions = caller.get(&format!("/v1/jobs/{job}/exceptions")).await?;
        Err(unfinished(&job, &end.status, exceptions.root_exception))
    })))
}

async fn all(caller: &SqlCaller) -> Result<Vec<JobSummary>, ApiError> {
    Ok(caller.get::<JobsOverview>("/v1/jobs/overview").await?.jobs)
}

/// Lists one job, or all.
pub(super) async fn show(caller: &SqlCaller, only: Option<&str>) -> Result<StatementResult, ApiError> {
    let rows = job_rows(all(caller).await?, only)?;
    Ok(StatementResult::table(
        &["job id", "job name", "status", "start time"],
        rows,
    ))
}

pub(super) async fn stop(caller: &SqlCaller, stop: &StopJob) -> Result<StatementOutcome, ApiError> {
    let job = choose_job(&stop.job, &all(caller).await?)?;
    if stop.mode == StopMode::Cancel {
        cancel(caller, &job).await?;
        return Ok(StatementOutcome::Done(StatementResult::ok()));
    }
    let id = caller.request_id();
    let drains = stop.mode == StopMode::Drain;
    let body = json!({ "targetDirectory": stop.directory, "drain": drains, "triggerId": id });
    caller
        .call::<Value>(Method::POST, &format!("/v1/jobs/{job}/stop"), &body.to_string())
        .await?;
    let caller = caller.clone();
    Ok(StatementOutcome::Waiting(Box::pin(async move {
        let path = format!("/v1/jobs/{job}/operations/{id}");
        let end = poll::<OperationInfo>(&caller, path, |stop| stop.ended_ms.is_some()).await?;
        match end.failure {
            Some(reason) => Err(internal_error(format!(
                "failed to stop job {job} with a savepoint: {reason}"
            ))),
            None => Ok(StatementResult::cell(
                "savepoint path",
                &end.location.unwrap_or_default(),
            )),
        }
    })))
}
