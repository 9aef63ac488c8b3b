//! Kafka's brokers, each also a controller, in network namespaces of their own. They outlive runs: a run plugs their
//! interfaces into its switch, and between runs a switch without rules connects them.

use super::Toolbox;
use super::java::Java;
use crate::env::frame::KAFKA_PORT;
use crate::env::netns::{self, Port};
use crate::env::switch::Switch;
use crate::env::{self, NodeAddresses, Role};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use test_kit::daemon::Daemon;
use test_kit::kafka::{Broker, kraft_settings};

/// Longest until all brokers serve.
const READY: Duration = Duration::from_secs(180);
const CONTROLLER_PORT: u16 = 9093;
/// The node where Kafka's tools run, and the database of the workload `debezium`.
pub(crate) const TOOLS: &str = "tools";
/// The file in which the first broker lists the classes that it loads.
const CLASS_LIST: &str = "classes.list";

/// What all brokers share. The timeouts are short, so that a fault of a few seconds moves leaders and coordinators.
const SETTINGS: &str = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
auto.create.topics.enable=false
num.partitions=3
offsets.topic.num.partitions=3
transaction.state.log.num.partitions=3
broker.heartbeat.interval.ms=300
broker.session.timeout.ms=1500
controller.quorum.fetch.timeout.ms=1200
controller.quorum.election.timeout.ms=500
controller.quorum.request.timeout.ms=1000
replica.lag.time.max.ms=2000
replica.fetch.backoff.ms=100
replica.socket.timeout.ms=2000
request.timeout.ms=3000
socket.connection.setup.timeout.ms=1000
socket.connection.setup.timeout.max.ms=2000
leader.imbalance.check.interval.seconds=10
log.index.size.max.bytes=1048576
num.network.threads=1
num.io.threads=2
background.threads=2
group.coordinator.threads=1
";

/// A Kafka cluster. Dropping it removes everything of it.
pub struct Brokers {
    tag: String,
    work_dir: PathBuf,
    java: Java,
    /// The tools' node, then the brokers.
    ports: Vec<Port>,
    taps: Vec<File>,
    between_runs: Mutex<Option<Switch>>,
    processes: Mutex<BTreeMap<String, Daemon>>,
}

impl Brokers {
    /// Starts an empty cluster and waits until it serves. `cache` keeps what makes the next start cheaper.
    ///
    /// # Errors
    /// If the jars, Java or namespaces are missing, or a broker does not come up.
    pub fn start(count: u8, cache: &Path) -> Result<Self> {
        let java = Java::find(cache)?;
        let (tag, work_dir) = env::new_work_dir()?;
        let port = |number: u8| {
            let node = if number == 0 {
                TOOLS.to_owned()
            } else {
                format!("b{number}")
            };
            Port {
                namespace: format!("{tag}-{node}"),
                node,
                ip: Ipv4Addr::new(10, 77, 0, 100 + number),
            }
        };
        let mut brokers = Self {
            ports: (0..=count).map(port).collect(),
            tag,
            work_dir,
            java,
            taps: Vec::new(),
            between_runs: Mutex::default(),
            processes: Mutex::default(),
        };
        brokers.taps = netns::create(&brokers.ports)?;
        brokers.unplug()?;
        for (id, port) in (1..).zip(brokers.nodes()) {
            brokers.format(id, port)?;
        }
        brokers.wait_ready()?;
        if !brokers.java.has_archive() {
            let list = brokers.work_dir.join(CLASS_LIST);
            if let Err(error) = brokers.java.write_archive(&brokers.ports[0].namespace, &list) {
                eprintln!("jepsen: brokers start without an archive of classes: {error:#}");
            }
        }
        Ok(brokers)
    }

    fn nodes(&self) -> &[Port] {
        &self.ports[1..]
    }

    fn broker(&self, port: &Port) -> Broker {
        Broker(self.work_dir.join(&port.node))
    }

    fn format(&self, id: usize, port: &Port) -> Result<()> {
        let controller = |port: &Port| format!("{}:{CONTROLLER_PORT}", port.ip);
        let quorum = kraft_settings(id, &Vec::from_iter(self.nodes().iter().map(controller)));
        let listeners = format!("PLAINTEXT://{},CONTROLLER://{}", address(port), controller(port));
        let broker = self.broker(port);
        broker.configure(&format!("{SETTINGS}{quorum}listeners={listeners}"))?;
        broker.format(self.java.command(&port.namespace), &[])
    }

