//! Plans of `jepsen resources`: one resource of one process after the other fails, hangs or vanishes. Pure.
//!
//! A step has no time of its own. It begins when every job commits again, and lasts until its verdict is known.

use super::features::JobFeatures;
use super::{Fault, Mode, Plan, StateBackend, Step, Storage, Swarm, Target};
use crate::check::resources::RESOURCES;
use anyhow::{Result, ensure};
use clap::Args;
use holdfast_drill::seed::Stream;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The interval of checkpoints, and that on HDFS, whose servers share one JVM with the harness's reader.
const CHECKPOINT_MS: u64 = 500;
const HDFS_CHECKPOINT_MS: u64 = 2_000;
/// How long a fault lasts that is to outlast the product's detection, although every job commits.
const LINGERING_MS: u64 = 8_000;
/// The share of the fault phase that each step has. A run drops the steps that do not fit.
const STEP_MS: u64 = 45_000;

/// What a process depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Resource {
    /// A coordinator's directory with the Raft log.
    RaftDisk,
    /// A worker's directory with local copies and RocksDB's files.
    LocalDisk,
    /// The mount with the checkpoints.
    SnapshotStorage,
    /// The mount with the output of all jobs.
    Output,
    /// The output directory of one job.
    JobDirectory,
    /// The standard output and error.
    Log,
    /// The wall clock.
    Clock,
    /// One of three DataNodes, which all processes use.
    Datanode,
}

/// What happens to a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureMode {
    /// Every call fails. A clock is a day ahead.
    Fail,
    /// Every call waits until the fault ends. A clock stands still.
    Hang,
    /// A directory is empty, as after an unmount. A log has no reader, and a clock begins again in 1970.
    Vanish,
}

/// A kill while a resource is broken. The process starts again at once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddedKill {
    /// Whom; `None`: the process with the broken resource.
    pub target: Option<Target>,
    /// So long after the fault has begun.
    pub after_ms: u64,
}

/// A fault of one resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceFault {
    /// Whose resource; `None` for a DataNode.
    pub target: Option<Target>,
    /// Which.
    pub resource: Resource,
    /// What happens to it.
    pub mode: FailureMode,
    /// A kill meanwhile.
    pub kill: Option<AddedKill>,
    /// It lasts at least so long.
    pub least_ms: u64,
}

/// The name of a value, as a plan's file has it.
pub(crate) fn word(value: impl Serialize) -> String {
    let value = serde_json::to_value(value).unwrap_or_default();
    value.as_str().unwrap_or_default().to_owned()
}

impl ResourceFault {
    /// Whether the resource is a worker's.
    #[must_use]
    pub fn is_of_worker(&self) -> bool {
        matches!(self.target, Some(Target::Worker(_) | Target::BusyWorker(_)))
    }

    /// Its role, resource and mode: `worker-output-hang`.
    #[must_use]
    pub fn name(&self) -> String {
        let role = match self.target {
            None => "hdfs",
            Some(Target::Leader) => "leader",
            Some(_) if self.is_of_worker() => "worker",
            Some(_) => "follower",
        };
        format!("{role}-{}-{}", word(self.resource), word(self.mode))
    }
}

/// What is asked of a plan.
#[derive(Debug, Clone, Args)]
pub struct ResourceOptions {
    /// Beginnings of the faults' names, such as `leader,worker-output-hang`; all faults without any.
    #[arg(long, value_delimiter = ',')]
    pub faults: Vec<String>,
    /// Faults in each run.
    #[arg(long, default_value_t = 21)]
    pub steps: usize,
    /// Of a hundred faults, how many come with a kill.
    #[arg(long, default_value_t = 35)]
    pub kill_percent: u32,
    /// Stores snapshots and output on an HDFS with three DataNodes instead of in directories.
    #[arg(long)]
    pub hdfs: bool,
    /// The state backends, between which the seeds alternate.
    #[arg(long, value_delimiter = ',', default_value = "hashmap")]
    pub backends: Vec<StateBackend>,
    /// `high-availability.raft.profile`. With `relaxed`, a cluster sends a quarter of the heartbeats and needs less CPU.
    #[arg(long, default_value = "standard")]
    pub profile: String,
}

/// Every fault once, without kills. On HDFS no process has a mount that could break, and a DataNode takes their turns.
fn deck(is_on_hdfs: bool, random: &mut Stream) -> Vec<ResourceFault> {
    use Resource::{Clock, Datanode, JobDirectory, LocalDisk, Log, Output, RaftDisk, SnapshotStorage};
    let of_coordinators = &[RaftDisk, SnapshotStorage, Log, Clock][..];
    let of_workers = &[LocalDisk, SnapshotStorage, Output, JobDirectory, Log, Clock][..];
    let mut deck = Vec::new();
    for mode in [FailureMode::Fail, FailureMode::Hang, FailureMode::Vanish] {
        let roles = [
            (Target::Leader, of_coordinators),
            (Target::Follower(random.below(60)), of_coordinators),
            (Target::BusyWorker(random.below(60)), of_workers),
        ];
        for (target, resources) in roles {
            for &resource in resources {
                let is_mount = [SnapshotStorage, Output, JobDirectory].contains(&resource);
                let (target, resource, mode) = match is_on_hdfs && is_mount {
                    true => (None, Datanode, FailureMode::Vanish),
                    false => (Some(target.clone()), resource, mode),
                };
                deck.push(ResourceFault {
                    target,
                    resource,
                    mode,
                    kill: None,
                    least_ms: 0,
                });
            }
        }
    }
    random.shuffle(&mut deck);
    deck
}

