//! The packed encoding of one side's rows. This is a stored format:
//!
//! ```text
//! side = rows  [bytes in memory  row+]
//! row  = length of the rest  pairs ^ before  time ^ before  cells (u8)  (cell ^ before)*  the rest of the row
//!      | length of the row   pairs ^ before  time ^ before  IN_LOG (u8)  place ^ before  hash (u32)
//! ```
//!
//! Numbers are [trimmed](StateWriter::trimmed). A *cell* is a byte 1 and eight more at the start of a row, as integers and times
//! are encoded. So a time or a count that the join does not use takes one byte, and so does an integer that repeats that of
//! the row before, such as the key. A new partner of all rows changes the count of only the first. No row grows, whatever its
//! columns are.

use super::{HEAD, PAIRS_MASK, SideRows, put_row, row_head};
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::row_log::{RowRef, StateRow};
use holdfast_common::short_copy::{append, copy};

const CELL_BYTES: usize = 9;
const CELLS_MAX: usize = 16;
/// Stands for the number of cells in a reference to the row log.
const IN_LOG: u8 = u8::MAX;
/// The first byte of a value that is not NULL.
const PRESENT: u8 = 1;
/// By so much the numbers before a row's cells may exceed its [`HEAD`] in memory.
const ROW_GROWTH_BYTES_MAX: usize = 4;

/// Writes what [`StateWriter::trimmed`] appends at `start`, where there is room for the longest number. Returns its end.
#[inline(always)]
fn put_trimmed(to: &mut [u8], start: usize, value: u64) -> usize {
    let len = (u64::BITS - value.leading_zeros()).div_ceil(8) as usize;
    let room = &mut to[start..start + 1 + size_of::<u64>()];
    room[0] = len as u8;
    room[1..].copy_from_slice(&value.to_le_bytes());
    start + 1 + len
}

#[cold]
fn corrupt() -> StateError {
    StateError::Corrupt("the stored rows of a join are corrupt".to_owned())
}

impl SideRows {
    pub(super) fn encode_packed(&self, out: &mut StateWriter) {
        out.trimmed(self.len.into());
        if self.len == 0 {
            return;
        }
        out.trimmed(self.bytes.len() as u64);
        // Appending each number to the vector would store and load its length each time.
        let start = out.out.len();
        let bytes_max = self.bytes.len() + (ROW_GROWTH_BYTES_MAX * self.len as usize) + CELL_BYTES;
        // Any bytes make the room. A copy is fast in every profile, and brings the rows into the processor's cache.
        out.out.extend_from_slice(&self.bytes);
        out.out.resize(start + bytes_max, 0);
        let packed = &mut out.out[start..];
        let mut end = 0;
        let mut pairs_before = 0_u32;
        let mut time_before_ms = 0_i64;
        let mut cells_before = [0_u64; CELLS_MAX];
        let mut place_before = 0_u64;
        let mut rows = 0_u32;
        let mut offset = 0;
        while let Some(kept) = self.at(offset) {
            offset = kept.next;
            rows += 1;
            let row = match kept.row {
                StateRow::Inline(row) => row,
                StateRow::Logged(_) => &[],
            };
            let (cells, _) = row.as_chunks::<CELL_BYTES>();
            let present = cells.iter().take(CELLS_MAX).take_while(|cell| cell[0] == PRESENT);
            let count = present.count();
            let rest = &row[count * CELL_BYTES..];
            end = put_trimmed(packed, end, (kept.row.row_bytes() - count * CELL_BYTES) as u64);
            end = put_trimmed(packed, end, (kept.pairs ^ pairs_before).into());
            pairs_before = kept.pairs;
            end = put_trimmed(packed, end, (kept.time_ms ^ time_before_ms).cast_unsigned());
            time_before_ms = kept.time_ms;
            if let StateRow::Logged(row) = kept.row {
                packed[end] = IN_LOG;
                end = put_trimmed(
                    packed,
                    end + 1,
                    row.place ^ std::mem::replace(&mut place_before, row.place),
                );
                packed[end..][..size_of::<u32>()].copy_from_slice(&row.hash.to_le_bytes());
                end += size_of::<u32>();
                continue;
            }
            packed[end] = count as u8;
            end += 1;
            for ([_, cell @ ..], before) in cells[..count].iter().zip(&mut cells_before) {
                let cell = u64::from_le_bytes(*cell);
                end = put_trimmed(packed, end, cell ^ std::mem::replace(before, cell));
            }
            copy(&mut packed[end..], rest);
            end += rest.len();
        }
        out.out.truncate(start + end);
        debug_assert_eq!(rows, self.len, "a side has miscounted its rows");
    }

