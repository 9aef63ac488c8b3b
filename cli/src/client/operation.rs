//! Asking for an operation on a job, waiting for its outcome, and listing a job's operations.

use super::resolve::resolve;
use super::submit::absolute;
use super::{UNREACHABLE_TIMEOUT, connect};
use crate::args::{JobArgs, OutputFormat};
use crate::error::CliError;
use crate::output::console::{print, print_json};
use crate::output::{TerminalTable, colours, or_dash, printable, row_warnings, span, timestamp};
use holdfast_common::clock::Random;
use holdfast_local::exit::Exit;
use holdfast_local::random::SystemRandom;
use holdfast_rest::client::{Idempotency, Method, RestClient, RestError, RestRequest, StatusCode, encode};
use holdfast_rest::model::{JobDetails, LEFTOVERS, OperationInfo, OperationList};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// A new leader may have to be elected, and a directory opened.
pub const REQUEST_DEADLINE: Duration = Duration::from_secs(60);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After this time the command reports what it is waiting for.
pub(super) const REPORT_WAIT_AFTER: Duration = Duration::from_secs(10);
/// How long a command that has ended a job waits for the job's details.
const LEFTOVERS_DEADLINE: Duration = Duration::from_secs(5);
/// Operations that `holdfast job` shows.
const OPERATIONS_SHOWN: usize = 5;

#[derive(Debug, Clone)]
pub struct PendingOperation {
    pub job: String,
    pub id: String,
    /// What messages call it.
    pub label: &'static str,
}

impl PendingOperation {
    /// With a fresh id, in the form of Flink's trigger ids.
    #[must_use]
    pub fn new(job: &str, label: &'static str) -> Self {
        Self {
            job: job.to_owned(),
            id: format!("{:032x}", SystemRandom.next_u128()),
            label,
        }
    }

    /// Posts `body` with the id to a route below the job. A repetition starts no second operation.
    pub async fn send(&self, client: &RestClient, route: &str, mut body: Value) -> Result<(), CliError> {
        body["triggerId"] = self.id.as_str().into();
        let call = RestRequest::new(
            Method::POST,
            format!("/v1/jobs/{}/{route}", self.job),
            Idempotency::Idempotent,
        )
        .header("content-type", "application/json")
        .header("idempotency-key", &self.id)
        .body(body.to_string())
        .deadline(REQUEST_DEADLINE);
        client.call(&call).await?;
        Ok(())
    }

    /// Waits until it has completed.
    ///
    /// # Errors
    /// With its reason if it has failed.
    pub async fn completed(&self, client: &RestClient) -> Result<OperationInfo, CliError> {
        self.succeeded(self.ended(client).await?)
    }

    /// Waits until it has completed or failed.
    pub async fn ended(&self, client: &RestClient) -> Result<OperationInfo, CliError> {
        self.wait(client, |operation| operation.ended_ms.is_some()).await
    }

    fn succeeded(&self, operation: OperationInfo) -> Result<OperationInfo, CliError> {
        match &operation.failure {
            Some(reason) => Err(CliError::error(format!(
                "the {} of job {} failed: {reason}",
                self.label, self.job
            ))),
            None => Ok(operation),
        }
    }

