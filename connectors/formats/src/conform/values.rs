//! Converts values that are not nested, and rejects those that would change. Pure.

use super::Incompatibility;
use crate::avro::SQL_MILLIS;
use crate::builder::column::sql_name;
use crate::cdc::connect::unscaled;
use arrow::array::{Array, ArrayRef, AsArray, Decimal256Array, Int64Array, StringArray};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{
    DataType, Decimal128Type, Decimal256Type, Field, Float32Type, Float64Type, Int64Type, TimeUnit, i256,
};
use arrow::error::ArrowError;
use holdfast_dataflow::text::decimal::write_scaled;
use holdfast_dataflow::text::time;
use std::sync::Arc;

const JULIAN_DAY_OF_1970: i64 = 2_440_588;
const MICROS_PER_DAY: i64 = 86_400_000_000;

/// `array` in the type of `wanted`.
pub(super) fn convert(array: &ArrayRef, wanted: &Field) -> Result<ArrayRef, Incompatibility> {
    use DataType as D;
    let (from, to) = (array.data_type(), wanted.data_type());
    let incompatible = |_| Incompatibility::of_value(from, wanted);
    match (from, to) {
        (D::Timestamp(from_unit, _), D::Timestamp(unit, zone)) => timestamps(array, *from_unit, *unit, to)
            .map_err(|_| out_of_range(&D::Timestamp(*from_unit, zone.clone()), wanted)),
        (D::Int64, D::Timestamp(unit, _)) => {
            let mut numbers = array.as_primitive::<Int64Type>().iter().flatten();
            if numbers.any(|millis| !SQL_MILLIS.contains(&millis)) {
                return Err(other_unit(wanted));
            }
            timestamps(array, TimeUnit::Millisecond, *unit, to)
                .map_err(|_| out_of_range(&D::Timestamp(TimeUnit::Millisecond, None), wanted))
        }
        (D::FixedSizeBinary(12), D::Timestamp(unit, zone)) => int96_timestamps(array, *unit, to)
            .ok_or_else(|| out_of_range(&D::Timestamp(TimeUnit::Microsecond, zone.clone()), wanted)),
        (D::FixedSizeBinary(16), D::Utf8) => Ok(uuids(array)),
        (D::FixedSizeBinary(_), D::Utf8) => cast(array, &D::Binary)
            .and_then(|bytes| cast(&bytes, to))
            .map_err(incompatible),
        (D::Binary, D::Utf8) => {
            // Arrow validates the bytes of all rows of a sliced array at once.
            let texts = array.as_binary::<i32>().iter();
            let by_value = || texts.map(|bytes| bytes.map(std::str::from_utf8).transpose());
            cast(array, to).or_else(|error| match by_value().collect::<Result<StringArray, _>>() {
                Ok(texts) => Ok(Arc::new(texts) as ArrayRef),
                Err(_) => Err(incompatible(error)),
            })
        }
        (D::Binary, D::Decimal256(..)) => {
            wide_decimals(array, to).ok_or_else(|| Incompatibility::of_value(from, wanted))
        }
        (D::Decimal256(_, scale @ 0..), D::Utf8) => Ok(decimal_texts(array, scale.unsigned_abs().into())),
        (
            D::Utf8 | D::LargeUtf8 | D::Utf8View | D::Binary | D::LargeBinary | D::BinaryView,
            D::Utf8 | D::Binary,
        )
        | (D::FixedSizeBinary(_), D::Binary)
        | (D::Binary, D::FixedSizeBinary(_))
        | (D::Time32(_) | D::Time64(_), D::Time32(_) | D::Time64(_))
        | (D::Date64, D::Date32)
        | (D::Float16 | D::Float32, D::Float32 | D::Float64) => cast(array, to).map_err(incompatible),
        (D::Float64, D::Float32) => {
            let narrow = |value: f64| Some(value as f32).filter(|v| f64::from(*v) == value || v.is_nan());
            let floats = array.as_primitive::<Float64Type>();
            let floats = floats.try_unary::<_, Float32Type, _>(|value| narrow(value).ok_or(()));
            Ok(Arc::new(
                floats.map_err(|()| Incompatibility::of_digits(from, wanted))?,
            ))
        }
        (D::Decimal128(precision, scale), _) if to.is_numeric() => {
            let decimals = array.as_primitive::<Decimal128Type>();
            // Arrow trusts the stated precision, and writers do not all keep to it.
            let array = match decimals.validate_decimal_precision(*precision) {
                Ok(()) if from == to => return Ok(array.clone()),
                Ok(()) => array.clone(),
                Err(_) => {
                    let wide = decimals.unary::<_, Decimal256Type>(i256::from_i128);
                    Arc::new(wide.with_data_type(D::Decimal256(39, *scale)))
                }
            };
            numbers(&array, wanted).map_err(|mut incompatible| {
                if array.data_type() != from {
                    incompatible.remedy = format!("declare it DECIMAL(38, {scale})");
                }
                incompatible
            })
        }
        // Arrow casts to no more than 76 digits.
        (D::Decimal256(77.., scale), _) if to.is_numeric() => {
            let decimals = array.as_primitive::<Decimal256Type>().clone();
            let decimals: ArrayRef = Arc::new(decimals.with_data_type(D::Decimal256(76, *scale)));
            numbers(&decimals, wanted).map_err(|_| Incompatibility::of_digits(from, wanted))
        }
        _ if from.is_numeric() && to.is_numeric() => numbers(array, wanted),
        _ => Err(Incompatibility::of_type(from, wanted)),
    }
}

