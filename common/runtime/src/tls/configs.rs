//! Builds the rustls configurations of one endpoint, from the stores that the options name or from the cluster's key.

use super::issued::IssuedTls;
use super::keystore::{self, KeyStoreContents};
use super::verifier::CertificateVerifier;
use crate::security::{Endpoint, SecurityError, SecurityFileError};
use holdfast_common::config::{ConfigOption, Configuration, options};
use rustls::client::Resumption;
use rustls::pki_types::UnixTime;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use std::sync::Arc;
use std::time::Duration;

/// A client of REST that trusts only the cluster's key offers this protocol, besides HTTP. It is never selected.
const KEY_PROTOCOL: &[u8] = b"holdfast-key";

type StringOption = &'static ConfigOption<String>;

struct SslOptions {
    keystore: StringOption,
    keystore_password: StringOption,
    key_file: StringOption,
    key_password: StringOption,
    truststore: StringOption,
    truststore_password: StringOption,
    fingerprint: StringOption,
}

fn keys(endpoint: Endpoint) -> SslOptions {
    match endpoint {
        Endpoint::Internal => SslOptions {
            keystore: &options::SSL_INTERNAL_KEYSTORE,
            keystore_password: &options::SSL_INTERNAL_KEYSTORE_PASSWORD,
            key_file: &options::SSL_INTERNAL_KEY_FILE,
            key_password: &options::SSL_INTERNAL_KEY_PASSWORD,
            truststore: &options::SSL_INTERNAL_TRUSTSTORE,
            truststore_password: &options::SSL_INTERNAL_TRUSTSTORE_PASSWORD,
            fingerprint: &options::SSL_INTERNAL_FINGERPRINT,
        },
        Endpoint::Rest => SslOptions {
            keystore: &options::SSL_REST_KEYSTORE,
            keystore_password: &options::SSL_REST_KEYSTORE_PASSWORD,
            key_file: &options::SSL_REST_KEY_FILE,
            key_password: &options::SSL_REST_KEY_PASSWORD,
            truststore: &options::SSL_REST_TRUSTSTORE,
            truststore_password: &options::SSL_REST_TRUSTSTORE_PASSWORD,
            fingerprint: &options::SSL_REST_FINGERPRINT,
        },
        Endpoint::ZooKeeper => SslOptions {
            keystore: &options::SSL_ZOOKEEPER_KEYSTORE,
            keystore_password: &options::SSL_ZOOKEEPER_KEYSTORE_PASSWORD,
            key_file: &options::SSL_ZOOKEEPER_KEY_FILE,
            key_password: &options::SSL_ZOOKEEPER_KEY_PASSWORD,
            truststore: &options::SSL_ZOOKEEPER_TRUSTSTORE,
            truststore_password: &options::SSL_ZOOKEEPER_TRUSTSTORE_PASSWORD,
            fingerprint: &options::SSL_ZOOKEEPER_FINGERPRINT,
        },
    }
}

/// A file as it was read.
#[derive(PartialEq)]
struct StoreFile {
    key: &'static str,
    path: String,
    bytes: Vec<u8>,
}

impl StoreFile {
    fn read(config: &Configuration, option: StringOption) -> Result<Option<Self>, SecurityError> {
        let Some(path) = config.get_optional(option)? else {
            return Ok(None);
        };
        let key = option.info.key;
        let bytes = keystore::read(&path).map_err(|e| SecurityError::file(key, &path, e))?;
        Ok(Some(Self { key, path, bytes }))
    }

    fn invalid(&self, reason: impl Into<SecurityFileError>) -> SecurityError {
        SecurityError::file(self.key, &self.path, reason)
    }

    fn open(&self, password: &str, key_password: Option<&str>) -> Result<KeyStoreContents, SecurityError> {
        keystore::open(&self.bytes, password, key_password).map_err(|e| self.invalid(e))
    }
}

#[derive(PartialEq)]
pub(super) struct StoreFiles {
    keystore: Option<StoreFile>,
    key_file: Option<StoreFile>,
    truststore: Option<StoreFile>,
}

impl StoreFiles {
    pub(super) fn read(config: &Configuration, endpoint: Endpoint) -> Result<Self, SecurityError> {
        let keys = keys(endpoint);
        Ok(Self {
            keystore: StoreFile::read(config, keys.keystore)?,
            key_file: StoreFile::read(config, keys.key_file)?,
            truststore: StoreFile::read(config, keys.truststore)?,
        })
    }

