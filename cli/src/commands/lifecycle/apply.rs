//! `apply`: makes the cluster run what the scripts say. Each job is found by its `pipeline.name`, and is created, updated or
//! left alone. All jobs are checked before the first one changes.

use super::args::{ApplyArgs, ChangeFlags};
use super::update::{self, Action, Change, Preview};
use super::{operation, report};
use crate::args::Output;
use crate::commands::resolve::{has_ended, named};
use crate::commands::run::{send_submission, submission};
use crate::commands::{fresh_key, planned_there, print, print_json, setting_of, settings_query};
use crate::connect;
use crate::exit::{Exit, Failure};
use crate::sql::Script;
use holdfast_common::config::options::JOB_NAME;
use holdfast_rest::client::{RestClient, RestRequest};
use holdfast_rest::model::{JobSummary, JobsOverview};
use serde_json::json;

/// One job of a script.
struct Declared<'a> {
    name: String,
    script: &'a Script,
    sql: &'a str,
}

/// `apply`.
pub async fn apply(args: &ApplyArgs) -> Result<Exit, Failure> {
    let scripts = args.files.iter().map(|file| Script::with_jobs(file));
    let scripts = scripts.collect::<Result<Vec<_>, _>>()?;
    let settings = args.flags.settings.settings();
    let declared = declared(&scripts, setting_of(&settings, JOB_NAME.info.key))?;
    let query = settings_query(&settings)?;
    let client = connect::connect(&args.target)?;
    let known: JobsOverview = client.read(&RestRequest::get("/v1/jobs/overview")).await?;
    let is_text = args.target.output == Output::Table;

    let mut changes = Vec::new();
    for job in &declared {
        let change = plan(&client, job, &known.jobs, &query, &args.flags).await;
        let change = change.map_err(|failure| job.script.locate(failure))?;
        if let (true, Some(state)) = (is_text, &change.state) {
            print(&format!("{}:\n{}\n", job.name, report::text(state)));
        }
        changes.push(change);
    }
    let refusals = declared.iter().zip(&changes);
    let refusals: Vec<String> = refusals
        .filter_map(|(job, change)| Some(format!("job '{}': {}", job.name, change.reason.as_ref()?)))
        .collect();
    let mut outcome = match refusals.is_empty() {
        true => Ok(()),
        false => Err(Failure::usage(format!(
            "nothing is changed: {}",
            refusals.join("; ")
        ))),
    };

    for (job, change) in declared.iter().zip(&mut changes) {
        if matches!(change.action, Action::Created | Action::Updated) && !args.flags.dry_run {
            if outcome.is_ok() {
                outcome = carry_out(&client, job, change, &query, args.flags.detach).await;
                change.record(&outcome);
            } else {
                change.action = Action::Skipped;
            }
        }
        if is_text {
            let id = change.jobid.as_ref().map(|id| format!(" (job {id})"));
            print(&format!(
                "{} {}{}\n",
                job.name,
                change.summary(),
                id.unwrap_or_default()
            ));
        }
    }
    if !is_text {
        print_json(&json!({ "jobs": changes }))?;
    }
    outcome.map(|()| Exit::Ok)
}

/// The jobs of all scripts. `default_name` is the one that `-D` gives.
fn declared(scripts: &[Script], default_name: Option<String>) -> Result<Vec<Declared<'_>>, Failure> {
    let mut declared: Vec<Declared<'_>> = Vec::new();
    for script in scripts {
        for job in update::inserts(script)? {
            let refuse = |what: String| {
                script.locate(Failure::usage(format!("the job in line {} {what}", job.pos.line)))
            };
            let name = job.settings.get(JOB_NAME.info.key).or(default_name.as_ref());
            let Some(name) = name.filter(|name| !name.is_empty()).cloned() else {
                return Err(refuse(
                    "has no name: add SET 'pipeline.name' = '…' before it".to_owned(),
                ));
            };
            if let Some(other) = declared.iter().find(|other| other.name == name) {
                return Err(refuse(format!(
                    "has the name '{name}', as an earlier job of {}: give each its own 'pipeline.name'",
                    other.script.file().unwrap_or_default()
                )));
            }
            declared.push(Declared {
                name,
                script,
                sql: &job.sql,
            });
        }
    }
    Ok(declared)
}

async fn plan(
    client: &RestClient,
    job: &Declared<'_>,
    known: &[JobSummary],
    query: &str,
    flags: &ChangeFlags,
) -> Result<Change, Failure> {
    let mut change = match named(&job.name, known).map_err(Failure::usage)? {
        Some(running) if !has_ended(running) => {
            let preview = update::preview(client, &running.jid, job.sql, query).await?;
            Change::planned(Some(running.jid.clone()), preview, flags)
        }
        ended => {
            let explained = planned_there(client, job.sql, query).await?;
            if let (Some(ended), None) = (ended, &explained.state) {
                say!(
                    "warning: job '{}' ({}) is {}; a new one starts without its state, unless the script sets \
                     'execution.state-recovery.path'",
                    job.name,
                    ended.jid,
                    ended.state
                );
            }
            let preview = Preview {
                unchanged: false,
                state: explained.state,
                refusal: explained.restore_error,
            };
            Change::planned(None, preview, flags)
        }
    };
    change.name = Some(job.name.clone());
    Ok(change)
}

async fn carry_out(
    client: &RestClient,
    job: &Declared<'_>,
    change: &mut Change,
    query: &str,
    detaches: bool,
) -> Result<(), Failure> {
    if change.action == Action::Updated {
        return update::carry_out(client, change, job.sql, query, detaches).await;
    }
    // Of two clients that apply the same script at once, only one creates the job.
    let call = submission(job.sql, query, &fresh_key()).header("if-none-match", "*");
    let submitted = send_submission(client, &call, "Repeat `holdfast apply`").await?;
    let id = change.jobid.insert(submitted.id);
    if submitted.state.is_some() && !detaches {
        operation::restored(client, id).await?;
    }
    Ok(())
}
