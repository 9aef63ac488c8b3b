//! `debezium-avro-confluent`: `avro-confluent` records with the fields `before`, `after` and `op`. Pure.

use super::message::{AvroCodec, AvroDecoder, AvroEncoder};
use crate::builder::batch::RowBatchBuilder;
use crate::builder::column::{ColumnBuilder, ColumnValues};
use crate::cdc::SnapshotRow;
use crate::cdc::connect::SourceDatabase;
use crate::cdc::envelope::{ChangeAction, DEBEZIUM};
use crate::cdc::images::{self, Image, ImageOptions, ImageRules};
use crate::cdc::partial_images::{FieldContent, ImageFields, ImageWriter};
use crate::cdc::truncation::{SOURCE_FIELDS, TableName, TruncateRule, is_truncate};
use crate::error::DecodeError;
use crate::format::{Format, Medium};
use crate::message::{DecodeMessage, EncodeMessages, MessageFactory, MessageSpec};
use crate::registry::{AnyDecoder, AnyWriter};
use arrow::array::{Array, ArrayRef, AsArray, StringArray, StructArray, make_array};
use arrow::buffer::NullBuffer;
use arrow::compute::interleave;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::{Changelog, ConnectorError, RowKind, Wake};
use holdfast_dataflow::nested;
use holdfast_dataflow::options::Options;
use std::borrow::Cow;
use std::sync::Arc;

const NAME: &str = "debezium-avro-confluent";

/// The columns of an envelope.
const BEFORE: usize = 0;
const AFTER: usize = 1;
const OP: usize = 2;
/// Only in the envelopes that are read.
const SOURCE: usize = 3;
/// The fields of `source` after those that name the table.
const CONNECTOR: usize = SOURCE_FIELDS.len();
const SNAPSHOT: usize = CONNECTOR + 1;

pub(crate) struct DebeziumAvroFormat;

impl Format for DebeziumAvroFormat {
    fn identifier(&self) -> &'static str {
        NAME
    }

    fn media(&self) -> &'static [Medium] {
        &[Medium::Messages]
    }

    fn changelog(&self) -> Changelog {
        Changelog::Retract
    }

    fn shares_options_with(&self) -> &'static str {
        "avro-confluent"
    }

    fn option_keys(&self, _: Medium, options: &Options<'_>) -> Vec<String> {
        let mut keys = super::confluent_keys(NAME, options);
        keys.push(format!("{NAME}.{}", images::PLACEHOLDER_OPTION));
        keys.push(format!("{NAME}.{}", images::CUSTOM_PLACEHOLDER_OPTION));
        keys
    }

    fn message_factory(&self, spec: MessageSpec<'_>) -> Result<Arc<dyn MessageFactory>, ConnectorError> {
        let table = &spec.options.table().name;
        let confluent_options = spec.options.with_alias("avro-confluent", NAME);
        let written = envelope(&spec.schema);
        let source_fields = SOURCE_FIELDS.into_iter().chain(["connector", "snapshot"]);
        let source = nested::row(source_fields.map(|name| (name, DataType::Utf8)));
        let mut fields = written.fields().to_vec();
        fields.push(Arc::new(Field::new("source", source, true)));
        let read = Arc::new(Schema::new(fields));
        Ok(Arc::new(DebeziumAvroFactory {
            reading: AvroCodec::confluent(table, &confluent_options, &read, None)?,
            writing: AvroCodec::confluent(table, &confluent_options, &written, spec.subject)?,
            truncates: TruncateRule::of(spec.options),
            images: ImageOptions::new(spec.options, Some(NAME))?,
            schema: spec.schema,
        }))
    }
}

struct DebeziumAvroFactory {
    reading: Arc<AvroCodec>,
    writing: Arc<AvroCodec>,
    images: ImageOptions,
    truncates: Option<TruncateRule>,
    schema: SchemaRef,
}

