//! The worker process: reads its settings, starts the engine, runs the agent, and shuts down in order.

use super::actor::Agent;
use super::clock::WorkerClock;
use super::health;
use super::results::WorkerConnectors;
use super::source_pause::SourcePauses;
use crate::services::WorkerServices;
use crate::snapshots::local::LocalCopies;
use crate::suspicions::Suspicions;
use futures::future::LocalBoxFuture;
use holdfast_common::Incarnation;
use holdfast_common::clock::{SharedClock, SharedRandom};
use holdfast_common::config::address::{bare, is_loopback};
use holdfast_common::config::peers::host_of;
use holdfast_common::config::{ConfigError, Configuration, options, validation};
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_plan_cache::PlanCache;
use holdfast_proto::control::Register;
use holdfast_runner::{RunnerConfig, RunnerHost, missing_runtimes};
use holdfast_runtime::locked_directory::LockedDirectory;
use holdfast_storage::{SnapshotStore, StorageError};
use holdfast_worker::engine::{EngineConfig, EngineError, TaskEngine};
use holdfast_worker::memory::ResidentMemory;
use holdfast_worker::state::HAS_ROCKSDB;
use holdfast_worker::state::spill::scratch;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Why a worker does not run.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// A setting is missing or wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A host name cannot be resolved. A worker that starts before the machine's resolver must be restarted.
    #[error("{key}: cannot resolve host '{host}': {reason}")]
    Unresolved {
        key: &'static str,
        host: String,
        reason: String,
    },
    /// The cluster does not want this worker: it belongs to another one, is of another version, or its name is taken.
    #[error("the leader rejected this worker: {0}")]
    Refused(String),
    /// Snapshot storage cannot be opened.
    #[error("cannot open snapshot storage (execution.checkpointing.dir): {0}")]
    Storage(#[source] StorageError),
    /// A directory cannot be made.
    #[error("cannot create the directory for temporary files {} (io.tmp.dirs): {reason}", path.display())]
    TmpDir { path: PathBuf, reason: String },
    /// The port for probes cannot be bound.
    #[error("cannot listen at {0} (taskmanager.health.port): {1}")]
    Health(SocketAddr, #[source] std::io::Error),
    /// The engine does not start.
    #[error(transparent)]
    Start(#[from] EngineError),
    #[error("the engine has stopped: {0}")]
    Engine(String),
}

impl WorkerError {
    /// The process's exit code: 3 if the cluster refuses the worker, so that its supervisor does not restart it unchanged; 2
    /// if its settings are wrong; 1 otherwise.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Refused(_) => 3,
            Self::Config(_) | Self::Storage(StorageError::Invalid(_)) => 2,
            Self::Unresolved { .. } | Self::Storage(_) | Self::TmpDir { .. } => 1,
            Self::Health(..) | Self::Start(_) | Self::Engine(_) => 1,
        }
    }
}

/// Runs a worker until `shutdown` has completed and its jobs have moved.
///
/// # Errors
/// Why it does not start, is refused, or had to stop.
// Boxed here, so that it is compiled in this crate, once, and not in every binary that calls it.
pub fn run<'a>(
    config: &'a Configuration,
    registry: Arc<dyn ConnectorRegistry>,
    clock: SharedClock,
    random: SharedRandom,
    shutdown: LocalBoxFuture<'a, ()>,
) -> LocalBoxFuture<'a, Result<(), WorkerError>> {
    Box::pin(run_until(config, registry, clock, random, shutdown))
}

