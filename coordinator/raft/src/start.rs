//! Starts consensus: opens the data directory, the log and the snapshots in order, and creates the runtime.

use crate::api::{RaftConfig, StartError};
use crate::bootstrap::{self, BootstrapAction};
use crate::client_service::ClientService;
use crate::core::RaftCore;
use crate::disk::{CrashPoints, create_dir};
use crate::fsm::StateMachine;
use crate::handle::RaftHandle;
use crate::identity::{DirLock, IdentityFile};
use crate::net::server::RaftGrpcService;
use crate::net::{NetworkFactory, Peers};
use crate::snapshots::{SnapshotDir, remove_unfinished, snapshots_of};
use crate::store::{self, LogStore};
use crate::timing::RESPONSE_DEADLINE;
use crate::types::{DirId, Raft};
use crate::{
    digests, election, floor, heartbeat, leader_probe, leadership, log_retention, monitor, reconcile,
    removal, reversion, snapshot_policy,
};
use holdfast_common::clock::{SharedClock, SharedRandom, millis};
use holdfast_common::limits::RPC_MESSAGE_BYTES_MAX;
use holdfast_proto::client::client_server::ClientServer;
use holdfast_proto::raft::raft_server::RaftServer;
use holdfast_runtime::{BoundListener, BoxFuture};
use openraft::SnapshotPolicy;
use openraft::errors::RaftError;
use openraft::{Config, LogIdOptionExt, StepDownPolicy};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;

/// Consensus, its network and its timers: two threads that nothing else runs on.
const THREADS: usize = 2;

/// How long the start waits for the other coordinators. Later probes run in the background, and wait longer.
const FIRST_PROBE_DEADLINE: Duration = Duration::from_millis(500);
/// How long a candidate waits for a vote, which must become durable first. A later election does not wait for this.
const VOTE_DEADLINE: Duration = Duration::from_secs(30);
/// Entries kept behind a snapshot, so that a follower that was away shortly needs no snapshot. See also `log_retention`.
const KEPT_BEHIND_SNAPSHOT: u64 = 4096;
/// The server pings connections that are silent for this long.
const KEEPALIVE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct RaftNode {
    pub handle: RaftHandle,
}

/// Owns the runtime, and the directory's lock for as long as the runtime may write.
pub(crate) struct RuntimeGuard {
    /// `None` in a simulator, whose hosts bring a runtime of their own.
    running: Mutex<Option<(Runtime, DirLock)>>,
}

impl RuntimeGuard {
    /// Ends all tasks and frees the directory.
    pub(crate) async fn stop(&self, deadline: Duration) {
        let Some((runtime, lock)) = self.running.lock().take() else {
            return;
        };
        // Waiting for a runtime's threads blocks, which a task must not.
        let (sender, stopped) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || {
            runtime.shutdown_timeout(deadline);
            drop(lock);
            let _ = sender.send(());
        });
        let _ = stopped.await;
    }
}

impl Drop for RuntimeGuard {
    fn drop(&mut self) {
        if let Some((runtime, _lock)) = self.running.lock().take() {
            runtime.shutdown_background();
        }
    }
}

impl RaftNode {
    /// Opens the data directory, starts consensus on a runtime of its own, and serves the listener: consensus, the
    /// key-value service, and `extra`, whose handlers must be light since they run on that runtime too.
    ///
    /// Returns once this coordinator takes part or waits for the others. Bootstrapping continues in the background.
    ///
    /// # Errors
    /// See [`StartError`]. Nothing is left running.
    // Boxed, like the handle's methods, so that calling crates do not compile openraft again.
    pub fn start(
        config: RaftConfig,
        listener: BoundListener,
        extra: tonic::service::Routes,
        clock: SharedClock,
        random: SharedRandom,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::start_with(config, listener, extra, clock, random, |log| {
            log
        }))
    }

    /// As [`Self::start`], with something between consensus and its log: faults, in tests.
    pub(crate) async fn start_with(
        config: RaftConfig,
        listener: BoundListener,
        extra: tonic::service::Routes,
        clock: SharedClock,
        random: SharedRandom,
        between: impl FnOnce(LogStore) -> LogStore + Send + 'static,
    ) -> Result<Self, StartError> {
        check(&config)?;
        config.check_founding()?;
        if holdfast_runtime::is_simulated() {
            return Self::start_here(config, listener, extra, clock, random, between).await;
        }
        let lock = DirLock::take(&config.data_dir)?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("raft")
            .enable_all()
            .build()
            .map_err(|error| setup_error("start the consensus runtime", error))?;
        let starting = runtime.handle().spawn(async move {
            let core = Arc::new(open(Arc::new(config), clock, random, between).await?);
            start(core, listener, extra).await
        });
        let guard = RuntimeGuard {
            running: Mutex::new(Some((runtime, lock))),
        };
        let started = starting
            .await
            .map_err(|error| setup_error("start consensus", error))
            .and_then(|s| s);
        match started {
            Ok(core) => Ok(Self {
                handle: RaftHandle {
                    core,
                    runtime: Arc::new(guard),
                },
            }),
            Err(error) => {
                guard.stop(Duration::from_secs(5)).await;
                Err(error)
            }
        }
    }
}

