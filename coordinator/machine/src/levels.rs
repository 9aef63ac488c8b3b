//! The feature levels at which the state machine's rules changed.
//!
//! Coordinators replay old entries from different snapshots and must reach the same state, so these rules stay for ever. A leader
//! proposes nothing below [`holdfast_common::features::LEVEL_MIN`], and no other crate knows these levels.

/// The level of the first release, whose entries name none.
pub(crate) const FIRST_LEVEL: u32 = 1;
/// A job with a corrupt checkpoint may be blocked instead of falling back.
pub(crate) const DAMAGE_RECOVERY: u32 = 3;
/// Snapshot storage has the cluster's job records.
pub(crate) const JOB_RECORDS: u32 = 3;
/// One entry may hold many key-value writes.
pub(crate) const KV_BATCHES: u32 = 3;
/// The state has SQL catalogs.
pub(crate) const PERSISTENT_CATALOGS: u32 = 3;
/// The state has ZooKeeper's data tree.
pub(crate) const ZOOKEEPER: u32 = 3;
/// The catalogs, the key-value store and ZooKeeper's tree can be restored from a backup.
pub(crate) const BACKUPS: u32 = 4;
/// The state has the blocked workers.
pub(crate) const BLOCKLIST: u32 = 4;
/// An entry is applied at the time of its own proposal, not at the latest time that was ever proposed.
pub(crate) const ENTRY_TIME: u32 = 4;
/// The state has a job's ancestors and planned attempts, and keeps the last job of each name.
pub(crate) const JOB_HISTORY: u32 = 4;
/// The state has an ended job's summary, its last commit and the end of its clean-up.
pub(crate) const ENDED_JOBS: u32 = 5;
/// A new cluster serves no keys or znodes while snapshot storage has a lost one of its name.
pub(crate) const RECOVERY_WAIT: u32 = 5;
/// The state says whether a checkpoint's defect is a lost transaction.
pub(crate) const CHECKPOINT_DEFECTS: u32 = 6;
/// A user may delete a checkpoint whose output is not committed.
pub(crate) const COMMITS_GIVEN_UP: u32 = 6;
/// The checkpoint that a cancelled job keeps by default counts when the history is cut, and can always expire.
pub(crate) const CANCELLED_STATE: u32 = 6;
/// The state has the checkpoints that queries of a job's state read.
pub(crate) const STATE_QUERIES: u32 = 6;
