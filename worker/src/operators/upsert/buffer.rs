//! Turns the changes that reach an upsert sink into upserts and deletions.
//!
//! An update may arrive in two halves that are far apart: a join retracts thousands of rows before it adds them again, and
//! the halves may take different channels. The buffer therefore holds a retraction until a row of the same key replaces it,
//! or until its round is over ([`crate::flow::rounds`]) or a barrier comes. Then it is a deletion. Later rows wait behind it,
//! because a database can observe the order of changes to different keys. The buffer cannot push back, since it waits for
//! some of the next rows, so it spills.

use crate::flow::rounds::Rounds;
use crate::keys::canonical::KeyBatch;
use crate::operators::OperatorError;
use crate::operators::spillable::{SpillableRows, Spiller};
use crate::state::table::SmallBytes;
use arrow::array::BooleanArray;
use hashbrown::HashTable;
use holdfast_dataflow::retractions::RetractionRule;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use std::collections::VecDeque;

/// Buffers the retractions of one upsert sink subtask.
pub(in crate::operators) struct UpsertBuffer {
    key: Vec<usize>,
    /// See [`RetractionRule::SinkDeletes`]. `None` if the plan guarantees that every retraction is replaced.
    deletes_are_final: Option<bool>,
    spiller: Spiller,
    keys: KeyBatch,
    queue: VecDeque<HeldBatch>,
    /// The number of the first batch of the queue. Batches are numbered as they come.
    first_batch: u64,
    /// The batches before this number are released, whatever their round.
    flushed_before: u64,
    held_rows: usize,
    /// The retractions that wait for a replacement, by their keys.
    waiting: HashTable<Retraction>,
    rounds: Rounds,
}

struct HeldBatch {
    rows: SpillableRows,
    /// False for the retractions that were replaced.
    keep: Vec<bool>,
    /// The hashes of the keys that it has put into `waiting`.
    hashes: Vec<u64>,
    /// How many of those still wait.
    waiting: usize,
    round: u64,
}

struct Retraction {
    hash: u64,
    key: SmallBytes,
    batch: u64,
    row: usize,
}

/// The low bits of a hash are its key group, and a subtask has only some of them.
fn spread(hash: u64) -> u64 {
    hash.rotate_right(16)
}

impl UpsertBuffer {
    /// For a sink with this primary key.
    #[must_use]
    pub fn new(key: &[usize], rule: &RetractionRule, spiller: Spiller) -> Self {
        let deletes_are_final = match rule {
            RetractionRule::SinkDeletes { deletes_are_final } => Some(*deletes_are_final),
            _ => None,
        };
        Self {
            key: key.to_vec(),
            deletes_are_final,
            spiller,
            keys: KeyBatch::default(),
            queue: VecDeque::new(),
            first_batch: 0,
            flushed_before: 0,
            held_rows: 0,
            waiting: HashTable::new(),
            rounds: Rounds::default(),
        }
    }

    /// Takes changes, and returns the next batch that may be written. No `-U` is ever returned.
    ///
    /// # Errors
    /// If a column cannot be a key.
    pub fn push(&mut self, rows: RowBatch) -> Result<Option<RowBatch>, OperatorError> {
        let retracts = rows.kinds.iter().flatten().any(|kind| !kind.is_accumulate());
        if !retracts && self.queue.is_empty() {
            return Ok(Some(rows));
        }
        let Some(deletes_are_final) = self.deletes_are_final else {
            let keep = (0..rows.len()).map(|row| rows.kind(row) != RowKind::UpdateBefore);
            let keep = BooleanArray::from(keep.collect::<Vec<_>>());
            return Ok(Some(rows.filter(&keep)?));
        };
        self.keys.fill(&rows.batch, &self.key)?;
        self.held_rows += rows.len();
        self.queue.push_back(HeldBatch {
            keep: vec![true; rows.len()],
            rows: self.spiller.keep(rows.clone())?,
            hashes: Vec::new(),
            waiting: 0,
            round: self.rounds.newest,
        });
        self.match_last_batch(&rows, deletes_are_final);
        self.pop()
    }

    /// Lets the rows of the last batch replace retractions, and makes its own retractions wait.
    fn match_last_batch(&mut self, rows: &RowBatch, deletes_are_final: bool) {
        let last = self.queue.len() - 1;
        let len = rows.len();
        for row in 0..len {
            let (hash, key) = (self.keys.hashes[row], self.keys.key(row));
            let is_same_key = |retraction: &Retraction| *retraction.key == *key;
            let batch = &mut self.queue[last];
            let kind = rows.kind(row);
            if kind.is_accumulate() {
                if !self.waiting.is_empty()
                    && let Ok(entry) = self.waiting.find_entry(spread(hash), is_same_key)
                {
                    let replaced = entry.remove().0;
                    let its_batch = &mut self.queue[(replaced.batch - self.first_batch) as usize];
                    its_batch.keep[replaced.row] = false;
                    its_batch.waiting -= 1;
                    self.held_rows -= 1;
                }
                continue;
            }
            if kind == RowKind::Delete && deletes_are_final {
                continue;
            }
            let is_replaced_at_once =
                row + 1 < len && rows.kind(row + 1).is_accumulate() && self.keys.key(row + 1) == key;
            if is_replaced_at_once || self.waiting.find(spread(hash), is_same_key).is_some() {
                batch.keep[row] = false;
                self.held_rows -= 1;
                continue;
            }
            let retraction = Retraction {
                hash,
                key: SmallBytes::from_slice(key),
                batch: self.first_batch + last as u64,
                row,
            };
            self.waiting
                .insert_unique(spread(hash), retraction, |known| spread(known.hash));
            batch.hashes.push(hash);
            batch.waiting += 1;
        }
    }