impl RaftNode {
    /// On the caller's runtime, which a simulator's host ends together with everything that runs on it.
    async fn start_here(
        config: RaftConfig,
        listener: BoundListener,
        extra: tonic::service::Routes,
        clock: SharedClock,
        random: SharedRandom,
        between: impl FnOnce(LogStore) -> LogStore,
    ) -> Result<Self, StartError> {
        let core = Arc::new(open(Arc::new(config), clock, random, between).await?);
        let handle = RaftHandle {
            core: start(core, listener, extra).await?,
            runtime: Arc::new(RuntimeGuard {
                running: Mutex::new(None),
            }),
        };
        #[cfg(any(test, feature = "testing"))]
        crate::testing::register(&handle);
        Ok(Self { handle })
    }
}

fn check(config: &RaftConfig) -> Result<(), StartError> {
    let refuse = |text: String| Err(StartError::Config(text));
    if !config.peers.contains_key(&config.id) {
        return refuse(format!(
            "coordinator {} is missing from its own high-availability.raft.peers",
            config.id
        ));
    }
    if config.id.0 == 0 {
        return refuse("invalid coordinator id 0; ids start at 1".to_owned());
    }
    if config.cluster_name.is_empty() {
        return refuse("the cluster name is empty".to_owned());
    }
    if config.snapshot_after_logs == 0 {
        return refuse("the snapshot interval must be at least one log entry".to_owned());
    }
    Ok(())
}

async fn start(
    core: Arc<RaftCore>,
    listener: BoundListener,
    extra: tonic::service::Routes,
) -> Result<Arc<RaftCore>, StartError> {
    reversion::restore(&core);
    serve(&core, listener, extra)?;
    if !core.identity.joined()
        && !crate::core::is_formed(core.raft_metrics().membership_config.membership())
        && let BootstrapAction::Refuse(reason) = bootstrap::round(&core, FIRST_PROBE_DEADLINE).await
    {
        return Err(StartError::Identity(reason));
    }
    // Tasks hold no strong reference: they end with the last handle, or with the runtime.
    let weak = Arc::downgrade(&core);
    tokio::spawn(leadership::run(weak.clone()));
    tokio::spawn(leadership::name_cluster(weak.clone()));
    tokio::spawn(floor::run(weak.clone()));
    tokio::spawn(bootstrap::run(weak.clone()));
    tokio::spawn(reconcile::run(weak.clone()));
    tokio::spawn(digests::run(weak.clone()));
    tokio::spawn(removal::run(weak.clone()));
    tokio::spawn(reversion::run(weak.clone()));
    tokio::spawn(reversion::store(weak.clone()));
    tokio::spawn(election::run(weak.clone()));
    tokio::spawn(monitor::run(weak.clone()));
    // A simulated log has no files, and the space of the real disk must not influence a simulation.
    if !holdfast_runtime::is_simulated() {
        tokio::spawn(log_retention::run(weak.clone()));
    }
    tokio::spawn(heartbeat::run(weak.clone()));
    tokio::spawn(snapshot_policy::run(weak.clone()));
    tokio::spawn(leader_probe::run(weak));
    Ok(core)
}

async fn open(
    config: Arc<RaftConfig>,
    clock: SharedClock,
    random: SharedRandom,
    between: impl FnOnce(LogStore) -> LogStore,
) -> Result<RaftCore, StartError> {
    let storage = |path: &std::path::Path, source: std::io::Error| StartError::Storage {
        path: path.to_owned(),
        source,
    };
    let snapshot_dir = snapshots_of(&config.data_dir);
    remove_unfinished(&snapshot_dir).map_err(|error| storage(&snapshot_dir, error))?;
    let identity = Arc::new(IdentityFile::open(&config, DirId(random.next_u128().max(1)))?);
    let log_dir = store::log_dir_of(&config.data_dir, config.log_store);
    for dir in [&log_dir, &snapshot_dir] {
        create_dir(dir).map_err(|error| storage(dir, error))?;
        // They have the scripts with their passwords.
        holdfast_runtime::security::make_private(dir, 0o077);
    }
    let log = between(store::open(config.log_store, &log_dir)?);
    let read = |error: std::io::Error| storage(&log_dir, error);
    let empty = log.is_empty().map_err(read)?;
    if !empty {
        // The coordinator that formed the cluster may have crashed before it recorded that.
        identity.set_joined().map_err(read)?;
    }
    if identity.joined() && empty {
        return Err(StartError::Identity(format!(
            "coordinator {} has been a member of the cluster, but its log in {} is empty: the disk was wiped, \
             or another log store was configured. {REJOIN}",
            config.id,
            log_dir.display()
        )));
    }
    let snapshots = SnapshotDir::open(&snapshot_dir, &config.cluster_name, Box::new(CrashPoints))
        .map_err(|error| storage(&snapshot_dir, DamagedData::io_error(error)))?;
    let purged = log.bounds().map_err(read)?.purged.next_index();
    let covered = snapshots
        .current_meta()
        .and_then(|meta| meta.last_log_id)
        .next_index();
    if covered < purged {
        return Err(storage(
            &snapshot_dir,
            std::io::Error::other(format!(
                "the log begins at entry {purged}, and no snapshot covers the earlier entries. {REJOIN}"
            )),
        ));
    }
    let machine = StateMachine::new(config.id.0, snapshots, config.snapshot_after_logs);
    let view = machine.view();
    let peers = Arc::new(Peers::new(config.peers.clone(), config.setup));
    let network = NetworkFactory {
        config: Arc::clone(&config),
        identity: Arc::clone(&identity),
        peers: Arc::clone(&peers),
        asked_for: Arc::default(),
        followers_have_clients: view.tree_feed.has_sessions(),
        term_starts: view.term_starts.clone(),
    };
    let log_status = log.status().clone();
    let raft = Raft::new(
        config.id.0,
        Arc::new(openraft_config(&config)?),
        network,
        log,
        machine,
    )
    .await
    .map_err(|error| match error {
        RaftError::APIError(invalid) => setup_error("configure Raft", invalid),
        RaftError::Fatal(fatal) => storage(
            &config.data_dir,
            std::io::Error::other(crate::core::describe(&fatal)),
        ),
    })?;
    Ok(RaftCore::new(
        config, raft, log_status, view, identity, peers, clock, random,
    ))
}

