//! Feature levels: what the processes of a cluster may write and ask of each other.
//!
//! A build opens the data of every release, and runs beside the previous one. A cluster is founded at the level of its build, and
//! stays there until an operator runs `holdfast features enable`. Until then newer builds write nothing that the older one cannot
//! read. A leader raises a cluster below [`LEVEL_MIN`] to that level by itself.
//!
//! Each new stored or sent format has a gate in this file. The next release raises both levels, and deletes the gates with their
//! old writers (ADR 0094).

/// The level of this build. Raised by one whenever a release writes what its predecessor does not understand.
pub const FEATURE_LEVEL: u32 = 6;

/// The level of the previous release, and the lowest at which this build writes.
pub const LEVEL_MIN: u32 = FEATURE_LEVEL - 1;

/// From this level on an update may start all sources and operators without their state.
pub const STATE_RESETS: u32 = 6;

/// From this level on the Raft log records the loss that blocks a job, and its acceptance. Below it, a loss is a permanent error.
pub const LOSSES: u32 = 6;

/// From this level on a Kafka position records a sweep of its table. Below it, what a sweep would repair is a loss.
pub const KAFKA_SWEEPS: u32 = 6;

/// From this level on a checkpoint of a changelog in files has what they have shown of Debezium's snapshots.
pub const FILE_SNAPSHOTS: u32 = 6;

/// From this level on a function's call sends its failed rows to a `Recall` that may not know all rows, which stores them.
pub const CALL_OUTCOMES: u32 = 6;

/// From this level on the position of a monitored file has a sample of its rows.
pub const ROW_SAMPLES: u32 = 6;

/// From this level on a CDC source sends the cascades of foreign keys to state. Below it, the source reads its table again.
pub const CASCADE_MARKERS: u32 = 6;

/// From this level on a `jdbc` scan reads in the order of a key, and its position has that key, the table's schema and
/// the scan's `WHERE` clause. Below it, a scan has no such clause.
pub const SCAN_KEYS: u32 = 6;

/// From this level on the state of a `jdbc` sink has the styles in which its keys are spelled.
pub const KEY_STYLES: u32 = 6;

/// From this level on a checkpoint has the state of a lookup join's table, such as its schema.
pub const LOOKUP_STATES: u32 = 6;

/// From this level on joins and Top-Ns keep wide rows in a row log.
pub const ROW_LOG: u32 = 6;

/// A job of this plan level omits the state that only rows after the end of an input could need.
pub const ENDED_INPUTS: u32 = 6;

/// From this level on a query can read the state of another job, and the log records which checkpoint it reads.
pub const STATE_QUERIES: u32 = 6;

/// From this level on the `DISTINCT` calls of a group share one stored set for each argument.
pub const DISTINCT_SETS: u32 = 6;

/// From this level on a heartbeat's reply has the age of the leader's quorum, and workers search for a successor sooner. Below
/// it, election timeouts do not shrink, because a successor could replace an attempt whose write lease is still confirmed.
pub const QUORUM_AGES: u32 = 6;

/// From this level on coordinators send and store how far they have seen each other's logs, and replace one that has gone back.
pub const LOG_SIGHTINGS: u32 = 6;

/// From this level on a worker opens the tables of a job on request. Nothing is stored, so the worker's own level decides.
pub const TABLE_CHECKS: u32 = 6;

/// From this level on a worker injects a drill's fault into itself. Nothing is stored, so the worker's own level decides.
pub const DRILL_FAULTS: u32 = 6;

/// The version that a checkpoint's manifest names in a cluster at this level. A coordinator refuses the manifests of later
/// versions, so during a rolling upgrade a newer leader names the version that the others still run.
#[must_use]
pub fn manifest_version(level: u32) -> &'static str {
    if level < FEATURE_LEVEL {
        "0.5.0"
    } else {
        env!("CARGO_PKG_VERSION")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_coordinators_accept_manifests_until_the_level_is_raised() {
        assert_eq!(manifest_version(LEVEL_MIN), "0.5.0");
        assert_eq!(manifest_version(FEATURE_LEVEL), env!("CARGO_PKG_VERSION"));
    }
}