    pub(super) fn decode_packed(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let len = u32::try_from(from.trimmed()?).map_err(|_| corrupt())?;
        if len == 0 {
            return Ok(Self::default());
        }
        let capacity = (from.trimmed()? as usize).min(HEAD * from.remaining());
        // A side with several rows is likely loaded for another one, which would otherwise copy them all.
        let room = if len > 2 { 2 * capacity / len as usize } else { 0 };
        let mut bytes = Vec::with_capacity(capacity + room);
        let mut pairs = 0_u64;
        let mut time_ms = 0_i64;
        let mut cells = [0_u64; CELLS_MAX];
        let mut place = 0_u64;
        for _ in 0..len {
            let rest_bytes = from.trimmed()? as usize;
            pairs ^= from.trimmed()?;
            time_ms ^= from.trimmed()?.cast_signed();
            let count = usize::from(from.u8()?);
            if pairs > u64::from(PAIRS_MASK) {
                return Err(corrupt());
            }
            if count == usize::from(IN_LOG) {
                place ^= from.trimmed()?;
                let row = RowRef {
                    place,
                    len: u32::try_from(rest_bytes).map_err(|_| corrupt())?,
                    hash: from.u32()?,
                };
                put_row(&mut bytes, StateRow::Logged(row), pairs as u32, time_ms);
                continue;
            }
            if count > CELLS_MAX || rest_bytes > from.remaining() {
                return Err(corrupt());
            }
            let row_bytes = (count * CELL_BYTES + rest_bytes) as u32;
            bytes.extend_from_slice(&row_head(row_bytes, pairs as u32, time_ms));
            for cell in &mut cells[..count] {
                *cell ^= from.trimmed()?;
                bytes.push(PRESENT);
                bytes.extend_from_slice(&cell.to_le_bytes());
            }
            append(&mut bytes, from.take(rest_bytes)?);
        }
        Ok(Self {
            bytes,
            len,
            ..Self::default()
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::KeyRows;
    use super::*;
    use crate::state::row_log::TestRowLog;
    use crate::state::table::StateValue;
    use proptest::prelude::*;

    fn packed(rows: &KeyRows) -> Vec<u8> {
        let mut out = StateWriter::default();
        rows.encode(&mut out);
        out.out
    }

    fn listed(side: &SideRows) -> Vec<(StateRow<'_>, u32, i64)> {
        side.iter()
            .map(|kept| (kept.row, kept.pairs, kept.time_ms))
            .collect()
    }

    fn integers(values: &[i64]) -> Vec<u8> {
        let cell = |value: &i64| [&[PRESENT][..], &value.to_le_bytes()].concat();
        values.iter().flat_map(cell).collect()
    }

    #[test]
    fn the_stored_bytes_have_no_repeated_key_and_no_unused_time() {
        let mut rows = KeyRows::default();
        rows.sides[1].push(StateRow::Inline(&integers(&[0x0102, 7])), 0, 0);
        rows.sides[1].push(
            StateRow::Inline(&[integers(&[0x0102, 6]), vec![0]].concat()),
            3,
            0,
        );
        let first = [0, 0, 0, 2, 2, 2, 1, 1, 7];
        let second = [1, 1, 1, 3, 0, 2, 0, 1, 1, 0];
        assert_eq!(
            packed(&rows),
            [&[2, 0, 1, 2, 1, 69][..], &first, &second].concat()
        );
    }

    #[test]
    fn the_stored_bytes_of_references_are_those_of_the_format() {
        let mut rows = KeyRows::default();
        for place in [0x0003_0100, 0x0003_0164] {
            let row = RowRef {
                place,
                len: 100,
                hash: 7,
            };
            rows.sides[0].push(StateRow::Logged(row), 0, 0);
        }
        let first = [1, 100, 0, 0, 255, 3, 0, 1, 3, 7, 0, 0, 0];
        let second = [1, 100, 0, 0, 255, 1, 100, 7, 0, 0, 0];
        assert_eq!(
            packed(&rows),
            [&[2, 1, 2, 1, 64][..], &first, &second, &[0]].concat()
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn packed_rows_are_the_rows_that_were_kept(
            pushed in prop::collection::vec(
                (
                    prop::collection::vec(prop_oneof![-2..300_i64, any::<i64>()], 0..20),
                    prop::collection::vec(0..3_u8, 0..30),
                    (0..2_usize, 1..1000_u32, any::<i64>(), prop::bool::weighted(0.2), any::<Option<(u64, u32, u32)>>()),
                ),
                0..40,
            ),
            due_ms in any::<Option<i64>>(),
            cut in any::<prop::sample::Index>(),
        ) {
            let mut rows = KeyRows { due_ms, ..KeyRows::default() };
            for (values, rest, (side, pairs, time_ms, goes, logged)) in pushed {
                let side = &mut rows.sides[side];
                let offset = side.bytes.len();
                let row = [integers(&values), rest].concat();
                let logged = logged.map(|(place, len, hash)| StateRow::Logged(RowRef { place, len, hash }));
                side.push(logged.unwrap_or(StateRow::Inline(&row)), pairs, time_ms);
                side.count_all(true);
                if goes {
                    side.discard(offset, &mut TestRowLog::default().rows());
                }
            }
            let bytes = packed(&rows);
            let mut from = StateReader::new(&bytes);
            let decoded = KeyRows::decode(&mut from).unwrap();
            from.finish().unwrap();
            prop_assert_eq!(decoded.due_ms, due_ms);
            for (decoded, kept) in decoded.sides.iter().zip(&rows.sides) {
                prop_assert_eq!((decoded.len(), listed(decoded)), (kept.len(), listed(kept)));
            }
            prop_assert!(KeyRows::decode(&mut StateReader::new(&bytes[..cut.index(bytes.len())])).is_err());
        }
    }
}
