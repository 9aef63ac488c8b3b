//! What the connectors share: the interface to the registry, and the mechanisms that several of them use.

pub mod async_sink;
pub mod display;
pub mod factory;
pub mod key_hash;
pub mod lease;
pub mod monotonic_time;
pub mod snapshot_rows;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod tls_options;
