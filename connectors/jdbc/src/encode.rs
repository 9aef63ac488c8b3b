//! Values as the text that databases read. Pure.

use super::array;
use arrow::array::{Array, AsArray, BinaryArray, BooleanArray, StringArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type,
    Int64Type, Time32MillisecondType, TimeUnit, TimestampMicrosecondType, TimestampMillisecondType,
    TimestampNanosecondType, TimestampSecondType,
};
use holdfast_dataflow::text::decimal::write_decimal;
use holdfast_dataflow::text::time;
use holdfast_sql_client::SqlDialect;
use std::io::{self, Write};

const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";

/// The values of a column, by the way in which they are written.
enum EncodedValues<'a> {
    Boolean(&'a BooleanArray),
    Int8(&'a [i8]),
    Int16(&'a [i16]),
    Int32(&'a [i32]),
    Int64(&'a [i64]),
    Float(&'a [f32]),
    Double(&'a [f64]),
    Decimal {
        unscaled: &'a [i128],
        scale: u32,
    },
    Text(&'a StringArray),
    Bytes(&'a BinaryArray),
    Hex(&'a BinaryArray),
    Date(&'a [i32]),
    Time(&'a [i32]),
    Timestamp(&'a [i64], TimeUnit),
    List {
        offsets: &'a [i32],
        elements: Box<ColumnEncoder<'a>>,
    },
}

/// Writes the values of one column, whose type it examines once.
pub(super) struct ColumnEncoder<'a> {
    values: EncodedValues<'a>,
    nulls: Option<&'a NullBuffer>,
}

impl<'a> ColumnEncoder<'a> {
    /// Fails for a type that the connector does not support.
    pub(super) fn new(column: &'a dyn Array, dialect: SqlDialect) -> io::Result<Self> {
        let values = match column.data_type() {
            DataType::Boolean => EncodedValues::Boolean(column.as_boolean()),
            DataType::Int8 => EncodedValues::Int8(column.as_primitive::<Int8Type>().values()),
            DataType::Int16 => EncodedValues::Int16(column.as_primitive::<Int16Type>().values()),
            DataType::Int32 => EncodedValues::Int32(column.as_primitive::<Int32Type>().values()),
            DataType::Int64 => EncodedValues::Int64(column.as_primitive::<Int64Type>().values()),
            DataType::Float32 => EncodedValues::Float(column.as_primitive::<Float32Type>().values()),
            DataType::Float64 => EncodedValues::Double(column.as_primitive::<Float64Type>().values()),
            DataType::Decimal128(_, scale @ 0..) => EncodedValues::Decimal {
                unscaled: column.as_primitive::<Decimal128Type>().values(),
                scale: scale.unsigned_abs().into(),
            },
            DataType::Utf8 => EncodedValues::Text(column.as_string::<i32>()),
            DataType::Binary if dialect == SqlDialect::MySql => {
                EncodedValues::Bytes(column.as_binary::<i32>())
            }
            DataType::Binary => EncodedValues::Hex(column.as_binary::<i32>()),
            DataType::Date32 => EncodedValues::Date(column.as_primitive::<Date32Type>().values()),
            DataType::Time32(TimeUnit::Millisecond) => {
                EncodedValues::Time(column.as_primitive::<Time32MillisecondType>().values())
            }
            DataType::Timestamp(unit, _) => {
                let stamps = match unit {
                    TimeUnit::Second => column.as_primitive::<TimestampSecondType>().values(),
                    TimeUnit::Millisecond => column.as_primitive::<TimestampMillisecondType>().values(),
                    TimeUnit::Microsecond => column.as_primitive::<TimestampMicrosecondType>().values(),
                    TimeUnit::Nanosecond => column.as_primitive::<TimestampNanosecondType>().values(),
                };
                EncodedValues::Timestamp(stamps, *unit)
            }
            DataType::List(_) => {
                let lists = column.as_list::<i32>();
                EncodedValues::List {
                    offsets: lists.value_offsets(),
                    elements: Box::new(Self::new(lists.values().as_ref(), SqlDialect::Postgres)?),
                }
            }
            other => return Err(io::Error::other(format!("type {other} is not supported"))),
        };
        Ok(Self {
            values,
            nulls: column.nulls(),
        })
    }

    #[inline]
    pub(super) fn is_null(&self, row: usize) -> bool {
        self.nulls.is_some_and(|nulls| nulls.is_null(row))
    }

    /// Appends a value that is not NULL.
    pub(super) fn write(&self, out: &mut Vec<u8>, row: usize) {
        match &self.values {
            EncodedValues::Boolean(values) => out.push(b'0' + u8::from(values.value(row))),
            EncodedValues::Int8(values) => write_decimal(out, values[row].into(), 0),
            EncodedValues::Int16(values) => write_decimal(out, values[row].into(), 0),
            EncodedValues::Int32(values) => write_decimal(out, values[row].into(), 0),
            EncodedValues::Int64(values) => write_decimal(out, values[row].into(), 0),
            EncodedValues::Float(values) => write_debug(out, values[row]),
            EncodedValues::Double(values) => write_debug(out, values[row]),
            EncodedValues::Decimal { unscaled, scale } => write_decimal(out, unscaled[row], *scale),
            EncodedValues::Text(values) => out.extend_from_slice(values.value(row).as_bytes()),
            EncodedValues::Bytes(values) => out.extend_from_slice(values.value(row)),
            EncodedValues::Hex(values) => {
                out.extend_from_slice(b"\\x");
                for byte in values.value(row) {
                    out.extend_from_slice(&[
                        HEX_DIGITS[usize::from(byte >> 4)],
                        HEX_DIGITS[usize::from(byte & 15)],
                    ]);
                }
            }
            EncodedValues::Date(days) => time::write_date(out, days[row].into()),
            EncodedValues::Time(millis) => {
                let millis = millis[row].unsigned_abs();
                time::write_time(out, millis / 1000, millis % 1000 * 1_000_000);
            }
            EncodedValues::Timestamp(stamps, unit) => time::write_timestamp(out, stamps[row], *unit, b' '),
            EncodedValues::List { offsets, elements } => {
                elements.write_list(out, offsets[row] as usize..offsets[row + 1] as usize);
            }
        }
    }

    fn write_list(&self, out: &mut Vec<u8>, rows: std::ops::Range<usize>) {
        let mut text = Vec::new();
        out.push(b'{');
        for (at, row) in rows.enumerate() {
            if at > 0 {
                out.push(b',');
            }
            if self.is_null(row) {
                out.extend_from_slice(b"NULL");
            } else if matches!(self.values, EncodedValues::List { .. }) {
                self.write(out, row);
            } else {
                text.clear();
                self.write(&mut text, row);
                array::quote(out, &text);
            }
        }
        out.push(b'}');
    }
}

/// The shortest text that reads back as a floating-point number.
fn write_debug(out: &mut Vec<u8>, number: impl std::fmt::Debug) {
    // Writing to memory cannot fail.
    let _ = write!(out, "{number:?}");
}

/// Appends a single value that is not NULL.
pub(super) fn value(
    out: &mut Vec<u8>,
    column: &dyn Array,
    row: usize,
    dialect: SqlDialect,
) -> io::Result<()> {
    ColumnEncoder::new(column, dialect)?.write(out, row);
    Ok(())
}
