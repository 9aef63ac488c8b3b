//! Each system as one coordinator or JobManager and some workers of one slot. Two of them run the job at first.

use crate::systems::program::Program;
use crate::systems::{FlinkScript, Setup};
use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;
use test_kit::cluster::{Cluster, Options};
use test_kit::job::JobId;
use test_kit::process::{self, Process};
use test_kit::rest::Rest;
use test_kit::wait::{self, LATER, SOON};

/// A worker's memory for RocksDB.
const MANAGED_MB: u64 = 512;

/// Flink at its quickest: a TaskManager is lost at the first heartbeat that it does not take, and the job restarts at once. The
/// timeout for a silent one stays at its default, since a kill closes its sockets.
const FLINK_SETTINGS: &str = "\
taskmanager.numberOfTaskSlots: 1
heartbeat.interval: 100 ms
heartbeat.rpc-failure-threshold: 1
restart-strategy.type: fixed-delay
restart-strategy.fixed-delay.attempts: 1000
restart-strategy.fixed-delay.delay: 0 s
state.backend.type: rocksdb
state.backend.rocksdb.use-bloom-filter: true
execution.checkpointing.incremental: true
execution.checkpointing.local-backup.enabled: true
execution.state-recovery.from-local: true
web.refresh-interval: 100 ms
rest.cache.checkpoint-statistics.timeout: 100 ms";

/// A cluster of workers with one slot each. Workers are identified by their process.
pub trait OneSlotWorkers {
    /// Its name, version and state backend.
    fn name(&self) -> String;
    /// A client of its REST interface.
    ///
    /// # Errors
    /// If the system fails or does not answer; so for all others.
    fn rest(&self) -> Result<Rest>;
    /// Where the workers print.
    fn logs(&self) -> Result<Vec<PathBuf>>;
    /// The workers.
    fn pids(&self) -> Result<Vec<i32>>;
    /// Submits a script of one line, and returns the job's id.
    fn submit(&mut self, script: &str) -> Result<String>;
    /// Of those that run the job, the one that started first.
    fn busy_worker(&self, job: &str) -> Result<i32>;
    /// `kill -9`.
    fn kill(&self, pid: i32) -> Result<()> {
        process::send(pid, Signal::SIGKILL)
    }
    /// Waits until a new worker has taken a killed one's place.
    fn replace(&mut self, pid: i32) -> Result<()>;
}

fn client(addresses: Vec<String>) -> Result<Rest> {
    let rest = Rest::new()?;
    rest.set_addresses(addresses);
    Ok(rest)
}

/// Holdfast with its default settings.
pub struct HoldfastCluster {
    cluster: Cluster,
    backend: String,
    workers: usize,
}

impl HoldfastCluster {
    /// The processor time of all its coordinators and workers so far.
    ///
    /// # Errors
    /// If one has gone.
    pub fn cpu_time(&self) -> Result<Duration> {
        let processes = [self.cluster.coordinators()?, self.cluster.workers()?].concat();
        processes.iter().map(Process::cpu_time).sum()
    }

    /// Starts it below `work`.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start(work: &Path, backend: &str, workers: usize) -> Result<Self> {
        let options = Options {
            coordinators: 1,
            workers: workers.try_into()?,
            slots: 1,
            ..Options::default()
        };
        let options = options
            .set("parallelism.default", "2")
            .set("state.backend.type", backend)
            .set("state.backend.rocksdb.localdir", &work.display().to_string())
            .set("taskmanager.memory.managed.size", &format!("{MANAGED_MB} mb"));
        Ok(Self {
            cluster: Cluster::start_in(work, "by-size", options)?,
            backend: backend.to_owned(),
            workers,
        })
    }
}

impl OneSlotWorkers for HoldfastCluster {
    fn name(&self) -> String {
        format!("Holdfast, {}", self.backend)
    }

    fn rest(&self) -> Result<Rest> {
        client(self.cluster.rest().addresses())
    }

    fn logs(&self) -> Result<Vec<PathBuf>> {
        self.cluster.worker_logs()
    }

    fn pids(&self) -> Result<Vec<i32>> {
        Ok(self.cluster.workers()?.iter().map(|worker| worker.pid).collect())
    }

    fn submit(&mut self, script: &str) -> Result<String> {
        Ok(self.cluster.submit_running(script)?.0)
    }

    fn busy_worker(&self, job: &str) -> Result<i32> {
        let busy = self.cluster.wait_running(&JobId(job.to_owned()))?.by_worker();
        let is_busy = |worker: &Process| busy.contains_key(&format!("worker-{}", worker.id()));
        let pids = self
            .cluster
            .workers()?
            .into_iter()
            .filter(is_busy)
            .map(|worker| worker.pid);
        pids.min().context("no worker runs the job")
    }

