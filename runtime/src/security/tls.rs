//! One door's TLS, for listening and for dialling: from the settings over the files to rustls.

use super::keystore::{self, Contents};
use super::trust::Trust;
use super::{Door, SecurityError};
use crate::Stream;
use holdfast_common::config::address::bare;
use holdfast_common::config::{ConfigOption, Configuration, options};
use holdfast_common::limits::CONNECT_DEADLINE;
use parking_lot::Mutex;
use rustls::client::Resumption;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The log takes one failed handshake in this time, so that strangers cannot fill it.
const COMPLAINT_PAUSE: Duration = Duration::from_secs(10);

type Key = &'static ConfigOption<String>;

struct Keys {
    enabled: &'static ConfigOption<bool>,
    keystore: Key,
    keystore_password: Key,
    key_file: Key,
    key_password: Key,
    truststore: Key,
    truststore_password: Key,
    fingerprint: Key,
}

fn keys(door: Door) -> Keys {
    match door {
        Door::Internal => Keys {
            enabled: &options::SSL_INTERNAL,
            keystore: &options::SSL_INTERNAL_KEYSTORE,
            keystore_password: &options::SSL_INTERNAL_KEYSTORE_PASSWORD,
            key_file: &options::SSL_INTERNAL_KEY_FILE,
            key_password: &options::SSL_INTERNAL_KEY_PASSWORD,
            truststore: &options::SSL_INTERNAL_TRUSTSTORE,
            truststore_password: &options::SSL_INTERNAL_TRUSTSTORE_PASSWORD,
            fingerprint: &options::SSL_INTERNAL_FINGERPRINT,
        },
        Door::Rest => Keys {
            enabled: &options::SSL_REST,
            keystore: &options::SSL_REST_KEYSTORE,
            keystore_password: &options::SSL_REST_KEYSTORE_PASSWORD,
            key_file: &options::SSL_REST_KEY_FILE,
            key_password: &options::SSL_REST_KEY_PASSWORD,
            truststore: &options::SSL_REST_TRUSTSTORE,
            truststore_password: &options::SSL_REST_TRUSTSTORE_PASSWORD,
            fingerprint: &options::SSL_REST_FINGERPRINT,
        },
    }
}

/// A file as it was read.
#[derive(PartialEq)]
struct Store {
    key: &'static str,
    path: String,
    bytes: Vec<u8>,
}

impl Store {
    fn read(config: &Configuration, option: Key) -> Result<Option<Self>, SecurityError> {
        let Some(path) = config.get_optional(option)? else {
            return Ok(None);
        };
        let key = option.info.key;
        let bytes = keystore::read(&path).map_err(|e| SecurityError::file(key, &path, e))?;
        Ok(Some(Self { key, path, bytes }))
    }

    fn wrong(&self, reason: impl ToString) -> SecurityError {
        SecurityError::file(self.key, &self.path, reason)
    }

    fn open(&self, password: &str, key_password: Option<&str>) -> Result<Contents, SecurityError> {
        keystore::open(&self.bytes, password, key_password).map_err(|e| self.wrong(e))
    }
}

#[derive(PartialEq)]
struct Stores {
    keystore: Option<Store>,
    key_file: Option<Store>,
    truststore: Option<Store>,
}

impl Stores {
    fn read(config: &Configuration, keys: &Keys) -> Result<Self, SecurityError> {
        Ok(Self {
            keystore: Store::read(config, keys.keystore)?,
            key_file: Store::read(config, keys.key_file)?,
            truststore: Store::read(config, keys.truststore)?,
        })
    }

    /// The own certificate, and its expiry since the epoch.
    fn identity(
        &self,
        config: &Configuration,
        keys: &Keys,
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
        let identity = contents.identity().map_err(|e| store.wrong(e))?;
        let (from, until) = (identity.cert.iter())
            .filter_map(|certificate| keystore::validity(certificate))
            .reduce(|a, b| (a.0.max(b.0), a.1.min(b.1)))
            .ok_or_else(|| store.wrong(keystore::Unreadable::Damaged))?;
        if !(from.as_secs()..=until.as_secs()).contains(&UnixTime::now().as_secs()) {
            let (from, until) = (keystore::date(from), keystore::date(until));
            return Err(store.wrong(format!(
                "its certificate is valid only from {from} to {until}; renew it, or correct the clock"
            )));
        }
        Ok(Some((identity, until)))
    }
}

/// What new connections use.
struct InForce {
    stores: Stores,
    client: Arc<ClientConfig>,
    /// `None` for a client without a certificate, as is the expiry.
    server: Option<Arc<ServerConfig>>,
    expires: Option<Duration>,
}

