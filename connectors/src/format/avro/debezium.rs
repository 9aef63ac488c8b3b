//! `debezium-avro-confluent`: records of `avro-confluent` with the row before, the row after, and what happened. Pure.

use crate::format::column::Values;
use crate::format::columns::Columns;
use crate::format::envelope::{Action, DEBEZIUM, NO_ROW_BEFORE};
use arrow::array::{Array, ArrayRef, AsArray, StringArray, StructArray};
use arrow::buffer::NullBuffer;
use arrow::compute::interleave;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::RowKind;
use holdfast_dataflow::nested;
use std::sync::Arc;

pub(in crate::format) const NAME: &str = "debezium-avro-confluent";

/// The columns of an envelope.
const BEFORE: usize = 0;
const AFTER: usize = 1;
const OP: usize = 2;

/// The envelope around a table's rows.
pub(in crate::format) fn envelope(table: &Schema) -> SchemaRef {
    let fields = table.fields().iter();
    let row = nested::row(fields.map(|field| (field.name().as_str(), field.data_type().clone())));
    let columns = [("before", row.clone()), ("after", row), ("op", DataType::Utf8)];
    Arc::new(Schema::new(
        columns.map(|(name, ty)| Field::new(name, ty, true)).to_vec(),
    ))
}

/// Rows in their envelopes. Without kinds all are new.
pub(in crate::format) fn wrap(rows: &RecordBatch, kinds: &[RowKind]) -> Result<RecordBatch, ArrowError> {
    let schema = envelope(rows.schema_ref());
    let adds = || (0..rows.num_rows()).map(|row| kinds.get(row).is_none_or(|kind| kind.adds()));
    let half = |is_after: bool| -> Result<ArrayRef, ArrowError> {
        let fields = crate::format::nested::inner_fields(schema.field(AFTER).data_type());
        let valid: NullBuffer = adds().map(|adds| adds == is_after).collect();
        Ok(Arc::new(StructArray::try_new(
            fields.into(),
            rows.columns().to_vec(),
            Some(valid),
        )?))
    };
    let words = StringArray::from_iter_values(adds().map(|adds| DEBEZIUM.word(adds)));
    let columns = vec![half(false)?, half(true)?, Arc::new(words)];
    RecordBatch::try_new(schema, columns)
}

/// The rows in the envelopes that were decoded so far.
pub(in crate::format) struct Unwrapping {
    table: SchemaRef,
    /// Of each row its column and its envelope.
    places: Vec<(usize, usize)>,
    pub kinds: Vec<RowKind>,
}

impl Unwrapping {
    pub(in crate::format) fn new(table: SchemaRef) -> Self {
        Self {
            table,
            places: Vec::new(),
            kinds: Vec::new(),
        }
    }

    pub(in crate::format) fn rows(&self) -> usize {
        self.places.len()
    }

    /// Notes the rows of the newest envelope.
    pub(in crate::format) fn follow(&mut self, envelopes: &Columns) -> Result<(), String> {
        let newest = envelopes.rows() - 1;
        let word = match &envelopes.columns[OP].values {
            Values::Text(words) => &words.bytes[words.offsets[newest] as usize..],
            _ => &[],
        };
        let halves: &[_] = match DEBEZIUM.action(word)? {
            Action::Insert => &[(AFTER, RowKind::Insert)],
            Action::Update => &[(BEFORE, RowKind::UpdateBefore), (AFTER, RowKind::UpdateAfter)],
            Action::Delete => &[(BEFORE, RowKind::Delete)],
            Action::Nothing => &[],
        };
        let is_null = |half: usize| envelopes.columns[half].nulls.last() == Some(&newest);
        match halves.iter().find(|(half, _)| is_null(*half)) {
            Some((BEFORE, _)) => return Err(NO_ROW_BEFORE.to_owned()),
            Some(_) => return Err("the message has no row in 'after'".to_owned()),
            None => {}
        }
        self.places.extend(halves.iter().map(|(half, _)| (*half, newest)));
        self.kinds.extend(halves.iter().map(|(_, kind)| kind));
        Ok(())
    }

    /// The table's rows, out of all envelopes that were followed.
    pub(in crate::format) fn finish(&mut self, envelopes: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let places = std::mem::take(&mut self.places);
        let column = |place| {
            let half = |half: usize| -> &dyn Array { envelopes.column(half).as_struct().column(place) };
            interleave(&[half(BEFORE), half(AFTER)], &places)
        };
        let columns = (0..self.table.fields().len()).map(column);
        RecordBatch::try_new(self.table.clone(), columns.collect::<Result<_, _>>()?)
    }
}
