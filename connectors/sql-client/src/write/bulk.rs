//! Sends many rows to PostgreSQL without a parameter for each value, whose parsing and planning is most of the server's work.
//! Pure.
//!
//! `COPY` is the cheapest form, but it is no `INSERT`: it ignores rules, casts nothing and cannot upsert. Wherever the
//! difference could show, an `INSERT` takes one array for each column instead.

use crate::{DeclaredType, TextRows};

/// Smaller statements would not save the time of [`BulkSupport::version`]'s query.
const VALUES_MIN: usize = 256;
/// So few rows of the widest table have fewer values than a statement has parameters.
const ROWS_MIN: usize = 8;

/// The forms that a table's definition allows.
#[derive(Debug, Clone)]
pub(crate) struct BulkSupport {
    /// Changes with that definition. A transaction compares it once its statements have locked the table.
    pub version: String,
    /// Whether `COPY` does what the sink's `INSERT` does.
    pub has_copy: bool,
    /// For each declared column, the object id of the array type of the database's column. `None` if a column has none.
    pub array_types: Option<Vec<u32>>,
}

/// Whether so many rows are sent in bulk. A single row never is, so a rejected row has the error of a plain `INSERT`.
pub(super) fn is_bulk(rows: usize, width: usize) -> bool {
    rows >= ROWS_MIN && rows * width >= VALUES_MIN
}

/// Whether a column of the type `type_name` parses the text of a value to what an `INSERT` casts that value to.
pub(crate) fn parses_as_cast(kind: DeclaredType, type_name: &str) -> bool {
    let name = type_name.split('(').next().unwrap_or_default();
    match kind {
        // In a column `interval year`, `COPY` reads `1` as a year and an `INSERT` as a second.
        DeclaredType::Text
        | DeclaredType::DateOrTime
        | DeclaredType::Timestamp { .. }
        | DeclaredType::Array => !name.starts_with("interval "),
        _ if type_name.ends_with("[]") => false,
        DeclaredType::Boolean => name == "boolean",
        DeclaredType::Integer { .. } => matches!(name, "smallint" | "integer" | "bigint" | "numeric"),
        DeclaredType::Float => name == "real",
        DeclaredType::Double => name == "double precision",
        DeclaredType::Decimal { .. } => name == "numeric",
        DeclaredType::Bytes => name == "bytea",
    }
}

/// Appends `value`, with a backslash and its replacement for each byte that has one.
#[inline]
fn push_escaped(out: &mut Vec<u8>, value: &[u8], replacement: impl Fn(u8) -> Option<u8>) {
    let mut rest = value;
    while let Some(at) = rest.iter().position(|byte| replacement(*byte).is_some()) {
        out.extend_from_slice(&rest[..at]);
        out.push(b'\\');
        out.extend(replacement(rest[at]));
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
}

/// The `rows` in the text format of `COPY`.
pub(super) fn copy_text(values: &TextRows, rows: &[usize]) -> Vec<u8> {
    let replacement = |byte: u8| match byte {
        b'\\' => Some(byte),
        b'\t' => Some(b't'),
        b'\n' => Some(b'n'),
        b'\r' => Some(b'r'),
        _ => None,
    };
    let mut out = Vec::new();
    for row in rows {
        for value in values.row(*row) {
            match value {
                Some(value) => push_escaped(&mut out, value, replacement),
                None => out.extend_from_slice(b"\\N"),
            }
            out.push(b'\t');
        }
        out.pop();
        out.push(b'\n');
    }
    out
}

/// One column of the `rows`, as the text of an array.
pub(super) fn array_text(values: &TextRows, rows: &[usize], column: usize) -> Vec<u8> {
    let replacement = |byte: u8| matches!(byte, b'"' | b'\\').then_some(byte);
    let mut out = vec![b'{'];
    for (at, row) in rows.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        match values.value(*row, column) {
            Some(value) => {
                out.push(b'"');
                push_escaped(&mut out, value, replacement);
                out.push(b'"');
            }
            None => out.extend_from_slice(b"NULL"),
        }
    }
    out.push(b'}');
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_value_ends_its_field_or_passes_for_null() {
        let mut values = TextRows::new(2);
        let texts = [
            Some("a\tb\r\n"),
            None,
            Some("\\N"),
            Some("NULL"),
            Some("\\."),
            Some(""),
            Some("\"},"),
            None,
        ];
        texts.iter().for_each(|text| values.push(text.map(str::as_bytes)));
        assert_eq!(
            String::from_utf8_lossy(&copy_text(&values, &[0, 1, 2])),
            "a\\tb\\r\\n\t\\N\n\\\\N\tNULL\n\\\\.\t\n"
        );
        let array = |column| String::from_utf8_lossy(&array_text(&values, &[1, 2, 3], column)).into_owned();
        assert_eq!(array(0), r#"{"\\N","\\.","\"},"}"#);
        assert_eq!(array(1), r#"{"NULL","",NULL}"#);
    }

    #[test]
    fn copy_is_refused_where_a_cast_differs_from_parsing() {
        let integer = DeclaredType::Integer { bits: 64 };
        for (kind, type_name, expected) in [
            (integer, "smallint", true),
            (integer, "numeric(5,1)", true),
            (integer, "numeric(5,1)[]", false),
            (integer, "boolean", false),
            (DeclaredType::Boolean, "text", false),
            (DeclaredType::Float, "double precision", false),
            (DeclaredType::Double, "numeric", false),
            (DeclaredType::Text, "character varying(3)[]", true),
            (DeclaredType::Text, "interval", true),
            (DeclaredType::Text, "interval year", false),
        ] {
            assert_eq!(
                parses_as_cast(kind, type_name),
                expected,
                "{kind:?} in {type_name}"
            );
        }
    }
}