async fn run_until(
    config: &Configuration,
    registry: Arc<dyn ConnectorRegistry>,
    clock: SharedClock,
    random: SharedRandom,
    shutdown: impl Future<Output = ()>,
) -> Result<(), WorkerError> {
    let resource_id = config
        .get_optional(&options::TM_RESOURCE_ID)?
        .unwrap_or_else(|| format!("worker-{:08x}", random.next_u64() >> 32));
    let peers = validation::peers(config)?;
    let known = peers.into_iter().chain(crate::members_file::read(config));
    let coordinators: Vec<(u64, String)> = known.map(|(id, address)| (id.0, address)).collect();
    let addresses = DataAddresses::read(config)?;
    let is_far = |(_, addr): &(u64, String)| host_of(addr).is_some_and(|host| !is_loopback(host));
    if is_loopback(&addresses.host) && coordinators.iter().any(is_far) {
        tracing::warn!(
            host = addresses.host,
            "workers on other machines cannot reach this one: set '{}' to its address",
            options::TM_HOST.info.key
        );
    }
    let slots = config.get(&options::TM_SLOTS)?;
    let tmp_root = config.get_optional(&options::TM_TMP_DIR)?;
    let tmp_root = tmp_root.map_or_else(std::env::temp_dir, PathBuf::from);
    let own_tmp_dir = own_tmp_dir(&tmp_root)?;
    let tmp_dir = own_tmp_dir.as_ref().map_or(tmp_root, |own| own.path().to_owned());
    if HAS_ROCKSDB {
        scratch::sweep(&scratch::root(config)?);
    }
    let url = config.get(&options::CHECKPOINT_DIR)?;
    let store = SnapshotStore::open(&url, config)
        .map_err(WorkerError::Storage)?
        .requiring_marker();
    let incarnation = Incarnation(random.next_u128());
    let engine_config = EngineConfig {
        slots,
        bind: addresses.bind,
        data_port: addresses.bind_port,
        advertise_host: addresses.host,
        advertise_port: addresses.port,
        tmp_dir,
        incarnation,
    };
    let runtime = tokio::runtime::Handle::current();
    let leader = tokio::sync::watch::Sender::new(None);
    // The set ends its task when this function returns.
    let mut probes = tokio::task::JoinSet::new();
    if let Some(port) = config.get_optional(&options::TM_HEALTH_PORT)? {
        let address = SocketAddr::new(addresses.bind, port);
        let listener = tokio::net::TcpListener::bind(address)
            .await
            .map_err(|error| WorkerError::Health(address, error))?;
        probes.spawn(health::serve(listener.into(), leader.subscribe()));
    }
    let source_pauses = SourcePauses::default();
    let registry: Arc<dyn ConnectorRegistry> = Arc::new(WorkerConnectors {
        source_pauses: source_pauses.clone(),
        connectors: registry,
        leader: leader.subscribe(),
        runtime: runtime.clone(),
    });
    let clock = Arc::new(WorkerClock::new(clock));
    let (engine, events) = TaskEngine::start(
        engine_config,
        Arc::clone(&registry),
        clock.clone(),
        random.clone(),
        runtime,
    )
    .await?;
    let memory_limit = config.get_optional(&options::TM_MEMORY_LIMIT)?;
    let runner_config = RunnerConfig::from_configuration(config)?;
    for error in missing_runtimes(&runner_config) {
        tracing::warn!(%error, "this worker allows user code, but cannot run all user-defined functions");
    }
    let runners = RunnerHost::new(runner_config);
    let memory = ResidentMemory::new(memory_limit.map(|size| size.0)).with_runners(runners.memory_bytes());
    engine.guard_memory(Box::new(memory), resource_id.clone())?;
    tracing::info!(
        worker = resource_id,
        data = engine.data_addr(),
        slots,
        version = VERSION,
        "worker is up"
    );
    let identity = Register {
        cluster_name: config.get(&options::CLUSTER_NAME)?,
        resource_id,
        incarnation: incarnation.to_bytes().to_vec().into(),
        data_addr: engine.data_addr(),
        slots,
        node: config.get_optional(&options::TM_NODE)?.unwrap_or_default(),
        zone: config.get_optional(&options::TM_ZONE)?.unwrap_or_default(),
        version: VERSION.to_owned(),
        pid: std::process::id(),
        feature_level: holdfast_common::features::FEATURE_LEVEL,
        user_code: runners.is_enabled(),
        ..Register::default()
    };
    let stop_timeout = config.get(&options::TM_STOP_TIMEOUT)?;
    let services = WorkerServices {
        coordinators,
        identity,
        incarnation,
        settings: config.clone(),
        engine,
        store,
        planner: PlanCache::new(Arc::clone(&registry)),
        registry,
        clock,
        random,
        source_pauses,
        copies: Arc::new(LocalCopies::open(config)?),
        runners: runners.clone(),
        suspicions: Suspicions::start(),
        directories: Default::default(),
        job_faults: Default::default(),
        leader,
    };
    let outcome = Agent::new(Arc::new(services))
        .run(events, shutdown, stop_timeout)
        .await;
    runners.shut_down().await;
    outcome
}