impl InForce {
    fn new(
        door: Door,
        is_mutual: bool,
        config: &Configuration,
        stores: Stores,
    ) -> Result<Self, SecurityError> {
        let keys = keys(door);
        let (identity, expires) = stores.identity(config, &keys)?.unzip();
        let password = config.get_optional(keys.truststore_password)?.unwrap_or_default();
        let (listed, checks_host) = match &stores.truststore {
            Some(store) => (
                store.open(&password, None)?.certificates,
                door == Door::Rest && config.get(&options::SSL_REST_VERIFY_HOST)?,
            ),
            // Anybody gets a certificate from a public authority: it admits no client, and a server only by its name.
            None if is_mutual => {
                return Err(SecurityError::setup(format!(
                    "set '{}'",
                    keys.truststore.info.key
                )));
            }
            None => (super::client::machine_authorities(), true),
        };
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let own = identity.as_ref().and_then(|own| own.cert.first().cloned());
        let fingerprints = config.get_optional(keys.fingerprint)?.unwrap_or_default();
        let trust = Arc::new(Trust::new(
            provider.clone(),
            listed,
            own,
            &fingerprints,
            checks_host,
        )?);
        let identity = identity.map(|own| Arc::new(SingleCertAndKey::from(own)));

        let client = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(SecurityError::setup)?
            .dangerous()
            .with_custom_certificate_verifier(trust.clone());
        let mut client = match identity.clone() {
            Some(own) => client.with_client_cert_resolver(own),
            None => client.with_no_client_auth(),
        };
        // A resumed session would not check whether the certificate has expired since.
        client.resumption = Resumption::disabled();

        let server = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(SecurityError::setup)?;
        let server = match is_mutual {
            true => server.with_client_cert_verifier(trust),
            false => server.with_no_client_auth(),
        };
        let server = identity.map(|own| {
            let mut server = server.with_cert_resolver(own);
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
            if door == Door::Internal {
                // Other gRPC libraries insist on it.
                server.alpn_protocols = vec![b"h2".to_vec()];
            }
            Arc::new(server)
        });
        Ok(Self {
            stores,
            client: Arc::new(client),
            server,
            expires,
        })
    }
}

/// The certificate that is shown at a door, and those that are accepted there.
pub struct Tls {
    pub(super) door: Door,
    pub(super) is_mutual: bool,
    config: Configuration,
    in_force: Mutex<InForce>,
    complained: Mutex<Option<Instant>>,
}

impl Tls {
    /// Reads the files that the settings name for a door.
    ///
    /// # Errors
    /// If one cannot be used, or the own certificate is not valid now.
    pub fn load(door: Door, config: &Configuration) -> Result<Arc<Self>, SecurityError> {
        let is_mutual = door == Door::Internal || config.get(&options::SSL_REST_MUTUAL)?;
        let stores = Stores::read(config, &keys(door))?;
        Ok(Arc::new(Self {
            door,
            is_mutual,
            config: config.clone(),
            in_force: Mutex::new(InForce::new(door, is_mutual, config, stores)?),
            complained: Mutex::default(),
        }))
    }

    /// As [`Self::load`], if the settings switch the door's TLS on.
    ///
    /// # Errors
    /// As there.
    pub fn if_enabled(door: Door, config: &Configuration) -> Result<Option<Arc<Self>>, SecurityError> {
        config
            .get(keys(door).enabled)?
            .then(|| Self::load(door, config))
            .transpose()
    }

    /// Compares contents: Kubernetes renews a Secret by swapping links.
    pub(super) fn renew(&self) -> Result<(), SecurityError> {
        let stores = Stores::read(&self.config, &keys(self.door))?;
        if self.in_force.lock().stores != stores {
            let renewed = InForce::new(self.door, self.is_mutual, &self.config, stores)?;
            *self.in_force.lock() = renewed;
            tracing::info!("renewed {} certificates are in force", self.door.name());
        }
        Ok(())
    }

    pub(super) fn expires_ms(&self) -> Option<u64> {
        self.in_force.lock().expires.map(|at| at.as_secs() * 1000)
    }

    pub(super) fn acceptor(&self) -> Option<TlsAcceptor> {
        self.in_force.lock().server.clone().map(TlsAcceptor::from)
    }

    /// The dialling side's handshake.
    pub(crate) async fn connect(&self, host: &str, tcp: TcpStream) -> io::Result<Stream> {
        tcp.set_nodelay(true)?;
        let name = ServerName::try_from(bare(host).to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(self.in_force.lock().client.clone());
        let stream = tokio::time::timeout(CONNECT_DEADLINE, connector.connect(name, tcp))
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "no answer to the TLS handshake"))?
            .inspect_err(|error| self.complain(host, error))?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    pub(super) fn complain(&self, peer: &str, error: &dyn std::fmt::Display) {
        let mut last = self.complained.lock();
        if last.is_none_or(|at| at.elapsed() > COMPLAINT_PAUSE) {
            *last = Some(Instant::now());
            drop(last);
            tracing::warn!(peer, %error, "a TLS handshake failed: compare 'security.ssl.{}.*' on both sides", self.door.name());
        }
    }
}

/// Whether a request failed because one side refuses the other's certificate, so that it had no effect. In TLS 1.3 a client
/// learns of that only after it has sent the request.
#[must_use]
pub fn is_refusal(error: &(dyn std::error::Error + 'static)) -> bool {
    use rustls::AlertDescription::{
        AccessDenied, BadCertificate, CertificateExpired, CertificateRequired, DecryptError, UnknownCA,
    };
    let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    match inner.and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => true,
        Some(rustls::Error::AlertReceived(alert)) => [
            AccessDenied,
            BadCertificate,
            CertificateExpired,
            CertificateRequired,
            DecryptError,
            UnknownCA,
        ]
        .contains(alert),
        _ => error.source().is_some_and(is_refusal),
    }
}
