//! `update`, and the steps of it that `apply` shares: the cluster explains a change, and then makes it. A job that
//! has ended is not changed: a new job resumes from its last state.

use super::{starts, table_checks};
use crate::args::{ChangeFlags, OutputFormat, UpdateArgs};
use crate::client::catalog;
use crate::client::connect;
use crate::client::operation::{self, PendingOperation, REQUEST_DEADLINE, duration_text, location};
use crate::client::resolve::resolve;
use crate::client::script::SqlScript;
use crate::client::submit::{
    new_idempotency_key, send_submission, settings_query, warn_if_unscheduled, with_parameter,
    with_state_flags,
};
use crate::error::CliError;
use crate::output::console::{print, print_json};
use crate::output::printable;
use crate::output::state_report;
use holdfast_dataflow::compatibility::StateReport;
use holdfast_dataflow::table_check::TableCheckReport;
use holdfast_local::exit::Exit;
use holdfast_rest::client::{Idempotency, Method, RestClient, RestRequest};
use holdfast_rest::model::{OperationInfo, RESUME_PARAMETER, Resumption};
use holdfast_sql::{JobKind, JobScript, ScriptStep};
use serde::{Deserialize, Serialize};

/// What the cluster says of a new script.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct UpdatePreview {
    /// Script and settings are the job's present ones.
    pub unchanged: bool,
    pub state: Option<StateReport>,
    #[serde(rename = "refusal")]
    pub rejection: Option<String>,
    /// Present if the job has ended. The other fields are then about the job that would take its place.
    pub ended: Option<Resumption>,
}

impl UpdatePreview {
    /// An unchanged job gets no report, but its warnings name what the job's plan still goes without.
    pub(super) fn warnings_if_unchanged(&self) -> &[String] {
        let state = self.state.as_ref().filter(|_| self.unchanged);
        state.map_or(&[], |state| &state.warnings)
    }
}

/// The ended job whose place a new one takes.
#[derive(Debug, Serialize)]
pub(super) struct Predecessor {
    pub jobid: String,
    #[serde(flatten)]
    pub resumption: Resumption,
}

/// What became of a job, or would in a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum UpdateAction {
    Created,
    Updated,
    Unchanged,
    /// No script of `apply --prune` names it.
    Stopped,
    /// The cluster has accepted the update, and the command does not wait.
    Requested,
    Refused,
    Failed,
    /// `apply` ended before it came to this job.
    Skipped,
}

/// The JSON answer about one job.
#[derive(Debug, Serialize)]
pub(super) struct JobUpdate {
    pub jobid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub action: UpdateAction,
    pub dry_run: bool,
    pub state: Option<StateReport>,
    /// Why it is rejected or has failed.
    pub reason: Option<String>,
    pub operation: Option<OperationInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub predecessor: Option<Predecessor>,
    /// What a dry run has found in the job's tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checks: Option<TableCheckReport>,
}

impl JobUpdate {
    /// What is to happen to `job`; without one, or if it has ended, a job is created.
    pub(super) fn planned(job: Option<String>, preview: UpdatePreview, flags: &ChangeFlags) -> Self {
        let action = match (&job, &preview) {
            (_, UpdatePreview { unchanged: true, .. }) => UpdateAction::Unchanged,
            (
                _,
                UpdatePreview {
                    rejection: Some(_), ..
                },
            ) => UpdateAction::Refused,
            (Some(_), UpdatePreview { ended: None, .. }) => UpdateAction::Updated,
            _ => UpdateAction::Created,
        };
        let ended = job.clone().zip(preview.ended);
        Self {
            jobid: job.filter(|_| action != UpdateAction::Created),
            predecessor: ended.map(|(jobid, resumption)| Predecessor { jobid, resumption }),
            name: None,
            action,
            dry_run: flags.dry_run,
            state: preview.state.filter(|_| !preview.unchanged),
            reason: preview.rejection.filter(|_| !preview.unchanged),
            operation: None,
            checks: None,
        }
    }

    /// Whether the job runs after the change. One that has finished with this script does not.
    pub(super) fn would_run(&self) -> bool {
        self.action != UpdateAction::Unchanged || self.predecessor.is_none()
    }

