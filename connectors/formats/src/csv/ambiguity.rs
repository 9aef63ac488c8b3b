//! Finds the records and values of a CSV file that have two readings. Pure.
//!
//! The start of a file shows which programs may have written it. For example, `1.234` is ambiguous below a header with `;`,
//! because the spreadsheets that write `;` separate thousands with a point. An option of the table ends each ambiguity.

use super::options::{COMMON_DELIMITERS, CsvOptions, FirstLine};
use super::records::fields;
use super::scanner::RUN_BYTES_MAX;
use crate::advice::csv as csv_advice;
use crate::builder::column::{ColumnBuilder, ColumnValues};
use crate::error::DecodeError;
use arrow::datatypes::DataType;
use memchr::{memchr, memchr_iter, memchr2, memmem};

/// NULL in the output of `mysql --batch`.
pub(super) const NULL_WORD: &[u8] = b"NULL";

/// What a carriage return before a record's line feed is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum FinalReturn {
    #[default]
    LineBreak,
    /// The end of the last value. MySQL does not escape it.
    Value,
    Ambiguous,
}

/// The spellings that have two readings in one file.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Ambiguities {
    /// A backslash may be an escape or text.
    pub(super) backslashes: bool,
    /// Quotes that a field does not need may be part of its text.
    pub(super) quotes: bool,
    /// The word `NULL` may be NULL or text.
    pub(super) null_words: bool,
    /// A binary value may be base64, hexadecimal or the bytes themselves.
    bytes: bool,
    /// The point of `1.234` may separate thousands.
    pub(super) thousands: bool,
    /// A decimal such as `1.23457E+11` may be rounded.
    exponents: bool,
    /// A line without values may be a row of NULLs, or a spreadsheet's empty row.
    empty_rows: bool,
    /// `(3 rows)` may be psql's footer or a value.
    psql_footers: bool,
    /// A line of dashes may be psql's rule or a value.
    psql_rules: bool,
    /// Commas may be text, in a file with another delimiter.
    pub(super) commas: bool,
    pub(super) final_return: FinalReturn,
}

/// What the start of a file shows.
pub(super) struct FileStart<'a> {
    /// The file's first bytes, with at least one record.
    pub(super) head: &'a [u8],
    /// All lines before the first row.
    pub(super) before_rows: &'a [u8],
    /// The line of names; empty if there is none.
    pub(super) header: &'a [u8],
    /// The delimiter that the header or Excel's line `sep=` shows.
    pub(super) delimiter: Option<u8>,
    pub(super) has_separator_line: bool,
    /// The number of fields of a record.
    pub(super) width: usize,
    /// Whether the last field belongs to a string column.
    pub(super) ends_with_text: bool,
}

impl Ambiguities {
    /// Those of a file for which the table has these `options`. The caller sets [`Self::commas`].
    pub(super) fn new(options: &CsvOptions, start: &FileStart<'_>) -> Self {
        let shown = start.delimiter.filter(|_| !options.has_fixed_delimiter);
        let has_header = !start.header.is_empty();
        let has_detected_header = has_header && options.first_line == FirstLine::Detected;
        // Databases write neither the line `sep=` nor carriage returns.
        let may_be_export = !start.has_separator_line && !start.before_rows.contains(&b'\r');
        let may_be_unquoted = may_be_export && !start.before_rows.contains(&b'"');
        let may_be_mysql = may_be_unquoted && shown == Some(b'\t');
        let is_one_text = start.width == 1 && start.ends_with_text;
        let may_be_psql = has_header && is_one_text && shown.is_none() && !options.has_fixed_delimiter;
        let reads_empty_rows =
            is_one_text || options.empty_is_null || options.null_literal.as_deref() == Some(b"");
        let has_semicolons = start.delimiter.unwrap_or(options.delimiter) == b';';
        let is_declared_export = options.quote.is_none() && options.escape == Some(b'\\');
        let final_return = match start.ends_with_text {
            true if is_declared_export && ends_lines_without_return(start.head) => FinalReturn::Value,
            true if may_be_mysql => FinalReturn::Ambiguous,
            _ => FinalReturn::LineBreak,
        };
        Self {
            backslashes: shown == Some(b'\t') && options.escape.is_none() && !start.has_separator_line,
            quotes: may_be_unquoted && matches!(shown, Some(b'\t' | b'|')) && options.quote == Some(b'"'),
            null_words: may_be_mysql && options.null_literal.is_none(),
            bytes: may_be_mysql,
            thousands: shown == Some(b';'),
            exponents: has_detected_header,
            empty_rows: has_detected_header && may_be_export && !has_semicolons && !reads_empty_rows,
            psql_footers: may_be_psql,
            psql_rules: may_be_psql && start.header.starts_with(b" "),
            commas: false,
            final_return,
        }
    }

