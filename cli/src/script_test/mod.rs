//! Runs a script on input files in this process, for `test` and for the reference of `drill --job`.
//!
//! [`prepare`] reads and plans the script. `run` executes its jobs with replaced connectors, in the order of arrival that
//! `arrival` decides. `reference` repeats that under varied conditions. `tables` finds the files of the script's tables.

mod arrival;
mod error;
mod reference;
mod run;
mod tables;

pub use error::ScriptRunError;
pub use run::{RunConditions, ScriptRun};

use crate::args::{ClusterTarget, OutputFormat, ScriptInputs};
use crate::client::functions::store_artifact;
use crate::client::script::SqlScript;
use crate::client::{catalog, submit};
use crate::error::CliError;
use holdfast_common::config::options::{self, PLAN_LEVEL};
use holdfast_common::config::{Configuration, Scope, canonical_name};
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::udf::artifacts_in;
use holdfast_drill::settings::{is_kept, isolated};
use holdfast_fixtures::{FixtureRegistry, FixtureRun};
use holdfast_runner::{LocalResolver, RunnerConfig};
use holdfast_sql::{Boundary, JobKind, JobScript, StatementOutline, boundary, outline};
use std::path::Path;
use std::sync::Arc;

/// A script whose jobs are planned.
pub struct PreparedScript {
    /// The SQL of each job. It names no stored state, so a temporary cluster may run it.
    pub jobs: Vec<String>,
    /// The plan of each job, as a cluster makes it.
    plans: Vec<JobGraph>,
    /// The script has `table.dml-sync`, so its jobs do not run side by side in production.
    is_sequential: bool,
    /// The init files, whose changes of persistent catalogs precede the script's.
    init: SqlScript,
    script: SqlScript,
    /// The real ones, which each run wraps.
    connectors: Arc<dyn ConnectorRegistry>,
    /// Has the files of the user-defined functions, and runs them.
    functions: Arc<LocalResolver>,
}

/// Reads a script, its init files and its variables without a cluster. `settings` are those of a cluster.
///
/// # Errors
/// With exit code 2, file, line and column.
pub async fn prepare(
    file: &Path,
    inputs: &ScriptInputs,
    settings: &Configuration,
) -> Result<PreparedScript, CliError> {
    let base = job_defaults(settings)?;
    let flags: Vec<String> = base.iter().map(|(key, value)| format!("{key}={value}")).collect();
    // The runners get neither the workers' temporary directory nor their Unix user.
    let runners = RunnerConfig::from_configuration(&isolated(settings)?)?;
    let functions = Arc::new(LocalResolver::new(runners));
    // An offline script never connects to it.
    let no_cluster = ClusterTarget {
        dir: None,
        rest: None,
        output: OutputFormat::Table,
    };
    let connectors = crate::setup::connectors(settings);
    // Planning opens no table, so its run has no input.
    let scratch = run::scratch_dir()?;
    let planning = FixtureRun::create(scratch.path(), scratch.path()).map_err(CliError::failed)?;
    let replaced: Arc<dyn ConnectorRegistry> = Arc::new(FixtureRegistry::new(
        Arc::clone(&connectors),
        planning,
        run::PROCESS,
    ));
    let start = SqlScript::offline(&flags, Arc::clone(&replaced), Arc::clone(&functions));
    let init = start.with_inputs(inputs, &no_cluster).await?;
    let script = init.then_job_file(file, &no_cluster).await?;
    let is_insert = |job: &&JobScript| matches!(job.kind, JobKind::Insert { .. });
    let jobs: Vec<String> = (script.analyzed.jobs().filter(is_insert))
        .map(without_stored_state)
        .collect();
    if jobs.is_empty() {
        return Err(script.locate(CliError::usage(
            "the script has no INSERT, so there is no sink to compare; write the rows of a SELECT into a table with \
             'connector' = 'print'",
        )));
    }
    let mut plans = Vec::new();
    for sql in &jobs {
        let planned = holdfast_sql::plan(sql, &base, replaced.as_ref());
        let mut plan = planned.map_err(|error| script.locate(error.into()))?;
        plan.choose_key_groups();
        plans.push(plan);
    }
    let waits = |job: &JobScript| job.kind == JobKind::Insert { waits: true };
    let is_sequential = script.analyzed.jobs().any(waits);
    Ok(PreparedScript {
        jobs,
        plans,
        is_sequential,
        init,
        script,
        connectors,
        functions,
    })
}