/// What to do with a coordinator whose data are of no use any more.
pub(crate) const REJOIN: &str = "Empty its data directory, start it again and run `holdfast members replace` with its id \
     (on a machine of `holdfast init` or `holdfast join`: run `holdfast join` with --replace)";

fn openraft_config(config: &RaftConfig) -> Result<Config, StartError> {
    Config {
        cluster_name: config.cluster_name.clone(),
        // These three are only deadlines: `heartbeat` and `election` decide when to act.
        heartbeat_interval: millis(RESPONSE_DEADLINE),
        election_timeout_min: millis(VOTE_DEADLINE),
        election_timeout_max: millis(VOTE_DEADLINE) + 1,
        enable_elect: false,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        // It would pause for an election timeout as soon as its lease expires; see `leadership::HeartbeatPause`.
        quorum_loss_probe_interval: None,
        removed_leader_step_down: StepDownPolicy::After(millis(config.profile.election_max())),
        // They are asked for when they are due: see `snapshot_policy`.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: KEPT_BEHIND_SNAPSHOT.min(config.snapshot_after_logs),
        purge_batch_size: 256,
        install_snapshot_timeout: 120_000,
        replication_lag_threshold: 1024,
        max_payload_entries: 256,
        max_append_entries: Some(1024),
        api_channel_size: Some(8192),
        state_machine_channel_size: Some(256),
        api_batch_capacity: Some(1024),
        backoff: Some("20ms 40ms 80ms ...500ms".to_owned()),
        ..Config::default()
    }
    .validate()
    .map_err(|error| setup_error("configure Raft", error))
}

fn serve(
    core: &Arc<RaftCore>,
    listener: BoundListener,
    extra: tonic::service::Routes,
) -> Result<(), StartError> {
    let setup = |error: std::io::Error| setup_error("serve the gRPC port", error);
    let listener = listener.into_listener().map_err(setup)?;
    let raft = RaftServer::new(RaftGrpcService {
        core: Arc::clone(core),
    })
    .max_decoding_message_size(RPC_MESSAGE_BYTES_MAX)
    .max_encoding_message_size(RPC_MESSAGE_BYTES_MAX);
    let client = ClientServer::new(ClientService::new(Arc::clone(core)))
        .max_decoding_message_size(RPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(RPC_MESSAGE_BYTES_MAX);
    let routes = holdfast_runtime::AuthorizedRoutes(extra.add_service(raft).add_service(client).prepare());
    let server = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE));
    let refused = |error: &std::io::Error| tracing::warn!(%error, "failed to accept an RPC connection");
    let serving = server.serve_with_incoming(routes, holdfast_runtime::incoming(listener, refused));
    let core = Arc::downgrade(core);
    tokio::spawn(async move {
        if let Err(error) = serving.await
            && let Some(core) = core.upgrade()
        {
            core.fail(format!("the gRPC server has stopped: {error}"));
        }
    });
    Ok(())
}

fn setup_error(action: &'static str, error: impl std::error::Error + Send + Sync + 'static) -> StartError {
    StartError::Setup {
        action,
        source: Box::new(error),
    }
}

/// A failure to read the log or a snapshot, with the advice to replace this coordinator.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0}. The data may be corrupt. {REJOIN}. If no majority of the coordinators starts, keep their directories instead: \
     `holdfast recover --from-disk` reads the intact part of a log"
)]
pub(crate) struct DamagedData(#[source] std::io::Error);

impl DamagedData {
    pub(crate) fn io_error(source: std::io::Error) -> std::io::Error {
        std::io::Error::new(source.kind(), Self(source))
    }
}

#[cfg(test)]
mod tests;
