//! Advice for a text that is not a valid value of its column's type: how to declare the column, and which expression converts
//! it. Pure.
//!
//! Advice never hides or changes a value. Where a spelling may mean two things, each gets its own clause that starts with
//! "if", and where its meaning is unknown there is no expression.
//!
//! `tests/tests/advice/` executes every clause. It splits a message at "; " and looks for `declare the column TYPE`,
//! `and write EXPRESSION` and `'option' = 'value'`. It fails for a text of advice in `format/` that none of its cases gives.

pub(crate) mod csv;
mod number;
mod time;

pub(crate) use number::base64_number;

use arrow::datatypes::DataType;

/// The format of a value, which decides who may have written it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueSyntax {
    Csv,
    /// Debezium and Kafka Connect write it too.
    Json,
}

/// Advice for `text`, which is not a valid value of `column`'s type.
pub(crate) fn of_value(
    syntax: ValueSyntax,
    column: &str,
    data_type: &DataType,
    text: &[u8],
) -> Option<String> {
    let text = std::str::from_utf8(text).ok()?.trim();
    let column = identifier(column);
    Some(match data_type {
        DataType::Utf8 | DataType::Struct(_) | DataType::List(_) | DataType::Map(..) => return None,
        _ if text.contains(is_unprintable) => {
            "it is binary, like MySQL's BIT and BLOB: export a BIT plus 0, and a BLOB with TO_BASE64"
                .to_owned()
        }
        DataType::Boolean => {
            let compared =
                |operator: &str| convert("STRING", &format!("{column} {operator} {}", literal(text)));
            format!(
                "if it means true, {}; if it means false, {}",
                compared("="),
                compared("<>")
            )
        }
        DataType::Date32 | DataType::Timestamp(..) => time::of_date(&column, data_type, text),
        DataType::Time32(_) | DataType::Time64(_) => time::of_time(&column, text),
        numeric if numeric.is_numeric() => number::of_number(syntax, &column, data_type, text),
        _ => declare("STRING"),
    })
}

/// The start of a text for a message, with its control characters spelled out.
pub(crate) fn printable(text: &[u8]) -> String {
    let mut shown = String::new();
    for character in String::from_utf8_lossy(text).chars().take(80) {
        match is_unprintable(character) {
            true => shown.extend(character.escape_default()),
            false => shown.push(character),
        }
    }
    shown
}

fn is_unprintable(character: char) -> bool {
    character.is_control() && !character.is_ascii_whitespace()
}

fn declare(sql_type: &str) -> String {
    format!("declare the column {sql_type}")
}

fn convert(sql_type: &str, expression: &str) -> String {
    format!("{} and write {expression}", declare(sql_type))
}

/// A column, or the path of a nested field, as SQL needs it even if a name is a keyword.
fn identifier(path: &str) -> String {
    let names = path
        .split('.')
        .map(|name| format!("`{}`", name.replace('`', "``")));
    names.collect::<Vec<_>>().join(".")
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
