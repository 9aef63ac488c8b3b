//! `explain`: the plan of a script, from the cluster if one runs (its settings count), else made here.

use super::lifecycle::report;
use super::run::check_restore;
use super::{print, print_json, script_name, settings_query};
use crate::args::{ExplainArgs, Output, Target};
use crate::connect;
use crate::exit::{Exit, Failure};
use crate::sql::Script;
use holdfast_common::config::{Configuration, options};
use holdfast_rest::client::{Idempotency, RestClient, RestError, RestRequest};
use holdfast_rest::model::{ExplainResponse, JobExplanation, explain_job};
use hyper::Method;
use std::fmt::Write;
use std::path::Path;

/// `explain`.
pub async fn explain(args: &ExplainArgs) -> Result<Exit, Failure> {
    let script = Script::with_jobs(&args.file)?;
    let mut jobs = Vec::new();
    for sql in script.agenda.scripts() {
        jobs.push(match &args.from {
            Some(path) => planned_from(&args.target, &script, sql, path).await?,
            None => planned(&args.target, &script, sql, "").await?,
        });
    }
    match args.target.output {
        Output::Json => print_json(&serde_json::json!(ExplainResponse::of(jobs)))?,
        Output::Table => print(&jobs.iter().map(text).collect::<Vec<_>>().join("\n")),
    }
    Ok(Exit::Ok)
}

/// The plan, with what becomes of a savepoint's state. The cluster reads the savepoint, as it would for a restore.
async fn planned_from(
    cluster: &Target,
    script: &Script,
    sql: &str,
    path: &str,
) -> Result<JobExplanation, Failure> {
    check_restore(script, path)?;
    let query = settings_query(&[format!("{}={path}", options::RECOVERY_PATH.info.key)])?;
    let planned = planned_there(&connect::connect(cluster)?, sql, &query).await;
    planned.map_err(|error| script.locate(error.into()))
}

/// The plan of one job of a script. It is made here unless a cluster runs or is named.
///
/// # Errors
/// If the job is refused, or a cluster that is named does not answer.
pub async fn planned(
    cluster: &Target,
    script: &Script,
    sql: &str,
    query: &str,
) -> Result<JobExplanation, Failure> {
    let named =
        cluster.rest.is_some() || cluster.dir.is_some() || std::env::var_os(connect::REST_VARIABLE).is_some();
    match connect::connect(cluster) {
        Ok(client) => match planned_there(&client, sql, query).await {
            // What lies in the default directory may be the trace of a dead cluster.
            Err(RestError::Unreachable { .. }) if !named => planned_here(script, sql),
            answer => answer.map_err(|error| script.locate(error.into())),
        },
        Err(_) if !named => planned_here(script, sql),
        Err(failure) => Err(failure),
    }
}

/// The plan as the cluster makes it: with its settings, and with relative paths from where its processes run.
///
/// # Errors
/// If the script is refused or nobody answers.
pub async fn planned_there(client: &RestClient, sql: &str, query: &str) -> Result<JobExplanation, RestError> {
    let call = RestRequest::new(
        Method::POST,
        format!("/v1/sql/explain{query}"),
        Idempotency::Idempotent,
    )
    .header("content-type", "application/sql")
    .body(sql.to_owned());
    client.read(&call).await
}

/// Plans without a cluster.
///
/// # Errors
/// With exit code 2, file, line and column if the script is wrong.
pub fn planned_here(script: &Script, sql: &str) -> Result<JobExplanation, Failure> {
    let registry = crate::process::connectors(&Configuration::new());
    let graph = holdfast_sql::plan(sql, &Configuration::new(), registry.as_ref())
        .map_err(|error| script.locate(error.into()))?;
    let text = holdfast_sql::explain(&graph);
    Ok(explain_job(&graph, registry.as_ref(), text))
}

impl Failure {
    /// The failure with the script's name in front of it.
    #[must_use]
    pub fn in_file(mut self, file: &Path) -> Self {
        self.message = format!("{}: {}", script_name(file), self.message);
        self
    }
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
        let _ = write!(text, "\n{}", report::text(state));
    }
    if let Some(refusal) = &explained.restore_error {
        let _ = writeln!(text, "a restore would be refused: {refusal}");
    }
    text
}
