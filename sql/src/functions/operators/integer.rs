//! Division of integers as Java divides: the least integer by -1 wraps around, a division by zero fails. These are
//! functions because the optimizer moves its own `/` and `%`, which it considers cheap, in front of the conditions that
//! guard them.

use crate::functions::{FunctionError, Invocation, KernelResult};
use arrow::array::{ArrayRef, ArrowNativeTypeOp, ArrowPrimitiveType, AsArray, PrimitiveArray};
use arrow::compute::{cast, try_binary};
use arrow::datatypes::{DataType, Int8Type, Int16Type, Int32Type, Int64Type};
use arrow::error::ArrowError;
use std::sync::Arc;

/// `a / b` of two integers of one type.
pub(crate) fn divide(call: &Invocation<'_>) -> KernelResult {
    any(call, false)
}

/// `a % b` of two integers of one type, as the divisor's own type, in which it fits.
pub(crate) fn modulo(call: &Invocation<'_>) -> KernelResult {
    cast(&any(call, true)?, call.result).map_err(FunctionError::from)
}

fn any(call: &Invocation<'_>, modulo: bool) -> KernelResult {
    match call.args[0].data_type() {
        DataType::Int8 => typed::<Int8Type>(call.args, modulo),
        DataType::Int16 => typed::<Int16Type>(call.args, modulo),
        DataType::Int32 => typed::<Int32Type>(call.args, modulo),
        DataType::Int64 => typed::<Int64Type>(call.args, modulo),
        other => Err(FunctionError::Internal(format!(
            "expected an integer, found {other}"
        ))),
    }
}

fn typed<T: ArrowPrimitiveType>(args: &[ArrayRef], modulo: bool) -> KernelResult {
    let compute = |a: T::Native, b: T::Native| match (b.is_zero(), modulo) {
        (true, _) => Err(ArrowError::DivideByZero),
        (false, true) => Ok(a.mod_wrapping(b)),
        (false, false) => Ok(a.div_wrapping(b)),
    };
    let values: PrimitiveArray<T> =
        try_binary(args[0].as_primitive::<T>(), args[1].as_primitive::<T>(), compute)
            .map_err(|_| FunctionError::DivisionByZero)?;
    Ok(Arc::new(values))
}
