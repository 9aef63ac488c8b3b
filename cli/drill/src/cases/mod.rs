//! What each case does, and what it needs. Pure.

mod bounds;

pub use bounds::{FailoverTiming, LowerBound, LowerBounds, bound_of, fault_duration, lower_bounds};

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::time::Duration;

/// What `drill` does to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum DrillCase {
    /// kill -9 of the leading coordinator
    Leader,
    /// SIGTERM to the leading coordinator
    LeaderGraceful,
    /// kill -9 of a follower
    Follower,
    /// kill -9 of a worker that has tasks
    Worker,
    /// SIGTERM to a worker that has tasks
    WorkerGraceful,
    /// SIGSTOP to a worker that has tasks; its connections stay open
    WorkerSilent,
    /// The leader is cut off from all coordinators and workers for 3 s
    PartitionLeader,
    /// The leader is paused (SIGSTOP) for 3 s
    PauseLeader,
    /// All cases
    All,
    /// Snapshot storage fails for 5 s
    StorageOutage,
    /// One link is cut for 1 s: from the leader to a follower or to a worker, in turn
    Blip,
    /// The job is rescaled from 2 subtasks to 4 and back, in turn; an odd number of runs is rounded up
    Rescale,
    /// The job's script is updated with a filter that drops no row, and keeps all state
    Update,
    /// The leader's syncs become slow, until leadership has moved
    SlowDisk,
    /// The round trips between all processes become slow for 8 s
    SlowNetwork,
    /// A worker that has tasks gets a tenth of its CPU, until the job has left it
    SlowWorker,
    /// SIGSTOP to the leader and to a worker that has tasks, as if their machine were lost
    Machine,
    /// A coordinator and a worker that has tasks are cut off from all others
    PartitionMinority,
    /// No coordinator reaches another, so the majority is lost
    PartitionMajority,
    /// The leader and one follower reach each other only through the third coordinator
    PartitionBridge,
    /// The messages of the leader or of a worker are lost in one direction
    PartitionOneWay,
    /// No worker reaches another
    PartitionWorkers,
    /// A worker that has tasks does not reach the job's sources; only with --job
    PartitionSources,
    /// A worker that has tasks does not reach the job's sinks; only with --job
    PartitionSinks,
    /// All partitions
    Partition,
}

impl Serialize for DrillCase {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(name(*self))
    }
}

impl<'de> Deserialize<'de> for DrillCase {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let known = ALL.into_iter().find(|case| name(*case) == text);
        known.ok_or_else(|| serde::de::Error::custom(format!("unknown fault {text:?}")))
    }
}

/// What a drill runs on. It decides which cases make sense.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaseTarget {
    /// The drill's own job on a local cluster.
    BuiltInJob,
    /// The user's script, with replaced connectors, on a temporary cluster.
    OwnJob,
    /// A cluster whose processes inject the faults themselves.
    RealCluster,
}

/// The job's checkpoint interval, unless the user chooses.
pub const DEFAULT_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// What `slow-disk` adds to a sync, unless the user chooses.
pub const DEFAULT_SYNC_DELAY: Duration = Duration::from_millis(500);
/// What `slow-network` adds to a round trip, unless the user chooses.
pub const DEFAULT_ROUND_TRIP: Duration = Duration::from_millis(100);

/// All cases, in the order in which `all` runs them: those that need a cluster with cuttable links, and then the slow ones, last.
pub const ALL: [DrillCase; 23] = [
    DrillCase::Leader,
    DrillCase::LeaderGraceful,
    DrillCase::PauseLeader,
    DrillCase::Follower,
    DrillCase::Worker,
    DrillCase::WorkerGraceful,
    DrillCase::WorkerSilent,
    DrillCase::Machine,
    DrillCase::StorageOutage,
    DrillCase::Rescale,
    DrillCase::Update,
    DrillCase::PartitionLeader,
    DrillCase::Blip,
    DrillCase::PartitionMinority,
    DrillCase::PartitionMajority,
    DrillCase::PartitionBridge,
    DrillCase::PartitionOneWay,
    DrillCase::PartitionWorkers,
    DrillCase::PartitionSources,
    DrillCase::PartitionSinks,
    DrillCase::SlowDisk,
    DrillCase::SlowNetwork,
    DrillCase::SlowWorker,
];

