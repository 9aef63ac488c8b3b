//! Comparisons of FLOAT and DOUBLE as Java makes them: the two zeros are equal, and NaN is neither equal to anything nor less
//! nor greater. Arrow's kernels order all values instead, so that `-0.0 < 0` there.

use crate::{BoundFunction, FunctionError, Kernel, KernelResult};
use arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray, BooleanArray};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::compute::or_kleene;
use arrow::datatypes::{DataType, Float32Type, Float64Type};
use datafusion_expr::Operator;
use std::sync::Arc;

/// A comparison of two floats of one type; `None` for any other operator.
pub(crate) fn floats(op: Operator) -> Option<BoundFunction> {
    let (name, kernel): (_, Kernel) = match op {
        Operator::Eq => ("=", |c| each(&c.args[0], &c.args[1], |a, b| a == b)),
        Operator::NotEq => ("<>", |c| each(&c.args[0], &c.args[1], |a, b| a != b)),
        Operator::Lt => ("<", |c| each(&c.args[0], &c.args[1], |a, b| a < b)),
        Operator::LtEq => ("<=", |c| each(&c.args[0], &c.args[1], |a, b| a <= b)),
        Operator::Gt => (">", |c| each(&c.args[0], &c.args[1], |a, b| a > b)),
        Operator::GtEq => (">=", |c| each(&c.args[0], &c.args[1], |a, b| a >= b)),
        _ => return None,
    };
    Some(BoundFunction::new(name, DataType::Boolean, kernel))
}

/// `value IN (a, b, c)` of floats of one type.
pub fn float_in() -> BoundFunction {
    BoundFunction::new("IN", DataType::Boolean, |call| {
        let Some((value, items)) = call.args.split_first() else {
            return Err(FunctionError::Internal("IN requires a value".into()));
        };
        let mut any = BooleanArray::from(vec![false; call.rows]);
        for item in items {
            let equal = each(value, item, |a, b| a == b)?;
            any = or_kleene(&any, equal.as_boolean())?;
        }
        Ok(Arc::new(any))
    })
}

/// Widening a FLOAT changes neither its value nor its order.
fn each(a: &ArrayRef, b: &ArrayRef, predicate: impl Fn(f64, f64) -> bool) -> KernelResult {
    match a.data_type() {
        DataType::Float32 => typed::<Float32Type>(a, b, predicate),
        DataType::Float64 => typed::<Float64Type>(a, b, predicate),
        other => Err(FunctionError::Internal(format!(
            "expected FLOAT or DOUBLE, found {other}"
        ))),
    }
}

fn typed<T: ArrowPrimitiveType>(
    a: &ArrayRef,
    b: &ArrayRef,
    predicate: impl Fn(f64, f64) -> bool,
) -> KernelResult
where
    T::Native: Into<f64>,
{
    let (left, right) = (a.as_primitive::<T>().values(), b.as_primitive::<T>().values());
    let values = BooleanBuffer::collect_bool(a.len(), |i| predicate(left[i].into(), right[i].into()));
    Ok(Arc::new(BooleanArray::new(
        values,
        NullBuffer::union(a.nulls(), b.nulls()),
    )))
}
