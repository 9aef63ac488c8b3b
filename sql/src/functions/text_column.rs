//! Builds a kernel's column of strings in one buffer, without an allocation for each row.

use super::{FunctionError, KernelResult};
use arrow::array::{Array, ArrayAccessor, NullBufferBuilder, StringArray};
use arrow::buffer::{Buffer, OffsetBuffer};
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
    finish(out, offsets, nulls)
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
    finish(out, offsets, nulls)
}

fn finish(out: String, offsets: Vec<i32>, mut nulls: NullBufferBuilder) -> KernelResult {
    let (offsets, bytes) = (
        OffsetBuffer::new(offsets.into()),
        Buffer::from_vec(out.into_bytes()),
    );
    Ok(Arc::new(StringArray::try_new(offsets, bytes, nulls.finish())?))
}

/// Strings that exist already, such as parts of an argument.
#[inline]
pub(crate) fn copy_text<'a>(rows: usize, mut text: impl FnMut(usize) -> Option<&'a str>) -> KernelResult {
    write_text(rows, |row, out| text(row).map(|text| out.push_str(text)))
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
