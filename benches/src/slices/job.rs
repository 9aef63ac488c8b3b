//! One job on a new cluster, which gets the slices one after the other and takes a checkpoint after each.

use super::input::{SlicedInput, TABLES};
use crate::nexmark::input::{NexmarkInput, NexmarkTable};
use crate::rounds::Bench;
use crate::state::written;
use crate::system::{Contender, Job, Setup, System};
use crate::usage::memory_mb;
use anyhow::{Context, Result, ensure};
use std::thread::sleep;
use std::time::Duration;

/// The first slices do not count. A job's second checkpoint writes all state again, so that the first one is independent of it.
pub const UNCOUNTED_SLICES: u64 = 2;
/// A job has emitted all rows once it emits none for this long. Watermarks and heartbeats are periodic.
const SETTLED: Duration = Duration::from_secs(1);
/// In seconds. Only the benchmark requests checkpoints.
const CHECKPOINT_INTERVAL: u64 = 86_400;

/// What all jobs of a run have in common.
pub struct SlicedJobs<'a> {
    pub input: &'a SlicedInput,
    pub backend: &'a str,
    pub budget_mb: u64,
}

/// What the worker has spent on the counted slices.
#[derive(Default)]
pub struct SliceCosts {
    pub rows_cpu_seconds: f64,
    pub checkpoints_cpu_seconds: f64,
    pub checkpoint_bytes: u64,
    /// Of the whole job, as is `emitted_rows`.
    pub peak_mb: f64,
    pub emitted_rows: u64,
}

impl SlicedJobs<'_> {
    /// Runs the job of a script that reads `tables`. Its worker is new, so that the peak of memory is this job's.
    pub fn run(
        &self,
        bench: &mut Bench,
        contender: Contender,
        tables: &[NexmarkTable],
        script: impl FnOnce(&NexmarkInput) -> String,
    ) -> Result<SliceCosts> {
        let dir = bench.directory("slices")?;
        let storage = dir.join("checkpoints");
        let mut setup = Setup::for_throughput(CHECKPOINT_INTERVAL, self.budget_mb);
        // Not in the script, where a binary without RocksDB would accept the backend and keep the state in memory.
        setup.settings += &format!(
            "\nstate.backend.type: {}\nstate.backend.rocksdb.localdir: {}\nexecution.checkpointing.dir: file://{}",
            self.backend,
            dir.display(),
            storage.display()
        );
        let monitored = dir.join("input");
        for table in TABLES {
            std::fs::create_dir_all(monitored.join(table.name()))?;
        }
        let mut system = System::start(bench, contender, &setup)?;
        let job = system.submit(&script(&self.input.whole.monitored(monitored.clone())))?;
        let cpu_when_idle = || system.wait_idle().and_then(|()| system.cpu_seconds());
        let mut costs = SliceCosts::default();
        let mut rows = 0;
        for slice in 0..self.input.slices {
            if slice == UNCOUNTED_SLICES {
                costs = SliceCosts::default();
            }
            let bytes = written::in_directory(&storage, || {
                let before = system.cpu_seconds()?;
                // One table after the other, so that a join's sides arrive in the same order in every run.
                for table in TABLES.into_iter().filter(|table| tables.contains(table)) {
                    self.input.publish(table, slice, &monitored)?;
                    rows += self.input.rows(table);
                    job.wait_until(|job| job["records-in"].as_u64() >= Some(rows))?;
                }
                let after_rows = cpu_when_idle()?;
                job.checkpoint()?;
                costs.rows_cpu_seconds += after_rows - before;
                costs.checkpoints_cpu_seconds += cpu_when_idle()? - after_rows;
                Ok(())
            })?;
            costs.checkpoint_bytes += bytes;
        }
        costs.peak_mb = memory_mb(&system.pids()?, "VmHWM")?;
        costs.emitted_rows = emitted_rows(&job)?;
        self.check_sources(&job)?;
        drop(system);
        std::fs::remove_dir_all(dir)?;
        Ok(costs)
    }

    /// Fails unless each subtask has read its own files once, and no row was late.
    fn check_sources(&self, job: &Job) -> Result<()> {
        let details = job.get("")?;
        let late = &details["late-records-dropped"];
        ensure!(*late == 0, "the job has dropped {late} rows as late");
        let nodes = details["plan"]["nodes"]
            .as_array()
            .context("the job has no plan")?;
        let sources = nodes
            .iter()
            .filter(|node| node["inputs"].as_array().is_none_or(Vec::is_empty));
        for id in sources.map(|source| source["id"].as_str()) {
            let vertex = job.get(&format!("/vertices/{}", id.context("a source has no id")?))?;
            let subtasks = vertex["subtasks"].as_array().into_iter().flatten();
            let rows: Vec<u64> = subtasks
                .filter_map(|subtask| subtask["metrics"]["read-records"].as_u64())
                .collect();
            ensure!(
                self.input.is_share(&rows),
                "the subtasks of {} have read {rows:?} rows, which are not those of their files",
                vertex["name"]
            );
        }
        Ok(())
    }
}

fn emitted_rows(job: &Job) -> Result<u64> {
    let emitted = || {
        job.get("")?["records-out"]
            .as_u64()
            .context("the job has no count of rows")
    };
    let mut before = emitted()?;
    loop {
        sleep(SETTLED);
        let now = emitted()?;
        if now == before {
            return Ok(now);
        }
        before = now;
    }
}
