//! Applies a source's cascades to the rows that an operator keeps by key.
//!
//! The first cascade through a foreign key visits all rows, and indexes their keys by the parents to which they refer. Later
//! ones visit only the rows of their parents. The index is not part of the state, so an attempt begins without one.

use super::KeyedRows;
use crate::keys::canonical::KeyBatch;
use crate::operators::OperatorError;
use crate::state::StateError;
use crate::state::table::scan::TableScan;
use arrow::record_batch::RecordBatch;
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::cascade::{
    CascadeBatch, ForeignKeyColumns, ReferencedKey, RowCascade, referenced_keys,
};
use holdfast_dataflow::rows::{RowBatch, RowKind};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// About ten million integer keys. With more, each batch of cascades visits all rows.
const INDEX_BYTES_MAX: usize = 128 << 20;
/// An index may grow by its first size and this much before it is built again, which removes its outdated entries.
const INDEX_SLACK_BYTES: usize = 4 << 20;
/// A place in the hash table, and an allocation.
const PARENT_BYTES: usize = 64;
/// The keys that one step loads. Their rows may be long.
const STEP_KEYS_MAX: usize = 256;

/// The keys whose rows have referred to each parent. A row may be gone, or refer to another parent by now.
struct ChildIndex {
    /// Each key follows its length as four bytes.
    children: HashMap<ReferencedKey, Vec<u8>>,
    bytes: usize,
    bytes_max: usize,
}

impl ChildIndex {
    fn add(&mut self, parent: ReferencedKey, key: &[u8]) {
        let keys = self.children.entry(parent).or_default();
        self.bytes += size_of::<u32>() + key.len() + if keys.is_empty() { PARENT_BYTES } else { 0 };
        keys.extend((key.len() as u32).to_le_bytes());
        keys.extend(key);
    }

    fn take(&mut self, parent: ReferencedKey, taken: &mut BTreeSet<Vec<u8>>) {
        let Some(keys) = self.children.remove(&parent) else {
            return;
        };
        self.bytes -= PARENT_BYTES + keys.len();
        let mut rest = keys.as_slice();
        while let Some((length, tail)) = rest.split_first_chunk() {
            let (key, tail) = tail.split_at(u32::from_le_bytes(*length) as usize);
            taken.insert(key.to_vec());
            rest = tail;
        }
    }
}

/// The keys that a pass has yet to visit.
enum UnvisitedKeys {
    All(Box<TableScan>),
    Indexed(BTreeSet<Vec<u8>>),
}

#[derive(Default)]
pub(super) struct StateCascades {
    /// The cascades of the markers so far, or of the pass.
    batch: Option<CascadeBatch>,
    /// Present during a pass. No input and no barrier comes meanwhile.
    unvisited: Option<UnvisitedKeys>,
    /// The keys of the rows that the last step of a pass over all rows has collected.
    scanned: KeyBatch,
    indexes: BTreeMap<ForeignKeyColumns, ChildIndex>,
}

impl StateCascades {
    pub(super) fn is_due(&self) -> bool {
        self.unvisited.is_some()
    }

    /// Adds a marker's cascade to its batch. The last one begins the pass.
    pub(super) fn add(
        &mut self,
        cascade: RowCascade,
        is_last: bool,
        state: &mut KeyedRows,
    ) -> Result<(), StateError> {
        let batch = self
            .batch
            .get_or_insert_with(|| CascadeBatch::new(cascade.columns));
        let is_added = batch.try_add(cascade);
        debug_assert!(is_added, "the source ends each batch");
        if !is_last {
            return Ok(());
        }
        self.unvisited = Some(match self.indexes.get_mut(&batch.columns) {
            Some(index) => {
                let mut keys = BTreeSet::new();
                batch
                    .cascades()
                    .for_each(|own| index.take(own.referenced, &mut keys));
                UnvisitedKeys::Indexed(keys)
            }
            None => {
                let index = ChildIndex {
                    children: HashMap::new(),
                    bytes: 0,
                    bytes_max: INDEX_BYTES_MAX,
                };
                self.indexes.insert(batch.columns, index);
                UnvisitedKeys::All(Box::new(state.table.scan()?))
            }
        });
        Ok(())
    }

    /// Adds the operator's input to the indexes.
    pub(super) fn index(&mut self, rows: &RowBatch, keys: &KeyBatch) -> Result<(), OperatorError> {
        for (columns, index) in &mut self.indexes {
            for (row, parent) in referenced_keys(&rows.batch, *columns)?.into_iter().enumerate() {
                if let Some(parent) = parent.filter(|_| rows.kind(row).is_accumulate()) {
                    index.add(parent, keys.key(row));
                }
            }
        }
        self.indexes.retain(|_, index| index.bytes <= index.bytes_max);
        Ok(())
    }

    /// Collects the next rows of the pass. It leaves out those that a resnapshot will replace or sweep, since an update would
    /// remove their marks.
    pub(super) fn collect(&mut self, state: &mut KeyedRows) -> Result<(), StateError> {
        self.scanned = KeyBatch::default();
        match &mut self.unvisited {
            Some(UnvisitedKeys::All(scan)) => {
                let mut visited = 0;
                while visited < BATCH_ROWS
                    && !state.decoder.is_full()
                    && let Some((key, versions)) = state.table.next_scanned(scan)?
                {
                    visited += 1;
                    if let Some(row) = versions.newest().filter(|_| !versions.is_stale()) {
                        self.scanned.push(key);
                        state.emit(row, RowKind::Insert)?;
                    }
                }
            }
            Some(UnvisitedKeys::Indexed(keys)) => {
                let mut loaded = KeyBatch::default();
                for key in std::iter::from_fn(|| keys.pop_first()).take(STEP_KEYS_MAX) {
                    loaded.push(&key);
                }
                for slot in state.table.load(&loaded)? {
                    let versions = state.table.get(slot);
                    if let Some(row) = versions.newest().filter(|_| !versions.is_stale()) {
                        state.decoder.push(row)?;
                        state.kinds.push(RowKind::Insert);
                    }
                }
                state.table.end_batch()?;
            }
            None => {}
        }
        Ok(())
    }

    /// Ends a step. Returns the changes of the `collected` rows, which have yet to be applied.
    pub(super) fn changes(&mut self, collected: &RecordBatch) -> Result<Option<RowBatch>, OperatorError> {
        let (Some(batch), Some(unvisited)) = (&self.batch, &self.unvisited) else {
            return Ok(None);
        };
        let reached = batch.reached(collected)?;
        let changes = batch.changes(collected, &reached)?;
        let is_done = match unvisited {
            UnvisitedKeys::All(scan) => scan.is_done(),
            UnvisitedKeys::Indexed(keys) => keys.is_empty(),
        };
        if let (UnvisitedKeys::All(_), Some(index)) = (unvisited, self.indexes.get_mut(&batch.columns)) {
            for (row, parent) in referenced_keys(collected, batch.columns)?.into_iter().enumerate() {
                if let Some(parent) = parent.filter(|_| !reached[row]) {
                    index.add(parent, self.scanned.key(row));
                }
            }
            if is_done {
                index.bytes_max = INDEX_BYTES_MAX.min(2 * index.bytes + INDEX_SLACK_BYTES);
            }
        }
        self.indexes.retain(|_, index| index.bytes <= index.bytes_max);
        if is_done {
            self.batch = None;
            self.unvisited = None;
        }
        Ok((!changes.is_empty()).then_some(changes))
    }
}
