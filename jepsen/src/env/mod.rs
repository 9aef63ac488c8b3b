//! Where a run's nodes live: a network namespace, a disk image and a cgroup each, all named after the run and removed
//! with it. Knows nothing of what runs in them.

pub mod cgroup;
pub mod clean;
pub mod command;
pub mod disk;
pub mod frame;
pub mod links;
pub mod netns;
pub mod preflight;
pub mod relay;
pub mod switch;
mod sys;
pub mod trap;

use crate::kafka::Brokers;
use crate::plan::{Mode, Storage, Swarm};
use crate::platform::Platform;
use anyhow::{Context, Result};
use cgroup::Cgroup;
use disk::Disk;
use links::Rule;
use netns::Port;
use nix::mount::MsFlags;
use nix::sched::CloneFlags;
use relay::Relays;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use switch::Switch;
use test_kit::ports::free_port;

/// What every name of a run begins with.
pub const PREFIX: &str = "jxn";
/// Size of a coordinator's or worker's disk in MiB.
const DISK_MIB: u64 = 192;
/// Size of the disk that sinks and file snapshots share, in MiB.
const SHARED_MIB: u64 = 2048;
/// Name of the shared disk.
pub const SHARED: &str = "shared";
/// Name of the object server's node.
pub const OBJECTS: &str = "obj";

/// What a node is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A coordinator.
    Coordinator,
    /// A worker.
    Worker,
    /// The object server.
    Objects,
    /// A client.
    Client,
    /// A broker, or the node of Kafka's tools. It outlives the run.
    Kafka,
}

/// A node's addresses.
#[derive(Debug, Clone)]
pub struct NodeAddresses {
    /// `c1`, `w1`, `obj`, `k1`.
    pub name: String,
    /// What it is for.
    pub role: Role,
    /// A coordinator's or worker's number, from 1.
    pub number: u32,
    /// Its namespace, if it has one.
    pub namespace: Option<String>,
    /// Coordinators: RPC. Workers: rows. The object server: HTTP.
    pub main: SocketAddr,
    /// Coordinators: REST.
    pub rest: SocketAddr,
    /// Coordinators: ZooKeeper's protocol, if the run uses it.
    pub zookeeper: Option<SocketAddr>,
}

/// A run's nodes, as far as the system knows them. Everything goes when it is dropped; processes must be gone by then.
pub struct Env {
    tag: String,
    work_dir: PathBuf,
    places: Vec<NodeAddresses>,
    switch: Option<Switch>,
    relays: Option<Relays>,
    disks: BTreeMap<String, Mutex<Disk>>,
    cgroups: BTreeMap<String, Cgroup>,
    sinks: Storage,
    brokers: Option<Arc<Brokers>>,
    platform: Option<Platform>,
    broken_disk: OnceLock<String>,
}

impl Env {
    /// Makes everything for a swarm.
    ///
    /// # Errors
    /// If something cannot be made; what was made is removed again.
    pub fn create(mode: Mode, swarm: &Swarm, seed: u64, brokers: Option<Arc<Brokers>>) -> Result<Self> {
        let (tag, work_dir) = new_work_dir()?;
        // From here on everything is removed by dropping it.
        let mut env = Self {
            places: places(mode, swarm, &tag)?,
            tag,
            work_dir,
            switch: None,
            relays: None,
            disks: BTreeMap::new(),
            cgroups: BTreeMap::new(),
            sinks: swarm.sinks,
            brokers,
            platform: None,
            broken_disk: OnceLock::new(),
        };
        env.platform = Platform::start(swarm)?;
        if mode == Mode::Isolated {
            env.isolate(seed)?;
        } else if !swarm.breaks_resources {
            env.relays = Some(Relays::start(&env.places)?);
        }
        for place in env.places.iter().filter(|p| has_disk(p.role)) {
            std::fs::create_dir_all(env.data_dir(&place.name))?;
        }
        std::fs::create_dir_all(env.shared_dir())?;
        Ok(env)
    }

    fn isolate(&mut self, seed: u64) -> Result<()> {
        let ports: Vec<Port> = self.places.iter().filter_map(port_of).collect();
        let mut taps = netns::create(&ports)?;
        if let Some(brokers) = &self.brokers {
            taps.extend(brokers.plug(&ports)?);
            self.places.extend(brokers.places());
        }
        let macs: Vec<[u8; 6]> = self
            .places
            .iter()
            .filter_map(port_of)
            .map(|port| port.mac())
            .collect();
        self.switch = Some(Switch::start(taps, &macs, seed)?);
        let nodes = self.places.iter().filter(|p| has_disk(p.role));
        let mut disks: Vec<(String, u64)> = nodes.map(|p| (p.name.clone(), DISK_MIB)).collect();
        disks.push((SHARED.to_owned(), SHARED_MIB));
        for (name, mib) in disks {
            let image = self.work_dir.join(format!("{name}.img"));
            let disk = Disk::create(&image, &self.work_dir.join(&name), mib)?;
            self.disks.insert(name, Mutex::new(disk));
        }
        for place in &self.places {
            let limited = matches!(place.role, Role::Coordinator | Role::Worker);
            // With some of the controllers only, faults would fail instead of being left out.
            if limited && cgroup::available().len() == cgroup::CONTROLLERS.len() {
                let cgroup = Cgroup::create(&self.tag, &place.name)?;
                self.cgroups.insert(place.name.clone(), cgroup);
            }
        }
        Ok(())
    }

