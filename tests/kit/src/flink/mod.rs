//! A real, unchanged Flink whose high availability rests on a ZooKeeper ensemble or on Holdfast's coordinators.
//!
//! Two JobManagers and two TaskManagers run one job. `FLINK_JARS` names the folder with Flink's jars, which
//! `benches/peers/flink.sh fetch` downloads.

pub mod ensemble;
pub mod failover;
pub mod job;

use crate::binary;
use crate::daemon::Daemon;
use crate::rest::{Call, Rest};
use crate::wait::{self, SOON};
use anyhow::{Context, Result, ensure};
use holdfast_local::ports::PortLocks;
use hyper::Method;
use job::{CountingJob, PARALLELISM};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// With these flags a JVM starts quickly, and several share two cores.
pub const JVM_FLAGS: [&str; 2] = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"];
/// Where the search for free ports starts: below the ports of outgoing connections, which could take that of a dead process.
pub const FIRST_PORT: u16 = 24_000;
/// The deadline for whatever may wait for JVMs to start. On a busy machine that takes minutes.
pub const JVM_DEADLINE: Duration = Duration::from_secs(420);

const JOB_MANAGERS: usize = 2;
const JOB_MANAGER_CLASS: &str = "org.apache.flink.runtime.entrypoint.StandaloneSessionClusterEntrypoint";
const TASK_MANAGER_CLASS: &str = "org.apache.flink.runtime.taskexecutor.TaskManagerRunner";
const CLIENT_CLASS: &str = "org.apache.flink.client.cli.CliFrontend";
/// The first of them may have been under way before a fault.
const CHECKPOINTS_AWAITED: usize = 3;

/// How long Flink's processes wait for each other. The timeouts of ZooKeeper's sessions and of heartbeats keep their defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RpcTimeouts {
    /// Flink's defaults, for a measurement.
    Default,
    /// Long enough that a busy machine does not restart the job.
    Generous,
}

impl RpcTimeouts {
    fn settings(self) -> &'static str {
        match self {
            Self::Default => "",
            Self::Generous => {
                "pekko.ask.timeout: 1 min\npekko.lookup.timeout: 1 min\npekko.startup-timeout: 5 min\nclient.timeout: 5 min\n"
            }
        }
    }
}

/// Flink's processes and their job. Dropping it kills them.
pub struct HaFlink {
    dir: PathBuf,
    jars: PathBuf,
    timeouts: RpcTimeouts,
    quorum: String,
    rest_ports: Vec<u16>,
    rest: Rest,
    /// The JobManagers, in the order of their REST ports.
    job_managers: Vec<Daemon>,
    /// The TaskManagers. Each has one slot, so that the job needs both.
    task_managers: Vec<Daemon>,
    job: CountingJob,
    _ports: PortLocks,
}

/// Runs `test` on a new Flink in `dir` whose job has completed checkpoints. Then stops the job, and checks that its output is
/// exactly-once. `quorum` is the value of `high-availability.zookeeper.quorum`.
///
/// # Errors
/// If Flink does not start, the test fails, or the output is wrong. The ends of Flink's logs are printed then.
pub fn with_flink<T>(
    dir: &Path,
    quorum: &str,
    timeouts: RpcTimeouts,
    test: impl FnOnce(&mut HaFlink) -> Result<T>,
) -> Result<T> {
    let mut flink = HaFlink::prepare(dir, timeouts)?;
    let run = || -> Result<T> {
        flink.start(quorum)?;
        flink.submit()?;
        let result = test(&mut flink)?;
        flink.stop_job()?;
        eprintln!("    {} rows, each exactly once", flink.job.check_output()?);
        Ok(result)
    };
    run().inspect_err(|_| {
        let processes = flink.job_managers.iter().chain(&flink.task_managers);
        processes.for_each(Daemon::report);
    })
}

impl HaFlink {
    fn prepare(dir: &Path, timeouts: RpcTimeouts) -> Result<Self> {
        let jars = std::env::var_os("FLINK_JARS").context("FLINK_JARS is not set; see CONTRIBUTING.md")?;
        let jars = fs::canonicalize(&jars).with_context(|| format!("FLINK_JARS is {}", jars.display()))?;
        let dir = std::path::absolute(dir)?;
        fs::create_dir_all(dir.join("tmp"))?;
        let mut ports = PortLocks::default();
        let flink = Self {
            job: CountingJob::compile(&dir, &jars)?,
            dir,
            jars,
            timeouts,
            quorum: String::new(),
            rest_ports: ports.pick(FIRST_PORT, JOB_MANAGERS)?,
            rest: Rest::new()?,
            job_managers: Vec::new(),
            task_managers: Vec::new(),
            _ports: ports,
        };
        let addresses = flink.rest_ports.iter().map(|port| format!("127.0.0.1:{port}"));
        flink.rest.set_addresses(addresses.collect());
        // With the jars in place, this only writes the logging configuration.
        binary::run_command(flink.script(&["fetch"]), "flink.sh fetch".into(), SOON)?.expect_code(0)?;
        Ok(flink)
    }