    /// `b1`, `b2`, ...
    pub(crate) fn names(&self) -> Vec<String> {
        self.nodes().iter().map(|port| port.node.clone()).collect()
    }

    /// The nodes as a run sees them, in the order of [`Self::plug`].
    pub(crate) fn places(&self) -> impl Iterator<Item = NodeAddresses> {
        (0..).zip(&self.ports).map(|(number, port)| NodeAddresses {
            name: port.node.clone(),
            role: Role::Kafka,
            number,
            namespace: Some(port.namespace.clone()),
            main: address(port),
            rest: address(port),
            zookeeper: None,
        })
    }

    /// Hands the interfaces to the switch of a run with these nodes.
    pub(crate) fn plug(&self, nodes: &[Port]) -> Result<Vec<File>> {
        netns::introduce(nodes, &self.ports)?;
        netns::introduce(&self.ports, nodes)?;
        *lock(&self.between_runs) = None;
        self.clone_taps()
    }

    /// Connects the brokers among themselves, once a run's switch is gone.
    pub(crate) fn unplug(&self) -> Result<()> {
        let macs: Vec<[u8; 6]> = self.ports.iter().map(Port::mac).collect();
        *lock(&self.between_runs) = Some(Switch::start(self.clone_taps()?, &macs, 0)?);
        Ok(())
    }

    fn clone_taps(&self) -> Result<Vec<File>> {
        self.taps.iter().map(|tap| Ok(tap.try_clone()?)).collect()
    }

    pub(crate) fn toolbox(&self) -> Toolbox {
        let addresses: Vec<String> = self
            .nodes()
            .iter()
            .map(|port| address(port).to_string())
            .collect();
        Toolbox {
            java: self.java.clone(),
            namespace: self.ports[0].namespace.clone(),
            ip: self.ports[0].ip.into(),
            bootstrap: addresses.join(","),
            data: self.broker(&self.ports[1]).0,
        }
    }

    /// Starts every broker that does not run.
    pub(crate) fn revive(&self) -> Result<()> {
        let mut processes = lock(&self.processes);
        for port in self.nodes() {
            if let Some(daemon) = processes.get_mut(&port.node) {
                if daemon.is_running() {
                    continue;
                }
                eprintln!("jepsen: broker {} ended by itself", port.node);
                daemon.report();
            }
            let mut command = self.java.command(&port.namespace);
            if processes.is_empty() && !self.java.has_archive() {
                command.arg(format!(
                    "-XX:DumpLoadedClassList={}",
                    self.work_dir.join(CLASS_LIST).display()
                ));
            }
            processes.insert(port.node.clone(), self.broker(port).start(command)?);
        }
        Ok(())
    }

    /// Whether all brokers listen for clients. A broker does so once the controller has admitted it.
    pub(crate) fn all_listen(&self) -> bool {
        self.nodes().iter().all(|port| {
            let connect = || TcpStream::connect_timeout(&address(port), Duration::from_millis(200)).is_ok();
            netns::inside(&port.namespace, connect).unwrap_or(false)
        })
    }

    pub(crate) fn wait_ready(&self) -> Result<()> {
        let end = Instant::now() + READY;
        while !self.all_listen() {
            ensure!(
                Instant::now() < end,
                "Kafka's brokers do not serve within {READY:?}"
            );
            self.revive()?;
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(())
    }

    /// Kills a broker and waits until it is gone.
    pub(crate) fn kill(&self, name: &str) -> Result<()> {
        let daemon = lock(&self.processes).remove(name);
        daemon.map(drop).with_context(|| format!("{name} does not run"))
    }

    pub(crate) fn signal(&self, name: &str, signal: Signal) -> Result<()> {
        let mut processes = lock(&self.processes);
        let daemon = processes.get_mut(name);
        daemon
            .with_context(|| format!("{name} does not run"))?
            .signal(signal)
    }
}

impl Drop for Brokers {
    fn drop(&mut self) {
        lock(&self.processes).clear();
        *lock(&self.between_runs) = None;
        env::clean::remove(&self.tag);
    }
}

fn address(port: &Port) -> SocketAddr {
    (port.ip, KAFKA_PORT).into()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
