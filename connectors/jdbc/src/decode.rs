//! Parses the text that databases return into columns. A column of any database type is read if its text is valid for the
//! declared type. Pure.

use super::array;
use arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, Date32Array, Decimal128Array, Float32Array, Float64Array, Int8Array,
    Int16Array, Int32Array, Int64Array, ListArray, StringArray, Time32MillisecondArray,
};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, TimeUnit};
use holdfast_dataflow::text::decimal::parse_decimal;
use holdfast_dataflow::text::time::{self, Separator};
use holdfast_formats::sql_name;
use holdfast_sql_client::SqlDialect;
use std::str::FromStr;
use std::sync::Arc;

/// How much of a value an error quotes.
const QUOTED_BYTES_MAX: usize = 60;

/// Why the rows of a database do not fit the declared table.
#[derive(Debug, thiserror::Error)]
pub enum JdbcDecodeError {
    #[error("invalid {sql_type} value {text:?}; {advice}")]
    InvalidValue {
        text: String,
        sql_type: String,
        advice: &'static str,
    },
    #[error("type {0} is not supported")]
    UnsupportedType(DataType),
    #[error("column '{0}' contains NULL, but is declared NOT NULL or PRIMARY KEY")]
    UnexpectedNull(String),
    #[error("column '{column}': {source}")]
    Column { column: String, source: Box<Self> },
    #[error(transparent)]
    Arrow(#[from] arrow::error::ArrowError),
}

struct TextValues<'a> {
    values: &'a [Option<&'a [u8]>],
    data_type: &'a DataType,
}

impl<'a> TextValues<'a> {
    fn parse<T>(&self, parse: impl Fn(&'a [u8]) -> Option<T>) -> Result<Vec<Option<T>>, JdbcDecodeError> {
        let one = |text| parse(text).ok_or_else(|| self.invalid_value(text));
        self.values
            .iter()
            .map(|value| value.map(one).transpose())
            .collect()
    }

    fn invalid_value(&self, text: &[u8]) -> JdbcDecodeError {
        let advice = match text.starts_with(b"0000-00-00") {
            true => "add zeroDateTimeBehavior=convertToNull to the URL",
            false => "declare a type that holds it",
        };
        let quoted = String::from_utf8_lossy(&text[..text.len().min(QUOTED_BYTES_MAX)]);
        JdbcDecodeError::InvalidValue {
            text: quoted.into_owned(),
            sql_type: sql_name(self.data_type),
            advice,
        }
    }
}

/// A column, or why one of its values is not of the type.
pub fn column(
    values: &[Option<&[u8]>],
    data_type: &DataType,
    dialect: SqlDialect,
) -> Result<ArrayRef, JdbcDecodeError> {
    let texts = TextValues { values, data_type };
    Ok(match data_type {
        DataType::Boolean => Arc::new(BooleanArray::from(texts.parse(boolean)?)),
        DataType::Int8 => Arc::new(Int8Array::from(texts.parse(integer::<i8>)?)),
        DataType::Int16 => Arc::new(Int16Array::from(texts.parse(integer::<i16>)?)),
        DataType::Int32 => Arc::new(Int32Array::from(texts.parse(integer::<i32>)?)),
        DataType::Int64 => Arc::new(Int64Array::from(texts.parse(integer::<i64>)?)),
        DataType::Float32 => Arc::new(Float32Array::from(texts.parse(float::<f32>)?)),
        DataType::Float64 => Arc::new(Float64Array::from(texts.parse(float::<f64>)?)),
        DataType::Decimal128(precision, scale) => {
            let numbers = texts.parse(|text| parse_decimal(text, *precision, scale.unsigned_abs().into()))?;
            Arc::new(Decimal128Array::from(numbers).with_data_type(data_type.clone()))
        }
        DataType::Utf8 => Arc::new(StringArray::from(texts.parse(|text| str::from_utf8(text).ok())?)),
        DataType::Binary if dialect == SqlDialect::MySql => Arc::new(BinaryArray::from(values.to_vec())),
        DataType::Binary => Arc::new(BinaryArray::from_iter(texts.parse(bytea)?)),
        DataType::Date32 => Arc::new(Date32Array::from(texts.parse(date)?)),
        DataType::Time32(TimeUnit::Millisecond) => {
            Arc::new(Time32MillisecondArray::from(texts.parse(time_of_day)?))
        }
        DataType::Timestamp(unit, _) => {
            let stamps = Int64Array::from(texts.parse(|text| timestamp(text, *unit))?);
            arrow::compute::cast(&stamps, data_type)?
        }
        DataType::List(field) => {
            let lists = texts.parse(array::elements)?;
            let elements: Vec<_> = lists.iter().flatten().flatten().map(Option::as_deref).collect();
            let elements = column(&elements, field.data_type(), dialect)?;
            let offsets =
                OffsetBuffer::from_lengths(lists.iter().map(|list| list.as_ref().map_or(0, Vec::len)));
            let valid = lists.iter().map(Option::is_some).collect();
            Arc::new(ListArray::try_new(field.clone(), offsets, elements, Some(valid))?)
        }
        other => return Err(JdbcDecodeError::UnsupportedType(other.clone())),
    })
}

fn boolean(text: &[u8]) -> Option<bool> {
    match text {
        b"t" | b"true" => Some(true),
        b"f" | b"false" => Some(false),
        number => integer::<i64>(number).map(|number| number != 0),
    }
}

/// `12.00` is whole, `12.5` is not.
fn integer<T: FromStr>(text: &[u8]) -> Option<T> {
    let text = str::from_utf8(text).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    whole
        .parse()
        .ok()
        .filter(|_| fraction.bytes().all(|digit| digit == b'0'))
}

/// Digits that are too large for the type do not become infinity.
fn float<T: FromStr + Into<f64> + Copy>(text: &[u8]) -> Option<T> {
    let number: T = str::from_utf8(text).ok()?.parse().ok()?;
    (number.into().is_finite() || !text.iter().any(u8::is_ascii_digit)).then_some(number)
}

pub(super) fn bytea(text: &[u8]) -> Option<Vec<u8>> {
    let pairs = text.strip_prefix(b"\\x")?.chunks(2);
    pairs
        .map(|pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok())
        .collect()
}

/// PostgreSQL's session is in UTC, and it says so behind a time with a zone.
fn without_zone(text: &[u8]) -> &[u8] {
    text.strip_suffix(b"+00").unwrap_or(text)
}

fn date(text: &[u8]) -> Option<i32> {
    let text = without_zone(text);
    time::parse_date(text.strip_suffix(b" 00:00:00").unwrap_or(text))?
        .try_into()
        .ok()
}

fn time_of_day(text: &[u8]) -> Option<i32> {
    let (seconds, nanos) = time::parse_time(without_zone(text))?;
    (seconds * 1000 + nanos / 1_000_000).try_into().ok()
}

fn timestamp(text: &[u8], unit: TimeUnit) -> Option<i64> {
    let midnight = || Some((time::parse_date(text)? * 86_400, 0));
    let (seconds, nanos) =
        time::parse_timestamp(without_zone(text), Separator::Any, false).or_else(midnight)?;
    time::to_unit(seconds, nanos, unit)
}
