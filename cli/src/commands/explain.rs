//! `explain`: the plans of scripts, from the cluster if one runs (its settings count), else made here.

use crate::args::{ExplainArgs, OutputFormat, StateFlags};
use crate::client::connect;
use crate::client::plan::{plan_on_cluster, planned};
use crate::client::script::SqlScript;
use crate::client::submit::{check_restore, settings_query, with_state_flags};
use crate::error::CliError;
use crate::output::console::{print, print_json};
use crate::output::state_report;
use holdfast_common::config::options;
use holdfast_local::exit::Exit;
use holdfast_rest::model::{ExplainResponse, JobExplanation};
use std::collections::BTreeSet;
use std::fmt::Write;

pub async fn explain(args: &ExplainArgs) -> Result<Exit, CliError> {
    if args.from.is_none() && args.state != StateFlags::default() {
        return Err(CliError::usage(
            "--resnapshot, --reset-source, --reset-state, --reset-watermarks and --keep-plan-level apply to stored state; name it with --from",
        ));
    }
    if args.from.is_some() && args.files.len() > 1 {
        return Err(CliError::usage(
            "a savepoint belongs to one job; pass one script with --from",
        ));
    }
    let mut flags = args.define.clone();
    flags.extend(args.from.as_deref().map(recovery_flag));
    let query = with_state_flags(settings_query(&flags)?, &args.state);
    let init = SqlScript::with_flags(&flags)
        .with_inputs(&args.inputs, &args.target)
        .await?;
    let mut jobs = Vec::new();
    let mut warnings = BTreeSet::new();
    for script in init.then_job_files(&args.files, &args.target).await? {
        for sql in script.analyzed.scripts() {
            jobs.push(match &args.from {
                Some(path) => plan_from_savepoint(args, &script, sql, path, &query).await?,
                None => planned(&args.target, &script, sql, &query).await?,
            });
        }
        warnings.extend(script.analyzed.warnings);
    }
    match args.target.output {
        OutputFormat::Json => print_json(&serde_json::json!(ExplainResponse::of(jobs, &warnings)))?,
        OutputFormat::Table if jobs.is_empty() => print("the script is valid, and has no job\n"),
        OutputFormat::Table => print(&jobs.iter().map(text).collect::<Vec<_>>().join("\n")),
    }
    Ok(Exit::Ok)
}

fn recovery_flag(path: &str) -> String {
    format!("{}={path}", options::RECOVERY_PATH.info.key)
}

/// The plan, with what becomes of a savepoint's state. The cluster reads the savepoint, as it would for a restore.
async fn plan_from_savepoint(
    args: &ExplainArgs,
    script: &SqlScript,
    sql: &str,
    path: &str,
    query: &str,
) -> Result<JobExplanation, CliError> {
    check_restore(script, path)?;
    let planned = plan_on_cluster(&connect::connect(&args.target)?, sql, query).await;
    planned.map_err(|error| script.locate(error.into()))
}

fn text(explained: &JobExplanation) -> String {
    let mut text = format!(
        "job '{}', parallelism {}, {} key groups\n\n{}\n",
        explained.name,
        explained.parallelism,
        explained.max_parallelism,
        explained.text.trim_end()
    );
    for sink in &explained.sinks {
        let _ = write!(text, "\nsink {} ({})", sink.table, sink.connector);
        if let Some(location) = &sink.location {
            let _ = write!(text, " -> {location}");
        }
    }
    text.push('\n');
    if let Some(state) = &explained.state {
        let _ = write!(text, "\n{}", state_report::text(state));
    }
    if let Some(refusal) = &explained.restore_error {
        let _ = writeln!(text, "the job would be refused: {refusal}");
    }
    text
}
