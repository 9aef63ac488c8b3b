//! A running server renews the REST certificate that it has issued from the cluster key.
#![allow(clippy::unwrap_used)]

use super::keys::KeyRing;
use super::{Endpoint, Security};
use crate::tls::{TlsContext, authority_pem, crypto_provider};
use holdfast_common::clock::Clock;
use holdfast_common::config::{Configuration, options};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio_rustls::TlsConnector;

const DAY_MS: u64 = 86_400_000;
const RENEWAL_DEADLINE: Duration = Duration::from_secs(60);
const CONNECT_INTERVAL: Duration = Duration::from_millis(20);

/// The time of both the server and its client.
#[derive(Debug, Default)]
struct DaysAhead(AtomicU64);

impl Clock for DaysAhead {
    fn now_ms(&self) -> u64 {
        UnixTime::now().as_secs() * 1000 + self.0.load(Ordering::Relaxed) * DAY_MS
    }
}

impl TimeProvider for DaysAhead {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_millis(self.now_ms())))
    }
}

/// A client that trusts only `ca.pem`, as `curl` does.
fn client_of(keys: &KeyRing, clock: Arc<DaysAhead>) -> TlsConnector {
    let authority = CertificateDer::from_pem_slice(authority_pem(keys).unwrap().as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(authority).unwrap();
    let config = ClientConfig::builder_with_details(crypto_provider(), clock)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    TlsConnector::from(Arc::new(config))
}

/// The server's certificate in a handshake that must succeed.
async fn shown_certificate(server: &TlsContext, client: &TlsConnector) -> Vec<u8> {
    let (near, far) = tokio::io::duplex(64 << 10);
    let connecting = client.connect(ServerName::try_from("localhost").unwrap(), near);
    let accepting = server.acceptor().unwrap().accept(far);
    let (connected, _accepted) = tokio::try_join!(connecting, accepting).unwrap();
    connected.get_ref().1.peer_certificates().unwrap()[0].to_vec()
}

#[test]
fn clients_keep_connecting_after_the_first_certificate_has_expired() {
    let (dir, keys) = (tempfile::tempdir().unwrap(), KeyRing::generate().unwrap());
    let key_file = dir.path().join("join.token");
    std::fs::write(&key_file, keys.text()).unwrap();
    let config =
        Configuration::from_pairs([(options::KEY_FILE.info.key, key_file.to_str().unwrap())]).unwrap();
    let loaded = Security::load(&config, &[Endpoint::Rest]).unwrap().unwrap();
    let security: &'static Security = Box::leak(Box::new(loaded));
    let server = security
        .contexts
        .iter()
        .find(|tls| tls.endpoint == Endpoint::Rest)
        .unwrap();
    let clock = Arc::new(DaysAhead::default());
    let client = client_of(&keys, clock.clone());
    let watcher = security.runtime.spawn(security.watch(clock.clone()));
    let connections = async {
        // The first certificate expires on day 180, and the second on day 280.
        for day in [100, 200, 300] {
            let previous = shown_certificate(server, &client).await;
            clock.0.store(day, Ordering::Relaxed);
            while shown_certificate(server, &client).await == previous {
                tokio::time::sleep(CONNECT_INTERVAL).await;
            }
        }
    };
    let renewed = security
        .runtime
        .block_on(async { tokio::time::timeout(RENEWAL_DEADLINE, connections).await });
    watcher.abort();
    assert!(renewed.is_ok(), "the certificate was not renewed");
}
