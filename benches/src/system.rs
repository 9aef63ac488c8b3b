//! Holdfast and Flink, alike from outside: one coordinator or JobManager, and some workers or TaskManagers.

use crate::rounds::{Bench, HOLDFAST};
use crate::usage::{cpu_seconds, with_descendants_cpu};
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};
use test_kit::cluster::{Cluster, Options};
use test_kit::flink::RpcTimeouts;
use test_kit::flink::cluster::{Flink, FlinkJvms, FlinkOptions};
use test_kit::rest::{Call, Rest};
use test_kit::wait::{self, LATER, SOON};

/// The measure of throughput.
pub const RATE: &str = "Rows per CPU-second";
/// The longest wait for a job's progress.
const JOB_TIMEOUT: Duration = Duration::from_secs(3600);

/// What Holdfast is compared with.
#[derive(clap::Args)]
pub struct PeerArgs {
    /// Compare with this Holdfast binary instead of Flink
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
    /// Measure Holdfast alone
    #[arg(long, conflicts_with = "baseline")]
    alone: bool,
}

/// A system that is not started yet.
#[derive(Clone, PartialEq)]
pub enum Contender {
    Holdfast,
    Baseline(PathBuf),
    Flink,
}

impl Contender {
    /// Holdfast, and the baseline if there is one.
    pub fn binaries(baseline: Option<&Path>) -> Vec<Self> {
        let baseline = baseline.map(|binary| Self::Baseline(binary.to_owned()));
        [Self::Holdfast].into_iter().chain(baseline).collect()
    }
}

impl PeerArgs {
    pub fn contenders(&self) -> Vec<Contender> {
        match &self.baseline {
            Some(binary) => vec![Contender::Holdfast, Contender::Baseline(binary.clone())],
            None if self.alone => vec![Contender::Holdfast],
            None => vec![Contender::Holdfast, Contender::Flink],
        }
    }

    /// Starts all systems side by side.
    pub fn start(&self, bench: &mut Bench, setup: &Setup) -> Result<Vec<System>> {
        let start = |contender| System::start(bench, contender, setup);
        self.contenders().into_iter().map(start).collect()
    }
}

/// What a system is started with. Jobs have a parallelism of 2, unless `settings` has another.
#[derive(Default)]
pub struct Setup {
    /// Holdfast's coordinators besides the leader.
    pub followers: u32,
    pub workers: u32,
    pub slots: u32,
    /// Lines `key: value` for both systems.
    pub settings: String,
    /// Further lines for Flink.
    pub flink_settings: String,
    pub flink_jars: Option<PathBuf>,
    /// Whether a TaskManager gets a heap of 8 GB instead of 2 GB.
    pub has_large_heap: bool,
    /// The folder in which the test kit has installed its user-defined functions, for Holdfast.
    pub functions: Option<PathBuf>,
}

impl Setup {
    /// One worker with Flink's heartbeat timeout. Jobs do not restart, so that a failure cannot pass for slowness.
    pub fn for_throughput(checkpoint_seconds: u64, managed_mb: u64) -> Self {
        let settings = format!(
            "restart-strategy.type: none\nheartbeat.timeout: 50 s\ntaskmanager.memory.managed.size: {managed_mb} mb\n\
             execution.checkpointing.interval: {checkpoint_seconds} s"
        );
        Self {
            workers: 1,
            slots: 2,
            settings,
            ..Self::default()
        }
    }
}

pub enum Engine {
    Holdfast(Box<Cluster>),
    Flink(Box<Flink>),
}

/// A running system.
pub struct System {
    pub name: &'static str,
    pub engine: Engine,
    /// Whether its workers start processes for user-defined functions.
    has_runners: bool,
}

pub fn names(systems: &[System]) -> Vec<&'static str> {
    systems.iter().map(|system| system.name).collect()
}

pub fn add_flink_version(bench: &mut Bench, flink: &Flink) -> Result<()> {
    let overview = flink.rest.get("/overview", SOON)?;
    let version = overview["flink-version"].as_str();
    bench
        .run
        .add_peer("Flink", version.context("Flink has no version")?);
    Ok(())
}

pub fn start_flink(bench: &mut Bench, options: FlinkOptions) -> Result<Flink> {
    let mut flink = Flink::prepare(&bench.directory("flink")?, options)?;
    flink.start()?;
    add_flink_version(bench, &flink)?;
    Ok(flink)
}

