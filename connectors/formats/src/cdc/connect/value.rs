//! Appends a value whose encoding is known to a column. JSON and Avro share these conversions. Pure.

use super::units::{self, SQL_DAYS};
use super::{Assumption, ValueEncoding};
use crate::builder::column::{ColumnBuilder, ColumnValues, sql_name};
use crate::builder::digits;
use crate::error::DecodeError;
use arrow::datatypes::{TimeUnit, i256};
use holdfast_dataflow::text::Leniency;
use holdfast_dataflow::text::decimal::write_scaled;
use holdfast_dataflow::text::lenient::split_offset;
use holdfast_dataflow::text::time::{self, SECONDS_PER_DAY, Separator};

/// What Debezium writes for PostgreSQL's `infinity` and `-infinity`, whatever the unit.
const INFINITIES: [i64; 2] = [9_223_372_036_825_200_000, -9_223_372_036_832_400_000];
/// Digits that a scale may move the decimal point by. PostgreSQL's `numeric` allows as many.
const SCALE_MAX: u32 = 16_383;

/// Appends a [`ValueEncoding::Date`], [`ValueEncoding::Time`] or [`ValueEncoding::Timestamp`] to a column of a date or time type.
pub(crate) fn put_count(
    column: &mut ColumnBuilder,
    count: i64,
    encoding: ValueEncoding,
) -> Result<(), DecodeError> {
    let ((seconds, nanos), unit_name) = match encoding {
        ValueEncoding::Time(unit) | ValueEncoding::Timestamp(unit) => {
            (time::from_unit(count, unit), units::name(unit))
        }
        _ => ((count.saturating_mul(SECONDS_PER_DAY), 0), "days"),
    };
    let days = seconds.div_euclid(SECONDS_PER_DAY);
    let is_time = matches!(encoding, ValueEncoding::Time(_));
    let is_in_range = match is_time {
        true => days == 0,
        false => SQL_DAYS.contains(&days) && !INFINITIES.contains(&count),
    };
    let is_midnight = seconds % SECONDS_PER_DAY == 0 && nanos == 0;
    let appended = match &mut column.values {
        _ if !is_in_range => None,
        ColumnValues::Time32(..) | ColumnValues::Time64(..) if is_time => {
            put_time(&mut column.values, seconds, nanos)
        }
        ColumnValues::Timestamp(values, unit, _) if !is_time => {
            time::to_unit(seconds, nanos, *unit).map(|value| values.push(value))
        }
        ColumnValues::Date(values) if !is_time && is_midnight => {
            i32::try_from(days).ok().map(|days| values.push(days))
        }
        _ => None,
    };
    appended.ok_or_else(|| {
        let (name, declared) = (&column.name, sql_name(column.data_type()));
        let fitting = match encoding {
            _ if !is_in_range => {
                return DecodeError::InvalidValue(format!(
                    "column '{name}': {count} {unit_name} are out of range for {declared} (this may be the \
                     database's infinity); declare the column BIGINT"
                ));
            }
            ValueEncoding::Time(_) => "TIME".to_owned(),
            ValueEncoding::Timestamp(unit) => format!("TIMESTAMP({})", digits::precision(unit)),
            _ => "DATE".to_owned(),
        };
        DecodeError::InvalidValue(format!(
            "column '{name}': {count} {unit_name} do not fit {declared}; declare the column {fitting}"
        ))
    })
}

fn put_time(values: &mut ColumnValues, seconds: i64, nanos: u32) -> Option<()> {
    let in_unit = |unit: &TimeUnit| time::to_unit(seconds, nanos, *unit);
    match values {
        ColumnValues::Time32(values, unit) => values.push(in_unit(unit)?.try_into().ok()?),
        ColumnValues::Time64(values, unit) => values.push(in_unit(unit)?),
        _ => return None,
    }
    Some(())
}