impl MessageFactory for DebeziumAvroFactory {
    fn decoder(&self, unread: &[usize], wake: Wake) -> AnyDecoder {
        AnyDecoder::DebeziumAvro(DebeziumAvroDecoder {
            envelopes: AvroDecoder::new(self.reading.clone(), &[], wake),
            changes: ChangeExtractor::new(self.schema.clone(), self.images.clone(), unread),
            truncates: self.truncates.clone(),
        })
    }

    fn encoder(&self, wake: Wake) -> Result<Box<dyn EncodeMessages>, ConnectorError> {
        Ok(Box::new(DebeziumAvroEncoder(AvroEncoder::new(
            self.writing.clone(),
            wake,
        )?)))
    }
}

/// Decodes envelopes, and extracts the table's rows from them when it is flushed.
pub struct DebeziumAvroDecoder {
    envelopes: AvroDecoder,
    changes: ChangeExtractor,
    truncates: Option<TruncateRule>,
}

impl DecodeMessage for DebeziumAvroDecoder {
    fn ready(&mut self, message: &[u8]) -> Result<bool, ConnectorError> {
        self.envelopes.ready(message)
    }

    fn decode_message(&mut self, message: &[u8]) -> Result<(), DecodeError> {
        let envelopes_before = self.envelopes.rows();
        self.envelopes.decode_message(message)?;
        if self.envelopes.rows() > envelopes_before {
            let envelopes = self.envelopes.builder();
            if let Some(rule) = self.truncates.as_mut().filter(|rule| rule.is_enabled()) {
                rule.note(table_of(envelopes, envelopes_before));
                if is_truncate(text_at(&envelopes.columns[OP], envelopes_before)) {
                    return Err(rule.outcome());
                }
            }
            self.changes.extract(envelopes)?;
        }
        Ok(())
    }

    fn builder(&mut self) -> &mut RowBatchBuilder {
        self.envelopes.builder()
    }

    fn rows(&self) -> usize {
        self.changes.rows()
    }

    fn take_kinds(&mut self) -> Vec<RowKind> {
        std::mem::take(&mut self.changes.kinds)
    }

    fn flush(&mut self) -> Result<(RecordBatch, u64), ConnectorError> {
        let (envelopes, ignored_errors) = self.envelopes.flush()?;
        Ok((
            self.changes.finish(&envelopes).map_err(in_envelope)?,
            ignored_errors,
        ))
    }
}

/// A value of a `STRING` column; empty for NULL.
fn text_at(column: &ColumnBuilder, row: usize) -> &[u8] {
    match &column.values {
        ColumnValues::Text(texts) => texts.get(row),
        _ => &[],
    }
}

/// The table that an envelope's `source` names.
fn table_of(envelopes: &RowBatchBuilder, row: usize) -> TableName<'_> {
    std::array::from_fn(|field| source_field(envelopes, field, row))
}

fn source_field(envelopes: &RowBatchBuilder, field: usize, row: usize) -> &[u8] {
    match &envelopes.columns[SOURCE].values {
        ColumnValues::Nested(source) => text_at(&source.columns[field], row),
        _ => &[],
    }
}

struct DebeziumAvroEncoder(AvroEncoder);

impl EncodeMessages for DebeziumAvroEncoder {
    fn ready(&mut self) -> Result<bool, ConnectorError> {
        self.0.ready()
    }

    fn batch<'b>(
        &'b self,
        rows: &'b RecordBatch,
        kinds: &'b [RowKind],
    ) -> Result<AnyWriter<'b>, ConnectorError> {
        let envelopes = wrap(rows, kinds).map_err(in_envelope)?;
        self.0.encode(&envelopes).map(AnyWriter::DebeziumAvro)
    }
}

fn in_envelope(error: ArrowError) -> ConnectorError {
    ConnectorError::data(format!("a row of {NAME} does not fit the table: {error}")).caused_by(error)
}

/// The envelope around a table's rows.
fn envelope(table: &Schema) -> SchemaRef {
    let fields = table.fields().iter();
    let row = nested::row(fields.map(|field| (field.name().as_str(), field.data_type().clone())));
    let columns = [("before", row.clone()), ("after", row), ("op", DataType::Utf8)];
    Arc::new(Schema::new(
        columns.map(|(name, ty)| Field::new(name, ty, true)).to_vec(),
    ))
}

