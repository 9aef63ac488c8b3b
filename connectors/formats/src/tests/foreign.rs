//! Rows that another program has typed, brought into a table's schema.

use super::messages::{printed, rows};
use crate::conform::conform;
use arrow::datatypes::{DataType as D, Field, Schema, TimeUnit};
use holdfast_dataflow::nested::{array, map, row};
use std::sync::Arc;

fn conformed(from: D, json: &str, to: D) -> Result<String, String> {
    let given = rows(&[("other", D::Utf8), ("V", from)], &format!(r#"{{"V":{json}}}"#));
    let table = Arc::new(Schema::new(vec![Field::new("v", to, false)]));
    conform(&given, &table)
        .map(|rows| printed(&rows))
        .map_err(|error| error.to_string())
}

#[test]
fn fields_are_matched_by_name_and_converted_without_loss() {
    let millis = D::Timestamp(TimeUnit::Millisecond, None);
    let zoned = D::Timestamp(TimeUnit::Microsecond, Some("+02:00".into()));
    let given = array(row([("a", D::Int64), ("b", map(D::Utf8, D::Float32))]));
    let wanted = array(row([
        ("b", map(D::Utf8, D::Float64)),
        ("c", D::Utf8),
        ("a", D::Int8),
    ]));
    for (from, json, to, text) in [
        (
            given,
            r#"[{"a":1,"b":{"k":0.5}},null]"#,
            wanted,
            "[+I[{k=0.5}, null, 1], null]",
        ),
        (
            zoned,
            r#""1969-12-31 23:59:59.9999Z""#,
            millis.clone(),
            "1969-12-31T23:59:59.999",
        ),
        (D::Int64, "1500", millis, "1970-01-01T00:00:01.500"),
        (D::Decimal128(9, 3), "1.250", D::Decimal128(4, 2), "1.25"),
    ] {
        assert_eq!(conformed(from, json, to), Ok(format!("+I[{text}]")));
    }
}

#[test]
fn lossy_conversions_are_rejected() {
    for (from, json, to, wanted) in [
        (
            array(D::Int64),
            "[300]",
            array(D::Int8),
            "'v[]': a value of BIGINT does not fit TINYINT",
        ),
        (
            D::Decimal128(9, 3),
            "1.255",
            D::Decimal128(4, 2),
            "would lose digits",
        ),
        (D::Float64, "1.5", D::Int32, "would lose digits"),
        (D::Utf8, r#""1""#, D::Int32, "STRING cannot be converted to INT"),
        (D::Utf8, "null", D::Utf8, "is NOT NULL"),
    ] {
        let error = conformed(from, json, to).unwrap_err();
        assert!(error.contains(wanted), "{error}");
    }
}
