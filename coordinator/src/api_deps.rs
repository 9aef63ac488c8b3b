//! What a coordinator hands to its REST API. The API is the crate `holdfast-api`, which depends on this one.

use crate::features::WorkerLevels;
use crate::leader::ports::Snapshots;
use crate::live::LiveReceiver;
use crate::recovery::BackupFailures;
use crate::results::ResultRelay;
use crate::timeline::SharedEventCollector;
use crate::worker_requests::WorkerRequests;
use futures::future::LocalBoxFuture;
use holdfast_common::clock::{SharedClock, SharedRandom};
use holdfast_common::config::Configuration;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_plan_cache::PlanCache;
use holdfast_raft::RaftHandle;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// Serves the REST API on a listener until the future is dropped.
pub type ServeApi = fn(TcpListener, ApiDeps) -> LocalBoxFuture<'static, std::io::Result<()>>;

/// What the REST interface needs from its coordinator.
#[derive(Clone)]
pub struct ApiDeps {
    /// The log and the state.
    pub handle: RaftHandle,
    /// The leader's live view of its workers.
    pub live: LiveReceiver,
    /// Why the leader's backups in snapshot storage fail, if they do.
    pub backup_failures: watch::Receiver<Option<BackupFailures>>,
    /// Why the leader of a new cluster cannot look for a lost one in snapshot storage, if it cannot.
    pub lost_cluster_check: watch::Receiver<Option<String>>,
    /// The rows of queries.
    pub relay: ResultRelay,
    /// The feature levels of the workers' builds.
    pub workers: WorkerLevels,
    /// Asks workers to describe calls of user-defined functions, and to check tables.
    pub worker_requests: WorkerRequests,
    pub planner: PlanCache,
    /// Snapshot storage, for `fsck`.
    pub snapshots: Arc<dyn Snapshots>,
    /// Diagnostics from workers' messages to this leader.
    pub collector: SharedEventCollector,
    /// Resolves where sinks write.
    pub registry: Arc<dyn ConnectorRegistry>,
    /// This coordinator's server of ZooKeeper's protocol.
    pub zookeeper: holdfast_zookeeper::ZooKeeperHandle,
    /// This coordinator's settings; job settings in it are defaults of submitted jobs.
    pub config: Configuration,
    pub clock: SharedClock,
    pub random: SharedRandom,
    pub version: &'static str,
}
