//! Consensus: the replicated log under the state machine. All contact with openraft ends in this crate, and none of
//! its types leaves it.
//!
//! - [`RaftNode::start`] opens the data directory, forms or joins the cluster and serves the coordinator's gRPC port.
//! - [`RaftHandle`] proposes, reads, watches and changes members.

mod api;
mod bootstrap;
mod client_service;
mod codec;
mod core;
mod digests;
mod disk;
mod election;
mod error;
mod floor;
mod fsm;
mod handle;
mod handover;
mod health;
mod heartbeat;
mod identity;
mod joining;
mod kv_queue;
mod kv_stream;
mod leader_probe;
mod leadership;
mod log_retention;
mod monitor;
mod peer_list;
mod progress;
mod snapshot_policy;

#[cfg(feature = "testing")]
pub mod log_bench;
mod membership;
mod net;
mod reconcile;

mod election_timeout;
mod removal;
mod replica;
mod reversion;
mod setup;
mod shutdown;
mod snapshot_file;
mod snapshots;

mod offline;
mod start;
mod store;
mod succession;
mod sync_delay;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod timing;
mod tree_feed;
mod types;
mod work;

pub use api::{
    AppliedProposal, DirIdentity, InvalidOptionValue, Leadership, LogStoreKind, MemberAddr, MemberInfo,
    MembershipError, ProposeError, RaftConfig, RaftMetrics, StartError, TimingProfile,
};
pub use error::FatalError;
pub use handle::RaftHandle;
pub use health::{DiskSpace, MemberFault, MemberHealth, StorageProbe};
pub use identity::was_started;
pub use monitor::DiskMetrics;
pub use offline::{DiskState, read_state};
pub use peer_list::{KnownMembers, PEER_LIST_ADVICE};
pub use progress::CallerCounts;
pub use reversion::LogFault;
pub use setup::{MemberSetup, permit_founding};
pub use start::RaftNode;
pub use succession::{LeaderLoss, Succession};
pub use sync_delay::delay_syncs_by;
pub use work::{MemberStanding, NotReady};

/// The log filter of a coordinator at level `info`. It hides the libraries' routine messages, and their warning for every
/// message to a coordinator that is down, which the leader logs once.
pub const LOG_FILTER: &str = "openraft=warn,openraft::core::heartbeat=error,openraft::replication=error,\
     openraft::engine::handler::replication_handler=error,raft_log=warn,chunked_wal=warn";
