//! Canonical keys of integers and strings, if a batch has neither NULLs nor bytes that need an escape. Their lengths are then
//! known, and no value has to be searched.

use super::column::{PhysicalColumn, PhysicalSlice};
use holdfast_common::keys::i64_field;

/// A string up to this length is copied as so many bytes. The next field overwrites the excess.
const COPIED_BYTES: usize = 16;

/// A column of such keys.
pub(super) enum PlainField<'a> {
    Integers(&'a [i64]),
    Strings { offsets: &'a [i32], data: &'a [u8] },
}

/// `None` unless all columns are plain.
pub(super) fn plain_fields(columns: &[PhysicalColumn]) -> Option<Vec<PlainField<'_>>> {
    let fields = columns.iter().map(|column| match (&column.lane, &column.nulls) {
        (PhysicalSlice::I64(values), None) => Some(PlainField::Integers(values)),
        (PhysicalSlice::Bytes(offsets, data), None) => {
            let used = &data[offsets[0] as usize..offsets[offsets.len() - 1] as usize];
            memchr::memchr(0, used)
                .is_none()
                .then_some(PlainField::Strings { offsets, data })
        }
        _ => None,
    });
    fields.collect()
}

/// Replaces `bytes` by the keys, and appends where each ends.
pub(super) fn put_plain_keys(
    fields: &[PlainField<'_>],
    rows: usize,
    bytes: &mut Vec<u8>,
    ends: &mut Vec<usize>,
) {
    let field_bytes = |field: &PlainField<'_>| match field {
        PlainField::Integers(_) => 9 * rows,
        PlainField::Strings { offsets, .. } => 3 * rows + (offsets[rows] - offsets[0]) as usize,
    };
    bytes.resize(fields.iter().map(field_bytes).sum::<usize>() + COPIED_BYTES, 0);
    let out = &mut bytes[..];
    let mut at = 0;
    for row in 0..rows {
        for field in fields {
            match field {
                PlainField::Integers(values) => {
                    out[at..at + 9].copy_from_slice(&i64_field(values[row]));
                    at += 9;
                }
                PlainField::Strings { offsets, data } => {
                    let from = &data[offsets[row] as usize..];
                    let len = (offsets[row + 1] - offsets[row]) as usize;
                    out[at] = 1;
                    match (
                        out[at + 1..].first_chunk_mut::<COPIED_BYTES>(),
                        from.first_chunk(),
                    ) {
                        (Some(to), Some(chunk)) if len <= COPIED_BYTES => *to = *chunk,
                        _ => out[at + 1..][..len].copy_from_slice(&from[..len]),
                    }
                    at += len + 3;
                    out[at - 2..at].copy_from_slice(&[0, 0]);
                }
            }
        }
        ends.push(at);
    }
    bytes.truncate(at);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use crate::keys::canonical::KeyBatch;
    use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
    use holdfast_common::keygroup::key_hash;
    use holdfast_common::keys::{put_bytes, put_i64};
    use proptest::prelude::*;
    use std::sync::Arc;

    proptest! {
        #[test]
        fn keys_and_hashes_are_the_canonical_ones(
            rows in prop::collection::vec((prop_oneof![20 => "[aé]{0,14}", 1 => "a?\0"], any::<i64>()), 1..20),
            keys in prop::collection::vec(prop::collection::vec(0usize..2, 0..4), 1..4),
        ) {
            let strings: ArrayRef = Arc::new(StringArray::from_iter_values(rows.iter().map(|row| &row.0)));
            let integers: ArrayRef = Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.1)));
            let batch = RecordBatch::try_from_iter([("s", strings), ("i", integers)]).unwrap();
            let batch = batch.slice(1, rows.len() - 1);
            let mut reused = KeyBatch::default();
            for columns in keys {
                reused.fill(&batch, &columns).unwrap();
                for (row, (string, integer)) in rows[1..].iter().enumerate() {
                    let mut key = Vec::new();
                    for column in &columns {
                        match column {
                            0 => put_bytes(&mut key, string.as_bytes()),
                            _ => put_i64(&mut key, *integer),
                        }
                    }
                    prop_assert_eq!((reused.key(row), reused.hashes[row]), (&key[..], key_hash(&key)));
                }
            }
        }
    }
}
