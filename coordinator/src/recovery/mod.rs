//! Disaster recovery in snapshot storage: job records, backups, and the takeover that fences a lost cluster
//! (docs/internals/adr/0025 and 0044).
//!
//! The new cluster writes the takeover marker and then reads records and manifests. The old one writes a record or a manifest
//! and then checks for the marker. So either the new cluster sees the write, or the old one does not act on it.

pub(crate) mod backups;
pub(crate) mod lost_clusters;
pub(crate) mod markers;
pub(crate) mod namesakes;
pub(crate) mod periodic_backup;
pub(crate) mod rebuild;
pub(crate) mod records;
pub(crate) mod stale_log;
mod survivor;
pub(crate) mod takeover;

pub use backups::backup_summary;
pub use holdfast_machine::recovery::is_original;
pub use survivor::{Survivor, SurvivorError};
