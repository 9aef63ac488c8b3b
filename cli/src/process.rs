//! `coordinator` and `worker`: configuration, log, runtime, signals, exit code. What the process does stands in its own
//! crate.

use crate::args::ProcessArgs;
use crate::config_file;
use crate::exit::{Exit, Failure};
use crate::random::SystemRandom;
use crate::yarn::{refuse_second_cluster, with_container};
use holdfast_common::clock::SystemClock;
use holdfast_common::config::kubernetes::{self, Pod};
use holdfast_common::config::{ConfigError, Configuration, options, yarn};
use holdfast_coordinator::CoordinatorError;
use holdfast_raft::StartError;
use holdfast_runtime::security::Security;
use holdfast_worker::WorkerError;
use holdfast_worker::inspect::ConnectorRegistry;
use std::io::IsTerminal;
use std::net::ToSocketAddrs;
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

/// Which process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A member of the replicated log.
    Coordinator,
    /// A worker.
    Worker,
}

/// Runs until SIGTERM or SIGINT.
///
/// # Errors
/// See [`crate::exit`].
pub fn run(role: Role, args: &ProcessArgs) -> Result<Exit, Failure> {
    let loaded = config_file::load(args.config.as_deref(), &args.define)?;
    let config = &match yarn::applies(&loaded.config) {
        true => with_container(role, &loaded.config)?,
        false => with_pod(role, &loaded.config)?,
    };
    init_log(config)?;
    if let Some(news) = loaded.news() {
        tracing::warn!("{news}");
    }
    raise_open_files();
    disable_huge_pages();
    Security::install(config, role == Role::Coordinator, Arc::new(SystemClock))?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name(match role {
            Role::Coordinator => "coordinator",
            Role::Worker => "worker",
        })
        .build()
        .map_err(|e| Failure::error(format!("cannot start the runtime: {e}")))?;
    let outcome = runtime.block_on(serve(role, config));
    // What is left of blocking work (an upload to a storage that does not answer) must not hold the exit up.
    runtime.shutdown_timeout(std::time::Duration::from_secs(2));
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

/// The allocator asks for transparent huge pages, and frees in smaller units. A process with little state so kept four times
/// the memory, enough to be killed in a container. A worker's memory guard allows them again for large state.
fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = nix::sys::prctl::set_thp_disable(true) {
        tracing::warn!(%error, "cannot disable transparent huge pages; set MIMALLOC_ALLOW_THP=0");
    }
}

/// The settings with what follows from the pod, if they say that there is one.
fn with_pod(role: Role, config: &Configuration) -> Result<Configuration, Failure> {
    if !kubernetes::applies(config) {
        return Ok(config.clone());
    }
    let pod = own_pod().map_err(|e| {
        Failure::error(format!(
            "cannot find this pod's address by its host name: {e}. Outside of Kubernetes set '{}'",
            options::RAFT_PEERS.info.key
        ))
    })?;
    let completed = match role {
        Role::Coordinator => kubernetes::for_coordinator(config, &pod),
        Role::Worker => kubernetes::for_worker(config, &pod),
    };
    completed.map_err(|e| Failure::usage(e.to_string()))
}

/// Kubernetes names the host after the pod and writes its addresses into `/etc/hosts`.
fn own_pod() -> std::io::Result<Pod> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")?
        .trim()
        .to_owned();
    let first = (name.as_str(), 0).to_socket_addrs()?.next();
    let address = first.ok_or(std::io::ErrorKind::NotFound)?.ip();
    Ok(Pod { name, address })
}

/// As many open files as the system lets this process have: the usual soft limit of 1,024 is for programs that call `select`,
/// and output files stay open until they are durable.
fn raise_open_files() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, most)| setrlimit(Resource::RLIMIT_NOFILE, most, most));
    if let Err(error) = raised {
        tracing::warn!(%error, "the limit of open files stays as it is");
    }
}

/// All connectors, with the `s3.*` keys of a configuration.
#[must_use]
pub fn connectors(config: &Configuration) -> Arc<dyn ConnectorRegistry> {
    let s3 = holdfast_storage::S3Settings::from_config(config).unwrap_or_default();
    holdfast_worker::inspect::with_savepoints(holdfast_connectors::registry_with(config), s3)
}

