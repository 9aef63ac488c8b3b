//! The binary encoding of whole rows in operator state. Two rows have the same bytes if they have the same values.
//!
//! A value is 0 for NULL, or 1 and then: a number in little endian, a boolean's byte, or a length of four bytes and a string.
//! An array is the string of its elements, a map that of its entries, a `ROW` that of its fields. Checkpoints hold this form.

use super::column::{PhysicalColumn, PhysicalSlice, PhysicalType, PhysicalValues};
use crate::state::StateError;
use arrow::array::{Array, ArrayRef, AsArray, BooleanBufferBuilder, ListArray, MapArray, StructArray};
use arrow::buffer::{Buffer, NullBuffer, OffsetBuffer};
use arrow::datatypes::{DataType, FieldRef};
use holdfast_common::short_copy::append;
use prefetch_index::prefetch_index;
use std::sync::Arc;

/// Bytes at which a batch that an operator makes is full. Expressions and channels copy it a few times, and no account of
/// memory has those copies.
pub const BATCH_BYTES_MAX: usize = 8 << 20;

/// Bytes of an integer or a time that is not NULL. Rows of only such values are encoded column by column.
const INTEGER_BYTES: usize = 9;
/// How far ahead an encoder prefetches its columns. One instruction reads them all in turn, so the processor sees no stride.
const ROWS_AHEAD: usize = 24;
const BYTES_AHEAD: usize = 512;
/// Rows that are encoded together, and that are decoded together. They fit the processor's first cache.
const ENCODED_TOGETHER: usize = 16;
const DECODED_TOGETHER: usize = 64;
/// A longer row is decoded at once, since its copy would cost more than that saves.
const BUFFERED_ROW_BYTES_MAX: usize = 1 << 10;

/// Writes the rows of some columns.
pub struct RowEncoder {
    columns: Vec<PhysicalColumn>,
    rows: usize,
    /// All rows, if they have only integers.
    integer_rows: Option<Vec<u8>>,
}

fn integer_rows(columns: &[PhysicalColumn]) -> Option<Vec<u8>> {
    let integers = columns.iter().map(|column| match (&column.lane, &column.nulls) {
        (PhysicalSlice::I64(values), None) => Some(&values[..]),
        _ => None,
    });
    let integers: Vec<&[i64]> = integers.collect::<Option<_>>()?;
    let width = INTEGER_BYTES * integers.len();
    let mut rows = vec![1; width * integers.first()?.len()];
    for (at, values) in (1..).step_by(INTEGER_BYTES).zip(integers) {
        for (row, value) in rows.chunks_exact_mut(width).zip(values) {
            row[at..at + 8].copy_from_slice(&value.to_le_bytes());
        }
    }
    Some(rows)
}

impl RowEncoder {
    /// Over these columns.
    ///
    /// # Errors
    /// If a type cannot be kept.
    pub fn new(columns: &[ArrayRef]) -> Result<Self, StateError> {
        let rows = columns.first().map_or(0, |column| column.len());
        let columns: Vec<_> = columns
            .iter()
            .map(PhysicalColumn::new)
            .collect::<Result<_, _>>()?;
        Ok(Self {
            integer_rows: integer_rows(&columns),
            columns,
            rows,
        })
    }

    #[inline]
    fn integer_row(&self, row: usize) -> Option<&[u8]> {
        let width = INTEGER_BYTES * self.columns.len();
        Some(&self.integer_rows.as_ref()?[row * width..][..width])
    }

    /// One row. `scratch` is any buffer.
    #[inline(always)]
    pub fn row<'a>(&'a self, row: usize, scratch: &'a mut Vec<u8>) -> &'a [u8] {
        if let Some(encoded) = self.integer_row(row) {
            return encoded;
        }
        scratch.clear();
        self.put(row, scratch);
        scratch
    }

    #[inline(always)]
    pub fn put(&self, row: usize, out: &mut Vec<u8>) {
        if let Some(encoded) = self.integer_row(row) {
            return append(out, encoded);
        }
        self.put_values(row, out);
    }

    fn put_values(&self, row: usize, out: &mut Vec<u8>) {
        for column in &self.columns {
            if column.is_null(row) {
                out.push(0);
                continue;
            }
            match &column.lane {
                PhysicalSlice::I64(values) => {
                    prefetch_index(&values[..], row + ROWS_AHEAD);
                    put_present::<9>(out, &values[row].to_le_bytes());
                }
                PhysicalSlice::F64(values) => put_present::<9>(out, &values[row].to_le_bytes()),
                PhysicalSlice::I128(values) => put_present::<17>(out, &values[row].to_le_bytes()),
                PhysicalSlice::Bool(values) => put_present::<2>(out, &[u8::from(values.value(row))]),
                PhysicalSlice::Bytes(offsets, data) => {
                    let value = PhysicalSlice::slice(offsets, data, row);
                    prefetch_index(&offsets[..], row + ROWS_AHEAD);
                    prefetch_index(value, BYTES_AHEAD);
                    prefetch_index(value, BYTES_AHEAD + 64);
                    put_present::<5>(out, &(value.len() as u32).to_le_bytes());
                    append(out, value);
                }
            }
        }
    }
}

