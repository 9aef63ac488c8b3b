//! The crate's public types: configuration, responses, errors and metrics. No openraft type appears here.

use crate::error::FatalError;
use crate::setup::MemberSetup;
use holdfast_common::error::Retry;
use holdfast_common::{ClusterId, Incarnation, NodeId};
use holdfast_machine::Response;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberAddr {
    /// `host:port` of gRPC: other coordinators, workers and clients.
    pub rpc: String,
    /// `host:port` of REST.
    pub rest: String,
}

impl fmt::Display for MemberAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rpc {}, rest {}", self.rpc, self.rest)
    }
}

/// An entry that was applied, and its answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedProposal {
    pub index: u64,
    /// What the state machine answered; may be a rejection.
    pub response: Response,
}

/// Why a proposal or a read has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This coordinator does not lead (or cannot show that it does). The proposal was certainly not applied.
    #[error("this coordinator is not the leader; the leader is {}", leader.map_or("unknown".to_owned(), |l| format!("coordinator {l}")))]
    NotLeader {
        /// Who leads, as far as this one knows; `None` also while leadership is being handed over.
        leader: Option<NodeId>,
    },
    /// Too many proposals are pending. Not applied.
    #[error("too many proposals are pending: try again shortly")]
    Busy,
    /// The cluster is below the lowest feature level of this build, and cannot be raised yet. Not applied.
    #[error("{0}")]
    UpgradeUnfinished(String),
    /// The entry is larger than the log takes. Not applied.
    #[error("the log entry is too large: it has {bytes} bytes, and the limit is {limit}")]
    TooLarge {
        /// Encoded size.
        bytes: usize,
        limit: usize,
    },
    /// It may or may not be applied, now or later.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// Consensus has stopped on this coordinator; the process must end.
    #[error("consensus has stopped: {0}")]
    Stopped(String),
}

impl ProposeError {
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::NotLeader { .. } | Self::Busy | Self::UpgradeUnfinished(_) => Retry::Later,
            Self::Unknown(_) => Retry::Unknown,
            Self::TooLarge { .. } | Self::Stopped(_) => Retry::Never,
        }
    }
}

/// Why the set of coordinators was not changed, or leadership not handed over.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Only the leader changes members.
    #[error("this coordinator is not the leader; the leader is {}", leader.map_or("unknown".to_owned(), |l| format!("coordinator {l}")))]
    NotLeader {
        /// Who leads, as far as this one knows.
        leader: Option<NodeId>,
    },
    /// The request contradicts the membership as it is.
    #[error("{0}")]
    Invalid(String),
    /// Another change is under way, or a member is not caught up.
    #[error("{0}: try again later")]
    Later(String),
    /// It may still happen.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// Consensus has stopped on this coordinator.
    #[error("consensus has stopped: {0}")]
    Stopped(String),
}

impl MembershipError {
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::NotLeader { .. } | Self::Later(_) => Retry::Later,
            Self::Unknown(_) => Retry::Unknown,
            Self::Invalid(_) | Self::Stopped(_) => Retry::Never,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Another process holds the directory.
    #[error(
        "the data directory {} is in use by another coordinator{}: stop that one, or configure another directory",
        path.display(), holder.map_or(String::new(), |pid| format!(" (process {pid})"))
    )]
    Locked {
        path: PathBuf,
        /// The process id in the lock file, if there is one.
        holder: Option<u32>,
    },
    /// The directory belongs to another coordinator or cluster.
    #[error("{0}")]
    Identity(String),
    /// The configuration contradicts itself.
    #[error("{0}")]
    Config(String),
    /// This build has no such log store.
    #[error("log store '{0}' is not part of this build: build with --features {0}")]
    LogStore(LogStoreKind),
    /// The data on disk is damaged or cannot be read.
    #[error("failed to open the consensus data in {}: {source}", path.display())]
    Storage {
        path: PathBuf,
        /// What was found, and what to do.
        source: std::io::Error,
    },
    /// The network or the runtime cannot be set up.
    #[error("failed to {action}: {source}")]
    Setup {
        action: &'static str,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// The shortest timeouts of consensus: how fast a dead leader is replaced on fast machines. They grow with the measured delays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TimingProfile {
    /// As [`Self::Standard`], but the wait for a silent leader shrinks to [`Self::campaign_timeout_min`] while heartbeats are
    /// punctual.
    #[default]
    Adaptive,
    /// Heartbeats every 25 ms, a lease of 200: one data centre, shared machines. See [`Self::succession`] and
    /// [`Self::leader_timeout`].
    Standard,
    /// 15 and 100 ms: one data centre, fast disks.
    Fast,
    /// 100 and 800 ms: machines that pause without warning.
    Relaxed,
}

