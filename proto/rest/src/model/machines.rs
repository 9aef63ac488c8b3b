//! `/v1/machines`: what `holdfast join` and the coordinator that it starts exchange with the cluster.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The response header with the members' REST addresses, separated by commas.
pub const MEMBERS_HEADER: &str = "x-holdfast-members";

/// How the name of the object begins that a newcomer writes into snapshot storage. Hexadecimal digits follow.
pub const JOIN_PROBE_PREFIX: &str = "_holdfast-join-";

/// Response of `GET /v1/machines`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachinesOverview {
    pub cluster_id: String,
    /// The number of voters that the cluster grows to.
    pub target_voters: u32,
    pub members: Vec<MachineMember>,
    /// The RPC addresses of running coordinators that cannot be added yet.
    pub waiting: Vec<String>,
    /// Whether a running coordinator is about to be added, or a voter responds but is not ready yet.
    pub is_growing: bool,
    /// The registered workers' resource ids, each with whether it is attached.
    pub workers: BTreeMap<String, bool>,
    /// The settings that hold for every machine. Secrets are not masked.
    pub settings: BTreeMap<String, String>,
    /// The leader's keys, oldest first.
    pub key_ids: Vec<String>,
}

/// A member of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineMember {
    pub id: u64,
    pub rpc: String,
    pub rest: String,
    pub is_voter: bool,
    /// Whether it does not acknowledge the leader's heartbeats.
    pub is_away: bool,
}

/// Body of `POST /v1/machines`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolmentRequest {
    /// Where the machine's coordinator would listen.
    pub rpc: String,
    /// The number of voters that the user asks for.
    pub voters: Option<u32>,
    /// Whether to reserve nothing.
    pub dry_run: bool,
}

/// Response of `POST /v1/machines`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolment {
    /// The id of the machine's coordinator; null if it runs only a worker.
    pub coordinator: Option<u64>,
    pub cluster: MachinesOverview,
}

/// Body of `POST /v1/machines/voters`, which a running coordinator repeats until it is a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterApplication {
    pub id: u64,
    pub rpc: String,
    /// Its `high-availability.raft.voters`.
    pub voters: u32,
}

/// Response of `POST /v1/machines/voters`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ApplicationStatus {
    Member,
    Waiting,
    /// A member at another address has the id.
    IdTaken,
}

/// Body of `POST /v1/machines/check`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewcomerCheck {
    /// The newcomer's ports, as `host:port`.
    pub addresses: Vec<String>,
    /// The object that the newcomer has written into snapshot storage.
    pub object: Option<String>,
}

/// Response of `POST /v1/machines/check`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewcomerFindings {
    /// The addresses that the responding coordinator cannot connect to, each with the error.
    pub unreachable: BTreeMap<String, String>,
    /// Why it does not see the object.
    pub storage_error: Option<String>,
}
