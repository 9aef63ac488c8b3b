//! What an operator does with the logged rows of one key: it appends, reads, compares and releases them.

use super::{RowRef, StateRow, row_hash};
use crate::keys::compare::same;
use crate::state::StateError;
use crate::state::store::RecordStore;
use std::cell::OnceCell;

/// A row that is searched for by value. Its hash is computed once, and only if it is needed.
pub struct SoughtRow<'a> {
    bytes: &'a [u8],
    hash: OnceCell<u32>,
}

impl<'a> SoughtRow<'a> {
    #[inline]
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self {
            bytes,
            hash: OnceCell::new(),
        }
    }

    /// As [`StateRow::hash`].
    #[inline]
    pub fn hash(&self) -> u32 {
        *self.hash.get_or_init(|| row_hash(self.bytes))
    }
}

/// The row log of one key group.
pub struct GroupRows<'a> {
    pub(in crate::state) store: &'a mut RecordStore,
    pub(in crate::state) group: u32,
    /// See [`crate::state::table::ChunkSizes::logged_row_bytes_min`].
    pub(in crate::state) row_bytes_min: usize,
}

impl GroupRows<'_> {
    #[inline]
    #[must_use]
    pub fn key_group(&self) -> u32 {
        self.group
    }

    /// Whether [`Self::keep`] would append a row.
    #[inline]
    #[must_use]
    pub fn accepts(&self, row: StateRow<'_>) -> bool {
        matches!(row, StateRow::Inline(bytes) if bytes.len() >= self.row_bytes_min)
    }

    /// Appends a row if it is wide and inline. Returns what the value keeps of it.
    #[inline(always)]
    pub fn keep<'r>(&mut self, row: StateRow<'r>) -> StateRow<'r> {
        match row {
            StateRow::Inline(bytes) if self.accepts(row) => {
                StateRow::Logged(self.store.rows.append(self.group, bytes))
            }
            _ => row,
        }
    }

    /// The value no longer has this row. It can be read until the operator's call returns.
    #[inline]
    pub fn release(&mut self, row: StateRow<'_>) {
        if let StateRow::Logged(row) = row {
            self.store.rows.release(self.group, row);
        }
    }

    /// The bytes of a row.
    ///
    /// # Errors
    /// If the row is missing, or the disk or snapshot storage fails; so for all others.
    pub fn read(&mut self, row: RowRef) -> Result<&[u8], StateError> {
        self.store.logged_row(self.group, row)
    }

    /// Whether a kept row has the bytes of the sought one.
    #[inline]
    pub fn is(&mut self, row: StateRow<'_>, sought: &SoughtRow<'_>) -> Result<bool, StateError> {
        match row {
            StateRow::Inline(bytes) => Ok(same(bytes, sought.bytes)),
            StateRow::Logged(row) if row.len as usize != sought.bytes.len() || row.hash != sought.hash() => {
                Ok(false)
            }
            StateRow::Logged(row) => Ok(self.read(row)? == sought.bytes),
        }
    }

    /// Whether two kept rows have the same bytes.
    #[inline]
    pub fn are_equal(&mut self, one: StateRow<'_>, other: StateRow<'_>) -> Result<bool, StateError> {
        match (one, other) {
            (StateRow::Inline(bytes), row) | (row, StateRow::Inline(bytes)) => {
                self.is(row, &SoughtRow::new(bytes))
            }
            (StateRow::Logged(a), StateRow::Logged(b)) if (a.len, a.hash) != (b.len, b.hash) => Ok(false),
            (StateRow::Logged(a), StateRow::Logged(_)) => {
                let bytes = self.read(a)?.to_vec();
                self.is(other, &SoughtRow::new(&bytes))
            }
        }
    }
}

/// A row log without a table, for the tests of values.
#[cfg(test)]
pub struct TestRowLog(RecordStore);

#[cfg(test)]
impl Default for TestRowLog {
    fn default() -> Self {
        Self(RecordStore::new(1, &(0..1), None))
    }
}

#[cfg(test)]
impl TestRowLog {
    /// Its only key group, which accepts every row.
    pub fn rows(&mut self) -> GroupRows<'_> {
        GroupRows {
            store: &mut self.0,
            group: 0,
            row_bytes_min: 1,
        }
    }
}
