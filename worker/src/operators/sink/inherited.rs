//! The changes that a former script has held. They wait for the first barrier after an update, because its backfill may replace
//! them. That is how an update gets past a row that the server rejects.

use crate::keys::canonical::KeyBatch;
use crate::operators::OperatorError;
use crate::operators::spillable::{SpillableRows, Spiller};
use arrow::array::BooleanArray;
use holdfast_dataflow::rows::RowBatch;
use std::collections::{HashSet, VecDeque};

/// Changes of an upsert sink, of which a key's last one decides.
pub(super) struct InheritedChanges {
    changes: VecDeque<SpillableRows>,
    spiller: Spiller,
    key: Vec<usize>,
    /// Their keys that the new script has not changed.
    unchanged: HashSet<Vec<u8>>,
    keys: KeyBatch,
}

impl InheritedChanges {
    pub(super) fn new(key: Vec<usize>, spiller: Spiller) -> Self {
        Self {
            changes: VecDeque::new(),
            spiller,
            key,
            unchanged: HashSet::new(),
            keys: KeyBatch::default(),
        }
    }

    pub(super) fn push(&mut self, rows: RowBatch) -> Result<(), OperatorError> {
        self.keys.fill(&rows.batch, &self.key)?;
        let keys = (0..rows.len()).map(|row| self.keys.key(row).to_vec());
        self.unchanged.extend(keys);
        self.changes.push_back(self.spiller.keep(rows)?);
        Ok(())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.spiller.memory_bytes() + self.unchanged.len() * size_of::<Vec<u8>>()
    }

    pub(super) fn keys(&self) -> u64 {
        self.unchanged.len() as u64
    }

    /// Drops the changes whose keys these later ones have.
    pub(super) fn supersede(&mut self, rows: &RowBatch) -> Result<(), OperatorError> {
        if self.unchanged.is_empty() {
            return Ok(());
        }
        self.keys.fill(&rows.batch, &self.key)?;
        for row in 0..rows.len() {
            self.unchanged.remove(self.keys.key(row));
        }
        Ok(())
    }

    /// What remains of the next batch.
    pub(super) fn pop_remaining(&mut self) -> Result<Option<RowBatch>, OperatorError> {
        let Some(kept) = self.changes.pop_front() else {
            return Ok(None);
        };
        let rows = self.spiller.take(kept)?;
        self.keys.fill(&rows.batch, &self.key)?;
        let is_kept = |row: usize| self.unchanged.contains(self.keys.key(row));
        let keep = BooleanArray::from((0..rows.len()).map(is_kept).collect::<Vec<_>>());
        Ok(Some(rows.filter(&keep)?))
    }
}
