//! The declared lengths of CHAR, VARCHAR, BINARY and VARBINARY: values are trimmed and padded to them, or checked.

use super::scalar::string::kernels::split_after;
use super::{BoundFunction, FunctionError, Invocation, KernelResult};
use crate::types::Length;
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, StringBuilder};
use arrow::datatypes::DataType;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Truncates strings or bytes to a length, and with `fixed` pads them to it: strings with spaces, bytes with zeros.
pub(super) fn fit(array: &ArrayRef, fixed: bool, length: usize) -> ArrayRef {
    let Some(values) = array.as_binary_opt::<i32>() else {
        return fit_strings(array, fixed, length);
    };
    let fitted = |value: &[u8]| {
        let mut bytes = value[..value.len().min(length)].to_vec();
        if fixed {
            bytes.resize(length, 0);
        }
        bytes
    };
    Arc::new(
        values
            .iter()
            .map(|value| value.map(fitted))
            .collect::<BinaryArray>(),
    )
}

/// The lengths that a sink's column allows.
#[derive(Debug, PartialEq, Eq, Hash)]
struct AllowedLengths {
    column: String,
    lengths: RangeInclusive<u64>,
}

/// Forwards the values of a sink's column, and fails on one whose length the column does not allow.
pub fn check(ty: &DataType, length: Length, column: &str) -> BoundFunction {
    let lengths = match length {
        Length::Fixed(length) => length..=length,
        Length::Max(length) | Length::Digits(length) => 0..=length,
        Length::Members(_) => 0..=u64::MAX,
    };
    let allowed = AllowedLengths {
        column: column.to_owned(),
        lengths,
    };
    BoundFunction::with_parameters("CHECK_LENGTH", ty.clone(), allowed, check_lengths)
        .text(column)
        .fallible(true)
}

fn check_lengths(call: &Invocation<'_>, allowed: &AllowedLengths) -> KernelResult {
    let values = &call.args[0];
    let most = allowed.lengths.end();
    let length = |row| match values.as_binary_opt::<i32>() {
        Some(bytes) => bytes.value(row).len() as u64,
        None => values.as_string::<i32>().value(row).chars().count() as u64,
    };
    let mut lengths = (0..call.rows).filter(|row| values.is_valid(*row)).map(length);
    match lengths.find(|length| !allowed.lengths.contains(length)) {
        None => Ok(Arc::clone(values)),
        Some(length) => Err(FunctionError::ConstraintViolation(format!(
            "a value of length {length} for the column {}, whose length is {most}; \
             SET 'table.exec.sink.type-length-enforcer' = 'TRIM_PAD' trims and pads such values",
            allowed.column
        ))),
    }
}

fn fit_strings(array: &ArrayRef, fixed: bool, length: usize) -> ArrayRef {
    let texts = array.as_string::<i32>();
    let mut fitted = StringBuilder::with_capacity(texts.len(), 0);
    let mut padded = String::new();
    for text in texts {
        match text.map(|text| split_after(text, length).0) {
            Some(text) if fixed => {
                text.clone_into(&mut padded);
                padded.extend(std::iter::repeat_n(' ', length - text.chars().count()));
                fitted.append_value(&padded);
            }
            text => fitted.append_option(text),
        }
    }
    Arc::new(fitted.finish())
}
