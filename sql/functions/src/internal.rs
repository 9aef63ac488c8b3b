//! Functions that only the planner calls, in the plans into which it rewrites statements.

use super::nested::Lists;
use super::{BoundFunction, FunctionError, Invocation, KernelResult, any_arguments, int_at};
use arrow::array::{Array, AsArray, BooleanArray, new_empty_array};
use arrow::compute::interleave;
use arrow::datatypes::{DataType, Int64Type, TimestampMillisecondType};
use datafusion_expr::{ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature};
use holdfast_dataflow::nested;
use std::sync::Arc;

/// Forwards the values of a sink's NOT NULL column, and fails on a NULL.
pub fn not_null(ty: DataType, column: &str) -> BoundFunction {
    BoundFunction::with_parameters("NOT_NULL", ty, column.to_owned(), |call, column| {
        if call.args[0].null_count() > 0 {
            return Err(FunctionError::ConstraintViolation(format!(
                "NULL for the column {column}, which is NOT NULL"
            )));
        }
        Ok(Arc::clone(&call.args[0]))
    })
    .text(column)
    .fallible(true)
}

/// Whether the start of a window is a multiple of the slide.
pub fn starts_a_slide(slide_ms: i64) -> BoundFunction {
    BoundFunction::with_parameters("STARTS_A_SLIDE", DataType::Boolean, slide_ms, |call, slide_ms| {
        let starts = call.args[0].as_primitive::<TimestampMillisecondType>();
        Ok(Arc::new(BooleanArray::from_unary(starts, |start_ms| {
            start_ms % slide_ms == 0
        })))
    })
}

/// From a row's counts on both sides of INTERSECT ALL, an array with one element for each copy in the result.
pub fn intersect_all_copies() -> BoundFunction {
    BoundFunction::new("COPIES_IN_BOTH", nested::array(DataType::Boolean), |call| {
        copies(call, i64::min)
    })
}

/// As [`intersect_all_copies`], for EXCEPT ALL.
pub fn except_all_copies() -> BoundFunction {
    BoundFunction::new("COPIES_LEFT", nested::array(DataType::Boolean), |call| {
        copies(call, |a, b| a - b)
    })
}

fn copies(call: &Invocation<'_>, of: fn(i64, i64) -> i64) -> KernelResult {
    let [left, right] = [0, 1].map(|side| call.args[side].as_primitive::<Int64Type>().values());
    let lengths = left
        .iter()
        .zip(right)
        .map(|(left, right)| Some(usize::try_from(of(*left, *right)).unwrap_or(0)));
    let lengths: Vec<Option<usize>> = lengths.collect();
    let elements = BooleanArray::from(vec![true; lengths.iter().flatten().sum()]);
    Lists::new(&lengths, Arc::new(elements)).arrays(call.result)
}

/// From the value and the row count of a scalar subquery, its value. It fails on several rows.
pub fn single_value(ty: DataType) -> BoundFunction {
    BoundFunction::new("SINGLE_VALUE", ty, check_single_row).fallible(true)
}

fn check_single_row(call: &Invocation<'_>) -> KernelResult {
    match call.args[1]
        .as_primitive::<Int64Type>()
        .iter()
        .flatten()
        .find(|rows| *rows > 1)
    {
        Some(rows) => Err(FunctionError::ConstraintViolation(format!(
            "a scalar subquery returned {rows} rows; aggregate them, or use IN"
        ))),
        None => Ok(Arc::clone(&call.args[0])),
    }
}

/// The array that has each element of a MULTISET as often as it occurs.
pub fn multiset_elements(element: DataType) -> BoundFunction {
    BoundFunction::new("ELEMENTS", nested::array(element), elements)
}

fn elements(call: &Invocation<'_>) -> KernelResult {
    let multisets = Lists::of(&call.args[0])?;
    let (values, counts) = multisets.entries();
    let copies = |index| std::iter::repeat_n((0, index), int_at(counts, index).unwrap_or(0).max(0) as usize);
    let choose = |row, picks: &mut Vec<_>| {
        multisets
            .range(row)
            .map(|range| picks.extend(range.flat_map(copies)))
    };
    Lists::gather(&[values], call.rows, choose)?.arrays(call.result)
}

/// A column of `VALUES`, from the number of the row and the values of all rows.
pub fn values_column(result: DataType, args: Vec<Expr>) -> Expr {
    let signature = any_arguments();
    ScalarUDF::new_from_impl(Pick { result, signature }).call(args)
}

/// `VALUES(number, value 0, value 1, …)`. It is not a `BoundFunction`, which would expand each constant to a column.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Pick {
    result: DataType,
    signature: Signature,
}

impl ScalarUDFImpl for Pick {
    fn name(&self) -> &str {
        "VALUES"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _args: &[DataType]) -> datafusion_common::Result<DataType> {
        Ok(self.result.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> datafusion_common::Result<ColumnarValue> {
        let numbers = call.args[0].to_array(call.number_rows)?;
        if numbers.is_empty() {
            return Ok(ColumnarValue::Array(new_empty_array(&self.result)));
        }
        let mut arrays = Vec::new();
        let mut indexes = Vec::new();
        for (row, number) in numbers.as_primitive::<Int64Type>().values().iter().enumerate() {
            let (array, index) = match &call.args[1 + *number as usize] {
                ColumnarValue::Scalar(value) => (value.to_array()?, 0),
                ColumnarValue::Array(values) => (Arc::clone(values), row),
            };
            arrays.push(array);
            indexes.push((row, index));
        }
        let arrays: Vec<&dyn Array> = arrays.iter().map(AsRef::as_ref).collect();
        Ok(ColumnarValue::Array(interleave(&arrays, &indexes)?))
    }
}

/// Forwards a condition, into which the optimizer then cannot look.
pub fn opaque(name: &'static str) -> BoundFunction {
    BoundFunction::new(name, DataType::Boolean, |call| Ok(Arc::clone(&call.args[0])))
}
