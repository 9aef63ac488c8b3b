//! Appends a JSON value to a column by the column's [`ValueEncoding`]. Pure.

use super::value::{put_bits, put_count, put_decimal, put_iso, put_tiny_boolean, unscaled};
use super::{Assumption, DecimalMode, ValueEncoding, units};
use crate::advice::base64_number;
use crate::builder::column::{ColumnBuilder, ColumnValues};
use crate::error::DecodeError;
use crate::json::object::{JsonValue, members, plain};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Returns `None` if the encoding does not apply to this value, so that the ordinary conversions do. Strings must be
/// unescaped.
pub(crate) fn put_json(column: &mut ColumnBuilder, value: JsonValue<'_>) -> Option<Result<(), DecodeError>> {
    match value {
        JsonValue::Text(text) => put_text(column, text),
        JsonValue::Number(text, whole) => {
            // The scanner leaves numbers of 19 digits unparsed, and nanoseconds have as many.
            put_number(column, whole.or_else(|| lexical_core::parse(text).ok())?)
        }
        JsonValue::Nested(object @ [b'{', ..]) if column.data_type().is_numeric() => {
            let (bytes, scale) = variable_scale_decimal(object)?;
            Some(put_decimal(column, &bytes, scale))
        }
        _ => None,
    }
}

fn put_number(column: &mut ColumnBuilder, count: i64) -> Option<Result<(), DecodeError>> {
    if !column.data_type().is_temporal() {
        return put_tiny_boolean(&mut column.values, count).map(Ok);
    }
    let mut assumption = None;
    let encoding = match (column.encoding.current, &column.values) {
        (known @ (ValueEncoding::Date | ValueEncoding::Time(_) | ValueEncoding::Timestamp(_)), _) => known,
        (ValueEncoding::Inferred(_), ColumnValues::Date(_)) if units::SQL_DAYS.contains(&count) => {
            ValueEncoding::Date
        }
        (ValueEncoding::Inferred(_), ColumnValues::Timestamp(_, declared, _)) => {
            let inferred = units::of_timestamp(count, *declared);
            assumption = (!inferred.is_certain).then_some(Assumption::TimestampUnit(inferred.unit));
            ValueEncoding::Timestamp(inferred.unit)
        }
        (ValueEncoding::Inferred(database), ColumnValues::Time32(..) | ColumnValues::Time64(..)) => {
            let inferred = units::of_time(count, database);
            assumption = (!inferred.is_certain).then_some(Assumption::TimeUnit(inferred.unit));
            ValueEncoding::Time(inferred.unit)
        }
        _ => return None,
    };
    let result = put_count(column, count, encoding);
    if result.is_ok() && assumption.is_some() {
        column.encoding.assumption = assumption;
    }
    Some(result)
}

fn put_text(column: &mut ColumnBuilder, text: &[u8]) -> Option<Result<(), DecodeError>> {
    let is_numeric = column.data_type().is_numeric();
    match (column.encoding.current, &mut column.values) {
        (ValueEncoding::Decimal { scale }, _) if is_numeric => Some(match STANDARD.decode(text) {
            Ok(bytes) => put_decimal(column, &bytes, scale),
            Err(_) => Err(column
                .invalid_value(text)
                .with_advice("its schema or 'decimal.handling.mode' requires base64")),
        }),
        (ValueEncoding::Bits, _) if is_numeric => Some(put_bits(column, &STANDARD.decode(text).ok()?)),
        (ValueEncoding::Inferred(_), &mut ColumnValues::Decimal(_, precision, scale)) => {
            let bytes = as_base64(column, text, precision)?;
            Some(bytes.and_then(|bytes| put_decimal(column, &bytes, scale.cast_signed())))
        }
        (ValueEncoding::MySql | ValueEncoding::Latin1, values @ ColumnValues::Bool(_)) => {
            put_tiny_boolean(values, lexical_core::parse(text).ok()?).map(Ok)
        }
        (ValueEncoding::Latin1, ColumnValues::Bytes(values)) => {
            let characters = std::str::from_utf8(text).ok()?.chars();
            let bytes: Option<Vec<u8>> = characters.map(|character| u8::try_from(character).ok()).collect();
            values.push(&bytes?);
            if !text.is_empty() && STANDARD.decode(text).is_ok() {
                column.encoding.assumption = Some(Assumption::Latin1);
            }
            Some(Ok(()))
        }
        (ValueEncoding::Text | ValueEncoding::Inferred(_), _) if !is_numeric => put_iso(column, text).map(Ok),
        _ => None,
    }
}

/// The bytes of a decimal in a message without a schema; `None` if it is written in digits. Few strings, such as `1234`, are
/// valid both ways. They are read as the column's other values were, and rejected before any.
fn as_base64(column: &mut ColumnBuilder, text: &[u8], precision: u8) -> Option<Result<Vec<u8>, DecodeError>> {
    let state = &mut column.encoding;
    let Some(bytes) = base64_number(text) else {
        state.last_decimal = Some(DecimalMode::Digits);
        return None;
    };
    if lexical_core::parse::<f64>(text).is_err() {
        state.last_decimal = Some(DecimalMode::Base64);
    }
    match state.last_decimal {
        Some(DecimalMode::Base64) => {
            state.assumption = Some(Assumption::DeclaredScale);
            Some(Ok(bytes))
        }
        Some(DecimalMode::Digits) => None,
        None => {
            let fits = unscaled(&bytes)?.to_i128()?.unsigned_abs() < 10u128.pow(precision.into());
            fits.then(|| {
                Err(column.invalid_value(text).with_advice(
                    "it is valid both as digits and as base64; if Debezium runs with its default, set \
                     'debezium-json.decimal.handling.mode' = 'precise'; if it writes digits, set \
                     'debezium-json.decimal.handling.mode' = 'string'",
                ))
            })
        }
    }
}

/// The value and the scale of `{"scale":2,"value":"B88="}`.
fn variable_scale_decimal(object: &[u8]) -> Option<(Vec<u8>, i32)> {
    let (mut bytes, mut scale) = (None, None);
    for (name, value) in members(object) {
        match (&*name, value) {
            (b"scale", JsonValue::Number(_, whole)) => scale = i32::try_from(whole?).ok(),
            (b"value", JsonValue::Text(text)) => bytes = STANDARD.decode(text).ok(),
            (b"value", JsonValue::Escaped(text)) => bytes = STANDARD.decode(plain(text)).ok(),
            _ => return None,
        }
    }
    bytes.zip(scale)
}
