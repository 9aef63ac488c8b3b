//! One Arrow column that is filled from text. Pure.
//!
//! Values lie in plain vectors, so that a format may fill a column in a loop of its own and take back what belongs to a
//! record that fails half-way.

use super::lenient;
use super::nested::Nested;
use crate::cdc::connect::ColumnEncoding;
use arrow::array::{
    ArrayRef, ArrowPrimitiveType, BinaryArray, BooleanArray, PrimitiveArray, StringArray, new_null_array,
};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::datatypes::{
    ArrowTimestampType, DataType, Date32Type, Decimal128Type, Field, Float32Type, Float64Type, Int8Type,
    Int16Type, Int32Type, Int64Type, Time32MillisecondType, Time32SecondType, Time64MicrosecondType,
    Time64NanosecondType, TimeUnit, TimestampMicrosecondType, TimestampMillisecondType,
    TimestampNanosecondType, TimestampSecondType,
};
use arrow::error::ArrowError;
use base64::Engine as _;
use holdfast_common::text::may_be_float;
use holdfast_dataflow::text::decimal::parse_decimal;
use holdfast_dataflow::text::time::{self, Separator};
use std::sync::Arc;

/// The type's name in SQL.
pub fn sql_name(data_type: &DataType) -> String {
    use DataType as D;
    match data_type {
        D::Boolean => "BOOLEAN".into(),
        D::Int8 => "TINYINT".into(),
        D::Int16 => "SMALLINT".into(),
        D::Int32 => "INT".into(),
        D::Int64 => "BIGINT".into(),
        D::Float32 => "FLOAT".into(),
        D::Float64 => "DOUBLE".into(),
        D::Decimal128(p, s) => format!("DECIMAL({p}, {s})"),
        D::Utf8 => "STRING".into(),
        D::Binary => "BYTES".into(),
        D::Date32 => "DATE".into(),
        D::Time32(..) | D::Time64(..) => "TIME".into(),
        D::Timestamp(_, None) => "TIMESTAMP".into(),
        D::Timestamp(_, Some(_)) => "TIMESTAMP_LTZ".into(),
        D::Struct(_) => "ROW".into(),
        D::List(_) => "ARRAY".into(),
        D::Map(..) => "MAP".into(),
        other => other.to_string(),
    }
}

/// Texts or bytes one behind the other.
#[derive(Debug)]
pub(crate) struct Texts {
    /// Where each begins; the last number is the end of all.
    pub(crate) offsets: Vec<i32>,
    pub(crate) bytes: Vec<u8>,
}

impl Texts {
    fn with_capacity(values: usize, bytes: usize) -> Self {
        let mut offsets = Vec::with_capacity(values + 1);
        offsets.push(0);
        Self {
            offsets,
            bytes: Vec::with_capacity(bytes),
        }
    }

    #[inline]
    pub(crate) fn push(&mut self, value: &[u8]) {
        self.bytes.extend_from_slice(value);
        self.end_value();
    }

    /// What was appended to `bytes` since the last value is one. A batch holds some megabytes.
    #[inline]
    pub(crate) fn end_value(&mut self) {
        self.offsets
            .push(i32::try_from(self.bytes.len()).unwrap_or(i32::MAX));
    }

    pub(crate) fn len(&self) -> usize {
        self.offsets.len() - 1
    }

    pub(crate) fn get(&self, index: usize) -> &[u8] {
        &self.bytes[self.offsets[index] as usize..self.offsets[index + 1] as usize]
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.offsets.truncate(len + 1);
        let end = self.offsets.last().copied().unwrap_or(0);
        self.bytes.truncate(usize::try_from(end).unwrap_or(0));
    }

    fn take(&mut self) -> (OffsetBuffer<i32>, Buffer) {
        let fresh = Self::with_capacity(self.len(), self.bytes.len());
        let Self { offsets, bytes } = std::mem::replace(self, fresh);
        (
            OffsetBuffer::new(ScalarBuffer::from(offsets)),
            Buffer::from_vec(bytes),
        )
    }
}

