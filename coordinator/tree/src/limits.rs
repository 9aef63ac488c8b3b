//! The bounds of the tree. A request beyond one gets `QuotaExceeded`; deletes and writes that shrink the tree always pass.
//!
//! Every coordinator must reach the same result. So [`TreeLimits`] are set by a log entry, and changing one of the constants
//! needs a new feature level.

use holdfast_proto::zookeeper as pb;

use crate::node::{NodeLifetime, Znode};
use crate::tree::DataTree;
use crate::wire::{ErrorCode, FRAME_BYTES_MAX};

/// The bytes of all paths, all data and all distinct ACLs, until a leader sets the limits.
pub const TREE_BYTES_MAX: u64 = 256 << 20;
/// The nodes of the tree, until a leader sets the limits.
pub const NODES_MAX: usize = 1_000_000;
pub const SESSIONS_MAX: usize = 100_000;
/// The ephemeral nodes of one session, all of which one log entry deletes.
pub const SESSION_EPHEMERALS_MAX: usize = 100_000;
/// The entries of one ACL. Every operation on a node may go through those with the scheme `ip`.
pub const ACL_ENTRIES_MAX: usize = 1_000;
/// The bytes of one ACL, after the scheme `auth` is expanded.
pub const ACL_BYTES_MAX: u64 = 128 << 10;
/// The data and names in the reply to one `multiRead`, which can otherwise ask for one large node 50,000 times.
pub const MULTI_READ_BYTES_MAX: usize = 16 << 20;
/// The servers whose sequence numbers are stored. One more evicts the least recently used.
pub const ORIGINS_MAX: usize = 4_096;

/// The nodes that a full tree has in reserve for locks: one for each session.
pub const RESERVE_NODES: u64 = SESSIONS_MAX as u64;
pub const RESERVE_BYTES: u64 = 32 << 20;
/// A larger node is not a lock, and does not get into the reserve.
pub const RESERVE_NODE_BYTES_MAX: u64 = 64 << 10;
/// A session with this many ephemeral nodes does not get into the reserve. It may be the one that has filled the tree.
pub const RESERVE_SESSION_EPHEMERALS_MAX: usize = 10_000;

/// The limits that are settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TreeLimits {
    pub nodes_max: u64,
    /// The bytes of all paths, all data and all distinct ACLs.
    pub bytes_max: u64,
    /// The length of a client's frame. The servers enforce it.
    pub request_bytes_max: usize,
}

impl TreeLimits {
    /// Those of a tree whose limits no leader has set. Such a tree has no reserve.
    pub const FIXED: Self = Self {
        nodes_max: NODES_MAX as u64,
        bytes_max: TREE_BYTES_MAX,
        request_bytes_max: FRAME_BYTES_MAX,
    };
}

impl From<pb::LimitsRecord> for TreeLimits {
    fn from(record: pb::LimitsRecord) -> Self {
        Self {
            nodes_max: record.nodes_max,
            bytes_max: record.bytes_max,
            request_bytes_max: usize::try_from(record.request_bytes_max).unwrap_or(usize::MAX),
        }
    }
}

impl From<TreeLimits> for pb::LimitsRecord {
    fn from(limits: TreeLimits) -> Self {
        Self {
            nodes_max: limits.nodes_max,
            bytes_max: limits.bytes_max,
            request_bytes_max: limits.request_bytes_max as u64,
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TreeSize {
    pub(crate) nodes: u64,
    pub(crate) bytes: u64,
}

impl TreeSize {
    /// A limit may have been lowered below the size, so only what grows is compared.
    fn fits(self, growth: Self, limit: Self) -> bool {
        (growth.nodes == 0 || self.nodes + growth.nodes <= limit.nodes)
            && (growth.bytes == 0 || self.bytes + growth.bytes <= limit.bytes)
    }
}

impl DataTree {
    pub fn limits(&self) -> TreeLimits {
        self.limits.unwrap_or(TreeLimits::FIXED)
    }

    /// The limits that a leader has set.
    pub fn stored_limits(&self) -> Option<TreeLimits> {
        self.limits
    }

    /// Whether the tree may grow by this much, with so many halves of the reserve.
    fn has_room(&self, growth: TreeSize, halves: u64) -> bool {
        let limits = self.limits();
        let limit = TreeSize {
            nodes: limits.nodes_max.saturating_add(RESERVE_NODES / 2 * halves),
            bytes: limits.bytes_max.saturating_add(RESERVE_BYTES / 2 * halves),
        };
        let size = TreeSize {
            nodes: self.nodes.len() as u64,
            bytes: self.nodes.bytes(),
        };
        size.fits(growth, limit)
    }

    /// Checks that the tree may grow by this much for a new or changed node.
    pub(crate) fn check_room(&self, path: &str, node: &Znode, growth: TreeSize) -> Result<(), ErrorCode> {
        if self.has_room(growth, 0) || self.has_reserve(path, node, growth) {
            Ok(())
        } else {
            Err(ErrorCode::QuotaExceeded)
        }
    }

    fn has_reserve(&self, path: &str, node: &Znode, growth: TreeSize) -> bool {
        let node_bytes = match growth.nodes {
            0 => (path.len() + node.data.len()) as u64 + growth.bytes,
            _ => growth.bytes,
        };
        if self.limits.is_none() || node_bytes > RESERVE_NODE_BYTES_MAX {
            return false;
        }
        let reserve = TreeSize {
            nodes: RESERVE_NODES,
            bytes: RESERVE_BYTES,
        };
        match node.lifetime {
            NodeLifetime::Ephemeral { session } => {
                let owned = self.session(session).map_or(0, |owner| owner.ephemeral_count());
                // The second condition serves a tree that is far above a lowered limit.
                owned < RESERVE_SESSION_EPHEMERALS_MAX
                    && (self.has_room(growth, 2) || self.nodes.ephemerals().fits(growth, reserve))
            }
            // Curator's locks have containers as parents, which are deleted whenever the lock is free.
            NodeLifetime::Container => self.has_room(growth, 1),
            NodeLifetime::Persistent | NodeLifetime::Ttl { .. } => false,
        }
    }
}
