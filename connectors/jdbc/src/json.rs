//! A rejected row as JSON, spelled as the format `json` reads it. Pure.

use super::table::JdbcTable;
use super::{array, decode};
use arrow::datatypes::DataType;
use base64::Engine;
use holdfast_sql_client::{SqlDialect, TextRows};
use serde_json::Value;

/// An object with the table's columns in their order.
pub(super) fn row(table: &JdbcTable, rows: &TextRows, row: usize) -> String {
    let dialect = table.remote.database.dialect;
    let members = table
        .schema
        .fields()
        .iter()
        .zip(rows.row(row))
        .map(|(field, text)| {
            let name = Value::from(field.name().as_str());
            format!("{name}:{}", value(text, field.data_type(), dialect))
        });
    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
}

/// From the text that [`super::encode`] made.
fn value(bytes: Option<&[u8]>, data_type: &DataType, dialect: SqlDialect) -> String {
    let Some(bytes) = bytes else {
        return "null".to_owned();
    };
    let text = String::from_utf8_lossy(bytes);
    let string = |text: &str| Value::from(text).to_string();
    let base64 = |bytes: &[u8]| string(&base64::engine::general_purpose::STANDARD.encode(bytes));
    match data_type {
        DataType::Boolean => (text == "1").to_string(),
        number if number.is_numeric() => match text.as_ref() {
            "NaN" => string("NaN"),
            "inf" => string("Infinity"),
            "-inf" => string("-Infinity"),
            finite => finite.to_owned(),
        },
        DataType::Binary if dialect == SqlDialect::Postgres => {
            base64(&decode::bytea(bytes).unwrap_or_default())
        }
        DataType::Binary => base64(bytes),
        DataType::Timestamp(_, Some(_)) => string(&format!("{text}Z")),
        DataType::List(field) => {
            let elements = array::elements(bytes).unwrap_or_default();
            let values = elements
                .iter()
                .map(|element| value(element.as_deref(), field.data_type(), dialect));
            format!("[{}]", values.collect::<Vec<_>>().join(","))
        }
        _ => string(&text),
    }
}
