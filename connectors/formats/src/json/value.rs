//! Converts a JSON value to its column's type, as Flink does. Pure.

use super::object::JsonValue;
use super::scanner::unescape;
use crate::advice;
use crate::builder::column::{ColumnBuilder, ColumnValues};
use crate::builder::digits::{DateCache, precision};
use crate::cdc::connect::{self, ValueEncoding};
use crate::error::DecodeError;
use holdfast_dataflow::text::lenient::split_offset;
use holdfast_dataflow::text::{Leniency, parse_timestamp, time};

/// Converts JSON values for the columns of one object.
pub(crate) struct ValueConverter {
    /// Which spellings of dates and times are accepted.
    leniency: Leniency,
    text: Vec<u8>,
    /// The last day of each column.
    days: Vec<DateCache>,
    /// Unpaired surrogates since the caller last reset the count.
    pub(crate) lone_surrogates: u64,
}

impl ValueConverter {
    pub(crate) fn new(leniency: Leniency, columns: usize) -> Self {
        Self {
            leniency,
            text: Vec::new(),
            days: (0..columns).map(|_| DateCache::default()).collect(),
            lone_surrogates: 0,
        }
    }

    /// The fast path: appends a number, a string without escapes, or a timestamp in canonical form. Returns `false` for any
    /// other value.
    #[inline(always)]
    pub(crate) fn put_common(
        &mut self,
        values: &mut ColumnValues,
        column: usize,
        value: JsonValue<'_>,
    ) -> bool {
        match (value, values) {
            (JsonValue::Number(_, Some(whole)), ColumnValues::I64(values)) => values.push(whole),
            (JsonValue::Number(_, Some(whole)), ColumnValues::I32(values)) => match i32::try_from(whole) {
                Ok(whole) => values.push(whole),
                Err(_) => return false,
            },
            (JsonValue::Number(text, _), ColumnValues::F64(values)) => match lexical_core::parse(text) {
                Ok(number) => values.push(number),
                Err(_) => return false,
            },
            (JsonValue::Boolean(text), ColumnValues::Bool(values)) => values.push(text == b"true"),
            (JsonValue::Text(text), ColumnValues::Text(texts)) => texts.push(text),
            (JsonValue::Text(text), ColumnValues::Timestamp(values, unit, zone)) => {
                let refused_mark = match self.leniency {
                    Leniency::Sql => b'T',
                    Leniency::Iso8601 => b' ',
                    _ => 0,
                };
                let is_utc = *zone && text.last() == Some(&b'Z');
                let end = text.len() - usize::from(is_utc);
                let time = self.days[column].timestamp(text, 0, end, precision(*unit));
                match time.filter(|_| text.get(10) != Some(&refused_mark)) {
                    Some(time) => values.push(time),
                    None => return false,
                }
            }
            _ => return false,
        }
        true
    }

    /// Appends a value to a column.
    pub(crate) fn put(
        &mut self,
        column: &mut ColumnBuilder,
        value: JsonValue<'_>,
    ) -> Result<(), DecodeError> {
        let value = match value {
            JsonValue::Null => return column.null(),
            JsonValue::Escaped(raw) => {
                self.text.clear();
                self.lone_surrogates += unescape(raw, &mut self.text);
                JsonValue::Text(&self.text)
            }
            value => value,
        };
        if (column.encoding.current != ValueEncoding::Plain || matches!(value, JsonValue::Nested(_)))
            && let Some(result) = connect::put_json(column, value)
        {
            return result;
        }
        match value {
            JsonValue::Null => column.null(),
            JsonValue::Text(text) | JsonValue::Escaped(text) => text_into(column, text, self.leniency),
            JsonValue::Number(raw, _) => number_into(column, raw, self.leniency),
            JsonValue::Boolean(raw) => column.text(raw, self.leniency),
            JsonValue::Nested(raw) if column.is_text() => column.text(compact(raw).as_bytes(), self.leniency),
            JsonValue::Nested(raw) => Err(column.invalid_value(raw).with_advice("declare the column STRING")),
        }
    }
}