    /// The run's tag, with which every name begins.
    #[must_use]
    pub fn tag(&self) -> &str {
        &self.tag
    }

    /// All nodes, in the order of the switch's ports.
    #[must_use]
    pub fn places(&self) -> &[NodeAddresses] {
        &self.places
    }

    /// A node.
    ///
    /// # Errors
    /// If there is none of that name.
    pub fn place(&self, name: &str) -> Result<&NodeAddresses> {
        let found = self.places.iter().find(|place| place.name == name);
        found.with_context(|| format!("unknown node {name}"))
    }

    /// Kafka's brokers, if the run has any.
    #[must_use]
    pub fn brokers(&self) -> Option<&Arc<Brokers>> {
        self.brokers.as_ref()
    }

    /// The real store of snapshots and output, if the run has one.
    #[must_use]
    pub fn platform(&self) -> Option<&Platform> {
        self.platform.as_ref()
    }

    /// A node's port on the switch.
    #[must_use]
    pub fn port(&self, name: &str) -> Option<usize> {
        self.places.iter().position(|place| place.name == name)
    }

    /// What carries the messages between nodes and can be told not to.
    #[must_use]
    pub fn net(&self) -> Option<Net<'_>> {
        let switch = self.switch.as_ref().map(Net::Switch);
        switch.or_else(|| self.relays.as_ref().map(Net::Relays))
    }

    /// Where a node connects to reach an address of another: the address itself, or a relay before it.
    #[must_use]
    pub fn reach(&self, from: &str, target: SocketAddr) -> SocketAddr {
        let listen_address = self
            .port(from)
            .and_then(|port| self.relays.as_ref()?.listen_address(port, target));
        listen_address.unwrap_or(target)
    }

    /// A disk by its node's name, if nodes have disks of their own.
    #[must_use]
    pub fn disk(&self, name: &str) -> Option<MutexGuard<'_, Disk>> {
        self.disks
            .get(name)
            .map(|disk| disk.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Gives a disk its power back.
    ///
    /// # Errors
    /// If it does not work again. It is a [broken disk](Self::broken_disk) from then on.
    pub fn power_on(&self, name: &str) -> Result<()> {
        let powered = self.disk(name).context("disk")?.power_on();
        powered.inspect_err(|error| {
            self.broken_disk.get_or_init(|| format!("{name}: {error:#}"));
        })
    }

    /// The first disk that the harness could not bring back, and why.
    #[must_use]
    pub fn broken_disk(&self) -> Option<&str> {
        self.broken_disk.get().map(String::as_str)
    }

    /// A node's cgroup, if it has one.
    #[must_use]
    pub fn cgroup(&self, name: &str) -> Option<&Cgroup> {
        self.cgroups.get(name)
    }

    /// The run's directory for temporary things.
    #[must_use]
    pub fn work_dir(&self) -> &Path {
        &self.work_dir
    }

    /// A coordinator's data directory or a worker's for temporary files, on its own disk.
    #[must_use]
    pub fn data_dir(&self, name: &str) -> PathBuf {
        self.work_dir.join(name).join("data")
    }

    /// The disk on which what a worker writes must last: the one that all share, or its own if sinks write to an object
    /// server and nothing else is in files.
    #[must_use]
    pub fn disk_of_worker<'n>(&self, name: &'n str) -> &'n str {
        match self.sinks {
            Storage::File => SHARED,
            Storage::S3 | Storage::Hdfs | Storage::Azure => name,
        }
    }

    /// Where sinks write, if they write files.
    #[must_use]
    pub fn shared_dir(&self) -> PathBuf {
        self.work_dir.join(SHARED).join("out")
    }

    /// Where file snapshots lie.
    #[must_use]
    pub fn checkpoint_dir(&self) -> PathBuf {
        self.work_dir.join(SHARED).join("checkpoints")
    }

    /// Does something where a node's sockets live.
    ///
    /// # Errors
    /// If its namespace cannot be entered.
    pub fn inside<T: Send>(&self, name: &str, work: impl FnOnce() -> T + Send) -> Result<T> {
        match &self.place(name)?.namespace {
            Some(namespace) => netns::inside(namespace, work),
            None => Ok(work()),
        }
    }
}

