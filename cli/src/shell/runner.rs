//! Carries out the steps of scripts: plans every job, then submits them and answers in the scripts' order.

use super::follow::{self, ProgressOutput};
use super::query::RunningQueries;
use super::{preview, tableau};
use crate::args::{ClusterTarget, JobArgs, OutputFormat, StateFlags};
use crate::client::plan::{self, plan_on_cluster};
use crate::client::script::SqlScript;
use crate::client::{catalog, connect, operation, running, submit};
use crate::error::CliError;
use crate::output::console::{print, reader_gone};
use crate::output::{printable, state_report, timestamp_or_dash};
use holdfast_common::config::options::{JOB_NAME, RECOVERY_ALLOWS_LOSS, RECOVERY_PATH, SAVEPOINT_DIR};
use holdfast_local::exit::Exit;
use holdfast_local::supervisor::events::SupervisorEvents;
use holdfast_rest::client::{RestClient, RestRequest};
use holdfast_rest::model::{JobsOverview, SubmittedJob};
use holdfast_sql::{JobKind, JobScript, ScriptStep, StopJob, StopMode};
use serde_json::json;
use std::io::IsTerminal;

const HELP: &str = "\
A statement ends with a semicolon.
  SELECT ...                    shows rows as they come; Ctrl-C ends the query
  INSERT INTO t SELECT ...      submits a job, which outlives this session
  EXECUTE STATEMENT SET BEGIN INSERT ...; INSERT ...; END      one job for all
  EXPLAIN SELECT | INSERT ...   shows the plan
  CREATE | DROP TABLE | VIEW | DATABASE | CATALOG, ALTER TABLE, USE [CATALOG]
  SHOW TABLES | VIEWS | DATABASES | CATALOGS | FUNCTIONS | CREATE TABLE t
  CREATE CATALOG c WITH ('type' = 'holdfast')                  keeps definitions
  DESCRIBE t                    shows the columns
  SHOW JOBS, DESCRIBE JOB 'id', STOP JOB 'id' [WITH SAVEPOINT] [WITH DRAIN]
  SET ['key' = 'value'], RESET ['key']
  SET 'state.query.job' = 'name'                               queries a job's state
  CLEAR, HELP, QUIT";

/// What a command does about the jobs of INSERTs, once all steps are done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterSubmit {
    /// Follows them to their end.
    Follow,
    Leave,
    /// Leaves them running, and skips queries, because no client would fetch their rows.
    Detach,
}

/// What a command does about a running job that a script would repeat. The cluster refuses two such jobs that write one table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunningJobs {
    /// The statements of a session share its `pipeline.name`.
    Ignore,
    RefuseName,
    /// A job with the same script and settings takes the new job's place. One with only its name is refused, because the
    /// script was edited: a generated name consists of the job's sinks.
    Continue,
}

/// Runs scripts on one cluster. It connects only when a step needs the cluster.
#[derive(Debug)]
pub struct ScriptRunner {
    /// The cluster, and how to answer.
    pub target: ClusterTarget,
    /// The idempotency key of a script; otherwise each gets a fresh one.
    pub key: Option<String>,
    /// Whether a submission is announced with its file's name.
    pub names_files: bool,
    /// The supervisor's events, which are printed while jobs are followed.
    pub supervisor_events: Option<SupervisorEvents>,
    pub running_jobs: RunningJobs,
    after_submit: AfterSubmit,
    /// The `pipeline.name` of `-D`.
    default_name: Option<String>,
    /// The ids of the jobs that this runner has submitted or continued.
    own_jobs: Vec<String>,
    /// Job settings as the query of a URL.
    settings: String,
    /// Where `-D` says that savepoints go.
    savepoint_dir: Option<String>,
    /// Whether a flag names a savepoint to start from.
    restores: bool,
    /// Id and script of each INSERT whose end has not been seen.
    inserts: Vec<(String, String)>,
    queries: RunningQueries,
    submitting: bool,
}

