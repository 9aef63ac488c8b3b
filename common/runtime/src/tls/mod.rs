//! TLS for every connection of a process: one certificate verifier and one way to build a client configuration.
//!
//! [`TlsContext`] serves the cluster's own ports. [`client`] serves Kafka, PostgreSQL and the schema registry. [`keystore`]
//! reads PEM, JKS and PKCS#12 for both. The MySQL driver accepts no custom verifier, so it gets only the certificates.

pub mod client;
mod configs;
mod context;
mod issued;
pub mod keystore;
mod legacy_certificate;
pub(crate) mod listener;
mod subject;
mod verifier;

pub use client::{ClientTls, ClientTlsError, ReloadingTls, StoreSource};
pub(crate) use context::PeerRights;
pub use context::{TlsContext, is_certificate_rejection};
pub(crate) use issued::OwnCertificate;
pub use issued::authority_pem;
pub use listener::requires_tls;
pub use verifier::ServerCheck;

use rustls::crypto::CryptoProvider;
use std::sync::Arc;

/// The cryptography of every TLS connection.
#[must_use]
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the alternative needs a long C build"
)]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
