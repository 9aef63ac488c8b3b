//! Advice for a CSV record that cannot be decoded: the option or declaration that reads it. Pure.

use super::{convert, identifier, printable};
use crate::builder::column::{ColumnBuilder, sql_name};
use crate::csv::ambiguity::{is_psql_footer, is_psql_rule};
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
    let is_zero_date = shown.starts_with("0000-00-00");
    let is_null = is_error || is_zero_date || NULLS.iter().any(|null| shown.eq_ignore_ascii_case(null));
    if is_null && options.null_literal.is_none() {
        let literal = super::literal(&String::from_utf8_lossy(text));
        return reason.with_advice(format_args!("'csv.null-literal' = {literal} reads it as NULL"));
    }
    match super::of_value(super::ValueSyntax::Csv, &column.name, column.data_type(), text) {
        Some(advice) if !shown.is_empty() => reason.with_advice(advice),
        _ => reason,
    }
}

/// The error for an unquoted `\N` in a file whose table has neither a NULL literal nor an escape character.
#[cold]
pub(crate) fn ambiguous_null(column: &ColumnBuilder) -> DecodeError {
    let message = format!(
        "column '{}': '\\N' may be a database's NULL; if it is, set 'csv.null-literal' = '\\N', and also \
         'csv.escape-character' = '\\' for MySQL's INTO OUTFILE or PostgreSQL's text format, with \
         'csv.disable-quote-character' = 'true' unless the export encloses fields in quotes",
        column.name
    );
    match column.is_text() {
        true => DecodeError::Ambiguous(message)
            .with_advice("if it is text, set another literal, such as 'csv.null-literal' = ''"),
        false => DecodeError::InvalidValue(message),
    }
}

/// The error for a line that may be a header. `ignore-parse-errors` skips the line unless it `affects_rows`.
fn header_or_row(affects_rows: bool, message: String) -> DecodeError {
    match affects_rows {
        true => DecodeError::Ambiguous(message),
        false => DecodeError::Malformed(message),
    }
}

/// The error for a line that has names of the table's columns, but is not certain to be a header.
#[cold]
pub(crate) fn ambiguous_line(record: &[u8], is_valid_row: bool) -> DecodeError {
    let shown: String = String::from_utf8_lossy(record).chars().take(80).collect();
    let message = format!(
        "'{shown}' has column names, and may be a header or a row; if the file has a header, set 'csv.skip-header' = 'true'; \
         if it has none, set 'csv.skip-header' = 'false'"
    );
    header_or_row(is_valid_row, message)
}

/// The error for a backslash in a file whose header shows tabs, as that of PostgreSQL's text format does.
#[cold]
pub(crate) fn ambiguous_backslash() -> DecodeError {
    DecodeError::Ambiguous(
        "the record has a backslash that may be an escape; if it is, as in PostgreSQL's text format, set \
         'csv.escape-character' = '\\' and 'csv.disable-quote-character' = 'true'; if it is text, set \
         'csv.field-delimiter' = '\\t'"
            .to_owned(),
    )
}

/// The error for a field in quotes that it does not need, below a header that shows tabs or `|`.
#[cold]
pub(crate) fn ambiguous_quotes(delimiter: u8) -> DecodeError {
    DecodeError::Ambiguous(format!(
        "a field's quotes may be part of its text; if they are, as in the text formats of PostgreSQL and MySQL, set \
         'csv.disable-quote-character' = 'true'; if they enclose it, set 'csv.field-delimiter' = '{}'",
        delimiter.escape_ascii()
    ))
}

/// The error for a record that ends in a carriage return, below a header that shows tabs and does not.
#[cold]
pub(crate) fn ambiguous_return() -> DecodeError {
    DecodeError::Ambiguous(
        "the record ends in a carriage return, and the header does not; if it is part of the last value, as mysql --batch \
         writes it, set 'csv.escape-character' = '\\' and 'csv.disable-quote-character' = 'true'; if it is part of the line \
         break, set 'csv.field-delimiter' = '\\t'"
            .to_owned(),
    )
}

/// The error for the word `NULL` below a header that shows tabs.
#[cold]
pub(crate) fn ambiguous_null_word(column: &ColumnBuilder, text: &[u8]) -> DecodeError {
    DecodeError::Ambiguous(format!(
        "column '{}': '{}' may be a database's NULL; if it is, as mysql --batch writes it, set 'csv.null-literal' = 'NULL'; \
         if it is text, set 'csv.field-delimiter' = '\\t'",
        column.name,
        printable(text)
    ))
}

