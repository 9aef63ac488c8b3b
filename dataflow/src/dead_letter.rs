//! The columns of a dead-letter or late-rows table. A table declares those that it wants, by name and in any order.

use crate::late_rows::LATE_ROWS_TABLE;
use crate::rejection::Rejected;
use arrow::array::{Array, ArrayRef, BinaryArray, StringArray, TimestampMillisecondArray};
use arrow::datatypes::{DataType, Field, SchemaRef};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use serde_json::Value;
use std::sync::Arc;

/// The option of a source or sink table that names its dead-letter table.
pub const DEAD_LETTER_TABLE: &str = "dead-letter.table";

/// A kind of table that takes the rows which a job sets aside. All kinds have the same columns and the same writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SideOutput {
    DeadLetters,
    LateRows,
}

impl SideOutput {
    pub const ALL: [Self; 2] = [Self::DeadLetters, Self::LateRows];

    /// The table option that names such a table.
    #[must_use]
    pub fn option(self) -> &'static str {
        match self {
            Self::DeadLetters => DEAD_LETTER_TABLE,
            Self::LateRows => LATE_ROWS_TABLE,
        }
    }

    /// The word before "table" in messages.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::DeadLetters => "dead-letter",
            Self::LateRows => "late-rows",
        }
    }

    /// Checkpoints store it.
    fn uid_suffix(self) -> &'static str {
        match self {
            Self::DeadLetters => "-rejected",
            Self::LateRows => "-late",
        }
    }

    /// The uid of the writer that the operator with this uid has.
    #[must_use]
    pub fn uid(self, operator: &str) -> String {
        format!("{operator}{}", self.uid_suffix())
    }

    /// The uid of the operator to which a writer belongs.
    #[must_use]
    pub fn operator_of(writer: &str) -> &str {
        let stripped = |kind: Self| writer.strip_suffix(kind.uid_suffix());
        Self::ALL.into_iter().find_map(stripped).unwrap_or(writer)
    }
}

/// The columns with their types, for messages.
const COLUMNS: &str = "table_name STRING, origin STRING, reason STRING, record_key STRING or BYTES, record_value STRING or \
                       BYTES, rejected_at TIMESTAMP_LTZ(3)";

/// A rejected record with what the worker knows about it.
#[derive(Debug, Clone)]
pub struct DeadLetter {
    pub record: Rejected,
    /// The input record's position, if it is known.
    pub origin: Option<String>,
}

/// The `record_value` of a row that has no raw record: a JSON object of strings. Bytes are hexadecimal.
#[must_use]
pub fn row_as_json(rows: &RecordBatch, row: usize) -> String {
    let options = FormatOptions::new();
    let columns = rows.schema_ref().fields().iter().zip(rows.columns());
    let members = columns.map(|(field, values)| {
        let formatter = ArrayFormatter::try_new(values, &options).ok();
        let text = formatter
            .filter(|_| values.is_valid(row))
            .map(|f| f.value(row).to_string());
        (field.name().clone(), text.map_or(Value::Null, Value::String))
    });
    Value::Object(members.collect()).to_string()
}

/// Checks a column of a table of this kind. The error says what is possible.
///
/// # Errors
/// If its name or its type is not one of a dead letter's.
pub fn check_column(kind: SideOutput, field: &Field) -> Result<(), ArrowError> {
    column(kind, field, "", &[], 0).map(drop)
}

/// Dead letters of the table `table_name` as rows of a table of this kind.
///
/// # Errors
/// As [`check_column`].
pub fn rows(
    kind: SideOutput,
    schema: &SchemaRef,
    table_name: &str,
    letters: &[DeadLetter],
    now_ms: i64,
) -> Result<RecordBatch, ArrowError> {
    let columns = schema.fields().iter();
    let columns = columns.map(|field| column(kind, field, table_name, letters, now_ms));
    RecordBatch::try_new(Arc::clone(schema), columns.collect::<Result<_, _>>()?)
}

fn column(
    kind: SideOutput,
    field: &Field,
    table_name: &str,
    letters: &[DeadLetter],
    now_ms: i64,
) -> Result<ArrayRef, ArrowError> {
    let letters = letters.iter();
    Ok(match (field.name().as_str(), field.data_type()) {
        ("table_name", DataType::Utf8) => texts(letters.map(|_| Some(table_name.as_bytes()))),
        ("reason", DataType::Utf8) => texts(letters.map(|letter| Some(letter.record.reason.as_bytes()))),
        ("origin", DataType::Utf8) => texts(letters.map(|letter| {
            // Never NULL, so that it can be part of a primary key.
            Some(letter.origin.as_deref().unwrap_or_default().as_bytes())
        })),
        (name @ ("record_key" | "record_value"), data_type @ (DataType::Utf8 | DataType::Binary))
            if field.is_nullable() =>
        {
            let values = letters.map(|letter| match name {
                "record_key" => letter.record.key.as_deref(),
                _ => letter.record.value.as_deref(),
            });
            match data_type {
                DataType::Utf8 => texts(values),
                _ => Arc::new(values.collect::<BinaryArray>()),
            }
        }
        ("rejected_at", data_type @ DataType::Timestamp(_, Some(_))) => {
            let times = TimestampMillisecondArray::from_value(now_ms, letters.len()).with_timezone("+00:00");
            arrow::compute::cast(&times, data_type)?
        }
        (name, _) => {
            return Err(ArrowError::SchemaError(format!(
                "column '{name}' is not supported in a {} table; declare any of: {COLUMNS}. record_key \
                 and record_value may be NULL",
                kind.name()
            )));
        }
    })
}

/// Bytes that are not UTF-8 become U+FFFD, and so does NUL: a dead letter must not be rejected itself, and PostgreSQL
/// takes no NUL in a text.
fn texts<'a>(values: impl Iterator<Item = Option<&'a [u8]>>) -> ArrayRef {
    let text = |bytes| String::from_utf8_lossy(bytes).replace('\0', "\u{fffd}");
    Arc::new(values.map(|value| value.map(text)).collect::<StringArray>())
}
