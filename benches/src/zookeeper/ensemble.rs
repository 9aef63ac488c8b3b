//! The three servers of either system: their addresses, their processes, and the kill of their leader.

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use test_kit::cluster::{Cluster, CommandLine, Options};
use test_kit::wait::{self, LATER};
use test_kit::zookeeper::peer::{PeerOptions, ZooKeeperPeer};
use test_kit::{binary, process};

const SERVERS: usize = 3;

/// Servers of ZooKeeper's protocol, indexed from 0.
pub trait Ensemble {
    /// Where the servers take clients.
    fn addresses(&self) -> Result<Vec<String>>;
    /// Their processes.
    fn pids(&self) -> Result<Vec<i32>>;
    /// The leader, as soon as there is one.
    fn leader(&self) -> Result<usize>;
    /// Sends SIGKILL to a server, and waits for its end. It stays down.
    fn kill(&mut self, index: usize) -> Result<()>;
    /// Starts the killed server again, and waits until it has rejoined.
    fn restart(&mut self, index: usize) -> Result<()>;

    /// The CPU time of all servers so far, user and system.
    fn cpu_time(&self) -> Result<Duration> {
        self.pids()?.into_iter().map(process::cpu_time).sum()
    }

    /// The resident memory of the largest server, in MB.
    fn resident_mb(&self) -> Result<f64> {
        let mut largest_kb = 0.0_f64;
        for pid in self.pids()? {
            let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
            let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
            let number = line.and_then(|line| line.split_whitespace().next());
            largest_kb = largest_kb.max(number.context("the process has no VmRSS")?.parse()?);
        }
        Ok(largest_kb * 1024.0 / 1e6)
    }
}

/// Real ZooKeepers.
pub struct RealZooKeepers {
    peer: ZooKeeperPeer,
    _home: TempDir,
}

impl RealZooKeepers {
    /// Starts them with their files below `dir`.
    ///
    /// # Errors
    /// If ZooKeeper is not installed or does not come up.
    pub fn start(dir: &Path, jvm_flags: &str) -> Result<Self> {
        let home = tempfile::Builder::new()
            .prefix("beside-zookeeper-")
            .tempdir_in(dir)?;
        let options = PeerOptions {
            settings: Vec::new(),
            jvm_flags: jvm_flags.split_whitespace().map(str::to_owned).collect(),
            // ZooKeeper's default.
            sweep_interval: Duration::from_secs(60),
        };
        let peer = ZooKeeperPeer::start_with(home.path(), SERVERS, options)?;
        Ok(Self { peer, _home: home })
    }
}

impl Ensemble for RealZooKeepers {
    fn addresses(&self) -> Result<Vec<String>> {
        Ok(self.peer.addresses())
    }

    fn pids(&self) -> Result<Vec<i32>> {
        let pid = |index| self.peer.pid(index).context("a ZooKeeper is down");
        (0..SERVERS).map(pid).collect()
    }

    fn leader(&self) -> Result<usize> {
        wait::until("ZooKeeper has a leader", LATER, || Ok(self.peer.leader()))
    }

    fn kill(&mut self, index: usize) -> Result<()> {
        self.peer.kill(index);
        Ok(())
    }

    fn restart(&mut self, index: usize) -> Result<()> {
        self.peer.restart(index)
    }
}

/// Coordinators without workers.
pub struct CoordinatorEnsemble {
    cluster: Cluster,
    program: PathBuf,
    command_lines: Vec<CommandLine>,
}

impl CoordinatorEnsemble {
    /// Runs `holdfast up --zookeeper --workers 0` of `program`, or of the workspace's binary, with its files below `dir`.
    ///
    /// # Errors
    /// If the cluster does not come up.
    pub fn start(dir: &Path, program: Option<&Path>) -> Result<Self> {
        let program = match program {
            Some(program) => std::path::absolute(program)?,
            None => binary::holdfast()?,
        };
        let options = Options {
            program: Some(program.clone()),
            ..Options::ensemble().no_restart()
        };
        let cluster = Cluster::start_in(dir, "beside-zookeeper", options)?;
        let coordinators = cluster.coordinators()?;
        let command_lines = coordinators
            .iter()
            .map(|coordinator| cluster.command_line(coordinator));
        Ok(Self {
            command_lines: command_lines.collect::<Result<_>>()?,
            cluster,
            program,
        })
    }
}

impl Ensemble for CoordinatorEnsemble {
    fn addresses(&self) -> Result<Vec<String>> {
        self.cluster.zookeeper_addresses()
    }

    fn pids(&self) -> Result<Vec<i32>> {
        let coordinators = self.cluster.coordinators()?;
        Ok(coordinators.iter().map(|coordinator| coordinator.pid).collect())
    }

    fn leader(&self) -> Result<usize> {
        let leader = self.cluster.leader()?;
        let index = self.pids()?.iter().position(|pid| *pid == leader.pid);
        index.context("the leader is not in cluster.json")
    }

    fn kill(&mut self, index: usize) -> Result<()> {
        let pid = self.pids()?[index];
        process::send(pid, Signal::SIGKILL)?;
        wait::until_true("the end of the coordinator", LATER, || Ok(!process::alive(pid)))
    }

    fn restart(&mut self, index: usize) -> Result<()> {
        self.cluster.start_as(&self.program, &self.command_lines[index])?;
        self.cluster.wait_healthy()
    }
}
