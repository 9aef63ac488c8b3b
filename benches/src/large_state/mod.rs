//! A query with large state on three workers of one slot, two of which run it: what its checkpoints cost, and how long its
//! output pauses when a worker is lost. docs/internals/large-state.md has the method.

pub mod checkpoints;
pub mod output_gap;
pub mod query;
pub mod recovery;
pub mod s3;
pub mod table;
mod written;

use anyhow::{Context, Result};
use output_gap::{JobCheckpoints, STEP};
use query::{Changes, Query};
use std::path::PathBuf;
use test_kit::cluster::{Cluster, Options};
use test_kit::job::JobId;
use test_kit::process::Process;
use test_kit::wait::{self, SOON};

/// What is measured.
#[derive(Debug, Clone)]
pub struct Workload {
    /// What keeps the state.
    pub query: Query,
    /// Its keys.
    pub keys: u64,
    /// `state.backend.type`.
    pub backend: String,
    /// Settings of the cluster, which are the job's defaults too.
    pub settings: Vec<(String, String)>,
    /// `execution.checkpointing.dir`, if it is not in the cluster's directory.
    pub storage: Option<String>,
    /// Another binary than the workspace's or that of `HOLDFAST_BIN`.
    pub program: Option<PathBuf>,
}

impl Workload {
    fn start_cluster(&self) -> Result<Cluster> {
        let mut options = Options {
            slots: 1,
            config: self.settings.clone(),
            program: self.program.clone(),
            ..Options::default()
        };
        if let Some(url) = &self.storage {
            options = options.set("execution.checkpointing.dir", url);
        }
        Cluster::start("large-state", options)
    }

    /// Starts a job that has each key once and takes `changes`, and waits until a checkpoint has the keys.
    fn start_job(&self, cluster: &Cluster, changes: Changes<'_>) -> Result<JobId> {
        let job = cluster.submit_running(&self.query.script(self.keys, &self.backend, changes))?;
        // Only the source that fills the state ever finishes.
        wait::until_true("the keys", STEP, || {
            let subtasks = cluster.job(&job)?.subtasks;
            Ok(subtasks
                .values()
                .filter(|subtask| subtask.status == "FINISHED")
                .count()
                >= 2)
        })?;
        checkpoints_of(cluster, &job).wait(2)?;
        Ok(job)
    }
}

fn checkpoints_of<'a>(cluster: &'a Cluster, job: &'a JobId) -> JobCheckpoints<'a> {
    JobCheckpoints {
        rest: cluster.rest(),
        job: &job.0,
    }
}

/// Waits until the sources have read the given number of rows, and a checkpoint contains them.
fn wait_for_rows(cluster: &Cluster, job: &JobId, rows: u64) -> Result<()> {
    let path = format!("/v1/jobs/{}", job.0);
    wait::until_true("the rows", STEP, || {
        Ok(cluster.rest().get(&path, SOON)?["records-in"].as_u64() >= Some(rows))
    })?;
    checkpoints_of(cluster, job).wait(2)
}

/// The workers that run the job.
fn busy_workers(cluster: &Cluster, job: &JobId) -> Result<Vec<Process>> {
    let busy = cluster.wait_running(job)?.by_worker();
    let mut workers = cluster.workers()?;
    workers.retain(|worker| busy.contains_key(&format!("worker-{}", worker.id())));
    Ok(workers)
}

/// A number in `/proc/PID/FILE`.
fn proc_number(pid: i32, file: &str, name: &str) -> Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    number.with_context(|| format!("no {name} in {file}"))
}

/// The same, added up over some processes.
fn proc_sum(processes: &[Process], file: &str, name: &str) -> Result<u64> {
    processes
        .iter()
        .map(|process| proc_number(process.pid, file, name))
        .sum()
}