/// Whether a single case can run on a target.
#[must_use]
pub fn applies(case: DrillCase, target: CaseTarget) -> bool {
    match target {
        // Its source and its sinks have no server.
        CaseTarget::BuiltInJob => !cuts_tables(case),
        CaseTarget::OwnJob => !matches!(case, DrillCase::Rescale | DrillCase::Update),
        CaseTarget::RealCluster => matches!(
            case,
            DrillCase::Leader
                | DrillCase::Follower
                | DrillCase::Worker
                | DrillCase::PauseLeader
                | DrillCase::WorkerSilent
                | DrillCase::Machine
                | DrillCase::PartitionLeader
                | DrillCase::Blip
                | DrillCase::PartitionMinority
                | DrillCase::PartitionBridge
                | DrillCase::PartitionOneWay
        ),
    }
}

/// The cases in the given order, each once. `all` and `partition` become their members that apply to the target. A case that
/// is named stays even if it does not apply, so that the caller can reject it.
#[must_use]
pub fn expand(cases: &[DrillCase], target: CaseTarget) -> Vec<DrillCase> {
    let applicable = ALL.into_iter().filter(|case| applies(*case, target));
    let mut expanded = Vec::new();
    for case in cases {
        let members = match case {
            DrillCase::All => applicable.clone().collect(),
            DrillCase::Partition => applicable.clone().filter(|case| is_partition(*case)).collect(),
            one => vec![*one],
        };
        for member in members {
            if !expanded.contains(&member) {
                expanded.push(member);
            }
        }
    }
    expanded
}

/// The case's name on the command line.
#[must_use]
pub fn name(case: DrillCase) -> &'static str {
    match case {
        DrillCase::Leader => "leader",
        DrillCase::LeaderGraceful => "leader-graceful",
        DrillCase::Follower => "follower",
        DrillCase::Worker => "worker",
        DrillCase::WorkerGraceful => "worker-graceful",
        DrillCase::WorkerSilent => "worker-silent",
        DrillCase::Machine => "machine",
        DrillCase::PartitionLeader => "partition-leader",
        DrillCase::PauseLeader => "pause-leader",
        DrillCase::All => "all",
        DrillCase::StorageOutage => "storage-outage",
        DrillCase::Blip => "blip",
        DrillCase::Rescale => "rescale",
        DrillCase::Update => "update",
        DrillCase::SlowDisk => "slow-disk",
        DrillCase::SlowNetwork => "slow-network",
        DrillCase::SlowWorker => "slow-worker",
        DrillCase::PartitionMinority => "partition-minority",
        DrillCase::PartitionMajority => "partition-majority",
        DrillCase::PartitionBridge => "partition-bridge",
        DrillCase::PartitionOneWay => "partition-one-way",
        DrillCase::PartitionWorkers => "partition-workers",
        DrillCase::PartitionSources => "partition-sources",
        DrillCase::PartitionSinks => "partition-sinks",
        DrillCase::Partition => "partition",
    }
}

/// What the case does.
#[must_use]
pub fn about(case: DrillCase) -> &'static str {
    match case {
        DrillCase::Leader => "kill -9 of the leading coordinator",
        DrillCase::LeaderGraceful => "SIGTERM to the leading coordinator",
        DrillCase::Follower => "kill -9 of a follower",
        DrillCase::Worker => "kill -9 of a worker that has tasks",
        DrillCase::WorkerGraceful => "SIGTERM to a worker that has tasks",
        DrillCase::WorkerSilent => "a worker that has tasks is paused (SIGSTOP); its connections stay open",
        DrillCase::PartitionLeader => "the leader is cut off from all coordinators and workers for 3 s",
        DrillCase::PauseLeader => "the leader is paused (SIGSTOP) for 3 s",
        DrillCase::Machine => {
            "the leader and a worker that has tasks are paused (SIGSTOP), as if their machine were lost"
        }
        DrillCase::All => "all cases",
        DrillCase::Rescale => "the job is rescaled from 2 subtasks to 4 and back, in turn",
        DrillCase::Update => "the job is updated with a filter that drops no row, and keeps all state",
        DrillCase::StorageOutage => "snapshot storage fails for 5 s",
        DrillCase::SlowDisk => "the leader's syncs take longer",
        DrillCase::SlowNetwork => "for 8 s, all round trips take longer",
        DrillCase::SlowWorker => "a worker that has tasks gets a tenth of its CPU",
        DrillCase::Blip => "one link is cut for 1 s: from the leader to a follower or to a worker, in turn",
        DrillCase::PartitionMinority => {
            "a coordinator and a worker that has tasks are cut off from all others"
        }
        DrillCase::PartitionMajority => "no coordinator reaches another, so the majority is lost",
        DrillCase::PartitionBridge => {
            "the leader and one follower reach each other only through the third coordinator"
        }
        DrillCase::PartitionOneWay => "the messages of the leader or of a worker are lost in one direction",
        DrillCase::PartitionWorkers => "no worker reaches another",
        DrillCase::PartitionSources => "a worker that has tasks does not reach the job's sources",
        DrillCase::PartitionSinks => "a worker that has tasks does not reach the job's sinks",
        DrillCase::Partition => "all partitions",
    }
}

