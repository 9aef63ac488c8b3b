//! The coordinator process: reads its settings, starts consensus, serves workers and users, leads when elected, and shuts
//! down gracefully.

use crate::addresses::{Addresses, BindAddress, is_on_loopback};
use crate::api_deps::{ApiDeps, ServeApi};
use crate::caller_watch::watch_callers;
use crate::clock_watch::watch_clock;
use crate::control::{ControlHub, VERSION};
use crate::features::too_new;
use crate::leader::blocklist::BlocklistSettings;
use crate::leader::lifecycle::{LeaderDeps, lead};
use crate::leader::ports::{Snapshots, TcpDialer};
use crate::leader::warm_plans::warm_plans;
use crate::live::LiveView;
use crate::recovery::lost_clusters::check_new_cluster;
use crate::recovery::namesakes::answer_roll_calls;
use crate::recovery::periodic_backup::{self, BackupSettings};
use crate::recovery::stale_log::{StaleLogCheck, earlier_verdict};
use crate::rest_tunnel::RestTunnelExit;
use crate::results::ResultRelay;
use crate::storage::LateStorage;
use crate::storage_watch::watch_storage;
use crate::timeline::SharedEventCollector;
use futures::future::LocalBoxFuture;
use holdfast_common::Incarnation;
use holdfast_common::clock::{SharedClock, SharedRandom};
use holdfast_common::config::address::is_loopback;
use holdfast_common::config::peers::host_of;
use holdfast_common::config::{ConfigError, Configuration, options, validation};
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_plan_cache::PlanCache;
use holdfast_raft::FatalError;
use holdfast_raft::{MemberSetup, RaftConfig, RaftHandle, RaftNode, StartError, was_started};
use holdfast_storage::StorageError;
use holdfast_zookeeper::{EmbeddedDeps, EmbeddedZooKeeper, ZooKeeperError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The interval at which a coordinator checks whether its consensus has stopped.
const FATAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long leadership may take to be handed over when the process is stopped in order.
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum CoordinatorError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A setting is wrong in a way that its type does not show.
    #[error("{0}")]
    Setting(String),
    /// A port is taken or an address is not this machine's.
    #[error("cannot listen at {address} ({key}): {reason}")]
    Listen {
        address: String,
        key: &'static str,
        /// The system's answer, and what to do.
        reason: String,
    },
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("failed to open snapshot storage (execution.checkpointing.dir): {0}")]
    Storage(StorageError),
    /// Consensus has stopped; the process must end so that nothing is acknowledged that is not durable.
    #[error("consensus has stopped: {0}")]
    Fatal(String),
    /// This coordinator is no longer a member, and a restart would not change that.
    #[error("{0}")]
    Removed(String),
    /// `holdfast recover` has moved the jobs to another cluster.
    #[error("{0}")]
    TakenOver(String),
    /// Snapshot storage shows that the Raft log has gone on elsewhere.
    #[error("{0}")]
    StaleLog(String),
    /// The ZooKeeper server does not start, or has stopped.
    #[error(transparent)]
    ZooKeeper(#[from] ZooKeeperError),
    #[error("the REST interface has stopped: {0}")]
    Rest(String),
}

/// Runs a coordinator until `shutdown` completes or consensus fails.
///
/// # Errors
/// Why it does not start, or had to stop.
// Boxed here, so that it is compiled in this crate, once, and not in every binary that calls it.
pub fn run<'a>(
    config: &'a Configuration,
    registry: Arc<dyn ConnectorRegistry>,
    clock: SharedClock,
    random: SharedRandom,
    serve_api: ServeApi,
    shutdown: LocalBoxFuture<'a, ()>,
) -> LocalBoxFuture<'a, Result<(), CoordinatorError>> {
    Box::pin(run_until(config, registry, clock, random, serve_api, shutdown))
}

