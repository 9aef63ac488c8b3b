//! Carries out the steps of scripts: plans every job, then submits them and answers in the scripts' order.

use super::query::Queries;
use super::script::Script;
use super::tableau::{self, printable};
use crate::args::{JobArgs, Output, Target};
use crate::commands::lifecycle::{self, operation, report};
use crate::commands::{self, Submitted, explain, planned_there, print, reader_gone};
use crate::connect;
use crate::exit::{Exit, Failure};
use crate::follow::{self, Show};
use crate::news::News;
use crate::output::moment_or_dash;
use crate::results;
use holdfast_common::config::options::{RECOVERY_PATH, SAVEPOINT_DIR};
use holdfast_rest::client::{RestClient, RestRequest};
use holdfast_rest::model::JobsOverview;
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
  DESCRIBE t                    shows the columns
  SHOW JOBS, STOP JOB 'id' [WITH SAVEPOINT] [WITH DRAIN]
  SET ['key' = 'value'], RESET ['key']
  CLEAR, HELP, QUIT";

/// What a command does about the jobs of INSERTs, once all steps are done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Afterwards {
    /// Follows them to their end.
    Follow,
    /// Leaves them running.
    Leave,
    /// Leaves them running, and runs no query either: nobody would take its rows.
    Detach,
}

/// Runs scripts on one cluster. It looks for the cluster only when a step needs one.
#[derive(Debug)]
pub struct Runner {
    /// The cluster, and how to answer.
    pub target: Target,
    /// The idempotency key of a script; otherwise each gets a fresh one.
    pub key: Option<String>,
    /// Whether a submission is announced with its file's name.
    pub names_files: bool,
    /// What is told while jobs are followed.
    pub news: Option<News>,
    afterwards: Afterwards,
    /// Job settings as the query of a URL.
    settings: String,
    /// Where `-D` says that savepoints go.
    savepoint_dir: Option<String>,
    /// Whether a flag names a savepoint to start from.
    restores: bool,
    /// Id and script of each INSERT whose end has not been seen.
    inserts: Vec<(String, String)>,
    queries: Queries,
    submitting: bool,
}

impl Runner {
    /// A runner without settings of its own.
    pub fn new(target: Target, afterwards: Afterwards) -> Self {
        Runner {
            target,
            key: None,
            names_files: false,
            news: None,
            afterwards,
            settings: String::new(),
            savepoint_dir: None,
            restores: false,
            inserts: Vec::new(),
            queries: Queries::default(),
            submitting: false,
        }
    }

    /// Gives every job the settings of `-D` flags.
    pub fn with_settings(mut self, flags: &[String]) -> Result<Self, Failure> {
        self.settings = commands::settings_query(flags)?;
        self.savepoint_dir = commands::setting_of(flags, SAVEPOINT_DIR.info.key);
        self.restores = commands::setting_of(flags, RECOVERY_PATH.info.key).is_some();
        Ok(self)
    }

    fn client(&self) -> Result<RestClient, Failure> {
        connect::connect(&self.target)
    }