/// Appends the mark of a value that is not NULL, and the value. Together they have `N` bytes.
#[inline(always)]
fn put_present<const N: usize>(out: &mut Vec<u8>, value: &[u8]) {
    let mut field = [1; N];
    field[1..].copy_from_slice(value);
    out.extend_from_slice(&field);
}

/// Encodes a few rows ahead while the caller asks for rows in their order. A read of bytes that were just written in smaller
/// parts stalls the processor.
#[derive(Default)]
pub struct EncodedAhead {
    first: usize,
    /// Where each row begins in `bytes`, and where the last ends.
    starts: Vec<usize>,
    bytes: Vec<u8>,
    /// The row that was asked for last, and how many calls in a row have asked for the next one.
    last: usize,
    streak: usize,
}

impl EncodedAhead {
    /// One row of the encoder, which is the same in each call.
    #[inline(always)]
    pub fn row<'a>(&'a mut self, encoder: &'a RowEncoder, row: usize) -> &'a [u8] {
        if let Some(encoded) = encoder.integer_row(row) {
            return encoded;
        }
        self.streak = if row == self.last + 1 { self.streak + 1 } else { 0 };
        self.last = row;
        if row < self.first || row + 1 >= self.first + self.starts.len() {
            self.encode_from(encoder, row);
        }
        let at = row - self.first;
        &self.bytes[self.starts[at]..self.starts[at + 1]]
    }

    fn encode_from(&mut self, encoder: &RowEncoder, first: usize) {
        let count = if self.streak >= ENCODED_TOGETHER / 2 {
            ENCODED_TOGETHER
        } else {
            1
        };
        self.first = first;
        self.bytes.clear();
        self.starts.clear();
        self.starts.push(0);
        for row in first..encoder.rows.min(first + count).max(first + 1) {
            encoder.put_values(row, &mut self.bytes);
            self.starts.push(self.bytes.len());
        }
    }
}

/// The values of one column that are decoded so far.
struct DecodedColumn {
    ty: DataType,
    kind: PhysicalType,
    values: PhysicalValues,
    /// The rows that are NULL.
    nulls: Vec<usize>,
    /// Of the strings of the last batch.
    string_bytes: usize,
}

#[cold]
fn row_mismatch() -> StateError {
    StateError::Corrupt("corrupt state: a stored row does not match its columns".to_owned())
}