/// Rows in their envelopes. Without kinds all are new.
fn wrap(rows: &RecordBatch, kinds: &[RowKind]) -> Result<RecordBatch, ArrowError> {
    let schema = envelope(rows.schema_ref());
    let accumulate_flags =
        || (0..rows.num_rows()).map(|row| kinds.get(row).is_none_or(|kind| kind.is_accumulate()));
    let half = |is_after: bool| -> Result<ArrayRef, ArrowError> {
        let fields = crate::builder::nested::inner_fields(schema.field(AFTER).data_type());
        let valid: NullBuffer = accumulate_flags()
            .map(|accumulates| accumulates == is_after)
            .collect();
        Ok(Arc::new(StructArray::try_new(
            fields.into(),
            rows.columns().to_vec(),
            Some(valid),
        )?))
    };
    let words =
        StringArray::from_iter_values(accumulate_flags().map(|accumulates| DEBEZIUM.op_code(accumulates)));
    let columns = vec![half(false)?, half(true)?, Arc::new(words)];
    RecordBatch::try_new(schema, columns)
}

/// The rows in the envelopes that were decoded so far.
struct ChangeExtractor {
    table: SchemaRef,
    rules: ImageRules,
    /// The columns that are `NOT NULL`; within an envelope none is.
    required: Vec<usize>,
    /// Of each row its column and its envelope.
    positions: Vec<(usize, usize)>,
    /// Values that come from `before` in place of a placeholder: the row, and the table's column.
    restored: Vec<(usize, usize)>,
    kinds: Vec<RowKind>,
}

impl ChangeExtractor {
    fn new(table: SchemaRef, images: ImageOptions, unread: &[usize]) -> Self {
        let columns = 0..table.fields().len();
        Self {
            rules: ImageRules::new(images, &table, unread),
            required: columns
                .filter(|index| !table.field(*index).is_nullable())
                .collect(),
            table,
            positions: Vec::new(),
            restored: Vec::new(),
            kinds: Vec::new(),
        }
    }

    fn rows(&self) -> usize {
        self.positions.len()
    }

    /// Notes the rows of the newest envelope.
    fn extract(&mut self, envelopes: &mut RowBatchBuilder) -> Result<(), DecodeError> {
        let newest = envelopes.rows() - 1;
        let word = text_at(&envelopes.columns[OP], newest);
        let action = DEBEZIUM.action(word)?;
        let is_snapshot = word == DEBEZIUM.snapshot_op.as_bytes();
        let image = |half: usize| match &envelopes.columns[half].values {
            ColumnValues::Nested(row) if !images::is_null(&envelopes.columns[half], newest) => Some(Image {
                columns: &row.columns,
                row: newest,
            }),
            _ => None,
        };
        let before = image(BEFORE).filter(|_| action != ChangeAction::Insert);
        let after = image(AFTER).filter(|_| action != ChangeAction::Delete);
        let halves: &[_] = match (action, before, after) {
            (ChangeAction::Nothing, ..) => return Ok(()),
            (ChangeAction::Insert | ChangeAction::Update, _, None) => {
                return Err(DecodeError::InvalidChange(
                    "the message has no row in 'after'".to_owned(),
                ));
            }
            (ChangeAction::Insert, ..) => &[(AFTER, RowKind::Insert)],
            (ChangeAction::Delete, Some(_), _) => &[(BEFORE, RowKind::Delete)],
            (ChangeAction::Update, Some(before), Some(after)) if self.rules.changes_key(before, after) => {
                &[(BEFORE, RowKind::Delete), (AFTER, RowKind::Insert)]
            }
            (ChangeAction::Update, Some(_), _) => {
                &[(BEFORE, RowKind::UpdateBefore), (AFTER, RowKind::UpdateAfter)]
            }
            (ChangeAction::Update, None, _) if self.rules.retracts_by_key() => {
                &[(AFTER, RowKind::UpdateBefore), (AFTER, RowKind::UpdateAfter)]
            }
            (_, None, _) => return Err(self.rules.incomplete_before("is missing")),
        };
        if action == ChangeAction::Update {
            self.rules.has_full_identity.set(before.is_some());
        }
        before.map_or(Ok(()), |before| self.check_before(before))?;
        let misses_row = action == ChangeAction::Delete
            && before
                .is_some_and(|before| self.misses_row(before, source_field(envelopes, CONNECTOR, newest)));
        if let Some(after) = after {
            self.check_not_null(after, |_| true)?;
            let row = self.positions.len() + halves.len() - 1;
            let unchanged = self.rules.columns_to_restore(before, after)?;
            self.restored
                .extend(unchanged.into_iter().map(|column| (row, column)));
        }
        if misses_row {
            self.rules.report_partial_before(envelopes);
        }
        envelopes.snapshot_rows += u64::from(is_snapshot);
        envelopes.snapshot_row = is_snapshot.then(|| {
            SnapshotRow::new(
                source_field(envelopes, SNAPSHOT, newest),
                table_of(envelopes, newest),
            )
        });
        self.positions
            .extend(halves.iter().map(|(half, _)| (*half, newest)));
        self.kinds.extend(halves.iter().map(|(_, kind)| kind));
        Ok(())
    }

