//! A `GROUP BY` with large state on three workers of one slot, two of which run it: what its checkpoints cost, and for how
//! long its output is silent when a worker goes. docs/benchmarks.md has the method.

pub mod checkpoints;
pub mod recovery;

use anyhow::{Context, Result};
use std::time::Duration;
use tests::cluster::{Cluster, Options};
use tests::job::JobId;
use tests::process::Process;
use tests::wait::{self, SOON};

/// The longest that filling the state or one checkpoint may take.
const STEP: Duration = Duration::from_secs(900);

/// What is measured.
#[derive(Debug, Clone)]
pub struct Workload {
    /// Groups, of about 100 bytes each.
    pub keys: u64,
    /// `state.backend.type`.
    pub backend: String,
}

impl Workload {
    /// Starts a cluster, and a job that has each key once and then takes the rows of `changes`, a table's options.
    fn start(&self, changes: impl FnOnce(&Cluster) -> Result<String>) -> Result<(Cluster, JobId)> {
        let options = Options {
            slots: 1,
            ..Options::default()
        };
        let cluster = Cluster::start("large-state", options)?;
        let (keys, backend, changes) = (self.keys, &self.backend, changes(&cluster)?);
        let job = cluster.submit_running(&format!(
            "SET 'parallelism.default' = '2'; SET 'state.backend.type' = '{backend}';
             CREATE TABLE fill (k BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000000000',
                 'fields.k.kind' = 'sequence', 'fields.k.start' = '1', 'fields.k.end' = '{keys}');
             CREATE TABLE changes (k BIGINT) WITH ({changes});
             CREATE TABLE sample (k BIGINT, n BIGINT, total BIGINT, newest BIGINT) WITH ('connector' = 'print');
             INSERT INTO sample SELECT * FROM (
                 SELECT k, COUNT(*) AS n, SUM(k) AS total, MAX(k) AS newest
                 FROM (SELECT k FROM fill UNION ALL SELECT k FROM changes) GROUP BY k)
             WHERE n > 1 AND MOD(newest, 10) = 0"
        ))?;
        wait_for_rows(&cluster, &job, keys)?;
        Ok((cluster, job))
    }
}

/// Waits until the sources have read so many rows, and a checkpoint has them.
fn wait_for_rows(cluster: &Cluster, job: &JobId, rows: u64) -> Result<()> {
    let path = format!("/v1/jobs/{}", job.0);
    wait::until_true("the rows", STEP, || {
        Ok(cluster.rest().get(&path, SOON)?["records-in"].as_u64() >= Some(rows))
    })?;
    wait_for_checkpoints(cluster, job, 2)
}

fn wait_for_checkpoints(cluster: &Cluster, job: &JobId, more: u64) -> Result<()> {
    let wanted = cluster.checkpoints(job)?.completed + more;
    wait::until_true("checkpoints", STEP, || {
        Ok(cluster.checkpoints(job)?.completed >= wanted)
    })
}

/// The size of the newest checkpoint.
fn state_bytes(cluster: &Cluster, job: &JobId) -> Result<u64> {
    let checkpoints = cluster.checkpoints_json(job)?;
    checkpoints["latest"]["completed"]["state_size"]
        .as_u64()
        .context("the job has no checkpoint")
}

/// The workers that run the job.
fn busy_workers(cluster: &Cluster, job: &JobId) -> Result<Vec<Process>> {
    let busy = cluster.wait_running(job)?.by_worker();
    let mut workers = cluster.workers()?;
    workers.retain(|worker| busy.contains_key(&format!("worker-{}", worker.id())));
    Ok(workers)
}

/// A number in `/proc/PID/FILE`, added up over some processes.
fn proc_sum(processes: &[Process], file: &str, name: &str) -> Result<u64> {
    let read = |process: &Process| {
        let text = std::fs::read_to_string(format!("/proc/{}/{file}", process.pid))?;
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let number = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        number.with_context(|| format!("no {name} in {file}"))
    };
    processes.iter().map(read).sum()
}
