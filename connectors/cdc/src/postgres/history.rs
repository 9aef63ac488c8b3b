//! Tells whether a server's log is the one that a position was read from.

use serde::{Deserialize, Serialize};

/// What identifies the log before a position.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WalHistory {
    /// The server's major version.
    pub version: u32,
}
