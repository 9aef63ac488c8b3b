//! Fills one column from the fields of a run of CSV records, in one loop for its type. Pure.
//!
//! The loops parse the common spellings. Every other field, including NULL, goes to the general parser. An invalid field ends
//! the run: its record is then decoded on its own, which reports the error.

use super::ambiguity::{NULL_WORD, ambiguous_value, may_be_postgres_row, may_have_thousands};
use super::arrays::{is_foreign_array, postgres_elements, unescaped};
use super::options::{CsvOptions, DATABASE_NULL};
use super::scanner::FieldOffsets;
use crate::advice::csv::{ambiguous_array, ambiguous_row};
use crate::builder::column::{ByteValues, ColumnBuilder, ColumnValues};
use crate::builder::digits::{self, DateCache};
use crate::builder::nested::{IgnoredErrors, split};
use crate::error::DecodeError;
use holdfast_common::short_copy::append_prefix;
use holdfast_dataflow::text::Leniency;
use memchr::memchr;
use std::borrow::Cow;

/// The fields of one column.
#[derive(Clone, Copy)]
pub(crate) struct FieldRun<'a> {
    pub input: &'a [u8],
    pub run_offsets: &'a FieldOffsets,
    /// Fields of a record.
    pub width: usize,
    /// Which of them this column is.
    pub index: usize,
    pub records: usize,
    pub quote: Option<u8>,
    /// Spaces before a field are not part of it.
    pub has_padding: bool,
}

impl<'a> FieldRun<'a> {
    /// Where a record's field begins and ends, without its quotes.
    #[inline(always)]
    fn position(&self, record: usize) -> (usize, usize) {
        let at = record * self.width + self.index;
        let (mut begin, mut end) = (
            self.run_offsets.begins[at] as usize,
            self.run_offsets.begins[at + 1] as usize - 1,
        );
        if self.index + 1 == self.width && end > begin && self.input[end - 1] == b'\r' {
            end -= 1;
        }
        while self.has_padding && begin < end && self.input[begin] == b' ' {
            begin += 1;
        }
        if self.run_offsets.has_quotes && end > begin && Some(self.input[begin]) == self.quote {
            begin += 1;
            end -= 1;
        }
        (begin, end)
    }

    /// Calls `read` with the position of each field from a record on, until it returns `false`. Returns that record.
    #[inline(always)]
    fn while_read(&self, from: usize, mut read: impl FnMut(usize, usize) -> bool) -> usize {
        if self.has_padding || self.run_offsets.has_quotes {
            for record in from..self.records {
                let (begin, end) = self.position(record);
                if !read(begin, end) {
                    return record;
                }
            }
            return self.records;
        }
        let (begins, input, width) = (&self.run_offsets.begins[..], self.input, self.width);
        let (is_last, mut at) = (self.index + 1 == width, from * width + self.index);
        for record in from..self.records {
            let (begin, mut end) = (begins[at] as usize, begins[at + 1] as usize - 1);
            if is_last && end > begin && input[end - 1] == b'\r' {
                end -= 1;
            }
            if !read(begin, end) {
                return record;
            }
            at += width;
        }
        self.records
    }

    #[inline]
    fn text(&self, record: usize) -> &'a [u8] {
        let (begin, end) = self.position(record);
        &self.input[begin..end]
    }

    /// Whether a field contains a quote. Such a field is always quoted.
    #[inline]
    fn has_inner_quote(&self, text: &[u8]) -> bool {
        self.run_offsets.has_quotes && self.quote.is_some_and(|quote| memchr(quote, text).is_some())
    }

    /// A field with its doubled quotes made single, and whether it is in quotes.
    fn value(&self, record: usize) -> (Cow<'a, [u8]>, bool) {
        let text = self.text(record);
        let first = self.input[self.run_offsets.begins[record * self.width + self.index] as usize];
        let quoted = self.run_offsets.has_quotes && Some(first) == self.quote;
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

/// Appends the fields to a column up to the first invalid one, and returns their number.
pub(crate) fn fill(
    column: &mut ColumnBuilder,
    mut fields: FieldRun<'_>,
    options: &CsvOptions,
    days: &mut DateCache,
) -> usize {
    let input = fields.input;
    // The loops would take these ambiguous values for common spellings.
    fields.records = match column.values {
        ColumnValues::Text(_) if options.ambiguities.null_words => {
            fields.while_read(0, |begin, end| input[begin..end] != *NULL_WORD)
        }
        ColumnValues::Decimal(..) | ColumnValues::F32(_) | ColumnValues::F64(_)
            if options.ambiguities.thousands =>
        {
            fields.while_read(0, |begin, end| !may_have_thousands(&input[begin..end]))
        }
        _ => fields.records,
    };
    let null = options.unescaped_null();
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
        if (!quoted && options.is_ambiguous_null(&text))
            || ambiguous_value(options, column, &text, quoted).is_some()
        {
            return record;
        }
        let result = match column.values {
            ColumnValues::Nested(_) => {
                put_nested(column, options, &text, quoted, &mut IgnoredErrors::new(false))
            }
            _ => put(column, null, &text, quoted),
        };
        if result.is_err() {
            return record;
        }
        record += 1;
    }
}

