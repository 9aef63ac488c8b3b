//! What a process needs from its machine: memory, sockets, TLS, Kerberos, and threads for blocking work and connector IO. By
//! default these are tokio's sockets and threads. A simulator installs a [`SimulatedNetwork`] before anything else runs; then
//! every connection uses that network, and all work stays on the simulator's thread.
//!
//! This crate does not know what is sent, nor what the work is.
//!
//! The simulated network is global to the process, so one process cannot mix simulated and real parts.

mod address_book;
pub mod allocator;
mod blocking;
pub mod external_http;
pub mod faults;
mod grpc;
mod grpc_server;
pub mod host;
mod http;
pub mod hung_calls;
pub mod io_pool;
pub mod kerberos;
pub mod locked_directory;
pub mod log_queue;
pub mod log_tail;
pub mod memory;
mod net;
pub mod outages;
pub mod resolver;
pub mod security;
pub mod servers;
pub mod socket_holders;
pub mod socket_table;
pub mod tls;

pub use address_book::AddressBook;
pub use blocking::{BlockingError, ThreadQuota, background, blocking, blocking_on};
pub use grpc::{channel, channel_with};
pub use grpc_server::{AuthorizedRoutes, incoming};
pub use http::HttpDialer;
pub use net::{
    BoundListener, BoxFuture, ByteStream, Listener, NetStream, SimulatedListener, SimulatedStream,
    address_to_bind, bind_simulated, connect, connect_internal, listen, warn_if_loopback,
};

use std::sync::{Arc, OnceLock};

/// A simulated machine, or many: it knows on behalf of which one it is called.
pub trait SimulatedNetwork: Send + Sync {
    /// Listens at `host:port`; port 0 picks a free one.
    ///
    /// # Errors
    /// If the port is taken.
    fn listen(&self, addr: String) -> BoxFuture<'static, std::io::Result<Box<dyn SimulatedListener>>>;

    /// Connects to `host:port`.
    ///
    /// # Errors
    /// If the port is closed, or the network drops the connection.
    fn connect(&self, addr: String) -> BoxFuture<'static, std::io::Result<Box<dyn ByteStream>>>;
}

static INSTALLED: OnceLock<Arc<dyn SimulatedNetwork>> = OnceLock::new();

/// Replaces sockets and threads for the whole process, once. Returns false if that was done before.
#[doc(hidden)]
pub fn install(network: Arc<dyn SimulatedNetwork>) -> bool {
    INSTALLED.set(network).is_ok()
}

/// The machine that was installed.
pub(crate) fn simulated() -> Option<&'static Arc<dyn SimulatedNetwork>> {
    INSTALLED.get()
}

/// Whether this process runs in a simulator: then all of it stays on the thread and the runtime that it was started on.
#[doc(hidden)]
#[must_use]
pub fn is_simulated() -> bool {
    INSTALLED.get().is_some()
}
