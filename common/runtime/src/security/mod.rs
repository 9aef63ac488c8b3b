//! The certificates and tokens of this process, reloaded when their files change.
//!
//! [`Security::install`] applies to the whole process. Without it, as in the simulators, every connection is plaintext.

pub mod cluster_files;
pub mod exposure;
pub mod keys;
pub mod local_users;
#[cfg(test)]
mod renewal_tests;
mod tokens;

pub use tokens::{TokenHolder, TokenRole, Tokens, read_tokens};

use crate::tls::keystore::{self, KeyStoreError};
use crate::tls::{OwnCertificate, TlsContext};
use holdfast_common::clock::SharedClock;
use holdfast_common::config::address::{bare, is_unspecified};
use holdfast_common::config::peers::host_of;
use holdfast_common::config::{ConfigError, Configuration, options, validation};
use holdfast_common::limits::CERTIFICATE_EXPIRY_WARNING;
use keys::{KeyError, KeyKind, KeyRing};
use parking_lot::Mutex;
use rustls::pki_types::{ServerName, UnixTime};
use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::time::Instant;

/// Between two looks at the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// A warning that still holds is repeated so often.
const WARNING_REPEAT_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);

static INSTALLED: OnceLock<Security> = OnceLock::new();

/// A kind of port. Each has its own certificates, so that a client of REST cannot join the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Endpoint {
    /// A coordinator's RPC and a worker's data port.
    Internal,
    /// A coordinator's REST interface.
    Rest,
    /// The port at which a coordinator or a gateway serves ZooKeeper's clients with TLS.
    ZooKeeper,
}

impl Endpoint {
    /// Its word in `security.ssl.*`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Internal => "internal",
            Self::Rest => "rest",
            Self::ZooKeeper => "zookeeper",
        }
    }

    /// The endpoint with this [`name`](Self::name).
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let all = [Self::Internal, Self::Rest, Self::ZooKeeper];
        all.into_iter().find(|endpoint| endpoint.name() == name)
    }
}

/// Why certificates or tokens cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// An option is missing or invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A file is missing or invalid.
    #[error("cannot use {path} ({key}): {source}")]
    File {
        /// The option or environment variable that names the file.
        key: &'static str,
        path: String,
        /// What is wrong with it.
        source: SecurityFileError,
    },
    /// Mutual TLS needs the truststore of this option.
    #[error("failed to set up TLS: set '{0}'")]
    MissingTruststore(&'static str),
    /// Client authentication is enabled on a REST port without TLS.
    #[error(
        "failed to set up TLS: 'security.ssl.rest.authentication-enabled' needs 'security.ssl.rest.enabled', too"
    )]
    AuthenticationWithoutTls,
    /// The truststore has no usable certificate.
    #[error("failed to set up TLS: {0}; name a truststore with certificates in it")]
    EmptyTruststore(#[from] rustls::server::VerifierBuilderError),
    #[error("failed to set up TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// The key yields no certificate.
    #[error("failed to set up TLS: {0}")]
    Key(#[from] KeyError),
    /// An item of `security.loopback.allowed-users` names nothing.
    #[error(
        "'security.loopback.allowed-users' has '{0}', which is no user or @group of this machine; correct or remove it"
    )]
    UnknownUser(String),
    /// The thread for handshakes could not be started.
    #[error("failed to set up TLS: {0}")]
    Runtime(#[source] std::io::Error),
}

/// What is wrong with a keystore, a truststore or a token file.
#[derive(Debug, thiserror::Error)]
pub enum SecurityFileError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// It is not a usable store.
    #[error(transparent)]
    KeyStore(#[from] KeyStoreError),
    /// It has no usable key of the cluster.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// Its certificate has expired or is not valid yet.
    #[error("its certificate is valid only from {from} to {until}; renew it, or correct the clock")]
    OutsideValidity {
        /// The start of the validity period.
        from: der::DateTime,
        until: der::DateTime,
    },
    /// A line of a token file is not a token.
    #[error(
        "invalid token on line {line}; expected {} or more ASCII characters without spaces",
        tokens::TOKEN_BYTES_MIN
    )]
    InvalidToken {
        /// Counted from 1.
        line: usize,
    },
}

