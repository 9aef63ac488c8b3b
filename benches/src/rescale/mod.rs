//! What a rescale, an update and a savepoint cost a job under load, at several sizes of its state. The job and the clusters are
//! those of [`crate::failover::by_size`]. docs/internals/large-state.md has the method.

pub mod savepoint;
pub mod table;

use crate::failover::by_size::clusters::{FlinkCluster, HoldfastCluster, OneSlotWorkers};
use crate::failover::by_size::input::Input;
use crate::large_state::output_gap::{JobCheckpoints, PrintedResults, STEP, shift_phase};
use anyhow::{Context, Result, ensure};
use savepoint::SavepointCost;
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use test_kit::rest::{Call, Rest};
use test_kit::wait::{self, SOON};

/// The job runs on two of them, and is rescaled to all.
pub const WORKERS: usize = 4;
const SMALL: u64 = 2;
const LARGE: u64 = WORKERS as u64;
/// Between two questions about an operation.
const POLL_INTERVAL: Duration = Duration::from_millis(150);

/// Flink at its quickest: it waits for nothing but the next checkpoint, and RocksDB takes its ranges of keys as whole files.
pub const FLINK_SETTINGS: &str = "\
jobmanager.scheduler: adaptive
jobmanager.adaptive-scheduler.executing.cooldown-after-rescaling: 0 s
jobmanager.adaptive-scheduler.executing.resource-stabilization-timeout: 0 s
state.backend.rocksdb.use-ingest-db-restore-mode: true
state.backend.rocksdb.rescaling.use-delete-files-in-range: true";

/// One system at one size. A gap is the longest time in milliseconds in which a subtask prints no result of a restored key.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Point {
    /// Its name, version and state backend.
    pub system: String,
    /// Megabytes of the values in the state.
    pub state_mb: u64,
    /// The system's checkpoint of them, before the first change.
    pub checkpoint_bytes: u64,
    /// The gap without a change.
    pub undisturbed_ms: f64,
    /// That of each rescale from 2 to 4.
    pub up_ms: Vec<f64>,
    /// That of each rescale from 4 to 2.
    pub down_ms: Vec<f64>,
    /// That of each update. Flink has none.
    pub update_ms: Vec<f64>,
    /// Holdfast's only.
    pub savepoints: Vec<SavepointCost>,
}

/// Takes each point as soon as it is measured.
pub type Report<'a> = &'a mut dyn FnMut(Point) -> Result<()>;

/// The job that grows.
struct Job<'a> {
    system: String,
    id: String,
    input: &'a Input,
    fill: PathBuf,
    rest: Rest,
    pids: Vec<i32>,
    output: PrintedResults,
}

impl<'a> Job<'a> {
    fn start(cluster: &mut dyn OneSlotWorkers, input: &'a Input) -> Result<Self> {
        let fill = input.empty_directory()?;
        Ok(Self {
            system: cluster.name(),
            id: cluster.submit(&input.script(&fill))?,
            input,
            fill,
            rest: cluster.rest()?,
            pids: cluster.pids()?,
            output: PrintedResults::follow(cluster.logs()?),
        })
    }