    async fn wait(
        &self,
        client: &RestClient,
        is_enough: impl Fn(&OperationInfo) -> bool,
    ) -> Result<OperationInfo, CliError> {
        let path = format!("/v1/jobs/{}/operations/{}", self.job, encode(&self.id));
        let call = RestRequest::get(path).deadline(UNREACHABLE_TIMEOUT);
        let mut report_at = Some(Instant::now() + REPORT_WAIT_AFTER);
        loop {
            let operation: OperationInfo = client.read(&call).await.map_err(|error| {
                CliError::error(format!(
                    "the {} was accepted, but its outcome is unknown: {error}; `holdfast job {}` shows it",
                    self.label, self.job
                ))
            })?;
            if is_enough(&operation) {
                return Ok(operation);
            }
            if report_at.take_if(|at| *at <= Instant::now()).is_some() {
                self.report_waiting(client).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn report_waiting(&self, client: &RestClient) {
        let Self { job, label, .. } = self;
        let details = client
            .read::<JobDetails>(&RestRequest::get(format!("/v1/jobs/{job}")))
            .await;
        let state = details.map(|details| format!("; the job is {}", details.state));
        notify!(
            "still waiting for the {label}{}. It continues after Ctrl-C, and `holdfast job {job}` shows it",
            state.unwrap_or_default()
        );
    }

    /// Waits unless `detaches`, and prints the outcome: as JSON, or the line that `text` makes of it.
    pub async fn finish(
        &self,
        client: &RestClient,
        detaches: bool,
        output: OutputFormat,
        text: impl FnOnce(&OperationInfo) -> String,
    ) -> Result<Exit, CliError> {
        if detaches {
            match output {
                OutputFormat::Json => print_json(&json!({ "jobid": self.job, "id": self.id }))?,
                OutputFormat::Table => print(&self.accepted()),
            }
            return Ok(Exit::Ok);
        }
        let operation = self.ended(client).await?;
        if output == OutputFormat::Json {
            let mut answer = json!(operation);
            answer["jobid"] = self.job.as_str().into();
            print_json(&answer)?;
        }
        let operation = self.succeeded(operation)?;
        if output == OutputFormat::Table {
            print(&format!("{}\n", text(&operation)));
        }
        Ok(Exit::Ok)
    }

    /// The line for a request that is not waited for.
    pub fn accepted(&self) -> String {
        format!("{} of job {} requested ({})\n", self.label, self.job, self.id)
    }
}

/// A job's operations, newest first. None at a leader of a release without them.
///
/// # Errors
/// If no coordinator answers.
pub async fn list(client: &RestClient, job: &str) -> Result<Vec<OperationInfo>, CliError> {
    let call = RestRequest::get(format!("/v1/jobs/{job}/operations")).deadline(REQUEST_DEADLINE);
    match client.read::<OperationList>(&call).await {
        Ok(answer) => Ok(answer.operations),
        Err(RestError::Rejected { status, .. }) if status == StatusCode::NOT_FOUND => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

/// Waits until a job that starts from a savepoint has its own copy of it. Returns the savepoint's location.
///
/// # Errors
/// With the reason if the restore has failed.
pub async fn restored(client: &RestClient, job: &str) -> Result<Option<String>, CliError> {
    let operations = list(client, job).await?;
    let Some(restore) = operations
        .into_iter()
        .find(|operation| operation.kind == "RESTORE")
    else {
        return Ok(None);
    };
    let request = PendingOperation {
        job: job.to_owned(),
        id: restore.id,
        label: "restore",
    };
    let restore = request
        .wait(client, |operation| operation.status != "PENDING")
        .await?;
    Ok(request.succeeded(restore)?.location)
}

/// From the request to the end, as text.
pub fn duration_text(operation: &OperationInfo) -> String {
    let ended_ms = operation.ended_ms;
    ended_ms.map_or_else(
        || "-".to_owned(),
        |ms| span(ms.saturating_sub(operation.requested_ms)),
    )
}

/// The newest operations, after an empty line; nothing if there are none.
#[must_use]
pub fn table(operations: &[OperationInfo]) -> String {
    if operations.is_empty() {
        return String::new();
    }
    let mut table = TerminalTable::new(&["OPERATION", "STATE", "REQUESTED", "DURATION", "RESULT"]);
    for operation in operations.iter().take(OPERATIONS_SHOWN) {
        table.row([
            operation.kind.to_lowercase(),
            operation.status.clone(),
            timestamp(i64::try_from(operation.requested_ms).unwrap_or(0)),
            duration_text(operation),
            result(operation),
        ]);
    }
    format!("\n{}", table.render(colours()))
}

fn result(operation: &OperationInfo) -> String {
    if let Some(failure) = &operation.failure {
        return failure.replace('\n', " ");
    }
    if let Some((from, to)) = operation.from_parallelism.zip(operation.to_parallelism) {
        let cause = if operation.automatic { ", automatic" } else { "" };
        return format!("parallelism {from} to {to}{cause}");
    }
    let checkpoint = operation.checkpoint.map(|id| format!("checkpoint {id}"));
    operation.location.clone().or(checkpoint).unwrap_or_default()
}

/// Where a savepoint was written, or a dash.
#[must_use]
pub fn location(savepoint: &OperationInfo) -> String {
    or_dash(savepoint.location.as_deref())
}

/// Asks for a stop with a savepoint, without waiting for it.
pub async fn request_stop(
    client: &RestClient,
    job: &str,
    directory: Option<&str>,
    drains: bool,
) -> Result<PendingOperation, CliError> {
    let request = PendingOperation::new(&resolve(client, job).await?, "stop");
    let body = json!({ "targetDirectory": directory.map(absolute), "drain": drains });
    request.send(client, "stop", body).await?;
    Ok(request)
}

/// `STOP JOB … WITH SAVEPOINT`. Returns the savepoint's location.
///
/// # Errors
/// If the stop is rejected or fails.
pub async fn stop_with_savepoint(
    client: &RestClient,
    job: &str,
    directory: Option<&str>,
    drains: bool,
) -> Result<String, CliError> {
    let request = request_stop(client, job, directory, drains).await?;
    Ok(location(&request.completed(client).await?))
}

/// Cancels a job without a savepoint, and prints that.
pub async fn cancel(args: &JobArgs) -> Result<Exit, CliError> {
    let client = connect::connect(&args.target)?;
    let id = resolve(&client, &args.id).await?;
    // Cancelling twice cancels once.
    let call = RestRequest::new(
        Method::PATCH,
        format!("/v1/jobs/{id}?mode=cancel"),
        Idempotency::Idempotent,
    );
    client.call(&call).await?;
    match args.target.output {
        OutputFormat::Json => print(&format!("{{\"jobid\": \"{id}\"}}\n")),
        OutputFormat::Table => print(&format!("cancelling job {id}\n")),
    }
    report_leftovers(&client, &id).await;
    Ok(Exit::Ok)
}

/// Names what a job that ends leaves on other servers, and an outstanding commit. If that fails, `holdfast job` still shows it.
pub async fn report_leftovers(client: &RestClient, job: &str) {
    let call = RestRequest::get(format!("/v1/jobs/{job}")).deadline(LEFTOVERS_DEADLINE);
    if let Ok(mut details) = client.read::<JobDetails>(&call).await {
        for commit in details
            .warnings
            .iter()
            .filter(|warning| ["commit-fails", "commit-abandoned"].contains(&warning.kind.as_str()))
        {
            notify!("warning: {}; {}", printable(&commit.message), commit.advice);
        }
        details
            .row_warnings
            .retain(|warning| warning.message == LEFTOVERS);
        if !details.row_warnings.is_empty() {
            notify!("{}", row_warnings::lines(&details.row_warnings, 1).trim_end());
        }
    }
}