impl SecurityError {
    /// Whether a renewal that is late or half done explains the error, so that a process waits for it. Other errors, such as a
    /// wrong password, need other settings.
    #[must_use]
    pub fn awaits_renewal(&self) -> bool {
        use KeyStoreError::{Damaged, NoCertificate, NoKey};
        match self {
            Self::File { source, .. } => match source {
                SecurityFileError::Io(error) => error.kind() == std::io::ErrorKind::NotFound,
                SecurityFileError::KeyStore(error) => matches!(error, Damaged | NoCertificate | NoKey),
                SecurityFileError::OutsideValidity { .. } => true,
                SecurityFileError::InvalidToken { .. } | SecurityFileError::Key(_) => false,
            },
            Self::EmptyTruststore(_) => true,
            _ => false,
        }
    }

    pub(crate) fn file(key: &'static str, path: &str, source: impl Into<SecurityFileError>) -> Self {
        Self::File {
            key,
            path: path.to_owned(),
            source: source.into(),
        }
    }
}

/// The file of `security.key-file`, and what it had when it was last usable.
struct ProcessKeyFile {
    path: String,
    /// The kind that the process needs.
    kind: KeyKind,
    current: Mutex<KeyRing>,
}

impl ProcessKeyFile {
    fn read(path: &str, needed: KeyKind) -> Result<KeyRing, SecurityError> {
        let key = options::KEY_FILE.info.key;
        let keys = KeyRing::read_named(key, path)?;
        let found = keys.kind();
        keys.derive(needed)
            .ok_or_else(|| SecurityError::file(key, path, KeyError::WrongKind { found, needed }))
    }

    /// Whether the keys have changed.
    fn reload(&self) -> Result<bool, SecurityError> {
        let keys = Self::read(&self.path, self.kind)?;
        let is_changed = std::mem::replace(&mut *self.current.lock(), keys.clone()) != keys;
        if is_changed {
            tracing::info!(keys = keys.ids().join(","), "reloaded the cluster's keys");
        }
        Ok(is_changed)
    }
}

/// The keys that the settings name, if any.
///
/// # Errors
/// If their file cannot be used.
pub fn configured_keys(config: &Configuration) -> Result<Option<KeyRing>, SecurityError> {
    let read = |path: String| KeyRing::read_named(options::KEY_FILE.info.key, &path);
    config.get_optional(&options::KEY_FILE)?.map(read).transpose()
}

/// The names and addresses by which clients may know a coordinator's REST port.
fn rest_names(config: &Configuration) -> Vec<String> {
    let options = [
        &options::REST_ADDRESS,
        &options::REST_BIND_ADDRESS,
        &options::REST_ALLOWED_HOSTS,
    ];
    let mut lists = Vec::from_iter(
        options
            .into_iter()
            .filter_map(|option| config.get_optional(option).ok()?),
    );
    lists.extend(validation::own_entry(config).map(|(_, address)| address));
    lists.extend(std::fs::read_to_string("/proc/sys/kernel/hostname"));
    lists.push("localhost,127.0.0.1,::1".to_owned());
    let items = lists.iter().flat_map(|list| list.split(',')).map(str::trim);
    let host = |item: &str| {
        let is_name = |name: &&str| ServerName::try_from(*name).is_ok() && !is_unspecified(name);
        let candidates = [Some(item), host_of(item)].into_iter().flatten();
        candidates.map(bare).find(is_name).map(str::to_owned)
    };
    Vec::from_iter(std::collections::BTreeSet::from_iter(items.filter_map(host)))
}

/// The certificates and tokens of a coordinator, a worker or a gateway.
pub struct Security {
    contexts: Vec<Arc<TlsContext>>,
    tokens: Option<Tokens>,
    key_file: Option<ProcessKeyFile>,
    /// Unauthenticated peers can occupy only this one thread with handshakes.
    runtime: Runtime,
}

impl Security {
    /// Loads the certificates and tokens that the configuration names, if any. Call it outside of a runtime.
    /// `for_clients` lists the endpoints that the process serves besides the internal one, which every process has. A worker
    /// serves none, and needs only the workers' key.
    ///
    /// # Errors
    /// If a file cannot be used. The call can then be repeated.
    pub fn install(
        config: &Configuration,
        for_clients: &[Endpoint],
        clock: SharedClock,
    ) -> Result<(), SecurityError> {
        local_users::install(config)?;
        cluster_files::install(config);
        exposure::set_insecure(config.get(&options::INSECURE)?);
        if let Some(loaded) = Self::load(config, for_clients)? {
            let installed = INSTALLED.get_or_init(|| loaded);
            installed.runtime.spawn(installed.watch(clock));
        }
        Ok(())
    }

