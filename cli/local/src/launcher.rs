//! Starts the processes of a local cluster. [`start`] serves `holdfast up`; [`prepare`] serves callers that want a cluster
//! of their own, and may change each process's settings before it starts.

use crate::files::ClusterLayout;
use crate::layout::{self, LayoutOptions, ProcessSpec};
use crate::links::{self, ClientIdentifier, LinkEnd, RelayNetwork, RelayServer};
use crate::lock::DirectoryLock;
use crate::ports::{PortLocks, RPC_FIRST};
use crate::supervisor::SupervisorHandle;
use crate::{Console, IoContext, Result, health, pids};
use holdfast_common::config::{Configuration, options};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use tokio::sync::watch;

/// A cluster that is laid out and holds its ports, but does not run yet.
pub struct PreparedCluster {
    /// Its directory, absolute.
    pub dir: PathBuf,
    /// Its processes; their settings may be changed.
    pub specs: Vec<ProcessSpec>,
    logs_kept: u32,
    dir_lock: DirectoryLock,
    port_locks: PortLocks,
}

/// A running cluster. If it is dropped without [`Self::stop`], its processes keep running.
pub struct LocalCluster {
    supervisor: SupervisorHandle,
    _dir_lock: DirectoryLock,
    _port_locks: PortLocks,
}

/// How the supervisor runs a cluster.
#[derive(Debug, Clone, Copy)]
pub struct StartOptions {
    /// Whether processes that exit are restarted.
    pub restart: bool,
    /// Whether connections to coordinators go through relays that other processes can cut.
    pub relays: bool,
}

/// Creates a cluster's directory if it is missing, and returns its canonical path.
///
/// # Errors
/// If it cannot be created.
pub fn create_dir(dir: &Path) -> Result<PathBuf> {
    std::fs::create_dir_all(dir).io_context(|| format!("failed to create {}", dir.display()))?;
    std::fs::canonicalize(dir).io_context(|| format!("failed to access {}", dir.display()))
}

/// The command of a directory's background supervisor, and the log file that receives its output.
///
/// # Errors
/// If the log file cannot be opened.
pub fn supervisor_command(dir: &Path) -> Result<(tokio::process::Command, PathBuf)> {
    let log_dir = dir.join("log");
    std::fs::create_dir_all(&log_dir).io_context(|| format!("failed to create {}", log_dir.display()))?;
    let log_path = log_dir.join("supervisor.log");
    let log = std::fs::File::options()
        .create(true)
        .append(true)
        .open(&log_path)
        .io_context(|| format!("failed to open {}", log_path.display()))?;
    let second = log
        .try_clone()
        .io_context(|| "failed to duplicate the log file's descriptor")?;
    let binary = std::env::current_exe().io_context(|| "failed to find the path of this executable")?;
    let mut command = tokio::process::Command::new(binary);
    command.arg("supervise").arg("--dir").arg(dir);
    command.stdin(Stdio::null()).stdout(log).stderr(second);
    Ok((command, log_path))
}

/// Starts the processes of a layout, without waiting for them. The caller holds the directory's lock and the ports.
///
/// # Errors
/// If a file cannot be written, or a process cannot be spawned.
pub async fn start(
    dir: &Path,
    layout: &ClusterLayout,
    base: &Configuration,
    start: StartOptions,
) -> Result<(SupervisorHandle, Option<RelayServer>)> {
    let mut specs = layout::process_specs(dir, layout, base)?;
    let relays = match start.relays {
        true => Some(links::serve(dir, links::through_relays(&mut specs).await?)?),
        false => None,
    };
    layout::write(dir, &specs)?;
    let logs_kept = base.get(&options::LOG_MAX)?;
    Ok((
        SupervisorHandle::start(dir, specs, start.restart, logs_kept).await?,
        relays,
    ))
}

/// Locks `dir` and lays a cluster out in it, with `base` as the settings of all its processes.
///
/// # Errors
/// If the directory or the ports are in use, or a setting is invalid.
pub fn prepare(dir: &Path, wanted: &LayoutOptions, base: &Configuration) -> Result<PreparedCluster> {
    let dir = create_dir(dir)?;
    let dir_lock = DirectoryLock::acquire(&dir)?;
    let mut port_locks = PortLocks::default();
    let layout = layout::resolve(&dir, wanted, base, &mut port_locks)?;
    let specs = layout::process_specs(&dir, &layout, base)?;
    let logs_kept = base.get(&options::LOG_MAX)?;
    Ok(PreparedCluster {
        dir,
        specs,
        logs_kept,
        dir_lock,
        port_locks,
    })
}

impl PreparedCluster {
    /// Puts a relay of `net` before each worker's data port.
    ///
    /// # Errors
    /// If there are no free ports.
    pub async fn relay_data_ports(&mut self, net: &mut RelayNetwork) -> Result<()> {
        let workers: Vec<&mut ProcessSpec> = self
            .specs
            .iter_mut()
            .filter(|spec| spec.entry.role == "worker")
            .collect();
        let ports = self.port_locks.pick(RPC_FIRST, workers.len())?;
        let ends: BTreeMap<PathBuf, LinkEnd> = workers
            .iter()
            .map(|worker| (worker.config_file.clone(), links::link_end(&worker.entry)))
            .collect();
        let identify: ClientIdentifier =
            Arc::new(move |client, server| ends.get(&pids::config_of_client(client, server)?).cloned());
        for (worker, port) in workers.into_iter().zip(ports) {
            let end = links::link_end(&worker.entry);
            let relay = net
                .shared_link(
                    links::WORKERS,
                    Arc::clone(&identify),
                    &end,
                    format!("127.0.0.1:{port}"),
                )
                .await?;
            let relay_port = relay.rsplit(':').next().unwrap_or_default();
            worker.config.set(options::TM_DATA_PORT.info.key, relay_port)?;
            worker
                .config
                .set(options::TM_DATA_BIND_PORT.info.key, &port.to_string())?;
        }
        Ok(())
    }

    /// Starts every process under a supervisor, and waits until the cluster is healthy. `None` if `stopping` becomes true
    /// first.
    ///
    /// # Errors
    /// If the cluster does not become healthy; it is stopped then.
    pub async fn start(
        self,
        stopping: &mut watch::Receiver<bool>,
        console: Console,
    ) -> Result<Option<LocalCluster>> {
        layout::write(&self.dir, &self.specs)?;
        let supervisor = SupervisorHandle::start(&self.dir, self.specs, true, self.logs_kept).await?;
        let mut given_up = supervisor.given_up();
        let healthy = tokio::select! {
            healthy = health::wait(&self.dir, &mut given_up, console) => healthy.map(Some),
            _ = stopping.wait_for(|stop| *stop) => Ok(None),
        };
        if let Ok(Some(_)) = healthy {
            return Ok(Some(LocalCluster {
                supervisor,
                _dir_lock: self.dir_lock,
                _port_locks: self.port_locks,
            }));
        }
        supervisor.stop().await;
        healthy.map(|_| None)
    }
}

impl LocalCluster {
    /// Stops every process, and waits.
    pub async fn stop(self) {
        self.supervisor.stop().await;
    }
}
