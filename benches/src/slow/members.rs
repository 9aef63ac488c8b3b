//! Three members of Holdfast, ZooKeeper or etcd with default settings, and their clients, alike from outside.

use crate::raft::etcd::put;
use crate::rounds::HOLDFAST;
use crate::zookeeper::ensemble::{Ensemble, zookeeper_defaults};
use anyhow::Result;
use futures::FutureExt;
use holdfast_local::probe::{OpenLoopProbe, ProbeSchedule};
use holdfast_local::time::Timebase;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use test_kit::cluster::{Cluster, Options};
use test_kit::etcd::Etcd;
use test_kit::zookeeper::peer::ZooKeeperPeer;
use test_kit::zookeeper::{ZooKeeperClient, four_letter_word};
use tonic::transport::Endpoint;

/// A system that is not started yet.
pub enum Coordination {
    Holdfast,
    Baseline(PathBuf),
    ZooKeeper,
    Etcd,
}

/// A running system. Dropping it kills the members.
pub struct Members {
    pub client_addresses: Vec<String>,
    pub pids: Vec<i32>,
    /// Only that of a peer.
    pub version: Option<String>,
    servers: Servers,
}

enum Servers {
    /// They speak ZooKeeper's protocol.
    Ensemble {
        _running: Box<dyn Ensemble>,
    },
    Etcd(Etcd),
}

impl Coordination {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Holdfast => HOLDFAST,
            Self::Baseline(_) => "Baseline",
            Self::ZooKeeper => "ZooKeeper",
            Self::Etcd => "etcd",
        }
    }

    pub fn start(&self, dir: &Path) -> Result<Members> {
        let coordinators = |program| {
            let options = Options {
                program,
                side_by_side: true,
                ..Options::ensemble().no_restart()
            };
            Members::of_ensemble(None, Box::new(Cluster::start_in(dir, "bench", options)?))
        };
        match self {
            Self::Holdfast => coordinators(None),
            Self::Baseline(program) => coordinators(Some(program.clone())),
            Self::ZooKeeper => {
                let peer = ZooKeeperPeer::start_with(dir, 3, zookeeper_defaults())?;
                Members::of_ensemble(Some(peer.version()?), Box::new(peer))
            }
            Self::Etcd => {
                let etcd = Etcd::start(dir)?;
                Ok(Members {
                    client_addresses: etcd.addresses.clone(),
                    pids: etcd.members.iter().map(|one| one.pid().cast_signed()).collect(),
                    version: Some(etcd.version()?),
                    servers: Servers::Etcd(etcd),
                })
            }
        }
    }
}

impl Members {
    fn of_ensemble(version: Option<String>, ensemble: Box<dyn Ensemble>) -> Result<Self> {
        Ok(Self {
            client_addresses: ensemble.client_addresses()?,
            pids: ensemble.pids()?,
            version,
            servers: Servers::Ensemble { _running: ensemble },
        })
    }

    /// The member that reports itself as the leader now. Only the clients' addresses are asked, which are never slow.
    pub fn leader(&self) -> Option<usize> {
        let leads = |address: &String| {
            four_letter_word(address, "srvr").is_ok_and(|status| status.contains("Mode: leader"))
        };
        match &self.servers {
            Servers::Ensemble { .. } => self.client_addresses.iter().position(leads),
            Servers::Etcd(etcd) => etcd.current_leader(),
        }
    }

    pub fn connect(&self, member: usize) -> Result<Client> {
        let address = self.client_addresses[member].clone();
        Ok(match self.servers {
            Servers::Ensemble { .. } => Client::Session(Session {
                client: ZooKeeperClient::connect(&address)?,
                is_connected: true,
                address,
            }),
            Servers::Etcd(_) => Client::Etcd(Endpoint::from_shared(format!("http://{address}"))?.into()),
        })
    }
}

/// A client of one member.
pub enum Client {
    Session(Session),
    Etcd(Box<Endpoint>),
}

impl Client {
    /// Writes on a schedule. A session orders its writes, so a second outstanding one could not succeed sooner.
    pub fn write(self, time: Timebase, mut schedule: ProbeSchedule) -> OpenLoopProbe {
        match self {
            Self::Session(session) => {
                schedule.in_flight_max = 1;
                let session = Arc::new(Mutex::new(session));
                let request = move |_: u64| {
                    let session = session.clone();
                    let write = move || {
                        session
                            .try_lock()
                            .is_ok_and(|mut session| session.write().is_ok())
                    };
                    tokio::task::spawn_blocking(write).map(|outcome| outcome.unwrap_or(false))
                };
                OpenLoopProbe::on_thread(time, schedule, || request)
            }
            Self::Etcd(endpoint) => OpenLoopProbe::on_thread(time, schedule, move || {
                let channel = endpoint.connect_lazy();
                move |_: u64| {
                    let channel = channel.clone();
                    async move { put(&channel, "key".to_owned(), "value".into()).await.is_ok() }
                }
            }),
        }
    }
}

/// A ZooKeeper session that reconnects to its member.
pub struct Session {
    client: ZooKeeperClient,
    is_connected: bool,
    address: String,
}

impl Session {
    fn write(&mut self) -> Result<()> {
        if !self.is_connected {
            let resumed = self.client.resume(&self.address)?;
            self.client = resumed.map_or_else(|| ZooKeeperClient::connect(&self.address), Ok)?;
        }
        let outcome = self.client.set("/", b"value");
        self.is_connected = outcome.is_ok();
        outcome.map(drop)
    }
}
