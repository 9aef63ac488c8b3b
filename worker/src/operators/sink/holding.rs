//! The states of a keyed sink without transactions: whether it holds its changes, and when its writer gets the released ones.
//! The time is an argument.
//!
//! | stage | at a barrier | when a checkpoint is complete |
//! |---|---|---|
//! | `Backfilling` | `BackfillSealed` | |
//! | `BackfillSealed`, `Holding` | | `Holding`, or `Direct` after [`HoldPolicy::UntilConfirmed`] |

use super::held::HeldChanges;
use super::inherited::InheritedChanges;
use super::stored::HeldLayout;
use crate::operators::OperatorError;
use crate::operators::spillable::Spiller;
use crate::state::{KeyedCapture, StateError};
use holdfast_common::CheckpointId;
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::rows::RowBatch;
use holdfast_dataflow::warnings::Warnings;
use holdfast_proto::snapshot::KeyGroupState;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const LOST_VALUES: &str = "updates after which held changes were written with NULL in a new column";

/// Which changes of an attempt wait for their checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HoldPolicy {
    /// None. The sink still writes the changes that an earlier script has held.
    Never,
    /// Those before the first complete checkpoint, which confirms an update.
    UntilConfirmed,
    Always,
}

enum HoldStage {
    /// Holds the backfill of an update or a restore, which may replace the changes that the former script has held.
    Backfilling(Box<InheritedChanges>),
    /// The backfill waits for its checkpoint.
    BackfillSealed,
    Holding,
    /// Rows go to the writer at once, behind the released changes.
    Direct,
}

/// Whether the writer gets the released changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReleaseFlow {
    WriterReady,
    WriterFull,
    /// A barrier waits, so the changes are due although the writer may be full.
    BarrierWaits,
}

/// Where a sink reports its held changes.
#[derive(Default)]
pub(super) struct HoldReports {
    /// The rows that need a checkpoint, which the leader then takes early.
    pub waiting_rows: Arc<AtomicU64>,
    pub warnings: Arc<Warnings>,
}

/// The part of a sink that can hold changes.
pub(super) struct Holding {
    policy: HoldPolicy,
    stage: HoldStage,
    flow: ReleaseFlow,
    changes: HeldChanges,
    layout: HeldLayout,
    /// Has no content. Each buffer gets a sibling.
    spiller: Spiller,
    /// The columns that the restored changes have no values for, until one of those changes is to be written.
    missing_columns: BTreeSet<String>,
    now_ms: u64,
    reports: HoldReports,
}

impl Holding {
    /// `interval` is the time between two checkpoints while changes wait.
    pub(super) fn new(
        policy: HoldPolicy,
        layout: HeldLayout,
        interval: Duration,
        reports: HoldReports,
        spiller: Spiller,
    ) -> Self {
        Self {
            policy,
            stage: match policy {
                HoldPolicy::Never => HoldStage::Direct,
                HoldPolicy::UntilConfirmed | HoldPolicy::Always => HoldStage::Holding,
            },
            flow: ReleaseFlow::WriterReady,
            changes: HeldChanges::new(interval, spiller.sibling()),
            layout,
            spiller,
            missing_columns: BTreeSet::new(),
            now_ms: 0,
            reports,
        }
    }

    /// The attempt begins with the backfill of an update or a restore. Called before [`Self::restore`].
    pub(super) fn expect_backfill(&mut self) {
        debug_assert_eq!(self.changes.waiting_rows(), 0, "a backfill begins an attempt");
        if self.holds() {
            let inherited = InheritedChanges::new(self.layout.key.clone(), self.spiller.sibling());
            self.stage = HoldStage::Backfilling(Box::new(inherited));
        }
    }

    pub(super) fn restore(
        &mut self,
        chunks: impl Iterator<Item = Result<KeyGroupState, StateError>>,
    ) -> Result<(), OperatorError> {
        debug_assert_eq!(self.changes.waiting_rows(), 0, "a restore precedes all rows");
        let mut stored = self.layout.restore(chunks, self.spiller.sibling())?;
        while let Some(rows) = stored.next_batch()? {
            self.missing_columns.append(&mut stored.missing_columns);
            if let HoldStage::Backfilling(inherited) = &mut self.stage {
                inherited.push(rows)?;
            } else {
                self.require_values(&rows)?;
                self.changes.push_released(rows)?;
            }
        }
        self.report();
        Ok(())
    }

    /// Blocks the job if these restored changes would write NULL in the place of a value. A deletion needs only its key.
    fn require_values(&mut self, rows: &RowBatch) -> Result<(), OperatorError> {
        if self.missing_columns.is_empty() || !(0..rows.len()).any(|row| rows.kind(row).is_accumulate()) {
            return Ok(());
        }
        let columns = Vec::from_iter(std::mem::take(&mut self.missing_columns)).join("', '");
        let message = format!(
            "the checkpoint has changes that the former script has not written, and they would get NULL in the column \
             '{columns}'. Let the former script write them before you update the job"
        );
        let loss = Loss::new(LOST_VALUES, &columns, message);
        self.reports
            .warnings
            .block_unless_accepted(&loss)
            .map_err(OperatorError::loss)
    }

    /// Whether new changes wait for their checkpoint.
    pub(super) fn holds(&self) -> bool {
        !matches!(self.stage, HoldStage::Direct)
    }

