//! `/v1/drill/faults`: the faults that a cluster's processes inject into themselves.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Where the leader accepts a [`FaultRequest`]. It responds with 403 if it does not allow drills, and with 409 if it refuses
/// this fault now.
pub const FAULTS_PATH: &str = "/drill/faults";

/// Body of `POST /v1/drill/faults`: one fault, of one or more processes at once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct FaultRequest {
    /// Each process at most once.
    pub victims: Vec<FaultVictim>,
    /// How long the fault lasts; an exit needs none.
    #[serde(default)]
    pub duration_ms: u64,
}

/// A process, and what it does to itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FaultVictim {
    pub process: FaultProcess,
    pub effect: FaultEffect,
}

/// A process of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultProcess {
    /// By its id.
    Coordinator(u64),
    /// By its resource id.
    Worker(String),
}

/// What a process does to itself. Bytes that it holds flow again when the fault ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultEffect {
    /// Ends without any cleanup.
    Exit,
    /// Holds its connections with the cluster's processes and with its own clients.
    Silence,
    /// Holds its connections with the cluster's processes.
    Isolation,
    /// Holds what it sends to the cluster's processes.
    HoldSent,
    /// Holds what the cluster's processes send to it.
    HoldReceived,
    /// Holds the connections that it opens to the coordinator with this id. For a worker that must be the leader.
    Cut(u64),
}

/// Response of `POST /v1/drill/faults`. Times are the leader's, in milliseconds since the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct FaultInfo {
    pub start_time: u64,
    pub end_time: u64,
}

impl fmt::Display for FaultProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(id) => write!(f, "coordinator {id}"),
            Self::Worker(name) => write!(f, "worker '{name}'"),
        }
    }
}

impl fmt::Display for FaultVictim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let process = &self.process;
        match self.effect {
            FaultEffect::Exit => write!(f, "{process} exits"),
            FaultEffect::Silence => write!(f, "{process} is silent"),
            FaultEffect::Isolation => write!(f, "{process} is isolated"),
            FaultEffect::HoldSent => write!(f, "{process} sends nothing"),
            FaultEffect::HoldReceived => write!(f, "{process} receives nothing"),
            FaultEffect::Cut(peer) => write!(f, "{process} does not reach coordinator {peer}"),
        }
    }
}
