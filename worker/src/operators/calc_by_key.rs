//! A Calc over a batch with retractions of which only the key can be trusted, on the way to an upsert sink with that key.
//!
//! Their other values may be NULL, zero or outdated. They must neither make the filter drop a deletion nor make an expression
//! fail.

use super::calc::condition;
use super::{OperatorError, batch_of};
use arrow::array::{Array, ArrayRef, BooleanArray, make_array, new_null_array};
use arrow::compute::{filter_record_batch, interleave, not};
use arrow::datatypes::Field;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::expr::ExprRef;
use holdfast_dataflow::operator::CalcSpec;
use holdfast_dataflow::retractions::CalcByKey;
use holdfast_dataflow::rows::RowBatch;

/// Filters and projects one batch.
pub(super) fn apply(
    spec: &CalcSpec,
    by_key: &CalcByKey,
    mut rows: RowBatch,
) -> Result<RowBatch, OperatorError> {
    let exact_rows = |rows: &RowBatch| {
        let is_exact = (0..rows.len()).map(|row| !by_key.inexact.include(rows.kind(row)));
        BooleanArray::from(is_exact.collect::<Vec<_>>())
    };
    if let Some(filter) = &spec.filter {
        let is_exact = exact_rows(&rows);
        let exact_pass = condition(filter, &filter_record_batch(&rows.batch, &is_exact)?)?;
        let inexact_pass = match &by_key.key_filter {
            Some(key_filter) => condition(key_filter, &filter_record_batch(&rows.batch, &not(&is_exact)?)?)?,
            None => BooleanArray::from(vec![true; is_exact.false_count()]),
        };
        let (mut exact_pass, mut inexact_pass) = (exact_pass.iter(), inexact_pass.iter());
        let passes = |is_exact: bool| {
            if is_exact {
                exact_pass.next()
            } else {
                inexact_pass.next()
            }
            .flatten()
        };
        let keep: BooleanArray = is_exact.values().iter().map(passes).collect();
        rows = rows.filter(&keep)?;
    }
    let Some(projection) = &spec.projection else {
        return Ok(rows);
    };
    let mut columns = Vec::with_capacity(projection.len());
    for (index, (expr, field)) in projection.iter().zip(spec.schema.fields()).enumerate() {
        // Values are kept where they can be computed: a sink may write a deletion's metadata.
        columns.push(match expr.evaluate(&rows.batch) {
            Err(_) if !by_key.key_columns.contains(&index) => {
                of_exact_rows(expr, field, &rows.batch, &exact_rows(&rows))?
            }
            values => values?,
        });
    }
    Ok(RowBatch {
        batch: batch_of(&spec.schema, columns, rows.len())?,
        kinds: rows.kinds,
    })
}

/// The values of an expression for the exact rows. The others get NULL, or zero in a `NOT NULL` column.
fn of_exact_rows(
    expr: &ExprRef,
    field: &Field,
    batch: &RecordBatch,
    is_exact: &BooleanArray,
) -> Result<ArrayRef, OperatorError> {
    let values = expr.evaluate(&filter_record_batch(batch, is_exact)?)?;
    let mut placeholder = new_null_array(values.data_type(), 1);
    if !field.is_nullable() {
        placeholder = make_array(placeholder.to_data().into_builder().nulls(None).build()?);
    }
    let mut taken = 0;
    let source = |is_exact: bool| {
        taken += usize::from(is_exact);
        if is_exact { (0, taken - 1) } else { (1, 0) }
    };
    let sources: Vec<(usize, usize)> = is_exact.values().iter().map(source).collect();
    Ok(interleave(&[&*values, &*placeholder], &sources)?)
}
