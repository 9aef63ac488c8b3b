//! The rows of one key in the order of their arrival. Adding, removing and reading the newest take constant time on average.

use crate::operators::conversions::RowConversion;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::StateValue;
use hashbrown::HashTable;
use holdfast_common::keygroup::key_hash;
use smallvec::SmallVec;

/// From this many rows on, a removal uses an index instead of comparing all rows.
const INDEX_FROM_ROWS: usize = 32;

/// The rows of one key, oldest first.
#[derive(Clone, Default)]
pub struct Versions {
    /// The newest is last. While there is an index, a removed row leaves an empty gap, but never at the end. A row has at least
    /// one byte for each column.
    rows: SmallVec<[Box<[u8]>; 1]>,
    index: Option<Box<VersionIndex>>,
}

/// Finds the oldest row with given values. Equal rows form a linked list.
#[derive(Clone, Default)]
struct VersionIndex {
    lists: HashTable<EqualRows>,
    /// For each position, the position of the next equal row. It has no meaning for the last row of a list.
    next: Vec<usize>,
    gaps: usize,
}

#[derive(Clone)]
struct EqualRows {
    hash: u64,
    oldest: usize,
    newest: usize,
}

impl VersionIndex {
    /// Adds the first row of `rows` that it does not have yet.
    fn add_next(&mut self, rows: &[Box<[u8]>]) {
        let position = self.next.len();
        let hash = key_hash(&rows[position]);
        self.next.push(position);
        match self
            .lists
            .find_mut(hash, |list| rows[list.oldest] == rows[position])
        {
            Some(list) => self.next[std::mem::replace(&mut list.newest, position)] = position,
            None => {
                let list = EqualRows {
                    hash,
                    oldest: position,
                    newest: position,
                };
                self.lists.insert_unique(hash, list, |list| list.hash);
            }
        }
    }

    /// Forgets the oldest row that equals `row`, and returns its position.
    fn take(&mut self, rows: &[Box<[u8]>], row: &[u8]) -> Option<usize> {
        let found = self
            .lists
            .find_entry(key_hash(row), |list| *rows[list.oldest] == *row);
        let mut list = found.ok()?;
        let position = list.get().oldest;
        if position == list.get().newest {
            list.remove();
        } else {
            list.get_mut().oldest = self.next[position];
        }
        Some(position)
    }
}

impl Versions {
    /// The row that came last.
    pub fn newest(&self) -> Option<&[u8]> {
        self.rows.last().map(|row| &**row)
    }

    /// All rows, the oldest first.
    pub fn rows(&self) -> impl Iterator<Item = &[u8]> {
        self.rows.iter().map(|row| &**row).filter(|row| !row.is_empty())
    }

    /// Adds a row.
    pub fn push(&mut self, row: &[u8]) {
        self.rows.push(row.into());
        if let Some(index) = &mut self.index {
            index.add_next(&self.rows);
        }
    }

    /// Removes the row that came last.
    pub fn pop(&mut self) -> Option<Box<[u8]>> {
        self.drop_index();
        self.rows.pop()
    }

    /// Gives the rows the columns of the current layout.
    pub fn convert(&mut self, conversion: &RowConversion) -> Result<(), StateError> {
        self.drop_index();
        self.rows
            .iter_mut()
            .try_for_each(|row| conversion.convert(row).map(|converted| *row = converted.into()))
    }

    /// Removes all rows.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Removes the oldest row with these values. Returns whether there was one.
    pub fn remove(&mut self, row: &[u8]) -> bool {
        if self.index.is_none() && self.rows.len() < INDEX_FROM_ROWS {
            let position = self.rows.iter().position(|known| **known == *row);
            return position.map(|position| self.rows.remove(position)).is_some();
        }
        let index = self.index.get_or_insert_default();
        while index.next.len() < self.rows.len() {
            index.add_next(&self.rows);
        }
        let Some(position) = index.take(&self.rows, row) else {
            return false;
        };
        self.rows[position] = Box::default();
        index.gaps += 1;
        while self.rows.last().is_some_and(|last| last.is_empty()) {
            self.rows.pop();
            index.next.pop();
            index.gaps -= 1;
        }
        if 2 * index.gaps >= self.rows.len() {
            self.drop_index();
        }
        true
    }

    fn drop_index(&mut self) {
        if self.index.take().is_some() {
            self.rows.retain(|row| !row.is_empty());
            self.rows.shrink_to_fit();
        }
    }
}

impl StateValue for Versions {
    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        let index = self.index.as_ref();
        let index_bytes = index.map_or(0, |index| {
            index.lists.allocation_size() + size_of_val(&index.next[..])
        });
        self.newest().map_or(0, |row| (row.len() + 16) * self.rows.len()) + index_bytes
    }

    fn encode(&self, out: &mut StateWriter) {
        self.rows().for_each(|row| out.bytes(row));
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let mut versions = Self::default();
        while from.remaining() > 0 {
            versions.push(from.bytes()?);
        }
        Ok(versions)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn an_indexed_key_behaves_as_a_list(steps in prop::collection::vec((0u8..100, 0u8..60), 0..900)) {
            let (mut versions, mut model) = (Versions::default(), Vec::new());
            for (step, (random, value)) in steps.into_iter().enumerate() {
                // The key grows at first and shrinks later.
                if random < if step < 300 { 75 } else { 25 } {
                    versions.push(&[value]);
                    model.push(value);
                } else {
                    let position = model.iter().position(|known| *known == value);
                    prop_assert_eq!(versions.remove(&[value]), position.map(|at| model.remove(at)).is_some());
                }
                prop_assert_eq!(versions.newest().map(|row| row[0]), model.last().copied());
                prop_assert!(versions.rows.len() <= 2 * model.len());
            }
            let mut stored = StateWriter::default();
            versions.encode(&mut stored);
            let restored = Versions::decode(&mut StateReader::new(&stored.out)).unwrap();
            prop_assert_eq!(restored.rows.concat(), model);
        }
    }

    /// A search or a shift of all rows for each removal would keep this test running for hours.
    #[test]
    fn a_million_rows_of_one_key_are_updated_and_removed() {
        const ROWS: u32 = 1_000_000;
        let mut versions = Versions::default();
        (0..ROWS).for_each(|id| versions.push(&id.to_le_bytes()));
        for id in (0..ROWS).rev() {
            assert!(versions.remove(&id.to_le_bytes()));
            versions.push(b"equal");
        }
        assert!((0..ROWS).all(|_| versions.remove(b"equal")));
        assert!(versions.is_empty());
    }
}
