//! The measures of the built-in job's failures, with their names in JSON and in tables. Pure.

use super::FaultMeasurement;

/// A measure of a failure.
pub struct DrillMetric {
    /// Its name in JSON, which ends in its unit.
    pub key: &'static str,
    pub label: &'static str,
    /// Its value, if there is one.
    pub of: fn(&FaultMeasurement) -> Option<f64>,
}

/// The measures of the JSON object, in its order.
pub const METRICS: [DrillMetric; 10] = [
    DrillMetric {
        key: "write_gap_ms",
        label: "write gap",
        of: |f| Some(f.write_gap_ms),
    },
    DrillMetric {
        key: "read_gap_ms",
        label: "read gap",
        of: |f| Some(f.read_gap_ms),
    },
    DrillMetric {
        key: "output_gap_ms",
        label: "output gap",
        of: |f| Some(f.output_gap_ms),
    },
    DrillMetric {
        key: "detect_ms",
        label: "detected after",
        of: |f| f.moments.detected,
    },
    DrillMetric {
        key: "elect_ms",
        label: "elected, from detection",
        of: |f| Some(f.moments.elected? - f.moments.detected.unwrap_or(0.0)),
    },
    DrillMetric {
        key: "reattach_ms",
        label: "workers re-attached after",
        of: |f| f.moments.reattached,
    },
    DrillMetric {
        key: "caught_up_ms",
        label: "caught up after",
        of: |f| f.moments.caught_up,
    },
    DrillMetric {
        key: "deploy_ms",
        label: "deployed again after",
        of: |f| f.moments.deployed,
    },
    DrillMetric {
        key: "next_commit_ms",
        label: "next committed row after",
        of: |f| f.moments.next_commit,
    },
    DrillMetric {
        key: "commit_gap_ms",
        label: "commit gap",
        of: |f| Some(f.commit_gap_ms),
    },
];

/// Further measures, for the table and the page.
pub const EXTRA_METRICS: [DrillMetric; 5] = [
    DrillMetric {
        key: "first_write_ms",
        label: "first write served after",
        of: |f| f.moments.first_write,
    },
    DrillMetric {
        key: "first_read_ms",
        label: "first read served after",
        of: |f| f.moments.first_read,
    },
    DrillMetric {
        key: "first_record_ms",
        label: "first record out after",
        of: |f| f.moments.first_record,
    },
    DrillMetric {
        key: "next_checkpoint_ms",
        label: "next checkpoint after",
        of: |f| f.moments.next_checkpoint,
    },
    DrillMetric {
        key: "usual_output_gap_ms",
        label: "output gap, baseline",
        of: |f| Some(f.usual_output_gap_ms),
    },
];

/// The measures of the slow cases. The JSON object has those with samples.
pub const SLOWDOWN_METRICS: [DrillMetric; 9] = [
    DrillMetric {
        key: "moved_ms",
        label: "moved away after",
        of: |f| f.slowdown.as_ref()?.moved,
    },
    DrillMetric {
        key: "writes_fast_ms",
        label: "writes fast again after",
        of: |f| f.slowdown.as_ref()?.writes_fast,
    },
    DrillMetric {
        key: "slow_sync_ms",
        label: "sync time, while slow",
        of: |f| f.slowdown.as_ref()?.sync_ms,
    },
    DrillMetric {
        key: "slow_write_ms",
        label: "write latency, while slow",
        of: |f| f.slowdown.as_ref()?.write_ms,
    },
    DrillMetric {
        key: "usual_write_ms",
        label: "write latency, baseline",
        of: |f| f.slowdown.as_ref().map(|_| f.usual_write_ms),
    },
    DrillMetric {
        key: "throughput_before_rows_per_s",
        label: "throughput before (rows/s)",
        of: |f| Some(f.slowdown.as_ref()?.throughput?.before),
    },
    DrillMetric {
        key: "throughput_during_rows_per_s",
        label: "throughput while slow (rows/s)",
        of: |f| Some(f.slowdown.as_ref()?.throughput?.during),
    },
    DrillMetric {
        key: "throughput_after_rows_per_s",
        label: "throughput after the move (rows/s)",
        of: |f| Some(f.slowdown.as_ref()?.throughput?.after),
    },
    DrillMetric {
        key: "throughput_after_percent",
        label: "throughput after the move (%)",
        of: |f| {
            f.slowdown
                .as_ref()?
                .throughput
                .map(|rows| 100.0 * rows.after / rows.before.max(1.0))
        },
    },
];