/// Whether links must be cut, which only relays can.
#[must_use]
pub fn needs_relays(case: DrillCase) -> bool {
    case == DrillCase::Blip || is_partition(case)
}

/// Whether the case belongs to the group `partition`.
#[must_use]
pub fn is_partition(case: DrillCase) -> bool {
    cuts_tables(case)
        || matches!(
            case,
            DrillCase::PartitionLeader
                | DrillCase::PartitionMinority
                | DrillCase::PartitionMajority
                | DrillCase::PartitionBridge
                | DrillCase::PartitionOneWay
                | DrillCase::PartitionWorkers
        )
}

/// Whether the case separates a worker from the job's sources or sinks, which only replaced connectors allow.
#[must_use]
pub fn cuts_tables(case: DrillCase) -> bool {
    matches!(case, DrillCase::PartitionSources | DrillCase::PartitionSinks)
}

/// Whether something becomes slow. Each run of such a case gets a new cluster: one that has seen the fault keeps its longer
/// timeouts, its blocklist and its backoff of moves.
#[must_use]
pub fn is_slowdown(case: DrillCase) -> bool {
    matches!(
        case,
        DrillCase::SlowDisk | DrillCase::SlowNetwork | DrillCase::SlowWorker
    )
}

/// Whether it is the leader that fails.
#[must_use]
pub fn hits_leader(case: DrillCase) -> bool {
    matches!(
        case,
        DrillCase::Leader
            | DrillCase::LeaderGraceful
            | DrillCase::PartitionLeader
            | DrillCase::PauseLeader
            | DrillCase::Machine
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use clap::ValueEnum;

    #[test]
    fn cuttable_links_and_slowdowns_come_last_and_every_case_once() {
        assert!(ALL.is_sorted_by_key(|c| (is_slowdown(*c), needs_relays(*c))));
        let mut listed = [&ALL[..], &[DrillCase::All, DrillCase::Partition]].concat();
        listed.sort();
        assert_eq!(listed, DrillCase::value_variants());
    }

    #[test]
    fn a_plan_file_and_the_command_line_use_the_same_names() {
        for case in ALL {
            assert_eq!(DrillCase::from_str(name(case), false), Ok(case));
            let json = serde_json::to_string(&case).unwrap();
            assert_eq!(serde_json::from_str::<DrillCase>(&json).unwrap(), case);
        }
        assert!(serde_json::from_str::<DrillCase>("\"all\"").is_err());
    }

    #[test]
    fn a_group_expands_to_the_cases_of_its_target() {
        let count = |group, target| expand(&[group], target).len();
        assert_eq!(count(DrillCase::Partition, CaseTarget::OwnJob), 8);
        assert_eq!(count(DrillCase::Partition, CaseTarget::BuiltInJob), 6);
        assert!(!expand(&[DrillCase::All], CaseTarget::OwnJob).contains(&DrillCase::Rescale));
        let named = [
            DrillCase::PartitionSinks,
            DrillCase::Partition,
            DrillCase::PartitionLeader,
        ];
        let expanded = expand(&named, CaseTarget::BuiltInJob);
        assert_eq!(
            expanded[..2],
            [DrillCase::PartitionSinks, DrillCase::PartitionLeader]
        );
        assert_eq!(expanded.len(), 7);
    }
}