    fn checkpoints(&self) -> JobCheckpoints<'_> {
        JobCheckpoints {
            rest: &self.rest,
            job: &self.id,
        }
    }

    fn grow_to(&self, state_mb: u64) -> Result<Point> {
        self.input.grow_to(state_mb, &self.fill)?;
        self.checkpoints().wait_filled(state_mb, &self.pids)?;
        Ok(Point {
            system: self.system.clone(),
            state_mb,
            undisturbed_ms: self.output.undisturbed_ms()?,
            checkpoint_bytes: self.checkpoints().state_bytes()?,
            ..Point::default()
        })
    }

    /// Sends a request once: a repeated one would be another change.
    fn send(&self, method: &str, route: &str, content_type: &str, body: String) -> Result<Value> {
        let call = Call::new(method.parse()?, format!("/v1/jobs/{}/{route}", self.id));
        let address = self.rest.addresses().pop().context("no address")?;
        self.rest
            .call_at(
                &address,
                &call.header("content-type", content_type).body(body),
                SOON,
            )?
            .ok()?
            .json()
    }

    /// Asks Holdfast for an operation, and answers it once it is complete.
    fn operate(&self, route: &str, content_type: &str, body: String) -> Result<Value> {
        let accepted = self.send("POST", route, content_type, body)?;
        let request = accepted["request-id"]
            .as_str()
            .with_context(|| format!("{route}: {accepted}"))?;
        let path = format!("/v1/jobs/{}/operations/{request}", self.id);
        let operation = wait::until(&path, STEP, || {
            std::thread::sleep(POLL_INTERVAL);
            Ok(Some(self.rest.get(&path, SOON)?).filter(|operation| operation["ended_ms"].is_u64()))
        })?;
        ensure!(operation["status"] == "COMPLETED", "{route}: {operation}");
        Ok(operation)
    }

    /// The output gap between a request and the time when the new subtasks have loaded their state.
    fn change(
        &self,
        what: &str,
        parallelism: (u64, u64),
        request: impl FnOnce() -> Result<()>,
    ) -> Result<f64> {
        let silent_ms = self.output.gap_across_ms(parallelism, || {
            let restored_ms = self.checkpoints().change(request)?;
            self.checkpoints().wait_loaded(&self.pids)?;
            Ok(restored_ms)
        })?;
        eprintln!("  {what}: silent for {silent_ms:.0} ms");
        Ok(silent_ms)
    }

    fn rescale_and_back(&self, point: &mut Point, rescale: impl Fn(u64) -> Result<()>) -> Result<()> {
        shift_phase(point.up_ms.len());
        point
            .up_ms
            .push(self.change("2 to 4", (SMALL, LARGE), || rescale(LARGE))?);
        point
            .down_ms
            .push(self.change("4 to 2", (LARGE, SMALL), || rescale(SMALL))?);
        Ok(())
    }
}

/// Measures `rounds` rounds at each size. Savepoints and their copies are made below `work`.
///
/// # Errors
/// If the cluster, the job or one of its changes fails.
pub fn holdfast(
    cluster: &mut HoldfastCluster,
    input: &Input,
    rounds: usize,
    work: &Path,
    report: Report<'_>,
) -> Result<()> {
    let job = Job::start(cluster, input)?;
    let rescale = |to| {
        job.operate(
            "rescales",
            "application/json",
            json!({"parallelism": to}).to_string(),
        )
        .map(drop)
    };
    let mut edition = 0;
    for state_mb in &input.sizes_mb {
        eprintln!("{}, {state_mb} MB", job.system);
        let mut point = job.grow_to(*state_mb)?;
        for _ in 0..rounds {
            point.savepoints.push(savepoint::measure(&job, cluster, work)?);
            job.rescale_and_back(&mut point, rescale)?;
            edition += 1;
            let script = input.script_with_filter(&job.fill, edition);
            let update = || job.operate("updates", "application/sql", script).map(drop);
            point
                .update_ms
                .push(job.change("update", (SMALL, SMALL), update)?);
        }
        report(point)?;
    }
    Ok(())
}

/// Measures `rounds` rescales and back at each size.
///
/// # Errors
/// If the cluster or the job fails.
pub fn flink(cluster: &mut FlinkCluster, input: &Input, rounds: usize, report: Report<'_>) -> Result<()> {
    let job = Job::start(cluster, input)?;
    let rescale = |to: u64| {
        let vertices = job
            .rest
            .get(&format!("/v1/jobs/{}/resource-requirements", job.id), SOON)?;
        let bounds = json!({"parallelism": {"lowerBound": 1, "upperBound": to}});
        let vertices = vertices.as_object().context("the job has no vertices")?.keys();
        let requirements: Map<String, Value> =
            vertices.map(|vertex| (vertex.clone(), bounds.clone())).collect();
        job.send(
            "PUT",
            "resource-requirements",
            "application/json",
            Value::from(requirements).to_string(),
        )
        .map(drop)
    };
    for state_mb in &input.sizes_mb {
        eprintln!("{}, {state_mb} MB", job.system);
        let mut point = job.grow_to(*state_mb)?;
        for _ in 0..rounds {
            job.rescale_and_back(&mut point, rescale)?;
        }
        report(point)?;
    }
    Ok(())
}
