//! The rows that a join keeps for one key. Those of a side lie one after the other, in the order of their arrival.

use crate::state::StateError;
use crate::state::bytes::{Reader, Writer};
use crate::state::table::Stored;
use hashbrown::HashTable;
use holdfast_common::keygroup::key_hash;
use prefetch_index::prefetch_index;
use smallvec::SmallVec;

/// Bytes before each row: its length (4), its pairs (4) and its time (8), all in little endian.
const HEAD: usize = 16;
/// In place of its pairs: the row was taken out, and its room is not given back yet.
const GONE: u32 = u32::MAX;
/// Bytes of a side from which on a row that goes is looked up instead of searched.
const INDEX_FROM_BYTES: usize = 4096;

/// See the module.
#[derive(Clone, Default)]
pub struct KeyRows {
    /// Left and right.
    pub sides: [SideRows; 2],
    /// When the first row is to be forgotten, in a join that is bounded in time.
    pub due_ms: Option<i64>,
}

/// The rows of one side.
#[derive(Clone, Default)]
pub struct SideRows {
    bytes: Vec<u8>,
    index: Option<Box<Index>>,
}

/// Finds the rows of a long side that has had one taken out: a changing table is often joined by a key with few values.
#[derive(Clone, Default)]
struct Index {
    /// The offsets of rows by their hash.
    rows: HashTable<(u64, SmallVec<[usize; 2]>)>,
    /// All rows before this offset are gone.
    first: usize,
    /// Bytes of the rows that are not gone.
    live_bytes: usize,
}

impl Index {
    fn add(&mut self, row: &[u8], offset: usize) {
        let hash = key_hash(row);
        let entry = self
            .rows
            .entry(hash, |(known, _)| *known == hash, |(known, _)| *known);
        entry.or_insert((hash, SmallVec::new())).get_mut().1.push(offset);
        self.live_bytes += HEAD + row.len();
    }
}

/// One row.
pub struct Kept<'a> {
    /// Its values.
    pub row: &'a [u8],
    /// In how many pairs it is. Only counted where the join's result depends on it.
    pub pairs: u32,
    /// Its time, or when it came.
    pub time_ms: i64,
    /// Where it lies.
    pub offset: usize,
    /// Where the next row lies.
    pub next: usize,
}