impl ScriptRunner {
    /// A runner without settings of its own.
    pub fn new(target: ClusterTarget, after_submit: AfterSubmit) -> Self {
        ScriptRunner {
            target,
            key: None,
            names_files: false,
            supervisor_events: None,
            running_jobs: RunningJobs::Ignore,
            after_submit,
            default_name: None,
            own_jobs: Vec::new(),
            settings: String::new(),
            savepoint_dir: None,
            restores: false,
            inserts: Vec::new(),
            queries: RunningQueries::default(),
            submitting: false,
        }
    }

    /// Refuses a job with the name of a running one. It precedes [`Self::with_settings`].
    pub fn refusing_running_names(mut self) -> Self {
        self.running_jobs = RunningJobs::RefuseName;
        self
    }

    /// Gives every job the settings of `-D` flags.
    pub fn with_settings(mut self, flags: &[String]) -> Result<Self, CliError> {
        self.settings = submit::settings_query(flags)?;
        self.savepoint_dir = submit::setting_of(flags, SAVEPOINT_DIR.info.key);
        self.default_name = submit::setting_of(flags, JOB_NAME.info.key);
        if submit::setting_of(flags, RECOVERY_ALLOWS_LOSS.info.key).is_some_and(|value| value == "true") {
            self.running_jobs = RunningJobs::Ignore;
        }
        self.restores = submit::setting_of(flags, RECOVERY_PATH.info.key).is_some();
        Ok(self)
    }

    /// Asks this of the state that the jobs start from. It follows [`Self::with_settings`].
    pub fn with_state_flags(mut self, flags: &StateFlags) -> Self {
        self.settings = submit::with_state_flags(self.settings, flags);
        self
    }

    fn client(&self) -> Result<RestClient, CliError> {
        connect::connect(&self.target)
    }

    /// Runs scripts until they end, Ctrl-C is pressed, or the output is closed. No query outlives the call.
    pub async fn run_until_interrupted(&mut self, scripts: &[SqlScript]) -> Result<Exit, CliError> {
        let outcome = tokio::select! {
            // `… | head` is not kept waiting, and keeps no job from being submitted.
            outcome = self.run(scripts, reader_gone()) => outcome,
            _ = tokio::signal::ctrl_c() => {
                notify!("\r");
                Ok(Exit::Interrupted)
            }
        };
        self.cancel_queries().await;
        if std::mem::take(&mut self.submitting) {
            notify!("the job may have been submitted: check with `holdfast jobs`");
        }
        let left = std::mem::take(&mut self.inserts);
        if !matches!(outcome, Ok(Exit::Ok))
            && let Ok(client) = self.client()
        {
            for (job, _) in left {
                notify!("job {job} keeps running; `holdfast cancel {job}` cancels it");
                follow::report_unfinished(&client, Some(&job)).await;
            }
        }
        outcome
    }

    /// Ends the queries that a failed or dropped [`Self::run`] has left.
    pub async fn cancel_queries(&mut self) {
        let queries = std::mem::take(&mut self.queries);
        if !queries.is_empty()
            && let Ok(client) = self.client()
        {
            queries.cancel(&client, self.target.output).await;
        }
    }

    /// Runs scripts, up to the first step that fails. `enough` ends the wait that follows the last step.
    pub async fn run(
        &mut self,
        scripts: &[SqlScript],
        enough: impl Future<Output = ()>,
    ) -> Result<Exit, CliError> {
        let mut deferred = Vec::new();
        for script in scripts {
            deferred.push(self.plan(script).await?);
        }
        for (script, deferred) in scripts.iter().zip(&deferred) {
            let exit = self.steps(script, deferred).await?;
            if exit != Exit::Ok {
                return Ok(exit);
            }
        }
        // A query without an end comes last, or the statements behind it would never run.
        for (script, deferred) in scripts.iter().zip(deferred) {
            for job in deferred {
                self.open_query(script, job).await?;
            }
        }
        let first = if self.after_submit == AfterSubmit::Follow {
            0
        } else {
            self.inserts.len()
        };
        tokio::select! {
            biased;
            outcome = self.wait(first) => outcome,
            () = enough => Ok(Exit::Interrupted),
        }
    }

