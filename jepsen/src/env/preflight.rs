//! What this machine can do, found out by doing it.

use super::{cgroup, command, disk::Disk, netns, sys};
use crate::plan::Mode;
use std::net::Ipv4Addr;

/// One ability.
#[derive(Debug, Clone)]
pub struct Capability {
    /// What.
    pub name: &'static str,
    /// Why not, if not.
    pub error: Option<String>,
    /// What cannot be done without it.
    pub without: &'static str,
}

/// What a machine can do.
#[derive(Debug, Clone)]
pub struct Preflight {
    /// Every ability that was tried.
    pub capabilities: Vec<Capability>,
}

impl Preflight {
    /// Tries everything.
    #[must_use]
    pub fn look() -> Self {
        let root = nix::unistd::geteuid().is_root();
        let mut capabilities = vec![without_root(
            (!root).then(|| "this process is not root".to_owned()),
        )];
        if root {
            capabilities.push(capability(
                "network namespaces and TAP",
                "partitions, delay, loss",
                try_network(),
            ));
            capabilities.push(capability(
                "ext4 on loop",
                "power loss, full and stalled disks",
                try_disk(),
            ));
            let groups = cgroup::available();
            capabilities.push(Capability {
                name: "cgroups",
                error: (groups.len() < 3).then(|| format!("there are only {groups:?}")),
                without: "CPU and memory squeeze, freezer",
            });
        }
        Self { capabilities }
    }

    /// What a machine without root can do, on any machine: so that this way is tried, too.
    #[must_use]
    pub fn loopback() -> Self {
        Self {
            capabilities: vec![without_root(Some("loopback was asked for".to_owned()))],
        }
    }

    /// The mode that this machine allows.
    #[must_use]
    pub fn mode(&self) -> Mode {
        let fine = |capability: &Capability| capability.error.is_none() || capability.name == "cgroups";
        if self.capabilities.iter().all(fine) {
            Mode::Isolated
        } else {
            Mode::Loopback
        }
    }

    /// What is left out, one sentence each.
    #[must_use]
    pub fn left_out(&self) -> Vec<String> {
        let missing = self.capabilities.iter().filter_map(|capability| {
            let error = capability.error.as_ref()?;
            Some(format!(
                "no {} ({error}): left out is {}",
                capability.name, capability.without
            ))
        });
        missing.collect()
    }
}

fn without_root(error: Option<String>) -> Capability {
    Capability {
        name: "root",
        error,
        without: "everything but kill, pause, membership, clocks, failing syncs, damaged checkpoints, and partitions by \
                  relays in front of coordinators (rows between workers and snapshot storage cannot be cut off)",
    }
}

fn capability(name: &'static str, without: &'static str, tried: anyhow::Result<()>) -> Capability {
    Capability {
        name,
        error: tried.err().map(|error| format!("{error:#}")),
        without,
    }
}

fn try_network() -> anyhow::Result<()> {
    let namespace = format!("{}-try", super::new_tag());
    let port = netns::Port {
        node: "try".into(),
        namespace: namespace.clone(),
        ip: Ipv4Addr::new(10, 77, 0, 1),
    };
    let made = netns::create(std::slice::from_ref(&port)).map(drop);
    netns::remove(std::iter::once(namespace.as_str()));
    made
}

fn try_disk() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let disk = Disk::create(&dir.path().join("try.img"), &dir.path().join("try"), 32)?;
    std::fs::write(disk.path().join("x"), b"x")?;
    sys::shut_down_ext4(disk.path())?;
    drop(disk);
    command::run("ip", &["-V"]).map(drop)
}