impl SideRows {
    /// The first row from `offset` on, which is 0 or what a row has said.
    #[inline]
    pub fn at(&self, offset: usize) -> Option<Kept<'_>> {
        let mut kept = self.read(
            self.index
                .as_ref()
                .map_or(offset, |index| offset.max(index.first)),
        )?;
        while kept.pairs == GONE {
            kept = self.read(kept.next)?;
        }
        Some(kept)
    }

    #[inline]
    fn read(&self, offset: usize) -> Option<Kept<'_>> {
        let (len, rest) = self.bytes.get(offset..)?.split_first_chunk()?;
        let (pairs, rest) = rest.split_first_chunk()?;
        let (time_ms, rest) = rest.split_first_chunk()?;
        let len = u32::from_le_bytes(*len) as usize;
        Some(Kept {
            row: rest.get(..len)?,
            pairs: u32::from_le_bytes(*pairs),
            time_ms: i64::from_le_bytes(*time_ms),
            offset,
            next: offset + HEAD + len,
        })
    }

    /// Counts one pair more or less for the row at `offset`. True if that is its first, or was its last.
    pub fn count(&mut self, offset: usize, adds: bool) -> bool {
        let before = self.read(offset).map_or(0, |kept| kept.pairs);
        let after = before.saturating_add_signed(if adds { 1 } else { -1 });
        self.set_pairs(offset, after.min(GONE - 1));
        (before == 0) != (after == 0)
    }

    fn set_pairs(&mut self, offset: usize, pairs: u32) {
        self.bytes[offset + 4..offset + 8].copy_from_slice(&pairs.to_le_bytes());
    }

    /// Appends a row.
    #[inline]
    pub fn push(&mut self, row: &[u8], pairs: u32, time_ms: i64) {
        if let Some(index) = &mut self.index {
            index.add(row, self.bytes.len());
        }
        self.bytes.reserve(HEAD + row.len());
        self.bytes.extend_from_slice(&(row.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(&pairs.to_le_bytes());
        self.bytes.extend_from_slice(&time_ms.to_le_bytes());
        self.bytes.extend_from_slice(row);
    }

    fn iter(&self) -> impl Iterator<Item = Kept<'_>> {
        std::iter::successors(self.at(0), |kept| self.at(kept.next))
    }

    /// Takes out a row with these values, if there is one.
    pub fn remove(&mut self, row: &[u8]) {
        if self.index.is_none() && self.bytes.len() < INDEX_FROM_BYTES {
            let mut is_found = false;
            return self.retain(|kept| kept.row != row || std::mem::replace(&mut is_found, true));
        }
        let mut index = self.index.take().unwrap_or_else(|| {
            let mut index = Box::<Index>::default();
            self.iter().for_each(|kept| index.add(kept.row, kept.offset));
            index
        });
        let hash = key_hash(row);
        let is_it = |offset: &usize| self.read(*offset).is_some_and(|kept| kept.row == row);
        if let Some((_, offsets)) = index.rows.find_mut(hash, |(known, _)| *known == hash)
            && let Some(at) = offsets.iter().rposition(is_it)
        {
            self.set_pairs(offsets.remove(at), GONE);
            index.live_bytes -= HEAD + row.len();
            index.first = self.at(index.first).map_or(self.bytes.len(), |kept| kept.offset);
        }
        if 2 * index.live_bytes < self.bytes.len() {
            self.retain(|_| true);
        } else {
            self.index = Some(index);
        }
    }

    /// Keeps the rows for which `keep` is true.
    pub fn retain(&mut self, mut keep: impl FnMut(&Kept<'_>) -> bool) {
        self.index = None;
        let (mut offset, mut len) = (0, 0);
        while let Some(kept) = self.at(offset) {
            let place = kept.offset..kept.next;
            offset = kept.next;
            if keep(&kept) {
                self.bytes.copy_within(place.clone(), len);
                len += place.len();
            }
        }
        self.bytes.truncate(len);
        self.bytes.shrink_to(2 * len);
    }
}

impl KeyRows {
    /// Asks the processor for what a row of `side` will touch: the end of its own side, and the beginning of the other.
    #[inline]
    pub fn prefetch_for(&self, side: usize) {
        let (own, other) = (&self.sides[side].bytes, &self.sides[1 - side].bytes);
        prefetch_index(own, own.len());
        prefetch_index(other, 0);
    }
}

impl Stored for KeyRows {
    fn is_empty(&self) -> bool {
        self.sides.iter().all(|side| side.bytes.is_empty())
    }

    fn heap_bytes(&self) -> usize {
        self.sides
            .iter()
            .map(|side| {
                side.bytes.capacity()
                    + side
                        .index
                        .as_ref()
                        .map_or(0, |index| index.rows.allocation_size())
            })
            .sum()
    }

    fn due_ms(&self) -> Option<i64> {
        self.due_ms
    }

    fn encode(&self, out: &mut Writer) {
        out.time(self.due_ms);
        self.sides.iter().for_each(|side| out.bytes(&side.bytes));
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, StateError> {
        let due_ms = from.time()?;
        let mut side = || {
            from.bytes().map(|bytes| SideRows {
                bytes: bytes.to_vec(),
                index: None,
            })
        };
        Ok(Self {
            due_ms,
            sides: [side()?, side()?],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn a_long_side_keeps_the_rows_that_did_not_go(steps in prop::collection::vec((0u8..100, 0u8..120), 0..1500)) {
            let (mut side, mut model) = (SideRows::default(), Vec::new());
            for (at, (dice, value)) in steps.into_iter().enumerate() {
                let row = [value; 60];
                // The side grows at first and shrinks later.
                if dice < if at < 500 { 80 } else { 30 } {
                    side.push(&row, 0, 0);
                    model.push(value);
                } else {
                    side.remove(&row);
                    model.iter().position(|known| *known == value).map(|at| model.remove(at));
                }
                prop_assert_eq!(side.iter().count(), model.len());
                prop_assert!(side.bytes.len() <= INDEX_FROM_BYTES + 2 * model.len() * (HEAD + row.len()));
            }
            let mut left: Vec<u8> = side.iter().map(|kept| kept.row[0]).collect();
            left.sort_unstable();
            model.sort_unstable();
            prop_assert_eq!(left, model);
        }
    }
}