impl TimingProfile {
    /// Between two heartbeats.
    #[must_use]
    pub fn heartbeat(self) -> Duration {
        Duration::from_millis(self.millis().0)
    }

    /// Lower bound of the randomised part of the election timeout.
    #[must_use]
    pub fn election_min(self) -> Duration {
        Duration::from_millis(self.millis().1)
    }

    /// The leader's lease, and the upper bound of the randomised part.
    #[must_use]
    pub fn election_max(self) -> Duration {
        Duration::from_millis(self.millis().2)
    }

    /// The round-trip time from which a link is reported as slow.
    #[must_use]
    pub(crate) fn slow_link(self) -> Duration {
        self.election_min() * 3 / 4
    }

    /// How long a leader may be silent on a busy machine, and how long it serves without its quorum: four times
    /// [`Self::election_max`]. On two processors, beside three CPU-bound processes, three that sync continuously and a fault
    /// campaign at a higher priority, heartbeats were delayed by up to 400 ms.
    #[must_use]
    pub fn leader_timeout(self) -> Duration {
        self.election_max() * 4
    }

    /// The shortest silence of a leader after which a follower starts an election, unless the leader's process is known to be
    /// gone. The 300 ms of [`Self::Adaptive`] outlast one TCP retransmission, or a period of a CPU quota.
    #[must_use]
    pub fn campaign_timeout_min(self) -> Duration {
        match self {
            Self::Adaptive => Duration::from_millis(300),
            Self::Standard | Self::Fast | Self::Relaxed => self.leader_timeout(),
        }
    }

    /// The longest random wait that a follower adds to this timeout, so that the followers do not campaign together.
    #[must_use]
    pub fn campaign_spread(self, timeout: Duration) -> Duration {
        self.election_min().min(timeout / 6)
    }

    /// The delay between a leader's port refusing connections and its followers dropping its lease. A live leader's next
    /// heartbeat arrives within it. It could be shorter if the operating system confirmed that the process has ended.
    #[must_use]
    pub(crate) fn lease_grace(self) -> Duration {
        crate::election_timeout::LATE + self.heartbeat() * 3 / 2
    }

    /// From the moment when a leader's port refuses to the first candidate. 57.5 ms, 42.5 with `Fast`, 170 with `Relaxed`.
    #[must_use]
    pub fn succession(self) -> Duration {
        self.lease_grace() + crate::election_timeout::APART
    }

    fn millis(self) -> (u64, u64, u64) {
        match self {
            Self::Adaptive | Self::Standard => (25, 100, 200),
            Self::Fast => (15, 50, 100),
            Self::Relaxed => (100, 400, 800),
        }
    }
}

/// An invalid value of an enumerated configuration option.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid value '{given}'; expected one of: {expected}")]
pub struct InvalidOptionValue {
    given: String,
    expected: &'static str,
}

impl FromStr for TimingProfile {
    type Err = InvalidOptionValue;

