//! `coordinator`, `worker` and the gateway: configuration, log, runtime, signals and exit code. The servers themselves are in
//! their own crates.

mod address_discovery;
mod key_rotation;
pub(crate) mod open_ports;
pub(crate) mod own_address;
mod restarter;
mod yarn;

use crate::args::{CoordinatorArgs, DrillFlags, WorkerArgs};
use crate::error::CliError;
use crate::setup::logging::init_log;
use crate::setup::signals::stop_signal;
use crate::setup::{config, server_connectors};
use holdfast_agent::WorkerError;
use holdfast_common::clock::SystemClock;
use holdfast_common::config::kubernetes::{self, Pod};
use holdfast_common::config::load::Loaded;
use holdfast_common::config::{Configuration, options};
use holdfast_coordinator::CoordinatorError;
use holdfast_local::exit::Exit;
use holdfast_local::random::SystemRandom;
use holdfast_raft::StartError;
use holdfast_runtime::security::{Endpoint, Security, cluster_files};
use holdfast_zookeeper::ZooKeeperError;
use key_rotation::KeyRotation;
use std::net::ToSocketAddrs;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use yarn::{reject_second_cluster, with_container};

/// Between two attempts to load certificates that are not valid yet.
const SECURITY_RETRY: Duration = Duration::from_secs(1);
/// How long an idle thread for blocking work stays. tokio wakes them in turns, so with its 10 s a steady load keeps every thread
/// that a burst has ever started, and the allocator's pages of each thread fill up for hours.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerRole {
    /// A member of the replicated log.
    Coordinator,
    Worker,
    /// A server of ZooKeeper's clients with a copy of the tree. It finds the coordinators as a worker does.
    Gateway,
}

/// `coordinator`.
///
/// # Errors
/// See [`crate::exit`].
pub fn coordinator(args: &CoordinatorArgs) -> Result<Exit, CliError> {
    let (loaded, mut warnings) = config::load_coordinator(args)?;
    if let Some(file) = &args.drill_sync_delay_file {
        warnings.push(format!(
            "this coordinator belongs to a drill, and {} can delay its syncs",
            file.display()
        ));
        holdfast_raft::delay_syncs_by(file.clone());
    }
    cluster_files::protect_config_file(args.process.config.as_deref());
    let keys = KeyRotation::of(&args.process)?;
    run(ServerRole::Coordinator, &loaded, &warnings, keys, &args.drill)
}

/// `worker`.
///
/// # Errors
/// See [`crate::exit`].
pub fn worker(args: &WorkerArgs) -> Result<Exit, CliError> {
    let loaded = config::load(args.process.config.as_deref(), &args.process.define)?;
    cluster_files::protect_config_file(args.process.config.as_deref());
    let keys = KeyRotation::of(&args.process)?;
    run(ServerRole::Worker, &loaded, &[], keys, &args.drill)
}

