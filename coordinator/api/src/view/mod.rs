//! REST responses, as pure functions from the replicated state and the leader's live view to the types of `holdfast-rest`.
//!
//! Nothing here blocks, does IO, or depends on HTTP or Raft.

pub mod blocked;
pub mod blocklist;
pub mod bottleneck;
pub mod checkpoints;
pub mod cluster;
pub mod damage;
pub mod jobs;
pub mod late_rows;
mod lost_workers;
pub mod memory;
pub mod operations;
pub mod operators;
mod outages;
pub mod problems;
pub mod progress;
pub mod sinks;
pub mod stalls;
pub mod standbys;
mod tables;
pub mod tasks;
pub mod timeline;
pub mod warnings;
pub mod workers;
pub mod zookeeper;

#[cfg(test)]
pub(crate) mod fixture;
#[cfg(test)]
mod flink_tests;

use holdfast_common::clock::UnixMillis;
use holdfast_coordinator::live::LiveView;
use holdfast_machine::state::State;

/// What every answer is computed from.
#[derive(Debug, Clone, Copy)]
pub struct ClusterSnapshot<'a> {
    /// What the log has decided.
    pub state: &'a State,
    /// The leader's live view of its workers; empty on a follower.
    pub live: &'a LiveView,
    /// This coordinator's clock.
    pub now_ms: UnixMillis,
}

/// Flink writes -1 for a time that has not come.
pub(crate) fn time_or_minus_one(at: Option<UnixMillis>) -> i64 {
    at.map_or(-1, |ms| i64::try_from(ms).unwrap_or(i64::MAX))
}

#[expect(
    clippy::cast_precision_loss,
    reason = "statistics for people; 2^53 bytes are enough"
)]
pub(crate) fn precise(value: u64) -> f64 {
    value as f64
}
