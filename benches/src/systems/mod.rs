//! The two systems, alike from outside: one coordinator or JobManager, and one worker or TaskManager with two slots. Neither
//! restarts a job, so that a failure cannot pass for slowness.

pub mod args;
pub mod job;
pub mod program;

use anyhow::{Context, Result, ensure};
use program::{Program, peer};
use std::path::{Path, PathBuf};
use std::process::Command;
use test_kit::cluster::{Cluster, Options};
use test_kit::job::JobId;
use test_kit::rest::Rest;
use test_kit::wait::{self, LATER, SOON};

/// What both systems are started with.
pub struct Setup<'a> {
    /// The directory of their files.
    pub work: &'a Path,
    /// The interval of checkpoints, unless a script sets another.
    pub checkpoint_ms: u64,
    /// `taskmanager.memory.managed.size`.
    pub managed_mb: u64,
}

/// A system that runs one job at a time.
pub trait System {
    /// Its name, fit for a topic's.
    fn name(&self) -> &str;
    /// The process that runs the tasks.
    fn worker_pid(&self) -> i32;
    /// That process's output.
    fn worker_log(&self) -> &Path;
    /// Its REST interface.
    fn rest(&self) -> &Rest;
    /// Submits a script of one line, and returns the job's id.
    ///
    /// # Errors
    /// If it is rejected.
    fn submit(&mut self, script: &str) -> Result<String>;
    /// Cancels the job.
    ///
    /// # Errors
    /// If none runs.
    fn cancel(&mut self) -> Result<()>;

    /// Whether it is Flink.
    fn is_flink(&self) -> bool {
        self.name().starts_with("flink")
    }

    /// `GET` of a job, or of a route below it such as `/checkpoints`. Both systems have these routes.
    ///
    /// # Errors
    /// If there is no successful response within `timeout`.
    fn get_job(&self, id: &str, route: &str, timeout: std::time::Duration) -> Result<serde_json::Value> {
        self.rest().get(&format!("/v1/jobs/{id}{route}"), timeout)
    }
}

/// Holdfast.
pub struct Holdfast {
    cluster: Cluster,
    worker_pid: i32,
    worker_log: PathBuf,
    job: Option<JobId>,
}

impl Holdfast {
    /// Starts `program`, or the workspace's binary.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start(setup: &Setup<'_>, program: Option<PathBuf>) -> Result<Self> {
        let options = Options {
            coordinators: 1,
            workers: 1,
            slots: 2,
            program,
            ..Options::default()
        };
        let options = options
            .set("parallelism.default", "2")
            .set("restart-strategy.type", "none")
            // Flink's default.
            .set("heartbeat.timeout", "50 s")
            .set(
                "taskmanager.memory.managed.size",
                &format!("{} mb", setup.managed_mb),
            )
            .set(
                "state.backend.rocksdb.localdir",
                &setup.work.display().to_string(),
            )
            .set(
                "execution.checkpointing.interval",
                &format!("{} ms", setup.checkpoint_ms),
            );
        let cluster = Cluster::start_in(setup.work, "beside-flink", options)?;
        let worker = cluster.workers()?.pop().context("no worker")?;
        Ok(Self {
            cluster,
            worker_pid: worker.pid,
            worker_log: worker.log.context("the worker has no log")?,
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

    fn worker_log(&self) -> &Path {
        &self.worker_log
    }

    fn rest(&self) -> &Rest {
        self.cluster.rest()
    }

    fn submit(&mut self, script: &str) -> Result<String> {
        Ok(self.job.insert(self.cluster.submit(script)?).0.clone())
    }

    fn cancel(&mut self) -> Result<()> {
        self.cluster.cancel(&self.job.take().context("no job")?)
    }
}

/// `peers/flink.sh`, for one installation of Flink without ZooKeeper.
pub struct FlinkScript {
    environment: Vec<(&'static str, String)>,
}

impl FlinkScript {
    /// Installs what is missing by the script's verb `install`, and configures REST on `port` and RPC on the next one.
    /// `settings` has lines of YAML that replace the usual ones.
    ///
    /// # Errors
    /// If the script fails.
    pub fn install(
        setup: &Setup<'_>,
        install: &str,
        version: &str,
        port: u16,
        settings: &str,
    ) -> Result<Self> {
        let work = setup.work.join(format!("flink-{version}"));
        let script = Self {
            environment: vec![
                ("WORK", work.display().to_string()),
                ("FLINK_VERSION", version.to_owned()),
                ("PORT", port.to_string()),
                ("MANAGED", format!("{}m", setup.managed_mb)),
                ("CHECKPOINT", format!("{}ms", setup.checkpoint_ms)),
                ("SETTINGS", settings.to_owned()),
            ],
        };
        let status = script.command(install).stdout(std::io::stderr()).status()?;
        ensure!(status.success(), "flink.sh {install}: {status}");
        Ok(script)
    }

    fn command(&self, verb: &str) -> Command {
        let mut command = Command::new(peer("flink.sh"));
        command.arg(verb).envs(self.environment.iter().cloned());
        command
    }

    /// Starts a `jobmanager`, a `taskmanager` or the `submitter`.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn run(&self, role: &str, log: PathBuf) -> Result<Program> {
        Program::start(self.command("run").arg(role), log)
    }
}

/// Flink, as `peers/flink.sh` installs and runs it.
pub struct Flink {
    name: String,
    rest: Rest,
    log: PathBuf,
    submitter: Program,
    taskmanager: Program,
    _jobmanager: Program,
}

impl Flink {
    /// Installs what is missing by the script's verb `install`, and starts it with REST on `port` and RPC on the next one.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start(setup: &Setup<'_>, install: &str, version: &str, port: u16) -> Result<Self> {
        let script = FlinkScript::install(setup, install, version, port, "")?;
        let work = setup.work;
        let start = |role: &str| script.run(role, work.join(format!("{role}.log")));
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
            rest,
            log: work.join("taskmanager.log"),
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

    fn worker_log(&self) -> &Path {
        &self.log
    }

    fn rest(&self) -> &Rest {
        &self.rest
    }

    fn submit(&mut self, script: &str) -> Result<String> {
        self.submitter.ask(script)
    }

    fn cancel(&mut self) -> Result<()> {
        self.submitter.ask("cancel")
    }
}
