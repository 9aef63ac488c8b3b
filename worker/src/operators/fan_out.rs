//! The size limit of batches that repeat their input rows, as those of joins and `UNNEST` do.

use crate::keys::row::BATCH_BYTES_MAX;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType;
use holdfast_common::limits::BATCH_ROWS;

/// The most rows that stay within [`BATCH_BYTES_MAX`] if each has the longest values of these columns. At least one.
pub(super) fn rows_max<'a>(columns: impl IntoIterator<Item = &'a ArrayRef>) -> usize {
    let row_bytes: usize = columns.into_iter().map(value_bytes_max).sum();
    (BATCH_BYTES_MAX / row_bytes.max(1)).clamp(1, BATCH_ROWS)
}

fn longest(offsets: &[i32]) -> usize {
    let lengths = offsets.windows(2).map(|pair| pair[1] - pair[0]);
    lengths.max().unwrap_or(0) as usize
}

/// For arrays and maps an estimate: the longest one, with elements of the average size.
fn value_bytes_max(column: &ArrayRef) -> usize {
    let average = |elements: &dyn Array| elements.get_buffer_memory_size() / elements.len().max(1);
    match column.data_type() {
        DataType::Utf8 => longest(column.as_string::<i32>().value_offsets()),
        DataType::Binary => longest(column.as_binary::<i32>().value_offsets()),
        DataType::Struct(_) => column.as_struct().columns().iter().map(value_bytes_max).sum(),
        DataType::List(_) => {
            let lists = column.as_list::<i32>();
            longest(lists.value_offsets()) * average(lists.values())
        }
        DataType::Map(..) => longest(column.as_map().value_offsets()) * average(column.as_map().entries()),
        other => other.primitive_width().unwrap_or(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Int64Array, ListArray, StringArray};
    use arrow::datatypes::Int64Type;
    use std::sync::Arc;

    #[test]
    fn the_widest_row_decides() {
        let numbers: ArrayRef = Arc::new(Int64Array::from(vec![1, 2]));
        let texts = |bytes| Arc::new(StringArray::from(vec![String::new(), "x".repeat(bytes)])) as ArrayRef;
        let lists = [Some(vec![Some(0); 1 << 17]), None];
        let lists: ArrayRef = Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(lists));
        assert_eq!(rows_max([&numbers, &texts(100)]), BATCH_ROWS);
        assert_eq!(rows_max([&texts(1 << 20), &texts(1 << 20)]), 4);
        assert_eq!(rows_max([&texts(1 << 20).slice(0, 1)]), BATCH_ROWS);
        assert_eq!(rows_max([&texts(9 << 20)]), 1);
        assert!((4..=8).contains(&rows_max([&lists])));
    }
}