    /// Whether [`Self::pop`] has a batch: nothing can replace a retraction of the first one any more.
    #[must_use]
    pub fn has_more(&self) -> bool {
        self.queue.front().is_some_and(|first| {
            first.waiting == 0 || first.round < self.rounds.oldest || self.first_batch < self.flushed_before
        })
    }

    /// How many rows wait, without the retractions that were replaced.
    #[must_use]
    pub fn held_rows(&self) -> usize {
        self.held_rows
    }

    /// The memory of the rows that wait, and of their index.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.spiller.memory_bytes() + self.waiting.len() * size_of::<Retraction>()
    }

    /// The next batch that may be written.
    ///
    /// # Errors
    /// If the batch cannot be read from the disk.
    pub fn pop(&mut self) -> Result<Option<RowBatch>, OperatorError> {
        let has_more = self.has_more();
        let Some(batch) = self.queue.pop_front_if(|_| has_more) else {
            return Ok(None);
        };
        for hash in batch.hashes {
            let is_of_batch =
                |retraction: &Retraction| retraction.batch == self.first_batch && retraction.hash == hash;
            if let Ok(entry) = self.waiting.find_entry(spread(hash), is_of_batch) {
                entry.remove();
            }
        }
        self.first_batch += 1;
        self.held_rows -= batch.keep.iter().filter(|keep| **keep).count();
        let mut rows = self.spiller.take(batch.rows)?;
        for kind in rows
            .kinds
            .iter_mut()
            .flatten()
            .filter(|kind| !kind.is_accumulate())
        {
            *kind = RowKind::Delete;
        }
        Ok(Some(rows.filter(&BooleanArray::from(batch.keep))?))
    }

    /// The rounds of the task's input have advanced.
    pub fn on_rounds(&mut self, rounds: Rounds) {
        self.rounds = rounds;
    }

    /// A barrier or the end of the input has come, so no update is in progress: all rows may be written.
    pub fn flush(&mut self) {
        self.flushed_before = self.first_batch + self.queue.len() as u64;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use RowKind::{Delete, Insert, UpdateAfter, UpdateBefore};
    use arrow::array::{ArrayRef, AsArray, Int32Array};
    use arrow::datatypes::Int32Type;
    use arrow::record_batch::RecordBatch;
    use std::sync::Arc;

    type Change = (RowKind, i32);

    fn buffer(memory_bytes_max: usize) -> UpsertBuffer {
        let rule = RetractionRule::SinkDeletes {
            deletes_are_final: false,
        };
        UpsertBuffer::new(
            &[0],
            &rule,
            Spiller::with_memory(std::env::temp_dir(), memory_bytes_max),
        )
    }

    /// Pushes changes, and returns all that may be written.
    fn push(buffer: &mut UpsertBuffer, changes: &[Change]) -> Vec<Change> {
        let (kinds, keys): (Vec<RowKind>, Vec<i32>) = changes.iter().copied().unzip();
        let batch =
            RecordBatch::try_from_iter([("k", Arc::new(Int32Array::from(keys)) as ArrayRef)]).unwrap();
        let first = buffer.push(RowBatch::new(batch, kinds)).unwrap();
        let mut written = Vec::new();
        for rows in first
            .into_iter()
            .chain(std::iter::from_fn(|| buffer.pop().unwrap()))
        {
            let keys = rows.batch.column(0).as_primitive::<Int32Type>().values();
            written.extend(keys.iter().enumerate().map(|(row, key)| (rows.kind(row), *key)));
        }
        written
    }

    #[test]
    fn a_retraction_waits_for_its_round_and_later_rows_wait_behind_it() {
        [usize::MAX, 12, 0].map(buffer).into_iter().for_each(check_rounds);
    }

    fn check_rounds(mut buffer: UpsertBuffer) {
        buffer.on_rounds(Rounds { oldest: 3, newest: 5 });
        assert_eq!(
            push(&mut buffer, &[(Delete, 1), (UpdateBefore, 2), (Delete, 1)]),
            []
        );
        buffer.on_rounds(Rounds { oldest: 5, newest: 6 });
        assert_eq!(push(&mut buffer, &[(Insert, 3), (UpdateAfter, 1)]), []);
        buffer.on_rounds(Rounds { oldest: 6, newest: 6 });
        let wanted = [(Delete, 2), (Insert, 3), (UpdateAfter, 1)];
        assert_eq!(push(&mut buffer, &[]), wanted);
        assert_eq!(push(&mut buffer, &[(Insert, 2)]), [(Insert, 2)]);
        assert!(buffer.waiting.is_empty() && buffer.memory_bytes() == 0);
    }

    #[test]
    fn a_barrier_releases_everything() {
        let mut buffer = buffer(usize::MAX);
        assert_eq!(push(&mut buffer, &[(Delete, 1)]), []);
        buffer.flush();
        assert_eq!(push(&mut buffer, &[(Delete, 2)]), [(Delete, 1)]);
    }
}