    /// The length of `input` up to the first quote or carriage return that a run of records must not include.
    pub(super) fn run_length_max(self, input: &[u8]) -> usize {
        let window = &input[..input.len().min(RUN_BYTES_MAX)];
        let first = match (self.quotes, self.final_return != FinalReturn::LineBreak) {
            (true, true) => memchr2(b'"', b'\r', window),
            (true, false) => memchr(b'"', window),
            (false, true) => memchr(b'\r', window),
            (false, false) => None,
        };
        first.unwrap_or(input.len())
    }

    /// Whether a record may be a database's row of `width` NULLs.
    #[inline]
    pub(super) fn may_be_null_row(self, record: &[u8], delimiter: u8, width: usize) -> bool {
        self.empty_rows && record.len() + 1 == width && record.iter().all(|byte| *byte == delimiter)
    }

    /// Whether a record may be the footer or the rule of psql's output.
    #[inline]
    pub(super) fn may_be_psql_line(self, record: &[u8]) -> bool {
        (self.psql_footers && is_psql_footer(record)) || (self.psql_rules && is_psql_rule(record))
    }
}

/// Whether the first line ends in a line feed alone.
fn ends_lines_without_return(head: &[u8]) -> bool {
    memchr(b'\n', head).is_some_and(|newline| !matches!(head[..newline], [.., b'\r' | b'\\']))
}

/// The error for a field that has two readings in the current file.
#[inline]
pub(super) fn ambiguous_value(
    options: &CsvOptions,
    column: &ColumnBuilder,
    text: &[u8],
    quoted: bool,
) -> Option<DecodeError> {
    use ColumnValues as V;
    let ambiguities = &options.ambiguities;
    let error: fn(&ColumnBuilder, &[u8]) -> DecodeError = match column.values {
        V::Decimal(..) if ambiguities.exponents && may_be_rounded(text) => csv_advice::ambiguous_exponent,
        V::Decimal(..) | V::F32(_) | V::F64(_) if ambiguities.thousands && may_have_thousands(text) => {
            csv_advice::ambiguous_point
        }
        V::Text(_) | V::Bytes(_) | V::Nested(_) if ambiguities.null_words && !quoted && text == NULL_WORD => {
            csv_advice::ambiguous_null_word
        }
        // PostgreSQL's `\x00ff` has one reading.
        V::Bytes(_) if ambiguities.bytes && !matches!(text, [] | [b'\\', ..]) => csv_advice::ambiguous_bytes,
        _ => return None,
    };
    (options.unescaped_null() != Some(text)).then(|| error(column, text))
}

/// Whether a number is spelled as `1.234`, `12.345` or `123.456`.
#[inline]
pub(super) fn may_have_thousands(text: &[u8]) -> bool {
    let text = text.trim_ascii();
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    match unsigned {
        [b'1'..=b'9', whole @ .., b'.', a, b, c] => {
            whole.len() <= 2 && whole.iter().chain([a, b, c]).all(u8::is_ascii_digit)
        }
        _ => false,
    }
}

