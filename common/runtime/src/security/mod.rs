//! The certificates and tokens of this process, reloaded when their files change.
//!
//! [`Security::install`] applies to the whole process. Without it, as in the simulators, every connection is plaintext.

pub mod cluster_files;
pub mod local_users;
mod tokens;

pub use tokens::{TokenHolder, TokenRole, Tokens, read_tokens};

use crate::tls::TlsContext;
use crate::tls::keystore::{self, KeyStoreError};
use holdfast_common::clock::SharedClock;
use holdfast_common::config::{ConfigError, Configuration, options};
use holdfast_common::limits::CERTIFICATE_EXPIRY_WARNING;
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
                SecurityFileError::InvalidToken { .. } => false,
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

/// The certificates and tokens of a coordinator, a worker or a gateway.
pub struct Security {
    contexts: Vec<Arc<TlsContext>>,
    tokens: Option<Tokens>,
    /// Unauthenticated peers can occupy only this one thread with handshakes.
    runtime: Runtime,
}

impl Security {
    /// Loads the certificates and tokens that the configuration names, if any. Call it outside of a runtime.
    /// `for_clients` lists the endpoints that the process serves besides the internal one, which every process has.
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
        let mut contexts = Vec::from_iter(TlsContext::if_enabled(Endpoint::Internal, config)?);
        let mut tokens = None;
        if for_clients.contains(&Endpoint::Rest) {
            // Not checked with the settings' file: `up --secure` adds the second key later.
            if config.get(&options::SSL_REST_MUTUAL)? && !config.get(&options::SSL_REST)? {
                return Err(SecurityError::AuthenticationWithoutTls);
            }
            contexts.extend(TlsContext::if_enabled(Endpoint::Rest, config)?);
            tokens = Tokens::load(config)?;
        }
        if for_clients.contains(&Endpoint::ZooKeeper) {
            contexts.extend(TlsContext::if_enabled(Endpoint::ZooKeeper, config)?);
        }
        if contexts.is_empty() && tokens.is_none() {
            return Ok(());
        }
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("handshakes")
            .enable_all()
            .build()
            .map_err(SecurityError::Runtime)?;
        let installed = INSTALLED.get_or_init(|| Self {
            contexts,
            tokens,
            runtime,
        });
        installed.runtime.spawn(installed.watch(clock));
        Ok(())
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
        let renewals = self.contexts.iter().map(|tls| tls.reload());
        let mut warnings: Vec<String> = renewals
            .chain(self.tokens.iter().map(Tokens::reload))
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
    INSTALLED.get()?.tokens.as_ref()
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

/// Warns of a listener that other machines reach and that lacks a protection.
pub(crate) fn warn_if_open(endpoint: Endpoint, address: SocketAddr) {
    let tls = tls(endpoint);
    let mut keys = Vec::new();
    if tls.is_none() {
        keys.push(match endpoint {
            Endpoint::ZooKeeper => format!("'{}'", options::ZOOKEEPER_SECURE_PORT.info.key),
            Endpoint::Internal | Endpoint::Rest => format!("'security.ssl.{}.enabled'", endpoint.name()),
        });
    }
    if endpoint == Endpoint::Rest && tokens().is_none() && !tls.is_some_and(|tls| tls.is_mutual) {
        keys.push(format!("'{}'", options::REST_ADMIN_TOKENS.info.key));
    }
    if !keys.is_empty() && !address.ip().to_canonical().is_loopback() {
        tracing::warn!(%address, "this port is open to the network: secure it with {}", keys.join(" and "));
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