impl System {
    pub fn start(bench: &mut Bench, contender: Contender, setup: &Setup) -> Result<Self> {
        let (name, engine) = match contender {
            Contender::Holdfast => (HOLDFAST, Self::holdfast(bench, None, setup)?),
            Contender::Baseline(binary) => {
                let program = bench.add_binary("Baseline", &binary)?;
                ("Baseline", Self::holdfast(bench, Some(program), setup)?)
            }
            Contender::Flink => ("Flink", Self::flink(bench, setup)?),
        };
        let system = Self {
            name,
            engine,
            has_runners: setup.functions.is_some(),
        };
        eprintln!("{name} runs its tasks in the processes {:?}", system.pids()?);
        Ok(system)
    }

    fn holdfast(bench: &Bench, program: Option<PathBuf>, setup: &Setup) -> Result<Engine> {
        let dir = bench.directory("holdfast")?;
        let mut options = Options {
            coordinators: 1 + setup.followers,
            workers: setup.workers,
            slots: setup.slots,
            program,
            side_by_side: true,
            ..Options::default()
        }
        .set("parallelism.default", "2")
        .set("state.backend.rocksdb.localdir", &dir.display().to_string());
        if let Some(functions) = &setup.functions {
            options = options.with_user_code(Some(functions));
        }
        for (key, value) in setup.settings.lines().filter_map(|line| line.split_once(": ")) {
            options = options.set(key, value);
        }
        Ok(Engine::Holdfast(
            Cluster::start_in(&dir, "bench", options)?.into(),
        ))
    }

    fn flink(bench: &mut Bench, setup: &Setup) -> Result<Engine> {
        let slots = format!("taskmanager.numberOfTaskSlots: {}", setup.slots);
        let timeouts = RpcTimeouts::Generous.settings();
        let options = FlinkOptions {
            quorum: None,
            task_managers: setup.workers as usize,
            jvms: if setup.has_large_heap {
                FlinkJvms::LargeHeap
            } else {
                FlinkJvms::Fast
            },
            settings: [timeouts, &slots, &setup.settings, &setup.flink_settings].join("\n"),
            extra_jars: setup.flink_jars.clone(),
        };
        Ok(Engine::Flink(start_flink(bench, options)?.into()))
    }

    pub fn is_flink(&self) -> bool {
        matches!(self.engine, Engine::Flink(_))
    }

    /// The processes that run tasks.
    pub fn pids(&self) -> Result<Vec<i32>> {
        Ok(match &self.engine {
            Engine::Holdfast(cluster) => cluster.workers()?.iter().map(|worker| worker.pid).collect(),
            Engine::Flink(flink) => flink
                .task_managers
                .iter()
                .map(|one| one.pid().cast_signed())
                .collect(),
        })
    }

    /// The process of Holdfast's leading coordinator.
    pub fn leader_pid(&self) -> Result<i32> {
        match &self.engine {
            Engine::Holdfast(cluster) => Ok(cluster.leader()?.pid),
            Engine::Flink(_) => bail!("only Holdfast has a leading coordinator"),
        }
    }

    /// The output of the processes that run tasks, in the order of [`Self::pids`].
    pub fn logs(&self) -> Result<Vec<PathBuf>> {
        match &self.engine {
            Engine::Holdfast(cluster) => {
                Ok(cluster.workers()?.into_iter().filter_map(|one| one.log).collect())
            }
            Engine::Flink(flink) => Ok(flink.task_manager_logs()),
        }
    }

    /// Their CPU time so far.
    pub fn cpu_seconds(&self) -> Result<f64> {
        cpu_seconds(&self.pids()?)
    }

    /// The same with that of the coordinator or the JobManager.
    pub fn cluster_cpu_seconds(&self) -> Result<f64> {
        let mut pids = self.pids()?;
        match &self.engine {
            Engine::Holdfast(cluster) => pids.extend(cluster.coordinators()?.iter().map(|one| one.pid)),
            Engine::Flink(flink) => pids.extend(flink.job_managers.iter().map(|one| one.pid().cast_signed())),
        }
        cpu_seconds(&pids)
    }

    /// The process that uses the most CPU time in the next two seconds.
    pub fn busiest_worker(&self) -> Result<i32> {
        let pids = self.pids()?;
        let read = || {
            pids.iter()
                .map(|pid| cpu_seconds(&[*pid]))
                .collect::<Result<Vec<f64>>>()
        };
        let before = read()?;
        sleep(Duration::from_secs(2));
        let used = read()?
            .into_iter()
            .zip(before)
            .map(|(after, before)| after - before);
        let busiest = used.zip(&pids).max_by(|a, b| a.0.total_cmp(&b.0));
        busiest.map(|(_, pid)| *pid).context("there is no worker")
    }

    /// Waits up to five seconds for the workers to be idle. A JVM still compiles after its job.
    pub fn wait_idle(&self) -> Result<()> {
        for _ in 0..50 {
            let before = self.cpu_seconds()?;
            sleep(Duration::from_millis(100));
            if self.cpu_seconds()? - before < 0.005 {
                break;
            }
        }
        Ok(())
    }