async fn run_until(
    config: &Configuration,
    registry: Arc<dyn ConnectorRegistry>,
    clock: SharedClock,
    random: SharedRandom,
    serve_api: ServeApi,
    shutdown: impl Future<Output = ()>,
) -> Result<(), CoordinatorError> {
    let settings = CoordinatorSettings::read(config, &random)?;
    let data_dir = settings.raft.data_dir.clone();
    if let Some(notice) = earlier_verdict(&data_dir) {
        return Err(CoordinatorError::StaleLog(notice));
    }
    let known_hosts = crate::known_hosts::keep(data_dir.clone(), crate::known_hosts::restore(&data_dir));
    let snapshots = Arc::new(LateStorage::new(settings.checkpoint_dir.as_deref(), config));
    let is_new = !was_started(&data_dir);
    snapshots.begin(is_new).await.map_err(|error| match error {
        StorageError::Invalid(reason) => setting(
            options::CHECKPOINT_DIR.info.key,
            settings.checkpoint_dir.as_deref().unwrap_or_default(),
            &reason,
        ),
        other => CoordinatorError::Storage(other),
    })?;
    let rest = settings.rest.listen_http()?;
    let rpc = settings.rpc.listen().await?;
    let zookeeper = EmbeddedZooKeeper::new(config, settings.raft.id, &settings.raft.cluster_name)?;
    let collector = SharedEventCollector::new(clock.clone());
    let hub = ControlHub::new(&settings.raft.cluster_name)
        .with_collector(rest.is_some().then(|| collector.clone()));
    let workers = hub.levels.clone();
    let worker_requests = hub.requests.clone();
    let relay = ResultRelay::default();
    let routes = tonic::service::Routes::new(hub.service()).add_service(relay.service());
    let is_rpc_on_loopback = is_on_loopback(&rpc);
    if is_rpc_on_loopback && !settings.is_rpc_advertised_on_loopback() {
        tracing::warn!(
            "the RPC port listens only on loopback, so other machines cannot connect without a proxy; check '{}'",
            options::JOBMANAGER_BIND_HOST.info.key
        );
    }
    let tunnel_exit = RestTunnelExit::new(
        &settings.raft.cluster_name,
        rest.as_ref().and_then(|listener| listener.local_addr().ok()),
        is_rpc_on_loopback && settings.is_rpc_advertised_on_loopback(),
    );
    let is_rest_closed = settings.is_rest_address_missing && rest.is_some() && !is_rpc_on_loopback;
    let routes = zookeeper.add_service(routes.add_service(tunnel_exit.service()));
    let (node, incarnation) = (settings.raft.id, settings.raft.incarnation);
    let cluster_name = settings.raft.cluster_name.clone();
    let raft = RaftNode::start(settings.raft, rpc, routes, clock.clone(), random.clone()).await?;
    let handle = raft.handle.clone();
    if is_rest_closed {
        handle.report_closed_rest();
    }
    hub.set_log(Arc::new(handle.clone()));
    let stale_log = Arc::new(StaleLogCheck::new(
        Arc::new(handle.clone()),
        incarnation,
        data_dir,
    ));
    snapshots.guard_with(Arc::clone(&stale_log));
    let (rpc_at, rest_at) = (settings.rpc.address, settings.rest.address);
    tracing::info!(%node, rpc = rpc_at, rest = rest_at, version = VERSION, "coordinator is up");
    let mut zookeeper = zookeeper
        .start(EmbeddedDeps {
            raft: handle.clone(),
            clock: clock.clone(),
            random: random.clone(),
            incarnation,
        })
        .await?;

    let (live, live_reader) = watch::channel(Arc::new(LiveView::default()));
    let callers = watch_callers(
        &handle,
        hub.clone(),
        live_reader.clone(),
        zookeeper.handle.clone(),
    );
    let stop = CancellationToken::new();
    let planner = PlanCache::new(Arc::clone(&registry));
    let deps = LeaderDeps {
        log: Arc::new(handle.clone()),
        hub,
        snapshots: snapshots.clone(),
        planner: Arc::new(planner.clone()),
        dialer: Arc::new(TcpDialer),
        clock: clock.clone(),
        random: random.clone(),
        node,
        incarnation,
        cluster_name,
        heartbeat_interval: settings.heartbeat_interval,
        heartbeat_timeout: settings.heartbeat_timeout,
        suspicion_timeout: settings.suspicion_timeout,
        blocklist: settings.blocklist,
        live,
    };
    let mut leading = tokio::spawn(lead(deps, stop.clone()));
    let (backup_failures, backup_failures_reader) = watch::channel(None);
    let (check_failure, lost_cluster_check) = watch::channel(None);
    let checked_storage = settings
        .awaits_recovery
        .then_some(snapshots.as_ref() as &dyn Snapshots);
    let api_deps = ApiDeps {
        handle: handle.clone(),
        planner: planner.clone(),
        snapshots: snapshots.clone(),
        live: live_reader,
        backup_failures: backup_failures_reader,
        lost_cluster_check,
        relay,
        zookeeper: zookeeper.handle.clone(),
        workers,
        worker_requests,
        collector,
        registry,
        config: config.clone(),
        clock: clock.clone(),
        random,
        version: VERSION,
    };
    let mut api = Box::pin(async move {
        match rest {
            Some(rest) => serve_api(rest, api_deps).await,
            None => std::future::pending().await,
        }
    });
    let outcome = tokio::select! {
        biased;
        outcome = until_the_end(shutdown, fatal(&handle), &mut leading, &mut api) => outcome,
        notice = crate::recovery::takeover::noticed(snapshots.as_ref(), &handle) => Err(CoordinatorError::TakenOver(notice)),
        notice = stale_log.noticed() => Err(CoordinatorError::StaleLog(notice)),
        error = zookeeper.failure() => Err(error.into()),
        never = periodic_backup::run(snapshots.as_ref(), &handle, settings.backups, backup_failures) => match never {},
        never = watch_storage(&snapshots, &handle) => match never {},
        never = check_new_cluster(checked_storage, &handle, clock.clone(), check_failure) => match never {},
        never = callers => match never {},
        never = known_hosts => match never {},
        never = answer_roll_calls(snapshots.as_ref(), &handle) => match never {},
        never = warm_plans(&handle, &planner) => match never {},
        never = watch_clock(&handle, clock, incarnation) => match never {},
    };
    // During the leadership transfer this coordinator forwards requests to the next leader.
    let stopping = stop_in_order(&handle, stop, leading);
    tokio::select! {
        () = stopping => {}
        () = serve_on(&outcome, &mut api) => {}
    }
    drop((zookeeper, raft));
    outcome
}