    /// Rejects a `before` that the query cannot use.
    fn check_before(&self, before: Image<'_>) -> Result<(), DecodeError> {
        self.check_not_null(before, |column| self.rules.key.contains(&column))?;
        if self.rules.needs_whole_before() {
            self.check_not_null(before, |_| true)
                .map_err(|_| self.rules.incomplete_before("lacks a NOT NULL column"))?;
            self.rules.check_before(before)?;
        }
        Ok(())
    }

    /// Whether a delete would miss its row. `connector` is that field of its `source`.
    fn misses_row(&self, before: Image<'_>, connector: &[u8]) -> bool {
        let has_blank_key = self.rules.has_blank_key(before);
        if !self.rules.trusts_before() && !has_blank_key {
            return false;
        }
        let writer = match SourceDatabase::of_connector(connector) {
            SourceDatabase::Postgres => ImageWriter::Postgres,
            _ => ImageWriter::OmitsFields,
        };
        let content = |column: &ColumnBuilder| match column.values {
            _ if images::is_null(column, before.row) => FieldContent::Null,
            _ if !images::is_blank(column, before.row) => FieldContent::Value,
            ColumnValues::I16(_) | ColumnValues::I32(_) | ColumnValues::I64(_) => FieldContent::Zero,
            _ => FieldContent::Empty,
        };
        let named = self.table.fields().iter().zip(before.columns);
        let others = named.filter(|(field, _)| !self.rules.is_key(field.name().as_bytes()));
        let fields = ImageFields::of(others.map(|(_, column)| content(column)), self.rules.has_key());
        self.rules.misses_row(&fields, writer, has_blank_key)
    }

    fn check_not_null(&self, image: Image<'_>, counts: impl Fn(usize) -> bool) -> Result<(), DecodeError> {
        let mut required = self.required.iter().copied();
        match required.find(|index| counts(*index) && images::is_null(&image.columns[*index], image.row)) {
            Some(index) => Err(DecodeError::MissingValue(format!(
                "column '{}' is NOT NULL, but the field is empty or NULL",
                self.table.field(index).name()
            ))),
            None => Ok(()),
        }
    }

    /// The table's rows, out of all envelopes that were followed.
    fn finish(&mut self, envelopes: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let positions = std::mem::take(&mut self.positions);
        let restored = std::mem::take(&mut self.restored);
        let column = |index: usize| -> Result<ArrayRef, ArrowError> {
            let mut positions = Cow::from(&positions);
            for (row, _) in restored.iter().filter(|(_, column)| *column == index) {
                positions.to_mut()[*row].0 = BEFORE;
            }
            let half = |half: usize| -> &dyn Array { envelopes.column(half).as_struct().column(index) };
            let values = interleave(&[half(BEFORE), half(AFTER)], &positions)?;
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
