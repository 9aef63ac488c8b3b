//! What a source's [`SnapshotMarker`] does to the rows that an operator keeps by key. The beginning of a snapshot marks them
//! all as stale, each row that comes removes its mark, and the end deletes the rest.
//!
//! A mark is part of its key's value, so checkpoints and rescales keep it. No input and no barrier comes during a pass.

use super::KeyedRows;
use crate::keys::canonical::KeyBatch;
use crate::state::StateError;
use crate::state::table::scan::TableScan;
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::resnapshot::SnapshotMarker;
use holdfast_dataflow::rows::RowKind;

/// Bytes of stored rows after which a step ends.
const STEP_BYTES_MAX: usize = 2 << 20;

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
                (SnapshotMarker::Begin, true) | (SnapshotMarker::End, false) => {}
                (SnapshotMarker::End, true) | (SnapshotMarker::Truncate, _) => {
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