    /// The job.
    #[must_use]
    pub fn job(&self) -> &CountingJob {
        &self.job
    }

    fn script(&self, arguments: &[&str]) -> Command {
        let temporary = self.dir.join("tmp");
        let jvm_flags = format!("{} -Djava.io.tmpdir={}", JVM_FLAGS.join(" "), temporary.display());
        let mut command = Command::new(binary::workspace().join("benches/peers/flink.sh"));
        command
            .args(arguments)
            .env("WORK", &self.dir)
            .env("FLINK_JARS", &self.jars)
            .env("FLINK_CONF_DIR", &self.dir)
            .env("JDK_JAVA_OPTIONS", jvm_flags);
        command
    }

    /// Starts all processes against `quorum`, and waits for the TaskManagers' slots. A job in the quorum's data recovers.
    ///
    /// # Errors
    /// If they do not come up.
    pub fn start(&mut self, quorum: &str) -> Result<()> {
        self.kill_all();
        quorum.clone_into(&mut self.quorum);
        let dir = self.dir.display().to_string();
        let config = format!(
            "{}{}high-availability.zookeeper.quorum: {quorum}\n\
             high-availability.storageDir: file://{dir}/ha\n\
             execution.checkpointing.dir: file://{dir}/checkpoints\n",
            include_str!("config.yaml"),
            self.timeouts.settings()
        );
        fs::write(self.dir.join("config.yaml"), config)?;
        for (number, port) in (1..).zip(&self.rest_ports) {
            let port = format!("rest.port={port}");
            let command = self.script(&["java", JOB_MANAGER_CLASS, "--configDir", &dir, "-D", &port]);
            let log = self.dir.join(format!("jobmanager-{number}.log"));
            self.job_managers.push(Daemon::start(command, log)?);
        }
        for number in 1..=PARALLELISM {
            let command = self.script(&["java", TASK_MANAGER_CLASS, "--configDir", &dir]);
            let log = self.dir.join(format!("taskmanager-{number}.log"));
            self.task_managers.push(Daemon::start(command, log)?);
        }
        wait::until_true("the slots of Flink's TaskManagers", JVM_DEADLINE, || {
            // Each request costs a starting JobManager time.
            std::thread::sleep(10 * wait::POLL);
            Ok(self.rest.get("/overview", SOON)?["slots-total"] == PARALLELISM)
        })
    }

    /// Kills every process. The job's data stays in the quorum and in the storage directory.
    pub fn kill_all(&mut self) {
        self.job_managers.clear();
        self.task_managers.clear();
    }

    /// Submits the job with Flink's command line, which asks the quorum for the leader.
    fn submit(&mut self) -> Result<()> {
        let mut client = self.script(&["java", CLIENT_CLASS, "run", "--detached"]);
        client.args(self.job.arguments());
        binary::run_command(client, "flink run".into(), JVM_DEADLINE)?.expect_code(0)?;
        self.wait_checkpoints()
    }

    /// Waits until the job has completed further checkpoints, each of which needs writes to the quorum. Meanwhile starts the
    /// processes again that have exited: a JobManager does so when it loses its connection at the wrong moment.
    ///
    /// # Errors
    /// If the job makes no progress.
    pub fn wait_checkpoints(&mut self) -> Result<()> {
        let awaited = self.job.checkpoints()?.len() + CHECKPOINTS_AWAITED;
        wait::until_true("further checkpoints of Flink's job", JVM_DEADLINE, || {
            self.revive()?;
            Ok(self.job.checkpoints()?.len() >= awaited)
        })
    }

    fn revive(&mut self) -> Result<()> {
        let mut processes = self.job_managers.iter_mut().chain(&mut self.task_managers);
        processes.try_for_each(Daemon::revive)
    }

    /// Kills a TaskManager, and waits until the job runs on its successor.
    ///
    /// # Errors
    /// If the job does not recover.
    pub fn kill_task_manager(&mut self) -> Result<()> {
        let restarts = self.job.restarts()?;
        self.task_managers[0].kill();
        self.wait_checkpoints()?;
        ensure!(self.job.restarts()? > restarts, "the job has not restarted");
        Ok(())
    }

    /// Stops the job with a savepoint, which commits all of its output.
    fn stop_job(&mut self) -> Result<()> {
        self.wait_checkpoints()?;
        let overview = self.rest.get("/jobs/overview", SOON)?;
        let id = overview["jobs"][0]["jid"].as_str().context("Flink has no job")?;
        // The trigger's id makes the request safe to repeat.
        let request = json!({ "targetDirectory": self.dir.join("savepoints"), "triggerId": id });
        let stop = Call::new(Method::POST, format!("/jobs/{id}/stop")).body(request.to_string());
        self.rest.call(&stop, SOON)?.ok()?;
        wait::until_true("the end of Flink's job", JVM_DEADLINE, || {
            let state = &self.rest.get(&format!("/jobs/{id}"), SOON)?["state"];
            ensure!(state == "FINISHED", "it is {state}");
            Ok(true)
        })
    }
}
