//! The rows that a Top-N keeps for one key. Of a wide row it may keep only its order and a reference to the row log. This is
//! a stored format:
//!
//! ```text
//! row = length (u32)  order  length (u32)  row  |  LOGGED + length (u32)  order  place (trimmed)  length (LEB128)  hash (u32)
//! ```

use crate::operators::conversions::RowConversion;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::row_log::{GroupRows, RowRef, StateRow};
use crate::state::table::{ReadRow, StateValue};
use crate::state::values::changes::{ChangeWriter, Incremental};
use crate::state::values::inline_bytes::InlineBytes;
use crate::state::values::logged::StoredItem;
use crate::state::values::sequenced::{Sequenced, SequencedItem};
use holdfast_common::short_copy::append;
use std::ops::Range;

/// The rows of a usual Top-N.
const PREFETCHED_ROWS: usize = 10;
/// The bit in the stored length of an order that a reference follows.
const LOGGED: u32 = 1 << 31;

/// The rows of one key, the best first.
#[derive(Clone, Default)]
pub(super) struct RankState {
    pub rows: Sequenced<RankedRow>,
    /// When the rows are final.
    pub due_ms: Option<i64>,
    /// The first row in time was emitted.
    pub is_done: bool,
}

/// Bytes that sort as the row does, then the row or its reference.
#[derive(Clone, Default)]
pub(super) struct RankedRow {
    /// A row of a few numbers needs no allocation.
    bytes: InlineBytes<46>,
    order_len: u32,
    is_logged: bool,
}

impl SequencedItem for RankedRow {
    #[inline]
    fn order(&self) -> &[u8] {
        &self.bytes[..self.order_len as usize]
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn value_hash(&self) -> u64 {
        self.row().hash().into()
    }
}

impl StoredItem for RankedRow {
    #[inline]
    fn heap_bytes(&self) -> usize {
        self.bytes.heap_bytes()
    }

    #[inline(always)]
    fn encode(&self, out: &mut StateWriter) {
        match self.row() {
            StateRow::Inline(row) => {
                out.bytes(self.order());
                out.bytes(row);
            }
            StateRow::Logged(row) => {
                out.u32(LOGGED | self.order_len);
                append(&mut out.out, self.order());
                out.trimmed(row.place);
                out.leb128(row.len as usize);
                out.u32(row.hash);
            }
        }
    }

    #[inline(always)]
    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let len = from.u32()?;
        let order = from.take((len & !LOGGED) as usize)?;
        if len & LOGGED == 0 {
            return Ok(Self::new(order, from.bytes()?));
        }
        let row = RowRef {
            place: from.trimmed()?,
            len: from.leb128()? as u32,
            hash: from.u32()?,
        };
        Ok(Self::logged(order, row))
    }
}

impl RankedRow {
    #[inline(always)]
    pub fn new(order: &[u8], row: &[u8]) -> Self {
        let mut new = Self::default();
        new.set(order, row);
        new
    }

    #[inline(always)]
    pub fn set(&mut self, order: &[u8], row: &[u8]) {
        self.bytes.set(order, row);
        self.order_len = order.len() as u32;
        self.is_logged = false;
    }

    #[inline(always)]
    pub fn row(&self) -> StateRow<'_> {
        let row = &self.bytes[self.order_len as usize..];
        match row.first_chunk().filter(|_| self.is_logged) {
            Some(reference) => StateRow::Logged(RowRef::from_bytes(reference)),
            None => StateRow::Inline(row),
        }
    }

    #[inline(always)]
    fn logged(order: &[u8], row: RowRef) -> Self {
        let mut new = Self::new(order, &row.to_bytes());
        new.is_logged = true;
        new
    }

    fn log(&mut self, log: &mut GroupRows<'_>) {
        if let StateRow::Logged(row) = log.keep(self.row()) {
            *self = Self::logged(self.order(), row);
        }
    }
}

impl RankState {
    /// The rows with these indexes, each with its own.
    pub fn rows_in<'a>(
        &'a self,
        indexes: &Range<usize>,
    ) -> impl Iterator<Item = (usize, StateRow<'a>)> + use<'a> {
        let rows = self.rows.iter().map(RankedRow::row);
        rows.enumerate().take(indexes.end).skip(indexes.start)
    }

    pub fn convert(&mut self, conversion: &RowConversion) -> Result<(), StateError> {
        for stored in std::mem::take(&mut self.rows).iter() {
            let row = conversion.convert(stored.row().inlined()?)?;
            self.rows.push(RankedRow::new(stored.order(), &row));
        }
        Ok(())
    }
}

impl StateValue for RankState {
    const MAY_OUTLIVE_TTL: bool = true;
    const LOGS_ROWS: bool = true;

    fn log_rows(&mut self, log: &mut GroupRows<'_>) {
        for index in 0..self.rows.len() {
            if self
                .rows
                .get(index)
                .is_some_and(|ranked| log.accepts(ranked.row()))
            {
                self.rows.reshape(index, |ranked| ranked.log(log));
            }
        }
    }

    fn visit_logged(&self, visit: &mut dyn FnMut(RowRef)) {
        let rows = self.rows.iter();
        rows.filter_map(|ranked| ranked.row().logged()).for_each(visit);
    }

    fn inline_rows(&mut self, read: ReadRow<'_>) -> Result<(), StateError> {
        for index in 0..self.rows.len() {
            if let Some(row) = self.rows.get(index).and_then(|ranked| ranked.row().logged()) {
                let row = read(row)?;
                self.rows
                    .reshape(index, |ranked| *ranked = RankedRow::new(ranked.order(), &row));
            }
        }
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.rows.is_empty() && !self.is_done
    }

    fn heap_bytes(&self) -> usize {
        self.rows.heap_bytes()
    }

    fn due_ms(&self) -> Option<i64> {
        self.due_ms
    }

    fn outlives_ttl(&self) -> bool {
        self.due_ms.is_some()
    }

    fn prefetch(&self) {
        self.rows.prefetch();
    }

    fn prefetch_rows(&self) {
        for row in self.rows.iter().take(PREFETCHED_ROWS) {
            row.bytes.prefetch();
        }
    }

    fn encode(&self, out: &mut StateWriter) {
        out.time(self.due_ms);
        out.u8(u8::from(self.is_done));
        self.rows.iter().for_each(|row| row.encode(out));
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let mut ranking = Self {
            due_ms: from.time()?,
            is_done: from.u8()? != 0,
            ..Self::default()
        };
        while from.remaining() > 0 {
            ranking.rows.push(RankedRow::decode(from)?);
        }
        Ok(ranking)
    }

    fn incremental(&mut self) -> Option<&mut dyn Incremental> {
        Some(self)
    }
}

impl Incremental for RankState {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        out.time(self.due_ms);
        out.u8(u8::from(self.is_done));
        self.rows.encode_changes(out);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.due_ms = from.time()?;
        self.is_done = from.u8()? != 0;
        self.rows.apply_changes(from)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_stored_bytes_of_a_reference_are_those_of_the_format() {
        let row = RowRef {
            place: 0x0003_0164,
            len: 200,
            hash: 7,
        };
        let mut out = StateWriter::default();
        RankedRow::logged(b"ab", row).encode(&mut out);
        assert_eq!(out.out, b"\x02\0\0\x80ab\x03\x64\x01\x03\xc8\x01\x07\0\0\0");
        let decoded = RankedRow::decode(&mut StateReader::new(&out.out)).unwrap();
        assert_eq!(
            (decoded.order(), decoded.row()),
            (&b"ab"[..], StateRow::Logged(row))
        );
    }
}