/// Whether a number is spelled as a spreadsheet shows one of twelve or more digits: with at most six of them.
fn may_be_rounded(text: &[u8]) -> bool {
    match text.strip_prefix(b"-").unwrap_or(text) {
        [digits @ .., b'E', b'+', tens @ b'1'..=b'9', ones] => digits.len() <= 7 && [*tens, *ones] > *b"10",
        _ => false,
    }
}

/// Whether a record has one of the sequences that PostgreSQL's text format or `mysql --batch` writes.
pub(super) fn has_escape_sequence(record: &[u8]) -> bool {
    memchr_iter(b'\\', record).any(|at| record.get(at + 1).is_some_and(|next| b"\\0bfnrtv".contains(next)))
}

/// Whether a writer of rows with `width` fields has to quote this field, which is given with its quotes. Text that spans as many
/// delimiters as a row has may be the end of one row and the beginning of the next.
pub(super) fn needs_quotes(written: &[u8], delimiter: u8, width: usize) -> bool {
    let [_, value @ .., _] = written.trim_ascii_end() else {
        return true;
    };
    let spans_rows = value.contains(&b'\n') && memchr_iter(delimiter, value).count() + 1 >= width;
    let is_special = |byte: &u8| *byte == delimiter || b"\r\n\"".contains(byte);
    !spans_rows && (value.is_empty() || value.iter().any(is_special))
}

/// Whether a record is `(1 row)`, `(2 rows)` and so on.
pub(crate) fn is_psql_footer(record: &[u8]) -> bool {
    let count = record
        .strip_prefix(b"(")
        .and_then(|rest| rest.strip_suffix(b" rows)").or(rest.strip_suffix(b" row)")));
    count.is_some_and(|count| !count.is_empty() && count.iter().all(u8::is_ascii_digit))
}

/// Whether a record is such as `----+----`.
pub(crate) fn is_psql_rule(record: &[u8]) -> bool {
    record.starts_with(b"---") && record.iter().all(|byte| matches!(byte, b'-' | b'+'))
}

/// A delimiter that the table allows instead of its own, and that splits a line into one field for each column.
pub(super) fn other_delimiter(options: &CsvOptions, width: usize, line: &[u8]) -> Option<(u8, &'static str)> {
    COMMON_DELIMITERS.into_iter().find(|(byte, _)| {
        *byte != options.delimiter
            && options.allows_delimiter(*byte)
            && line.contains(byte)
            && fields(&options.with_delimiter(*byte), line).len() == width
    })
}

/// The spelling of the other delimiter, if a record such as `Anna;12,50` is a row both with commas and with that delimiter. Each
/// comma must look like a part of a number or of a sentence.
pub(super) fn rival_delimiter(
    options: &CsvOptions,
    types: &[&DataType],
    record: &[u8],
) -> Option<&'static str> {
    let width = types.len();
    let is_text = |at: usize| {
        let is_in_number = matches!(
            record[at.saturating_sub(1)..],
            [b'0'..=b'9', b',', b'0'..=b'9', ..]
        );
        is_in_number || record[at..].starts_with(b", ")
    };
    // The members of nested columns are separated by `;`.
    if width == 1 || types.iter().any(|kind| kind.is_nested()) || !memchr_iter(b',', record).all(is_text) {
        return None;
    }
    let (delimiter, spelled) = other_delimiter(options, width, record)?;
    let is_number = |field: &[u8]| field.iter().all(|byte| b"0123456789+-., ".contains(byte));
    let values = fields(&options.with_delimiter(delimiter), record);
    let has_numbers = types
        .iter()
        .zip(&values)
        .all(|(kind, value)| !kind.is_numeric() || is_number(value));
    (has_numbers && fields(options, record).len() == width).then_some(spelled)
}

/// Whether a text is such as `(a,b)`, as PostgreSQL writes a row of `width` fields.
pub(super) fn may_be_postgres_row(text: &[u8], width: usize) -> bool {
    let [b'(', inner @ .., b')'] = text else {
        return false;
    };
    // `(1,2);(3,4)` has two members in brackets.
    width > 1 && memchr_iter(b',', inner).count() + 1 >= width && memmem::find(inner, b");").is_none()
}
