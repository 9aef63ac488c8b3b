//! Workers that come with a new name and never return, as pods and containers do.

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use test_kit::cluster::{Cluster, attached_pids};
use test_kit::wait::{self, LATER};
use test_kit::{binary, process};

pub const SLOTS: u32 = 2;

/// The system's temporary directory of all these workers. They have no `io.tmp.dirs`.
pub fn temporary_dir(cluster: &Cluster) -> PathBuf {
    cluster.home().join("tmp")
}

/// The cluster kills it at its end, because its command line names the cluster's directory.
pub struct TransientWorker(Child);

impl TransientWorker {
    /// Starts a worker with the settings of the cluster's first one, and waits until it has registered.
    pub fn start(cluster: &Cluster, number: u64) -> Result<Self> {
        let settings = std::fs::read_to_string(cluster.dir().join("conf/worker-1.yaml"))?;
        let settings = settings.lines().filter(|line| !line.starts_with("io.tmp.dirs"));
        let config = cluster.home().join("transient.yaml");
        std::fs::write(&config, Vec::from_iter(settings).join("\n"))?;
        std::fs::create_dir_all(temporary_dir(cluster))?;
        let log = cluster.home().join("transient.log");
        let log = File::options().create(true).append(true).open(log)?;
        let child = Command::new(binary::holdfast()?)
            .args(["worker", "--config"])
            .arg(config)
            .arg(format!("-Dtaskmanager.resource-id=transient-{number}"))
            .arg(format!("-Dtaskmanager.numberOfTaskSlots={SLOTS}"))
            .env("TMPDIR", temporary_dir(cluster))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("cannot start a worker")?;
        wait::until_true("a new worker's registration", LATER, || {
            Ok(attached_pids(&cluster.view()?).contains(&child.id().cast_signed()))
        })?;
        Ok(Self(child))
    }

    /// Sends a signal, and waits for the worker's end.
    pub fn end(mut self, signal: Signal) -> Result<()> {
        process::send(self.0.id().cast_signed(), signal)?;
        wait::until("a worker's end", LATER, || Ok(self.0.try_wait()?))?;
        Ok(())
    }
}