/// Waits for whatever ends the process first.
async fn until_the_end(
    shutdown: impl Future<Output = ()>,
    fatal: impl Future<Output = CoordinatorError>,
    leading: &mut JoinHandle<()>,
    api: &mut (impl Future<Output = std::io::Result<()>> + Unpin),
) -> Result<(), CoordinatorError> {
    tokio::select! {
        biased;
        () = shutdown => Ok(()),
        error = fatal => Err(error),
        ended = leading => Err(CoordinatorError::Fatal(leading_ended(ended))),
        result = api => Err(CoordinatorError::Rest(match result {
            Ok(()) => "its listener was closed".to_owned(),
            Err(error) => error.to_string(),
        })),
    }
}

/// A coordinator whose leader's services are gone could still be elected, and would lead without doing anything: the
/// process ends, so that another one leads.
fn leading_ended(ended: Result<(), tokio::task::JoinError>) -> String {
    let reason = match ended {
        Ok(()) => "the leader's services ended unexpectedly".to_owned(),
        Err(error) => format!("the leader's services failed: {error}"),
    };
    tracing::error!(reason, "exiting, so that another coordinator becomes the leader");
    reason
}

/// Serves REST on while the process stops; never completes.
async fn serve_on(
    outcome: &Result<(), CoordinatorError>,
    api: &mut (impl Future<Output = std::io::Result<()>> + Unpin),
) {
    if !matches!(outcome, Err(CoordinatorError::Rest(_))) {
        let _ = api.await;
    }
    std::future::pending().await
}

/// The next leader is chosen before this one lets go of its workers.
async fn stop_in_order(handle: &RaftHandle, stop: CancellationToken, leading: JoinHandle<()>) {
    tracing::info!("coordinator is stopping");
    let stopping = async {
        handle.shutdown().await;
        stop.cancel();
        // A task that has ended was asked for its result already.
        if !leading.is_finished() {
            let _ = leading.await;
        }
    };
    if tokio::time::timeout(SHUTDOWN_DEADLINE, stopping).await.is_err() {
        tracing::warn!("timed out waiting for the coordinator to stop; exiting");
    }
}

async fn fatal(handle: &RaftHandle) -> CoordinatorError {
    loop {
        let fatal = handle.metrics().fatal;
        if let Some(error) = fatal.or_else(|| too_new(handle.state().feature_level).map(FatalError::Failed)) {
            let reason = error.to_string();
            tracing::error!(reason, "consensus has stopped; exiting");
            return match error {
                FatalError::Removed { .. } => CoordinatorError::Removed(reason),
                FatalError::Failed(_) => CoordinatorError::Fatal(reason),
            };
        }
        tokio::time::sleep(FATAL_POLL_INTERVAL).await;
    }
}

