//! Counts, sums, and the aggregates that pick one value.

use super::AggregateSite;
use crate::error::{PlanError, Result};
use crate::registry::{Category, aggregate};
use crate::types;
use crate::typing::Typed;
use crate::{BoundFunction, FunctionError, Invocation, KernelResult};
use arrow::array::{Array, AsArray, BinaryArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type};
use holdfast_dataflow::operator::AggregateFunction;
use std::sync::Arc;

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "Aggregate functions",
    functions: &[
        aggregate("COUNT", "COUNT(*) or COUNT(value, ...)", count)
            .doc("Counts the rows, or the rows in which no argument is NULL.")
            .example("COUNT(DISTINCT s)", "2"),
        aggregate("APPROX_COUNT_DISTINCT", "APPROX_COUNT_DISTINCT(value)", count_distinct)
            .doc("Counts the distinct values; the result is exact.")
            .example("APPROX_COUNT_DISTINCT(s)", "2"),
        aggregate("SUM", "SUM(value)", |site| site.unary(AggregateFunction::Sum))
            .doc("Returns the sum; an integer sum wraps around on overflow.")
            .example("SUM(n) FILTER (WHERE n > 1)", "11"),
        aggregate("AVG", "AVG(value)", |site| site.unary(AggregateFunction::Avg))
            .doc("Returns the mean; for integers it is truncated to an integer.")
            .example("AVG(n)", "4"),
        aggregate("MIN", "MIN(value)", |site| site.unary(AggregateFunction::Min))
            .doc("Returns the least value.")
            .example("MIN(n)", "1"),
        aggregate("MAX", "MAX(value)", |site| site.unary(AggregateFunction::Max))
            .doc("Returns the greatest value.")
            .example("MAX(n)", "7"),
        aggregate("FIRST_VALUE", "FIRST_VALUE(value)", |site| site.unary(AggregateFunction::First))
            .doc("Returns the first value to arrive that is not NULL.")
            .example("FIRST_VALUE(n)", "1"),
        aggregate("LAST_VALUE", "LAST_VALUE(value)", |site| site.unary(AggregateFunction::Last))
            .doc("Returns the last value to arrive that is not NULL.")
            .example("LAST_VALUE(n)", "7"),
        aggregate("SINGLE_VALUE", "SINGLE_VALUE(value)", single_value)
            .fallible()
            .doc("Returns the value of a group's only row, and fails if there are several rows.")
            .example("SINGLE_VALUE(n) FILTER (WHERE n = 7)", "7"),
    ],
};

fn single_value(site: &mut AggregateSite<'_>) -> Result<Typed> {
    let value = site.unary(AggregateFunction::Last)?;
    let rows = site.input.aggregate(AggregateFunction::Count, None)?;
    let function = site.call.function(value.ty.clone(), |call| {
        match call.args[1]
            .as_primitive::<Int64Type>()
            .iter()
            .flatten()
            .find(|rows| *rows > 1)
        {
            Some(rows) => Err(FunctionError::ConstraintViolation(format!(
                "SINGLE_VALUE got {rows} rows; use FIRST_VALUE or LAST_VALUE to pick one"
            ))),
            None => Ok(Arc::clone(&call.args[0])),
        }
    });
    Ok(Typed::call(function, vec![value, rows], site.call.pos))
}

fn count(site: &mut AggregateSite<'_>) -> Result<Typed> {
    match site.argument_count {
        _ if site.is_wildcard && !site.input.distinct => site.input.aggregate(AggregateFunction::Count, None),
        2.. => count_tuples(site),
        _ => site.unary(AggregateFunction::Count),
    }
}

fn count_distinct(site: &mut AggregateSite<'_>) -> Result<Typed> {
    site.input.distinct = true;
    site.unary(AggregateFunction::Count)
}

/// `COUNT([DISTINCT] a, b)` counts one packed value, which is NULL if any of its parts is.
fn count_tuples(site: &mut AggregateSite<'_>) -> Result<Typed> {
    let values = site.values()?;
    if let Some(nested) = values.iter().find(|value| value.ty.is_nested()) {
        let feature = format!(
            "COUNT of {} together with other arguments",
            types::name(&nested.ty)
        );
        return Err(PlanError::unsupported(
            nested.pos,
            &feature,
            "name its fields, or CAST it to STRING",
        ));
    }
    let tuple = Typed::call(
        BoundFunction::new("TUPLE", DataType::Binary, pack),
        values,
        site.call.pos,
    );
    site.apply_null_treatment(&tuple);
    site.input.aggregate(AggregateFunction::Count, Some(tuple))
}

/// Each value's length, then its text. These bytes are stored in checkpoints.
fn pack(call: &Invocation<'_>) -> KernelResult {
    let columns = call.args.iter().map(|column| match column.data_type() {
        DataType::Binary => Ok(Arc::clone(column)),
        _ => cast(&cast(column, &DataType::Utf8)?, &DataType::Binary),
    });
    let columns: Vec<_> = columns.collect::<std::result::Result<_, _>>()?;
    let packed = (0..call.rows).map(|row| {
        let mut bytes = Vec::new();
        for column in &columns {
            let value = column
                .is_valid(row)
                .then(|| column.as_binary::<i32>().value(row))?;
            bytes.extend((value.len() as u32).to_le_bytes());
            bytes.extend(value);
        }
        Some(bytes)
    });
    Ok(Arc::new(packed.collect::<BinaryArray>()))
}
