//! `apply`: makes the cluster run what the scripts say. Each job is found by its `pipeline.name`, and is created, updated,
//! resumed or left alone; `--prune` stops the others. All jobs are checked before the first one changes, and the
//! command succeeds once all have started.

use super::update::{self, JobUpdate, UpdateAction, UpdatePreview};
use super::{starts, table_checks};
use crate::args::{ApplyArgs, ChangeFlags, OutputFormat};
use crate::client::plan::plan_on_cluster;
use crate::client::script::SqlScript;
use crate::client::submit::{setting_of, settings_query, with_state_flags};
use crate::client::{catalog, connect, operation};
use crate::error::CliError;
use crate::output::console::{print, print_json};
use crate::output::{printable, state_report};
use holdfast_common::config::options::{JOB_NAME, RECOVERY_ALLOWS_LOSS};
use holdfast_common::limits::LAST_JOBS_MAX;
use holdfast_local::exit::Exit;
use holdfast_rest::client::{RestClient, RestRequest};
use holdfast_rest::job_lookup::{has_ended, named};
use holdfast_rest::model::{JobSummary, JobsOverview};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

struct DeclaredJob<'a> {
    name: String,
    script: &'a SqlScript,
    sql: &'a str,
}

pub async fn apply(args: &ApplyArgs) -> Result<Exit, CliError> {
    // Before the scripts are read, because they may need a catalog of the cluster.
    if let Some(seconds) = args.connect_timeout {
        let request = RestRequest::get("/v1/jobs").deadline(Duration::from_secs(seconds.into()));
        connect::connect(&args.target)?.call(&request).await?;
    }
    let settings = args.flags.settings.settings();
    let init = SqlScript::with_flags(&settings)
        .with_inputs(&args.flags.inputs, &args.target)
        .await?;
    let scripts = init.then_job_files(&args.files, &args.target).await?;
    let declared = declared(&scripts, setting_of(&settings, JOB_NAME.info.key))?;
    if args.prune && declared.is_empty() && !args.allow_empty {
        return Err(CliError::usage(
            "the scripts have no job, so --prune would stop all jobs; add --allow-empty to do that",
        ));
    }
    let query = with_state_flags(settings_query(&settings)?, &args.flags.state);
    let client = connect::connect(&args.target)?;
    let mut known: JobsOverview = client.read(&RestRequest::get("/v1/jobs/overview")).await?;
    // A SELECT of the same session has the same name, and has left nothing to resume.
    known.jobs.retain(|job| !(job.query && has_ended(job)));
    let is_text = args.target.output == OutputFormat::Table;

    let mut changes = Vec::new();
    for job in &declared {
        let change = plan(&client, job, &known.jobs, &query, &args.flags).await;
        let change = change.map_err(|failure| job.script.locate(failure))?;
        if let (true, Some(state)) = (is_text, &change.state) {
            print(&format!("{}:\n{}\n", job.name, state_report::text(state)));
        }
        changes.push(change);
    }
    if args.flags.dry_run {
        check_tables(&client, &declared, &mut changes, &query, is_text).await?;
    }
    let mut stops = match args.prune {
        true => planned_stops(&declared, &known.jobs, args.flags.dry_run),
        false => Vec::new(),
    };
    let refusals = changes.iter().chain(&stops);
    let refusals: Vec<String> = refusals
        .filter_map(|change| {
            Some(format!(
                "job '{}': {}",
                change.name.as_ref()?,
                change.reason.as_ref()?
            ))
        })
        .collect();
    let mut outcome = match refusals.is_empty() {
        true => Ok(()),
        false => Err(CliError::usage(format!(
            "nothing is changed: {}",
            refusals.join("; ")
        ))),
    };

    if outcome.is_ok() && !args.flags.dry_run {
        catalog::change_for_init(&client, &init).await?;
        for script in &scripts {
            catalog::change_all(&client, script).await?;
        }
    }
    // Stops come first: they free slots, and a renamed job must not write beside its predecessor.
    let steps = stops.iter_mut().map(|stop| (None, stop));
    for (job, change) in steps.chain(declared.iter().map(Some).zip(&mut changes)) {
        if !matches!(change.action, UpdateAction::Unchanged | UpdateAction::Refused) && !args.flags.dry_run {
            if outcome.is_ok() {
                outcome = match job {
                    Some(job) => update::execute(&client, change, job.sql, &query, args.flags.detach).await,
                    None => stop(&client, change).await,
                };
                change.record(&outcome);
            } else {
                change.action = UpdateAction::Skipped;
            }
        }
        if is_text {
            let id = change.jobid.as_ref().map(|id| format!(" (job {id})"));
            print(&format!(
                "{} {}{}\n",
                change.name.as_deref().unwrap_or_default(),
                change.summary(),
                id.unwrap_or_default()
            ));
        }
    }
    if outcome.is_ok() {
        let jobs = declared.iter().map(|job| job.sql).zip(&mut changes).collect();
        outcome = starts::await_all(&client, jobs, &query, &args.flags).await;
    }
    if !is_text {
        changes.extend(stops);
        print_json(&json!({ "jobs": changes }))?;
    }
    outcome.map(|()| Exit::Ok)
}

