//! Appends a value whose encoding is known to a column. JSON and Avro share these conversions. Pure.

use super::units::{self, SQL_DAYS};
use super::{Assumption, Encoding};
use crate::builder::column::{Column, Values, sql_name};
use crate::builder::lenient::split_offset;
use arrow::datatypes::{TimeUnit, i256};
use holdfast_dataflow::text::time::{self, SECONDS_PER_DAY, Separator};

/// What Debezium writes for PostgreSQL's `infinity` and `-infinity`, whatever the unit.
const INFINITIES: [i64; 2] = [9_223_372_036_825_200_000, -9_223_372_036_832_400_000];
/// Digits that a scale may move the decimal point by. PostgreSQL's `numeric` allows as many.
const SCALE_MAX: u32 = 16_383;

/// Appends a [`Encoding::Date`], [`Encoding::Time`] or [`Encoding::Timestamp`] to a column of a date or time type.
pub(crate) fn put_count(column: &mut Column, count: i64, encoding: Encoding) -> Result<(), String> {
    let ((seconds, nanos), unit_name) = match encoding {
        Encoding::Time(unit) | Encoding::Timestamp(unit) => (time::from_unit(count, unit), units::name(unit)),
        _ => ((count.saturating_mul(SECONDS_PER_DAY), 0), "days"),
    };
    let days = seconds.div_euclid(SECONDS_PER_DAY);
    let is_time = matches!(encoding, Encoding::Time(_));
    let is_in_range = match is_time {
        true => days == 0,
        false => SQL_DAYS.contains(&days) && !INFINITIES.contains(&count),
    };
    let is_midnight = seconds % SECONDS_PER_DAY == 0 && nanos == 0;
    let appended = match &mut column.values {
        _ if !is_in_range => None,
        Values::Time32(..) | Values::Time64(..) if is_time => put_time(&mut column.values, seconds, nanos),
        Values::Timestamp(values, unit, _) if !is_time => {
            time::to_unit(seconds, nanos, *unit).map(|value| values.push(value))
        }
        Values::Date(values) if !is_time && is_midnight => {
            i32::try_from(days).ok().map(|days| values.push(days))
        }
        _ => None,
    };
    appended.ok_or_else(|| {
        let (name, declared) = (&column.name, sql_name(column.data_type()));
        let fitting = match encoding {
            _ if !is_in_range => {
                return format!(
                    "column '{name}': {count} {unit_name} are beyond the range of {declared}, as the database's infinity is; \
                     declare the column BIGINT"
                );
            }
            Encoding::Time(_) => "TIME".to_owned(),
            Encoding::Timestamp(unit) => format!("TIMESTAMP({})", units::digits(unit)),
            _ => "DATE".to_owned(),
        };
        format!("column '{name}': {count} {unit_name} do not fit {declared}; declare the column {fitting}")
    })
}

fn put_time(values: &mut Values, seconds: i64, nanos: u32) -> Option<()> {
    let in_unit = |unit: &TimeUnit| time::to_unit(seconds, nanos, *unit);
    match values {
        Values::Time32(values, unit) => values.push(in_unit(unit)?.try_into().ok()?),
        Values::Time64(values, unit) => values.push(in_unit(unit)?),
        _ => return None,
    }
    Some(())
}

/// Appends a date, time or timestamp in ISO 8601 with an offset from UTC; `None` if the text or the column is none.
pub(crate) fn put_iso(column: &mut Column, text: &[u8]) -> Option<()> {
    let (local, offset) = split_offset(text)?;
    match &mut column.values {
        Values::Timestamp(values, unit, has_zone) => {
            let (seconds, nanos) = time::parse_timestamp(local, Separator::T, false)?;
            values.push(time::to_unit(seconds - offset, nanos, *unit)?);
            if !*has_zone {
                column.encoding.assumption = Some(Assumption::Utc);
            }
        }
        Values::Date(values) => values.push(time::parse_date(local)?.try_into().ok()?),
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

/// Appends a decimal to a numeric column as its digits would be: rounded to a `DECIMAL`'s scale, and refused by an integer
/// if it has a fraction.
pub(crate) fn put_decimal(column: &mut Column, bytes: &[u8], scale: i32) -> Result<(), String> {
    let Some(number) = unscaled(bytes).filter(|_| scale.unsigned_abs() <= SCALE_MAX) else {
        let (name, length) = (&column.name, bytes.len());
        return Err(format!(
            "column '{name}': a decimal of {length} bytes with the scale {scale} is beyond the supported range"
        ));
    };
    if let Values::Decimal(values, precision, own_scale) = &mut column.values
        && own_scale.cast_signed() == scale
        && let Some(number) = number.to_i128()
        && number.unsigned_abs() < 10u128.pow((*precision).into())
    {
        values.push(number);
        return Ok(());
    }
    let digits = plain_digits(number, scale);
    column
        .text(digits.as_bytes(), Separator::Space)
        .map_err(|reason| {
            match crate::advice::of_value(&column.name, column.data_type(), digits.as_bytes()) {
                Some(advice) => format!("{reason}; {advice}"),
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
    let (sign, digits) = text.split_at(usize::from(text.starts_with('-')));
    let padded = format!("{digits:0>width$}", width = shift + 1);
    let (whole, fraction) = padded.split_at(padded.len() - shift);
    match fraction.trim_end_matches('0') {
        "" => format!("{sign}{whole}"),
        fraction => format!("{sign}{whole}.{fraction}"),
    }
}

/// Appends [`Encoding::Bits`] to a numeric column.
pub(crate) fn put_bits(column: &mut Column, bytes: &[u8]) -> Result<(), String> {
    let big_endian: Vec<u8> = [0].into_iter().chain(bytes.iter().rev().copied()).collect();
    put_decimal(column, &big_endian, 0)
}

/// Appends MySQL's `BOOLEAN`, which is a `TINYINT`; `None` if the column is no `BOOLEAN` or the number neither 0 nor 1.
pub(crate) fn put_tiny_boolean(values: &mut Values, number: i64) -> Option<()> {
    match (values, number) {
        (Values::Bool(values), 0 | 1) => values.push(number == 1),
        _ => return None,
    }
    Some(())
}
