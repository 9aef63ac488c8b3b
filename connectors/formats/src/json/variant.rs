//! Decodes any JSON value into a `VARIANT` column. Pure.

use super::object::JsonValue;
use crate::builder::column::{ColumnBuilder, ColumnValues};
use crate::error::DecodeError;
use holdfast_dataflow::text::Leniency;
use holdfast_dataflow::variant::{DuplicateKeys, VariantParser};

/// Reads the values of one column.
#[derive(Default)]
pub(super) struct VariantReader {
    parser: VariantParser,
    json: Vec<u8>,
}

impl VariantReader {
    /// Appends a value. JSON's `null` is NULL, as in a column of any other type.
    pub(super) fn put(
        &mut self,
        column: &mut ColumnBuilder,
        value: JsonValue<'_>,
    ) -> Result<(), DecodeError> {
        self.json.clear();
        match value {
            JsonValue::Null => return column.null(),
            JsonValue::Text(raw) | JsonValue::Escaped(raw) => {
                self.json.push(b'"');
                self.json.extend_from_slice(raw);
                self.json.push(b'"');
            }
            JsonValue::Number(raw, _) | JsonValue::Boolean(raw) | JsonValue::Nested(raw) => {
                self.json.extend_from_slice(raw)
            }
        }
        let text = String::from_utf8_lossy(&self.json);
        match (
            self.parser.parse(&text, DuplicateKeys::KeepLast),
            &mut column.values,
        ) {
            (Ok(normal), ColumnValues::Nested(nested)) => {
                nested.columns[0].text(normal.as_bytes(), Leniency::Sql)?;
                nested.end_value();
                Ok(())
            }
            _ => Err(column.invalid_value(&self.json)),
        }
    }
}
