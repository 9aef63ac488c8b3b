//! Finds the rows on which an operator fails, and turns them into dead letters ([`holdfast_dataflow::failed_rows`]).
//!
//! Expressions are evaluated for whole batches. Only a batch that has failed is halved until its failed rows stand alone, so a
//! batch without errors costs nothing more.

use super::calc::{FilteredRows, as_condition};
use super::origins::{BatchOrigins, OriginSlot};
use super::{OperatorError, OperatorFailure, batch_of};
use arrow::array::{Array, ArrayRef, BooleanArray, new_null_array};
use arrow::compute::{concat, concat_batches};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::dead_letter::row_as_json;
use holdfast_dataflow::expr::ExprRef;
use holdfast_dataflow::failed_rows::{FailedRowReplacement, FailedRowRule};
use holdfast_dataflow::rejection::{RecordOrigin, Rejected, Rejections};
use holdfast_dataflow::rows::{RowBatch, RowKind};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// Where one subtask of an operator sends its failed rows.
#[derive(Clone)]
pub struct FailedRows {
    /// The planner's decision.
    pub rule: FailedRowRule,
    /// How a dead letter names the operator.
    pub label: String,
    /// Takes the dead letters. Without a dead-letter table there, failed rows are only left out, as when a batch is evaluated
    /// again to trace a row.
    pub rejections: Arc<Rejections>,
    /// The origins of the batch that the operator gets, if they can be known.
    pub input: Option<OriginSlot>,
    /// Takes those of the batch that it emits, if a later operator needs them.
    pub output: Option<OriginSlot>,
}

/// Consecutive rows that have a result together, or a single row with its error.
pub(super) type BatchPart<T> = (Range<usize>, Result<T, OperatorError>);

/// Applies a function to ever smaller parts of so many rows, until each part succeeds or is a single row. The parts are in order.
///
/// # Errors
/// The first error for which no row is at fault.
pub(super) fn split_at_failures<T>(
    rows: usize,
    apply: impl Fn(Range<usize>) -> Result<T, OperatorError>,
) -> Result<Vec<BatchPart<T>>, OperatorError> {
    let mut parts = Vec::new();
    let mut open = Vec::from_iter((rows > 0).then_some(0..rows));
    while let Some(range) = open.pop() {
        match apply(range.clone()) {
            Err(error) if !error.is_of_row() => return Err(error),
            Err(_) if range.len() > 1 => {
                let middle = range.start.midpoint(range.end);
                open.extend([middle..range.end, range.start..middle]);
            }
            result => parts.push((range, result)),
        }
    }
    Ok(parts)
}

/// The values of an expression, with NULL for each row on which it fails. `empty` is their type if all rows fail.
pub(super) fn values_or_null(
    expr: &ExprRef,
    batch: &RecordBatch,
    empty: &DataType,
    mut on_failure: impl FnMut(usize, &OperatorError),
) -> Result<ArrayRef, OperatorError> {
    let parts = split_at_failures(batch.num_rows(), |rows| {
        Ok(expr.evaluate(&batch.slice(rows.start, rows.len()))?)
    })?;
    let first = parts.iter().find_map(|(_, values)| values.as_ref().ok());
    let data_type = first.map_or(empty, |values| values.data_type()).clone();
    let mut arrays = vec![new_null_array(&data_type, 0)];
    for (rows, values) in parts {
        arrays.push(values.unwrap_or_else(|error| {
            on_failure(rows.start, &error);
            new_null_array(&data_type, 1)
        }));
    }
    let arrays: Vec<&dyn Array> = arrays.iter().map(|array| array.as_ref()).collect();
    Ok(concat(&arrays)?)
}

/// The values of a join's condition. With `failed_rows`, a pair on which it fails is a dead letter and no match.
pub(super) fn join_condition(
    expr: &ExprRef,
    pairs: &RecordBatch,
    failed_rows: Option<&FailedRows>,
) -> Result<BooleanArray, OperatorError> {
    let values = match (expr.evaluate(pairs), failed_rows) {
        (Err(_), Some(failed_rows)) => {
            let named = with_distinct_names(pairs)?;
            values_or_null(expr, pairs, &DataType::Boolean, |row, error| {
                failed_rows.write(&named, row, None, failed_rows.reason(error));
            })?
        }
        (values, _) => values?,
    };
    as_condition(expr, &values)
}

/// Both sides of a pair may have a column of one name, and a JSON object would keep only one of them.
fn with_distinct_names(pairs: &RecordBatch) -> Result<RecordBatch, OperatorError> {
    let mut names = BTreeSet::new();
    let fields = pairs.schema_ref().fields().iter().map(|field| {
        let mut name = field.name().clone();
        while !names.insert(name.clone()) {
            name.push_str("_1");
        }
        Field::clone(field).with_name(name)
    });
    let schema = Arc::new(Schema::new(fields.collect::<Vec<Field>>()));
    batch_of(&schema, pairs.columns().to_vec(), pairs.num_rows())
}