struct CoordinatorSettings {
    raft: RaftConfig,
    rpc: BindAddress,
    rest: BindAddress,
    is_rest_address_missing: bool,
    /// `None` for a coordinator that only serves ZooKeeper's clients.
    checkpoint_dir: Option<String>,
    heartbeat_interval: Duration,
    heartbeat_timeout: Duration,
    suspicion_timeout: Duration,
    blocklist: BlocklistSettings,
    backups: Option<BackupSettings>,
    /// A new cluster looks for a lost one in its snapshot storage.
    awaits_recovery: bool,
}

impl CoordinatorSettings {
    fn read(config: &Configuration, random: &SharedRandom) -> Result<Self, CoordinatorError> {
        let (id, addresses) = Addresses::read(config)?;
        let (heartbeat_interval, heartbeat_timeout) = validation::heartbeats(config)?;
        let data_dir = validation::data_dir(config)?;
        Ok(Self {
            raft: RaftConfig {
                id,
                cluster_name: validation::cluster_name(config)?,
                peers: addresses.peers,
                setup: match config.is_set(options::RAFT_VOTERS.info.key) {
                    true => MemberSetup::Commands,
                    false => MemberSetup::PeerList,
                },
                data_dir,
                profile: named(config, &options::RAFT_PROFILE)?,
                log_store: named(config, &options::RAFT_LOG_STORE)?,
                snapshot_after_logs: config.get(&options::RAFT_SNAPSHOT_LOGS)?,
                feature_level: holdfast_common::features::FEATURE_LEVEL,
                incarnation: Incarnation(random.next_u128()),
            },
            rpc: addresses.rpc,
            rest: addresses.rest,
            is_rest_address_missing: addresses.is_rest_address_missing,
            checkpoint_dir: match validation::is_zookeeper_only(config) {
                true => None,
                false => Some(config.get(&options::CHECKPOINT_DIR)?),
            },
            heartbeat_interval,
            heartbeat_timeout,
            suspicion_timeout: validation::suspicion_timeout(config)?,
            blocklist: BlocklistSettings::read(config)?,
            backups: BackupSettings::read(config)?,
            awaits_recovery: config.get(&options::AWAIT_RECOVERY)? && !validation::is_zookeeper_only(config),
        })
    }

    /// Otherwise a proxy or a port mapping may bring other machines to an RPC port on loopback.
    fn is_rpc_advertised_on_loopback(&self) -> bool {
        let own = self.raft.peers.get(&self.raft.id);
        own.and_then(|addr| host_of(&addr.rpc)).is_some_and(is_loopback)
    }
}

fn named<T: std::str::FromStr<Err: std::fmt::Display>>(
    config: &Configuration,
    option: &holdfast_common::config::ConfigOption<String>,
) -> Result<T, CoordinatorError> {
    let text = config.get(option)?;
    text.parse()
        .map_err(|error: T::Err| setting(option.info.key, &text, &error.to_string()))
}

/// A setting that is wrong in a way that its type does not show.
pub(crate) fn setting(key: &str, value: &str, reason: &str) -> CoordinatorError {
    CoordinatorError::Setting(format!(
        "invalid value '{value}' for configuration key '{key}': {reason}"
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    async fn ends_with(mut leading: JoinHandle<()>) -> String {
        let mut api = Box::pin(std::future::pending());
        let forever = std::future::pending::<()>();
        let never = std::future::pending::<CoordinatorError>();
        let outcome = until_the_end(forever, never, &mut leading, &mut api).await;
        match outcome.unwrap_err() {
            CoordinatorError::Fatal(reason) => reason,
            other => panic!("{other}"),
        }
    }

    #[tokio::test]
    async fn the_process_exits_when_the_leader_task_ends() {
        let reason = ends_with(tokio::spawn(async { panic!("boom") })).await;
        assert!(reason.contains("failed") && reason.contains("panic"), "{reason}");
        let reason = ends_with(tokio::spawn(async {})).await;
        assert!(reason.contains("ended unexpectedly"), "{reason}");
    }
}
