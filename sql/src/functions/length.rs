//! The declared lengths of CHAR, VARCHAR, BINARY and VARBINARY: values are trimmed and padded to them, or checked.

use super::{Call, Evaluated, Native, text};
use crate::types::Length;
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray};
use arrow::datatypes::DataType;
use std::sync::Arc;

/// Texts or byte strings cut to a length, and with `fixed` padded to it: texts with blanks, bytes with zeros.
pub(super) fn fit(array: &ArrayRef, fixed: bool, length: usize) -> ArrayRef {
    let Some(values) = array.as_binary_opt::<i32>() else {
        return text::fit(array, fixed, length);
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

/// Passes on the values for a sink's column, and fails at one that does not have the column's length.
pub(crate) fn check(ty: &DataType, length: Length, column: &str) -> Native {
    let (least, most) = match length {
        Length::Fixed(length) => (length, length),
        Length::Max(length) | Length::Digits(length) => (0, length),
    };
    Native::new("CHECK_LENGTH", ty.clone(), checked)
        .params(
            [least, most]
                .map(|bound| i64::try_from(bound).unwrap_or(i64::MAX))
                .into(),
        )
        .text(column)
        .fallible(true)
}

fn checked(call: &Call<'_>) -> Evaluated {
    let (values, least, most) = (&call.args[0], call.params[0], call.params[1]);
    let length = |row| match values.as_binary_opt::<i32>() {
        Some(bytes) => bytes.value(row).len() as i64,
        None => values.as_string::<i32>().value(row).chars().count() as i64,
    };
    let mut lengths = (0..call.rows).filter(|row| values.is_valid(*row)).map(length);
    match lengths.find(|length| !(least..=most).contains(length)) {
        None => Ok(Arc::clone(values)),
        Some(length) => Err(format!(
            "a value of length {length} for the column {}, whose length is {most}; \
             SET 'table.exec.sink.type-length-enforcer' = 'TRIM_PAD' trims and pads such values",
            call.text
        )),
    }
}
