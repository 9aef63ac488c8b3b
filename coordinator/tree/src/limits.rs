//! The bounds of the tree. A request beyond one gets `QuotaExceeded`; deletes and writes that shrink the tree always pass.
//!
//! They are constants because every coordinator must reach the same result. Changing one needs a new feature level.

/// The bytes of all paths, all data and all distinct ACLs.
pub const TREE_BYTES_MAX: u64 = 256 << 20;
/// The nodes of the tree.
pub const NODES_MAX: usize = 1_000_000;
/// The open sessions.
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
