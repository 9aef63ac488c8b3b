//! Appends a JSON value to a column by the column's [`Encoding`]. Pure.

use super::value::{put_bits, put_count, put_decimal, put_iso, put_tiny_boolean, unscaled};
use super::{Assumption, DecimalMode, Encoding, units};
use crate::advice::base64_number;
use crate::builder::column::{Column, Values};
use crate::json::object::{Value, members, plain};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// `None` if the encoding has nothing to say of this value, and the ordinary conversions apply. A text has no escapes.
pub(crate) fn put_json(column: &mut Column, value: Value<'_>) -> Option<Result<(), String>> {
    match value {
        Value::Text(text) => put_text(column, text),
        Value::Number(text, whole) => {
            // The scanner leaves numbers of 19 digits unparsed, and nanoseconds have as many.
            put_number(column, whole.or_else(|| lexical_core::parse(text).ok())?)
        }
        Value::Nested(object @ [b'{', ..]) if column.data_type().is_numeric() => {
            let (bytes, scale) = variable_scale_decimal(object)?;
            Some(put_decimal(column, &bytes, scale))
        }
        _ => None,
    }
}

fn put_number(column: &mut Column, count: i64) -> Option<Result<(), String>> {
    if !column.data_type().is_temporal() {
        return put_tiny_boolean(&mut column.values, count).map(Ok);
    }
    let mut assumption = None;
    let encoding = match (column.encoding.current, &column.values) {
        (known @ (Encoding::Date | Encoding::Time(_) | Encoding::Timestamp(_)), _) => known,
        (Encoding::Inferred(_), Values::Date(_)) if units::SQL_DAYS.contains(&count) => Encoding::Date,
        (Encoding::Inferred(_), Values::Timestamp(_, declared, _)) => {
            let inferred = units::of_timestamp(count, *declared);
            assumption = (!inferred.is_certain).then_some(Assumption::TimestampUnit(inferred.unit));
            Encoding::Timestamp(inferred.unit)
        }
        (Encoding::Inferred(database), Values::Time32(..) | Values::Time64(..)) => {
            let inferred = units::of_time(count, database);
            assumption = (!inferred.is_certain).then_some(Assumption::TimeUnit(inferred.unit));
            Encoding::Time(inferred.unit)
        }
        _ => return None,
    };
    let result = put_count(column, count, encoding);
    if result.is_ok() && assumption.is_some() {
        column.encoding.assumption = assumption;
    }
    Some(result)
}

fn put_text(column: &mut Column, text: &[u8]) -> Option<Result<(), String>> {
    let is_numeric = column.data_type().is_numeric();
    match (column.encoding.current, &mut column.values) {
        (Encoding::Decimal { scale }, _) if is_numeric => Some(match STANDARD.decode(text) {
            Ok(bytes) => put_decimal(column, &bytes, scale),
            Err(_) => {
                Err(column.refuse(text) + " in base64, which its schema or 'decimal.handling.mode' announces")
            }
        }),
        (Encoding::Bits, _) if is_numeric => Some(put_bits(column, &STANDARD.decode(text).ok()?)),
        (Encoding::Inferred(_), &mut Values::Decimal(_, precision, scale)) => {
            let bytes = as_base64(column, text, precision)?;
            Some(put_decimal(column, &bytes, scale.cast_signed()))
        }
        (Encoding::MySql | Encoding::Latin1, values @ Values::Bool(_)) => {
            put_tiny_boolean(values, lexical_core::parse(text).ok()?).map(Ok)
        }
        (Encoding::Latin1, Values::Bytes(values)) => {
            let characters = std::str::from_utf8(text).ok()?.chars();
            let bytes: Option<Vec<u8>> = characters.map(|character| u8::try_from(character).ok()).collect();
            values.push(&bytes?);
            if !text.is_empty() && STANDARD.decode(text).is_ok() {
                column.encoding.assumption = Some(Assumption::Latin1);
            }
            Some(Ok(()))
        }
        (Encoding::Text | Encoding::Inferred(_), _) if !is_numeric => put_iso(column, text).map(Ok),
        _ => None,
    }
}

/// The bytes of a decimal in a message without a schema; `None` if it is written in digits. Few texts, such as `1234`, are
/// valid both ways. They are read as the column's other values were.
fn as_base64(column: &mut Column, text: &[u8], precision: u8) -> Option<Vec<u8>> {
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
            Some(bytes)
        }
        Some(DecimalMode::Digits) => None,
        None => {
            let fits = unscaled(&bytes)?.to_i128()?.unsigned_abs() < 10u128.pow(precision.into());
            state.assumption = fits.then_some(Assumption::DigitsOrBase64);
            // Debezium writes digits without a plus sign, an exponent or leading zeros.
            let is_canonical = text.iter().all(u8::is_ascii_digit) && !text.starts_with(b"0");
            (fits && !is_canonical).then_some(bytes)
        }
    }
}

/// The value and the scale of `{"scale":2,"value":"B88="}`.
fn variable_scale_decimal(object: &[u8]) -> Option<(Vec<u8>, i32)> {
    let (mut bytes, mut scale) = (None, None);
    for (name, value) in members(object) {
        match (&*name, value) {
            (b"scale", Value::Number(_, whole)) => scale = i32::try_from(whole?).ok(),
            (b"value", Value::Text(text)) => bytes = STANDARD.decode(text).ok(),
            (b"value", Value::Escaped(text)) => bytes = STANDARD.decode(plain(text)).ok(),
            _ => return None,
        }
    }
    bytes.zip(scale)
}
