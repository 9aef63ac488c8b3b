//! Three members of a real etcd on the loopback, with default settings. `ETCD_BIN` names another program than `etcd`.

use crate::daemon::Daemon;
use crate::rest::{Call, Rest};
use crate::wait::{self, SOON};
use anyhow::{Context, Result};
use holdfast_local::ports::PortLocks;
use hyper::Method;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

const MEMBERS: usize = 3;
const FIRST_PORT: u16 = 23_790;

/// The members. Dropping it kills them.
pub struct Etcd {
    /// Their processes.
    pub members: Vec<Daemon>,
    /// Their addresses for clients.
    pub addresses: Vec<String>,
    rest: Rest,
    _ports: PortLocks,
}

impl Etcd {
    /// Starts them with their files in `dir`, and waits for a leader.
    ///
    /// # Errors
    /// If etcd is not installed or does not come up.
    pub fn start(dir: &Path) -> Result<Self> {
        let mut ports = PortLocks::default();
        let picked = ports.pick(FIRST_PORT, 2 * MEMBERS)?;
        let mut addresses: Vec<String> = picked.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let peers = addresses.split_off(MEMBERS);
        let all: Vec<String> = (0..MEMBERS)
            .map(|n| format!("m{n}=http://{}", peers[n]))
            .collect();
        let mut members = Vec::new();
        for (n, (client, peer)) in addresses.iter().zip(&peers).enumerate() {
            let mut command = Command::new(std::env::var_os("ETCD_BIN").unwrap_or("etcd".into()));
            command
                .current_dir(dir)
                .args([&format!("--name=m{n}"), "--logger=zap", "--log-level=warn"])
                .arg(format!("--listen-client-urls=http://{client}"))
                .arg(format!("--advertise-client-urls=http://{client}"))
                .arg(format!("--listen-peer-urls=http://{peer}"))
                .arg(format!("--initial-advertise-peer-urls=http://{peer}"))
                .arg(format!("--initial-cluster={}", all.join(",")))
                .env("ETCD_UNSUPPORTED_ARCH", "arm64");
            let member = Daemon::start(command, dir.join(format!("m{n}.log")));
            members.push(member.context("install the package etcd-server, or set ETCD_BIN")?);
        }
        let etcd = Self {
            members,
            addresses,
            rest: Rest::new()?,
            _ports: ports,
        };
        etcd.leader()?;
        Ok(etcd)
    }

    fn status(&self, member: usize) -> Result<Value> {
        let call = Call::new(Method::POST, "/v3/maintenance/status").body("{}");
        self.rest
            .call_at(&self.addresses[member], &call, SOON)?
            .ok()?
            .json()
    }

    /// The index of the leading member, as soon as there is one.
    ///
    /// # Errors
    /// If there is none within [`SOON`].
    pub fn leader(&self) -> Result<usize> {
        wait::until("etcd's leader", SOON, || Ok(self.current_leader()))
    }

    /// The index of the member that reports itself as the leader now.
    #[must_use]
    pub fn current_leader(&self) -> Option<usize> {
        let leads = |status: Value| status["leader"] == status["header"]["member_id"];
        (0..MEMBERS).find(|member| self.status(*member).is_ok_and(leads))
    }

    /// Its version.
    ///
    /// # Errors
    /// If no leader answers.
    pub fn version(&self) -> Result<String> {
        Ok(serde_json::from_value(
            self.status(self.leader()?)?["version"].take(),
        )?)
    }
}
