//! What a source's [`SnapshotMarker`] does to the rows that an operator keeps by key. The beginning of a snapshot marks them
//! all as stale, each row that comes removes its mark, and the end deletes the rest.
//!
//! A mark is part of its key's value, so checkpoints and rescales keep it. No input and no barrier comes during a pass.

use super::{KeyedRows, describe_key};
use crate::keys::canonical::KeyBatch;
use crate::operators::OperatorError;
use crate::state::StateError;
use crate::state::table::scan::TableScan;
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::resnapshot::SnapshotMarker;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use holdfast_dataflow::warnings::Warnings;

/// Bytes of stored rows after which a step ends.
const STEP_BYTES_MAX: usize = 2 << 20;

const MISSING_ROWS: &str = "repeated snapshots whose missing rows were deleted";

/// One pass over all keys.
pub(super) struct MarkerPass {
    marker: SnapshotMarker,
    scan: TableScan,
}

impl MarkerPass {
    pub(super) fn new(marker: SnapshotMarker, state: &mut KeyedRows) -> Result<Self, StateError> {
        let scan = state.table.scan()?;
        Ok(Self { marker, scan })
    }

    pub(super) fn is_done(&self) -> bool {
        self.scan.is_done()
    }

    /// Blocks the job before the first `deletions` of a snapshot that may be partial, unless a user has accepted them.
    pub(super) fn confirm(
        &mut self,
        deletions: &RowBatch,
        key: &[usize],
        warnings: &Warnings,
    ) -> Result<(), OperatorError> {
        let SnapshotMarker::DoubtfulEnd(occurrence) = self.marker else {
            return Ok(());
        };
        let message = format!(
            "a repeated snapshot of the source lacks rows that the job has, such as {}, and its messages do not show whether it \
             had a filter. If it had the whole table, accept this loss, and the job DELETES those rows. If it had a filter, such \
             as Debezium's additional-conditions, update the job with the table option 'scan.snapshot.missing-rows' = 'keep'",
            describe_key(&deletions.batch, key, 0)
        );
        let loss = Loss::new(MISSING_ROWS, &occurrence.to_string(), message);
        warnings
            .block_unless_accepted(&loss)
            .map_err(OperatorError::loss)?;
        self.marker = SnapshotMarker::End;
        Ok(())
    }

    /// Visits the next keys. It marks their rows, or collects the deletions of those that are gone, which have yet to be applied.
    pub(super) fn step(&mut self, state: &mut KeyedRows) -> Result<(), StateError> {
        let mut marked = KeyBatch::default();
        let (mut visited, mut bytes) = (0, 0);
        while visited < BATCH_ROWS
            && bytes < STEP_BYTES_MAX
            && let Some((key, versions)) = state.table.next_scanned(&mut self.scan)?
        {
            visited += 1;
            let Some(row) = versions.newest() else {
                continue;
            };
            bytes += key.len() + row.len();
            match (self.marker, versions.is_stale()) {
                (SnapshotMarker::Begin, false) => marked.push(key),
                (SnapshotMarker::Begin, true)
                | (SnapshotMarker::Cascade { .. }, _)
                | (SnapshotMarker::End | SnapshotMarker::DoubtfulEnd(_), false) => {}
                (SnapshotMarker::End | SnapshotMarker::DoubtfulEnd(_), true)
                | (SnapshotMarker::Truncate, _) => {
                    state.emit(row, RowKind::Delete)?;
                }
            }
        }
        for slot in state.table.load(&marked)? {
            state.table.get_mut(slot).mark_stale();
        }
        state.table.end_batch()
    }
}
