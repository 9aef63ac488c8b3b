//! Bytes that sort as rows do in an `ORDER BY`. No such string is the beginning of another one.

use super::canonical::put_value;
use super::column::{PhysicalColumn, PhysicalSlice};
use crate::state::StateError;
use arrow::record_batch::RecordBatch;
use holdfast_common::keys::i64_field;
use holdfast_common::short_copy::append;
use holdfast_dataflow::operator::SortKey;

/// Writes the order of the rows of one batch.
pub struct OrderEncoder {
    columns: Vec<(SortKey, PhysicalColumn)>,
    /// The fields of all rows, if they are integers that are not NULL.
    integer_fields: Option<Vec<[u8; 9]>>,
}

fn integer_fields(columns: &[(SortKey, PhysicalColumn)], rows: usize) -> Option<Vec<[u8; 9]>> {
    let mut fields = Vec::new();
    for (index, (key, column)) in columns.iter().enumerate() {
        let (PhysicalSlice::I64(values), None) = (&column.lane, &column.nulls) else {
            return None;
        };
        fields.resize(rows * columns.len(), [0; 9]);
        let inverted = -i64::from(key.descending);
        for (row, value) in fields.chunks_exact_mut(columns.len()).zip(values) {
            row[index] = i64_field(value ^ inverted);
        }
    }
    Some(fields)
}

impl OrderEncoder {
    /// For these columns of a batch.
    ///
    /// # Errors
    /// If a type cannot be sorted.
    pub fn new(order: &[SortKey], batch: &RecordBatch) -> Result<Self, StateError> {
        let column = |key: &SortKey| Ok((*key, PhysicalColumn::new(batch.column(key.column))?));
        let columns: Vec<_> = order.iter().map(column).collect::<Result<_, StateError>>()?;
        Ok(Self {
            integer_fields: integer_fields(&columns, batch.num_rows()),
            columns,
        })
    }

    /// The bytes of one row. `scratch` is any buffer.
    #[inline]
    pub fn row<'a>(&'a self, row: usize, scratch: &'a mut Vec<u8>) -> &'a [u8] {
        if let Some(bytes) = self.integer_row(row) {
            return bytes;
        }
        scratch.clear();
        self.put(row, scratch);
        scratch
    }

    #[inline]
    fn integer_row(&self, row: usize) -> Option<&[u8]> {
        let width = self.columns.len();
        Some(self.integer_fields.as_ref()?[row * width..][..width].as_flattened())
    }

    /// Appends the bytes of one row. Checkpoints hold this form.
    #[inline]
    pub fn put(&self, row: usize, out: &mut Vec<u8>) {
        if let Some(bytes) = self.integer_row(row) {
            return append(out, bytes);
        }
        for (key, column) in &self.columns {
            if column.is_null(row) {
                // The canonical form of a value begins with 1.
                out.push(if key.nulls_first { 0 } else { 2 });
                continue;
            }
            let first = out.len() + 1;
            put_value(out, column, row);
            if key.descending {
                out[first..].iter_mut().for_each(|byte| *byte = !*byte);
            }
        }
    }
}