/// The error for a binary value below a header that shows tabs.
#[cold]
pub(crate) fn ambiguous_bytes(column: &ColumnBuilder, text: &[u8]) -> DecodeError {
    DecodeError::Ambiguous(format!(
        "column '{}': '{}' may be raw or hexadecimal bytes, as mysql --batch writes them; if it is, export the column with \
         TO_BASE64; if it is base64, set 'csv.field-delimiter' = '\\t'",
        column.name,
        printable(text)
    ))
}

/// The error for a number such as `1.234` in a file that shows the delimiter `;`.
#[cold]
pub(crate) fn ambiguous_point(column: &ColumnBuilder, text: &[u8]) -> DecodeError {
    let (name, sql_type) = (identifier(&column.name), sql_name(column.data_type()));
    let expression = format!("CAST(REPLACE(REPLACE({name}, '.', ''), ',', '.') AS {sql_type})");
    DecodeError::Ambiguous(format!(
        "column '{}': '{}' is ambiguous in a file with semicolons; if the '.' is the decimal separator, set \
         'csv.field-delimiter' = ';'; if it separates thousands, {}",
        column.name,
        printable(text),
        convert("STRING", &expression)
    ))
}

/// The error for a decimal such as `1.23457E+11` below a header that no option announces.
#[cold]
pub(crate) fn ambiguous_exponent(column: &ColumnBuilder, text: &[u8]) -> DecodeError {
    DecodeError::Ambiguous(format!(
        "column '{}': '{}' may have lost digits in a spreadsheet; if it has, export the file with plain numbers; if it is \
         exact, set 'csv.skip-header' = 'true'",
        column.name,
        printable(text)
    ))
}

/// The error for a line without values below a header that no option announces. Skipping the line loses no value.
#[cold]
pub(crate) fn ambiguous_empty_row() -> DecodeError {
    DecodeError::Malformed(
        "the record has no values; if it is a row of NULLs, as PostgreSQL writes it, set 'csv.null-literal' = ''; if it is an \
         empty row to skip, set 'csv.skip-header' = 'true'"
            .to_owned(),
    )
}

/// The error for a record that is a row both with commas and with the delimiter `rival`.
#[cold]
pub(crate) fn ambiguous_commas(record: &[u8], rival: &str) -> DecodeError {
    DecodeError::Ambiguous(format!(
        "'{}' is a row with either of two delimiters; if its commas are part of the values, set 'csv.field-delimiter' = \
         '{rival}'; if they separate the values, set 'csv.field-delimiter' = ','",
        printable(record)
    ))
}

/// The error for a line among the rows that names all columns, and does not repeat the file's header.
/// `affects_rows`: it is a valid row, or it changes the meaning of the following rows.
#[cold]
pub(crate) fn later_header(
    options: &CsvOptions,
    layout: &CsvLayout,
    record: &[u8],
    affects_rows: bool,
) -> DecodeError {
    let remedy = match layout.names.is_empty() && options.first_line == FirstLine::Detected {
        true => {
            "if it is a header below titles, set 'csv.skip-header' = 'true'; if it is a row, set 'csv.skip-header' = 'false'"
        }
        false => {
            "if it is a header, start a new file with it; if it is a row, put only its first field in quotes"
        }
    };
    let message = format!(
        "'{}' names the table's columns, and may be a header or a row; {remedy}",
        printable(record)
    );
    header_or_row(affects_rows, message)
}

fn psql_line(record: &[u8]) -> DecodeError {
    DecodeError::Malformed(format!(
        "'{}' looks like the footer or the rule of psql's output: export the rows with psql --csv",
        printable(record)
    ))
}

/// The error for psql's footer or rule in a file with a single field of text.
#[cold]
pub(crate) fn ambiguous_psql_line(record: &[u8]) -> DecodeError {
    let reason = DecodeError::Ambiguous(psql_line(record).to_string());
    reason.with_advice("if it is a value, set 'csv.field-delimiter' = ','")
}

/// The error for a field of a `ROW` column that is a row in PostgreSQL's notation, or Flink's row with brackets in its text.
#[cold]
pub(crate) fn ambiguous_row(column: &str, text: &[u8]) -> DecodeError {
    DecodeError::Ambiguous(format!(
        "column '{column}': '{}' may be a row of PostgreSQL; if it is, declare the column STRING; if its brackets are text, \
         set 'csv.array-element-delimiter' = ';'",
        printable(text)
    ))
}

/// The error for a field of an `ARRAY<STRING>` column that is an array in a database's notation, or Flink's array of one string.
#[cold]
pub(crate) fn ambiguous_array(column: &str, text: &[u8]) -> DecodeError {
    let shown: String = String::from_utf8_lossy(text).chars().take(80).collect();
    DecodeError::Ambiguous(format!(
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
    if is_psql_footer(record) || (is_psql_rule(record) && record.contains(&b'+')) {
        return psql_line(record);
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