fn draw_kill(fault: &ResourceFault, percent: u32, random: &mut Stream) -> Option<AddedKill> {
    let worker = Some(Target::BusyWorker(random.below(60)));
    // A coordinator logs nothing while all is well. The leader reports a lost worker, and a follower a lost leader.
    let target = match (fault.resource, &fault.target) {
        (Resource::Log, Some(Target::Leader)) => worker,
        (Resource::Log, Some(Target::Follower(_))) => Some(Target::Leader),
        _ if !random.per_mille(percent * 10) => return None,
        (Resource::Datanode, _) => random.pick(&[Some(Target::Leader), worker]).cloned()?,
        _ => random.pick(&[None, Some(Target::Leader), worker]).cloned()?,
    };
    // Up to the time at which the product works around the fault.
    let latest_ms = if fault.is_of_worker() { 7_000 } else { 4_000 };
    let after_ms = random.below(latest_ms);
    Some(AddedKill { target, after_ms })
}

/// Draws a plan.
///
/// # Errors
/// For a name with which no fault begins.
pub fn draw(seed: u64, options: &ResourceOptions) -> Result<Plan> {
    let mut random = Stream::new(seed, RESOURCES);
    let known = Vec::from_iter(deck(options.hdfs, &mut random).iter().map(ResourceFault::name));
    for asked in &options.faults {
        let is_known = known.iter().any(|name| name.starts_with(asked));
        ensure!(
            is_known,
            "unknown fault '{asked}'; expected the beginning of one of {known:?}"
        );
    }
    let is_asked = |fault: &ResourceFault| {
        options.faults.is_empty() || options.faults.iter().any(|asked| fault.name().starts_with(asked))
    };
    let mut faults = Vec::new();
    while faults.len() < options.steps {
        faults.extend(deck(options.hdfs, &mut random).into_iter().filter(is_asked));
    }
    faults.truncate(options.steps);
    let step = |(id, mut fault): (u32, ResourceFault)| {
        fault.kill = draw_kill(&fault, options.kill_percent, &mut random);
        fault.least_ms = if random.per_mille(250) { LINGERING_MS } else { 0 };
        Step {
            id,
            name: fault.name(),
            at_ms: 0,
            for_ms: 0,
            fault: Fault::Resource(fault),
        }
    };
    let steps: Vec<Step> = (1..).zip(faults).map(step).collect();
    Ok(Plan {
        version: 1,
        seed,
        mode: Mode::Loopback,
        swarm: swarm(seed, options),
        workloads: vec![RESOURCES.to_owned()],
        fault_phase_ms: (steps.len() as u64 + 1) * STEP_MS,
        steps,
        in_rounds: false,
        administration: None,
        environment: BTreeMap::new(),
        first_start: BTreeMap::new(),
    })
}

/// The product's default heartbeat timeout, and workers of which one can run all jobs.
fn swarm(seed: u64, options: &ResourceOptions) -> Swarm {
    let storage = if options.hdfs {
        Storage::Hdfs
    } else {
        Storage::File
    };
    let backend = options.backends.iter().cycle().nth((seed % 60) as usize);
    Swarm {
        voters: 3,
        spares: 0,
        workers: 3,
        slots: 4,
        snapshot_after_logs: 1000,
        checkpoint_ms: if options.hdfs {
            HDFS_CHECKPOINT_MS
        } else {
            CHECKPOINT_MS
        },
        profile: options.profile.clone(),
        heartbeat_timeout_ms: 2000,
        storage,
        sinks: storage,
        clients: 1,
        brokers: 0,
        state_backend: backend.copied().unwrap_or_default(),
        parallelism: None,
        features: JobFeatures::default(),
        // With inline state, a worker needs its disk and snapshot storage only now and then.
        inline_threshold_kb: (!seed.is_multiple_of(5)).then_some(0),
        standby: false,
        zookeeper: false,
        user_code: false,
        slow: false,
        breaks_resources: true,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::collections::BTreeSet;

    fn options(faults: &[&str], steps: usize, hdfs: bool) -> ResourceOptions {
        ResourceOptions {
            faults: faults.iter().map(|name| (*name).to_owned()).collect(),
            steps,
            kill_percent: 35,
            hdfs,
            backends: vec![StateBackend::Hashmap],
            profile: "standard".to_owned(),
        }
    }

    fn names(options: &ResourceOptions) -> BTreeSet<String> {
        let steps = draw(7, options).unwrap().steps;
        steps.into_iter().map(|step| step.name).collect()
    }

    #[test]
    fn every_fault_comes_once_before_any_comes_twice() {
        assert_eq!(names(&options(&[], 42, false)).len(), 42);
        let on_hdfs = names(&options(&[], 42, true));
        assert!(on_hdfs.contains("hdfs-datanode-vanish") && !on_hdfs.contains("worker-output-hang"));
    }

    #[test]
    fn the_two_seeds_of_the_slice_draw_both_of_its_faults() {
        let asked = options(&["leader-snapshot-storage-fail", "worker-output-hang"], 1, false);
        let drawn = [5, 6].map(|seed| draw(seed, &asked).unwrap().steps.remove(0).name);
        assert_eq!(drawn.to_vec(), asked.faults);
    }

    #[test]
    fn a_plan_has_the_faults_that_are_asked_for_and_survives_its_file() {
        let asked = options(&["leader-log-hang", "worker-output-fail"], 5, false);
        assert!(names(&asked).iter().eq(&asked.faults));
        let plan = draw(7, &asked).unwrap();
        let stored = serde_json::to_string(&plan).unwrap();
        assert_eq!(serde_json::from_str::<Plan>(&stored).unwrap(), plan);
        assert!(draw(7, &options(&["leader-output"], 1, false)).is_err());
    }
}