/// Appends one field. `null` is the spelling of NULL.
#[inline]
pub(crate) fn put(
    column: &mut ColumnBuilder,
    null: Option<&[u8]>,
    text: &[u8],
    quoted: bool,
) -> Result<(), DecodeError> {
    // As in Flink, NULL's text may be in quotes. Only nothing in quotes is something else than nothing.
    if null == Some(text) && !(quoted && text.is_empty()) {
        return column.null();
    }
    if !column.is_text() && text.iter().all(|byte| *byte == b' ') {
        return column.null();
    }
    column.text(text, Leniency::Csv)
}

/// Appends a field that holds the members of an `ARRAY` or a `ROW`. As in Flink, an empty one is an empty array, or no row.
pub(crate) fn put_nested(
    column: &mut ColumnBuilder,
    options: &CsvOptions,
    text: &[u8],
    quoted: bool,
    ignored: &mut IgnoredErrors,
) -> Result<(), DecodeError> {
    let is_null = options.unescaped_null() == Some(text) && !(quoted && text.is_empty());
    let nested = match &mut column.values {
        ColumnValues::Nested(nested) if !(is_null || (nested.is_row() && text.is_empty())) => nested,
        _ => return column.null(),
    };
    let (is_row, width) = (nested.is_row(), nested.columns.len());
    if !is_row && !options.has_fixed_element_delimiter && matches!(text, [b'{' | b'[', ..]) {
        let inner = &mut nested.columns[0];
        if inner.is_text() && is_foreign_array(text) {
            return Err(ambiguous_array(&column.name, text));
        }
        if let Some(elements) = postgres_elements(text) {
            for element in elements {
                let result = match element {
                    b"NULL" => inner.null(),
                    [b'"', quoted @ .., b'"'] => inner.text(&unescaped(quoted), Leniency::Csv),
                    _ => inner.text(element, Leniency::Csv),
                };
                ignored.handle_error(inner, result)?;
            }
            nested.end_value();
            return Ok(());
        }
    }
    if is_row && !options.has_fixed_element_delimiter && may_be_postgres_row(text, width) {
        return Err(ambiguous_row(&column.name, text));
    }
    let mut count = 0;
    for member in split(text, &options.element_delimiter).filter(|_| !text.is_empty()) {
        if let Some(inner) = nested.columns.get_mut(if is_row { count } else { 0 }) {
            let member = if options.trim { member.trim_ascii() } else { member };
            let result = match options.empty_is_null && member.is_empty() {
                true => inner.null(),
                false => put(inner, options.null_literal.as_deref(), member, false),
            };
            ignored.handle_error(inner, result)?;
        }
        count += 1;
    }
    if is_row && count != width {
        let (name, between) = (&column.name, String::from_utf8_lossy(&options.element_delimiter));
        ignored.tolerate(DecodeError::InvalidValue(format!(
            "column '{name}' is a ROW of {width} fields, but splitting its text at '{between}' gives {count}"
        )))?;
        nested
            .columns
            .iter_mut()
            .skip(count)
            .try_for_each(ColumnBuilder::null)?;
    }
    nested.end_value();
    Ok(())
}

