//! AND and OR of many conditions at once. A tree of thousands would be too deep for the optimizer.

use crate::{BoundFunction, FunctionError, Invocation, KernelResult};
use arrow::array::AsArray;
use arrow::compute::kernels::boolean::{and_kleene, or_kleene};
use arrow::datatypes::DataType;
use std::sync::Arc;

/// `a AND b AND c …`
pub(crate) const AND: &str = "AND";
/// `a OR b OR c …`
pub(crate) const OR: &str = "OR";

/// The function over all conditions of a chain.
pub fn all_or_any(is_and: bool) -> BoundFunction {
    match is_and {
        true => BoundFunction::new(AND, DataType::Boolean, all),
        false => BoundFunction::new(OR, DataType::Boolean, any),
    }
}

/// Whether a function is one of these, and AND.
pub fn is_and(function: &BoundFunction) -> Option<bool> {
    match function.name {
        AND => Some(true),
        OR => Some(false),
        _ => None,
    }
}

fn all(call: &Invocation<'_>) -> KernelResult {
    fold(call, true)
}

fn any(call: &Invocation<'_>) -> KernelResult {
    fold(call, false)
}

fn fold(call: &Invocation<'_>, is_and: bool) -> KernelResult {
    let Some((first, rest)) = call.args.split_first() else {
        return Err(FunctionError::Internal(
            "AND and OR require at least one condition".into(),
        ));
    };
    let kernel = if is_and { and_kleene } else { or_kleene };
    let mut result = first.as_boolean().clone();
    for next in rest {
        result = kernel(&result, next.as_boolean())?;
    }
    Ok(Arc::new(result))
}