/// A column's values so far. Times are kept in the column's unit.
pub(crate) enum Values {
    Bool(Vec<bool>),
    I8(Vec<i8>),
    I16(Vec<i16>),
    I32(Vec<i32>),
    I64(Vec<i64>),
    F32(Vec<f32>),
    F64(Vec<f64>),
    Decimal(Vec<i128>, u8, u32),
    Text(Texts),
    Bytes(Texts),
    Date(Vec<i32>),
    Time32(Vec<i32>, TimeUnit),
    Time64(Vec<i64>, TimeUnit),
    /// Whether it has a time zone.
    Timestamp(Vec<i64>, TimeUnit, bool),
    Nested(Box<Nested>),
}

/// One column being filled.
pub(crate) struct Column {
    pub(crate) values: Values,
    /// Places of the NULLs, ascending.
    pub(crate) nulls: Vec<usize>,
    data_type: DataType,
    nullable: bool,
    /// Within a nested column this is a path: `order.lines[].price`.
    pub(crate) name: String,
    /// Nobody looks at it: it is NULL throughout, and nothing is kept of it.
    pub(crate) unread: bool,
    /// A `NOT NULL` column takes NULL as its type's zero, in a retraction of which only the key counts.
    pub(crate) null_is_zero: bool,
    pub(crate) encoding: ColumnEncoding,
}

/// Runs one expression over whichever values there are.
macro_rules! each {
    ($values:expr, $vec:ident => $body:expr, $texts:ident => $text_body:expr) => {
        match $values {
            Values::Bool($vec) => $body,
            Values::I8($vec) => $body,
            Values::I16($vec) => $body,
            Values::I32($vec) => $body,
            Values::I64($vec) => $body,
            Values::F32($vec) => $body,
            Values::F64($vec) => $body,
            Values::Decimal($vec, ..) => $body,
            Values::Date($vec) => $body,
            Values::Time32($vec, _) => $body,
            Values::Time64($vec, _) => $body,
            Values::Timestamp($vec, ..) => $body,
            Values::Text($texts) | Values::Bytes($texts) => $text_body,
            Values::Nested($texts) => $text_body,
        }
    };
}

impl Column {
    pub(crate) fn new(field: &Field) -> Self {
        use DataType as D;
        let values = match field.data_type() {
            D::Boolean => Values::Bool(Vec::new()),
            D::Int8 => Values::I8(Vec::new()),
            D::Int16 => Values::I16(Vec::new()),
            D::Int32 => Values::I32(Vec::new()),
            D::Int64 => Values::I64(Vec::new()),
            D::Float32 => Values::F32(Vec::new()),
            D::Float64 => Values::F64(Vec::new()),
            D::Decimal128(p, s) => Values::Decimal(Vec::new(), *p, u32::try_from(*s).unwrap_or(0)),
            D::Binary => Values::Bytes(Texts::with_capacity(0, 0)),
            D::Date32 => Values::Date(Vec::new()),
            D::Time32(unit) => Values::Time32(Vec::new(), *unit),
            D::Time64(unit) => Values::Time64(Vec::new(), *unit),
            D::Timestamp(unit, zone) => Values::Timestamp(Vec::new(), *unit, zone.is_some()),
            D::Struct(_) | D::List(_) | D::Map(..) => Values::Nested(Box::new(Nested::new(field))),
            // Other types were refused by `check_schema`.
            _ => Values::Text(Texts::with_capacity(0, 0)),
        };
        Self {
            values,
            nulls: Vec::new(),
            data_type: field.data_type().clone(),
            nullable: field.is_nullable(),
            name: field.name().clone(),
            unread: false,
            null_is_zero: false,
            encoding: ColumnEncoding::default(),
        }
    }

    pub(crate) fn is_text(&self) -> bool {
        matches!(self.values, Values::Text(_))
    }

    pub(crate) fn data_type(&self) -> &DataType {
        &self.data_type
    }

    /// Values so far.
    pub(crate) fn len(&self) -> usize {
        each!(&self.values, vec => vec.len(), texts => texts.len())
    }

    /// Takes back what came after the first `len` values.
    pub(crate) fn truncate(&mut self, len: usize) {
        each!(&mut self.values, vec => vec.truncate(len), texts => texts.truncate(len));
        while self.nulls.last().is_some_and(|place| *place >= len) {
            self.nulls.pop();
        }
    }

    /// Appends NULL.
    #[inline]
    pub(crate) fn null(&mut self) -> Result<(), String> {
        if self.unread {
            return Ok(());
        }
        if self.nullable {
            self.nulls.push(self.len());
        } else if !self.null_is_zero {
            return Err(format!(
                "column '{}' is NOT NULL and the field is empty or NULL",
                self.name
            ));
        }
        if let Values::Nested(nested) = &mut self.values {
            return nested.end_null();
        }
        each!(&mut self.values, vec => vec.push(Default::default()), texts => texts.end_value());
        Ok(())
    }