async fn serve(role: Role, config: &Configuration) -> Result<Exit, Failure> {
    let shutdown = stop_signal().map_err(|e| Failure::error(format!("cannot listen for signals: {e}")))?;
    refuse_second_cluster(config).await?;
    let own_address = || {
        own_pod()
            .ok()
            .map(|pod| pod.address)
            .filter(|ip| !ip.is_loopback())
    };
    crate::whereabouts::begin(config, role == Role::Coordinator, own_address);
    let registry = connectors(config);
    let clock = Arc::new(SystemClock);
    let random = Arc::new(SystemRandom);
    match role {
        Role::Coordinator => holdfast_coordinator::run(config, registry, clock, random, Box::pin(shutdown))
            .await
            .map_err(|e| Failure {
                exit: coordinator_exit(&e),
                message: e.to_string(),
            })?,
        Role::Worker => holdfast_worker::run(config, registry, clock, random, Box::pin(shutdown))
            .await
            .map_err(|e| Failure {
                exit: worker_exit(&e),
                message: e.to_string(),
            })?,
    }
    Ok(Exit::Ok)
}

/// The code for a coordinator that could not start or had to stop.
fn coordinator_exit(error: &CoordinatorError) -> Exit {
    match error {
        CoordinatorError::Config(_) | CoordinatorError::Setting(_) => Exit::Usage,
        CoordinatorError::Start(StartError::Config(_) | StartError::LogStore(_)) => Exit::Usage,
        CoordinatorError::Start(StartError::Identity(_)) | CoordinatorError::TakenOver(_) => Exit::Refused,
        CoordinatorError::Removed(_) => Exit::Removed,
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

/// Completes at the first SIGTERM, SIGINT or SIGHUP. Whoever was started with `nohup` goes on after the last.
///
/// # Errors
/// If the handlers cannot be installed.
pub fn stop_signal() -> std::io::Result<impl Future<Output = ()> + Send + 'static> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // To listen for it would end its being ignored.
    let mut hangup = match ignores_hangup() {
        true => None,
        false => Some(signal(SignalKind::hangup())?),
    };
    Ok(async move {
        let hung_up = async {
            match &mut hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        let name = tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
            _ = hung_up => "SIGHUP",
        };
        tracing::info!(signal = name, "stopping");
    })
}

/// Whether this process was started with SIGHUP ignored: the first bit of the mask that Linux shows.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 == 1)
}

/// The filter for a level in whatever case, Flink's included: libraries that speak of every heartbeat at `info` and `warn` are
/// held back. A filter is taken as it is. `None` for another word, which would be taken for the name of a module.
fn directives(level: &str) -> Option<String> {
    let libraries = ["h2", "hyper", "tonic", "object_store"];
    if level.contains(['=', ',', '[']) {
        return Some(level.to_owned());
    }
    let word = level.trim().to_ascii_lowercase();
    Some(match word.as_str() {
        "info" | "warn" => libraries.iter().fold(
            format!("{word},{}", holdfast_raft::LOG_FILTER),
            |text, library| format!("{text},{library}=warn"),
        ),
        "off" | "error" | "debug" | "trace" => word,
        "fatal" => "error".to_owned(),
        "all" => "trace".to_owned(),
        _ => return None,
    })
}

/// What the log takes, by the configured level.
///
/// # Errors
/// If it is none.
pub fn log_filter(config: &Configuration) -> Result<EnvFilter, ConfigError> {
    let level = config.get(&options::LOG_LEVEL)?;
    let refuse = |reason: String| ConfigError::Invalid {
        key: options::LOG_LEVEL.info.key,
        value: level.clone(),
        reason,
    };
    let words = "it is none of error, warn, info, debug and trace, nor a filter like info,holdfast=debug";
    let filter = directives(&level).ok_or_else(|| refuse(words.to_owned()))?;
    EnvFilter::try_new(filter).map_err(|error| refuse(error.to_string()))
}

/// Logs to standard error at the configured level.
///
/// # Errors
/// If the level is none.
pub fn init_log(config: &Configuration) -> Result<(), Failure> {
    let filter = log_filter(config).map_err(|e| Failure::usage(e.to_string()))?;
    let ansi = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty());
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| holdfast_runtime::log_tail::TailWriter(std::io::stderr()))
        .with_ansi(ansi)
        // On a full disk the complaint about a line that cannot be written would end the process.
        .log_internal_errors(false)
        .try_init()
        .map_err(|e| Failure::error(format!("cannot start the log: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_plain_level_is_extended() {
        let written = |level| directives(level).unwrap_or_default();
        assert!(written("INFO").starts_with("info,openraft=warn,"));
        assert!(written("warn").ends_with(",object_store=warn"));
        assert_eq!(written("DEBUG"), "debug");
        assert_eq!(written("info,openraft=info"), "info,openraft=info");
        assert!(EnvFilter::try_new(written("info")).is_ok());
        assert_eq!(directives("WARNING"), None);
    }
}
