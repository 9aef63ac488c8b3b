//! Advice for a CSV record that cannot be decoded: the option or declaration that reads it. Pure.

use crate::builder::column::ColumnBuilder;
use crate::csv::header::CsvLayout;
use crate::csv::options::{COMMON_DELIMITERS, CsvOptions, FirstLine};
use crate::csv::records::fields;
use crate::error::DecodeError;

/// Common spellings of NULL.
const NULLS: [&str; 14] = [
    "null", "\\n", "n/a", "na", "#n/a", "none", "nil", "nan", "-", "--", "?", ".", "(null)", "<null>",
];

/// Adds advice to the error for a field that is not a valid value of its column.
#[cold]
pub(crate) fn of_value(
    column: &ColumnBuilder,
    options: &CsvOptions,
    text: &[u8],
    reason: DecodeError,
) -> DecodeError {
    let shown = String::from_utf8_lossy(text);
    let shown = shown.trim();
    if column.is_text() {
        return reason.with_advice(encoding(text));
    }
    // A spreadsheet's errors are such as '#DIV/0!' and '#NAME?'.
    let is_error = shown.starts_with('#') && shown.ends_with(['!', '?']);
    let is_null = is_error || NULLS.iter().any(|null| shown.eq_ignore_ascii_case(null));
    if is_null && options.null_literal.is_none() {
        let literal = super::literal(&String::from_utf8_lossy(text));
        return reason.with_advice(format_args!("'csv.null-literal' = {literal} reads it as NULL"));
    }
    match super::of_value(&column.name, column.data_type(), text) {
        Some(advice) if !shown.is_empty() => reason.with_advice(advice),
        _ => reason,
    }
}

/// The error for an unquoted `\N` in a file whose table has neither a NULL literal nor an escape character.
#[cold]
pub(crate) fn ambiguous_null(column: &ColumnBuilder) -> DecodeError {
    let reason = DecodeError::InvalidValue(format!(
        "column '{}': '\\N' may be a database's NULL; if it is, set 'csv.null-literal' = '\\N', and also \
         'csv.escape-character' = '\\' for MySQL's INTO OUTFILE or PostgreSQL's text format",
        column.name
    ));
    match column.is_text() {
        true => reason.with_advice("if it is text, set another literal, such as 'csv.null-literal' = ''"),
        false => reason,
    }
}

/// The error for a line that has names of the table's columns, but is not certain to be a header.
#[cold]
pub(crate) fn ambiguous_line(record: &[u8]) -> DecodeError {
    let shown: String = String::from_utf8_lossy(record).chars().take(80).collect();
    DecodeError::Malformed(format!(
        "'{shown}' has column names, and may be a header or a row; if the file has a header, set 'csv.skip-header' = 'true'; \
         if it has none, set 'csv.skip-header' = 'false'"
    ))
}

/// The error for a backslash in a file whose header shows tabs, as that of PostgreSQL's text format does.
#[cold]
pub(crate) fn ambiguous_backslash() -> DecodeError {
    DecodeError::Malformed(
        "the record has a backslash that may be an escape; if it is, as in PostgreSQL's text format, set \
         'csv.escape-character' = '\\' and 'csv.disable-quote-character' = 'true'; if it is text, set \
         'csv.field-delimiter' = '\\t'"
            .to_owned(),
    )
}

/// The error for a field in quotes that it does not need, in such a file.
#[cold]
pub(crate) fn ambiguous_quotes() -> DecodeError {
    DecodeError::Malformed(
        "a field's quotes may be part of its text; if they are, as in PostgreSQL's text format, set \
         'csv.disable-quote-character' = 'true'; if they enclose it, set 'csv.field-delimiter' = '\\t'"
            .to_owned(),
    )
}

/// The error for a field of an `ARRAY<STRING>` column that is an array in a database's notation, or Flink's array of one string.
#[cold]
pub(crate) fn ambiguous_array(column: &str, text: &[u8]) -> DecodeError {
    let shown: String = String::from_utf8_lossy(text).chars().take(80).collect();
    DecodeError::InvalidValue(format!(
        "column '{column}': '{shown}' may be an array of PostgreSQL or JSON; if it is, declare the column STRING; if its \
         brackets are text, set 'csv.array-element-delimiter' = ';'"
    ))
}

