//! Starts what a drill of the built-in job observes: the job, the watch over its output, and the probes of the key-value API.

use crate::cluster::DrillCluster;
use crate::kv_probe::{KvOperation, KvProbe};
use crate::rows::SPLITS;
use crate::slowdown::Slowdown;
use crate::state::DrillState;
use crate::watch::OutputWatcher;
use crate::{DrillError, DrillOptions, job};
use holdfast_local::time::Timebase;
use std::path::PathBuf;

/// A slow case adds so many of its delays to the probes' timeouts: a write may queue behind others before it needs its own two.
const PROBE_TIMEOUT_DELAYS: u32 = 6;

pub(super) struct Workload {
    pub writes: KvProbe,
    pub reads: KvProbe,
    pub watch: OutputWatcher,
    pub job: String,
    pub script: String,
    pub parallelism: u32,
}

impl Workload {
    pub(super) async fn start(
        cluster: &DrillCluster,
        drill: &DrillOptions,
        state: Option<DrillState>,
        out: &std::path::Path,
        time: Timebase,
    ) -> Result<Self, DrillError> {
        let view = cluster.wait_healthy().await?;
        let free: u32 = view.workers.iter().map(|w| w.free_slots).sum();
        let parallelism = free.min(2);
        if parallelism == 0 {
            return Err(DrillError::NoFreeSlot);
        }
        let logs: Vec<PathBuf> = cluster.processes()?.into_iter().map(|p| p.log.into()).collect();
        let committed = out.join("committed");
        let watch = OutputWatcher::start(&logs, &committed, SPLITS, state, time);
        let script = match state {
            Some(state) => state.script(drill.load, parallelism, &committed),
            None => job::script(drill.load, parallelism, &committed),
        };
        let script = match cluster.slowdown {
            Some(Slowdown::Worker) => job::with_work(&script),
            _ => script,
        };
        let script = job::with_interval(&script, drill.checkpoint_interval);
        let job = cluster.submit(&script).await?;
        let extra_timeout =
            cluster.slowdown.and_then(Slowdown::delay).unwrap_or_default() * PROBE_TIMEOUT_DELAYS;
        let writes = KvProbe::start(
            KvOperation::Write,
            &cluster.rpc,
            cluster.tls()?,
            extra_timeout,
            time,
        )?;
        let reads = KvProbe::start(
            KvOperation::Read,
            &cluster.rpc,
            cluster.tls()?,
            extra_timeout,
            time,
        )?;
        Ok(Self {
            writes,
            reads,
            watch,
            job,
            script,
            parallelism,
        })
    }
}