    fn replace(&mut self, pid: i32) -> Result<()> {
        wait::until_true("a new worker", SOON, || {
            Ok(self.pids()?.iter().all(|other| ![0, pid].contains(other)))
        })?;
        self.cluster.wait_workers(self.workers)
    }
}

/// Flink with RocksDB, incremental checkpoints and local recovery.
pub struct FlinkCluster {
    version: String,
    script: FlinkScript,
    rest: Rest,
    submitter: Program,
    /// With their logs.
    taskmanagers: Vec<(Program, PathBuf)>,
    _jobmanager: Program,
    /// Dropped after the processes.
    _storage: RemovedOnDrop,
}

/// Checkpoints and RocksDB's files take several times the state.
struct RemovedOnDrop(PathBuf);

impl Drop for RemovedOnDrop {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl FlinkCluster {
    /// Installs it below `work` if it is not there, and starts it. `settings` has more lines of YAML.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start(work: &Path, version: &str, workers: usize, settings: &str) -> Result<Self> {
        let setup = Setup {
            work,
            checkpoint_ms: 1000,
            managed_mb: MANAGED_MB,
        };
        let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
        let port = (18_081..19_000).find(|port| is_free(*port) && is_free(port + 1));
        let port = port.context("no two ports are free")?;
        let script = FlinkScript::install(
            &setup,
            "setup-one",
            version,
            port,
            &format!("{settings}\n{FLINK_SETTINGS}"),
        )?;
        let _jobmanager = script.run("jobmanager", work.join("jobmanager.log"))?;
        let _storage = RemovedOnDrop(work.join(format!("flink-{version}")).join("storage"));
        let rest = client(vec![format!("127.0.0.1:{port}")])?;
        // One after the other: a JVM gives up if it gets too little of the processors while it starts.
        let mut taskmanagers = Vec::new();
        for number in 0..workers {
            wait_slots(&rest, number)?;
            let log = work.join(format!("taskmanager-{number}.log"));
            taskmanagers.push((script.run("taskmanager", log.clone())?, log));
        }
        wait_slots(&rest, workers)?;
        let mut submitter = script.run("submitter", work.join("submitter.log"))?;
        Ok(Self {
            version: submitter.ask("version")?,
            script,
            rest,
            submitter,
            taskmanagers,
            _jobmanager,
            _storage,
        })
    }
}

fn wait_slots(flink: &Rest, slots: usize) -> Result<()> {
    wait::until_true(format!("Flink with {slots} slots"), LATER, || {
        Ok(flink.get("/overview", SOON)?["slots-total"] == slots)
    })
}

impl OneSlotWorkers for FlinkCluster {
    fn name(&self) -> String {
        format!("Flink {}, rocksdb", self.version)
    }

    fn rest(&self) -> Result<Rest> {
        client(self.rest.addresses())
    }

    fn logs(&self) -> Result<Vec<PathBuf>> {
        Ok(self.taskmanagers.iter().map(|(_, log)| log.clone()).collect())
    }

    fn pids(&self) -> Result<Vec<i32>> {
        Ok(self
            .taskmanagers
            .iter()
            .map(|(program, _)| program.pid())
            .collect())
    }

    fn submit(&mut self, script: &str) -> Result<String> {
        self.submitter.ask(script)
    }

    /// Those that run the job are those that print.
    fn busy_worker(&self, _: &str) -> Result<i32> {
        let length = |log: &PathBuf| std::fs::metadata(log).map_or(0, |metadata| metadata.len());
        let before: Vec<u64> = self.logs()?.iter().map(length).collect();
        wait::until("two TaskManagers that print", Duration::from_secs(60), || {
            let all = self.taskmanagers.iter().zip(&before);
            let printing = all.filter(|((_, log), before)| length(log) > *before + 1000);
            let pids: Vec<i32> = printing.map(|((program, _), _)| program.pid()).collect();
            Ok(pids.iter().min().copied().filter(|_| pids.len() == 2))
        })
    }

    /// A new JVM takes the processors for seconds, so it starts only when the job has recovered.
    fn replace(&mut self, pid: i32) -> Result<()> {
        let dead = self
            .taskmanagers
            .iter_mut()
            .find(|(program, _)| program.pid() == pid);
        let (program, log) = dead.context("no such TaskManager")?;
        *program = self.script.run("taskmanager", log.clone())?;
        wait_slots(&self.rest, self.taskmanagers.len())
    }
}