    /// Notes a dry run's check of the tables. An error in one of them refuses the change.
    pub(super) fn record_checks(&mut self, report: TableCheckReport) {
        if let Some(refusal) = table_checks::refusal(&report) {
            self.action = UpdateAction::Refused;
            self.reason = Some(match self.reason.take() {
                Some(earlier) => format!("{earlier}. Also, {refusal}"),
                None => refusal,
            });
        }
        self.checks = Some(report);
    }

    /// Notes how the attempt to make the change has ended.
    pub(super) fn record(&mut self, outcome: &Result<(), CliError>) {
        if let Err(failure) = outcome {
            self.action = UpdateAction::Failed;
            self.reason = Some(failure.message.clone());
        }
    }

    pub(super) fn summary(&self) -> String {
        let created = match self
            .predecessor
            .as_ref()
            .and_then(|ended| ended.resumption.location.as_ref())
        {
            Some(location) => format!("resumed from {location}"),
            None => "created".to_owned(),
        };
        match (self.action, self.dry_run) {
            (UpdateAction::Created, true) => format!("would be {created}"),
            (UpdateAction::Created, false) => created,
            (UpdateAction::Updated, _) => match &self.operation {
                Some(operation) => format!("updated in {}", duration_text(operation)),
                None => "would be updated".to_owned(),
            },
            (UpdateAction::Stopped, _) => match &self.operation {
                Some(operation) => format!("stopped with savepoint {}", location(operation)),
                None => "would be stopped".to_owned(),
            },
            (UpdateAction::Unchanged, _) if self.predecessor.is_some() => {
                "unchanged, and has finished; `holdfast run` runs it again".to_owned()
            }
            (UpdateAction::Unchanged, _) => "unchanged".to_owned(),
            (UpdateAction::Requested, _) => "is being updated".to_owned(),
            (UpdateAction::Refused, _) => "refused".to_owned(),
            (UpdateAction::Failed, _) => "failed".to_owned(),
            (UpdateAction::Skipped, _) => "skipped".to_owned(),
        }
    }
}

/// The INSERT jobs of a script that is to describe running jobs.
///
/// # Errors
/// If it has none, or a statement that only a client's session can carry out.
pub fn inserts(script: &SqlScript) -> Result<Vec<&JobScript>, CliError> {
    let refuse = |message: String| Err(script.locate(CliError::usage(message)));
    if script
        .analyzed
        .steps
        .iter()
        .any(|step| matches!(step, ScriptStep::StopJob(_)))
    {
        return refuse("STOP JOB is not supported in this command: run it with `holdfast sql`".to_owned());
    }
    let jobs: Vec<&JobScript> = script.analyzed.jobs().collect();
    match jobs.iter().find(|job| matches!(job.kind, JobKind::Query { .. })) {
        Some(query) => refuse(format!(
            "the SELECT in line {} has no INSERT INTO: only jobs that write to tables are updated",
            script.line_in_file(query.pos.line)
        )),
        None if jobs.is_empty() && script.analyzed.scripts().next().is_some() => {
            refuse("the script only explains its jobs: remove EXPLAIN".to_owned())
        }
        None => Ok(jobs),
    }
}

pub(super) fn post(path: String, sql: &str) -> RestRequest {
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
) -> Result<UpdatePreview, CliError> {
    Ok(client
        .read(&post(format!("/v1/jobs/{job}/updates/explain{query}"), sql))
        .await?)
}

/// Submits the job of a change that creates one.
async fn create(
    client: &RestClient,
    change: &mut JobUpdate,
    sql: &str,
    query: &str,
    detaches: bool,
) -> Result<(), CliError> {
    let query = match &change.predecessor {
        Some(ended) => with_parameter(query, RESUME_PARAMETER, &ended.jobid),
        None => query.to_owned(),
    };
    // Of two clients that apply the same script at once, only one creates the job.
    let call = RestRequest::submit_job(sql, &query, &new_idempotency_key()).header("if-none-match", "*");
    let submitted = send_submission(client, &call, "Repeat the command").await?;
    let id = change.jobid.insert(submitted.id);
    if submitted.state.is_some() && !detaches {
        operation::restored(client, id).await?;
    }
    warn_if_unscheduled(client, id).await;
    Ok(())
}