/// What carries the messages between nodes: frames on a switch, or streams through relays. Ports are the nodes' places.
#[derive(Clone, Copy)]
pub enum Net<'e> {
    /// Of namespaces.
    Switch(&'e Switch),
    /// On loopback.
    Relays(&'e Relays),
}

impl Net<'_> {
    /// Adds rules to directed links in one moment.
    pub fn add(&self, rules: &[(usize, usize, Rule)]) {
        match self {
            Self::Switch(switch) => switch.add(rules),
            Self::Relays(relays) => relays.add(rules),
        }
    }

    /// Removes the rules of a fault.
    pub fn remove(&self, fault: u64) {
        match self {
            Self::Switch(switch) => switch.remove(fault),
            Self::Relays(relays) => relays.remove(fault),
        }
    }

    /// Removes all rules.
    pub fn clear(&self) {
        match self {
            Self::Switch(switch) => switch.clear(),
            Self::Relays(relays) => relays.clear(),
        }
    }

    /// What was met by rules on these links so far, and how much of it was dropped.
    #[must_use]
    pub fn met(&self, links: &[(usize, usize)]) -> (u64, u64) {
        match self {
            Self::Switch(switch) => switch.met(links),
            Self::Relays(relays) => relays.met(links),
        }
    }
}

impl Drop for Env {
    fn drop(&mut self) {
        self.switch = None;
        if let Some(Err(error)) = self.brokers.as_ref().map(|brokers| brokers.unplug()) {
            eprintln!("jepsen: the brokers' network: {error:#}");
        }
        self.places.retain(|place| place.role != Role::Kafka);
        self.relays = None;
        self.disks.clear();
        self.cgroups.clear();
        cgroup::remove_run(&self.tag);
        netns::remove(self.places.iter().filter_map(|place| place.namespace.as_deref()));
        // A mount that could not be released must not have its content deleted.
        let mounted = clean::mounts_below(&self.work_dir);
        if mounted.is_empty() {
            let _ = std::fs::remove_dir_all(&self.work_dir);
        } else {
            eprintln!("jepsen: still mounted, `jepsen clean` removes it later: {mounted:?}");
        }
    }
}

/// Moves this process into a mount namespace of its own. A namespace that another program creates later then copies none of its
/// disks, and so cannot keep one mounted through a loss of power. It has to be called before the first thread starts.
///
/// # Errors
/// If the process may not, and so cannot mount disks either.
pub fn isolate_mounts() -> Result<()> {
    nix::sched::unshare(CloneFlags::CLONE_NEWNS).context("unshare")?;
    // What the machine unmounts still goes here too.
    let flags = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    nix::mount::mount(None::<&str>, "/", None::<&str>, flags, None::<&str>).context("mount --make-rslave /")
}

/// A new tag. It contains the id of this process, by which [`clean`] knows its owner.
fn new_tag() -> String {
    format!(
        "{PREFIX}{:x}{:03x}",
        std::process::id(),
        crate::context::monotonic_ns() % 0xfff
    )
}

/// A new tag and its directory.
pub(crate) fn new_work_dir() -> Result<(String, PathBuf)> {
    let tag = new_tag();
    let work_dir = std::env::temp_dir().join(&tag);
    // Runs side by side, and brokers that outlive runs, have tags of this process too.
    match std::fs::create_dir(&work_dir) {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => return new_work_dir(),
        created => created.with_context(|| work_dir.display().to_string())?,
    }
    Ok((tag, work_dir))
}

fn has_disk(role: Role) -> bool {
    matches!(role, Role::Coordinator | Role::Worker)
}

fn port_of(place: &NodeAddresses) -> Option<Port> {
    let IpAddr::V4(ip) = place.main.ip() else {
        return None;
    };
    Some(Port {
        node: place.name.clone(),
        namespace: place.namespace.clone()?,
        ip,
    })
}

fn places(mode: Mode, swarm: &Swarm, tag: &str) -> Result<Vec<NodeAddresses>> {
    let mut places = Vec::new();
    let groups = [
        (
            Role::Coordinator,
            "c",
            swarm.voters + swarm.spares,
            10,
            frame::RPC_PORT,
        ),
        (Role::Worker, "w", swarm.workers, 30, frame::DATA_PORT),
        (Role::Objects, OBJECTS, 1, 50, frame::OBJECT_PORT),
        (Role::Client, "k", swarm.clients, 60, 0),
    ];
    for (role, letter, count, first, port) in groups {
        for number in 1..=count {
            let name = if role == Role::Objects {
                letter.to_owned()
            } else {
                format!("{letter}{number}")
            };
            let (namespace, ip) = match mode {
                Mode::Isolated => (
                    Some(format!("{tag}-{name}")),
                    Ipv4Addr::new(10, 77, 0, (first + number) as u8),
                ),
                Mode::Loopback => (None, Ipv4Addr::LOCALHOST),
            };
            let (main, rest) = match mode {
                Mode::Isolated => (port, frame::REST_PORT),
                Mode::Loopback => (free_port()?, free_port()?),
            };
            let zookeeper = match mode {
                _ if !swarm.zookeeper || role != Role::Coordinator => None,
                Mode::Isolated => Some(frame::ZOOKEEPER_PORT),
                Mode::Loopback => Some(free_port()?),
            };
            places.push(NodeAddresses {
                name,
                role,
                number,
                namespace,
                main: SocketAddr::new(ip.into(), main),
                rest: SocketAddr::new(ip.into(), rest),
                zookeeper: zookeeper.map(|port| SocketAddr::new(ip.into(), port)),
            });
        }
    }
    Ok(places)
}
