//! The job beside an administrator, as its owner sees it: through the command line and REST.

use crate::cluster::Cluster;
use anyhow::{Context, Result, ensure};
use holdfast_drill::seed::Stream;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use test_kit::binary::run_command;
use test_kit::wait::{self, SOON};

const NAME: &str = "copy";
/// The plan's only coordinator.
const COORDINATOR: &str = "c1";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct CopyJob<'a> {
    cluster: &'a Cluster,
    binary: &'a Path,
    /// It changes when the job is resumed.
    id: String,
    /// The statements that were last deployed.
    pub(super) statements: String,
    /// The last command, with what it has printed.
    pub(super) output: String,
}

/// An error or a warning.
pub(super) struct JobMessage {
    pub(super) text: String,
    /// Differs if the same text comes again later.
    pub(super) identity: String,
}

pub(super) struct JobHealth {
    /// Whether it runs and is not blocked.
    pub(super) is_running: bool,
    /// Why it is blocked or has ended.
    pub(super) error: Option<JobMessage>,
    pub(super) warnings: Vec<JobMessage>,
}

fn has_ended(job: &Value) -> bool {
    matches!(job["state"].as_str(), Some("FINISHED" | "CANCELED" | "FAILED"))
}

impl<'a> CopyJob<'a> {
    pub(super) fn new(cluster: &'a Cluster, binary: &'a Path) -> Self {
        Self {
            cluster,
            binary,
            id: String::new(),
            statements: String::new(),
            output: String::new(),
        }
    }

    /// Runs `holdfast` in the run's directory, and returns whether it has succeeded. A command that fails is no error of the
    /// harness: the comparison shows what comes of it.
    fn holdfast(&mut self, arguments: &[&str]) -> Result<bool> {
        let rest = format!("http://{}", self.cluster.env().place(COORDINATOR)?.rest);
        let mut command = Command::new(self.binary);
        command
            .args(arguments)
            .args(["--rest", rest.as_str()])
            .current_dir(self.cluster.context().dir())
            .stdin(Stdio::null());
        let call = format!("holdfast {}", arguments.join(" "));
        let said = run_command(command, call, COMMAND_TIMEOUT);
        self.output = match &said {
            Ok(said) => said.to_string(),
            Err(error) => format!("{error:#}"),
        };
        let overview = self.cluster.ask("/v1/jobs/overview", SOON)?;
        let jobs = overview["jobs"].as_array().into_iter().flatten();
        let newest = jobs.max_by_key(|job| (!has_ended(job), job["start-time"].as_u64()));
        let id = newest.and_then(|job| job["jid"].as_str());
        id.with_context(|| format!("there is no job after {}", self.output))?
            .clone_into(&mut self.id);
        Ok(said.is_ok_and(|said| said.code == Some(0)))
    }

    fn details(&self) -> Result<Value> {
        self.cluster.ask(&format!("/v1/jobs/{}", self.id), SOON)
    }

    fn last_error(&self) -> Result<String> {
        let exceptions = self
            .cluster
            .ask(&format!("/v1/jobs/{}/exceptions", self.id), SOON)?;
        Ok(exceptions["root-exception"]
            .as_str()
            .unwrap_or_default()
            .to_owned())
    }

    /// Writes the script, and runs a command that takes it.
    fn deploy(&mut self, statements: String, command: &[&str]) -> Result<bool> {
        let context = self.cluster.context();
        let script = format!(
            "SET 'pipeline.name' = '{NAME}';
SET 'parallelism.default' = '{}';
SET 'execution.checkpointing.interval' = '{} ms';
SET 'restart-strategy.exponential-delay.max-backoff' = '100 ms';
{statements}",
            Stream::new(context.seed(), NAME).between(1, 2),
            context.checkpoint_ms()
        );
        let file = format!("{NAME}.sql");
        std::fs::write(context.dir().join(&file), script)?;
        let has_succeeded = self.holdfast(&[command, &[file.as_str()]].concat())?;
        if has_succeeded {
            self.statements = statements;
        }
        Ok(has_succeeded)
    }

    /// Starts the job, or resumes it from its savepoint.
    pub(super) fn apply(&mut self, statements: String) -> Result<()> {
        self.deploy(statements, &["apply", "--detach"]).map(drop)
    }

    pub(super) fn update(&mut self, statements: String) -> Result<bool> {
        self.deploy(statements, &["update", NAME])
    }

    pub(super) fn resnapshot(&mut self, argument: &str) -> Result<bool> {
        self.holdfast(&["resnapshot", NAME, argument])
    }

    /// Runs `stop` or `cancel` until the job has ended. A job that is just restarting cannot take a savepoint.
    pub(super) fn end(&mut self, command: &str) -> Result<()> {
        wait::until_true(format!("the job's end by `{command}`"), SOON, || {
            if !has_ended(&self.details()?) {
                self.holdfast(&[command, NAME])?;
                ensure!(has_ended(&self.details()?), "{}", self.output);
            }
            Ok(true)
        })
    }

    pub(super) fn status(&self) -> Result<JobHealth> {
        let job = self.details()?;
        let message = |text: String, occasion: &Value| JobMessage {
            identity: format!("{} {occasion} {text}", self.id),
            text,
        };
        let error = match job["standstill"]["error"].as_str() {
            Some(error) => Some(message(error.to_owned(), &job["standstill"]["since"])),
            None if job["state"] == "FAILED" => Some(message(self.last_error()?, &Value::Null)),
            // It was stopped, and not resumed.
            None if has_ended(&job) => Some(message(self.output.clone(), &Value::Null)),
            None => None,
        };
        let warning = |note: &Value| {
            let parts = ["what", "first", "advice"].map(|part| note[part].as_str().unwrap_or_default());
            message(parts.join("; "), &job["attempt"])
        };
        Ok(JobHealth {
            is_running: job["state"] == "RUNNING" && error.is_none(),
            warnings: job["notes"]
                .as_array()
                .into_iter()
                .flatten()
                .map(warning)
                .collect(),
            error,
        })
    }

    /// For the evidence of a violation.
    pub(super) fn describe(&self) -> Result<String> {
        let job = self.details()?;
        Ok(format!(
            "{} in attempt {}, with the warnings {} {} and the last error {:?}",
            job["state"],
            job["attempt"],
            job["notes"],
            job["warnings"],
            self.last_error()?
        ))
    }
}
