//! Encodes a batch's key columns as canonical bytes with hashes, and decodes them. The byte form itself is
//! `holdfast_common::keys`. Independent of operators or channels.

use super::column::{PhysicalColumn, PhysicalSlice, PhysicalType, PhysicalValues};
use super::plain::{plain_fields, put_plain_keys};
use crate::state::StateError;
use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use arrow::record_batch::RecordBatch;
use holdfast_common::keygroup::key_hash;
use holdfast_common::keys::{
    f64_of_ordered, i64_field, put_bool, put_bytes, put_f64, put_i64, put_i128, put_null,
};
use holdfast_common::short_copy::append;

/// The keys of a batch's rows. Reused from batch to batch.
#[derive(Debug, Default)]
pub struct KeyBatch {
    bytes: Vec<u8>,
    ends: Vec<usize>,
    /// Hash of every row's key.
    pub hashes: Vec<u64>,
}

impl KeyBatch {
    /// Adds a key that is canonical already.
    pub fn push(&mut self, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len());
        self.hashes.push(key_hash(key));
    }

    #[must_use]
    #[inline]
    pub fn key(&self, row: usize) -> &[u8] {
        let start = if row == 0 { 0 } else { self.ends[row - 1] };
        &self.bytes[start..self.ends[row]]
    }

    /// Computes keys and hashes of all rows.
    ///
    /// # Errors
    /// If a column's type cannot be a key.
    pub fn fill(&mut self, batch: &RecordBatch, columns: &[usize]) -> Result<(), StateError> {
        self.ends.clear();
        self.hashes.clear();
        let rows = batch.num_rows();
        let columns = columns
            .iter()
            .map(|c| PhysicalColumn::new(batch.column(*c)))
            .collect::<Result<Vec<_>, _>>()?;
        self.ends.reserve(rows);
        self.hashes.reserve(rows);
        let is_integer =
            |column: &PhysicalColumn| column.nulls.is_none() && matches!(column.lane, PhysicalSlice::I64(_));
        if !columns.is_empty() && columns.iter().all(is_integer) {
            // The usual keys: no decision per row. The bytes of the last batch are overwritten.
            let width = 9 * columns.len();
            self.bytes.resize(rows * width, 0);
            let fields = self.bytes.as_chunks_mut().0;
            for (index, column) in columns.iter().enumerate() {
                if let PhysicalSlice::I64(values) = &column.lane {
                    for (key, value) in fields.chunks_exact_mut(columns.len()).zip(values) {
                        key[index] = i64_field(*value);
                    }
                }
            }
            self.ends.extend((1..rows + 1).map(|row| row * width));
        } else if let Some(fields) = plain_fields(&columns) {
            put_plain_keys(&fields, rows, &mut self.bytes, &mut self.ends);
        } else {
            self.bytes.clear();
            for row in 0..rows {
                for column in &columns {
                    put_value(&mut self.bytes, column, row);
                }
                self.ends.push(self.bytes.len());
            }
        }
        // In a pass of its own: a read of bytes that were just written in smaller parts stalls the processor.
        let (bytes, mut start) = (&self.bytes, 0);
        let keys = self
            .ends
            .iter()
            .map(|end| &bytes[std::mem::replace(&mut start, *end)..*end]);
        match &columns[..] {
            [] => self.hashes.resize(rows, key_hash(&[])),
            // The hash of a known length has no branches.
            [only] if is_integer(only) => hash_each::<9>(bytes, &mut self.hashes),
            [first, second] if is_integer(first) && is_integer(second) => {
                hash_each::<18>(bytes, &mut self.hashes)
            }
            _ => self.hashes.extend(keys.map(key_hash)),
        }
        Ok(())
    }
}

fn hash_each<const WIDTH: usize>(keys: &[u8], hashes: &mut Vec<u64>) {
    hashes.extend(keys.as_chunks::<WIDTH>().0.iter().map(|key| key_hash(key)));
}

/// [`put_bytes`] of the first `len` bytes of `data`. A short string without a zero takes no call and no loop.
#[inline]
fn put_string(out: &mut Vec<u8>, data: &[u8], len: usize) {
    const ONES: u128 = u128::MAX / 0xff;
    if let Some(chunk) = data.first_chunk::<16>().filter(|_| len < 16) {
        let mask = (1 << (8 * len)) - 1;
        let word = u128::from_le_bytes(*chunk) & mask;
        if word.wrapping_sub(ONES) & !word & ONES << 7 & mask == 0 {
            let end = out.len() + len + 3;
            let mut field = [0; 18];
            field[0] = 1;
            field[1..17].copy_from_slice(&word.to_le_bytes());
            out.extend_from_slice(&field);
            return out.truncate(end);
        }
    }
    put_bytes(out, &data[..len]);
}