fn text_into(column: &mut ColumnBuilder, text: &[u8], leniency: Leniency) -> Result<(), DecodeError> {
    let Err(reason) = column.text(text, leniency) else {
        return Ok(());
    };
    let ColumnValues::Timestamp(values, unit, zone) = &mut column.values else {
        return Err(advised(column, text, reason));
    };
    if let Some((clock, offset)) = split_offset(text) {
        let instant = zone.then(|| parse_timestamp(clock, leniency, false)).flatten();
        let value = instant.and_then(|(seconds, nanos)| time::to_unit(seconds - offset, nanos, *unit));
        if let Some(value) = value {
            values.push(value);
            return Ok(());
        }
    }
    match time_hint(text, leniency, *zone) {
        None => Err(advised(column, text, reason)),
        Some(hint) => Err(reason.with_advice(hint)),
    }
}

/// Adds advice to the error for an invalid value.
#[cold]
fn advised(column: &ColumnBuilder, text: &[u8], reason: DecodeError) -> DecodeError {
    let is_empty = text.trim_ascii().is_empty();
    let is_number = lexical_core::parse::<f64>(text).is_ok();
    if matches!(column.values, ColumnValues::Decimal(..))
        && !is_number
        && advice::base64_number(text).is_some()
    {
        return reason.with_advice("if it is in base64, as Debezium and Kafka Connect write decimals, and the column has the source's scale, \
             set 'json.decimal.handling.mode' = 'precise'"
        );
    }
    match advice::of_value(advice::ValueSyntax::Json, &column.name, column.data_type(), text)
        .filter(|_| !is_empty)
    {
        Some(advice) => reason.with_advice(advice),
        None => reason,
    }
}

/// Advice for an invalid timestamp.
fn time_hint(text: &[u8], leniency: Leniency, zone: bool) -> Option<&'static str> {
    let (clock, has_offset) = split_offset(text).map_or((text, false), |(clock, _)| (clock, true));
    let reads = |leniency| parse_timestamp(clock, leniency, false).is_some();
    let needs_other = !reads(leniency) && reads(Leniency::SqlOrIso8601);
    let needs_zone = has_offset && !zone;
    Some(match (needs_other, needs_zone, leniency) {
        (true, false, Leniency::Sql) => {
            "'json.timestamp-format.standard' = 'ISO-8601' reads times with a 'T'"
        }
        (true, false, _) => "'json.timestamp-format.standard' = 'SQL' reads times with a space",
        (true, true, Leniency::Sql) => {
            "it has a time zone: declare the column TIMESTAMP_LTZ, and set 'json.timestamp-format.standard' = \
             'ISO-8601', which reads times with a 'T'"
        }
        (_, true, _) => "it has a time zone: declare the column TIMESTAMP_LTZ",
        _ => return None,
    })
}

fn number_into(column: &mut ColumnBuilder, raw: &[u8], leniency: Leniency) -> Result<(), DecodeError> {
    let truncated = match column.truncates_fractions() {
        true => whole_part(raw),
        false => None,
    };
    let text = truncated.as_deref().map_or(raw, str::as_bytes);
    let result = column.text(text, leniency);
    result.map_err(|reason| advised(column, text, reason))
}

/// `1.0` and `1e3` as an integer, as Flink reads them into INT and BIGINT: towards zero. `None` for what is an integer
/// already, or too large.
fn whole_part(number: &[u8]) -> Option<String> {
    if !number.iter().any(|byte| matches!(byte, b'.' | b'e' | b'E')) {
        return None;
    }
    let whole = std::str::from_utf8(number).ok()?.parse::<f64>().ok()?.trunc();
    // Both ends are exact: -2^63 and 2^63.
    (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0)
        .contains(&whole)
        .then(|| format!("{whole:.0}"))
}

/// A nested value as Flink puts it into a STRING: without the spaces between its parts, and without needless escapes.
fn compact(json: &[u8]) -> String {
    let (mut out, mut at) = (Vec::with_capacity(json.len()), 0);
    while let Some(byte) = json.get(at) {
        at += 1;
        match byte {
            b'"' => {
                let Ok(text) = super::scanner::text(json, at) else {
                    break;
                };
                let mut plain = Vec::new();
                unescape(&json[at..text.end], &mut plain);
                // Writing to memory does not fail.
                let _ = serde_json::to_writer(&mut out, &String::from_utf8_lossy(&plain));
                at = text.end + 1;
            }
            b' ' | b'\t' | b'\n' | b'\r' => {}
            other => out.push(*other),
        }
    }
    String::from_utf8(out).unwrap_or_default()
}