impl PreparedScript {
    /// Whether a `SET` overrides the cluster's value of this key for one of the jobs.
    pub fn sets(&self, key: &str) -> bool {
        self.script
            .analyzed
            .jobs()
            .any(|job| job.settings.contains_key(key))
    }

    /// Submits the jobs with the files of their functions to the cluster in this directory. Returns their ids.
    ///
    /// # Errors
    /// If the cluster rejects a job, or does not respond.
    pub async fn submit(&self, cluster_dir: &Path) -> Result<Vec<String>, CliError> {
        let client = holdfast_local::connect::client(cluster_dir)?;
        catalog::change_all(&client, &self.init).await?;
        catalog::change_all(&client, &self.script).await?;
        let key = submit::new_idempotency_key();
        let mut ids = Vec::new();
        for (sql, number) in self.jobs.iter().zip(1..) {
            for artifact in artifacts_in(sql) {
                // The cluster names a file that is missing.
                if let Some(content) = self.functions.content(&artifact) {
                    let stored = store_artifact(&client, &artifact, content).await;
                    stored.map_err(|error| {
                        CliError::from(error).context(format!("cannot upload '{}'", artifact.name))
                    })?;
                }
            }
            let submitted = submit::submit(&client, sql, "", &key, number).await;
            ids.push(submitted.map_err(|error| self.script.locate(error))?.id);
        }
        Ok(ids)
    }
}

/// Whether a job setting may point at production's state.
fn names_stored_state(key: &str) -> bool {
    let key = canonical_name(key);
    options::lookup(key).is_some_and(|info| info.scope == Scope::Job) && !is_kept(key)
}

/// What a cluster with these settings plans a new job with.
fn job_defaults(settings: &Configuration) -> Result<Configuration, CliError> {
    let mut pairs = settings.to_pairs();
    pairs.retain(|key, _| !names_stored_state(key));
    pairs.insert(PLAN_LEVEL.info.key.to_owned(), FEATURE_LEVEL.to_string());
    let rules = PlanRules::of_job(&pairs);
    rules
        .store(&mut pairs, FEATURE_LEVEL)
        .map_err(CliError::invalid)?;
    Ok(Configuration::from_pairs(&pairs)?)
}

/// A job's script with blanks for the `SET` statements that name stored state. All else keeps its line and column.
fn without_stored_state(job: &JobScript) -> String {
    if !job.settings.keys().any(|key| names_stored_state(key)) {
        return job.sql.clone();
    }
    let mut kept = String::new();
    let mut rest = job.sql.as_str();
    while let Boundary::After(bytes) = boundary(rest) {
        let (statement, later) = rest.split_at(bytes);
        match outline(statement) {
            Ok(StatementOutline::Set(key, _)) if names_stored_state(&key) => {
                kept.extend(statement.chars().map(|c| if c == '\n' { c } else { ' ' }));
            }
            _ => kept.push_str(statement),
        }
        rest = later;
    }
    kept + rest
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_job_loses_only_the_settings_that_name_stored_state() {
        let text = "SET 'execution.savepoint.path' = 's3://prod/sp';\nSET 'pipeline.name' = 'a;b';
            SET 'state.savepoints.dir'\n = 's3://prod/all'; CREATE TABLE t (a INT) WITH ('connector' = 'print');
            INSERT INTO t VALUES (1);";
        let script = SqlScript::default().then_statement(text).unwrap();
        let job = script.analyzed.jobs().next().unwrap();
        let sql = without_stored_state(job);
        assert!(
            job.sql.contains("s3://prod") && !sql.contains("s3://prod"),
            "{sql}"
        );
        for kept in ["SET 'pipeline.name' = 'a;b';", "CREATE TABLE t", "INSERT INTO t"] {
            assert_eq!(sql.find(kept).unwrap(), job.sql.find(kept).unwrap(), "{sql}");
        }
        assert_eq!(sql.lines().count(), job.sql.lines().count());
    }
}
