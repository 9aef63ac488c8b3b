//! The changes of a keyed sink that wait for their checkpoint, so that its table never has a row which no checkpoint knows.
//!
//! A change is *open* until a barrier comes, *sealed* until that barrier's checkpoint or a later one is complete, and then
//! *released* to the writer. A checkpoint stores all changes that the writer has not got, and a restore releases them. The
//! next barrier waits until the server has the released ones. The time is an argument.

use super::budget::HoldBudget;
use crate::operators::spillable::{SpillableRows, Spiller};
use crate::state::StateError;
use holdfast_common::CheckpointId;
use holdfast_dataflow::rows::RowBatch;
use std::collections::VecDeque;
use std::time::Duration;

/// From this many bytes on, the sink accepts rows only on the way to a barrier. Those have no limit, as behind the backfill of
/// a large state, so they spill.
const BACKPRESSURE_BYTES: usize = 128 << 20;

/// The held changes of one sink subtask, in their order.
pub(super) struct HeldChanges {
    released: VecDeque<SpillableRows>,
    sealed: VecDeque<(CheckpointId, SpillableRows)>,
    open: Vec<SpillableRows>,
    spiller: Spiller,
    /// In memory and on the disk.
    bytes: usize,
    /// The rows that are open or sealed.
    waiting_rows: u64,
    budget: HoldBudget,
}

impl HeldChanges {
    /// `interval` is the time between two checkpoints while changes wait.
    pub(super) fn new(interval: Duration, spiller: Spiller) -> Self {
        Self {
            released: VecDeque::new(),
            sealed: VecDeque::new(),
            open: Vec::new(),
            spiller,
            bytes: 0,
            waiting_rows: 0,
            budget: HoldBudget::new(interval),
        }
    }

    fn keep(&mut self, rows: RowBatch) -> Result<SpillableRows, StateError> {
        let kept = self.spiller.keep(rows)?;
        self.bytes += kept.bytes();
        Ok(kept)
    }

    pub(super) fn hold(&mut self, rows: RowBatch, now_ms: u64) -> Result<(), StateError> {
        let kept = self.keep(rows)?;
        self.budget.on_rows(kept.len(), now_ms);
        self.waiting_rows += kept.len() as u64;
        self.open.push(kept);
        Ok(())
    }

    /// Releases all changes, whether a checkpoint covers them or not.
    pub(super) fn release_all(&mut self) {
        let any = CheckpointId(u64::MAX);
        self.seal(any);
        self.release(any);
    }

    /// Appends changes that a complete checkpoint covers already.
    pub(super) fn push_released(&mut self, rows: RowBatch) -> Result<(), StateError> {
        let kept = self.keep(rows)?;
        self.released.push_back(kept);
        Ok(())
    }

    /// The barrier of a checkpoint has come.
    pub(super) fn seal(&mut self, checkpoint: CheckpointId) {
        debug_assert!(self.sealed.back().is_none_or(|(last, _)| *last < checkpoint));
        self.budget.on_barrier();
        self.sealed
            .extend(self.open.drain(..).map(|rows| (checkpoint, rows)));
    }

    /// A checkpoint is complete. It also covers the changes of earlier ones that have failed.
    pub(super) fn release(&mut self, complete: CheckpointId) {
        while let Some((_, held)) = self
            .sealed
            .pop_front_if(|(checkpoint, _)| *checkpoint <= complete)
        {
            self.waiting_rows -= held.len() as u64;
            self.released.push_back(held);
        }
    }

    /// Whether [`Self::pop`] has a batch.
    pub(super) fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    /// The next batch for the writer.
    pub(super) fn pop(&mut self, now_ms: u64) -> Result<Option<RowBatch>, StateError> {
        let Some(kept) = self.released.pop_front() else {
            return Ok(None);
        };
        self.bytes -= kept.bytes();
        self.budget
            .on_handed_over(kept.len(), self.released.is_empty(), now_ms);
        self.spiller.take(kept).map(Some)
    }

    /// The server has acknowledged every batch that [`Self::pop`] has returned.
    pub(super) fn on_writer_idle(&mut self, now_ms: u64) {
        self.budget.on_acknowledged(now_ms);
    }

    /// For how long the sink is to accept no rows, unless a barrier waits behind them. See [`HoldBudget::pause`].
    pub(super) fn pause(&mut self, buffered_rows: usize, now_ms: u64) -> Option<Duration> {
        match self.bytes >= BACKPRESSURE_BYTES {
            true => Some(self.budget.interval()),
            false => self.budget.pause(buffered_rows, now_ms),
        }
    }

    /// What a checkpoint stores.
    pub(super) fn unwritten(&self) -> Vec<SpillableRows> {
        let sealed = self.sealed.iter().map(|(_, held)| held);
        self.released.iter().chain(sealed).cloned().collect()
    }

    /// The rows that need a checkpoint.
    pub(super) fn waiting_rows(&self) -> u64 {
        self.waiting_rows
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.spiller.memory_bytes()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use arrow::array::{ArrayRef, Int64Array};
    use arrow::record_batch::RecordBatch;
    use std::sync::Arc;

    const SECOND: Duration = Duration::from_secs(1);

    fn rows(count: usize) -> RowBatch {
        let column = Arc::new(Int64Array::from(vec![7; count])) as ArrayRef;
        RecordBatch::try_from_iter([("k", column)]).unwrap().into()
    }

    fn written(held: &mut HeldChanges) -> Vec<usize> {
        std::iter::from_fn(|| held.pop(0).unwrap())
            .map(|rows| rows.len())
            .collect()
    }

    #[test]
    fn a_complete_checkpoint_releases_its_changes_and_those_of_failed_ones() {
        let mut held = HeldChanges::new(SECOND, Spiller::new(std::env::temp_dir()));
        for checkpoint in 1..=3 {
            held.hold(rows(checkpoint), 0).unwrap();
            held.seal(CheckpointId(checkpoint as u64));
        }
        held.hold(rows(4), 0).unwrap();
        assert_eq!(written(&mut held), [0; 0]);
        held.release(CheckpointId(2));
        assert_eq!(held.unwritten().len(), 3);
        assert_eq!(written(&mut held), [1, 2]);
        assert_eq!(held.waiting_rows(), 7);
    }

    #[test]
    fn memory_is_bounded_by_backpressure_and_then_by_the_disk() {
        let mut held = HeldChanges::new(SECOND, Spiller::new(std::env::temp_dir()));
        let mebibyte = rows(1 << 17);
        for mebibytes in 0..260 {
            // So late that the budget allows all rows.
            assert_eq!(held.pause(0, 1 << 40).is_some(), mebibytes >= 128);
            held.hold(mebibyte.clone(), 1).unwrap();
            assert!(held.memory_bytes() <= 256 << 20 && !held.has_released());
        }
        held.seal(CheckpointId(1));
        held.release(CheckpointId(1));
        assert_eq!(written(&mut held), [1 << 17; 260]);
        assert_eq!((held.bytes, held.memory_bytes(), held.waiting_rows()), (0, 0, 0));
    }
}