/// Has workers open the tables of all jobs that would run, and notes the findings in their `changes`.
async fn check_tables(
    client: &RestClient,
    declared: &[DeclaredJob<'_>],
    changes: &mut [JobUpdate],
    query: &str,
    is_text: bool,
) -> Result<(), CliError> {
    let checked: Vec<_> = declared
        .iter()
        .zip(changes)
        .filter(|(_, change)| change.would_run())
        .collect();
    let scripts: Vec<&str> = checked.iter().map(|(job, _)| job.sql).collect();
    let reports = table_checks::check_all(client, &scripts, query).await?;
    for ((job, change), report) in checked.into_iter().zip(reports) {
        if is_text {
            print(&format!(
                "tables of {}:\n{}\n",
                printable(&job.name),
                table_checks::text(&report)
            ));
        }
        change.record_checks(report);
    }
    Ok(())
}

/// The jobs of all scripts. `default_name` is the one that `-D` gives.
fn declared(scripts: &[SqlScript], default_name: Option<String>) -> Result<Vec<DeclaredJob<'_>>, CliError> {
    let mut declared: Vec<DeclaredJob<'_>> = Vec::new();
    for script in scripts {
        for job in update::inserts(script)? {
            let refuse = |what: String| {
                script.locate(CliError::usage(format!(
                    "the job in line {} {what}",
                    script.line_in_file(job.pos.line)
                )))
            };
            let name = job.settings.get(JOB_NAME.info.key).or(default_name.as_ref());
            let Some(name) = name.filter(|name| !name.is_empty()).cloned() else {
                return Err(refuse(
                    "has no name: add SET 'pipeline.name' = '…' before it".to_owned(),
                ));
            };
            if let Some(other) = declared.iter().find(|other| other.name == name) {
                return Err(refuse(format!(
                    "has the same name '{name}' as an earlier job of {}: give each its own 'pipeline.name'",
                    other.script.file().unwrap_or_default()
                )));
            }
            declared.push(DeclaredJob {
                name,
                script,
                sql: &job.sql,
            });
        }
    }
    Ok(declared)
}

