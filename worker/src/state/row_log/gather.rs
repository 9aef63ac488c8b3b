//! Collects kept rows into columns. Logged rows are read together at the end, so that their waits for memory or for snapshot
//! storage overlap.

use super::{RowRef, StateRow, StateRowLog, row_hash};
use crate::keys::row::RowDecoder;
use crate::state::StateError;
use crate::state::store::RecordStore;
use crate::state::table::{StateTable, StateValue};
use arrow::array::ArrayRef;
use arrow::datatypes::FieldRef;
use holdfast_common::limits::{BATCH_ROWS, EXCHANGE_CREDIT_BYTES};
use prefetch_index::prefetch_index;

/// Rows that are prefetched together, and the bytes of each that are.
const FETCHED_TOGETHER: usize = 32;
const FETCHED_BYTES: usize = 320;

#[derive(Clone, Copy)]
enum GatheredRow {
    Logged {
        group: u32,
        row: RowRef,
    },
    /// So many of the copied bytes.
    Copied(usize),
    Nulls,
}

/// A [`RowDecoder`] for rows that may be in a row log.
pub struct RowGatherer {
    decoder: RowDecoder,
    /// The rows from the first logged one on.
    pending: Vec<GatheredRow>,
    /// Of the inline rows among them.
    copied: Vec<u8>,
    /// A row of NULLs.
    nulls: Vec<u8>,
    rows: usize,
    bytes: usize,
}

impl RowGatherer {
    /// For rows of these fields.
    ///
    /// # Errors
    /// If a type cannot be kept.
    pub fn new(fields: &[FieldRef]) -> Result<Self, StateError> {
        Ok(Self {
            decoder: RowDecoder::new(fields)?,
            pending: Vec::new(),
            copied: Vec::new(),
            nulls: vec![0; fields.len()],
            rows: 0,
            bytes: 0,
        })
    }

    /// How many rows are collected.
    #[must_use]
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Whether the rows make a batch. A channel would have to split a larger one.
    #[inline]
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.rows >= BATCH_ROWS || self.bytes >= EXCHANGE_CREDIT_BYTES
    }

    /// Adds a row of a key in this key group.
    ///
    /// # Errors
    /// If the bytes are not a row of these types.
    #[inline(always)]
    pub fn push(&mut self, group: u32, row: StateRow<'_>) -> Result<(), StateError> {
        self.rows += 1;
        self.bytes += row.row_bytes();
        match row {
            StateRow::Inline(bytes) if self.pending.is_empty() => return self.decoder.push(bytes),
            StateRow::Inline(bytes) => {
                self.copied.extend_from_slice(bytes);
                self.pending.push(GatheredRow::Copied(bytes.len()));
            }
            StateRow::Logged(row) => self.pending.push(GatheredRow::Logged { group, row }),
        }
        Ok(())
    }

    /// Counts a collected row once more for the size of the batch, because the caller repeats it.
    #[inline]
    pub fn count_again(&mut self, row: StateRow<'_>) {
        self.bytes += row.row_bytes();
    }

    pub fn push_nulls(&mut self) {
        self.rows += 1;
        match self.pending.is_empty() {
            true => self.decoder.push_nulls(),
            false => self.pending.push(GatheredRow::Nulls),
        }
    }

    /// The columns of the rows so far, which are of this table. It is empty afterwards. The operator's call must not return
    /// before this, because the table may then drop the rows that were released.
    ///
    /// # Errors
    /// If a row is missing or does not fit its types, or the disk or snapshot storage fails.
    pub fn finish<V: StateValue>(&mut self, table: &mut StateTable<V>) -> Result<Vec<ArrayRef>, StateError> {
        if !self.pending.is_empty() {
            self.decode_pending(table.store_mut())?;
        }
        (self.rows, self.bytes) = (0, 0);
        self.decoder.finish()
    }

    fn decode_pending(&mut self, store: &mut RecordStore) -> Result<(), StateError> {
        let logged = |pending: &GatheredRow| match *pending {
            GatheredRow::Logged { group, row } => Some((group, row)),
            GatheredRow::Copied(_) | GatheredRow::Nulls => None,
        };
        store.fetch_pages(self.pending.iter().filter_map(logged))?;
        let mut copied = self.copied.as_slice();
        for some in self.pending.chunks(FETCHED_TOGETHER) {
            let mut rows = [&[][..]; FETCHED_TOGETHER];
            let mut unread = [None; FETCHED_TOGETHER];
            for (at, pending) in some.iter().enumerate() {
                match *pending {
                    GatheredRow::Logged { .. } => unread[at] = logged(pending),
                    GatheredRow::Copied(len) => (rows[at], copied) = copied.split_at(len),
                    GatheredRow::Nulls => rows[at] = &self.nulls,
                }
            }
            let mut all = rows;
            if find_in_memory(&store.rows, &unread, &mut all) {
                self.decoder.push_all(&mut all[..some.len()])?;
                continue;
            }
            for (bytes, unread) in rows[..some.len()].iter().zip(unread) {
                match unread {
                    Some((group, row)) => self.decoder.push(store.logged_row(group, row)?)?,
                    None => self.decoder.push(bytes)?,
                }
            }
        }
        self.pending.clear();
        self.copied.clear();
        Ok(())
    }
}

/// Sets those `rows` that are `logged`, and prefetches them. False unless all are in memory.
fn find_in_memory<'a>(log: &'a StateRowLog, logged: &[Option<(u32, RowRef)>], rows: &mut [&'a [u8]]) -> bool {
    for (logged, found) in logged.iter().zip(rows) {
        let Some((group, row)) = *logged else {
            continue;
        };
        let Some(bytes) = log.row_in_memory(group, row) else {
            return false;
        };
        debug_assert_eq!(row_hash(bytes), row.hash, "a reference names another row");
        for offset in (0..bytes.len().min(FETCHED_BYTES) + 48).step_by(64) {
            prefetch_index(bytes, offset);
        }
        *found = bytes;
    }
    true
}
