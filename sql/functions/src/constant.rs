//! Repeats a constant for each row. DataFusion's loop takes longer than most kernels, since the profile `release` does not
//! optimise its crate.

use arrow::array::{
    ArrayRef, Decimal128Array, Float64Array, Int32Array, Int64Array, StringArray, UInt32Array,
};
use arrow::compute::take;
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
        ScalarValue::Utf8(Some(text)) => Arc::new(StringArray::new_repeated(text, rows)),
        other => take(&other.to_array()?, &UInt32Array::from(vec![0; rows]), None)?,
    })
}
