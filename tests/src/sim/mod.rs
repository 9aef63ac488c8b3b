//! Deterministic simulation: whole clusters under faults in virtual time, determined by one seed.
//!
//! [`core`] runs the pure parts (the state machine, the leader's core, and the worker's agent core, aligner and sink
//! operator) over an idealised replicated log, thousands of runs a minute. Unlike the rest of this crate, the simulators use
//! the product's internals.

pub mod command;
pub mod core;
pub mod full;
pub mod mutants;
pub mod regressions;

use std::collections::BTreeMap;

/// What is simulated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Simulator {
    /// The pure parts.
    Core,
    /// Whole clusters that run a job.
    FullStack,
    /// Coordinators and gateways that serve ZooKeeper's clients.
    ZooKeeper,
    /// Whole clusters whose disks and links stay slow.
    Slow,
}

impl Simulator {
    /// The argument of `sim` that selects it.
    fn flag(self) -> Option<&'static str> {
        match self {
            Self::Core => Some("--core"),
            Self::FullStack => None,
            Self::ZooKeeper => Some("--zookeeper"),
            Self::Slow => Some("--slow"),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Core => "core",
            Self::FullStack => "full-stack",
            Self::ZooKeeper => "ZooKeeper",
            Self::Slow => "slow",
        }
    }
}

/// How a seed is run.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// Print every event as it happens.
    pub trace: bool,
    /// Length of the phase with faults, in seconds of virtual time; 0: as the seed decides.
    pub virtual_seconds: u64,
    /// The full stack serves ZooKeeper's clients instead of a job.
    pub zookeeper: bool,
    /// The full stack stays slow, and must serve all the same.
    pub slow: bool,
    /// The core simulator runs a cluster of this size through the loss of its leader and of a zone, instead of random faults.
    pub cluster: Option<ClusterSize>,
}

/// The size of a large cluster.
#[derive(Debug, Clone, Copy)]
pub struct ClusterSize {
    /// Workers, in three zones.
    pub workers: usize,
    /// Jobs of two slots.
    pub jobs: usize,
}

/// What became of a seed.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// Of everything that happened, in order: equal for equal seeds.
    pub hash: u64,
    /// Invariants that did not hold; none is expected.
    pub violations: Vec<Violation>,
    /// What happened how often.
    pub counts: BTreeMap<&'static str, u64>,
    /// The last events before the first violation.
    pub tail: Vec<String>,
    /// Of a large cluster: without faults, after the loss of the leader, and after that of a zone.
    pub leader_loads: Vec<self::core::LeaderLoad>,
}

/// An invariant that did not hold.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Violation {
    /// Which, by its stable name.
    pub invariant: String,
    /// What was found.
    pub detail: String,
    /// When, in milliseconds of virtual time.
    pub at_ms: u64,
}
