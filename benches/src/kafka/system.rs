//! The two systems, alike from outside: one coordinator or JobManager, and one worker or TaskManager with two slots. Neither
//! restarts a job, so that a failure cannot pass for slowness.

use super::program::{Program, peer};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::process::Command;
use tests::cluster::{Cluster, Options};
use tests::job::JobId;
use tests::rest::Rest;
use tests::wait::{self, LATER, SOON};

/// A system that runs one job at a time.
pub trait System {
    /// Its name, fit for a topic's.
    fn name(&self) -> &str;
    /// The process that runs the tasks.
    fn worker_pid(&self) -> i32;
    /// Submits a script.
    ///
    /// # Errors
    /// If it is refused.
    fn submit(&mut self, script: &str) -> Result<()>;
    /// Cancels the job.
    ///
    /// # Errors
    /// If none runs.
    fn cancel(&mut self) -> Result<()>;
}

/// Holdfast.
pub struct Holdfast {
    cluster: Cluster,
    worker_pid: i32,
    job: Option<JobId>,
}

impl Holdfast {
    /// Starts it with its files below `work`.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start(work: &Path, checkpoint_ms: u64) -> Result<Self> {
        let options = Options {
            coordinators: 1,
            workers: 1,
            slots: 2,
            ..Options::default()
        };
        let options = options
            .set("parallelism.default", "2")
            .set("restart-strategy.type", "none")
            // Flink's default.
            .set("heartbeat.timeout", "50 s")
            .set("execution.checkpointing.interval", &format!("{checkpoint_ms} ms"));
        let cluster = Cluster::start_in(work, "kafka", options)?;
        let worker_pid = cluster.workers()?.first().context("no worker")?.pid;
        Ok(Self {
            cluster,
            worker_pid,
            job: None,
        })
    }
}

impl System for Holdfast {
    fn name(&self) -> &str {
        "holdfast"
    }

    fn worker_pid(&self) -> i32 {
        self.worker_pid
    }

    fn submit(&mut self, script: &str) -> Result<()> {
        self.job = Some(self.cluster.submit_running(script)?);
        Ok(())
    }

    fn cancel(&mut self) -> Result<()> {
        self.cluster.cancel(&self.job.take().context("no job")?)
    }
}

/// Flink, as `peers/flink.sh` installs and runs it.
pub struct Flink {
    name: String,
    submitter: Program,
    taskmanager: Program,
    _jobmanager: Program,
}

impl Flink {
    /// Installs what `work` lacks, and starts it with REST on `port` and RPC on the next one.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start(work: &Path, version: &str, port: u16, checkpoint_ms: u64) -> Result<Self> {
        let script = |verb: &str| {
            let mut command = Command::new(peer("flink.sh"));
            command
                .arg(verb)
                .env("WORK", work.join(format!("flink-{version}")))
                .env("FLINK_VERSION", version)
                .env("PORT", port.to_string())
                .env("CHECKPOINT", format!("{checkpoint_ms}ms"));
            command
        };
        let status = script("setup-kafka").stdout(std::io::stderr()).status()?;
        ensure!(status.success(), "flink.sh setup-kafka: {status}");
        let start = |role: &str| Program::start(script("run").arg(role), work.join(format!("{role}.log")));
        let (_jobmanager, taskmanager) = (start("jobmanager")?, start("taskmanager")?);
        let mut submitter = start("submitter")?;
        let rest = Rest::new()?;
        rest.set_addresses(vec![format!("127.0.0.1:{port}")]);
        wait::until_true(
            format!("Flink's slots; its logs are in {}", work.display()),
            LATER,
            || Ok(rest.get("/overview", SOON)?["slots-available"] == 2),
        )?;
        let name = format!("flink-{}", submitter.ask::<String>("version")?);
        Ok(Self {
            name,
            submitter,
            taskmanager,
            _jobmanager,
        })
    }
}

impl System for Flink {
    fn name(&self) -> &str {
        &self.name
    }

    fn worker_pid(&self) -> i32 {
        self.taskmanager.pid()
    }

    fn submit(&mut self, script: &str) -> Result<()> {
        self.submitter.ask(script)
    }

    fn cancel(&mut self) -> Result<()> {
        self.submitter.ask("cancel")
    }
}
