//! Holdfast as Flink's ensemble: a gateway before the coordinators, and the faults of one coordinator.

use super::FIRST_PORT;
use crate::binary;
use crate::cluster::Cluster;
use crate::daemon::Daemon;
use crate::process::Process;
use crate::wait::{self, SOON};
use crate::zookeeper::client::ZooKeeperClient;
use anyhow::{Context, Result, ensure};
use holdfast_local::links::{ClusterLinks, LinkCut, RelayClient};
use holdfast_local::ports::PortLocks;
use nix::sys::signal::Signal;
use std::net::SocketAddr;
use std::process::Command;

/// What happens to one coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoordinatorFault {
    /// SIGKILL, in a cluster that restarts nothing by itself.
    Kill,
    /// SIGSTOP.
    Freeze,
    /// Its relayed links are cut. Its own clients still reach it, and so does a gateway, which learns its own address.
    CutOff,
}

/// Runs `meanwhile` while a coordinator has a fault. Then heals it, and waits until the coordinator has rejoined.
///
/// # Errors
/// If `meanwhile` fails, or the coordinator does not rejoin.
pub fn during_fault(
    cluster: &mut Cluster,
    coordinator: &Process,
    fault: CoordinatorFault,
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let context = || format!("{fault:?} of {}", coordinator.name());
    match fault {
        CoordinatorFault::Kill => {
            let command_line = cluster.command_line(coordinator)?;
            cluster.kill_9(coordinator)?;
            meanwhile().with_context(context)?;
            cluster.start_by_hand(&command_line)?;
        }
        CoordinatorFault::Freeze => {
            cluster.signal(coordinator, Signal::SIGSTOP)?;
            meanwhile().with_context(context)?;
            cluster.signal(coordinator, Signal::SIGCONT)?;
        }
        CoordinatorFault::CutOff => {
            let links = links(cluster)?.context("the cluster has no relays")?;
            let cut = LinkCut {
                end: format!("c{}", coordinator.id()),
                other: None,
            };
            println!("    cut off -> {}", coordinator.name());
            links.cut(&cut)?;
            meanwhile().with_context(context)?;
            links.heal(&cut)?;
        }
    }
    cluster.wait_coordinators_agree()
}

fn links(cluster: &Cluster) -> Result<Option<ClusterLinks>> {
    Ok(RelayClient::of_directory(&cluster.dir())?.map(ClusterLinks::Remote))
}

/// The established TCP connections to a loopback address, as the kernel lists them.
///
/// # Errors
/// If the list cannot be read.
pub fn connections_to(address: &str) -> Result<usize> {
    const ESTABLISHED: &str = "01";
    let port = format!(":{:04X}", address.parse::<SocketAddr>()?.port());
    // Java reaches IPv4 addresses through IPv6 sockets, where the machine has them.
    let table = std::fs::read_to_string("/proc/net/tcp")?
        + &std::fs::read_to_string("/proc/net/tcp6").unwrap_or_default();
    let matches = |line: &&str| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        matches!(columns[..], [_, _, remote, ESTABLISHED, ..] if remote.ends_with(&port))
    };
    Ok(table.lines().filter(matches).count())
}

/// A running `holdfast zookeeper gateway`. Dropping it kills it.
#[derive(Debug)]
pub struct GatewayProcess {
    /// Where its clients connect.
    pub address: String,
    process: Daemon,
    _ports: PortLocks,
}

impl GatewayProcess {
    /// Starts a gateway before a cluster's coordinators. It reaches them through the cluster's relays, if there are any.
    ///
    /// # Errors
    /// If it grants no session.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let relayed = links(cluster)?.map(|links| links.for_clients()).transpose()?;
        let mut peers = Vec::new();
        for coordinator in cluster.coordinators()? {
            let id = coordinator.id();
            let address = match &relayed {
                Some(relayed) => relayed.get(&format!("c{id}")),
                None => coordinator.rpc.as_ref(),
            };
            let address = address.with_context(|| format!("{} has no RPC address", coordinator.name()))?;
            peers.push(format!("{id}@{address}"));
        }
        Self::start_with_peers(cluster, &peers.join(","))
    }

    /// As [`Self::start`], with this value of `high-availability.raft.peers`.
    ///
    /// # Errors
    /// If it grants no session.
    pub fn start_with_peers(cluster: &Cluster, peers: &str) -> Result<Self> {
        let mut ports = PortLocks::default();
        let port = ports.pick(FIRST_PORT, 1)?[0];
        let mut command = Command::new(binary::holdfast()?);
        command
            .args(["zookeeper", "gateway", "--port", &port.to_string(), "--dir"])
            .arg(cluster.dir())
            .arg("-D")
            .arg(format!("high-availability.raft.peers={peers}"));
        let mut process = Daemon::start(command, cluster.home().join("gateway.log"))?;
        let address = format!("127.0.0.1:{port}");
        wait::until_true("a session at the gateway", SOON, || {
            ensure!(process.is_running(), "the gateway has exited");
            // It closes the connections that come before it has the leader's tree.
            ZooKeeperClient::connect(&address)?.close().map(|()| true)
        })
        .inspect_err(|_| process.report())?;
        Ok(Self {
            address,
            process,
            _ports: ports,
        })
    }

    /// How many sessions it has closed because their processes had exited.
    ///
    /// # Errors
    /// If its log cannot be read.
    pub fn sessions_ended_at_exit(&self) -> Result<usize> {
        let log = self.process.log_text()?;
        Ok(log.matches("the client's process has exited").count())
    }

    /// Prints the end of its log.
    pub fn report(&self) {
        self.process.report();
    }

    /// The operating system's number of its process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }
}