    /// Appends the value that `text` spells; `separator` is what timestamps must have.
    #[inline]
    pub(crate) fn text(&mut self, text: &[u8], separator: Separator) -> Result<(), String> {
        match self.append(text, separator) {
            Some(()) => Ok(()),
            None => Err(self.refuse(text)),
        }
    }

    /// Whether a text is a value of this column.
    pub(crate) fn reads(&self, text: &[u8], separator: Separator) -> bool {
        let mut scratch = Self::new(&Field::new("", self.data_type.clone(), true));
        scratch.append(text, separator).is_some()
    }

    /// INT and BIGINT take a number's whole part where the format says so; smaller integers are strict.
    pub(crate) fn takes_whole_part(&self) -> bool {
        matches!(self.values, Values::I32(_) | Values::I64(_))
    }

    /// The error for a text that is no value of this column.
    pub(crate) fn refuse(&self, text: &[u8]) -> String {
        let shown: String = String::from_utf8_lossy(text).chars().take(80).collect();
        if self.is_text() {
            return format!("column '{}': '{shown}' is no valid UTF-8", self.name);
        }
        format!(
            "column '{}': '{shown}' is no {}",
            self.name,
            sql_name(&self.data_type)
        )
    }

    fn append(&mut self, text: &[u8], separator: Separator) -> Option<()> {
        if let Values::Text(texts) = &mut self.values {
            std::str::from_utf8(text).ok()?;
            texts.push(text);
            return Some(());
        }
        let text = text.trim_ascii();
        // CSV spells nothing itself: values stand there as other programs write them.
        let any = separator == Separator::Any;
        match &mut self.values {
            Values::Text(_) => {}
            Values::Nested(_) => return None,
            Values::Bool(v) => v.push(parse_bool(text).or_else(|| any.then(|| lenient::boolean(text))?)?),
            Values::I8(v) => v.push(integer(text, any)?),
            Values::I16(v) => v.push(integer(text, any)?),
            Values::I32(v) => v.push(integer(text, any)?),
            Values::I64(v) => v.push(integer(text, any)?),
            Values::F32(_) | Values::F64(_) if !may_be_float(text) => return None,
            Values::F32(v) => v.push(lexical_core::parse(text).ok()?),
            Values::F64(v) => v.push(lexical_core::parse(text).ok()?),
            Values::Decimal(v, precision, scale) => v.push(parse_decimal(text, *precision, *scale)?),
            Values::Bytes(v) => v.push(&base64::engine::general_purpose::STANDARD.decode(text).ok()?),
            Values::Date(v) => {
                let days = time::parse_date(text).or_else(|| any.then(|| lenient::date(text))?)?;
                v.push(i32::try_from(days).ok()?);
            }
            Values::Time32(v, unit) => {
                let (seconds, nanos) = time_of_day(text, separator)?;
                v.push(i32::try_from(time::to_unit(i64::from(seconds), nanos, *unit)?).ok()?);
            }
            Values::Time64(v, unit) => {
                let (seconds, nanos) = time_of_day(text, separator)?;
                v.push(time::to_unit(i64::from(seconds), nanos, *unit)?);
            }
            Values::Timestamp(v, unit, zone) => {
                let (seconds, nanos) = time::parse_timestamp(text, separator, *zone)
                    .or_else(|| any.then(|| lenient::timestamp(text, *zone))?)?;
                v.push(time::to_unit(seconds, nanos, *unit)?);
            }
        }
        Some(())
    }