/// Takes one value of `N` bytes off each row, or zeros for NULL. `on_null` gets the indexes of those rows, and `on_value`
/// returns the rest of a row.
#[inline(always)]
fn take_each<'a, const N: usize>(
    rows: &mut [&'a [u8]],
    mut on_null: impl FnMut(usize),
    mut on_value: impl FnMut([u8; N], &'a [u8]) -> Option<&'a [u8]>,
) -> Option<()> {
    for (index, row) in rows.iter_mut().enumerate() {
        let (mark, rest) = row.split_first()?;
        let (value, rest) = if *mark == 0 {
            on_null(index);
            ([0; N], rest)
        } else {
            rest.split_first_chunk().map(|(value, rest)| (*value, rest))?
        };
        *row = on_value(value, rest)?;
    }
    Some(())
}

#[inline(always)]
fn take_fixed<const N: usize, T: Copy + Default>(
    rows: &mut [&[u8]],
    on_null: impl FnMut(usize),
    values: &mut Vec<T>,
    decode: impl Fn([u8; N]) -> T,
) -> Option<()> {
    let start = values.len();
    values.resize(start + rows.len(), T::default());
    let mut new = values[start..].iter_mut();
    take_each(rows, on_null, |value, rest| {
        *new.next()? = decode(value);
        Some(rest)
    })
}

impl DecodedColumn {
    /// Takes the first value off each of some rows, which follow so many others. `None` if a row ends early.
    fn take(&mut self, rows: &mut [&[u8]], first: usize) -> Option<()> {
        let on_null = |index| self.nulls.push(first + index);
        match &mut self.values {
            PhysicalValues::I64(values) => take_fixed(rows, on_null, values, i64::from_le_bytes),
            PhysicalValues::F64(values) => take_fixed(rows, on_null, values, f64::from_le_bytes),
            PhysicalValues::I128(values) => take_fixed(rows, on_null, values, i128::from_le_bytes),
            PhysicalValues::Bool(values) => take_fixed(rows, on_null, values, |[byte]| byte != 0),
            PhysicalValues::Bytes(ends, data) => take_each(rows, on_null, |len, rest| {
                let (value, rest) = rest.split_at_checked(u32::from_le_bytes(len) as usize)?;
                append(data, value);
                ends.push(data.len() as i32);
                Some(rest)
            }),
        }
    }

    /// Makes room for a batch like the last, since strings that grow by doubling are copied twice.
    fn reserve(&mut self) {
        if let PhysicalValues::Bytes(_, data) = &mut self.values {
            data.reserve_exact((self.string_bytes + self.string_bytes / 8).saturating_sub(data.len()));
        }
    }

    fn finish(&mut self, rows: usize) -> Result<ArrayRef, StateError> {
        let mut values = std::mem::replace(&mut self.values, PhysicalValues::empty(self.kind));
        if let PhysicalValues::Bytes(_, data) = &mut values {
            if rows >= DECODED_TOGETHER {
                self.string_bytes = data.len();
            }
            // An allocator may keep the whole block when it is asked to shrink one.
            if data.capacity() > 2 * data.len() {
                *data = data.as_slice().to_vec();
            }
        }
        let nulls = (!self.nulls.is_empty()).then(|| {
            let mut valid = BooleanBufferBuilder::new(rows);
            valid.append_n(rows, true);
            self.nulls.drain(..).for_each(|row| valid.set_bit(row, false));
            NullBuffer::new(valid.finish())
        });
        values.into_array_with_nulls(nulls, &self.ty)
    }
}

/// Collects written rows into columns. It decodes a few rows together, one column after the other.
pub struct RowDecoder {
    columns: Vec<DecodedColumn>,
    /// The last rows, which are not in the columns yet, and where each ends.
    buffered: Vec<u8>,
    buffered_ends: Vec<usize>,
    /// The rows in the columns.
    decoded_rows: usize,
    bytes: usize,
}

impl RowDecoder {
    /// For rows of these fields.
    ///
    /// # Errors
    /// If a type cannot be kept.
    pub fn new(fields: &[FieldRef]) -> Result<Self, StateError> {
        let column = |field: &FieldRef| {
            let kind = PhysicalType::of(field.data_type())?;
            Ok(DecodedColumn {
                ty: field.data_type().clone(),
                kind,
                values: PhysicalValues::empty(kind),
                nulls: Vec::new(),
                string_bytes: 0,
            })
        };
        Ok(Self {
            columns: fields.iter().map(column).collect::<Result<_, StateError>>()?,
            buffered: Vec::new(),
            buffered_ends: Vec::new(),
            decoded_rows: 0,
            bytes: 0,
        })
    }

    /// How many rows are collected.
    #[must_use]
    pub fn rows(&self) -> usize {
        self.decoded_rows + self.buffered_ends.len()
    }

    /// Whether the rows make a batch.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.rows() >= holdfast_common::limits::BATCH_ROWS || self.bytes >= BATCH_BYTES_MAX
    }

    /// Adds one row.
    ///
    /// # Errors
    /// If this row or an earlier one does not have these types.
    #[inline(always)]
    pub fn push(&mut self, row: &[u8]) -> Result<(), StateError> {
        if row.len() > BUFFERED_ROW_BYTES_MAX {
            return self.push_all(&mut [row]);
        }
        self.bytes += row.len();
        append(&mut self.buffered, row);
        self.buffered_ends.push(self.buffered.len());
        if self.buffered_ends.len() >= DECODED_TOGETHER {
            self.decode_buffered()?;
        }
        Ok(())
    }

    /// Adds some rows without copying them first. The slices are empty afterwards.
    ///
    /// # Errors
    /// As [`Self::push`].
    pub fn push_all(&mut self, rows: &mut [&[u8]]) -> Result<(), StateError> {
        self.decode_buffered()?;
        self.bytes += rows.iter().map(|row| row.len()).sum::<usize>();
        self.decode(rows)
    }

    pub fn push_nulls(&mut self) {
        self.buffered.resize(self.buffered.len() + self.columns.len(), 0);
        self.buffered_ends.push(self.buffered.len());
    }

    fn decode_buffered(&mut self) -> Result<(), StateError> {
        if self.buffered_ends.is_empty() {
            return Ok(());
        }
        let mut buffered = std::mem::take(&mut self.buffered);
        let mut ends = std::mem::take(&mut self.buffered_ends);
        let mut start = 0;
        for some in ends.chunks(DECODED_TOGETHER) {
            let mut rows = [&[][..]; DECODED_TOGETHER];
            for (row, end) in rows.iter_mut().zip(some) {
                *row = &buffered[std::mem::replace(&mut start, *end)..*end];
            }
            self.decode(&mut rows[..some.len()])?;
        }
        buffered.clear();
        ends.clear();
        (self.buffered, self.buffered_ends) = (buffered, ends);
        Ok(())
    }

    fn decode(&mut self, rows: &mut [&[u8]]) -> Result<(), StateError> {
        self.take_rows(rows)?;
        match rows.iter().all(|rest| rest.is_empty()) {
            true => Ok(()),
            false => Err(row_mismatch()),
        }
    }

    /// Takes one row off each slice.
    fn take_rows(&mut self, rows: &mut [&[u8]]) -> Result<(), StateError> {
        let first = self.decoded_rows;
        self.decoded_rows += rows.len();
        // A batch of a few rows says nothing about its size.
        if first < DECODED_TOGETHER && self.decoded_rows >= DECODED_TOGETHER {
            self.columns.iter_mut().for_each(DecodedColumn::reserve);
        }
        let mut columns = self.columns.iter_mut();
        let taken = columns.try_for_each(|column| column.take(rows, first));
        taken.ok_or_else(row_mismatch)
    }

    /// Takes the first of several rows.
    fn take_row(&mut self, rows: &mut &[u8]) -> Result<(), StateError> {
        self.decode_buffered()?;
        self.take_rows(std::slice::from_mut(rows))
    }

    /// The columns of the rows so far; the decoder is empty afterwards.
    ///
    /// # Errors
    /// If a row or a value does not fit its type.
    pub fn finish(&mut self) -> Result<Vec<ArrayRef>, StateError> {
        self.decode_buffered()?;
        let rows = std::mem::take(&mut self.decoded_rows);
        self.bytes = 0;
        self.columns
            .iter_mut()
            .map(|column| column.finish(rows))
            .collect()
    }
}

