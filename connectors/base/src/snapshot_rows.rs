//! Warns of the rows of a database's snapshot where the plan would count them twice if the snapshot were sent again.
//!
//! Unless a tool marks its snapshots, no reader can tell the second from the first. So every such row is counted, and the user
//! can compare the number with the table's.

use holdfast_dataflow::connector::SourceContext;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::retractions::RepeatedRows;

/// The kind of the loss at a marked snapshot that no sweep applies.
pub const REPEATED_SNAPSHOTS: &str = "snapshots that follow earlier rows of their table";

/// That loss for the snapshot which begins at `origin`.
#[must_use]
pub fn repeated_snapshot_loss(occurrence: &str, origin: &str) -> Loss {
    let message = format!(
        "{origin} begins a snapshot after earlier rows of its table. Rows that were deleted in between would stay in the result, \
         and the others would count twice unless state has them by a PRIMARY KEY. Correct the sinks and accept this loss, or \
         empty them and start a job without state at this snapshot"
    );
    Loss::new(REPEATED_SNAPSHOTS, occurrence, message)
}

/// What a table's plan does with repeated rows.
#[derive(Debug, Clone, Copy)]
pub struct SnapshotRisk {
    repeated_rows: RepeatedRows,
    has_key: bool,
}

/// The warning of one reader.
pub struct SnapshotWarning {
    risk: SnapshotRisk,
    /// Before this time no row can count twice.
    from_ms: u64,
}

impl SnapshotRisk {
    /// The risk that the planner has found for a table.
    pub fn of(table: &TableSpec) -> Self {
        Self {
            repeated_rows: table.repeated_rows,
            has_key: !table.primary_key.is_empty(),
        }
    }

    /// For a reader that starts now. The state of one that `is_restored` may have any age.
    pub fn warning(self, context: &SourceContext, is_restored: bool) -> SnapshotWarning {
        let from_ms = match self.repeated_rows {
            RepeatedRows::Harmless => u64::MAX,
            RepeatedRows::CountAfterTtl { ttl_ms } if !is_restored => {
                context.clock.now_ms().saturating_add_signed(ttl_ms)
            }
            RepeatedRows::CountAfterTtl { .. } | RepeatedRows::Count => 0,
        };
        SnapshotWarning { risk: self, from_ms }
    }
}

impl SnapshotWarning {
    /// So many snapshot rows were read; `origin` says where.
    pub fn count(&self, rows: u64, context: &SourceContext, origin: impl FnOnce() -> String) {
        if rows == 0 || context.clock.now_ms() < self.from_ms {
            return;
        }
        let remedy = match (self.risk.repeated_rows, self.risk.has_key) {
            (RepeatedRows::CountAfterTtl { .. }, _) => {
                "a repeated row is recognised only within table.exec.state.ttl; raise it, or set it to 0"
            }
            (_, true) => "SET 'table.exec.source.cdc-events-duplicate' = 'true'",
            (_, false) => "declare the table's PRIMARY KEY, so that a repeated row replaces the first one",
        };
        let what = "inserted rows that count twice if they are a snapshot that was sent again";
        context
            .warnings
            .report(what, rows, || format!("{}: {remedy}", origin()));
    }
}