/// Arrow's cast, with errors instead of NULLs.
pub(super) fn cast(array: &dyn Array, to: &DataType) -> Result<ArrayRef, ArrowError> {
    let options = CastOptions {
        safe: false,
        ..CastOptions::default()
    };
    cast_with_options(array, to, &options)
}

fn numbers(array: &ArrayRef, wanted: &Field) -> Result<ArrayRef, Incompatibility> {
    let (from, to) = (array.data_type(), wanted.data_type());
    let numbers = cast(array, to).map_err(|_| Incompatibility::of_value(from, wanted))?;
    // Arrow rejects an integer that is too large, but it rounds fractions.
    let is_exact = (from.is_integer() && to.is_integer())
        || cast(&numbers, from).is_ok_and(|back| back.to_data() == array.to_data());
    is_exact
        .then_some(numbers)
        .ok_or_else(|| Incompatibility::of_digits(from, wanted))
}

fn other_unit(wanted: &Field) -> Incompatibility {
    Incompatibility {
        problem: format!(
            "column '{}': a number without a unit is read as milliseconds, and this one is outside the years 0001 \
             to 9999",
            wanted.name()
        ),
        remedy: "declare it BIGINT; TO_TIMESTAMP_LTZ(n / 1000, 3) converts microseconds".to_owned(),
    }
}

/// `fitting` is the type that holds the value.
fn out_of_range(fitting: &DataType, wanted: &Field) -> Incompatibility {
    let (name, to) = (wanted.name(), sql_name(wanted.data_type()));
    let range = match wanted.data_type() {
        DataType::Timestamp(TimeUnit::Nanosecond, _) => "(9), which holds the years 1677 to 2262",
        _ => " of this precision",
    };
    Incompatibility {
        problem: format!("column '{name}': a value is too far from 1970 for {to}{range}"),
        ..Incompatibility::of_value(fitting, wanted)
    }
}

/// Converts the raw numbers: Arrow's cast would apply time zones, and round times before 1970 up.
fn timestamps(
    array: &ArrayRef,
    from: TimeUnit,
    unit: TimeUnit,
    to: &DataType,
) -> Result<ArrayRef, ArrowError> {
    let overflow = || ArrowError::CastError(String::new());
    let numbers = cast(array, &DataType::Int64)?;
    let numbers = numbers
        .as_primitive::<Int64Type>()
        .try_unary::<_, Int64Type, _>(|value| time::convert(value, from, unit).ok_or_else(overflow))?;
    cast(&numbers, to)
}

/// Parquet's INT96: nanoseconds of the day, then the Julian day.
fn int96_timestamps(array: &ArrayRef, unit: TimeUnit, to: &DataType) -> Option<ArrayRef> {
    let number = |bytes: &[u8]| {
        let nanos = i64::from_le_bytes(*bytes.first_chunk()?);
        let days = i64::from(i32::from_le_bytes(*bytes.last_chunk()?)) - JULIAN_DAY_OF_1970;
        if unit == TimeUnit::Nanosecond {
            let exact = i128::from(days) * i128::from(MICROS_PER_DAY) * 1000 + i128::from(nanos);
            return i64::try_from(exact).ok();
        }
        // Spark's writer overflows for its latest timestamps, and wrapping here undoes that.
        let micros = days.wrapping_mul(MICROS_PER_DAY).wrapping_add(nanos / 1000);
        time::convert(micros, TimeUnit::Microsecond, unit)
    };
    let stored = array.as_fixed_size_binary();
    let mut numbers = Vec::with_capacity(stored.len());
    for bytes in stored {
        numbers.push(bytes.map_or(Some(0), number)?);
    }
    cast(&Int64Array::new(numbers.into(), stored.nulls().cloned()), to).ok()
}

/// Avro's decimals: big-endian two's complements.
fn wide_decimals(array: &ArrayRef, to: &DataType) -> Option<ArrayRef> {
    let stored = array.as_binary::<i32>();
    let numbers = stored
        .iter()
        .map(|bytes| bytes.map_or(Some(i256::ZERO), unscaled));
    let numbers: Vec<i256> = numbers.collect::<Option<_>>()?;
    let decimals = Decimal256Array::new(numbers.into(), stored.nulls().cloned());
    Some(Arc::new(decimals.with_data_type(to.clone())))
}

/// Arrow's own formatting drops digits beyond the 76th, and BigQuery's BIGNUMERIC has 77.
fn decimal_texts(array: &ArrayRef, scale: usize) -> ArrayRef {
    let text = |number: i256| {
        let mut text = Vec::new();
        write_scaled(&mut text, number.to_string().as_bytes(), scale);
        String::from_utf8_lossy(&text).into_owned()
    };
    let numbers = array.as_primitive::<Decimal256Type>().iter();
    Arc::new(numbers.map(|number| number.map(text)).collect::<StringArray>())
}

/// The readers of Avro and Parquet hand a UUID over as its 16 bytes.
fn uuids(array: &ArrayRef) -> ArrayRef {
    let text = |bytes: &[u8]| {
        let mut text = format!(
            "{:032x}",
            u128::from_be_bytes(bytes.try_into().unwrap_or_default())
        );
        for index in [20, 16, 12, 8] {
            text.insert(index, '-');
        }
        text
    };
    let texts = array.as_fixed_size_binary().iter().map(|bytes| bytes.map(text));
    Arc::new(texts.collect::<StringArray>())
}
