//! Builds a kernel's column of strings in one buffer, without an allocation for each row.

use super::{FunctionError, KernelResult};
use arrow::array::{Array, ArrayAccessor, NullBufferBuilder, StringArray};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer};
use holdfast_common::short_copy::append_prefix;
use std::ops::Range;
use std::sync::Arc;

/// The size of a column is estimated from so many rows, so that its buffer is not copied again and again while it grows.
const SAMPLE_ROWS: usize = 64;

/// The first rows may be the only long ones.
const ESTIMATE_BYTES_MAX: usize = 1 << 20;

/// Row `i` of an array. Unlike `string_at` and `int_at`, it does not look up the array's type for each row.
#[inline(always)]
pub(crate) fn value_at<A: ArrayAccessor>(array: A, i: usize) -> Option<A::Item> {
    array
        .nulls()
        .is_none_or(|nulls| nulls.is_valid(i))
        .then(|| array.value(i))
}

/// The bytes of all strings of an array.
pub(crate) fn all_bytes(array: &StringArray) -> &[u8] {
    let offsets = array.value_offsets();
    &array.value_data()[offsets[0] as usize..offsets[array.len()] as usize]
}

/// Strings that `write` appends to a buffer, one for each row. A row for which it returns `None` is NULL.
#[inline]
pub(crate) fn write_text(
    rows: usize,
    mut write: impl FnMut(usize, &mut String) -> Option<()>,
) -> KernelResult {
    try_write_text(rows, |row, out| write(row, out).map(Ok))
}

/// The same where a row can fail.
#[inline]
pub(crate) fn try_write_text(
    rows: usize,
    mut write: impl FnMut(usize, &mut String) -> Option<Result<(), FunctionError>>,
) -> KernelResult {
    let mut out = String::with_capacity(8 * rows);
    let mut offsets = Vec::with_capacity(rows + 1);
    let mut nulls = NullBufferBuilder::new(rows);
    offsets.push(0);
    for row in 0..rows {
        let start = out.len();
        if row == SAMPLE_ROWS {
            out.reserve((start / SAMPLE_ROWS * rows).min(ESTIMATE_BYTES_MAX));
        }
        if write(row, &mut out).transpose()?.is_some() {
            nulls.append_non_null();
        } else {
            out.truncate(start);
            nulls.append_null();
        }
        offsets.push(i32::try_from(out.len()).map_err(|_| too_large())?);
    }
    finish(out.into_bytes(), offsets, nulls.finish())
}

/// Strings that are equal within each run of rows. `write` gets the first row of a run.
pub(crate) fn write_text_runs(
    rows: usize,
    runs: impl Iterator<Item = Range<usize>>,
    mut write: impl FnMut(usize, &mut String) -> Option<()>,
) -> KernelResult {
    let mut out = String::new();
    let mut offsets = Vec::with_capacity(rows + 1);
    let mut nulls = NullBufferBuilder::new(rows);
    offsets.push(0);
    for run in runs {
        let start = out.len();
        if write(run.start, &mut out).is_some() {
            nulls.append_n_non_nulls(run.len());
        } else {
            out.truncate(start);
            nulls.append_n_nulls(run.len());
        }
        let length = out.len() - start;
        let end = start + length * run.len();
        i32::try_from(end).map_err(|_| too_large())?;
        out.reserve((length * (rows - run.start - 1)).min(ESTIMATE_BYTES_MAX));
        while out.len() < end {
            let copied = (out.len() - start).min(end - out.len());
            out.extend_from_within(start..start + copied);
        }
        offsets.extend((0..run.len()).map(|n| (start + (n + 1) * length) as i32));
    }
    finish(out.into_bytes(), offsets, nulls.finish())
}

/// A column of the bytes of all strings, which are checked to be UTF-8.
pub(crate) fn finish(out: Vec<u8>, offsets: Vec<i32>, nulls: Option<NullBuffer>) -> KernelResult {
    i32::try_from(out.len()).map_err(|_| too_large())?;
    let (offsets, bytes) = (OffsetBuffer::new(offsets.into()), Buffer::from_vec(out));
    Ok(Arc::new(StringArray::try_new(offsets, bytes, nulls)?))
}

/// Strings that exist already, such as parts of an argument.
#[inline]
pub(crate) fn copy_text<'a>(rows: usize, mut text: impl FnMut(usize) -> Option<&'a str>) -> KernelResult {
    write_text(rows, |row, out| text(row).map(|text| out.push_str(text)))
}

/// A string in the buffer of its column. A short one is copied with some of the bytes after it, which takes no call.
#[derive(Clone, Copy, Default)]
pub(crate) struct BufferedText<'a> {
    /// The buffer from the string's first byte on.
    pub rest: &'a [u8],
    pub len: usize,
    pub is_valid: bool,
}

impl<'a> BufferedText<'a> {
    #[inline(always)]
    pub(crate) fn at(texts: &'a StringArray, row: usize) -> Self {
        let offsets = texts.value_offsets();
        Self {
            rest: &texts.value_data()[offsets[row] as usize..],
            len: (offsets[row + 1] - offsets[row]) as usize,
            is_valid: texts.nulls().is_none_or(|nulls| nulls.is_valid(row)),
        }
    }

    #[inline(always)]
    pub(crate) fn part(self, range: Range<usize>) -> Self {
        Self {
            rest: &self.rest[range.start..],
            len: range.len(),
            ..self
        }
    }
}

/// As [`copy_text`], and faster.
#[inline(always)]
pub(crate) fn copy_buffered<'a>(
    rows: usize,
    mut text: impl FnMut(usize) -> BufferedText<'a>,
) -> KernelResult {
    let mut out = Vec::with_capacity(16 * rows);
    let mut offsets = vec![0; rows + 1];
    let mut valid = vec![0_u8; rows.div_ceil(8)];
    for (row, end) in offsets[1..].iter_mut().enumerate() {
        let text = text(row);
        append_prefix::<32>(&mut out, text.rest, text.len * usize::from(text.is_valid));
        valid[row / 8] |= u8::from(text.is_valid) << (row % 8);
        *end = out.len() as i32;
    }
    let nulls = NullBuffer::new(BooleanBuffer::new(Buffer::from_vec(valid), 0, rows));
    finish(out, offsets, Some(nulls).filter(|nulls| nulls.null_count() > 0))
}

/// Appends strings with a separator between them.
#[inline]
pub(crate) fn write_joined<'a>(mut parts: impl Iterator<Item = &'a str>, separator: &str, out: &mut String) {
    out.extend(parts.next());
    parts.for_each(|part| out.extend([separator, part]));
}

#[cold]
fn too_large() -> FunctionError {
    FunctionError::LimitExceeded("the strings of one batch exceed the limit of 2 GiB".to_owned())
}