/// Creates or updates the job, waits unless `detaches`, and notes the outcome in `change`.
///
/// # Errors
/// If the update is rejected, or the job has returned to its old script.
pub(super) async fn execute(
    client: &RestClient,
    change: &mut JobUpdate,
    sql: &str,
    query: &str,
    detaches: bool,
) -> Result<(), CliError> {
    if change.action == UpdateAction::Created {
        return create(client, change, sql, query, detaches).await;
    }
    let request = PendingOperation::new(change.jobid.as_deref().unwrap_or_default(), "update");
    let call =
        post(format!("/v1/jobs/{}/updates{query}", request.job), sql).header("idempotency-key", &request.id);
    let accepted: UpdatePreview = client.read(&call).await?;
    if accepted.unchanged {
        // Another client has made the same change since the preview.
        change.action = UpdateAction::Unchanged;
    } else if detaches {
        change.action = UpdateAction::Requested;
    } else {
        let operation = change.operation.insert(request.ended(client).await?);
        if let Some(reason) = &operation.failure {
            let message = format!(
                "the update of job {} failed, and the job keeps its old script: {reason}",
                request.job
            );
            return Err(CliError::error(message));
        }
    }
    Ok(())
}

pub async fn update(args: &UpdateArgs) -> Result<Exit, CliError> {
    let settings = args.flags.settings.settings();
    let init = SqlScript::with_flags(&settings)
        .with_inputs(&args.flags.inputs, &args.job.target)
        .await?;
    let script = init.then_job_file(&args.file, &args.job.target).await?;
    if script.analyzed.scripts().next().is_none() {
        return Err(script.locate(CliError::usage(
            "the script has no INSERT INTO, and an update takes one",
        )));
    }
    let [new] = inserts(&script)?[..] else {
        return Err(script.locate(CliError::usage(
            "the script has several jobs, and an update takes one: put the INSERTs between EXECUTE STATEMENT SET BEGIN and \
             END, or use `holdfast apply`",
        )));
    };
    let query = with_state_flags(settings_query(&settings)?, &args.flags.state);
    let client = connect::connect(&args.job.target)?;
    let job = resolve(&client, &args.job.id).await?;
    let previewed = preview(&client, &job, &new.sql, &query).await;
    let previewed = previewed.map_err(|failure| script.locate(failure))?;
    for warning in previewed.warnings_if_unchanged() {
        notify!("warning: {}", printable(warning));
    }
    let mut change = JobUpdate::planned(Some(job.clone()), previewed, &args.flags);
    if change.action == UpdateAction::Created && change.state.is_none() {
        change.action = UpdateAction::Refused;
        change.reason =
            Some("it has ended, and has left no state; start a new job with `holdfast run`".to_owned());
    }
    let output = args.job.target.output;
    if let (OutputFormat::Table, Some(state)) = (output, &change.state) {
        print(&state_report::text(state));
    }
    if args.flags.dry_run && change.would_run() {
        let report = table_checks::check(&client, &new.sql, &query).await?;
        if output == OutputFormat::Table {
            print(&format!("tables:\n{}", table_checks::text(&report)));
        }
        change.record_checks(report);
    }
    if change.reason.is_none() && !args.flags.dry_run {
        catalog::change_for_init(&client, &init).await?;
        catalog::change_all(&client, &script).await?;
    }
    let mut outcome = Ok(());
    if let Some(reason) = &change.reason {
        outcome = Err(CliError::usage(format!("job {job} is not updated: {reason}")));
    } else if change.action != UpdateAction::Unchanged && !args.flags.dry_run {
        outcome = execute(&client, &mut change, &new.sql, &query, args.flags.detach).await;
        change.record(&outcome);
    }
    // The leader has confirmed an update with a checkpoint, and `update` reports no more than that of a job that it leaves alone.
    if outcome.is_ok() && change.action == UpdateAction::Created {
        outcome = starts::await_all(
            &client,
            vec![(new.sql.as_str(), &mut change)],
            &query,
            &args.flags,
        )
        .await;
    }
    match output {
        OutputFormat::Json => print_json(&serde_json::json!(change))?,
        OutputFormat::Table if outcome.is_ok() => {
            let successor = change.jobid.as_ref().filter(|id| **id != job);
            let successor = successor.map(|id| format!(" as job {id}")).unwrap_or_default();
            print(&format!("job {job} {}{successor}\n", change.summary()));
        }
        OutputFormat::Table => {}
    }
    outcome.map(|()| Exit::Ok)
}