/// Logs the warnings about the settings, and runs until SIGTERM or SIGINT.
///
/// # Errors
/// See [`crate::exit`].
pub(crate) fn run(
    role: ServerRole,
    loaded: &Loaded,
    warnings: &[String],
    keys: Option<KeyRotation>,
    drill: &DrillFlags,
) -> Result<Exit, CliError> {
    let config = &match holdfast_common::config::yarn::applies(&loaded.config) {
        true => with_container(role, &loaded.config)?,
        false => with_pod(role, &loaded.config)?,
    };
    let config = &own_address::completed(role, config)?;
    holdfast_runtime::kerberos::install(config).map_err(CliError::invalid)?;
    init_log(config)?;
    tracing::info!("starting {}", crate::commands::version::line().trim_end());
    for warning in loaded.news().iter().chain(warnings) {
        tracing::warn!("{warning}");
    }
    restarter::allow_drills(config).map_err(CliError::invalid)?;
    raise_open_files();
    disable_huge_pages();
    if matches!(role, ServerRole::Worker) {
        holdfast_runtime::allocator::start_shared_heaps();
        holdfast_storage::CachedFile::reserve_descriptors();
    }
    let for_clients: &[Endpoint] = match role {
        ServerRole::Coordinator => &[Endpoint::Rest, Endpoint::ZooKeeper],
        ServerRole::Worker => &[],
        ServerRole::Gateway => &[Endpoint::ZooKeeper],
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_keep_alive(BLOCKING_THREAD_KEEP_ALIVE)
        .thread_name(match role {
            ServerRole::Coordinator => "coordinator",
            ServerRole::Worker => "worker",
            ServerRole::Gateway => "gateway",
        })
        .build()
        .map_err(|e| CliError::failed(e).context("failed to start the runtime"))?;
    if let Some(keys) = keys {
        runtime.spawn(keys.watch());
    }
    if let Some(parent) = drill.drill_parent {
        runtime.spawn(restarter::exit_with_parent(parent));
    }
    let mut shutdown = Box::pin(runtime.block_on(async { stop_signal() })?);
    let outcome = match install_security(config, for_clients, &runtime, &mut shutdown)? {
        ControlFlow::Continue(()) => runtime.block_on(serve(role, config, drill, shutdown)),
        ControlFlow::Break(()) => Ok(Exit::Ok),
    };
    // What is left of blocking work (an upload to a storage that does not answer) must not hold the exit up.
    runtime.shutdown_timeout(Duration::from_secs(2));
    Ok(match outcome {
        Ok(exit) => {
            tracing::info!("stopped");
            exit
        }
        // Said here, in the log with its time; the caller needs the code alone.
        Err(failure) => {
            tracing::error!(code = failure.exit.code(), "{}", failure.message);
            failure.exit
        }
    })
}

/// Loads certificates and tokens, and waits while a renewal can repair their files. An exit would make a supervisor give the
/// process up. Breaks if `shutdown` completes first.
fn install_security(
    config: &Configuration,
    for_clients: &[Endpoint],
    runtime: &tokio::runtime::Runtime,
    shutdown: &mut (impl Future<Output = ()> + Unpin),
) -> Result<ControlFlow<()>, CliError> {
    let mut logged = String::new();
    loop {
        let reason = match Security::install(config, for_clients, Arc::new(SystemClock)) {
            Ok(()) => return Ok(ControlFlow::Continue(())),
            Err(error) if error.awaits_renewal() => error.to_string(),
            Err(error) => return Err(error.into()),
        };
        if reason != logged {
            tracing::error!("{reason}; waiting for a valid file");
            logged = reason;
        }
        let pause = async { tokio::time::timeout(SECURITY_RETRY, &mut *shutdown).await };
        if runtime.block_on(pause).is_ok() {
            return Ok(ControlFlow::Break(()));
        }
    }
}

/// The allocator asks for transparent huge pages, and frees in smaller units. A process with little state so kept four times
/// the memory, enough to be killed in a container. A worker's memory guard allows them again for large state.
fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = nix::sys::prctl::set_thp_disable(true) {
        tracing::warn!(%error, "failed to disable transparent huge pages; set MIMALLOC_ALLOW_THP=0");
    }
}

/// The settings with what follows from the pod, if they say that there is one.
fn with_pod(role: ServerRole, config: &Configuration) -> Result<Configuration, CliError> {
    if !kubernetes::applies(config) {
        return Ok(config.clone());
    }
    let pod = own_pod().map_err(|e| {
        CliError::error(format!(
            "failed to find this pod's address by its host name: {e}. Outside of Kubernetes set '{}'",
            options::RAFT_PEERS.info.key
        ))
    })?;
    let completed = match role {
        ServerRole::Coordinator => kubernetes::for_coordinator(config, &pod),
        ServerRole::Worker | ServerRole::Gateway => kubernetes::for_worker(config, &pod),
    };
    completed.map_err(CliError::invalid)
}

