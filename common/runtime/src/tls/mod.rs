//! TLS for every connection of a process: one certificate verifier and one way to build a client configuration.
//!
//! [`TlsContext`] serves the cluster's own ports. [`client`] serves Kafka, PostgreSQL and the schema registry. [`keystore`]
//! reads PEM, JKS and PKCS#12 for both. The MySQL driver accepts no custom verifier, so it gets only the certificates.

pub mod client;
mod context;
pub mod keystore;
mod legacy_certificate;
pub(crate) mod listener;
mod subject;
mod verifier;

pub use client::{ClientTls, ClientTlsError, ReloadingTls, StoreSource};
pub use context::{TlsContext, is_certificate_rejection};
pub use verifier::ServerCheck;

use rustls::crypto::CryptoProvider;
use std::sync::Arc;

fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
