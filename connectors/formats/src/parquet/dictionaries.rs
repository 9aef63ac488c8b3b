//! Finds the columns that a dictionary cannot shrink, from the first rows of a file. Pure.
//!
//! The library gives a dictionary up only when it is full, which costs a hash table of up to a megabyte in each row group.

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt64Array};
use arrow::compute::{concat, take_record_batch};
use arrow::datatypes::DataType;
use std::collections::HashSet;

/// Fewer values prove nothing.
const SAMPLE_VALUES_MIN: usize = 1024;
const SAMPLE_ROWS: usize = 4096;
/// A sink may have many open files.
const SAMPLE_BYTES_MAX: usize = 1 << 20;
/// The memory of an array beside its values.
const ARRAY_BYTES: usize = 256;
/// So many values of four bytes fill a dictionary of the default size.
const DICTIONARY_VALUES_MAX: usize = 256 << 10;

/// Copies of a file's first batches. A job begins with small ones.
#[derive(Default)]
pub(super) struct FirstRows {
    batches: Vec<RecordBatch>,
    rows: usize,
    bytes: usize,
}

impl FirstRows {
    pub(super) fn batches(&self) -> &[RecordBatch] {
        &self.batches
    }

    /// Keeps `rows`, unless they complete the sample.
    pub(super) fn try_add(&mut self, rows: &RecordBatch) -> bool {
        let size = |column: &ArrayRef| {
            ARRAY_BYTES
                + column
                    .to_data()
                    .get_slice_memory_size()
                    .unwrap_or(SAMPLE_BYTES_MAX)
        };
        let bytes = self.bytes + rows.columns().iter().map(size).sum::<usize>();
        if self.rows + rows.num_rows() >= SAMPLE_ROWS || bytes > SAMPLE_BYTES_MAX {
            return false;
        }
        // A slice would keep its whole batch in memory.
        let Ok(copy) = take_record_batch(rows, &UInt64Array::from_iter_values(0..rows.num_rows() as u64))
        else {
            return false;
        };
        self.rows += copy.num_rows();
        self.bytes = bytes;
        self.batches.push(copy);
        true
    }

    /// Whether a column of these rows and the `next` ones seems to have more different values than a dictionary holds.
    pub(super) fn is_nearly_unique(&self, column: usize, next: &RecordBatch) -> bool {
        let last = next
            .column(column)
            .slice(0, next.num_rows().min(SAMPLE_ROWS - self.rows));
        if last.data_type().is_nested() || self.rows + last.len() < SAMPLE_VALUES_MIN {
            return false;
        }
        let mut parts: Vec<&dyn Array> = self
            .batches
            .iter()
            .map(|rows| rows.column(column).as_ref())
            .collect();
        parts.push(last.as_ref());
        concat(&parts).is_ok_and(|sample| hardly_repeats(&sample))
    }
}

fn hardly_repeats(sample: &ArrayRef) -> bool {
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
    use parquet::arrow::arrow_reader::ParquetRecordBatchReader;
    use parquet::file::metadata::ParquetMetaDataReader;
    use std::sync::Arc;

    /// For each column, whether it is written with a dictionary. The rows come in batches of `batch_rows`.
    fn has_dictionaries(rows: &RecordBatch, batch_rows: usize) -> Vec<bool> {
        let table = TableSpec::default();
        let options = Options::new(&table, &keys_of(&[crate::parquet::OPTIONS])).unwrap();
        let mut encoder = ParquetCodec.encoders(&options, &rows.schema()).unwrap()().unwrap();
        let mut file = Vec::new();
        for first in (0..rows.num_rows()).step_by(batch_rows) {
            encoder
                .write(
                    &rows.slice(first, batch_rows.min(rows.num_rows() - first)),
                    &mut file,
                )
                .unwrap();
        }
        encoder.finish(&mut file).unwrap();
        let file = bytes::Bytes::from(file);
        let mut reader = ParquetRecordBatchReader::try_new(file.clone(), rows.num_rows()).unwrap();
        assert_eq!(reader.next().unwrap().unwrap().columns(), rows.columns());
        assert!(reader.next().is_none());
        let footer = ParquetMetaDataReader::new().parse_and_finish(&file).unwrap();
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
        for batch_rows in [16, 1000, 4500] {
            assert_eq!(
                has_dictionaries(&rows.slice(3, 4500), batch_rows),
                [false, false, false, true, true]
            );
        }
        assert_eq!(has_dictionaries(&rows.slice(0, 10), 3), [true; 5]);
    }
}
