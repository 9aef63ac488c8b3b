//! The TLS settings and the bearer token with which a client calls a secured cluster.

use holdfast_common::config::{Configuration, options};
use holdfast_runtime::security::keys::KeyRing;
use holdfast_runtime::security::{Endpoint, SecurityError, configured_keys, read_tokens};
use holdfast_runtime::tls::TlsContext;
use std::sync::Arc;

/// Environment variable that names a client's file of `security.*` settings.
pub const CLIENT_CONFIG_VARIABLE: &str = "HOLDFAST_CLIENT_CONFIG";

/// A client's TLS settings and token. The default has neither.
#[derive(Default)]
pub struct RestCredentials {
    /// `None` for plain HTTP.
    pub tls: Option<Arc<TlsContext>>,
    /// Sent as a bearer token.
    pub token: Option<String>,
}

impl RestCredentials {
    /// The credentials that the `security.*` settings name.
    ///
    /// # Errors
    /// If a certificate, key or token file cannot be read.
    pub fn from_config(config: &Configuration) -> Result<Self, SecurityError> {
        match configured_keys(config)? {
            Some(keys) if !config.get(&options::SSL_REST_MUTUAL)? => Self::from_keys(&keys),
            keys => Ok(Self {
                tls: TlsContext::if_enabled(Endpoint::Rest, config)?,
                token: configured_token(config)?.or(keys.map(|keys| keys.bearer())),
            }),
        }
    }

    /// The credentials of a key or a derived token. They trust only the cluster that has the key.
    ///
    /// # Errors
    /// If TLS cannot be set up.
    pub fn from_keys(keys: &KeyRing) -> Result<Self, SecurityError> {
        Ok(Self {
            tls: Some(TlsContext::of_keys(Endpoint::Rest, keys)?),
            token: Some(keys.bearer()),
        })
    }
}

/// The first admin token of the settings, or else the first read-only token.
///
/// # Errors
/// If a token file cannot be read.
pub fn configured_token(config: &Configuration) -> Result<Option<String>, SecurityError> {
    for option in [&options::REST_ADMIN_TOKENS, &options::REST_READ_ONLY_TOKENS] {
        if let Some(file) = config.get_optional(option)?
            && let Some(token) = read_tokens(option.info.key, &file)?.into_iter().next()
        {
            return Ok(Some(token));
        }
    }
    Ok(None)
}