/// Appends the canonical form of one value.
#[inline(always)]
pub fn put_value(out: &mut Vec<u8>, column: &PhysicalColumn, row: usize) {
    if column.is_null(row) {
        put_null(out);
        return;
    }
    match &column.lane {
        PhysicalSlice::I64(values) => put_i64(out, values[row]),
        PhysicalSlice::F64(values) => put_f64(out, values[row]),
        PhysicalSlice::I128(values) => put_i128(out, values[row]),
        PhysicalSlice::Bool(values) => put_bool(out, values.value(row)),
        PhysicalSlice::Bytes(offsets, data) => {
            let begin = offsets[row] as usize;
            put_string(out, &data[begin..], offsets[row + 1] as usize - begin);
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum KeyField {
    /// See [`PhysicalSlice::I64`].
    I64(i64),
    /// See [`PhysicalSlice::F64`].
    F64(f64),
    /// See [`PhysicalSlice::I128`].
    I128(i128),
    /// See [`PhysicalSlice::Bool`].
    Bool(bool),
    /// See [`PhysicalSlice::Bytes`].
    Bytes(Vec<u8>),
}

fn head<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], StateError> {
    let (head, tail) = rest
        .split_first_chunk::<N>()
        .ok_or_else(|| StateError::Corrupt("a key is truncated".to_owned()))?;
    *rest = tail;
    Ok(*head)
}

/// Takes one value of a kind off canonical bytes; `None` is NULL.
///
/// # Errors
/// If the bytes are not canonical.
pub fn take_value(rest: &mut &[u8], kind: PhysicalType) -> Result<Option<KeyField>, StateError> {
    match head::<1>(rest)?[0] {
        0 => return Ok(None),
        1 => {}
        other => {
            return Err(StateError::Corrupt(format!(
                "invalid tag {other} at the start of a key field"
            )));
        }
    }
    Ok(Some(match kind {
        PhysicalType::I64 => KeyField::I64((u64::from_be_bytes(head(rest)?) ^ (1 << 63)) as i64),
        PhysicalType::F64 => KeyField::F64(f64_of_ordered(u64::from_be_bytes(head(rest)?))),
        PhysicalType::I128 => KeyField::I128((u128::from_be_bytes(head(rest)?) ^ (1 << 127)) as i128),
        PhysicalType::Bool => KeyField::Bool(head::<1>(rest)?[0] != 0),
        PhysicalType::Bytes => {
            let mut value = Vec::new();
            take_string(rest, &mut value)?;
            KeyField::Bytes(value)
        }
    }))
}

/// The string that is all of `field`, which lacks its first byte, if it is short and has no escapes.
#[must_use]
#[inline(always)]
pub fn plain_string(field: &[u8]) -> Option<&[u8]> {
    let string = field.strip_suffix(&[0, 0])?;
    (string.len() <= 16 && string.iter().all(|byte| *byte != 0)).then_some(string)
}

#[inline]
fn take_string(rest: &mut &[u8], out: &mut Vec<u8>) -> Result<(), StateError> {
    if let Some(short) = plain_string(rest) {
        append(out, short);
        *rest = &[];
        return Ok(());
    }
    loop {
        let (plain, escaped) = rest.split_at(memchr::memchr(0, rest).unwrap_or(rest.len()));
        out.extend_from_slice(plain);
        *rest = escaped;
        head::<1>(rest)?;
        match head::<1>(rest)?[0] {
            0 => return Ok(()),
            0xff => out.push(0),
            other => {
                return Err(StateError::Corrupt(format!(
                    "invalid escape sequence 0x00 {other:#04x} in a key"
                )));
            }
        }
    }
}

/// Columns from canonical keys.
#[derive(Debug)]
pub struct KeyDecoder {
    types: Vec<(DataType, PhysicalType)>,
}

impl KeyDecoder {
    /// For keys of these types.
    ///
    /// # Errors
    /// If a type cannot be a key.
    pub fn new(types: impl IntoIterator<Item = DataType>) -> Result<Self, StateError> {
        let types = types
            .into_iter()
            .map(|t| PhysicalType::of(&t).map(|k| (t, k)))
            .collect::<Result<_, _>>()?;
        Ok(Self { types })
    }

    /// One array per key column, one row per key.
    ///
    /// # Errors
    /// If a key is damaged.
    pub fn decode<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Result<Vec<ArrayRef>, StateError> {
        let mut columns: Vec<(PhysicalValues, Vec<bool>)> = self
            .types
            .iter()
            .map(|(_, k)| (PhysicalValues::empty(*k), Vec::new()))
            .collect();
        for mut key in keys {
            for ((_, kind), (values, valid)) in self.types.iter().zip(&mut columns) {
                if let (PhysicalValues::Bytes(ends, data), [1, string @ ..]) = (&mut *values, key) {
                    key = string;
                    take_string(&mut key, data)?;
                    ends.push(data.len() as i32);
                    valid.push(true);
                    continue;
                }
                let value = take_value(&mut key, *kind)?;
                valid.push(value.is_some());
                match (value, &mut *values) {
                    (Some(KeyField::I64(v)), PhysicalValues::I64(out)) => out.push(v),
                    (Some(KeyField::F64(v)), PhysicalValues::F64(out)) => out.push(v),
                    (Some(KeyField::I128(v)), PhysicalValues::I128(out)) => out.push(v),
                    (Some(KeyField::Bool(v)), PhysicalValues::Bool(out)) => out.push(v),
                    (_, out) => out.push_null(),
                }
            }
            if !key.is_empty() {
                return Err(StateError::Corrupt(format!(
                    "{} trailing bytes in a key",
                    key.len()
                )));
            }
        }
        columns
            .into_iter()
            .zip(&self.types)
            .map(|((values, valid), (data_type, _))| values.into_array(valid, data_type))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use arrow::array::{Decimal128Array, Float64Array, Int32Array, StringArray, TimestampMicrosecondArray};
    use arrow::datatypes::{Field, Schema, TimeUnit};
    use proptest::prelude::*;
    use std::sync::Arc;

    type Row = (Option<i32>, Option<f64>, Option<String>, Option<i64>, Option<i64>);

    fn batch(rows: &[Row]) -> RecordBatch {
        let schema = Schema::new(vec![
            Field::new("i", DataType::Int32, true),
            Field::new("f", DataType::Float64, true),
            Field::new("s", DataType::Utf8, true),
            Field::new(
                "t",
                DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
                true,
            ),
            Field::new("d", DataType::Decimal128(20, 3), true),
        ]);
        RecordBatch::try_new(
            Arc::new(schema),
            vec![
                Arc::new(Int32Array::from_iter(rows.iter().map(|r| r.0))),
                Arc::new(Float64Array::from_iter(rows.iter().map(|r| r.1))),
                Arc::new(StringArray::from_iter(rows.iter().map(|r| r.2.as_deref()))),
                Arc::new(TimestampMicrosecondArray::from_iter(rows.iter().map(|r| r.3)).with_timezone("UTC")),
                Arc::new(
                    Decimal128Array::from_iter(rows.iter().map(|r| r.4.map(i128::from)))
                        .with_precision_and_scale(20, 3)
                        .unwrap(),
                ),
            ],
        )
        .unwrap()
    }

    fn cell() -> impl Strategy<Value = Row> {
        (
            any::<Option<i32>>(),
            proptest::option::of(-1e9f64..1e9).prop_map(|f| f.map(|v| if v == 0.0 { 0.0 } else { v })),
            proptest::option::of("[a-c\\x00]{0,5}"),
            any::<Option<i64>>(),
            any::<Option<i64>>(),
        )
    }

    proptest! {
        #[test]
        fn columns_come_back_from_their_keys(rows in prop::collection::vec(cell(), 1..20)) {
            let batch = batch(&rows);
            let mut keys = KeyBatch::default();
            keys.fill(&batch, &[0, 1, 2, 3, 4]).unwrap();
            let types = batch.schema().fields().iter().map(|f| f.data_type().clone()).collect::<Vec<_>>();
            let columns = KeyDecoder::new(types).unwrap().decode((0..rows.len()).map(|r| keys.key(r))).unwrap();
            prop_assert_eq!(columns, batch.columns().to_vec());
        }
    }

    #[test]
    fn damaged_keys_are_refused() {
        let decoder = KeyDecoder::new([DataType::Int32]).unwrap();
        assert!(decoder.decode([&[1u8, 2][..]].into_iter()).is_err());
        assert!(decoder.decode([&[9u8][..]].into_iter()).is_err());
        assert!(decoder.decode([&[0u8, 0][..]].into_iter()).is_err());
    }

    #[test]
    fn short_strings_have_the_canonical_form() {
        for (len, zero_at) in (0..20).flat_map(|len| (0..20).map(move |zero_at| (len, zero_at))) {
            let mut data = [1, 0x80, b'a', 0xff].repeat(5);
            data[zero_at] = 0;
            let (mut fast, mut expected) = (vec![7], vec![7]);
            put_string(&mut fast, &data, len);
            put_bytes(&mut expected, &data[..len]);
            assert_eq!(fast, expected);
        }
    }
}
