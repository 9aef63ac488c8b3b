//! Fills one column from the fields of a run of CSV records, in one loop for its type. Pure.
//!
//! The loops read the usual spellings. Every other field, NULLs among them, goes to the reader that knows them all, and a
//! field that is no value at all ends the column: its record is read by itself, which says what is wrong.

use super::options::CsvOptions;
use super::scanner::Cuts;
use crate::builder::column::{Column, Texts, Values};
use crate::builder::digits::{self, Days};
use crate::builder::nested::{Damage, split};
use arrow::datatypes::TimeUnit;
use holdfast_dataflow::text::time::Separator;
use memchr::memchr;
use std::borrow::Cow;

/// The fields of one column.
#[derive(Clone, Copy)]
pub(crate) struct Fields<'a> {
    pub input: &'a [u8],
    pub cuts: &'a Cuts,
    /// Fields of a record.
    pub width: usize,
    /// Which of them this column is.
    pub index: usize,
    pub records: usize,
    pub quote: Option<u8>,
    /// Blanks before a field are no part of it.
    pub has_blanks: bool,
}

impl<'a> Fields<'a> {
    /// Where a record's field begins and ends, without its quotes.
    #[inline(always)]
    fn place(&self, record: usize) -> (usize, usize) {
        let at = record * self.width + self.index;
        let (mut begin, mut end) = (
            self.cuts.begins[at] as usize,
            self.cuts.begins[at + 1] as usize - 1,
        );
        if self.index + 1 == self.width && end > begin && self.input[end - 1] == b'\r' {
            end -= 1;
        }
        while self.has_blanks && begin < end && self.input[begin] == b' ' {
            begin += 1;
        }
        if self.cuts.has_quotes && end > begin && Some(self.input[begin]) == self.quote {
            begin += 1;
            end -= 1;
        }
        (begin, end)
    }

    #[inline]
    fn text(&self, record: usize) -> &'a [u8] {
        let (begin, end) = self.place(record);
        &self.input[begin..end]
    }

    /// Whether a quote stands in the text of a field, which must be in quotes then.
    #[inline]
    fn has_inner_quote(&self, text: &[u8]) -> bool {
        self.cuts.has_quotes && self.quote.is_some_and(|quote| memchr(quote, text).is_some())
    }

    /// A field with its doubled quotes made single, and whether it is in quotes.
    fn value(&self, record: usize) -> (Cow<'a, [u8]>, bool) {
        let text = self.text(record);
        let first = self.input[self.cuts.begins[record * self.width + self.index] as usize];
        let quoted = self.cuts.has_quotes && Some(first) == self.quote;
        if !self.has_inner_quote(text) {
            return (Cow::Borrowed(text), quoted);
        }
        let mut skip = false;
        let single = text.iter().copied().filter(|byte| {
            skip = Some(*byte) == self.quote && !skip;
            !skip
        });
        (Cow::Owned(single.collect()), quoted)
    }
}

/// Appends the fields to a column until one is no value; returns how many were.
pub(crate) fn fill(column: &mut Column, fields: Fields<'_>, options: &CsvOptions, days: &mut Days) -> usize {
    let null = options.null_literal.as_deref();
    // A number may stand for NULL.
    let only_slowly = !column.is_text() && null.is_some_and(|null| null.iter().any(u8::is_ascii_digit));
    let mut record = 0;
    loop {
        if !only_slowly {
            record = run(&mut column.values, fields, record, null, days);
        }
        if record == fields.records {
            return record;
        }
        let (text, quoted) = fields.value(record);
        let result = match column.values {
            Values::Nested(_) => put_nested(column, options, &text, quoted, &mut Damage::new(false)),
            _ => put(column, options, &text, quoted),
        };
        if result.is_err() {
            return record;
        }
        record += 1;
    }
}

/// Appends one field, which may be NULL.
#[inline]
pub(crate) fn put(
    column: &mut Column,
    options: &CsvOptions,
    text: &[u8],
    quoted: bool,
) -> Result<(), String> {
    // As in Flink, NULL's text may be in quotes. Only nothing in quotes is something else than nothing.
    let null = options.null_literal.as_deref();
    if null == Some(text) && !(quoted && text.is_empty()) {
        return column.null();
    }
    if !column.is_text() && text.iter().all(|byte| *byte == b' ') {
        return column.null();
    }
    column.text(text, Separator::Any)
}