/// Advice for a skipped header that has the table's columns at other positions.
pub(crate) fn of_reordered_header(header: &str) -> String {
    format!(
        "the header '{header}' has the table's columns in another order, and 'csv.ignore-first-line' matches them by \
         position: 'csv.skip-header' = 'true' matches them by name"
    )
}

/// Advice for a field that is not valid UTF-8.
fn encoding(text: &[u8]) -> &'static str {
    if text.contains(&0) {
        return "check that the file is UTF-8 text";
    }
    "it is probably Windows-1252, as Excel's 'CSV' is: save the file as 'CSV UTF-8', or convert it with iconv -f \
     WINDOWS-1252 -t UTF-8"
}

/// The error of a record that has not as many fields as it should.
#[cold]
pub(crate) fn field_count_mismatch(found: usize, layout: &CsvLayout) -> DecodeError {
    let plural = |count: usize| if count == 1 { "" } else { "s" };
    let width = layout.fields.len();
    let wanted = match !layout.names.is_empty() {
        true => format!("the header has {width}"),
        false => format!("the table has {width} column{}", plural(width)),
    };
    DecodeError::Malformed(format!("the record has {found} field{}, {wanted}", plural(found)))
}

/// Adds advice that follows from the whole record, such as a wrong delimiter or a header.
#[cold]
pub(crate) fn of_record(
    options: &CsvOptions,
    layout: &CsvLayout,
    record: &[u8],
    line: u64,
    reason: DecodeError,
) -> DecodeError {
    if !record.is_empty() && record == layout.ambiguous_line {
        return reason;
    }
    let width = layout.fields.len();
    let found = count(options, record);
    if found != width
        && let Some(delimiter) = other_delimiter(options, record, |count| count == width)
    {
        let reason = field_count_mismatch(found, layout);
        return reason.with_advice(format_args!(
            "'csv.field-delimiter' = '{delimiter}' splits it into {width}"
        ));
    }
    if matches!(reason, DecodeError::Quoting(_)) {
        let has_escapes = options.escape.is_none() && record.windows(2).any(|pair| pair == b"\\\"");
        return match has_escapes {
            true => reason.with_advice("'csv.escape-character' = '\\' reads \\\" as a quote"),
            false => reason.with_advice("a quote within a quoted field must be doubled, and 'csv.disable-quote-character' = 'true' reads \
                 quotes as ordinary characters"),
        };
    }
    let has_quotes = options.quote.is_some_and(|quote| record.contains(&quote));
    if found > width && !has_quotes && record.contains(&b'\r') {
        let reason = field_count_mismatch(found, layout);
        return reason.with_advice(
            "the file mixes carriage returns and line feeds as line breaks: convert it with tr '\\r' '\\n'",
        );
    }
    if found > width {
        let reason = field_count_mismatch(found, layout);
        let delimiter = String::from_utf8_lossy(&options.delimiter_bytes);
        return match !layout.names.is_empty() {
            true => reason.with_advice(format_args!("a field that contains '{delimiter}' must be quoted")),
            false => reason.with_advice(format_args!("a field that contains '{delimiter}' must be quoted, and 'csv.skip-header' = 'true' matches the \
                 table's columns to the names in the file's header")),
        };
    }
    if line == 1 && matches!(options.first_line, FirstLine::Detected | FirstLine::Row) {
        return reason.with_advice("if this line is a header, set 'csv.skip-header' = 'true'");
    }
    reason
}

/// Fields of a record without the empty ones at its end.
fn count(options: &CsvOptions, record: &[u8]) -> usize {
    let fields = fields(options, record);
    let is_empty = |field: &&Vec<u8>| field.iter().all(|byte| *byte == b' ');
    (fields.len() - fields.iter().rev().take_while(is_empty).count()).max(1)
}

/// Another delimiter that gives a field count which `fits`, spelled as the option needs it.
fn other_delimiter(
    options: &CsvOptions,
    record: &[u8],
    fits: impl Fn(usize) -> bool,
) -> Option<&'static str> {
    let mut others = COMMON_DELIMITERS
        .iter()
        .filter(|(byte, _)| *byte != options.delimiter && record.contains(byte));
    let found = others.find(|(byte, _)| fits(fields(&options.with_delimiter(*byte), record).len()));
    found.map(|(_, name)| *name)
}
