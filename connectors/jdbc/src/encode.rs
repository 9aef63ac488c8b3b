//! Values as the text that databases read. Pure.

use super::array;
use arrow::array::{Array, AsArray};
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type,
    Int64Type, Time32MillisecondType, TimeUnit, TimestampMicrosecondType, TimestampMillisecondType,
    TimestampNanosecondType, TimestampSecondType,
};
use holdfast_dataflow::text::time;
use holdfast_sql_client::SqlDialect;
use std::io::{self, Write};

/// Appends a value that is not NULL.
pub(super) fn value(
    out: &mut Vec<u8>,
    column: &dyn Array,
    row: usize,
    dialect: SqlDialect,
) -> io::Result<()> {
    match column.data_type() {
        DataType::Boolean => out.push(b'0' + u8::from(column.as_boolean().value(row))),
        DataType::Int8 => write!(out, "{}", column.as_primitive::<Int8Type>().value(row))?,
        DataType::Int16 => write!(out, "{}", column.as_primitive::<Int16Type>().value(row))?,
        DataType::Int32 => write!(out, "{}", column.as_primitive::<Int32Type>().value(row))?,
        DataType::Int64 => write!(out, "{}", column.as_primitive::<Int64Type>().value(row))?,
        DataType::Float32 => write!(out, "{:?}", column.as_primitive::<Float32Type>().value(row))?,
        DataType::Float64 => write!(out, "{:?}", column.as_primitive::<Float64Type>().value(row))?,
        DataType::Decimal128(..) => out.extend(
            column
                .as_primitive::<Decimal128Type>()
                .value_as_string(row)
                .bytes(),
        ),
        DataType::Utf8 => out.extend_from_slice(column.as_string::<i32>().value(row).as_bytes()),
        DataType::Binary if dialect == SqlDialect::MySql => {
            out.extend_from_slice(column.as_binary::<i32>().value(row))
        }
        DataType::Binary => {
            out.extend_from_slice(b"\\x");
            for byte in column.as_binary::<i32>().value(row) {
                write!(out, "{byte:02x}")?;
            }
        }
        DataType::Date32 => time::write_date(out, column.as_primitive::<Date32Type>().value(row).into()),
        DataType::Time32(TimeUnit::Millisecond) => {
            let millis = column
                .as_primitive::<Time32MillisecondType>()
                .value(row)
                .unsigned_abs();
            time::write_time(out, millis / 1000, millis % 1000 * 1_000_000);
        }
        DataType::Timestamp(unit, _) => {
            let stamp = match unit {
                TimeUnit::Second => column.as_primitive::<TimestampSecondType>().value(row),
                TimeUnit::Millisecond => column.as_primitive::<TimestampMillisecondType>().value(row),
                TimeUnit::Microsecond => column.as_primitive::<TimestampMicrosecondType>().value(row),
                TimeUnit::Nanosecond => column.as_primitive::<TimestampNanosecondType>().value(row),
            };
            time::write_timestamp(out, stamp, *unit, b' ');
        }
        DataType::List(_) => list(out, &column.as_list::<i32>().value(row))?,
        other => return Err(io::Error::other(format!("type {other} is not supported"))),
    }
    Ok(())
}

fn list(out: &mut Vec<u8>, elements: &dyn Array) -> io::Result<()> {
    let mut text = Vec::new();
    out.push(b'{');
    for at in 0..elements.len() {
        if at > 0 {
            out.push(b',');
        }
        if elements.is_null(at) {
            out.extend_from_slice(b"NULL");
        } else if elements.data_type().is_nested() {
            value(out, elements, at, SqlDialect::Postgres)?;
        } else {
            text.clear();
            value(&mut text, elements, at, SqlDialect::Postgres)?;
            array::quote(out, &text);
        }
    }
    out.push(b'}');
    Ok(())
}
