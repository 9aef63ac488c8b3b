//! `savepoint`, `checkpoint`, `stop` and `cancel`, through Flink's routes.

use super::absolute;
use super::args::{CancelArgs, CheckpointArgs, SavepointArgs, StopArgs};
use super::operation::{REQUEST_DEADLINE, Request, took};
use crate::args::{JobArgs, Output, Target};
use crate::commands::resolve::resolve;
use crate::commands::{jobs, print, print_json};
use crate::connect;
use crate::exit::{Exit, Failure};
use crate::output::or_dash;
use holdfast_rest::client::{Idempotency, RestClient, RestRequest};
use holdfast_rest::model::OperationInfo;
use hyper::Method;
use serde_json::json;

fn location(savepoint: &OperationInfo) -> String {
    or_dash(savepoint.location.as_deref())
}

/// `savepoint`.
pub async fn savepoint(args: &SavepointArgs) -> Result<Exit, Failure> {
    if let Some(path) = &args.dispose {
        return dispose(&args.target, &absolute(path)).await;
    }
    let client = connect::connect(&args.target)?;
    let job = resolve(&client, args.id.as_deref().unwrap_or_default()).await?;
    let request = Request::new(&job, "savepoint");
    let directory = args.directory.as_deref().map(absolute);
    request
        .send(&client, "savepoints", json!({ "target-directory": directory }))
        .await?;
    let text = |done: &OperationInfo| format!("savepoint completed in {}: {}", took(done), location(done));
    request
        .finish(&client, args.flags.detach, args.target.output, text)
        .await
}

async fn dispose(target: &Target, path: &str) -> Result<Exit, Failure> {
    let client = connect::connect(target)?;
    let call = RestRequest::new(Method::POST, "/v1/savepoint-disposal", Idempotency::Idempotent)
        .header("content-type", "application/json")
        .body(json!({ "savepoint-path": path }).to_string())
        .deadline(REQUEST_DEADLINE);
    // Holdfast answers when the savepoint is deleted, so there is no status to poll.
    client.call(&call).await?;
    match target.output {
        Output::Json => print_json(&json!({ "disposed": path }))?,
        Output::Table => print(&format!("savepoint {path} deleted\n")),
    }
    Ok(Exit::Ok)
}

/// `checkpoint`.
pub async fn checkpoint(args: &CheckpointArgs) -> Result<Exit, Failure> {
    let client = connect::connect(&args.job.target)?;
    let job = resolve(&client, &args.job.id).await?;
    let request = Request::new(&job, "checkpoint");
    let kind = if args.full { "FULL" } else { "CONFIGURED" };
    request
        .send(&client, "checkpoints", json!({ "checkpointType": kind }))
        .await?;
    let text = |done: &OperationInfo| {
        format!(
            "checkpoint {} completed in {}",
            or_dash(done.checkpoint),
            took(done)
        )
    };
    request.finish(&client, false, args.job.target.output, text).await
}

async fn request_stop(
    client: &RestClient,
    job: &str,
    directory: Option<&str>,
    drains: bool,
) -> Result<Request, Failure> {
    let request = Request::new(&resolve(client, job).await?, "stop");
    let body = json!({ "targetDirectory": directory.map(absolute), "drain": drains });
    request.send(client, "stop", body).await?;
    Ok(request)
}

/// `stop`.
pub async fn stop(args: &StopArgs) -> Result<Exit, Failure> {
    let client = connect::connect(&args.job.target)?;
    let request = request_stop(&client, &args.job.id, args.directory.as_deref(), args.drain).await?;
    let verb = if args.drain { "drained" } else { "stopped" };
    let text = |done: &OperationInfo| format!("job {} {verb} with savepoint {}", request.job, location(done));
    request
        .finish(&client, args.flags.detach, args.job.target.output, text)
        .await
}

/// `STOP JOB … WITH SAVEPOINT`. Returns the savepoint's location.
///
/// # Errors
/// If the stop is refused or fails.
pub async fn stop_with_savepoint(
    client: &RestClient,
    job: &str,
    directory: Option<&str>,
    drains: bool,
) -> Result<String, Failure> {
    let request = request_stop(client, job, directory, drains).await?;
    Ok(location(&request.completed(client).await?))
}

/// `cancel`.
pub async fn cancel(args: &CancelArgs) -> Result<Exit, Failure> {
    let (id, directory) = match (&args.id, &args.with_savepoint) {
        (Some(id), Some(directory)) => (id, directory.as_deref()),
        // In Flink's `cancel -s JOB` the flag has taken the job for its directory.
        (None, Some(Some(id))) => (id, None),
        (Some(id), None) => {
            let job = JobArgs {
                id: id.clone(),
                target: args.target.clone(),
            };
            return jobs::cancel(&job).await;
        }
        (None, _) => {
            return Err(Failure::usage(
                "name the job to cancel; `holdfast jobs` lists the jobs",
            ));
        }
    };
    let client = connect::connect(&args.target)?;
    let job = resolve(&client, id).await?;
    let request = Request::new(&job, "savepoint");
    let body = json!({ "target-directory": directory.map(absolute), "cancel-job": true });
    request.send(&client, "savepoints", body).await?;
    let text = |done: &OperationInfo| format!("cancelling job {job} with savepoint {}", location(done));
    request.finish(&client, false, args.target.output, text).await
}
