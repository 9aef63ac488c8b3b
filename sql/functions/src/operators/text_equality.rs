//! `text = 'a'` and `text IN ('a', 'b')` with few constants. A row's length and its first bytes are cheaper to
//! compare than DataFusion's hash of each row.

use crate::{BoundFunction, Invocation, KernelResult, strings};
use arrow::array::{Array, BooleanArray};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::DataType;
use datafusion_common::{DFSchema, ScalarValue};
use datafusion_expr::{Expr, ExprSchemable, Operator};
use std::sync::Arc;

/// With more constants, one hash costs less than a comparison with each.
const CONSTANTS_MAX: usize = 8;

/// The kernel that replaces such a comparison of a column. It is for evaluation only: plans and uids keep the comparison.
pub fn replacement(expr: &Expr, schema: &DFSchema) -> Option<Expr> {
    let (value, constants) = match expr {
        Expr::BinaryExpr(binary) if binary.op == Operator::Eq => {
            (&*binary.left, std::slice::from_ref(&*binary.right))
        }
        Expr::InList(list) if !list.negated => (&*list.expr, &list.list[..]),
        _ => return None,
    };
    let is_text_column = matches!(value, Expr::Column(_)) && value.get_type(schema).ok()? == DataType::Utf8;
    if !is_text_column || !(1..=CONSTANTS_MAX).contains(&constants.len()) {
        return None;
    }
    let text = |constant: &Expr| match constant {
        Expr::Literal(ScalarValue::Utf8(text), _) => text.clone(),
        _ => None,
    };
    let constants: Vec<String> = constants.iter().map(text).collect::<Option<_>>()?;
    let function = BoundFunction::with_parameters("IN", DataType::Boolean, constants, |call, all| {
        is_one_of(call, all)
    });
    Some(function.call(vec![value.clone()]))
}

/// The bytes of a string that its [`head`] holds.
const HEAD_BYTES: usize = 7;

/// The first bytes of the string with which `bytes` begin, and its length up to 255.
#[inline]
fn head(bytes: &[u8], length: usize) -> u64 {
    let word = match bytes.first_chunk() {
        Some(chunk) => u64::from_le_bytes(*chunk),
        None => bytes
            .iter()
            .rev()
            .fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    let mask = (1 << (8 * length.min(HEAD_BYTES))) - 1;
    (word & mask) << 8 | length.min(255) as u64
}

/// Whether a row matches is hard to predict, so heads are compared without a branch, and only the rows that pass in full.
fn is_one_of(call: &Invocation<'_>, constants: &[String]) -> KernelResult {
    let texts = strings(&call.args[0]);
    let (offsets, bytes) = (texts.value_offsets(), texts.value_data());
    let heads = offsets
        .windows(2)
        .map(|ends| head(&bytes[ends[0] as usize..], (ends[1] - ends[0]) as usize));
    let heads: Vec<u64> = heads.collect();
    let mut any = BooleanBuffer::new_unset(heads.len());
    for constant in constants {
        let wanted = head(constant.as_bytes(), constant.len());
        let mut equal = BooleanBuffer::collect_bool(heads.len(), |row| heads[row] == wanted);
        let is_equal = |row| texts.value(row) == constant;
        if constant.len() > HEAD_BYTES && !equal.set_indices().all(is_equal) {
            equal = BooleanBuffer::collect_bool(heads.len(), |row| heads[row] == wanted && is_equal(row));
        }
        any = &any | &equal;
    }
    Ok(Arc::new(BooleanArray::new(any, texts.nulls().cloned())))
}
