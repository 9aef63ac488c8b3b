//! Who may connect to this process: its certificates and tokens, kept up to date with their files.
//!
//! [`Security::install`] switches the whole process. Without it, as in the simulators, every connection is plain.

pub mod client;
pub(crate) mod handshakes;
pub mod keystore;
mod plain_certificate;
mod tls;
mod tokens;
mod trust;

pub use tls::{Tls, is_refusal};
pub use tokens::{Right, Tokens, read_tokens};

use holdfast_common::clock::SharedClock;
use holdfast_common::config::{ConfigError, Configuration, options};
use holdfast_common::limits::CERTIFICATE_EXPIRY_WARNING;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::time::Instant;

/// Between two looks at the files.
const LOOK: Duration = Duration::from_secs(1);
/// A warning that still holds is repeated so often.
const REMINDER: Duration = Duration::from_secs(6 * 60 * 60);

static INSTALLED: OnceLock<Security> = OnceLock::new();

/// A kind of port. Each has its own certificates, so that a client of REST cannot join the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Door {
    /// A coordinator's RPC and a worker's data port.
    Internal,
    /// A coordinator's REST interface.
    Rest,
}

impl Door {
    /// Its word in `security.ssl.*`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Internal => "internal",
            Self::Rest => "rest",
        }
    }
}

/// Why certificates or tokens cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// A key is missing.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A file is missing or wrong.
    #[error("cannot use {path} ({key}): {reason}")]
    File {
        /// The key or variable that names it.
        key: &'static str,
        /// The file.
        path: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The library or the system refuses.
    #[error("cannot set TLS up: {0}")]
    Setup(String),
}

impl SecurityError {
    fn file(key: &'static str, path: &str, reason: impl ToString) -> Self {
        let (path, reason) = (path.to_owned(), reason.to_string());
        Self::File { key, path, reason }
    }

    fn setup(reason: impl ToString) -> Self {
        Self::Setup(reason.to_string())
    }
}

/// The certificates and tokens of a coordinator or a worker.
pub struct Security {
    doors: Vec<Arc<Tls>>,
    tokens: Option<Tokens>,
    /// Strangers can make this one thread busy with handshakes, and no other.
    runtime: Runtime,
}

impl Security {
    /// Reads what the settings name and puts it in force, if they ask for anything. Call it once, outside of a runtime.
    ///
    /// # Errors
    /// If a file cannot be used.
    pub fn install(
        config: &Configuration,
        serves_rest: bool,
        clock: SharedClock,
    ) -> Result<(), SecurityError> {
        let mut doors = Vec::from_iter(Tls::if_enabled(Door::Internal, config)?);
        let mut tokens = None;
        if serves_rest {
            // Not checked with the settings' file: `up --secure` adds the second key later.
            if config.get(&options::SSL_REST_MUTUAL)? && !config.get(&options::SSL_REST)? {
                return Err(SecurityError::setup(
                    "'security.ssl.rest.authentication-enabled' needs 'security.ssl.rest.enabled', too",
                ));
            }
            doors.extend(Tls::if_enabled(Door::Rest, config)?);
            tokens = Tokens::load(config)?;
        }
        if doors.is_empty() && tokens.is_none() {
            return Ok(());
        }
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("handshakes")
            .enable_all()
            .build()
            .map_err(SecurityError::setup)?;
        let installed = INSTALLED.get_or_init(|| Self {
            doors,
            tokens,
            runtime,
        });
        installed.runtime.spawn(installed.watch(clock));
        Ok(())
    }

    async fn watch(&'static self, clock: SharedClock) {
        let (mut told, mut since) = (Vec::new(), Instant::now());
        loop {
            let now_ms = clock.now_ms();
            let warnings = tokio::task::spawn_blocking(move || self.renew(now_ms)).await;
            let warnings = warnings.unwrap_or_else(|error| vec![error.to_string()]);
            if since.elapsed() > REMINDER {
                (told, since) = (Vec::new(), Instant::now());
            }
            for warning in warnings.iter().filter(|warning| !told.contains(*warning)) {
                tracing::warn!("{warning}");
            }
            told = warnings;
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Takes the files that have changed. Returns what an operator must see to.
    fn renew(&self, now_ms: u64) -> Vec<String> {
        let renewals = self.doors.iter().map(|tls| tls.renew());
        let mut warnings: Vec<String> = renewals
            .chain(self.tokens.iter().map(Tokens::renew))
            .filter_map(Result::err)
            .map(|error| format!("{error}; what was read before stays in force"))
            .collect();
        warnings.extend(expiries().filter_map(|(door, at_ms)| expiry_warning(door, at_ms, now_ms)));
        warnings
    }
}

/// This process's TLS at a door; `None` if that is plain.
#[must_use]
pub fn tls(door: Door) -> Option<Arc<Tls>> {
    INSTALLED
        .get()?
        .doors
        .iter()
        .find(|tls| tls.door == door)
        .cloned()
}

/// This coordinator's tokens; `None` if REST asks for none.
#[must_use]
pub fn tokens() -> Option<&'static Tokens> {
    INSTALLED.get()?.tokens.as_ref()
}

/// When this process's certificates expire, in milliseconds since the epoch.
pub fn expiries() -> impl Iterator<Item = (Door, u64)> {
    let doors = INSTALLED.get().into_iter().flat_map(|security| &security.doors);
    doors.filter_map(|tls| Some((tls.door, tls.expires_ms()?)))
}

/// What people are told of a certificate that has expired or soon will.
#[must_use]
pub fn expiry_warning(door: Door, expires_ms: u64, now_ms: u64) -> Option<String> {
    let verb = match expires_ms.checked_sub(now_ms).map(Duration::from_millis) {
        Some(left) if left > CERTIFICATE_EXPIRY_WARNING => return None,
        Some(_) => "expires",
        None => "has expired",
    };
    Some(format!(
        "the certificate in 'security.ssl.{}.keystore' {verb} at {}, and new connections fail from then on: replace the file",
        door.name(),
        keystore::date(Duration::from_millis(expires_ms))
    ))
}

/// Warns of a listener that other machines reach and that lacks a protection.
pub(crate) fn warn_if_open(door: Door, address: SocketAddr) {
    let tls = tls(door);
    let mut keys = Vec::new();
    if tls.is_none() {
        keys.push(format!("'security.ssl.{}.enabled'", door.name()));
    }
    if door == Door::Rest && tokens().is_none() && !tls.is_some_and(|tls| tls.is_mutual) {
        keys.push(format!("'{}'", options::REST_ADMIN_TOKENS.info.key));
    }
    if !keys.is_empty() && !address.ip().to_canonical().is_loopback() {
        tracing::warn!(%address, "this port is open to the network: close it with {}", keys.join(" and "));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_is_told_from_two_weeks_before() {
        let day_ms = 86_400_000;
        let on = |day: u64| expiry_warning(Door::Rest, 20 * day_ms, day * day_ms).unwrap_or_default();
        assert_eq!(on(5), "");
        assert!(on(6).contains("expires at 1970-01-21"));
        assert!(on(21).contains("has expired"));
    }
}