/// Appends the fields from record `from` on while they have a common spelling. Returns the first record that does not.
fn run(
    values: &mut ColumnValues,
    fields: FieldRun<'_>,
    from: usize,
    null: Option<&[u8]>,
    days: &mut DateCache,
) -> usize {
    let input = fields.input;
    let signed = |begin, end| digits::signed(input, begin, end);
    match values {
        ColumnValues::I8(v) => each(v, fields, from, |begin, end| {
            i8::try_from(signed(begin, end)?).ok()
        }),
        ColumnValues::I16(v) => each(v, fields, from, |begin, end| {
            i16::try_from(signed(begin, end)?).ok()
        }),
        ColumnValues::I32(v) => each(v, fields, from, |begin, end| {
            i32::try_from(signed(begin, end)?).ok()
        }),
        ColumnValues::I64(v) => each(
            v,
            fields,
            from,
            #[inline(always)]
            |begin, end| digits::signed(input, begin, end),
        ),
        ColumnValues::F32(v) => each(v, fields, from, |begin, end| float(&input[begin..end])),
        ColumnValues::F64(v) => each(v, fields, from, |begin, end| float(&input[begin..end])),
        ColumnValues::Decimal(v, precision, scale) => {
            let limit = 10i64.checked_pow(u32::from(*precision)).unwrap_or(i64::MAX);
            each(v, fields, from, |begin, end| {
                let value = digits::decimal(input, begin, end, *scale as usize)?;
                (value.abs() < limit).then_some(i128::from(value))
            })
        }
        ColumnValues::Date(v) => each(v, fields, from, |begin, end| {
            (end - begin == 10).then(|| i32::try_from(days.date(input, begin)?).ok())?
        }),
        ColumnValues::Timestamp(v, unit, zone) => {
            let digits = digits::precision(*unit);
            let zone = *zone;
            // In a busy stream, neighbours often have the same time. The two ends of a timestamp cover all of it.
            let (mut last_text, mut last_value) = ((0, [0; 16], [0; 16]), 0);
            each(
                v,
                fields,
                from,
                #[inline(always)]
                |begin, end| {
                    let field = input.get(begin..end)?;
                    let text = (
                        field.len(),
                        *field.first_chunk::<16>()?,
                        *field.last_chunk::<16>()?,
                    );
                    if text != last_text {
                        let marked = zone && input[end - 1] == b'Z';
                        last_value = days.timestamp(input, begin, end - usize::from(marked), digits)?;
                        last_text = text;
                    }
                    Some(last_value)
                },
            )
        }
        ColumnValues::Text(texts) => each_text(texts, fields, from, null),
        ColumnValues::Bool(_)
        | ColumnValues::Bytes(_)
        | ColumnValues::Time32(..)
        | ColumnValues::Time64(..)
        | ColumnValues::Nested(_) => from,
    }
}

#[inline]
fn each<T>(
    values: &mut Vec<T>,
    fields: FieldRun<'_>,
    from: usize,
    mut read: impl FnMut(usize, usize) -> Option<T>,
) -> usize {
    values.reserve(fields.records - from);
    // In a local variable, the vector's length stays in a register.
    let mut own = std::mem::take(values);
    let done = fields.while_read(
        from,
        #[inline(always)]
        |begin, end| read(begin, end).map(|value| own.push(value)).is_some(),
    );
    *values = own;
    done
}

/// Numbers that begin with a digit or a minus; there are words, too.
#[inline]
fn float<T: lexical_core::FromLexical>(text: &[u8]) -> Option<T> {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    let is_number = unsigned.first().is_some_and(u8::is_ascii_digit);
    is_number.then(|| lexical_core::parse(text).ok())?
}

fn each_text(texts: &mut ByteValues, fields: FieldRun<'_>, from: usize, null: Option<&[u8]>) -> usize {
    let begin = texts.bytes.len();
    texts.offsets.reserve(fields.records - from);
    let read = fields.while_read(
        from,
        #[inline(always)]
        |begin, end| {
            let text = &fields.input[begin..end];
            // Unlike the length, the first byte makes a predictable branch.
            let is_database_null = fields.input[begin] == b'\\' && text == DATABASE_NULL;
            let is_plain = null != Some(text) && !is_database_null && !fields.has_inner_quote(text);
            if is_plain {
                push(texts, fields.input, begin, text.len());
            }
            is_plain
        },
    );
    if texts.bytes[begin..].is_ascii() {
        return read;
    }
    let is_text = |record: &usize| std::str::from_utf8(fields.text(*record)).is_ok();
    let valid = (from..read).take_while(is_text).count();
    texts.truncate(texts.len() - (read - from - valid));
    from + valid
}

/// Most columns have either short or long strings, so the branch is predictable.
#[inline(always)]
fn push(texts: &mut ByteValues, input: &[u8], begin: usize, length: usize) {
    match length {
        ..=16 => append_prefix::<16>(&mut texts.bytes, &input[begin..], length),
        _ => append_prefix::<96>(&mut texts.bytes, &input[begin..], length),
    }
    texts.end_value();
}
