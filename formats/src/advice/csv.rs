//! Why a CSV record cannot be read, and which option or declaration reads it. Pure.

use crate::builder::column::Column;
use crate::csv::header::CsvLayout;
use crate::csv::options::CsvOptions;
use crate::csv::records::fields;

/// What stands for NULL in files that people have.
const NULLS: [&str; 14] = [
    "null", "\\n", "n/a", "na", "#n/a", "none", "nil", "nan", "-", "--", "?", ".", "(null)", "<null>",
];

/// Says what reads a field that is no value of its column.
#[cold]
pub(crate) fn of_value(column: &Column, options: &CsvOptions, text: &[u8], reason: String) -> String {
    let shown = String::from_utf8_lossy(text);
    let shown = shown.trim();
    if column.is_text() {
        return format!("{reason}; {}", encoding(text));
    }
    // A spreadsheet's errors are such as '#DIV/0!' and '#NAME?'.
    let is_error = shown.starts_with('#') && shown.ends_with(['!', '?']);
    let is_null = is_error || NULLS.iter().any(|null| shown.eq_ignore_ascii_case(null));
    if is_null && options.null_literal.is_none() {
        let literal = super::literal(&String::from_utf8_lossy(text));
        return format!("{reason}; 'csv.null-literal' = {literal} reads it as NULL");
    }
    match super::of_value(&column.name, column.data_type(), text) {
        Some(advice) if !shown.is_empty() => format!("{reason}; {advice}"),
        _ => reason,
    }
}

/// What a text that is no UTF-8 probably is.
fn encoding(text: &[u8]) -> &'static str {
    if text.contains(&0) {
        return "is the file a text in UTF-8?";
    }
    "it is probably Windows-1252, as Excel's 'CSV' is: save the file as 'CSV UTF-8', or write it anew with iconv -f WINDOWS-1252 -t UTF-8"
}

/// The error of a record that has not as many fields as it should.
#[cold]
pub(crate) fn wrong_count(found: usize, layout: &CsvLayout) -> String {
    let plural = |count: usize| if count == 1 { "" } else { "s" };
    let width = layout.fields.len();
    let wanted = match layout.leaves_names_out {
        true => format!("the line of column names has {width}"),
        false => format!("the table has {width} column{}", plural(width)),
    };
    format!("the record has {found} field{}, {wanted}", plural(found))
}

/// Adds to the reason why a record fails what its other fields tell of the cause.
#[cold]
pub(crate) fn of_record(
    options: &CsvOptions,
    layout: &CsvLayout,
    record: &[u8],
    line: u64,
    reason: String,
) -> String {
    if !layout.leaves_names_out && !record.is_empty() && record == layout.names {
        return format!("{reason}; this line names the columns: set 'csv.skip-header' = 'true'");
    }
    let width = layout.fields.len();
    let found = count(options, record);
    if found != width
        && let Some(delimiter) = other_delimiter(options, record, |count| count == width)
    {
        let reason = wrong_count(found, layout);
        return format!("{reason}; 'csv.field-delimiter' = '{delimiter}' makes it {width}");
    }
    if reason.contains("quote") {
        let has_escapes = options.escape.is_none() && record.windows(2).any(|pair| pair == b"\\\"");
        return match has_escapes {
            true => format!("{reason}; 'csv.escape-character' = '\\' reads \\\" as a quote"),
            false => format!(
                "{reason}; a quote within a quoted field must be doubled, and 'csv.disable-quote-character' = 'true' takes quotes as text"
            ),
        };
    }
    if found > width {
        let reason = wrong_count(found, layout);
        let delimiter = String::from_utf8_lossy(&options.delimiter_bytes);
        return match layout.leaves_names_out {
            true => format!("{reason}; a field that holds '{delimiter}' must be in quotes"),
            false => format!(
                "{reason}; a field that holds '{delimiter}' must be in quotes, and 'csv.skip-header' = 'true' finds the table's columns by the names in a file's first line"
            ),
        };
    }
    if line == 1 && !options.skip_header && !options.ignore_first_line {
        return format!("{reason}; if this line names the columns, set 'csv.skip-header' = 'true'");
    }
    reason
}

/// Fields of a record without the empty ones at its end.
fn count(options: &CsvOptions, record: &[u8]) -> usize {
    let fields = fields(options, record);
    let is_empty = |field: &&Vec<u8>| field.iter().all(|byte| *byte == b' ');
    (fields.len() - fields.iter().rev().take_while(is_empty).count()).max(1)
}

/// Another delimiter that cuts a record as it should be, as the option spells it.
pub(crate) fn other_delimiter(
    options: &CsvOptions,
    record: &[u8],
    fits: impl Fn(usize) -> bool,
) -> Option<&'static str> {
    let others = [(b';', ";"), (b'\t', "\\t"), (b'|', "|"), (b',', ",")];
    let mut others = others
        .iter()
        .filter(|(byte, _)| *byte != options.delimiter && record.contains(byte));
    let found = others.find(|(byte, _)| {
        let other = CsvOptions {
            delimiter: *byte,
            delimiter_bytes: vec![*byte],
            ..options.clone()
        };
        fits(fields(&other, record).len())
    });
    found.map(|(_, name)| *name)
}
