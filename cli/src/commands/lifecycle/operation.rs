//! Asking for an operation on a job, waiting for its outcome, and listing a job's operations.

use crate::args::Output;
use crate::commands::{print, print_json};
use crate::exit::{Exit, Failure};
use crate::follow::SILENCE_MAX;
use crate::output::{Table, colours, moment, span};
use crate::random::SystemRandom;
use holdfast_common::clock::Random;
use holdfast_rest::client::{Idempotency, RestClient, RestError, RestRequest, encode};
use holdfast_rest::model::{JobDetails, OperationInfo, OperationList};
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// A new leader may have to be elected, and a directory opened.
pub(super) const REQUEST_DEADLINE: Duration = Duration::from_secs(60);
/// Between two questions for the outcome.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After so long the user is told what the command waits for.
const SLOW: Duration = Duration::from_secs(10);
/// Operations that `holdfast job` shows.
const OPERATIONS_SHOWN: usize = 5;

/// An operation of a job.
#[derive(Debug, Clone)]
pub struct Request {
    /// The job's id.
    pub job: String,
    /// The operation's id.
    pub id: String,
    /// What messages call it.
    pub what: &'static str,
}

impl Request {
    /// With a fresh id, in the form of Flink's trigger ids.
    #[must_use]
    pub fn new(job: &str, what: &'static str) -> Self {
        Self {
            job: job.to_owned(),
            id: format!("{:032x}", SystemRandom.next_u128()),
            what,
        }
    }

    /// Posts `body` with the id to a route below the job. A repetition starts no second operation.
    pub(super) async fn send(
        &self,
        client: &RestClient,
        route: &str,
        mut body: Value,
    ) -> Result<(), Failure> {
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
    pub async fn completed(&self, client: &RestClient) -> Result<OperationInfo, Failure> {
        self.succeeded(self.ended(client).await?)
    }

    /// Waits until it has completed or failed.
    pub(super) async fn ended(&self, client: &RestClient) -> Result<OperationInfo, Failure> {
        self.wait(client, |operation| operation.ended_ms.is_some()).await
    }

    fn succeeded(&self, operation: OperationInfo) -> Result<OperationInfo, Failure> {
        match &operation.failure {
            Some(reason) => Err(Failure::error(format!(
                "the {} of job {} failed: {reason}",
                self.what, self.job
            ))),
            None => Ok(operation),
        }
    }

    async fn wait(
        &self,
        client: &RestClient,
        is_enough: impl Fn(&OperationInfo) -> bool,
    ) -> Result<OperationInfo, Failure> {
        let path = format!("/v1/jobs/{}/operations/{}", self.job, encode(&self.id));
        let call = RestRequest::get(path).deadline(SILENCE_MAX);
        let mut report_at = Some(Instant::now() + SLOW);
        loop {
            let operation: OperationInfo = client.read(&call).await.map_err(|error| {
                Failure::error(format!(
                    "the {} was accepted, but its outcome is unknown: {error}; `holdfast job {}` shows it",
                    self.what, self.job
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
        let Self { job, what, .. } = self;
        let details = client
            .read::<JobDetails>(&RestRequest::get(format!("/v1/jobs/{job}")))
            .await;
        let state = details.map(|details| format!("; the job is {}", details.state));
        say!(
            "still waiting for the {what}{}. It goes on after Ctrl-C, and `holdfast job {job}` shows it",
            state.unwrap_or_default()
        );
    }

    /// Waits unless `detaches`, and prints the outcome: as JSON, or the line that `text` makes of it.
    pub(super) async fn finish(
        &self,
        client: &RestClient,
        detaches: bool,
        output: Output,
        text: impl FnOnce(&OperationInfo) -> String,
    ) -> Result<Exit, Failure> {
        if detaches {
            match output {
                Output::Json => print_json(&json!({ "jobid": self.job, "id": self.id }))?,
                Output::Table => print(&self.accepted()),
            }
            return Ok(Exit::Ok);
        }
        let operation = self.ended(client).await?;
        if output == Output::Json {
            let mut answer = json!(operation);
            answer["jobid"] = self.job.as_str().into();
            print_json(&answer)?;
        }
        let operation = self.succeeded(operation)?;
        if output == Output::Table {
            print(&format!("{}\n", text(&operation)));
        }
        Ok(Exit::Ok)
    }

    /// The line for a request that is not waited for.
    pub(super) fn accepted(&self) -> String {
        format!("{} of job {} requested ({})\n", self.what, self.job, self.id)
    }
}

/// A job's operations, newest first. None at a leader of a release without them.
///
/// # Errors
/// If no coordinator answers.
pub async fn list(client: &RestClient, job: &str) -> Result<Vec<OperationInfo>, Failure> {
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
pub async fn restored(client: &RestClient, job: &str) -> Result<Option<String>, Failure> {
    let operations = list(client, job).await?;
    let Some(restore) = operations
        .into_iter()
        .find(|operation| operation.kind == "RESTORE")
    else {
        return Ok(None);
    };
    let request = Request {
        job: job.to_owned(),
        id: restore.id,
        what: "restore",
    };
    let restore = request
        .wait(client, |operation| operation.status != "PENDING")
        .await?;
    Ok(request.succeeded(restore)?.location)
}

/// From the request to the end, as text.
pub(super) fn took(operation: &OperationInfo) -> String {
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
    let mut table = Table::new(&["OPERATION", "STATE", "REQUESTED", "DURATION", "RESULT"]);
    for operation in operations.iter().take(OPERATIONS_SHOWN) {
        table.row([
            operation.kind.to_lowercase(),
            operation.status.clone(),
            moment(i64::try_from(operation.requested_ms).unwrap_or(0)),
            took(operation),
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