    /// `None` if the process has neither TLS nor tokens.
    fn load(config: &Configuration, for_clients: &[Endpoint]) -> Result<Option<Self>, SecurityError> {
        let kind = match for_clients {
            [] => KeyKind::Worker,
            _ => KeyKind::Cluster,
        };
        let path = config.get_optional(&options::KEY_FILE)?;
        let keys = path
            .as_deref()
            .map(|path| ProcessKeyFile::read(path, kind))
            .transpose()?;
        let own = keys.as_ref().map(|keys| (keys, OwnCertificate::Internal(kind)));
        let mut contexts = Vec::from_iter(TlsContext::of_process(Endpoint::Internal, config, own)?);
        let mut tokens = None;
        if for_clients.contains(&Endpoint::Rest) {
            // Not checked with the settings' file: `up --secure` adds the second key later.
            if config.get(&options::SSL_REST_MUTUAL)? && !config.get(&options::SSL_REST)? {
                return Err(SecurityError::AuthenticationWithoutTls);
            }
            let own = keys
                .as_ref()
                .map(|keys| (keys, OwnCertificate::Rest(rest_names(config))));
            contexts.extend(TlsContext::of_process(Endpoint::Rest, config, own)?);
            tokens = Tokens::load(config, keys.as_ref())?;
        }
        if for_clients.contains(&Endpoint::ZooKeeper) {
            contexts.extend(TlsContext::of_process(Endpoint::ZooKeeper, config, None)?);
        }
        if contexts.is_empty() && tokens.is_none() {
            return Ok(None);
        }
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("handshakes")
            .enable_all()
            .build()
            .map_err(SecurityError::Runtime)?;
        Ok(Some(Self {
            contexts,
            tokens,
            key_file: path.zip(keys).map(|(path, keys)| ProcessKeyFile {
                path,
                kind,
                current: Mutex::new(keys),
            }),
            runtime,
        }))
    }

    async fn watch(&'static self, clock: SharedClock) {
        let (mut logged, mut since) = (Vec::new(), Instant::now());
        loop {
            let now_ms = clock.now_ms();
            let warnings = tokio::task::spawn_blocking(move || self.reload(now_ms)).await;
            let warnings = warnings.unwrap_or_else(|error| vec![error.to_string()]);
            if since.elapsed() > WARNING_REPEAT_INTERVAL {
                (logged, since) = (Vec::new(), Instant::now());
            }
            for warning in warnings.iter().filter(|warning| !logged.contains(*warning)) {
                tracing::warn!("{warning}");
            }
            logged = warnings;
            tokio::time::sleep(RELOAD_INTERVAL).await;
        }
    }

    /// Takes the files that have changed. Returns what an operator must see to.
    fn reload(&self, now_ms: u64) -> Vec<String> {
        let key_change = self.key_file.as_ref().map_or(Ok(false), ProcessKeyFile::reload);
        let keys = self.key_file.as_ref().map(|file| file.current.lock().clone());
        let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms));
        let mut outcomes = Vec::from_iter(self.contexts.iter().map(|tls| tls.reload(keys.as_ref(), now)));
        outcomes.extend(self.tokens.iter().map(Tokens::reload));
        if let (Ok(true), Some(keys)) = (&key_change, &keys) {
            self.tokens.iter().for_each(|tokens| tokens.derive_from(keys));
            exposure::note_trust_change();
        }
        let mut warnings: Vec<String> = outcomes
            .into_iter()
            .chain([key_change.map(drop)])
            .filter_map(Result::err)
            .map(|error| format!("{error}; the previously loaded contents stay in use"))
            .collect();
        warnings.extend(expiries().filter_map(|(endpoint, at_ms)| expiry_warning(endpoint, at_ms, now_ms)));
        warnings
    }
}

/// This process's TLS at an endpoint; `None` if that is plain.
#[must_use]
pub fn tls(endpoint: Endpoint) -> Option<Arc<TlsContext>> {
    INSTALLED
        .get()?
        .contexts
        .iter()
        .find(|tls| tls.endpoint == endpoint)
        .cloned()
}

/// The runtime on which handshakes run, if the process has TLS or tokens.
pub(crate) fn handshake_runtime() -> Option<tokio::runtime::Handle> {
    Some(INSTALLED.get()?.runtime.handle().clone())
}