    fn from_str(s: &str) -> Result<Self, InvalidOptionValue> {
        match s {
            "adaptive" => Ok(Self::Adaptive),
            "standard" => Ok(Self::Standard),
            "fast" => Ok(Self::Fast),
            "relaxed" => Ok(Self::Relaxed),
            other => Err(InvalidOptionValue {
                given: other.to_owned(),
                expected: "adaptive, standard, fast, relaxed",
            }),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogStoreKind {
    /// Pure Rust, group fdatasync.
    #[default]
    RaftLog,
    /// Feature `rocksdb`.
    RocksDb,
    /// Feature `sled`.
    Sled,
    /// A simulator's disk; exists nowhere else.
    Simulated,
}

impl LogStoreKind {
    /// Whether this binary has the store's Cargo feature, if it needs one.
    #[must_use]
    pub fn is_built_in(self) -> bool {
        (self != Self::RocksDb || cfg!(feature = "rocksdb")) && (self != Self::Sled || cfg!(feature = "sled"))
    }
}

impl fmt::Display for LogStoreKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::RaftLog => "raft-log",
            Self::RocksDb => "rocksdb",
            Self::Sled => "sled",
            Self::Simulated => "simulated",
        })
    }
}

impl FromStr for LogStoreKind {
    type Err = InvalidOptionValue;

    fn from_str(s: &str) -> Result<Self, InvalidOptionValue> {
        match s {
            "raft-log" => Ok(Self::RaftLog),
            "rocksdb" => Ok(Self::RocksDb),
            "sled" => Ok(Self::Sled),
            "simulated" if holdfast_runtime::is_simulated() => Ok(Self::Simulated),
            other => Err(InvalidOptionValue {
                given: other.to_owned(),
                expected: "raft-log, rocksdb, sled",
            }),
        }
    }
}

#[derive(Debug, Clone)]
pub struct RaftConfig {
    pub id: NodeId,
    /// Only coordinators with the same name talk to each other.
    pub cluster_name: String,
    /// The coordinators that form the cluster at first, this one included. A coordinator that is to be added later
    /// lists itself and those that are there.
    pub peers: BTreeMap<NodeId, MemberAddr>,
    pub setup: MemberSetup,
    /// Holds log, snapshots and identity; created if absent.
    pub data_dir: PathBuf,
    pub profile: TimingProfile,
    pub log_store: LogStoreKind,
    /// A snapshot is taken after this many entries, and as many bytes of entries as the last snapshot has.
    pub snapshot_after_logs: u64,
    pub incarnation: Incarnation,
    /// The feature level of this build. It writes at that level and at the one before.
    pub feature_level: u32,
}

/// Who leads, as this coordinator sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<NodeId>,
    pub is_leader: bool,
    pub term: u64,
    /// This one leads, and a quorum has acknowledged it recently: within [`TimingProfile::leader_timeout`] on fast machines.
    pub quorum_ok: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    pub id: NodeId,
    pub addr: MemberAddr,
    pub voter: bool,
    /// `leader`, `follower` or `learner`.
    pub role: &'static str,
    /// Its last log entry, as far as this coordinator knows (of others: only while leading).
    pub last_log: Option<u64>,
    /// What it has applied; of others, what has been replicated to them.
    pub applied: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftMetrics {
    pub id: NodeId,
    pub leadership: Leadership,
    /// Last entry in the local log.
    pub last_log: u64,
    /// Last entry applied here.
    pub applied: u64,
    /// Last entry in the local snapshot.
    pub snapshot: u64,
    /// Last entry purged from the local log.
    pub purged: u64,
    /// Voters and learners.
    pub members: Vec<MemberInfo>,
    /// Why consensus has stopped here; the process must end.
    pub fatal: Option<FatalError>,
    /// Another coordinator computed another state from the same log: a defect, or a broken machine.
    pub digest_mismatch: Option<String>,
}

/// The identity that is stored in the data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirIdentity {
    pub cluster_name: String,
    /// Generated by the first leader; known once the first entry is applied.
    pub cluster_id: Option<ClusterId>,
    pub node_id: NodeId,
    /// The process that created the directory.
    pub first_incarnation: Incarnation,
}