/// A stop for each active job that writes to tables and that no script names.
fn planned_stops(declared: &[DeclaredJob<'_>], known: &[JobSummary], dry_run: bool) -> Vec<JobUpdate> {
    known
        .iter()
        .filter(|job| !has_ended(job) && job.state != "CANCELLING" && !job.query)
        .filter(|job| declared.iter().all(|kept| kept.name != job.name))
        .map(|job| {
            // Its stop would wait for as long as the job waits for slots.
            let refusal = (job.attempt == 0).then(|| {
                format!(
                    "it has not started, so it cannot take a savepoint; end it with `holdfast cancel {}`",
                    job.jid
                )
            });
            JobUpdate {
                jobid: Some(job.jid.clone()),
                name: Some(job.name.clone()),
                action: if refusal.is_some() {
                    UpdateAction::Refused
                } else {
                    UpdateAction::Stopped
                },
                dry_run,
                state: None,
                reason: refusal,
                operation: None,
                predecessor: None,
                checks: None,
            }
        })
        .collect()
}

/// Waits for the savepoint even with `--detach`, because the other changes must follow it.
async fn stop(client: &RestClient, change: &mut JobUpdate) -> Result<(), CliError> {
    let job = change.jobid.as_deref().unwrap_or_default();
    let request = operation::request_stop(client, job, None, false).await?;
    change.operation = Some(request.completed(client).await?);
    Ok(())
}

/// Whether the cluster has reached the number of names beyond which it forgets ended jobs.
fn may_have_forgotten(known: &[JobSummary]) -> bool {
    let names: BTreeSet<&str> = known.iter().map(|job| job.name.as_str()).collect();
    names.len() >= LAST_JOBS_MAX && known.iter().filter(|job| has_ended(job)).count() >= LAST_JOBS_MAX
}

async fn plan(
    client: &RestClient,
    job: &DeclaredJob<'_>,
    known: &[JobSummary],
    query: &str,
    flags: &ChangeFlags,
) -> Result<JobUpdate, CliError> {
    let mut change = match named(&job.name, known).map_err(CliError::invalid)? {
        Some(last) => {
            let preview = update::preview(client, &last.jid, job.sql, query).await?;
            for warning in preview.warnings_if_unchanged() {
                notify!("warning: job '{}': {}", job.name, printable(warning));
            }
            JobUpdate::planned(Some(last.jid.clone()), preview, flags)
        }
        None => {
            let explained = plan_on_cluster(client, job.sql, query).await?;
            let accepted = explained.settings.get(RECOVERY_ALLOWS_LOSS.info.key);
            let is_accepted = accepted.is_some_and(|value| value.eq_ignore_ascii_case("true"));
            let forgotten = (explained.state.is_none() && !is_accepted && may_have_forgotten(known)).then(|| {
                format!(
                    "it would start without state, and the cluster, which remembers only the last jobs of {LAST_JOBS_MAX} \
                     names, may have forgotten that it has run before; name its savepoint with \
                     SET 'execution.state-recovery.path', or pass --allow-non-restored-state if it is new"
                )
            });
            let preview = UpdatePreview {
                state: explained.state,
                rejection: explained.restore_error.or(forgotten),
                ..UpdatePreview::default()
            };
            JobUpdate::planned(None, preview, flags)
        }
    };
    if let Some(warning) = change
        .predecessor
        .as_ref()
        .and_then(|ended| ended.resumption.warning.as_ref())
    {
        notify!("warning: job '{}': {warning}", job.name);
    }
    change.name = Some(job.name.clone());
    Ok(change)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cluster_with_a_full_history_of_names_may_have_forgotten_a_job() {
        let jobs = |count: usize, names: usize, state: &str| -> Vec<JobSummary> {
            let job = |number: usize| JobSummary {
                jid: number.to_string(),
                name: (number % names).to_string(),
                job_type: Default::default(),
                state: state.to_owned(),
                start_time: 0,
                end_time: 0,
                duration: 0,
                last_modification: 0,
                tasks: Default::default(),
                pending_operators: 0,
                attempt: 1,
                restarts: 0,
                query: false,
            };
            (0..count).map(job).collect()
        };
        assert!(may_have_forgotten(&jobs(
            LAST_JOBS_MAX,
            LAST_JOBS_MAX,
            "FINISHED"
        )));
        assert!(!may_have_forgotten(&jobs(
            2 * LAST_JOBS_MAX,
            LAST_JOBS_MAX - 1,
            "FINISHED"
        )));
        assert!(!may_have_forgotten(&jobs(
            LAST_JOBS_MAX,
            LAST_JOBS_MAX,
            "RUNNING"
        )));
    }
}
