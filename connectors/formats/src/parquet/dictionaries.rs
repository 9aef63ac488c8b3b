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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use crate::file::binary::BinaryCodec;
    use crate::parquet::codec::ParquetCodec;
    use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
    use holdfast_dataflow::graph::TableSpec;
    use holdfast_dataflow::option_table::keys_of;
    use holdfast_dataflow::options::Options;
    use parquet::file::metadata::ParquetMetaDataReader;
    use std::sync::Arc;

    /// For each column, whether it is written with a dictionary.
    fn has_dictionaries(rows: &RecordBatch) -> Vec<bool> {
        let table = TableSpec::default();
        let options = Options::new(&table, &keys_of(&[crate::parquet::OPTIONS])).unwrap();
        let mut encoder = ParquetCodec.encoders(&options, &rows.schema()).unwrap()().unwrap();
        let mut file = Vec::new();
        encoder.write(rows, &mut file).unwrap();
        encoder.finish(&mut file).unwrap();
        let footer = ParquetMetaDataReader::new()
            .parse_and_finish(&bytes::Bytes::from(file))
            .unwrap();
        let chunks = footer.row_group(0).columns().iter();
        chunks
            .map(|chunk| chunk.dictionary_page_offset().is_some())
            .collect()
    }

    #[test]
    fn only_columns_that_repeat_get_a_dictionary() {
        let numbers = |value: fn(i64) -> Option<i64>| -> ArrayRef {
            Arc::new(Int64Array::from_iter((0..5000).map(value)))
        };
        let texts = |period: i64| -> ArrayRef {
            Arc::new(StringArray::from_iter_values(
                (0..5000).map(|row| (row % period).to_string()),
            ))
        };
        let rows = RecordBatch::try_from_iter([
            ("unique", numbers(Some)),
            ("unique.or.null", numbers(|row| (row % 2 == 0).then_some(row))),
            ("unique_text", texts(5000)),
            ("repeated", numbers(|row| Some(row % 3000))),
            ("repeated_text", texts(7)),
        ])
        .unwrap();
        assert_eq!(
            has_dictionaries(&rows.slice(3, 4500)),
            [false, false, false, true, true]
        );
        assert_eq!(has_dictionaries(&rows.slice(0, 10)), [true; 5]);
    }
}