impl FailedRows {
    /// The origins of the batch that the operator is given now.
    pub(super) fn input_origins(&self) -> Option<BatchOrigins> {
        self.input.as_ref()?.lock().clone()
    }

    /// Gives the next operator the origins of the batch that is emitted next.
    pub(super) fn pass_origins(&self, origins: impl FnOnce() -> Option<BatchOrigins>) {
        if let Some(output) = &self.output {
            *output.lock() = origins();
        }
    }

    /// Fails if an output row has no event time, although the next operator needs one.
    pub(super) fn check_event_times(&self, rows: &RowBatch) -> Result<(), OperatorError> {
        let retracts_by_key = matches!(self.rule.replacement, FailedRowReplacement::Delete(_));
        for column in &self.rule.event_times {
            let times = rows.batch.column(*column);
            let is_missing = |row| times.is_null(row) && (rows.kind(row).is_accumulate() || !retracts_by_key);
            if times.null_count() > 0 && (0..rows.len()).any(is_missing) {
                let name = rows.batch.schema_ref().field(*column).name();
                return Err(OperatorError::invalid_row(format!(
                    "the event time '{name}' is NULL"
                )));
            }
        }
        Ok(())
    }

    /// Writes the dead letter of a failed row. `replaced_by` is the kind of the row that the operator emits instead.
    pub(super) fn reject(
        &self,
        rows: &RowBatch,
        row: usize,
        origins: Option<&BatchOrigins>,
        error: &OperatorError,
        replaced_by: Option<RowKind>,
    ) {
        let kind = rows.kind(row);
        let deletes_key = matches!(self.rule.replacement, FailedRowReplacement::Delete(_));
        // Such a deletion needs only its key, so nothing is lost.
        if deletes_key && kind == RowKind::Delete && replaced_by.is_some() {
            return;
        }
        let mut reason = self.reason(error);
        if !kind.is_accumulate() {
            reason.insert_str(0, &format!("retraction ({}): ", kind.short()));
        }
        self.write(&rows.batch, row, origins, reason);
    }

    fn reason(&self, error: &OperatorError) -> String {
        match error.failure_cause() {
            // Any deletion that is evaluated alone looks like one whose values are missing.
            OperatorFailure::PartialDelete(cause) => format!("{}: {cause}", self.label),
            cause => format!("{}: {cause}", self.label),
        }
    }

    fn write(&self, batch: &RecordBatch, row: usize, origins: Option<&BatchOrigins>, reason: String) {
        if self.rejections.has_dead_letter_table() {
            let _dead_lettered = self.rejections.reject(Rejected {
                reason,
                origin: RecordOrigin::Position(origins.map(|origins| origins.of(row)).unwrap_or_default()),
                key: None,
                value: Some(row_as_json(batch, row).into_bytes()),
            });
        }
    }

    /// Evaluates a batch that has failed as a whole, and rejects its failed rows. `deletion` makes the `-D` of one row from
    /// the key's columns, if it can. `schema` is that of the result.
    pub(super) fn evaluate_rest(
        &self,
        rows: &RowBatch,
        origins: Option<&BatchOrigins>,
        schema: &SchemaRef,
        evaluate: impl Fn(RowBatch) -> Result<FilteredRows, OperatorError>,
        deletion: impl Fn(RecordBatch, &[usize]) -> Result<Option<RecordBatch>, OperatorError>,
    ) -> Result<FilteredRows, OperatorError> {
        let parts = split_at_failures(rows.len(), |part| evaluate(rows.slice(part.start, part.len())))?;
        let (mut batches, mut kinds) = (Vec::new(), Vec::new());
        let mut kept: Vec<bool> = Vec::with_capacity(rows.len());
        for (part, result) in parts {
            match result {
                Ok(passed) => {
                    match &passed.kept {
                        Some(passes) => kept.extend(passes.iter().map(|passes| passes == Some(true))),
                        None => kept.resize(part.end, true),
                    }
                    kinds.extend((0..passed.rows.len()).map(|row| passed.rows.kind(row)));
                    batches.push(passed.rows.batch);
                }
                Err(error) => {
                    let deleted = match &self.rule.replacement {
                        FailedRowReplacement::Delete(key) => deletion(rows.batch.slice(part.start, 1), key)?,
                        FailedRowReplacement::Nothing
                        | FailedRowReplacement::Retraction
                        | FailedRowReplacement::Outcome => None,
                    };
                    let replaced_by = deleted.is_some().then_some(RowKind::Delete);
                    self.reject(rows, part.start, origins, &error, replaced_by);
                    kept.push(deleted.is_some());
                    kinds.extend(replaced_by);
                    batches.extend(deleted);
                }
            }
        }
        let schema = batches.first().map_or(schema, RecordBatch::schema_ref);
        Ok(FilteredRows {
            rows: RowBatch::new(concat_batches(schema, &batches)?, kinds),
            kept: Some(BooleanArray::from(kept)),
        })
    }
}

#[cfg(test)]
mod tests;