    /// Waits for a new worker in a killed one's place. Flink's starts only now, so that it takes no CPU time from the recovery.
    pub fn replace_worker(&mut self, killed: i32) -> Result<()> {
        match &mut self.engine {
            Engine::Holdfast(cluster) => {
                wait::until_true("a new worker", SOON, || {
                    Ok(cluster
                        .workers()?
                        .iter()
                        .all(|one| ![0, killed].contains(&one.pid)))
                })?;
                cluster.wait_healthy()
            }
            Engine::Flink(flink) => flink.wait_task_managers(),
        }
    }

    pub fn submit(&mut self, script: &str) -> Result<Job> {
        let (id, rest) = match &mut self.engine {
            Engine::Holdfast(cluster) => (cluster.submit(script)?.0, cluster.rest().clone()),
            Engine::Flink(flink) => (flink.submit_sql(script)?, flink.rest.clone()),
        };
        Ok(Job { id, rest })
    }

    /// Runs a bounded script, and returns the CPU-seconds of the workers and their runners. Holdfast must have read `rows` rows
    /// and dropped none as late. Flink reports neither.
    pub fn run_to_end(&mut self, script: &str, rows: u64) -> Result<f64> {
        if !self.has_runners {
            return Ok(self.run_on_workers(script, rows)?.cpu_seconds);
        }
        let pids = self.pids()?;
        let (of_workers, of_runners) = with_descendants_cpu(&pids, || self.run_on_workers(script, rows));
        Ok(of_workers?.cpu_seconds + of_runners)
    }

    /// As [`Self::run_to_end`], without the runners.
    pub fn run_on_workers(&mut self, script: &str, rows: u64) -> Result<JobCost> {
        let before = self.cpu_seconds()?;
        let job = self.submit(script)?;
        let details = job.wait_until(|job| job["state"] == "FINISHED")?;
        let cpu_seconds = self.cpu_seconds()? - before;
        let read = &details["records-in"];
        let late = &details["late-records-dropped"];
        ensure!(
            self.is_flink() || *read == rows && *late == 0,
            "the job has read {read} of {rows} rows, and dropped {late} as late"
        );
        let checkpoints = job.get("/checkpoints")?["counts"]["completed"].as_u64();
        Ok(JobCost {
            cpu_seconds,
            duration_ms: details["duration"].as_u64().context("the job has no duration")?,
            checkpoints: checkpoints.context("the job has no count of checkpoints")?,
        })
    }
}

/// What a bounded job has taken.
#[derive(Clone, Copy)]
pub struct JobCost {
    /// Of the workers or TaskManagers.
    pub cpu_seconds: f64,
    pub duration_ms: u64,
    /// The completed ones.
    pub checkpoints: u64,
}

/// A job, by the REST routes that both systems have.
#[derive(Clone)]
pub struct Job {
    pub id: String,
    pub rest: Rest,
}

impl Job {
    /// `GET` of the job, or of a route below it such as `/checkpoints`.
    pub fn get(&self, route: &str) -> Result<Value> {
        self.rest.get(&format!("/v1/jobs/{}{route}", self.id), LATER)
    }

    /// Sends a request once: a repeated one would be another change. A string is sent as SQL.
    pub fn send(&self, method: &str, route: &str, body: Value) -> Result<Value> {
        let (content_type, body) = match body {
            Value::String(script) => ("application/sql", script),
            other => ("application/json", other.to_string()),
        };
        let call = Call::new(method.parse()?, format!("/v1/jobs/{}{route}", self.id));
        let call = call.header("content-type", content_type).body(body);
        let address = self.rest.addresses().pop().context("no address")?;
        self.rest.call_at(&address, &call, SOON)?.ok()?.json()
    }

    pub fn cancel(&self) -> Result<()> {
        self.send("PATCH", "?mode=cancel", serde_json::json!({}))?;
        self.wait_until(|job| job["state"] == "CANCELED").map(drop)
    }

    /// Waits until the job's details meet a condition, and returns them. Fails as soon as the job does.
    pub fn wait_until(&self, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        let start = Instant::now();
        while start.elapsed() < JOB_TIMEOUT {
            let job = self.get("")?;
            if holds(&job) {
                return Ok(job);
            }
            ensure!(
                job["state"] != "FAILED",
                "the job has failed: {}",
                self.get("/exceptions")?
            );
            // Responses take CPU time from the job.
            sleep(Duration::from_millis(200));
        }
        bail!("timeout after {JOB_TIMEOUT:?} while waiting for job {}", self.id)
    }
}