/// Kubernetes names the host after the pod and writes its addresses into `/etc/hosts`.
fn own_pod() -> std::io::Result<Pod> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")?
        .trim()
        .to_owned();
    let first = (name.as_str(), 0).to_socket_addrs()?.next();
    let address = first.ok_or(std::io::ErrorKind::NotFound)?.ip();
    Ok(Pod {
        name,
        address,
        node: std::env::var(kubernetes::NODE_VARIABLE).unwrap_or_default(),
        zone: std::env::var(kubernetes::ZONE_VARIABLE).unwrap_or_default(),
    })
}

/// As many open files as the system lets this process have: the usual soft limit of 1,024 is for programs that call `select`,
/// and output files stay open until they are durable.
fn raise_open_files() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, most)| setrlimit(Resource::RLIMIT_NOFILE, most, most));
    if let Err(error) = raised {
        tracing::warn!(%error, "failed to raise the limit of open files");
    }
}

async fn serve(
    role: ServerRole,
    config: &Configuration,
    drill: &DrillFlags,
    mut shutdown: impl Future<Output = ()> + Send + Unpin + 'static,
) -> Result<Exit, CliError> {
    reject_second_cluster(config).await?;
    let own_address = || {
        own_pod()
            .ok()
            .map(|pod| pod.address)
            .filter(|ip| !ip.is_loopback())
    };
    address_discovery::begin(config, role == ServerRole::Coordinator, own_address);
    tokio::select! {
        admitted = open_ports::admit(role, config) => admitted?,
        () = &mut shutdown => return Ok(Exit::Ok),
    }
    if role == ServerRole::Coordinator && config.is_set(options::RAFT_VOTERS.info.key) {
        tokio::spawn(crate::machine::apply_as_voter(config.clone()));
    }
    let registry = server_connectors(config, drill)?;
    let clock = Arc::new(SystemClock);
    let random = Arc::new(SystemRandom);
    match role {
        ServerRole::Coordinator => holdfast_coordinator::run(
            config,
            registry,
            clock,
            random,
            holdfast_api::serve,
            Box::pin(shutdown),
        )
        .await
        .map_err(|e| CliError::caused_by(coordinator_exit(&e), e))?,
        ServerRole::Worker => holdfast_agent::run(config, registry, clock, random, Box::pin(shutdown))
            .await
            .map_err(|e| CliError::caused_by(worker_exit(&e), e))?,
        ServerRole::Gateway => holdfast_zookeeper::run_gateway(config, random, Box::pin(shutdown))
            .await
            .map_err(|e| CliError::caused_by(zookeeper_exit(&e), e))?,
    }
    Ok(Exit::Ok)
}

/// The code for a coordinator that could not start or had to stop.
fn coordinator_exit(error: &CoordinatorError) -> Exit {
    match error {
        CoordinatorError::Config(_) | CoordinatorError::Setting(_) => Exit::Usage,
        CoordinatorError::Start(StartError::Config(_) | StartError::LogStore(_)) => Exit::Usage,
        CoordinatorError::Start(StartError::Identity(_))
        | CoordinatorError::TakenOver(_)
        | CoordinatorError::StaleLog(_) => Exit::Refused,
        CoordinatorError::Removed(_) => Exit::Removed,
        CoordinatorError::ZooKeeper(error) => zookeeper_exit(error),
        _ => Exit::Error,
    }
}

/// The code for a gateway, or a coordinator's ZooKeeper server, that could not start or had to stop.
fn zookeeper_exit(error: &ZooKeeperError) -> Exit {
    match error {
        ZooKeeperError::Config(_)
        | ZooKeeperError::Jaas { .. }
        | ZooKeeperError::Kerberos(_)
        | ZooKeeperError::SaslWithoutUsers
        | ZooKeeperError::NoCertificate => Exit::Usage,
        ZooKeeperError::Refused(_) => Exit::Refused,
        // A port may become free.
        _ => Exit::Error,
    }
}

/// The code for a worker that could not start or had to stop.
fn worker_exit(error: &WorkerError) -> Exit {
    match error.exit_code() {
        2 => Exit::Usage,
        3 => Exit::Refused,
        _ => Exit::Error,
    }
}
