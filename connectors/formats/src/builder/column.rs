//! Builds one Arrow column from decoded values. Pure.
//!
//! Values are stored in plain vectors, so that a format can fill a column in its own loop, and roll back a record that fails
//! halfway.

use super::lenient;
use super::nested::Nested;
use crate::advice::printable;
use crate::cdc::connect::ColumnEncoding;
use crate::error::DecodeError;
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
use holdfast_dataflow::text::{Leniency, parse_date, parse_time, parse_timestamp, time};
use std::sync::Arc;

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

/// Strings or byte arrays in one buffer.
#[derive(Debug)]
pub(crate) struct ByteValues {
    /// Where each begins; the last number is the end of all.
    pub(crate) offsets: Vec<i32>,
    pub(crate) bytes: Vec<u8>,
}

impl ByteValues {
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
pub(crate) enum ColumnValues {
    Bool(Vec<bool>),
    I8(Vec<i8>),
    I16(Vec<i16>),
    I32(Vec<i32>),
    I64(Vec<i64>),
    F32(Vec<f32>),
    F64(Vec<f64>),
    Decimal(Vec<i128>, u8, u32),
    Text(ByteValues),
    Bytes(ByteValues),
    Date(Vec<i32>),
    Time32(Vec<i32>, TimeUnit),
    Time64(Vec<i64>, TimeUnit),
    /// Whether it has a time zone.
    Timestamp(Vec<i64>, TimeUnit, bool),
    Nested(Box<Nested>),
}

pub(crate) struct ColumnBuilder {
    pub(crate) values: ColumnValues,
    /// Indexes of the NULLs, ascending.
    pub(crate) nulls: Vec<usize>,
    data_type: DataType,
    nullable: bool,
    /// Within a nested column this is a path: `order.lines[].price`.
    pub(crate) name: String,
    /// The query does not read it: it is NULL in every row, and no value is stored.
    pub(crate) unread: bool,
    /// The NULLs of such a column, which batches of the same length share.
    all_nulls: Option<ArrayRef>,
    /// A `NOT NULL` column takes NULL as its type's zero, in a retraction of which only the key counts.
    pub(crate) null_is_zero: bool,
    pub(crate) encoding: ColumnEncoding,
}

/// Runs one expression over whichever values there are.
macro_rules! each {
    ($values:expr, $vec:ident => $body:expr, $texts:ident => $text_body:expr) => {
        match $values {
            ColumnValues::Bool($vec) => $body,
            ColumnValues::I8($vec) => $body,
            ColumnValues::I16($vec) => $body,
            ColumnValues::I32($vec) => $body,
            ColumnValues::I64($vec) => $body,
            ColumnValues::F32($vec) => $body,
            ColumnValues::F64($vec) => $body,
            ColumnValues::Decimal($vec, ..) => $body,
            ColumnValues::Date($vec) => $body,
            ColumnValues::Time32($vec, _) => $body,
            ColumnValues::Time64($vec, _) => $body,
            ColumnValues::Timestamp($vec, ..) => $body,
            ColumnValues::Text($texts) | ColumnValues::Bytes($texts) => $text_body,
            ColumnValues::Nested($texts) => $text_body,
        }
    };
}

impl ColumnBuilder {
    pub(crate) fn new(field: &Field) -> Self {
        use DataType as D;
        let values = match field.data_type() {
            D::Boolean => ColumnValues::Bool(Vec::new()),
            D::Int8 => ColumnValues::I8(Vec::new()),
            D::Int16 => ColumnValues::I16(Vec::new()),
            D::Int32 => ColumnValues::I32(Vec::new()),
            D::Int64 => ColumnValues::I64(Vec::new()),
            D::Float32 => ColumnValues::F32(Vec::new()),
            D::Float64 => ColumnValues::F64(Vec::new()),
            D::Decimal128(p, s) => ColumnValues::Decimal(Vec::new(), *p, u32::try_from(*s).unwrap_or(0)),
            D::Binary => ColumnValues::Bytes(ByteValues::with_capacity(0, 0)),
            D::Date32 => ColumnValues::Date(Vec::new()),
            D::Time32(unit) => ColumnValues::Time32(Vec::new(), *unit),
            D::Time64(unit) => ColumnValues::Time64(Vec::new(), *unit),
            D::Timestamp(unit, zone) => ColumnValues::Timestamp(Vec::new(), *unit, zone.is_some()),
            D::Struct(_) | D::List(_) | D::Map(..) => ColumnValues::Nested(Box::new(Nested::new(field))),
            // Other types were rejected by `check_schema`.
            _ => ColumnValues::Text(ByteValues::with_capacity(0, 0)),
        };
        Self {
            values,
            nulls: Vec::new(),
            data_type: field.data_type().clone(),
            nullable: field.is_nullable(),
            name: field.name().clone(),
            unread: false,
            all_nulls: None,
            null_is_zero: false,
            encoding: ColumnEncoding::default(),
        }
    }

