//! Finds the columns that a dictionary cannot shrink, from the first rows of a file. Pure.
//!
//! The library gives a dictionary up only when it is full, which costs a hash table of up to a megabyte in each row group.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType;
use std::collections::HashSet;

/// Fewer values prove nothing.
const SAMPLE_VALUES_MIN: usize = 1024;
const SAMPLE_ROWS_MAX: usize = 4096;
/// So many values of four bytes fill a dictionary of the default size.
const DICTIONARY_VALUES_MAX: usize = 256 << 10;

/// Whether a column seems to have more different values than a dictionary holds. A nested one never does.
pub(super) fn is_nearly_unique(column: &ArrayRef) -> bool {
    if column.len() < SAMPLE_VALUES_MIN {
        return false;
    }
    let sample = column.slice(0, column.len().min(SAMPLE_ROWS_MAX));
    let data = sample.to_data();
    let values: Vec<&[u8]> = match (sample.data_type(), sample.data_type().primitive_width()) {
        (DataType::Utf8, _) => sample
            .as_string::<i32>()
            .iter()
            .flatten()
            .map(str::as_bytes)
            .collect(),
        (DataType::Binary, _) => sample.as_binary::<i32>().iter().flatten().collect(),
        (_, Some(width)) => {
            let slots = data.buffers()[0].chunks_exact(width).skip(data.offset());
            let valid = slots.zip(0..sample.len()).filter(|(_, row)| data.is_valid(*row));
            valid.map(|(bytes, _)| bytes).collect()
        }
        _ => return false,
    };
    // Among n values drawn from d different ones, about n² / 2d are repetitions.
    let repetitions_max = values.len().pow(2) / (2 * DICTIONARY_VALUES_MAX);
    let mut seen = HashSet::with_capacity(values.len());
    let mut repetitions = values.iter().filter(|value| !seen.insert(**value));
    values.len() >= SAMPLE_VALUES_MIN && repetitions.nth(repetitions_max).is_none()
}