/// Appends a field that holds the members of an `ARRAY` or a `ROW`. As in Flink, an empty one is an empty array, or no row.
pub(crate) fn put_nested(
    column: &mut Column,
    options: &CsvOptions,
    text: &[u8],
    quoted: bool,
    damage: &mut Damage,
) -> Result<(), String> {
    let is_null = options.null_literal.as_deref() == Some(text) && !(quoted && text.is_empty());
    let nested = match &mut column.values {
        Values::Nested(nested) if !(is_null || (nested.is_row() && text.is_empty())) => nested,
        _ => return column.null(),
    };
    let (is_row, width) = (nested.is_row(), nested.columns.len());
    let mut count = 0;
    for member in split(text, &options.element_delimiter).filter(|_| !text.is_empty()) {
        if let Some(inner) = nested.columns.get_mut(if is_row { count } else { 0 }) {
            let member = if options.trim { member.trim_ascii() } else { member };
            let result = match options.empty_is_null && member.is_empty() {
                true => inner.null(),
                false => put(inner, options, member, false),
            };
            damage.settle(inner, result)?;
        }
        count += 1;
    }
    if is_row && count != width {
        let (name, between) = (&column.name, String::from_utf8_lossy(&options.element_delimiter));
        damage.bear(format!(
            "column '{name}' is a ROW of {width} fields, and '{between}' divides its text into {count}"
        ))?;
        nested.columns.iter_mut().skip(count).try_for_each(Column::null)?;
    }
    nested.end_value();
    Ok(())
}

/// Appends the fields from one record on as long as they have the usual spelling; returns which one does not.
fn run(values: &mut Values, fields: Fields<'_>, from: usize, null: Option<&[u8]>, days: &mut Days) -> usize {
    let input = fields.input;
    let signed = |begin, end| digits::signed(input, begin, end);
    match values {
        Values::I8(v) => each(v, fields, from, |begin, end| {
            i8::try_from(signed(begin, end)?).ok()
        }),
        Values::I16(v) => each(v, fields, from, |begin, end| {
            i16::try_from(signed(begin, end)?).ok()
        }),
        Values::I32(v) => each(v, fields, from, |begin, end| {
            i32::try_from(signed(begin, end)?).ok()
        }),
        Values::I64(v) => each(v, fields, from, signed),
        Values::F32(v) => each(v, fields, from, |begin, end| float(&input[begin..end])),
        Values::F64(v) => each(v, fields, from, |begin, end| float(&input[begin..end])),
        Values::Decimal(v, precision, scale) => {
            let limit = 10i64.checked_pow(u32::from(*precision)).unwrap_or(i64::MAX);
            each(v, fields, from, |begin, end| {
                let value = digits::decimal(input, begin, end, *scale as usize)?;
                (value.abs() < limit).then_some(i128::from(value))
            })
        }
        Values::Date(v) => each(v, fields, from, |begin, end| {
            (end - begin == 10).then(|| i32::try_from(days.date(input, begin)?).ok())?
        }),
        Values::Timestamp(v, unit, zone) => {
            let digits = match unit {
                TimeUnit::Second => 0,
                TimeUnit::Millisecond => 3,
                TimeUnit::Microsecond => 6,
                TimeUnit::Nanosecond => 9,
            };
            let zone = *zone;
            each(v, fields, from, |begin, end| {
                let marked = zone && end > begin && input[end - 1] == b'Z';
                days.timestamp(input, begin, end - usize::from(marked), digits)
            })
        }
        Values::Text(texts) => each_text(texts, fields, from, null),
        Values::Bool(_) | Values::Bytes(_) | Values::Time32(..) | Values::Time64(..) | Values::Nested(_) => {
            from
        }
    }
}

#[inline]
fn each<T>(
    values: &mut Vec<T>,
    fields: Fields<'_>,
    from: usize,
    mut read: impl FnMut(usize, usize) -> Option<T>,
) -> usize {
    values.reserve(fields.records - from);
    for record in from..fields.records {
        let (begin, end) = fields.place(record);
        match read(begin, end) {
            Some(value) => values.push(value),
            None => return record,
        }
    }
    fields.records
}

/// Numbers that begin with a digit or a minus; there are words, too.
#[inline]
fn float<T: lexical_core::FromLexical>(text: &[u8]) -> Option<T> {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    let is_number = unsigned.first().is_some_and(u8::is_ascii_digit);
    is_number.then(|| lexical_core::parse(text).ok())?
}

fn each_text(texts: &mut Texts, fields: Fields<'_>, from: usize, null: Option<&[u8]>) -> usize {
    let begin = texts.bytes.len();
    texts.offsets.reserve(fields.records - from);
    let mut read = fields.records;
    for record in from..fields.records {
        let text = fields.text(record);
        if null == Some(text) || fields.has_inner_quote(text) {
            read = record;
            break;
        }
        push(texts, fields.input, fields.place(record).0, text.len());
    }
    if texts.bytes[begin..].is_ascii() {
        return read;
    }
    let is_text = |record: &usize| std::str::from_utf8(fields.text(*record)).is_ok();
    let valid = (from..read).take_while(is_text).count();
    texts.truncate(texts.len() - (read - from - valid));
    from + valid
}

/// Short texts are copied with as much behind them as makes sixteen bytes, which takes one instruction.
#[inline]
fn push(texts: &mut Texts, input: &[u8], begin: usize, length: usize) {
    match input[begin..].first_chunk::<16>() {
        Some(chunk) if length <= 16 => {
            let end = texts.bytes.len() + length;
            texts.bytes.extend_from_slice(chunk);
            texts.bytes.truncate(end);
        }
        _ => texts.bytes.extend_from_slice(&input[begin..begin + length]),
    }
    texts.end_value();
}