    pub(crate) fn is_text(&self) -> bool {
        matches!(self.values, ColumnValues::Text(_))
    }

    pub(crate) fn data_type(&self) -> &DataType {
        &self.data_type
    }

    pub(crate) fn len(&self) -> usize {
        each!(&self.values, vec => vec.len(), texts => texts.len())
    }

    /// Rolls back to the first `len` values.
    pub(crate) fn truncate(&mut self, len: usize) {
        each!(&mut self.values, vec => vec.truncate(len), texts => texts.truncate(len));
        while self.nulls.last().is_some_and(|position| *position >= len) {
            self.nulls.pop();
        }
    }

    #[inline]
    pub(crate) fn null(&mut self) -> Result<(), DecodeError> {
        if self.unread {
            return Ok(());
        }
        if self.nullable {
            self.nulls.push(self.len());
        } else if !self.null_is_zero {
            return Err(DecodeError::MissingValue(format!(
                "column '{}' is NOT NULL, but the field is empty or NULL",
                self.name
            )));
        }
        if let ColumnValues::Nested(nested) = &mut self.values {
            return nested.end_null();
        }
        each!(&mut self.values, vec => vec.push(Default::default()), texts => texts.end_value());
        Ok(())
    }

    /// Appends the value that `text` spells.
    #[inline]
    pub(crate) fn text(&mut self, text: &[u8], leniency: Leniency) -> Result<(), DecodeError> {
        match self.append(text, leniency) {
            Some(()) => Ok(()),
            None => Err(self.invalid_value(text)),
        }
    }

    /// Whether a text is a value of this column.
    pub(crate) fn reads(&self, text: &[u8], leniency: Leniency) -> bool {
        let mut scratch = Self::new(&Field::new("", self.data_type.clone(), true));
        scratch.append(text, leniency).is_some()
    }

    /// Whether a format may truncate a fraction for this column: INT and BIGINT allow it, smaller integers do not.
    pub(crate) fn truncates_fractions(&self) -> bool {
        matches!(self.values, ColumnValues::I32(_) | ColumnValues::I64(_))
    }

    /// The error for a text that is not a valid value of this column.
    pub(crate) fn invalid_value(&self, text: &[u8]) -> DecodeError {
        let shown = printable(text);
        if self.is_text() {
            return DecodeError::InvalidValue(format!(
                "column '{}': '{shown}' is not valid UTF-8",
                self.name
            ));
        }
        DecodeError::InvalidValue(format!(
            "column '{}': '{shown}' is not a valid {}",
            self.name,
            sql_name(&self.data_type)
        ))
    }

    fn append(&mut self, text: &[u8], leniency: Leniency) -> Option<()> {
        if let ColumnValues::Text(texts) = &mut self.values {
            std::str::from_utf8(text).ok()?;
            texts.push(text);
            return Some(());
        }
        let text = text.trim_ascii();
        // CSV has no standard spellings, so it accepts those of other programs.
        let any = leniency == Leniency::Csv;
        match &mut self.values {
            ColumnValues::Text(_) => {}
            ColumnValues::Nested(_) => return None,
            ColumnValues::Bool(v) => {
                v.push(parse_bool(text).or_else(|| any.then(|| lenient::boolean(text))?)?)
            }
            ColumnValues::I8(v) => v.push(integer(text, any)?),
            ColumnValues::I16(v) => v.push(integer(text, any)?),
            ColumnValues::I32(v) => v.push(integer(text, any)?),
            ColumnValues::I64(v) => v.push(integer(text, any)?),
            ColumnValues::F32(_) | ColumnValues::F64(_) if !may_be_float(text) => return None,
            ColumnValues::F32(v) => v.push(lexical_core::parse(text).ok()?),
            ColumnValues::F64(v) => v.push(lexical_core::parse(text).ok()?),
            ColumnValues::Decimal(v, precision, scale) => v.push(parse_decimal(text, *precision, *scale)?),
            ColumnValues::Bytes(v) => {
                let bytes = base64::engine::general_purpose::STANDARD.decode(text).ok();
                v.push(&bytes.or_else(|| lenient::bytea(text))?);
            }
            ColumnValues::Date(v) => {
                let days = parse_date(text, leniency)?;
                v.push(i32::try_from(days).ok()?);
            }
            ColumnValues::Time32(v, unit) => {
                let (seconds, nanos) = parse_time(text, leniency)?;
                v.push(i32::try_from(time::to_unit(i64::from(seconds), nanos, *unit)?).ok()?);
            }
            ColumnValues::Time64(v, unit) => {
                let (seconds, nanos) = parse_time(text, leniency)?;
                v.push(time::to_unit(i64::from(seconds), nanos, *unit)?);
            }
            ColumnValues::Timestamp(v, unit, zone) => {
                let (seconds, nanos) = parse_timestamp(text, leniency, *zone)?;
                v.push(time::to_unit(seconds, nanos, *unit)?);
            }
        }
        Some(())
    }