/// Each array, map or row as one string.
pub(super) fn flatten(array: &ArrayRef) -> Result<PhysicalSlice, StateError> {
    let (inner, offsets) = match array.data_type() {
        DataType::List(_) => {
            let list = array.as_list::<i32>();
            (vec![list.values().clone()], Some(list.value_offsets()))
        }
        DataType::Map(..) => (
            array.as_map().entries().columns().to_vec(),
            Some(array.as_map().value_offsets()),
        ),
        _ => (array.as_struct().columns().to_vec(), None),
    };
    let encoder = RowEncoder::new(&inner)?;
    let (mut ends, mut data) = (vec![0], Vec::new());
    for row in 0..array.len() {
        let parts = offsets.map_or(row..row + 1, |offsets| {
            offsets[row] as usize..offsets[row + 1] as usize
        });
        if array.is_valid(row) {
            parts.for_each(|part| encoder.put(part, &mut data));
        }
        let end = i32::try_from(data.len());
        ends.push(
            end.map_err(|_| StateError::LimitExceeded("nested values of one batch exceed 2 GiB".to_owned()))?,
        );
    }
    Ok(PhysicalSlice::Bytes(
        OffsetBuffer::new(ends.into()),
        Buffer::from_vec(data),
    ))
}

/// The reverse of [`flatten`].
pub(super) fn unflatten(
    strings: &OffsetBuffer<i32>,
    data: &Buffer,
    nulls: Option<NullBuffer>,
    ty: &DataType,
) -> Result<ArrayRef, StateError> {
    let rows = strings.len() - 1;
    let fields = match ty {
        DataType::List(element) => vec![element.clone()].into(),
        DataType::Map(entries, _) if let DataType::Struct(fields) = entries.data_type() => fields.clone(),
        DataType::Struct(fields) => fields.clone(),
        other => {
            return Err(StateError::UnsupportedType(format!(
                "type {other} is not supported in state"
            )));
        }
    };
    let mut decoder = RowDecoder::new(&fields)?;
    let mut ends = vec![0];
    for row in 0..rows {
        let mut from = PhysicalSlice::slice(strings, data, row);
        match ty {
            DataType::Struct(_) if from.is_empty() => decoder.push_nulls(),
            DataType::Struct(_) => decoder.push(from)?,
            _ => {
                while !from.is_empty() {
                    decoder.take_row(&mut from)?;
                }
            }
        }
        ends.push(decoder.rows() as i32);
    }
    let (offsets, mut inner) = (OffsetBuffer::new(ends.into()), decoder.finish()?);
    Ok(match ty {
        DataType::List(element) => Arc::new(ListArray::try_new(
            element.clone(),
            offsets,
            inner.remove(0),
            nulls,
        )?),
        DataType::Map(entries, sorted) => {
            let inner = StructArray::try_new(fields, inner, None)?;
            Arc::new(MapArray::try_new(
                entries.clone(),
                offsets,
                inner,
                nulls,
                *sorted,
            )?)
        }
        _ => Arc::new(StructArray::try_new_with_length(fields, inner, nulls, rows)?),
    })
}
