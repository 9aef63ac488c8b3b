//! Every column type as PostgreSQL, MySQL and spreadsheets export it: a value is read right, or is a bad record.

use super::*;
use holdfast_dataflow::nested::array;

const ESCAPES: &[(&str, &str)] = &[("csv.escape-character", "\\")];

/// One field of a CSV file, as JSON.
fn read(options: &[(&str, &str)], data_type: &DataType, field: &str) -> Result<String, String> {
    let columns = [("id", DataType::Int32), ("v", data_type.clone())];
    let csv = table(&[&[("format", "csv")], options].concat(), &columns);
    let (rows, _) = decode(&csv, &format!("1,{field}\n")).map_err(|failure| failure.reason)?;
    let json = encode(&table(&[("format", "json")], &columns), &rows).unwrap();
    Ok(json["{\"id\":1,\"v\":".len()..json.len() - 2].to_owned())
}

fn timestamp(zone: Option<&str>) -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, zone.map(Into::into))
}

#[test]
fn values_with_one_reading_are_read() {
    use DataType as D;
    for (options, data_type, field, wanted) in [
        (&[][..], D::Boolean, "t", "true"),
        (&[], D::Int64, "9007199254740993", "9007199254740993"),
        (&[], D::Float64, "1e+100", "1.0E100"),
        (&[], D::Float64, "-Infinity", "\"-Infinity\""),
        (&[], D::Float32, "NaN", "\"NaN\""),
        (&[], D::Binary, "\\x6869", "\"aGk=\""),
        (&[], D::Binary, "\\x", "\"\""),
        (ESCAPES, D::Binary, "\\\\x6869", "\"aGk=\""),
        (ESCAPES, D::Decimal128(6, 2), "\\N", "null"),
        (ESCAPES, array(D::Utf8), "\\N", "null"),
        (
            &[],
            timestamp(None),
            "2024-03-05 09:05:00.123456",
            "\"2024-03-05 09:05:00.123456\"",
        ),
        (
            &[],
            timestamp(Some("UTC")),
            "2024-03-05 14:35:00+05:30",
            "\"2024-03-05 09:05:00Z\"",
        ),
        (
            &[],
            timestamp(Some("UTC")),
            "1800-01-01 05:53:28+05:53:28",
            "\"1800-01-01 00:00:00Z\"",
        ),
        (&[], array(D::Int32), "\"{1,-2,NULL}\"", "[1,-2,null]"),
        (&[], array(D::Int32), "{}", "[]"),
        (&[], array(D::Binary), r#""{""\\x6869""}""#, "[\"aGk=\"]"),
        (
            &[],
            array(timestamp(None)),
            "\"{\"\"2024-03-05 09:05:00\"\"}\"",
            "[\"2024-03-05 09:05:00\"]",
        ),
        (&[], array(D::Utf8), "{a};{b}", "[\"{a}\",\"{b}\"]"),
        (&[], array(D::Utf8), "\"{\"\"a\"\":1}\"", "[\"{\\\"a\\\":1}\"]"),
        (
            &[("csv.array-element-delimiter", ";")],
            array(D::Utf8),
            "{a}",
            "[\"{a}\"]",
        ),
    ] {
        assert_eq!(read(options, &data_type, field).as_deref(), Ok(wanted), "{field}");
    }
}

#[test]
fn a_control_character_is_spelled_out_in_a_message() {
    let reason = read(&[], &DataType::Boolean, "\u{1}").unwrap_err();
    assert!(
        reason.contains(r"'\u{1}'") && !reason.contains('\u{1}'),
        "{reason}"
    );
}

#[test]
fn other_values_are_bad_records() {
    use DataType as D;
    let time = D::Time32(TimeUnit::Millisecond);
    for (data_type, fields) in [
        (
            D::Decimal128(10, 2),
            &["NaN", "\"$1,234.50\"", "\"1,5\"", "12%"][..],
        ),
        (D::Int64, &["1.23457E+11", "1.000", "18446744073709551615"]),
        (
            D::Date32,
            &["infinity", "0000-00-00", "0044-03-15 BC", "01/02/2024", "45356"],
        ),
        (time, &["24:00:00", "838:59:59", "-01:00:00", "09:05:00+02"]),
        (
            timestamp(None),
            &[
                "-infinity",
                "0000-00-00 00:00:00",
                "0044-03-15 00:00:00 BC",
                "2024-03-05 09:05:00+00",
            ],
        ),
        (D::Binary, &["\\x6", "\\xzz"]),
        (D::Utf8, &["\\N"]),
        (array(D::Int32), &["\"{{1},{2}}\"", "\"{1,}\"", "[0:0]={1}"]),
        (
            array(D::Utf8),
            &[
                "{}",
                "\"{a,\"\"b \\\"\"c\"\"}\"",
                "\"{{a},{b}}\"",
                "\"[\"\"a\"\", \"\"b\"\"]\"",
            ],
        ),
    ] {
        for field in fields {
            let result = read(&[], &data_type, field);
            assert!(
                result
                    .as_ref()
                    .is_err_and(|reason| reason.starts_with("column 'v")),
                "{field}: {result:?}"
            );
        }
    }
}