    /// Has the cluster plan every job, so that a mistake in the last keeps the first from being submitted. Returns the
    /// queries that no step waits for: those over a source without an end, and one that is the last step.
    async fn plan<'s>(&self, script: &'s SqlScript) -> Result<Vec<&'s JobScript>, CliError> {
        let (steps, mut deferred) = (&script.analyzed.steps, Vec::new());
        for (index, step) in steps.iter().enumerate() {
            // A single step is planned when it is carried out.
            let bounded = match step {
                ScriptStep::Run(job) if steps.len() > 1 => {
                    let planned = plan_on_cluster(&self.client()?, &job.sql, &self.settings).await;
                    planned.map_err(|error| script.locate(error.into()))?.bounded
                }
                ScriptStep::Explain(sql) if steps.len() > 1 => {
                    plan::planned(&self.target, script, sql, &self.settings)
                        .await?
                        .bounded
                }
                _ => true,
            };
            if let ScriptStep::Run(job) = step
                && let JobKind::Query { limit, .. } = job.kind
                && (index + 1 == steps.len() || (!bounded && limit.is_none()))
            {
                deferred.push(job);
            }
        }
        Ok(deferred)
    }

    async fn steps(&mut self, script: &SqlScript, deferred: &[&JobScript]) -> Result<Exit, CliError> {
        let key = self.key.clone().unwrap_or_else(submit::new_idempotency_key);
        let (steps, mut number) = (&script.analyzed.steps, 0);
        for (index, step) in steps.iter().enumerate() {
            let ScriptStep::Run(job) = step else {
                self.execute_step(script, step).await?;
                continue;
            };
            number += 1;
            let first = self.inserts.len();
            match job.kind {
                JobKind::Query { .. } if deferred.contains(&job) => continue,
                JobKind::Query { .. } => self.open_query(script, job).await?,
                JobKind::Insert { waits } => {
                    let submitted = self.submit(script, job, &key, number).await?;
                    self.own_jobs.push(submitted.id.clone());
                    self.announce(script, &submitted);
                    if submitted.state.is_some() || submitted.existing {
                        self.await_restore(&submitted.id).await?;
                    }
                    self.inserts.push((submitted.id.clone(), job.sql.clone()));
                    if self.after_submit != AfterSubmit::Follow {
                        submit::warn_if_unscheduled(&self.client()?, &submitted.id).await;
                    }
                    // Whether `run` and `up` wait for a script's last job is a matter of `--detach`.
                    if !waits || (index + 1 == steps.len() && self.after_submit != AfterSubmit::Leave) {
                        continue;
                    }
                }
            }
            let exit = self.wait(first).await?;
            if exit != Exit::Ok {
                return Ok(exit);
            }
        }
        Ok(Exit::Ok)
    }

    async fn submit(
        &mut self,
        script: &SqlScript,
        job: &JobScript,
        key: &str,
        number: usize,
    ) -> Result<SubmittedJob, CliError> {
        let client = self.client()?;
        let name = job.settings.get(JOB_NAME.info.key).or(self.default_name.as_ref());
        let is_allowed = job
            .settings
            .get(RECOVERY_ALLOWS_LOSS.info.key)
            .is_some_and(|value| value == "true");
        let own = Vec::from_iter(self.own_jobs.iter().map(String::as_str));
        let free_name = match self.running_jobs {
            _ if is_allowed || matches!(job.kind, JobKind::Query { .. }) => None,
            RunningJobs::Ignore => None,
            // With a key of the user's, the running job may be this submission's first try.
            RunningJobs::RefuseName => name.filter(|_| self.key.is_none()).cloned(),
            RunningJobs::Continue => {
                let same = running::jobs_with_script(&client, &job.sql, &self.settings).await?;
                if let Some(id) = same.into_iter().find(|id| !self.own_jobs.contains(id)) {
                    return Ok(SubmittedJob {
                        id,
                        existing: true,
                        state: None,
                    });
                }
                // The submission reports a script that cannot be planned.
                let planned = plan_on_cluster(&client, &job.sql, &self.settings).await;
                planned.ok().map(|planned| planned.name)
            }
        };
        if let Some(name) = free_name {
            let free = running::require_free_name(&client, &name, &own).await;
            free.map_err(|error| script.locate(error))?;
        }
        self.submitting = true;
        let submitted = submit::submit(&client, &job.sql, &self.settings, key, number).await;
        self.submitting = false;
        match submitted {
            Ok(submitted) => Ok(submitted),
            Err(failure) => Err(script.locate(self.with_report(&client, job, failure).await)),
        }
    }

    /// Prints the whole report of a restore that is rejected for what it would do to the state.
    async fn with_report(&self, client: &RestClient, job: &JobScript, failure: CliError) -> CliError {
        if !self.restores && !job.settings.contains_key(RECOVERY_PATH.info.key) {
            return failure;
        }
        let explained = plan_on_cluster(client, &job.sql, &self.settings).await.ok();
        let refused = explained.filter(|explained| explained.restore_error.is_some());
        let Some(state) = refused.and_then(|explained| explained.state) else {
            return failure;
        };
        if self.target.output == OutputFormat::Table {
            print(&state_report::text(&state));
        }
        CliError::usage(failure.message)
    }

    fn announce(&self, script: &SqlScript, SubmittedJob { id, existing, state }: &SubmittedJob) {
        if let (OutputFormat::Table, Some(state)) = (self.target.output, state) {
            print(&state_report::text(state));
        }
        print(&match (self.target.output, script.file()) {
            (OutputFormat::Json, _) if state.is_some() => format!(
                "{}\n",
                json!({ "jobid": id, "existing": existing, "state": state })
            ),
            (OutputFormat::Json, _) => format!("{{\"jobid\": \"{id}\", \"existing\": {existing}}}\n"),
            (_, Some(file)) if self.names_files && *existing => format!("{file} continues as job {id}\n"),
            (_, Some(file)) if self.names_files => format!("submitted {file} as job {id}\n"),
            _ if *existing => format!("job {id} was already submitted\n"),
            _ => format!("job {id} submitted\n"),
        });
    }

    /// Waits until a job has the state of its savepoint, so that even a command that does not follow it reports a failure.
    async fn await_restore(&self, job: &str) -> Result<(), CliError> {
        let location = operation::restored(&self.client()?, job).await?;
        if let (OutputFormat::Table, Some(location)) = (self.target.output, location) {
            print(&format!("job {job} starts from {location}\n"));
        }
        Ok(())
    }

    async fn stop_job(&self, stop: &StopJob) -> Result<(), CliError> {
        if stop.mode == StopMode::Cancel {
            let job = JobArgs {
                id: stop.job.clone(),
                target: self.target.clone(),
            };
            return operation::cancel(&job).await.map(drop);
        }
        let directory = stop.directory.as_deref().or(self.savepoint_dir.as_deref());
        let drains = stop.mode == StopMode::Drain;
        let location = operation::stop_with_savepoint(&self.client()?, &stop.job, directory, drains).await?;
        self.rows(&["savepoint path"], &[vec![location]]);
        Ok(())
    }

    async fn open_query(&mut self, script: &SqlScript, job: &JobScript) -> Result<(), CliError> {
        if self.after_submit == AfterSubmit::Detach {
            let (file, line) = (
                script.file().unwrap_or_default(),
                script.line_in_file(job.pos.line),
            );
            notify!("{file}: the SELECT in line {line} is skipped: with --detach no client fetches its rows");
        } else if let JobKind::Query {
            limit,
            column_width,
            as_table,
        } = job.kind
        {
            // A repeated script needs a new query: the rows of the earlier one are gone.
            let submitted = self
                .submit(script, job, &submit::new_idempotency_key(), 1)
                .await?;
            self.queries.add(submitted.id, limit, column_width, as_table);
        }
        Ok(())
    }

    /// Shows the open queries and follows the inserts from `first` on, until all have ended.
    async fn wait(&mut self, first: usize) -> Result<Exit, CliError> {
        let jobs: Vec<String> = self.inserts[first..].iter().map(|(id, _)| id.clone()).collect();
        if jobs.is_empty() && self.queries.is_empty() {
            return Ok(Exit::Ok);
        }
        let (client, output) = (self.client()?, self.target.output);
        let show = if output == OutputFormat::Table && self.queries.is_empty() {
            ProgressOutput::Stdout
        } else {
            ProgressOutput::Stderr
        };
        let supervisor_events = self.supervisor_events.as_ref().map(SupervisorEvents::resubscribe);
        let (inserts, settings) = (&mut self.inserts, &self.settings);
        let following = async {
            let ends = follow::follow(&client, &jobs, show, supervisor_events).await?;
            let ended = inserts.split_off(first);
            if output == OutputFormat::Json {
                follow::report_json(&client, &ends).await;
                return Ok(follow::exit_of(&ends));
            }
            follow::report(&client, &ends).await;
            for ((id, sql), _) in ended.iter().zip(&ends).filter(|(_, end)| end.state == "FINISHED") {
                // The plan has the location of the results. Without it there is nothing to show.
                if let Ok(explained) = plan_on_cluster(&client, sql, settings).await {
                    preview::show(&explained.sinks, id);
                }
            }
            Ok::<_, CliError>(follow::exit_of(&ends))
        };
        Ok(tokio::try_join!(following, self.queries.show(&client, output))?.0)
    }

    /// Executes a step that submits no job.
    async fn execute_step(&self, script: &SqlScript, step: &ScriptStep) -> Result<(), CliError> {
        match step {
            ScriptStep::Rows { columns, rows } => self.rows(columns, rows),
            ScriptStep::Text(text) => self.text(text),
            ScriptStep::Help => self.text(HELP),
            ScriptStep::Explain(sql) => self.text(
                &plan::planned(&self.target, script, sql, &self.settings)
                    .await?
                    .text,
            ),
            ScriptStep::ChangeCatalogs(changes) => catalog::change_external(script, changes)?,
            ScriptStep::ChangePersistentCatalog(change) => {
                catalog::change(&self.client()?, script, change).await?
            }
            ScriptStep::ShowJobs | ScriptStep::DescribeJob(_) => {
                let mut known: JobsOverview = self
                    .client()?
                    .read(&RestRequest::get("/v1/jobs/overview"))
                    .await?;
                if let ScriptStep::DescribeJob(text) = step {
                    let id = crate::client::resolve::resolve(&self.client()?, text).await?;
                    known.jobs.retain(|job| job.jid == id);
                    if known.jobs.is_empty() {
                        return Err(CliError::usage(format!(
                            "there is no job {id}; SHOW JOBS lists the jobs"
                        )));
                    }
                }
                known.jobs.sort_by_key(|job| job.start_time);
                let rows = known
                    .jobs
                    .into_iter()
                    .map(|job| vec![job.jid, job.name, job.state, timestamp_or_dash(job.start_time)]);
                self.rows(
                    &["job id", "job name", "status", "start time"],
                    &rows.collect::<Vec<_>>(),
                );
            }
            ScriptStep::StopJob(stop) => self.stop_job(stop).await?,
            ScriptStep::Clear if std::io::stdout().is_terminal() => print("\x1b[H\x1b[J"),
            ScriptStep::Clear | ScriptStep::Quit | ScriptStep::Run(_) => {}
        }
        Ok(())
    }

    fn rows(&self, columns: &[&str], rows: &[Vec<String>]) {
        print(&match self.target.output {
            OutputFormat::Table => tableau::complete_table(columns, rows),
            OutputFormat::Json => format!("{}\n", json!({ "columns": columns, "rows": rows })),
        });
    }

    fn text(&self, text: &str) {
        let line = |line: &str| line.split('\t').map(printable).collect::<Vec<_>>().join("\t") + "\n";
        print(&match self.target.output {
            OutputFormat::Table => text.lines().map(line).collect::<String>(),
            OutputFormat::Json => format!("{}\n", json!({ "text": text })),
        });
    }
}