    fn verifier(
        &self,
        endpoint: Endpoint,
        is_mutual: bool,
        config: &Configuration,
        identity: Option<&CertifiedKey>,
    ) -> Result<CertificateVerifier, SecurityError> {
        let keys = keys(endpoint);
        let password = config.get_optional(keys.truststore_password)?.unwrap_or_default();
        let (listed, checks_host) = match &self.truststore {
            Some(store) => (
                store.open(&password, None)?.certificates,
                endpoint == Endpoint::Rest && config.get(&options::SSL_REST_VERIFY_HOST)?,
            ),
            // Public authorities issue certificates to everyone: they admit no client, and a server only by its host name.
            None if is_mutual => {
                return Err(SecurityError::MissingTruststore(keys.truststore.info.key));
            }
            None => (super::client::system_roots(), true),
        };
        let own = identity.and_then(|own| own.cert.first().cloned());
        let fingerprints = config.get_optional(keys.fingerprint)?.unwrap_or_default();
        Ok(CertificateVerifier::for_cluster(
            listed,
            own,
            &fingerprints,
            checks_host,
        )?)
    }

    /// The own certificate, and its expiry since the epoch.
    fn identity(
        &self,
        config: &Configuration,
        keys: &SslOptions,
    ) -> Result<Option<(CertifiedKey, Duration)>, SecurityError> {
        let Some(store) = &self.keystore else {
            return Ok(None);
        };
        let password = config.get_optional(keys.keystore_password)?.unwrap_or_default();
        let key_password = config.get_optional(keys.key_password)?;
        let key_password = key_password.as_deref().or(Some(&password));
        let mut contents = store.open(&password, key_password)?;
        if let Some(file) = &self.key_file {
            contents.key = file.open(&password, key_password)?.key;
        }
        let identity = contents.identity().map_err(|e| store.invalid(e))?;
        let (from, until) = (identity.cert.iter())
            .filter_map(|certificate| keystore::validity(certificate))
            .reduce(|a, b| (a.0.max(b.0), a.1.min(b.1)))
            .ok_or_else(|| store.invalid(keystore::KeyStoreError::Damaged))?;
        if !(from.as_secs()..=until.as_secs()).contains(&UnixTime::now().as_secs()) {
            let (from, until) = (keystore::date(from), keystore::date(until));
            return Err(store.invalid(SecurityFileError::OutsideValidity { from, until }));
        }
        Ok(Some((identity, until)))
    }
}

/// Shows the user's own certificate, except to clients that trust only the cluster's key.
#[derive(Debug)]
struct ServerCertificates {
    shown: Arc<CertifiedKey>,
    issued: Option<Arc<CertifiedKey>>,
}

impl ResolvesServerCert for ServerCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let wants_issued = hello
            .alpn()
            .into_iter()
            .flatten()
            .any(|name| name == KEY_PROTOCOL);
        let issued = self.issued.as_ref().filter(|_| wants_issued);
        Some(issued.unwrap_or(&self.shown).clone())
    }
}

/// What new connections use.
pub(super) struct LoadedConfig {
    /// The user's own certificates, which come before those of the key.
    pub(super) stores: Option<StoreFiles>,
    pub(super) issued: Option<IssuedTls>,
    pub(super) client: Arc<ClientConfig>,
    /// `None` for a client without a certificate.
    pub(super) server: Option<Arc<ServerConfig>>,
    /// Of the user's own certificate.
    pub(super) expires: Option<Duration>,
}

impl LoadedConfig {
    pub(super) fn new(
        endpoint: Endpoint,
        is_mutual: bool,
        config: &Configuration,
        stores: Option<StoreFiles>,
        issued: Option<IssuedTls>,
    ) -> Result<Self, SecurityError> {
        let (verifier, identity, expires) = match (&stores, &issued) {
            (Some(stores), _) => {
                let (identity, expires) = stores.identity(config, &keys(endpoint))?.unzip();
                let verifier = stores.verifier(endpoint, is_mutual, config, identity.as_ref())?;
                (Arc::new(verifier), identity.map(Arc::new), expires)
            }
            (None, Some(issued)) => (issued.peers.clone(), issued.identity.clone(), None),
            (None, None) => {
                return Err(SecurityError::MissingTruststore(
                    keys(endpoint).truststore.info.key,
                ));
            }
        };
        let own = identity.clone().map(|own| Arc::new(SingleCertAndKey::from(own)));
        let mut client = super::client::with_verifier(verifier.clone(), own)?;
        // A resumed session would not check whether the certificate has expired since.
        client.resumption = Resumption::disabled();
        if stores.is_none() && endpoint == Endpoint::Rest {
            client.alpn_protocols = vec![b"http/1.1".to_vec(), KEY_PROTOCOL.to_vec()];
        }

        let server = ServerConfig::builder_with_provider(super::crypto_provider())
            .with_safe_default_protocol_versions()?;
        let server = match is_mutual {
            true => server.with_client_cert_verifier(verifier),
            false => server.with_no_client_auth(),
        };
        let server = identity.map(|shown| {
            let issued = issued.as_ref().and_then(|issued| issued.identity.clone());
            let mut server = server.with_cert_resolver(Arc::new(ServerCertificates { shown, issued }));
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
            if endpoint == Endpoint::Internal {
                // Other gRPC libraries insist on it.
                server.alpn_protocols = vec![b"h2".to_vec()];
            }
            Arc::new(server)
        });
        Ok(Self {
            stores,
            issued,
            client: Arc::new(client),
            server,
            expires,
        })
    }
}