    /// Returns the rows that are to be written at once.
    pub(super) fn pass(&mut self, rows: RowBatch) -> Result<Option<RowBatch>, OperatorError> {
        match &mut self.stage {
            HoldStage::Direct if !self.changes.has_released() => return Ok(Some(rows)),
            HoldStage::Direct => self.changes.push_released(rows)?,
            HoldStage::Backfilling(inherited) => {
                inherited.supersede(&rows)?;
                self.hold(rows)?;
            }
            HoldStage::BackfillSealed | HoldStage::Holding => self.hold(rows)?,
        }
        self.report();
        Ok(None)
    }

    fn hold(&mut self, rows: RowBatch) -> Result<(), StateError> {
        debug_assert!(self.holds());
        if rows.is_empty() {
            return Ok(());
        }
        self.changes.hold(rows, self.now_ms)
    }

    /// A barrier waits until the writer has the released changes.
    pub(super) fn flush(&mut self) {
        if self.changes.has_released() {
            self.flow = ReleaseFlow::BarrierWaits;
        }
    }

    /// The barrier passes. Returns what its checkpoint stores.
    pub(super) fn seal(&mut self, checkpoint: CheckpointId) -> Result<Option<KeyedCapture>, OperatorError> {
        debug_assert!(
            !self.changes.has_released(),
            "a barrier follows the released changes"
        );
        match std::mem::replace(&mut self.stage, HoldStage::BackfillSealed) {
            HoldStage::Backfilling(mut inherited) => {
                while let Some(rows) = inherited.pop_remaining()? {
                    self.require_values(&rows)?;
                    self.hold(rows)?;
                }
            }
            other => self.stage = other,
        }
        self.changes.seal(checkpoint);
        self.report();
        let unwritten = self.changes.unwritten();
        Ok((!unwritten.is_empty()).then(|| self.layout.capture(unwritten, self.spiller.sibling())))
    }

    /// A checkpoint of this attempt is complete.
    pub(super) fn release(&mut self, checkpoint: CheckpointId) {
        debug_assert!(
            self.inherited().is_none(),
            "a checkpoint completes after its barrier"
        );
        self.changes.release(checkpoint);
        if self.policy == HoldPolicy::Always {
            self.stage = HoldStage::Holding;
        } else if self.holds() {
            self.stage = HoldStage::Direct;
            self.changes.release_all();
        }
        self.report();
    }

    /// Takes the time and the writer's state, before each unit of work.
    pub(super) fn on_poll(&mut self, now_ms: u64, is_writer_full: bool) {
        self.now_ms = now_ms;
        self.flow = match self.flow {
            ReleaseFlow::BarrierWaits => ReleaseFlow::BarrierWaits,
            _ if is_writer_full => ReleaseFlow::WriterFull,
            _ => ReleaseFlow::WriterReady,
        };
    }

    /// The server has acknowledged every batch that [`Self::pop_due`] has returned.
    pub(super) fn on_writer_idle(&mut self) {
        self.changes.on_writer_idle(self.now_ms);
    }

    /// Whether [`Self::pop_due`] has a batch.
    pub(super) fn is_due(&self) -> bool {
        self.changes.has_released() && self.flow != ReleaseFlow::WriterFull
    }

    /// The next released batch, if the writer is to get it now.
    pub(super) fn pop_due(&mut self) -> Result<Option<RowBatch>, StateError> {
        if !self.is_due() {
            return Ok(None);
        }
        let rows = self.changes.pop(self.now_ms)?;
        if self.flow == ReleaseFlow::BarrierWaits && !self.changes.has_released() {
            self.flow = ReleaseFlow::WriterReady;
        }
        self.report();
        Ok(rows)
    }

    pub(super) fn has_released(&self) -> bool {
        self.changes.has_released()
    }

    /// Whether the table may be ahead of changes that the writer has not got.
    pub(super) fn has_replay_left(&self) -> bool {
        let holds_backfill = matches!(self.stage, HoldStage::Backfilling(_) | HoldStage::BackfillSealed);
        holds_backfill || self.changes.has_released()
    }

    /// Whether [`Self::pause`] backpressures the input, instead of the writer. Holding a change needs no room in the writer.
    pub(super) fn decides_backpressure(&self) -> bool {
        self.holds() && !self.is_due()
    }

    /// See [`HeldChanges::pause`].
    pub(super) fn pause(&mut self, buffered_rows: usize) -> Option<Duration> {
        self.changes.pause(buffered_rows, self.now_ms)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.changes.memory_bytes() + self.inherited().map_or(0, InheritedChanges::memory_bytes)
    }

    fn inherited(&self) -> Option<&InheritedChanges> {
        match &self.stage {
            HoldStage::Backfilling(inherited) => Some(inherited),
            HoldStage::BackfillSealed | HoldStage::Holding | HoldStage::Direct => None,
        }
    }

    fn report(&self) {
        debug_assert!(
            self.holds() || self.changes.waiting_rows() == 0,
            "no change overtakes a held one"
        );
        debug_assert!(self.flow != ReleaseFlow::BarrierWaits || self.changes.has_released());
        let waiting_rows = self.changes.waiting_rows() + self.inherited().map_or(0, InheritedChanges::keys);
        self.reports.waiting_rows.store(waiting_rows, Ordering::Relaxed);
    }
}