/// Appends a date, time or timestamp in ISO 8601 with an offset from UTC. Returns `None` for any other text or column type.
pub(crate) fn put_iso(column: &mut ColumnBuilder, text: &[u8]) -> Option<()> {
    let (local, offset) = split_offset(text)?;
    match &mut column.values {
        ColumnValues::Timestamp(values, unit, has_zone) => {
            let (seconds, nanos) = time::parse_timestamp(local, Separator::T, false)?;
            values.push(time::to_unit(seconds - offset, nanos, *unit)?);
            if !*has_zone {
                column.encoding.assumption = Some(Assumption::Utc);
            }
        }
        ColumnValues::Date(values) => values.push(time::parse_date(local)?.try_into().ok()?),
        values => {
            let (seconds, nanos) = time::parse_short_time(local)?;
            put_time(
                values,
                (i64::from(seconds) - offset).rem_euclid(SECONDS_PER_DAY),
                nanos,
            )?;
        }
    }
    Some(())
}

/// The number that big-endian two's complement stands for, if it has at most 32 bytes.
pub(crate) fn unscaled(bytes: &[u8]) -> Option<i256> {
    let mut extended = [if *bytes.first()? < 0x80 { 0 } else { 0xff }; 32];
    let start = extended.len().checked_sub(bytes.len())?;
    extended[start..].copy_from_slice(bytes);
    Some(i256::from_be_bytes(extended))
}

/// Appends a decimal to a numeric column as its digits would be: rounded to a `DECIMAL`'s scale, and rejected by an integer
/// if it has a fraction.
pub(crate) fn put_decimal(column: &mut ColumnBuilder, bytes: &[u8], scale: i32) -> Result<(), DecodeError> {
    let Some(number) = unscaled(bytes).filter(|_| scale.unsigned_abs() <= SCALE_MAX) else {
        let (name, length) = (&column.name, bytes.len());
        return Err(DecodeError::InvalidValue(format!(
            "column '{name}': a decimal of {length} bytes with scale {scale} is outside the supported range"
        )));
    };
    if let ColumnValues::Decimal(values, precision, own_scale) = &mut column.values
        && own_scale.cast_signed() == scale
        && let Some(number) = number.to_i128()
        && number.unsigned_abs() < 10u128.pow((*precision).into())
    {
        values.push(number);
        return Ok(());
    }
    let digits = plain_digits(number, scale);
    column.text(digits.as_bytes(), Leniency::Sql).map_err(|reason| {
        match crate::advice::of_value(
            crate::advice::ValueSyntax::Json,
            &column.name,
            column.data_type(),
            digits.as_bytes(),
        ) {
            Some(advice) => reason.with_advice(advice),
            None => reason,
        }
    })
}

/// Without an exponent, and without zeros at the end of the fraction.
fn plain_digits(unscaled: i256, scale: i32) -> String {
    let text = unscaled.to_string();
    let shift = scale.unsigned_abs() as usize;
    if scale <= 0 {
        return text + &"0".repeat(shift);
    }
    let mut digits = Vec::new();
    write_scaled(&mut digits, text.as_bytes(), shift);
    let digits = String::from_utf8_lossy(&digits);
    digits.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Appends [`ValueEncoding::Bits`] to a numeric column.
pub(crate) fn put_bits(column: &mut ColumnBuilder, bytes: &[u8]) -> Result<(), DecodeError> {
    let big_endian: Vec<u8> = [0].into_iter().chain(bytes.iter().rev().copied()).collect();
    put_decimal(column, &big_endian, 0)
}

/// Appends MySQL's `BOOLEAN`, which is a `TINYINT`; `None` if the column is not `BOOLEAN` or the number neither 0 nor 1.
pub(crate) fn put_tiny_boolean(values: &mut ColumnValues, number: i64) -> Option<()> {
    match (values, number) {
        (ColumnValues::Bool(values), 0 | 1) => values.push(number == 1),
        _ => return None,
    }
    Some(())
}
