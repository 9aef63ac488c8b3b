//! The rows that a join keeps for one key. Those of a side lie one after the other, in the order of their arrival.

use crate::state::StateError;
use crate::state::bytes::{Reader, Writer};
use crate::state::table::Stored;

/// Bytes before each row: its length (4), its pairs (4) and its time (8), all in little endian.
const HEAD: usize = 16;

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
pub struct SideRows(Vec<u8>);

/// One row.
pub struct Kept<'a> {
    /// Its values.
    pub row: &'a [u8],
    /// In how many pairs it is. Only counted where the join's result depends on it.
    pub pairs: u32,
    /// Its time, or when it came.
    pub time_ms: i64,
    /// Where the next row lies.
    pub next: usize,
}

impl SideRows {
    /// The row that lies at `offset`; the first one is at 0.
    #[inline]
    pub fn at(&self, offset: usize) -> Option<Kept<'_>> {
        let (len, rest) = self.0.get(offset..)?.split_first_chunk()?;
        let (pairs, rest) = rest.split_first_chunk()?;
        let (time_ms, rest) = rest.split_first_chunk()?;
        let len = u32::from_le_bytes(*len) as usize;
        Some(Kept {
            row: rest.get(..len)?,
            pairs: u32::from_le_bytes(*pairs),
            time_ms: i64::from_le_bytes(*time_ms),
            next: offset + HEAD + len,
        })
    }

    /// Counts one pair more or less for the row at `offset`. True if that is its first, or was its last.
    pub fn count(&mut self, offset: usize, adds: bool) -> bool {
        let before = self.at(offset).map_or(0, |kept| kept.pairs);
        let after = before.saturating_add_signed(if adds { 1 } else { -1 });
        self.0[offset + 4..offset + 8].copy_from_slice(&after.to_le_bytes());
        (before == 0) != (after == 0)
    }

    /// Appends a row.
    #[inline]
    pub fn push(&mut self, row: &[u8], pairs: u32, time_ms: i64) {
        self.0.reserve(HEAD + row.len());
        self.0.extend_from_slice(&(row.len() as u32).to_le_bytes());
        self.0.extend_from_slice(&pairs.to_le_bytes());
        self.0.extend_from_slice(&time_ms.to_le_bytes());
        self.0.extend_from_slice(row);
    }

    /// Takes out the oldest row with these values, if there is one.
    pub fn remove(&mut self, row: &[u8]) {
        let mut offset = 0;
        while let Some(kept) = self.at(offset) {
            if kept.row == row {
                let next = kept.next;
                self.0.drain(offset..next);
                return;
            }
            offset = kept.next;
        }
    }

    /// Keeps the rows for which `keep` is true.
    pub fn retain(
        &mut self,
        mut keep: impl FnMut(&Kept<'_>) -> Result<bool, StateError>,
    ) -> Result<(), StateError> {
        let (mut offset, mut len) = (0, 0);
        while let Some(kept) = self.at(offset) {
            let next = kept.next;
            if keep(&kept)? {
                self.0.copy_within(offset..next, len);
                len += next - offset;
            }
            offset = next;
        }
        self.0.truncate(len);
        self.0.shrink_to(2 * len);
        Ok(())
    }
}

impl Stored for KeyRows {
    fn is_empty(&self) -> bool {
        self.sides.iter().all(|side| side.0.is_empty())
    }

    fn heap_bytes(&self) -> usize {
        self.sides.iter().map(|side| side.0.capacity()).sum()
    }

    fn due_ms(&self) -> Option<i64> {
        self.due_ms
    }

    fn encode(&self, out: &mut Writer) {
        out.time(self.due_ms);
        self.sides.iter().for_each(|side| out.bytes(&side.0));
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, StateError> {
        Ok(Self {
            due_ms: from.time()?,
            sides: [SideRows(from.bytes()?.to_vec()), SideRows(from.bytes()?.to_vec())],
        })
    }
}
