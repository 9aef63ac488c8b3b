//! `debezium-avro-confluent`: records of `avro-confluent` with the row before, the row after, and what happened. Pure.

use crate::format::column::Values;
use crate::format::columns::Columns;
use crate::format::envelope::{Action, DEBEZIUM};
use crate::format::images::{self, Image, ImageOptions, ImageRules};
use arrow::array::{Array, ArrayRef, AsArray, StringArray, StructArray, make_array};
use arrow::buffer::NullBuffer;
use arrow::compute::interleave;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::RowKind;
use holdfast_dataflow::nested;
use std::borrow::Cow;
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
    rules: ImageRules,
    /// The columns that are `NOT NULL`; within an envelope none is.
    required: Vec<usize>,
    /// Of each row its column and its envelope.
    places: Vec<(usize, usize)>,
    /// Values that come from `before` in place of a placeholder: the row, and the table's column.
    restored: Vec<(usize, usize)>,
    pub kinds: Vec<RowKind>,
}

impl Unwrapping {
    pub(in crate::format) fn new(table: SchemaRef, images: ImageOptions, unread: &[usize]) -> Self {
        let columns = 0..table.fields().len();
        Self {
            rules: ImageRules::new(images, &table, unread),
            required: columns
                .filter(|index| !table.field(*index).is_nullable())
                .collect(),
            table,
            places: Vec::new(),
            restored: Vec::new(),
            kinds: Vec::new(),
        }
    }

    pub(in crate::format) fn rows(&self) -> usize {
        self.places.len()
    }

    /// Notes the rows of the newest envelope.
    pub(in crate::format) fn follow(&mut self, envelopes: &mut Columns) -> Result<(), String> {
        let newest = envelopes.rows() - 1;
        let word = match &envelopes.columns[OP].values {
            Values::Text(words) => words.get(newest),
            _ => &[],
        };
        let action = DEBEZIUM.action(word)?;
        let is_snapshot = word == DEBEZIUM.snapshot_word.as_bytes();
        let image = |half: usize| match &envelopes.columns[half].values {
            Values::Nested(row) if !images::is_null(&envelopes.columns[half], newest) => Some(Image {
                columns: &row.columns,
                row: newest,
            }),
            _ => None,
        };
        let before = image(BEFORE).filter(|_| action != Action::Insert);
        let after = image(AFTER).filter(|_| action != Action::Delete);
        let halves: &[_] = match (action, before, after) {
            (Action::Nothing, ..) => return Ok(()),
            (Action::Insert | Action::Update, _, None) => {
                return Err("the message has no row in 'after'".to_owned());
            }
            (Action::Insert, ..) => &[(AFTER, RowKind::Insert)],
            (Action::Delete, Some(_), _) => &[(BEFORE, RowKind::Delete)],
            (Action::Update, Some(before), Some(after)) if self.rules.changes_key(before, after) => {
                &[(BEFORE, RowKind::Delete), (AFTER, RowKind::Insert)]
            }
            (Action::Update, Some(_), _) => &[(BEFORE, RowKind::UpdateBefore), (AFTER, RowKind::UpdateAfter)],
            (Action::Update, None, _) if self.rules.retracts_by_key() => {
                &[(AFTER, RowKind::UpdateBefore), (AFTER, RowKind::UpdateAfter)]
            }
            (_, None, _) => return Err(images::incomplete_before("is missing")),
        };
        let looks_partial = before.map_or(Ok(false), |before| self.check_before(before))?;
        if let Some(after) = after {
            self.check_not_null(after, |_| true)?;
            let row = self.places.len() + halves.len() - 1;
            let unchanged = self.rules.columns_to_restore(before, after)?;
            self.restored
                .extend(unchanged.into_iter().map(|column| (row, column)));
        }
        if looks_partial {
            envelopes.remark(images::PARTIAL_BEFORE, images::partial_before);
        }
        envelopes.snapshot_rows += u64::from(is_snapshot);
        self.places.extend(halves.iter().map(|(half, _)| (*half, newest)));
        self.kinds.extend(halves.iter().map(|(_, kind)| kind));
        Ok(())
    }

    /// Refuses a `before` that the query cannot use, and says whether one that it takes looks incomplete.
    fn check_before(&self, before: Image<'_>) -> Result<bool, String> {
        self.check_not_null(before, |column| self.rules.key.contains(&column))?;
        if self.rules.needs_whole_before() {
            self.check_not_null(before, |_| true)
                .map_err(|_| images::incomplete_before("lacks a NOT NULL column"))?;
            self.rules.check_before(before)?;
        } else if !self.rules.has_blank_key(before) {
            return Ok(false);
        }
        let others = || {
            let named = self.table.fields().iter().zip(before.columns);
            named.filter(|(field, _)| !self.rules.is_key(field.name().as_bytes()))
        };
        let blanks = others().filter(|(_, column)| images::is_blank(column, before.row));
        Ok(self.rules.looks_partial(blanks.count(), others().count(), true))
    }

    fn check_not_null(&self, image: Image<'_>, counts: impl Fn(usize) -> bool) -> Result<(), String> {
        let mut required = self.required.iter().copied();
        match required.find(|index| counts(*index) && images::is_null(&image.columns[*index], image.row)) {
            Some(index) => Err(format!(
                "column '{}' is NOT NULL and the field is empty or NULL",
                self.table.field(index).name()
            )),
            None => Ok(()),
        }
    }

    /// The table's rows, out of all envelopes that were followed.
    pub(in crate::format) fn finish(&mut self, envelopes: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let places = std::mem::take(&mut self.places);
        let restored = std::mem::take(&mut self.restored);
        let column = |index: usize| -> Result<ArrayRef, ArrowError> {
            let mut places = Cow::from(&places);
            for (row, _) in restored.iter().filter(|(_, column)| *column == index) {
                places.to_mut()[*row].0 = BEFORE;
            }
            let half = |half: usize| -> &dyn Array { envelopes.column(half).as_struct().column(index) };
            let values = interleave(&[half(BEFORE), half(AFTER)], &places)?;
            match self.table.field(index).is_nullable() || values.null_count() == 0 {
                true => Ok(values),
                // Only retractions by key get here. Their NULLs become the type's zero.
                false => Ok(make_array(values.to_data().into_builder().nulls(None).build()?)),
            }
        };
        let columns = (0..self.table.fields().len()).map(column);
        RecordBatch::try_new(self.table.clone(), columns.collect::<Result<_, _>>()?)
    }
}