    /// The `rows` values as an array; the column is empty again.
    pub(crate) fn finish(&mut self, rows: usize) -> Result<ArrayRef, ArrowError> {
        if self.unread {
            return Ok(new_null_array(&self.data_type, rows));
        }
        let nulls = nulls(&mut self.nulls, rows);
        let timestamp_type = &self.data_type;
        Ok(match &mut self.values {
            Values::Bool(v) => Arc::new(BooleanArray::new(BooleanBuffer::from(take(v)), nulls)),
            Values::I8(v) => primitive::<Int8Type>(v, nulls)?,
            Values::I16(v) => primitive::<Int16Type>(v, nulls)?,
            Values::I32(v) => primitive::<Int32Type>(v, nulls)?,
            Values::I64(v) => primitive::<Int64Type>(v, nulls)?,
            Values::F32(v) => primitive::<Float32Type>(v, nulls)?,
            Values::F64(v) => primitive::<Float64Type>(v, nulls)?,
            Values::Decimal(v, ..) => {
                let array = PrimitiveArray::<Decimal128Type>::try_new(take(v).into(), nulls)?;
                // Every value was checked against the precision when it was parsed.
                Arc::new(array.with_data_type(self.data_type.clone()))
            }
            Values::Text(texts) => {
                let (offsets, bytes) = texts.take();
                Arc::new(StringArray::try_new(offsets, bytes, nulls)?)
            }
            Values::Bytes(texts) => {
                let (offsets, bytes) = texts.take();
                Arc::new(BinaryArray::try_new(offsets, bytes, nulls)?)
            }
            Values::Nested(nested) => nested.finish(nulls)?,
            Values::Date(v) => primitive::<Date32Type>(v, nulls)?,
            Values::Time32(v, TimeUnit::Second) => primitive::<Time32SecondType>(v, nulls)?,
            Values::Time32(v, _) => primitive::<Time32MillisecondType>(v, nulls)?,
            Values::Time64(v, TimeUnit::Microsecond) => primitive::<Time64MicrosecondType>(v, nulls)?,
            Values::Time64(v, _) => primitive::<Time64NanosecondType>(v, nulls)?,
            Values::Timestamp(v, TimeUnit::Second, _) => {
                timestamps::<TimestampSecondType>(v, nulls, timestamp_type)?
            }
            Values::Timestamp(v, TimeUnit::Millisecond, _) => {
                timestamps::<TimestampMillisecondType>(v, nulls, timestamp_type)?
            }
            Values::Timestamp(v, TimeUnit::Microsecond, _) => {
                timestamps::<TimestampMicrosecondType>(v, nulls, timestamp_type)?
            }
            Values::Timestamp(v, TimeUnit::Nanosecond, _) => {
                timestamps::<TimestampNanosecondType>(v, nulls, timestamp_type)?
            }
        })
    }
}

/// The values; room for as many is left behind.
fn take<T>(values: &mut Vec<T>) -> Vec<T> {
    let room = Vec::with_capacity(values.len());
    std::mem::replace(values, room)
}

fn nulls(places: &mut Vec<usize>, rows: usize) -> Option<NullBuffer> {
    if places.is_empty() {
        return None;
    }
    let mut valid = arrow::array::BooleanBufferBuilder::new(rows);
    valid.append_n(rows, true);
    for place in places.drain(..) {
        valid.set_bit(place, false);
    }
    Some(NullBuffer::new(valid.finish()))
}

fn primitive<T: ArrowPrimitiveType>(
    values: &mut Vec<T::Native>,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef, ArrowError> {
    Ok(Arc::new(PrimitiveArray::<T>::try_new(
        take(values).into(),
        nulls,
    )?))
}

fn timestamps<T: ArrowTimestampType>(
    values: &mut Vec<i64>,
    nulls: Option<NullBuffer>,
    data_type: &DataType,
) -> Result<ArrayRef, ArrowError> {
    let zone = match data_type {
        DataType::Timestamp(_, zone) => zone.clone(),
        _ => None,
    };
    let array = PrimitiveArray::<T>::try_new(take(values).into(), nulls)?;
    Ok(Arc::new(array.with_timezone_opt(zone)))
}

fn integer<T: lexical_core::FromLexical>(text: &[u8], any: bool) -> Option<T> {
    lexical_core::parse(text)
        .ok()
        .or_else(|| any.then(|| lexical_core::parse(lenient::whole(text)?).ok())?)
}

/// In CSV the seconds may be missing.
fn time_of_day(text: &[u8], separator: Separator) -> Option<(u32, u32)> {
    match separator {
        Separator::Any => time::parse_short_time(text),
        Separator::Space | Separator::T => time::parse_time(text),
    }
}

fn parse_bool(text: &[u8]) -> Option<bool> {
    if text.eq_ignore_ascii_case(b"true") {
        Some(true)
    } else if text.eq_ignore_ascii_case(b"false") {
        Some(false)
    } else {
        None
    }
}
