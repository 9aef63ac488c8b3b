//! The `zookeeper.*` settings of a server.

use crate::{ZooKeeperError, jaas};
use holdfast_common::config::{Configuration, options};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// It has passwords, and so no `Debug`.
pub(crate) struct ServerSettings {
    pub(crate) bind_address: String,
    pub(crate) port: Option<u16>,
    pub(crate) secure_port: Option<u16>,
    pub(crate) session_timeout_ms_min: i32,
    pub(crate) session_timeout_ms_max: i32,
    /// 0 for no limit.
    pub(crate) connections_max: u32,
    /// From one address; 0 for no limit.
    pub(crate) client_connections_max: u32,
    pub(crate) watches_max: usize,
    pub(crate) words: Vec<String>,
    /// Passwords by user.
    pub(crate) sasl_users: BTreeMap<String, String>,
    pub(crate) requires_sasl: bool,
    pub(crate) super_digest: Option<String>,
    /// The coordinator's id; 0 for a gateway.
    pub(crate) server_id: u64,
}

/// Reads the `zookeeper.*` settings and the JAAS file as a start would.
///
/// # Errors
/// What a start would fail with.
pub fn check_settings(config: &Configuration) -> Result<(), ZooKeeperError> {
    ServerSettings::read(config, 0).map(drop)
}

impl ServerSettings {
    pub(crate) fn read(config: &Configuration, server_id: u64) -> Result<Self, ZooKeeperError> {
        let sasl_users = match config
            .get_optional(&options::ZOOKEEPER_JAAS_FILE)?
            .map(PathBuf::from)
        {
            Some(path) => jaas::read_users(&path).map_err(|source| ZooKeeperError::Jaas { path, source })?,
            None => BTreeMap::new(),
        };
        let requires_sasl = config.get(&options::ZOOKEEPER_SASL_REQUIRED)?;
        if requires_sasl && sasl_users.is_empty() {
            return Err(ZooKeeperError::SaslWithoutUsers);
        }
        // A granted timeout of 0 would tell the client that its session has expired.
        let millis = |timeout: Duration| i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX).max(1);
        let words = config.get(&options::ZOOKEEPER_WORDS)?;
        Ok(Self {
            bind_address: config.get(&options::ZOOKEEPER_BIND_ADDRESS)?,
            port: config.get_optional(&options::ZOOKEEPER_PORT)?,
            secure_port: config.get_optional(&options::ZOOKEEPER_SECURE_PORT)?,
            session_timeout_ms_min: millis(config.get(&options::ZOOKEEPER_TIMEOUT_MIN)?),
            session_timeout_ms_max: millis(config.get(&options::ZOOKEEPER_TIMEOUT_MAX)?),
            connections_max: config.get(&options::ZOOKEEPER_CONNECTIONS_MAX)?,
            client_connections_max: config.get(&options::ZOOKEEPER_CLIENT_CONNECTIONS_MAX)?,
            watches_max: config.get(&options::ZOOKEEPER_WATCHES_MAX)? as usize,
            words: words.split(',').map(|word| word.trim().to_owned()).collect(),
            sasl_users,
            requires_sasl,
            super_digest: config.get_optional(&options::ZOOKEEPER_SUPER_DIGEST)?,
            server_id,
        })
    }

    pub(crate) fn has_port(&self) -> bool {
        self.port.is_some() || self.secure_port.is_some()
    }

    /// The timeout that a client is granted.
    pub(crate) fn session_timeout_ms(&self, requested_ms: i32) -> i32 {
        requested_ms
            .max(self.session_timeout_ms_min)
            .min(self.session_timeout_ms_max)
    }
}