    /// The `rows` values as an array; the column is empty again.
    pub(crate) fn finish(&mut self, rows: usize) -> Result<ArrayRef, ArrowError> {
        if self.unread {
            self.all_nulls.take_if(|nulls| nulls.len() != rows);
            let nulls = self
                .all_nulls
                .get_or_insert_with(|| new_null_array(&self.data_type, rows));
            return Ok(Arc::clone(nulls));
        }
        let nulls = nulls(&mut self.nulls, rows);
        let timestamp_type = &self.data_type;
        Ok(match &mut self.values {
            ColumnValues::Bool(v) => Arc::new(BooleanArray::new(BooleanBuffer::from(take(v)), nulls)),
            ColumnValues::I8(v) => primitive::<Int8Type>(v, nulls)?,
            ColumnValues::I16(v) => primitive::<Int16Type>(v, nulls)?,
            ColumnValues::I32(v) => primitive::<Int32Type>(v, nulls)?,
            ColumnValues::I64(v) => primitive::<Int64Type>(v, nulls)?,
            ColumnValues::F32(v) => primitive::<Float32Type>(v, nulls)?,
            ColumnValues::F64(v) => primitive::<Float64Type>(v, nulls)?,
            ColumnValues::Decimal(v, ..) => {
                let array = PrimitiveArray::<Decimal128Type>::try_new(take(v).into(), nulls)?;
                // Every value was checked against the precision when it was parsed.
                Arc::new(array.with_data_type(self.data_type.clone()))
            }
            ColumnValues::Text(texts) => {
                let (offsets, bytes) = texts.take();
                Arc::new(StringArray::try_new(offsets, bytes, nulls)?)
            }
            ColumnValues::Bytes(texts) => {
                let (offsets, bytes) = texts.take();
                Arc::new(BinaryArray::try_new(offsets, bytes, nulls)?)
            }
            ColumnValues::Nested(nested) => nested.finish(nulls)?,
            ColumnValues::Date(v) => primitive::<Date32Type>(v, nulls)?,
            ColumnValues::Time32(v, TimeUnit::Second) => primitive::<Time32SecondType>(v, nulls)?,
            ColumnValues::Time32(v, _) => primitive::<Time32MillisecondType>(v, nulls)?,
            ColumnValues::Time64(v, TimeUnit::Microsecond) => primitive::<Time64MicrosecondType>(v, nulls)?,
            ColumnValues::Time64(v, _) => primitive::<Time64NanosecondType>(v, nulls)?,
            ColumnValues::Timestamp(v, TimeUnit::Second, _) => {
                timestamps::<TimestampSecondType>(v, nulls, timestamp_type)?
            }
            ColumnValues::Timestamp(v, TimeUnit::Millisecond, _) => {
                timestamps::<TimestampMillisecondType>(v, nulls, timestamp_type)?
            }
            ColumnValues::Timestamp(v, TimeUnit::Microsecond, _) => {
                timestamps::<TimestampMicrosecondType>(v, nulls, timestamp_type)?
            }
            ColumnValues::Timestamp(v, TimeUnit::Nanosecond, _) => {
                timestamps::<TimestampNanosecondType>(v, nulls, timestamp_type)?
            }
        })
    }
}

/// Takes the values, and leaves a vector with the same capacity.
fn take<T>(values: &mut Vec<T>) -> Vec<T> {
    let spare = Vec::with_capacity(values.len());
    std::mem::replace(values, spare)
}

fn nulls(positions: &mut Vec<usize>, rows: usize) -> Option<NullBuffer> {
    if positions.is_empty() {
        return None;
    }
    let mut valid = arrow::array::BooleanBufferBuilder::new(rows);
    valid.append_n(rows, true);
    for position in positions.drain(..) {
        valid.set_bit(position, false);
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

fn parse_bool(text: &[u8]) -> Option<bool> {
    if text.eq_ignore_ascii_case(b"true") {
        Some(true)
    } else if text.eq_ignore_ascii_case(b"false") {
        Some(false)
    } else {
        None
    }
}
