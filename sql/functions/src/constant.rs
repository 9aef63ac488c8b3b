//! Repeats a kernel's constant argument for each row. DataFusion's loop takes longer than most kernels, since its crate is
//! compiled with little optimisation.

use arrow::array::{ArrayRef, Decimal128Array, Float64Array, Int32Array, Int64Array};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::ColumnarValue;
use std::sync::Arc;

pub(super) fn into_array(argument: ColumnarValue, rows: usize) -> Result<ArrayRef> {
    let ColumnarValue::Scalar(scalar) = &argument else {
        return argument.into_array(rows);
    };
    Ok(match scalar {
        ScalarValue::Int32(Some(value)) => Arc::new(Int32Array::from(vec![*value; rows])),
        ScalarValue::Int64(Some(value)) => Arc::new(Int64Array::from(vec![*value; rows])),
        ScalarValue::Float64(Some(value)) => Arc::new(Float64Array::from(vec![*value; rows])),
        ScalarValue::Decimal128(Some(value), ..) => {
            Arc::new(Decimal128Array::from(vec![*value; rows]).with_data_type(scalar.data_type()))
        }
        other => other.to_array_of_size(rows)?,
    })
}
