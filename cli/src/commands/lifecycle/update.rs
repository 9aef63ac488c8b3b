//! `update`, and the steps of it that `apply` shares: the cluster explains a change, and then makes it.

use super::args::{ChangeFlags, UpdateArgs};
use super::operation::{REQUEST_DEADLINE, Request, took};
use super::report;
use crate::args::Output;
use crate::commands::resolve::resolve;
use crate::commands::{print, print_json, settings_query};
use crate::connect;
use crate::exit::{Exit, Failure};
use crate::sql::Script;
use holdfast_dataflow::compatibility::StateReport;
use holdfast_rest::client::{Idempotency, RestClient, RestRequest};
use holdfast_rest::model::OperationInfo;
use holdfast_sql::{JobKind, JobScript, ScriptStep};
use hyper::Method;
use serde::{Deserialize, Serialize};

/// What the cluster says of a new script.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Preview {
    /// Script and settings are the job's present ones.
    pub unchanged: bool,
    pub state: Option<StateReport>,
    pub refusal: Option<String>,
}

/// What became of a job, or would in a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Created,
    Updated,
    Unchanged,
    /// The cluster has accepted the update, and the command does not wait.
    Requested,
    Refused,
    Failed,
    /// `apply` ended before it came to this job.
    Skipped,
}

/// The JSON answer about one job.
#[derive(Debug, Serialize)]
pub(super) struct Change {
    pub jobid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub action: Action,
    pub dry_run: bool,
    pub state: Option<StateReport>,
    /// Why it is refused or has failed.
    pub reason: Option<String>,
    pub operation: Option<OperationInfo>,
}

impl Change {
    /// What is to happen to `job`; without one, a job is created.
    pub(super) fn planned(job: Option<String>, preview: Preview, flags: &ChangeFlags) -> Self {
        let action = match (&job, &preview) {
            (_, Preview { unchanged: true, .. }) => Action::Unchanged,
            (_, Preview { refusal: Some(_), .. }) => Action::Refused,
            (Some(_), _) => Action::Updated,
            (None, _) => Action::Created,
        };
        Self {
            jobid: job,
            name: None,
            action,
            dry_run: flags.dry_run,
            state: preview.state.filter(|_| !preview.unchanged),
            reason: preview.refusal.filter(|_| !preview.unchanged),
            operation: None,
        }
    }

    /// Notes how the attempt to make the change has ended.
    pub(super) fn record(&mut self, outcome: &Result<(), Failure>) {
        if let Err(failure) = outcome {
            self.action = Action::Failed;
            self.reason = Some(failure.message.clone());
        }
    }

    /// The outcome in a few words.
    pub(super) fn summary(&self) -> String {
        match (self.action, self.dry_run) {
            (Action::Created, true) => "would be created".to_owned(),
            (Action::Created, false) => "created".to_owned(),
            (Action::Updated, _) => match &self.operation {
                Some(operation) => format!("updated in {}", took(operation)),
                None => "would be updated".to_owned(),
            },
            (Action::Unchanged, _) => "unchanged".to_owned(),
            (Action::Requested, _) => "is being updated".to_owned(),
            (Action::Refused, _) => "refused".to_owned(),
            (Action::Failed, _) => "failed".to_owned(),
            (Action::Skipped, _) => "skipped".to_owned(),
        }
    }
}

/// The INSERT jobs of a script that is to describe running jobs.
///
/// # Errors
/// If it has none, or a statement that only a client's session can carry out.
pub(super) fn inserts(script: &Script) -> Result<Vec<&JobScript>, Failure> {
    let refuse = |message: String| Err(script.locate(Failure::usage(message)));
    if script
        .agenda
        .steps
        .iter()
        .any(|step| matches!(step, ScriptStep::StopJob(_)))
    {
        return refuse("STOP JOB describes no job: run it with `holdfast sql`".to_owned());
    }
    let jobs: Vec<&JobScript> = script.agenda.jobs().collect();
    match jobs.iter().find(|job| matches!(job.kind, JobKind::Query { .. })) {
        Some(query) => refuse(format!(
            "the SELECT in line {} has no INSERT INTO: only jobs that write to tables are updated",
            query.pos.line
        )),
        None if jobs.is_empty() => refuse("the script only explains its jobs: remove EXPLAIN".to_owned()),
        None => Ok(jobs),
    }
}

fn post(path: String, sql: &str) -> RestRequest {
    RestRequest::new(Method::POST, path, Idempotency::Idempotent)
        .header("content-type", "application/sql")
        .body(sql.to_owned())
        .deadline(REQUEST_DEADLINE)
}

/// Asks what an update would do. `query` holds its settings.
pub(super) async fn preview(
    client: &RestClient,
    job: &str,
    sql: &str,
    query: &str,
) -> Result<Preview, Failure> {
    Ok(client
        .read(&post(format!("/v1/jobs/{job}/updates/explain{query}"), sql))
        .await?)
}

/// Updates the job, waits unless `detaches`, and notes the outcome in `change`.
///
/// # Errors
/// If the update is refused, or the job has returned to its old script.
pub(super) async fn carry_out(
    client: &RestClient,
    change: &mut Change,
    sql: &str,
    query: &str,
    detaches: bool,
) -> Result<(), Failure> {
    let request = Request::new(change.jobid.as_deref().unwrap_or_default(), "update");
    let call =
        post(format!("/v1/jobs/{}/updates{query}", request.job), sql).header("idempotency-key", &request.id);
    let accepted: Preview = client.read(&call).await?;
    if accepted.unchanged {
        // Another client has made the same change since the preview.
        change.action = Action::Unchanged;
    } else if detaches {
        change.action = Action::Requested;
    } else {
        let operation = change.operation.insert(request.ended(client).await?);
        if let Some(reason) = &operation.failure {
            let message = format!(
                "the update of job {} failed, and the job keeps its old script: {reason}",
                request.job
            );
            return Err(Failure::error(message));
        }
    }
    Ok(())
}

/// `update`.
pub async fn update(args: &UpdateArgs) -> Result<Exit, Failure> {
    let script = Script::with_jobs(&args.file)?;
    let [new] = inserts(&script)?[..] else {
        return Err(script.locate(Failure::usage(
            "the script has several jobs, and an update takes one: put the INSERTs between EXECUTE STATEMENT SET BEGIN and \
             END, or use `holdfast apply`",
        )));
    };
    let query = settings_query(&args.flags.settings.settings())?;
    let client = connect::connect(&args.job.target)?;
    let job = resolve(&client, &args.job.id).await?;
    let previewed = preview(&client, &job, &new.sql, &query).await;
    let previewed = previewed.map_err(|failure| script.locate(failure))?;
    let mut change = Change::planned(Some(job.clone()), previewed, &args.flags);
    let output = args.job.target.output;
    if let (Output::Table, Some(state)) = (output, &change.state) {
        print(&report::text(state));
    }
    let mut outcome = Ok(());
    if let Some(reason) = &change.reason {
        outcome = Err(Failure::usage(format!("job {job} is not updated: {reason}")));
    } else if change.action == Action::Updated && !args.flags.dry_run {
        outcome = carry_out(&client, &mut change, &new.sql, &query, args.flags.detach).await;
        change.record(&outcome);
    }
    match output {
        Output::Json => print_json(&serde_json::json!(change))?,
        Output::Table if outcome.is_ok() => print(&format!("job {job} {}\n", change.summary())),
        Output::Table => {}
    }
    outcome.map(|()| Exit::Ok)
}