/// This coordinator's tokens; `None` if REST asks for none.
#[must_use]
pub fn tokens() -> Option<&'static Tokens> {
    known_tokens().filter(|tokens| tokens.are_required())
}

/// The tokens that this coordinator recognises, also while REST asks for none.
#[must_use]
pub fn known_tokens() -> Option<&'static Tokens> {
    INSTALLED.get()?.tokens.as_ref()
}

/// This process's present keys, of the kind that its role needs.
#[must_use]
pub fn key_ring() -> Option<KeyRing> {
    Some(INSTALLED.get()?.key_file.as_ref()?.current.lock().clone())
}

/// When this process's certificates expire, in milliseconds since the epoch.
pub fn expiries() -> impl Iterator<Item = (Endpoint, u64)> {
    let contexts = INSTALLED
        .get()
        .into_iter()
        .flat_map(|security| &security.contexts);
    contexts.filter_map(|tls| Some((tls.endpoint, tls.expires_ms()?)))
}

/// The one of [`expiries`] that comes first.
#[must_use]
pub fn first_expiry() -> Option<(Endpoint, u64)> {
    expiries().min_by_key(|(_, at_ms)| *at_ms)
}

/// The host of the last process of the cluster that this one has recently refused for an expired certificate.
#[must_use]
pub fn expired_peer() -> Option<String> {
    tls(Endpoint::Internal)?.expired_peer()
}

/// The warning for a certificate that has expired or soon will.
#[must_use]
pub fn expiry_warning(endpoint: Endpoint, expires_ms: u64, now_ms: u64) -> Option<String> {
    let verb = match expires_ms.checked_sub(now_ms).map(Duration::from_millis) {
        Some(left) if left > CERTIFICATE_EXPIRY_WARNING => return None,
        Some(_) => "expires",
        None => "has expired",
    };
    Some(format!(
        "the certificate in 'security.ssl.{}.keystore' {verb} at {}, and new connections fail from then on: replace the file",
        endpoint.name(),
        keystore::date(Duration::from_millis(expires_ms))
    ))
}

/// Keeps other users from a directory with secrets or state. `closed` has the permission bits to remove. The directory may
/// belong to another user who shares it, so a failure is only logged.
pub fn make_private(directory: &Path, closed: u32) {
    let restricted = directory
        .metadata()
        .and_then(|metadata| match metadata.mode() & closed {
            0 => Ok(()),
            _ => std::fs::set_permissions(directory, Permissions::from_mode(metadata.mode() & !closed)),
        });
    if let Err(error) = restricted {
        let path = directory.display();
        tracing::warn!(%path, %error, "failed to keep other users from this directory; restrict its permissions");
    }
}

/// Whether these settings keep strangers from an endpoint, and encrypt it.
///
/// # Errors
/// If a setting is invalid.
pub fn is_protected(endpoint: Endpoint, config: &Configuration) -> Result<bool, ConfigError> {
    let has_key = config.is_set(options::KEY_FILE.info.key);
    let token_files = [&options::REST_ADMIN_TOKENS, &options::REST_READ_ONLY_TOKENS];
    let has_tokens = token_files.iter().any(|option| config.is_set(option.info.key));
    Ok(match endpoint {
        Endpoint::Internal => has_key || config.get(&options::SSL_INTERNAL)?,
        Endpoint::Rest => {
            has_key
                || config.get(&options::SSL_REST)? && (has_tokens || config.get(&options::SSL_REST_MUTUAL)?)
        }
        Endpoint::ZooKeeper => config.is_set(options::ZOOKEEPER_SECURE_PORT.info.key),
    })
}

/// Warns of a port for ZooKeeper's clients that other machines reach without TLS. Other open ports are problems of the cluster.
pub(crate) fn warn_if_open(endpoint: Endpoint, address: SocketAddr) {
    if endpoint == Endpoint::ZooKeeper
        && tls(endpoint).is_none()
        && !address.ip().to_canonical().is_loopback()
    {
        let key = options::ZOOKEEPER_SECURE_PORT.info.key;
        tracing::warn!(%address, "this port is open to the network: secure it with '{key}'");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_is_reported_a_month_ahead() {
        let day_ms = 86_400_000;
        let on = |day: u64| expiry_warning(Endpoint::Rest, 36 * day_ms, day * day_ms).unwrap_or_default();
        assert_eq!(on(5), "");
        assert!(on(6).contains("expires at 1970-02-06"));
        assert!(on(37).contains("has expired"));
    }
}
