//! The cluster's blocklist.

use holdfast_common::config::{ConfigError, Configuration, options};

/// The settings `cluster.resource-blocklist.*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlocklistSettings {
    /// Whether the leader looks for faulty workers. An operator can block one in any case.
    pub is_enabled: bool,
    /// How long the leader's blocks last.
    pub timeout_ms: u64,
}

impl BlocklistSettings {
    /// Reads them.
    ///
    /// # Errors
    /// If a value is invalid.
    pub fn read(config: &Configuration) -> Result<Self, ConfigError> {
        let timeout = config.get(&options::BLOCKLIST_TIMEOUT)?;
        Ok(Self {
            is_enabled: config.get(&options::BLOCKLIST_ENABLED)?,
            timeout_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX),
        })
    }
}
