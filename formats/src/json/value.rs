//! A JSON value into a column, as Flink converts it. Pure.

use super::object::Value;
use super::scanner::unescape;
use crate::advice;
use crate::builder::column::{Column, Values};
use crate::builder::digits::Days;
use crate::builder::lenient::split_offset;
use crate::cdc::connect::{self, Encoding};
use arrow::datatypes::TimeUnit;
use holdfast_dataflow::text::time::{self, Separator};

/// How values are converted, and room to do so.
pub(crate) struct Scratch {
    /// What stands between date and time.
    separator: Separator,
    text: Vec<u8>,
    /// The last day of each column.
    days: Vec<Days>,
    /// Halves of surrogate pairs since somebody looked.
    pub(crate) halves: u64,
}

impl Scratch {
    pub(crate) fn new(separator: Separator, columns: usize) -> Self {
        Self {
            separator,
            text: Vec::new(),
            days: (0..columns).map(|_| Days::default()).collect(),
            halves: 0,
        }
    }

    /// Appends a value that is what most are: a number, a text without escapes, a time as this program writes it.
    /// `false` if it is none of these.
    #[inline(always)]
    pub(crate) fn put_usual(&mut self, values: &mut Values, column: usize, value: Value<'_>) -> bool {
        match (value, values) {
            (Value::Number(_, Some(whole)), Values::I64(values)) => values.push(whole),
            (Value::Number(_, Some(whole)), Values::I32(values)) => match i32::try_from(whole) {
                Ok(whole) => values.push(whole),
                Err(_) => return false,
            },
            (Value::Number(text, _), Values::F64(values)) => match lexical_core::parse(text) {
                Ok(number) => values.push(number),
                Err(_) => return false,
            },
            (Value::Boolean(text), Values::Bool(values)) => values.push(text == b"true"),
            (Value::Text(text), Values::Text(texts)) => texts.push(text),
            (Value::Text(text), Values::Timestamp(values, unit, zone)) => {
                let mark = if self.separator == Separator::T {
                    b'T'
                } else {
                    b' '
                };
                let is_utc = *zone && text.last() == Some(&b'Z');
                let end = text.len() - usize::from(is_utc);
                let digits = match unit {
                    TimeUnit::Second => 0,
                    TimeUnit::Millisecond => 3,
                    TimeUnit::Microsecond => 6,
                    TimeUnit::Nanosecond => 9,
                };
                let time = self.days[column].timestamp(text, 0, end, digits);
                match time.filter(|_| text.get(10) == Some(&mark)) {
                    Some(time) => values.push(time),
                    None => return false,
                }
            }
            _ => return false,
        }
        true
    }

    /// Appends a value to a column.
    pub(crate) fn put(&mut self, column: &mut Column, value: Value<'_>) -> Result<(), String> {
        let value = match value {
            Value::Null => return column.null(),
            Value::Escaped(raw) => {
                self.text.clear();
                self.halves += unescape(raw, &mut self.text);
                Value::Text(&self.text)
            }
            value => value,
        };
        if (column.encoding.current != Encoding::Plain || matches!(value, Value::Nested(_)))
            && let Some(result) = connect::put_json(column, value)
        {
            return result;
        }
        match value {
            Value::Null => column.null(),
            Value::Text(text) | Value::Escaped(text) => text_into(column, text, self.separator),
            Value::Number(raw, _) => number_into(column, raw, self.separator),
            Value::Boolean(raw) => column.text(raw, self.separator),
            Value::Nested(raw) if column.is_text() => column.text(compact(raw).as_bytes(), self.separator),
            Value::Nested(raw) => Err(column.refuse(raw) + "; declare the column STRING"),
        }
    }
}

fn text_into(column: &mut Column, text: &[u8], separator: Separator) -> Result<(), String> {
    let Err(reason) = column.text(text, separator) else {
        return Ok(());
    };
    let Values::Timestamp(values, unit, zone) = &mut column.values else {
        return Err(advised(column, text, reason));
    };
    if let Some((clock, offset)) = split_offset(text) {
        let instant = zone
            .then(|| time::parse_timestamp(clock, separator, false))
            .flatten();
        let value = instant.and_then(|(seconds, nanos)| time::to_unit(seconds - offset, nanos, *unit));
        if let Some(value) = value {
            values.push(value);
            return Ok(());
        }
    }
    match time_hint(text, separator, *zone) {
        "" => Err(advised(column, text, reason)),
        hint => Err(reason + hint),
    }
}

/// The reason why a text is no value of a column, with what reads it.
#[cold]
fn advised(column: &Column, text: &[u8], reason: String) -> String {
    let is_empty = text.trim_ascii().is_empty();
    let is_number = lexical_core::parse::<f64>(text).is_ok();
    if matches!(column.values, Values::Decimal(..)) && !is_number && advice::base64_number(text).is_some() {
        return format!(
            "{reason}; if it is in base64, as Debezium and Kafka Connect write decimals, and the column has the source's scale, \
             set 'json.decimal.handling.mode' = 'precise'"
        );
    }
    match advice::of_value(&column.name, column.data_type(), text).filter(|_| !is_empty) {
        Some(advice) => format!("{reason}; {advice}"),
        None => reason,
    }
}

/// What reads a text that is no timestamp here.
fn time_hint(text: &[u8], separator: Separator, zone: bool) -> &'static str {
    let (clock, has_offset) = split_offset(text).map_or((text, false), |(clock, _)| (clock, true));
    let other = match separator {
        Separator::Space => Separator::T,
        _ => Separator::Space,
    };
    let needs_other = time::parse_timestamp(clock, other, false).is_some();
    let needs_zone = has_offset && !zone;
    match (needs_other, needs_zone, separator) {
        (true, false, Separator::Space) => {
            "; 'json.timestamp-format.standard' = 'ISO-8601' reads times with a 'T'"
        }
        (true, false, _) => "; 'json.timestamp-format.standard' = 'SQL' reads times with a blank",
        (true, true, Separator::Space) => {
            "; it is an instant: declare the column TIMESTAMP_LTZ, and set 'json.timestamp-format.standard' = 'ISO-8601', \
             which reads times with a 'T'"
        }
        (_, true, _) => "; it is an instant: declare the column TIMESTAMP_LTZ",
        _ => "",
    }
}

fn number_into(column: &mut Column, raw: &[u8], separator: Separator) -> Result<(), String> {
    let truncated = match column.takes_whole_part() {
        true => whole_part(raw),
        false => None,
    };
    let text = truncated.as_deref().map_or(raw, str::as_bytes);
    let result = column.text(text, separator);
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

/// A nested value as Flink puts it into a STRING: without the blanks between its parts, and without needless escapes.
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