/// Removes the temporary files of dead workers below `root`, and creates a directory that ends with this worker. `None` if
/// `root` is full or read-only: most jobs write no temporary file, so the worker starts nevertheless.
fn own_tmp_dir(root: &Path) -> Result<Option<LockedDirectory>, WorkerError> {
    const PREFIX: &str = "holdfast-tmp-";
    std::fs::create_dir_all(root).map_err(|error| WorkerError::TmpDir {
        path: root.to_owned(),
        reason: error.to_string(),
    })?;
    scratch::sweep_prefix(root, PREFIX);
    let created = LockedDirectory::create(root, PREFIX).inspect_err(|error| {
        tracing::warn!(path = %root.display(), %error, "cannot write to the directory for temporary files (io.tmp.dirs)");
    });
    Ok(created.ok())
}

/// Where the data port is bound, and where peers reach it.
#[derive(Debug)]
struct DataAddresses {
    bind: IpAddr,
    bind_port: u16,
    host: String,
    /// 0: the one that is bound.
    port: u16,
}

impl DataAddresses {
    fn read(config: &Configuration) -> Result<Self, WorkerError> {
        let host = config.get(&options::TM_HOST)?;
        let (host_key, bind_key) = (options::TM_HOST.info.key, options::TM_BIND_HOST.info.key);
        let bind = match config.get_optional(&options::TM_BIND_HOST)? {
            Some(other) => resolve(bind_key, &other)?,
            None => resolve(host_key, &host)?,
        };
        if !config.is_set(bind_key) {
            holdfast_runtime::warn_if_loopback(&host, bind, bind_key);
        }
        let port = config.get(&options::TM_DATA_PORT)?;
        let bind_port = config.get_optional(&options::TM_DATA_BIND_PORT)?;
        Ok(Self {
            bind,
            bind_port: bind_port.unwrap_or(port),
            host,
            port,
        })
    }
}

fn resolve(key: &'static str, host: &str) -> Result<IpAddr, WorkerError> {
    let address = holdfast_runtime::address_to_bind((bare(host), 0));
    address
        .map(|at| at.ip())
        .map_err(|error| WorkerError::Unresolved {
            key,
            host: host.to_owned(),
            reason: error.to_string(),
        })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn temporary_files_end_with_their_worker_or_at_the_next_start() {
        let root = tempfile::tempdir().unwrap();
        let running = own_tmp_dir(root.path()).unwrap().unwrap();
        let of_killed = root.path().join("holdfast-tmp-1-0");
        std::fs::create_dir(&of_killed).unwrap();
        for dir in [running.path(), of_killed.as_path()] {
            std::fs::write(dir.join(".part-0"), "pending upload").unwrap();
        }
        let next = own_tmp_dir(root.path()).unwrap();
        assert!(running.path().join(".part-0").exists() && !of_killed.join(".part-0").exists());
        drop((running, next));
        assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 0);
    }

    fn addresses(pairs: &[(&str, &str)]) -> Result<DataAddresses, WorkerError> {
        DataAddresses::read(&Configuration::from_pairs(pairs.iter().copied()).unwrap())
    }

    #[test]
    fn the_configured_address_is_advertised_whatever_is_bound() {
        let same = addresses(&[("taskmanager.data.port", "6000")]).unwrap();
        assert_eq!(
            (same.bind.to_string().as_str(), same.bind_port),
            ("127.0.0.1", 6000)
        );
        assert_eq!((same.host.as_str(), same.port), ("127.0.0.1", 6000));
        // The name need not be known here: others resolve it.
        let other = addresses(&[
            ("taskmanager.host", "worker-1.invalid"),
            ("taskmanager.bind-host", "0.0.0.0"),
            ("taskmanager.data.bind-port", "7000"),
        ])
        .unwrap();
        assert_eq!(
            (other.bind.to_string().as_str(), other.bind_port),
            ("0.0.0.0", 7000)
        );
        assert_eq!((other.host.as_str(), other.port), ("worker-1.invalid", 0));
    }

    #[test]
    fn a_wildcard_address_is_not_advertised() {
        let wildcard = addresses(&[("taskmanager.host", "0.0.0.0")]).unwrap();
        assert!(wildcard.bind.is_unspecified());
        assert_eq!(wildcard.host, "127.0.0.1");
    }
}
