//! A real store for a run's snapshots and output: a secured HDFS, or Azurite behind the run's object server.

pub(crate) mod campaign;
mod viewer;

use crate::plan::platforms::TICKET_LIFETIME;
use crate::plan::{Storage, Swarm};
use anyhow::Result;
use std::net::SocketAddr;
use std::sync::Arc;
use test_kit::azure::{self, Azurite};
use test_kit::hdfs::{HdfsServer, datanodes};
use test_kit::kdc::{Kdc, Login};
use test_kit::store::Store;
use viewer::Viewer;

/// The servers of a run. They listen on loopback, and end when this is dropped.
pub struct Platform {
    /// The run's place in the store. The harness reads it directly, as the store's superuser.
    pub store: SharedStore,
    /// The servers, for faults.
    pub servers: Servers,
    viewer: Viewer,
}

/// A store that the readers of a run share.
#[derive(Clone)]
pub struct SharedStore(pub Arc<dyn Store>);

impl std::fmt::Debug for SharedStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.url(""))
    }
}

/// What serves a store.
pub enum Servers {
    /// HDFS with Kerberos.
    Hdfs(Box<SecuredHdfs>),
    /// Azure's emulator.
    Azure(Azurite),
}

/// An HDFS with its realm.
pub struct SecuredHdfs {
    /// Its NameNodes and DataNodes.
    pub server: HdfsServer,
    /// Its KDC.
    pub kdc: Kdc,
    /// The login of Holdfast's processes.
    pub login: Login,
}

impl Platform {
    /// Starts the servers that this kind of storage needs, if any.
    ///
    /// # Errors
    /// If one is not installed or does not come up.
    pub fn start(swarm: &Swarm) -> Result<Option<Self>> {
        let (store, servers) = match swarm.storage {
            Storage::File | Storage::S3 => return Ok(None),
            Storage::Hdfs => {
                let kdc = Kdc::start()?;
                let login = kdc.add("holdfast", TICKET_LIFETIME)?;
                let three = datanodes("3");
                let server = HdfsServer::secured(&kdc, if swarm.breaks_resources { &three } else { &[] })?;
                let store = SharedStore(Arc::new(server.directory()?));
                (store, Servers::Hdfs(Box::new(SecuredHdfs { server, kdc, login })))
            }
            Storage::Azure => {
                let server = Azurite::start()?;
                (SharedStore(Arc::new(server.container()?)), Servers::Azure(server))
            }
        };
        let viewer = Viewer::start(store.clone())?;
        Ok(Some(Self {
            store,
            servers,
            viewer,
        }))
    }

    /// The configuration with which Holdfast reaches the store. `objects` is the address of the run's object server.
    #[must_use]
    pub fn settings(&self, objects: SocketAddr) -> Vec<(String, String)> {
        match &self.servers {
            Servers::Hdfs(hdfs) => [self.store.0.settings(), hdfs.login.settings()].concat(),
            Servers::Azure(_) => azure::settings_at(&objects.to_string()),
        }
    }

    /// Where client processes read the store over plain HTTP.
    #[must_use]
    pub fn viewer_address(&self) -> SocketAddr {
        self.viewer.address
    }
}