    /// Runs a script until it ends, Ctrl-C comes, or nobody reads the output. No query outlives the call.
    pub async fn run_until_interrupted(&mut self, script: &Script) -> Result<Exit, Failure> {
        let outcome = tokio::select! {
            // `… | head` is not kept waiting, and keeps no job from being submitted.
            outcome = self.run(std::slice::from_ref(script), reader_gone()) => outcome,
            _ = tokio::signal::ctrl_c() => {
                say!("\r");
                Ok(Exit::Interrupted)
            }
        };
        self.cancel_queries().await;
        if std::mem::take(&mut self.submitting) {
            say!("the job may have been submitted: `holdfast jobs` tells");
        }
        let left = std::mem::take(&mut self.inserts);
        if !matches!(outcome, Ok(Exit::Ok))
            && let Ok(client) = self.client()
        {
            for (job, _) in left {
                say!("job {job} goes on; `holdfast cancel {job}` ends it");
                follow::tell_unfinished(&client, Some(&job)).await;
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
        scripts: &[Script],
        enough: impl Future<Output = ()>,
    ) -> Result<Exit, Failure> {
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
        let first = if self.afterwards == Afterwards::Follow {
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
    async fn plan<'s>(&self, script: &'s Script) -> Result<Vec<&'s JobScript>, Failure> {
        let (steps, mut deferred) = (&script.agenda.steps, Vec::new());
        for (place, step) in steps.iter().enumerate() {
            // A single step is planned when it is carried out.
            let bounded = match step {
                ScriptStep::Run(job) if steps.len() > 1 => {
                    let planned = planned_there(&self.client()?, &job.sql, &self.settings).await;
                    planned.map_err(|error| script.locate(error.into()))?.bounded
                }
                ScriptStep::Explain(sql) if steps.len() > 1 => {
                    explain::planned(&self.target, script, sql, &self.settings)
                        .await?
                        .bounded
                }
                _ => true,
            };
            if let ScriptStep::Run(job) = step
                && let JobKind::Query { limit, .. } = job.kind
                && (place + 1 == steps.len() || (!bounded && limit.is_none()))
            {
                deferred.push(job);
            }
        }
        Ok(deferred)
    }

    async fn steps(&mut self, script: &Script, deferred: &[&JobScript]) -> Result<Exit, Failure> {
        let key = self.key.clone().unwrap_or_else(commands::fresh_key);
        let (steps, mut number) = (&script.agenda.steps, 0);
        for (place, step) in steps.iter().enumerate() {
            let ScriptStep::Run(job) = step else {
                self.answer(script, step).await?;
                continue;
            };
            number += 1;
            let first = self.inserts.len();
            match job.kind {
                JobKind::Query { .. } if deferred.contains(&job) => continue,
                JobKind::Query { .. } => self.open_query(script, job).await?,
                JobKind::Insert { waits } => {
                    let submitted = self.submit(script, job, &key, number).await?;
                    self.announce(script, &submitted);
                    if submitted.state.is_some() || submitted.existing {
                        self.await_restore(&submitted.id).await?;
                    }
                    self.inserts.push((submitted.id, job.sql.clone()));
                    // Whether `run` and `up` wait for a script's last job is a matter of `--detach`.
                    if !waits || (place + 1 == steps.len() && self.afterwards != Afterwards::Leave) {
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
        script: &Script,
        job: &JobScript,
        key: &str,
        number: usize,
    ) -> Result<Submitted, Failure> {
        let client = self.client()?;
        self.submitting = true;
        let submitted = commands::submit(&client, &job.sql, &self.settings, key, number).await;
        self.submitting = false;
        match submitted {
            Ok(submitted) => Ok(submitted),
            Err(failure) => Err(script.locate(self.with_report(&client, job, failure).await)),
        }
    }

    /// Prints the whole report of a restore that is refused for what it would do to the state.
    async fn with_report(&self, client: &RestClient, job: &JobScript, failure: Failure) -> Failure {
        if !self.restores && !job.settings.contains_key(RECOVERY_PATH.info.key) {
            return failure;
        }
        let explained = planned_there(client, &job.sql, &self.settings).await.ok();
        let refused = explained.filter(|explained| explained.restore_error.is_some());
        let Some(state) = refused.and_then(|explained| explained.state) else {
            return failure;
        };
        if self.target.output == Output::Table {
            print(&report::text(&state));
        }
        Failure::usage(failure.message)
    }

    fn announce(&self, script: &Script, Submitted { id, existing, state }: &Submitted) {
        if let (Output::Table, Some(state)) = (self.target.output, state) {
            print(&report::text(state));
        }
        print(&match (self.target.output, script.file()) {
            (Output::Json, _) if state.is_some() => format!(
                "{}\n",
                json!({ "jobid": id, "existing": existing, "state": state })
            ),
            (Output::Json, _) => format!("{{\"jobid\": \"{id}\", \"existing\": {existing}}}\n"),
            (_, Some(file)) if self.names_files => format!("submitted {file} as job {id}\n"),
            _ if *existing => format!("job {id} was submitted before\n"),
            _ => format!("job {id} submitted\n"),
        });
    }

    /// Waits until a job has the state of its savepoint, so that even a command that does not follow it reports a failure.
    async fn await_restore(&self, job: &str) -> Result<(), Failure> {
        let location = operation::restored(&self.client()?, job).await?;
        if let (Output::Table, Some(location)) = (self.target.output, location) {
            print(&format!("job {job} starts from {location}\n"));
        }
        Ok(())
    }

    async fn stop_job(&self, stop: &StopJob) -> Result<(), Failure> {
        if stop.mode == StopMode::Cancel {
            let job = JobArgs {
                id: stop.job.clone(),
                target: self.target.clone(),
            };
            return commands::cancel(&job).await.map(drop);
        }
        let directory = stop.directory.as_deref().or(self.savepoint_dir.as_deref());
        let drains = stop.mode == StopMode::Drain;
        let location = lifecycle::stop_with_savepoint(&self.client()?, &stop.job, directory, drains).await?;
        self.rows(&["savepoint path"], &[vec![location]]);
        Ok(())
    }

    async fn open_query(&mut self, script: &Script, job: &JobScript) -> Result<(), Failure> {
        if self.afterwards == Afterwards::Detach {
            let (file, line) = (script.file().unwrap_or_default(), job.pos.line);
            say!("{file}: the SELECT in line {line} is left out: with --detach nobody takes its rows");
        } else if let JobKind::Query {
            limit,
            column_width,
            as_table,
        } = job.kind
        {
            // A repeated script asks anew: the rows of the earlier query are gone.
            let submitted = self.submit(script, job, &commands::fresh_key(), 1).await?;
            self.queries.add(submitted.id, limit, column_width, as_table);
        }
        Ok(())
    }

    /// Shows the open queries and follows the inserts from `first` on, until all have ended.
    async fn wait(&mut self, first: usize) -> Result<Exit, Failure> {
        let jobs: Vec<String> = self.inserts[first..].iter().map(|(id, _)| id.clone()).collect();
        if jobs.is_empty() && self.queries.is_empty() {
            return Ok(Exit::Ok);
        }
        let (client, output) = (self.client()?, self.target.output);
        let show = if output == Output::Table && self.queries.is_empty() {
            Show::Here
        } else {
            Show::Aside
        };
        let news = self.news.as_ref().map(News::resubscribe);
        let (inserts, settings) = (&mut self.inserts, &self.settings);
        let following = async {
            let ends = follow::follow(&client, &jobs, show, news).await?;
            let ended = inserts.split_off(first);
            if output == Output::Json {
                follow::report_json(&client, &ends).await;
                return Ok(follow::exit_of(&ends));
            }
            follow::report(&client, &ends).await;
            for ((id, sql), _) in ended.iter().zip(&ends).filter(|(_, end)| end.state == "FINISHED") {
                // The plan says where the results lie. Without one there is nothing to show.
                if let Ok(explained) = planned_there(&client, sql, settings).await {
                    results::show(&explained.sinks, id);
                }
            }
            Ok::<_, Failure>(follow::exit_of(&ends))
        };
        Ok(tokio::try_join!(following, self.queries.show(&client, output))?.0)
    }

    /// Carries out a step that is no job.
    async fn answer(&self, script: &Script, step: &ScriptStep) -> Result<(), Failure> {
        match step {
            ScriptStep::Rows { columns, rows } => self.rows(columns, rows),
            ScriptStep::Text(text) => self.text(text),
            ScriptStep::Help => self.text(HELP),
            ScriptStep::Explain(sql) => self.text(
                &explain::planned(&self.target, script, sql, &self.settings)
                    .await?
                    .text,
            ),
            ScriptStep::ShowJobs => {
                let mut known: JobsOverview = self
                    .client()?
                    .read(&RestRequest::get("/v1/jobs/overview"))
                    .await?;
                known.jobs.sort_by_key(|job| job.start_time);
                let rows = known
                    .jobs
                    .into_iter()
                    .map(|job| vec![job.jid, job.name, job.state, moment_or_dash(job.start_time)]);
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
            Output::Table => tableau::whole(columns, rows),
            Output::Json => format!("{}\n", json!({ "columns": columns, "rows": rows })),
        });
    }

    fn text(&self, text: &str) {
        let line = |line: &str| line.split('\t').map(printable).collect::<Vec<_>>().join("\t") + "\n";
        print(&match self.target.output {
            Output::Table => text.lines().map(line).collect::<String>(),
            Output::Json => format!("{}\n", json!({ "text": text })),
        });
    }
}
