//! The members of a query's ARRAY, MAP and ROW values as JSON. A client cannot take the text `[a, b]` apart, since it may have
//! one element or two.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::{ConnectorError, ConnectorRegistry};
use holdfast_dataflow::variant::is_variant;
use serde_json::Value;
use std::sync::Arc;

/// For each row, the JSON of each nested column.
pub(super) fn of_batch(
    batch: &RecordBatch,
    registry: &dyn ConnectorRegistry,
) -> Result<Vec<Vec<String>>, ConnectorError> {
    let mut rows = vec![Vec::new(); batch.num_rows()];
    for column in batch.columns().iter().filter(|column| has_members(column)) {
        for (row, value) in rows.iter_mut().zip(values(column, registry)?) {
            row.push(value.to_string());
        }
    }
    Ok(rows)
}

fn has_members(array: &ArrayRef) -> bool {
    array.data_type().is_nested() && !is_variant(array.data_type())
}

/// A nested value becomes the array of its members, and any other value the text that it has as a column.
fn values(array: &ArrayRef, registry: &dyn ConnectorRegistry) -> Result<Vec<Value>, ConnectorError> {
    let members = if let Some(list) = array.as_list_opt::<i32>() {
        grouped(list.values(), list.value_offsets(), registry)?
    } else if let Some(map) = array.as_map_opt() {
        grouped(map.entries(), map.value_offsets(), registry)?
    } else if let Some(fields) = array.as_struct_opt().filter(|_| has_members(array)) {
        let mut rows = vec![Vec::new(); array.len()];
        for field in fields.columns() {
            for (row, value) in rows.iter_mut().zip(values(field, registry)?) {
                row.push(value);
            }
        }
        rows
    } else {
        let column = RecordBatch::try_from_iter([("value", Arc::clone(array))])
            .map_err(|error| ConnectorError::data(error.to_string()).caused_by(error))?;
        return Ok(registry
            .cells(&column)?
            .into_iter()
            .flatten()
            .map(Value::from)
            .collect());
    };
    let rows = members.into_iter().enumerate();
    Ok(rows
        .map(|(row, members)| array.is_valid(row).then_some(members).into())
        .collect())
}

/// The members between each offset and the next.
fn grouped(
    members: &dyn Array,
    offsets: &[i32],
    registry: &dyn ConnectorRegistry,
) -> Result<Vec<Vec<Value>>, ConnectorError> {
    let [first, .., last] = *offsets else {
        return Ok(Vec::new());
    };
    let used = members.slice(first as usize, (last - first) as usize);
    let mut all = values(&used, registry)?.into_iter();
    let counts = offsets.windows(2).map(|pair| (pair[1] - pair[0]) as usize);
    Ok(counts.map(|count| all.by_ref().take(count).collect()).collect())
}
