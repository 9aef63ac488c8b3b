//! What passes between the core and a table's reader, and what lasts from one session to the next.

use super::bugs::CdcBug;
use super::error::{CdcError, CdcResult};
use super::gap::PassedLosses;
use super::position::{CdcPosition, LogPosition, ResnapshotPhase};
use super::recent::RecentRows;
use super::table::CdcTable;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::cascade::{CascadeBatch, CascadeRoutes};
use holdfast_dataflow::connector::RowKind;
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::resnapshot::{ResnapshotEffect, SnapshotMarker};
use holdfast_dataflow::warnings::Warnings;
use std::collections::VecDeque;
use std::sync::Arc;

/// The deliveries that can wait for a reader.
pub(crate) const DELIVERIES_MAX: usize = 2;

pub(crate) struct CdcDelivery<L: LogPosition> {
    pub rows: Option<(RecordBatch, Vec<RowKind>)>,
    /// In the place of rows.
    pub marker: Option<SnapshotMarker>,
    /// For the state after the source, in the place of rows.
    pub cascades: Option<CascadeBatch>,
    /// After the rows; `None` if the table cannot continue from there.
    pub position: Option<CdcPosition<L>>,
    /// The time up to which the table's changes are delivered with these rows; 0 if it is not known.
    pub complete_to_ms: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct CdcReaderStatus {
    /// The number of rows that the job wants in a batch.
    pub batch_rows: usize,
    /// How many completed checkpoints of this attempt have the table's position.
    pub completed_checkpoints: u64,
    /// Whether the reader has taken all deliveries.
    pub is_drained: bool,
    /// Whether a delivery would have to wait.
    pub is_backpressured: bool,
    /// Whether the job's sinks can apply a `TRUNCATE`.
    pub truncates_sinks: bool,
}

/// What is kept of a position that was given up.
pub(crate) struct SkippedLog {
    cause: CdcError,
    losses: PassedLosses,
}

impl SkippedLog {
    /// Blocks a job that needs the skipped deletions. Returns the losses of the new position.
    pub(super) fn pass<L: LogPosition>(&self, subscription: &CdcSubscription<L>) -> CdcResult<PassedLosses> {
        let table = &subscription.table;
        let mut losses = self.losses;
        losses.end_transaction();
        if table.resnapshot == ResnapshotEffect::Differences || table.skipped_operations.contains(&b'd') {
            return Ok(losses);
        }
        let loss = Loss::new(
            "gaps in the log whose deletions a resnapshot cannot repair, so those rows stay in the sink",
            &format!("{} {}", table.name, losses.count),
            format!(
                "table '{}': the resnapshot must skip a part of the log, and cannot repair the deletions in it, because no state \
                 has the old rows; empty the sink, or delete the rows there that the table no longer has, and accept the loss; \
                 the log cannot be read: {}",
                table.name, self.cause
            ),
        );
        subscription
            .warnings
            .block_unless_accepted(&loss)
            .map_err(CdcError)?;
        losses.count += 1;
        Ok(losses)
    }
}

/// A table of one attempt. It outlives sessions.
pub(crate) struct CdcSubscription<L: LogPosition> {
    pub table: Arc<CdcTable>,
    pub warnings: Arc<Warnings>,
    /// The last one that was delivered or restored. The next session begins there.
    pub position: Option<CdcPosition<L>>,
    /// False while rows were delivered that have no position.
    pub is_resumable: bool,
    /// Whether an earlier attempt may have written rows from after the position to a sink.
    pub is_restored: bool,
    /// Present if a resnapshot has given up the position, from which the log could not be read.
    pub skipped_log: Option<SkippedLog>,
    /// In this attempt.
    pub has_delivered_rows: bool,
    /// Present if the job's state and sinks can apply cascades.
    pub cascade_routes: Option<CascadeRoutes>,
    pub recent: RecentRows,
}

impl<L: LogPosition> CdcSubscription<L> {
    pub(crate) fn new(
        table: Arc<CdcTable>,
        restored: Option<CdcPosition<L>>,
        warnings: Arc<Warnings>,
    ) -> Self {
        Self {
            table,
            warnings,
            is_restored: restored.is_some(),
            position: restored,
            is_resumable: true,
            skipped_log: None,
            has_delivered_rows: false,
            cascade_routes: None,
            recent: RecentRows::default(),
        }
    }

    fn awaits_resnapshot(&self) -> bool {
        let phase = self.position.as_ref().and_then(|position| position.resnapshot);
        phase == Some(ResnapshotPhase::Requested)
    }

    /// Whether the table starts anew, so that nothing depends on what the log has had of it.
    pub(crate) fn is_fresh(&self) -> bool {
        self.position.is_none() || self.awaits_resnapshot()
    }

    /// After a permanent error, a table that awaits a resnapshot gives its position up, once. Returns whether it has.
    pub(super) fn skip_log(&mut self, error: &CdcError) -> bool {
        if error.is_transient() || error.is_loss() || self.skipped_log.is_some() || !self.awaits_resnapshot()
        {
            return false;
        }
        self.skipped_log = self.position.take().map(|position| SkippedLog {
            cause: error.clone(),
            losses: position.losses,
        });
        tracing::warn!(table = %self.table.name, %error, "the resnapshot continues at the end of the log");
        true
    }
}

/// A reader's checkpoints, which decide how much of its log the server may remove.
#[derive(Default)]
pub(crate) struct CheckpointTrail {
    /// The log's offset in the last checkpoint, until one completes.
    saved: Option<u64>,
    unreleased: VecDeque<u64>,
    pub completed: u64,
    /// No restore needs the log before this offset.
    pub released: u64,
}

impl CheckpointTrail {
    pub(crate) fn save<L: LogPosition>(&mut self, position: &CdcPosition<L>) {
        // A resnapshot may give this position up, and continue at a lower one of a restored server.
        let is_kept = position.resnapshot != Some(ResnapshotPhase::Requested);
        let log = position.log.as_ref().filter(|_| is_kept);
        self.saved = Some(log.map_or(0, L::retention_offset));
    }

    /// Keeps the log of `delay` checkpoints, and at least of one: a reader is not told which of its positions has completed.
    pub(crate) fn complete(&mut self, delay: usize) {
        let Some(offset) = self.saved.take() else { return };
        self.completed += 1;
        self.unreleased.push_back(offset);
        if self.unreleased.len() > delay.max(1) || CdcBug::LogReleasedEarly.is_seeded() {
            self.released = self.unreleased.pop_front().unwrap_or_default();
        }
    }
}
