//! How partial aggregates travel. Each is the first row of its group, so it is partitioned and assigned to a window as any
//! row is. One more column has the number of rows that it stands for, and then their accumulators.
//!
//! Only a batch with partial aggregates has that column, so other rows of the same channel pay nothing for it.

use crate::state::bytes::StateWriter;
use arrow::array::{Array, AsArray, LargeBinaryArray};
use arrow::buffer::{Buffer, OffsetBuffer};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use std::sync::Arc;

const COLUMN_NAME: &str = "$partial";

/// The last column of a batch with partial aggregates. Its value is empty for an ordinary row.
#[derive(Clone, Copy)]
pub struct PartialColumn<'a>(&'a LargeBinaryArray);

impl<'a> PartialColumn<'a> {
    /// `None` for a batch of ordinary rows. No SQL type is stored as `LargeBinary`.
    #[must_use]
    pub fn of(batch: &'a RecordBatch) -> Option<Self> {
        let values = batch.columns().last()?.as_binary_opt::<i64>()?;
        (batch.schema_ref().fields().last()?.name() == COLUMN_NAME).then_some(Self(values))
    }

    /// The number of rows in a partial aggregate, and its accumulators. `None` for an ordinary row.
    #[must_use]
    #[inline]
    pub fn get(self, row: usize) -> Option<(usize, &'a [u8])> {
        let (count, accumulators) = self.0.value(row).split_first_chunk::<8>()?;
        Some((u64::from_le_bytes(*count) as usize, accumulators))
    }

    /// How many input rows a row stands for.
    #[must_use]
    pub fn rows_of(self, row: usize) -> usize {
        self.get(row).map_or(1, |(count, _)| count)
    }

    /// How many input rows the batch stands for.
    #[must_use]
    pub fn rows(self) -> usize {
        (0..self.0.len()).map(|row| self.rows_of(row)).sum()
    }
}

/// The schema of an edge's batches that have a [`PartialColumn`].
#[must_use]
pub fn partials_schema(schema: &Schema) -> SchemaRef {
    let partial = Arc::new(Field::new(COLUMN_NAME, DataType::LargeBinary, false));
    let fields: Vec<_> = schema.fields().iter().cloned().chain([partial]).collect();
    Arc::new(Schema::new(fields))
}

/// Appends a [`PartialColumn`]. Row `i` stands for `counts[i]` rows, whose accumulators `put` writes. Rows beyond the counts stay
/// ordinary ones.
///
/// # Errors
/// If the rows do not match their own schema.
pub fn with_partials(
    rows: &RecordBatch,
    counts: &[usize],
    mut put: impl FnMut(usize, &mut StateWriter),
) -> Result<RecordBatch, ArrowError> {
    let mut values = StateWriter::default();
    let mut offsets = Vec::with_capacity(rows.num_rows() + 1);
    offsets.push(0_i64);
    for row in 0..rows.num_rows() {
        if let Some(count) = counts.get(row) {
            values.size(*count);
            put(row, &mut values);
        }
        offsets.push(values.out.len() as i64);
    }
    let offsets = OffsetBuffer::new(offsets.into());
    let partials = LargeBinaryArray::try_new(offsets, Buffer::from_vec(values.out), None)?;
    let mut columns = rows.columns().to_vec();
    columns.push(Arc::new(partials));
    RecordBatch::try_new(partials_schema(rows.schema_ref()), columns)
}
