//! Compares the fields of a line with the table's column names, and decides whether a first line is a header. Pure.

use super::options::CsvOptions;
use super::records::fields;
use unicode_normalization::UnicodeNormalization;

/// What the first line of a file is if no option says it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LineKind {
    Header,
    Row,
    /// The line may be either, and is a bad record.
    Ambiguous,
}

/// The fields of a line, without trailing empty ones.
pub(crate) fn split(options: &CsvOptions, text: &[u8]) -> Vec<String> {
    let mut fields: Vec<String> = fields(options, text)
        .iter()
        .map(|field| String::from_utf8_lossy(field).trim().to_owned())
        .collect();
    while fields.last().is_some_and(String::is_empty) {
        fields.pop();
    }
    fields
}

/// A name in lower case, with composed accents, and without spaces, separators and quotes.
fn plain_name(name: &str) -> String {
    let letters = name
        .nfc()
        .filter(|c| !matches!(c, ' ' | '_' | '-' | '"' | '\'' | '`'));
    letters.flat_map(char::to_lowercase).collect()
}

/// The letters and digits of a name, in lower case.
pub(crate) fn letters(name: &str) -> impl Iterator<Item = char> {
    name.nfc()
        .filter(|c| c.is_alphanumeric())
        .flat_map(char::to_lowercase)
}

/// The field that names each column. Decorated names count only if the line then names all columns.
pub(crate) fn positions(columns: &[&str], fields: &[String]) -> Vec<Option<usize>> {
    let plain = plain_positions(columns, fields);
    with_decorated_names(columns, fields, plain.clone()).unwrap_or(plain)
}

/// Gives each column without a position the only free field that has its letters, as `Name *` or `last.name` has. In a line
/// without further fields, a name can also have a unit or a qualifier: `Weight (kg)`, `c.name`.
fn with_decorated_names(
    columns: &[&str],
    fields: &[String],
    mut positions: Vec<Option<usize>>,
) -> Option<Vec<Option<usize>>> {
    for (index, column) in columns.iter().enumerate() {
        if positions[index].is_some() {
            continue;
        }
        let is_name = |text: &str| letters(text).eq(letters(column));
        let is_alike = |field: &str| {
            let parts = [
                field.split_once(['(', '[']).map(|(name, _)| name),
                field.rsplit_once('.').map(|(_, name)| name),
            ];
            is_name(field) || (fields.len() == columns.len() && parts.into_iter().flatten().any(is_name))
        };
        let alike: Vec<usize> = (0..fields.len())
            .filter(|at| is_alike(&fields[*at]) && !positions.contains(&Some(*at)))
            .collect();
        if alike.len() != 1 || letters(column).count() < 2 {
            return None;
        }
        positions[index] = Some(alike[0]);
    }
    Some(positions)
}

/// The field that has each column's [`plain_name`]. An exact match wins, then the field at the column's own position.
fn plain_positions(columns: &[&str], fields: &[String]) -> Vec<Option<usize>> {
    let plain: Vec<String> = fields.iter().map(|field| plain_name(field)).collect();
    let mut free = vec![true; fields.len()];
    let mut positions = vec![None; columns.len()];
    for exactly in [true, false] {
        for (index, column) in columns.iter().enumerate() {
            let name = plain_name(column);
            let names = |at: &usize| {
                free.get(*at) == Some(&true)
                    && if exactly {
                        fields[*at] == *column
                    } else {
                        plain[*at] == name
                    }
            };
            if positions[index].is_none()
                && let Some(at) = std::iter::once(index).chain(0..fields.len()).find(names)
            {
                positions[index] = Some(at);
                free[at] = false;
            }
        }
    }
    positions
}

/// Whether the only quotes of a line are around its first field.
pub(crate) fn has_only_first_quoted(options: &CsvOptions, text: &[u8]) -> bool {
    let quote_count = text.iter().filter(|byte| Some(**byte) == options.quote).count();
    quote_count == 2 && text.first().copied() == options.quote
}

/// Classifies a first line. `fits_as_row`: with the table's own delimiter, the line has a valid value for each column.
pub(crate) fn classify(options: &CsvOptions, columns: &[&str], text: &[u8], fits_as_row: bool) -> LineKind {
    let fields = split(options, text);
    let plain = plain_positions(columns, &fields);
    let plain_count = plain.iter().flatten().count();
    let positions = with_decorated_names(columns, &fields, plain.clone()).unwrap_or(plain);
    // A single letter is too common a value to count.
    let word_count = (0..columns.len())
        .filter(|index| positions[*index].is_some() && columns[*index].len() > 1)
        .count();
    let is_number = |field: &String| {
        field
            .trim_start_matches('-')
            .starts_with(|c: char| c.is_ascii_digit())
    };
    let has_number = (0..fields.len()).any(|at| is_number(&fields[at]) && !positions.contains(&Some(at)));
    let is_first_quoted = has_only_first_quoted(options, text);
    let may_need_quotes = |c: char| c.is_whitespace() || ",;|".contains(c);
    // No program writes a header so. The sink marks a row in this way.
    if is_first_quoted && fits_as_row && fields.len() > 1 && !fields[0].contains(may_need_quotes) {
        return LineKind::Row;
    }
    if positions.contains(&None) {
        let name_count = match fits_as_row {
            true => word_count.max(decorated_count(columns, &fields)),
            false => word_count,
        };
        return match 2 * name_count >= columns.len() && !has_number {
            true => LineKind::Ambiguous,
            false => LineKind::Row,
        };
    }
    let is_one_decorated_name = columns.len() == 1 && plain_count == 0;
    let has_only_names =
        fields.len() == columns.len() && (word_count > 0 || fields == columns) && !is_one_decorated_name;
    let may_be_row = (fits_as_row && (!has_only_names || is_first_quoted))
        || (has_number && (word_count == 0 || options.ignore_trailing));
    match may_be_row || candidate_count(columns, &fields) > plain_count {
        true => LineKind::Ambiguous,
        false => LineKind::Header,
    }
}

/// The number of columns whose letters some field has, if those are more than one.
fn decorated_count(columns: &[&str], fields: &[String]) -> usize {
    let spelled: Vec<String> = fields.iter().map(|field| letters(field).collect()).collect();
    let names = columns.iter().map(|column| letters(column).collect::<String>());
    names
        .filter(|name| name.len() > 1 && spelled.contains(name))
        .count()
}

/// The number of fields that a column may mean. A column that has a field of its exact name means no other.
fn candidate_count(columns: &[&str], fields: &[String]) -> usize {
    let inexact: Vec<String> = columns
        .iter()
        .filter(|column| !fields.iter().any(|field| field.as_str() == **column))
        .map(|column| plain_name(column))
        .collect();
    let is_candidate =
        |field: &&String| columns.contains(&field.as_str()) || inexact.contains(&plain_name(field));
    fields.iter().filter(is_candidate).count()
}
