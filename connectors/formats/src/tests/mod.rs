//! Formats from text to batches and back.
#![allow(clippy::unwrap_used)]

use crate::*;
use arrow::array::{Array, AsArray};
use arrow::datatypes::{DataType, Field, Int32Type, Int64Type, Schema, TimeUnit, TimestampMillisecondType};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use proptest::prelude::*;
use std::sync::Arc;

mod changes;
mod csv;
mod csv_ambiguities;
mod debezium;
mod exports;
mod foreign;
mod json;
pub(crate) mod messages;

/// A table for tests.
pub(crate) fn test_table(
    connector: &str,
    options: &[(&str, &str)],
    columns: &[(&str, DataType)],
) -> TableSpec {
    let fields: Vec<Field> = columns
        .iter()
        .map(|(name, ty)| Field::new(*name, ty.clone(), true))
        .collect();
    TableSpec {
        name: "t".into(),
        connector: connector.into(),
        options: options
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect(),
        schema: Arc::new(Schema::new(fields)),
        ..TableSpec::default()
    }
}

fn table(options: &[(&str, &str)], columns: &[(&str, DataType)]) -> TableSpec {
    test_table("filesystem", options, columns)
}

pub(crate) fn text_codec(table: &TableSpec) -> Result<Arc<dyn TextCodec>, ConnectorError> {
    match FileCodec::new(
        &Options::new(table, &FileCodec::option_keys(table))?,
        &table.schema,
    )? {
        FileCodec::Text(codec) => Ok(codec),
        FileCodec::Binary(_) => panic!("not a text format"),
    }
}

/// Decodes everything, showing `step` bytes more each time.
fn decode_by(table: &TableSpec, text: &[u8], step: usize) -> Result<(RecordBatch, u64), ParseFailure> {
    let mut decoder = text_codec(table).unwrap().decoder(&table.schema, &table.unread);
    let (mut start, mut end, mut line) = (0, 0, 1);
    loop {
        end = (end + step).min(text.len());
        let decoded = decoder.decode(&text[start..end], end == text.len(), line, usize::MAX)?;
        start += decoded.bytes;
        line += decoded.lines;
        if end == text.len() {
            assert_eq!(start, end, "everything is taken at the end");
            return Ok(decoder.flush().unwrap());
        }
    }
}

fn decode(table: &TableSpec, text: &str) -> Result<(RecordBatch, u64), ParseFailure> {
    decode_by(table, text.as_bytes(), usize::MAX / 2)
}

fn encode(table: &TableSpec, rows: &RecordBatch) -> Result<String, ConnectorError> {
    let mut out = Vec::new();
    text_codec(table)
        .unwrap()
        .write_lines(&mut out, &LineBatch::new(rows))?;
    Ok(String::from_utf8(out).unwrap())
}

const AB: [(&str, DataType); 2] = [("a", DataType::Int32), ("b", DataType::Utf8)];

fn strings(rows: &RecordBatch, column: usize) -> Vec<Option<String>> {
    rows.column(column)
        .as_string::<i32>()
        .iter()
        .map(|v| v.map(str::to_owned))
        .collect()
}

fn some(texts: &[&str]) -> Vec<Option<String>> {
    texts.iter().map(|t| Some((*t).to_owned())).collect()
}

#[test]
fn csv_lines_of_every_kind() {
    let table = table(&[("format", "csv")], &AB);
    let text = "1,x\r\n 2 ,\"a, b\"\n\n3,\"two\nlines \"\"q\"\"\"\r\n4,ünï\n5,\"\"\n,y\n7,in \"side\n8,last";
    for step in 1..text.len() {
        let (rows, skipped) = decode_by(&table, text.as_bytes(), step).unwrap();
        assert_eq!(skipped, 0);
        let numbers: Vec<_> = rows.column(0).as_primitive::<Int32Type>().iter().collect();
        assert_eq!(
            numbers,
            [
                Some(1),
                Some(2),
                Some(3),
                Some(4),
                Some(5),
                None,
                Some(7),
                Some(8)
            ]
        );
        let wanted = some(&[
            "x",
            "a, b",
            "two\nlines \"q\"",
            "ünï",
            "",
            "y",
            "in \"side",
            "last",
        ]);
        assert_eq!(strings(&rows, 1), wanted);
    }
}

#[test]
fn csv_errors_name_line_column_and_text() {
    let table = table(&[("format", "csv")], &AB);
    let error = |text: &str| {
        let e = decode(&table, text).unwrap_err();
        format!("{}: {}", e.line, e.reason)
    };
    assert!(error("1,x\n\"2\",\"a\nb\"\nzwei,c\n").starts_with("4: column 'a': 'zwei' is not a valid INT"));
    assert!(error("1,x\n2\n").starts_with("2: the record has 1 field, the table has 2 columns"));
    assert!(error("1,x,y\n").starts_with("1: the record has 3 fields"));
    assert!(error("1,\"x\",y\n").starts_with("1: the record has 3 fields"));
    assert!(error("1,x\n2,\"y\n3,z\n").starts_with("2: a quoted field is not closed"));
    assert!(error("1,\"x\"y\n").starts_with("1: unexpected text after the closing quote"));
    assert!(error("99999999999,x\n").contains("is not a valid INT"));
}

#[test]
fn unread_columns_cause_no_errors() {
    for (format, text) in [("csv", "NA,x\n"), ("json", "{\"a\": \"NA\", \"b\": \"x\"}\n")] {
        let mut table = table(&[("format", format)], &AB);
        assert!(decode(&table, text).is_err(), "{format}");
        table.unread = vec![0];
        let (rows, skipped) = decode(&table, text).unwrap();
        assert_eq!((strings(&rows, 1), skipped), (some(&["x"]), 0), "{format}");
        assert!(rows.column(0).is_null(0));
    }
}

#[test]
fn csv_errors_can_be_skipped_and_are_counted() {
    let table = table(&[("format", "csv"), ("csv.ignore-parse-errors", "true")], &AB);
    let text = "1,x\nbad,y\n2\n\"3\"x,y\n4,z\n5,\"open\n6,w\n";
    let (rows, skipped) = decode(&table, text).unwrap();
    // As in Flink a field that is missing or does not parse is NULL; only a row of another structure is skipped.
    let numbers: Vec<_> = rows.column(0).as_primitive::<Int32Type>().iter().collect();
    assert_eq!(numbers, [Some(1), None, Some(2), Some(4), Some(6)]);
    let wanted = [Some("x"), Some("y"), None, Some("z"), Some("w")];
    assert_eq!(strings(&rows, 1), wanted.map(|w| w.map(str::to_owned)));
    assert_eq!(skipped, 4);
    let (rows, skipped) = decode_by(&table, &b"one,\xff\xfe\n2,x\n"[..], 3).unwrap();
    assert_eq!(strings(&rows, 1), [None, Some("x".to_owned())]);
    assert_eq!(skipped, 1, "a row counts once");
}

#[test]
fn csv_records_may_end_with_a_delimiter() {
    let table = table(&[("format", "csv"), ("csv.escape-character", "\\")], &AB);
    let (rows, _) = decode(&table, "1,x,\n2,\"y\", \n3,a\\nb\\t\\,\n").unwrap();
    assert_eq!(strings(&rows, 1), some(&["x", "y", "a\nb\t,"]));
    assert!(decode(&table, "1,x,,y\n").is_err());
}

#[test]
fn csv_characters_and_null_literals() {
    let options = [
        ("format", "csv"),
        ("csv.field-delimiter", "\\t"),
        ("csv.quote-character", "'"),
        ("csv.escape-character", "\\"),
        ("csv.null-literal", "n/a"),
        ("csv.allow-comments", "true"),
    ];
    let table = table(&options, &AB);
    let text = "# comment 'open\n1\t'it''s'\n2\tn/a\n3\t'n/a'\nn/a\ta\\\tb\n5\t\n";
    let (rows, _) = decode(&table, text).unwrap();
    let wanted = [Some("it's"), None, None, Some("a\tb"), Some("")];
    assert_eq!(strings(&rows, 1), wanted.map(|w| w.map(str::to_owned)));
    assert!(rows.column(0).is_null(3));
    let back = encode(&table, &rows).unwrap();
    assert_eq!(decode(&table, &back).unwrap().0, rows);
    let empty_null = crate::tests::table(&[("format", "csv"), ("csv.null-literal", "")], &AB);
    let (rows, _) = decode(&empty_null, "1,\n2,\"\"\n").unwrap();
    assert_eq!(strings(&rows, 1), [None, Some(String::new())]);
    assert_eq!(encode(&empty_null, &rows).unwrap(), "1,\n2,\"\"\n");
}

#[test]
fn csv_without_quotes_rejects_values_that_need_them() {
    let plain = table(&[("format", "csv"), ("csv.disable-quote-character", "true")], &AB);
    let (rows, _) = decode(&plain, "1,\"x\"\n").unwrap();
    assert_eq!(strings(&rows, 1), some(&["\"x\""]));
    assert_eq!(encode(&plain, &rows).unwrap(), "1,\"x\"\n");
    let quoted = table(&[("format", "csv")], &AB);
    let (rows, _) = decode(&quoted, "1,\"x,y\"\n").unwrap();
    assert!(encode(&plain, &rows).unwrap_err().to_string().contains("'x,y'"));
}

#[test]
fn skip_header_writes_a_header() {
    let columns = [("#a", DataType::Int32), ("b, \"c\"", DataType::Utf8)];
    let options = [
        ("format", "csv"),
        ("csv.skip-header", "true"),
        ("csv.allow-comments", "true"),
    ];
    for (options, header) in [(&options[..], "\"#a\",\"b, \"\"c\"\"\"\n"), (&options[..1], "")] {
        let table = table(options, &columns);
        let (format, mut out) = (text_codec(&table).unwrap(), Vec::new());
        format.write_header(&mut out, &table.schema).unwrap();
        assert_eq!(String::from_utf8(out.clone()).unwrap(), header);
        let begins = format
            .decoder(&table.schema, &[])
            .parse_header(&out, true)
            .unwrap()
            .unwrap();
        assert_eq!(begins.before.bytes, out.len());
    }
}

#[test]
fn a_not_null_column_rejects_empty_fields() {
    let mut table = table(&[("format", "csv")], &AB);
    let fields: Vec<_> = table
        .schema
        .fields()
        .iter()
        .map(|f| f.as_ref().clone().with_nullable(false))
        .collect();
    table.schema = std::sync::Arc::new(arrow::datatypes::Schema::new(fields));
    let error = decode(&table, ",x\n").unwrap_err();
    assert!(error.reason.contains("'a' is NOT NULL"), "{}", error.reason);
    // Nor can it take NULL for a field that does not parse: the row is skipped.
    for format in ["csv", "json"] {
        let ignore = format!("{format}.ignore-parse-errors");
        table.options = [("format", format), (ignore.as_str(), "true")]
            .map(|(k, v)| (k.to_owned(), v.to_owned()))
            .into();
        let text = ["x,x\n1,y\n", "{\"a\":\"x\",\"b\":\"x\"}\n{\"a\":1,\"b\":\"y\"}\n"];
        let (rows, skipped) = decode(&table, text[usize::from(format == "json")]).unwrap();
        assert_eq!((strings(&rows, 1), skipped), (some(&["y"]), 1), "{format}");
    }
}

fn every_type() -> Vec<(&'static str, DataType)> {
    vec![
        ("b", DataType::Boolean),
        ("i8", DataType::Int8),
        ("i16", DataType::Int16),
        ("i64", DataType::Int64),
        ("f32", DataType::Float32),
        ("f64", DataType::Float64),
        ("dec", DataType::Decimal128(10, 2)),
        ("day", DataType::Date32),
        ("t0", DataType::Time32(TimeUnit::Second)),
        ("t9", DataType::Time64(TimeUnit::Nanosecond)),
        ("ts0", DataType::Timestamp(TimeUnit::Second, None)),
        ("ts3", DataType::Timestamp(TimeUnit::Millisecond, None)),
        (
            "ts6",
            DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        ),
        ("ts9", DataType::Timestamp(TimeUnit::Nanosecond, None)),
        ("bin", DataType::Binary),
        ("s", DataType::Utf8),
    ]
}

#[test]
fn every_type_is_read_and_written_alike() {
    let line = "true,-8,16,9000000000,1.5,1.0E10,12.30,2013-02-28,05:15:00,05:15:00.000000001,2013-01-01 05:15:00,2013-01-01 05:15:00.25,2013-01-01 05:15:00.000001Z,2013-01-01 05:15:00.000000001,aGk=,x\n";
    let csv = table(&[("format", "csv")], &every_type());
    let (rows, _) = decode(&csv, line).unwrap();
    assert_eq!(encode(&csv, &rows).unwrap(), line);
    for standard in ["SQL", "ISO-8601"] {
        let json = table(
            &[("format", "json"), ("json.timestamp-format.standard", standard)],
            &every_type(),
        );
        let text = encode(&json, &rows).unwrap();
        assert_eq!(decode(&json, &text).unwrap().0, rows, "{text}");
        assert_eq!(text.contains("2013-01-01T05:15:00.25"), standard == "ISO-8601");
    }
}

/// As Flink's parser does: integers take a number's whole part, and nested values lose the spaces outside of their strings.
#[test]
fn json_numbers_and_nested_values_as_flink_reads_them() {
    let columns = [
        ("id", DataType::Int64),
        ("s", DataType::Utf8),
        ("n", DataType::Int32),
    ];
    let table = table(&[("format", "json")], &columns);
    let text =
        "{\"id\": 1.0, \"s\": {\"a b\": [1, \"x \\\" y\"]}, \"n\": -2.9}\n{\"id\": 1e3, \"s\": \"{ }\"}\n";
    let (rows, _) = decode(&table, text).unwrap();
    let ids: Vec<_> = rows.column(0).as_primitive::<Int64Type>().iter().collect();
    assert_eq!(ids, [Some(1), Some(1000)]);
    assert_eq!(strings(&rows, 1), some(&["{\"a b\":[1,\"x \\\" y\"]}", "{ }"]));
    assert_eq!(rows.column(2).as_primitive::<Int32Type>().value(0), -2);
    let odd =
        "{\"id\": 1, \"s\": {\"n\": \"M\\u00fcller\\n\"}}\n{\"id\": 2, \"x\": \"\t\", \"s\": \"a\tb\"}\n";
    let (rows, _) = decode(&table, odd).unwrap();
    assert_eq!(strings(&rows, 1), some(&["{\"n\":\"Müller\\n\"}", "a\tb"]));
    let error = decode(&table, "{\"n\": 3e9}\n").unwrap_err().reason;
    assert!(error.contains("3000000000"), "{error}");
}

#[test]
fn times_without_seconds_are_read_where_flink_reads_them() {
    let columns = [
        ("t", DataType::Time32(TimeUnit::Second)),
        ("ts", DataType::Timestamp(TimeUnit::Second, None)),
    ];
    let csv = table(&[("format", "csv")], &columns);
    let iso = table(
        &[("format", "json"), ("json.timestamp-format.standard", "ISO-8601")],
        &columns,
    );
    let (read, _) = decode(&csv, "05:15,2025-01-01 05:15:00\n").unwrap();
    let text = "{\"t\": \"05:15:00\", \"ts\": \"2025-01-01T05:15\"}\n";
    assert_eq!(decode(&iso, text).unwrap().0, read);
    assert_eq!(decode(&csv, "05:15,2025-01-01 05:15\n").unwrap().0, read);
    assert!(decode(&iso, "{\"t\": \"05:15\"}\n").is_err());
}

#[test]
fn json_lines_by_name() {
    let columns = [
        ("id", DataType::Int64),
        ("s", DataType::Utf8),
        ("t", DataType::Timestamp(TimeUnit::Millisecond, None)),
    ];
    let table = table(&[("format", "json")], &columns);
    let text = concat!(
        "{\"s\": \"a\\u00fc\\n\\\"\", \"i\\u0064\": \"9007199254740993\", \"other\": {\"x\": [1, 2]}, \"t\": \"1970-01-01 00:00:01.5\"}\n",
        "\r\n",
        "  {\"id\": null, \"s\": {\"k\": 1}}\r\n",
        "{\"id\": 1, \"id\": 2, \"s\": 1.50}"
    );
    for step in [1, 7, 1000] {
        let (rows, _) = decode_by(&table, text.as_bytes(), step).unwrap();
        let ids: Vec<_> = rows.column(0).as_primitive::<Int64Type>().iter().collect();
        assert_eq!(ids, [Some(9_007_199_254_740_993), None, Some(1)]);
        assert_eq!(strings(&rows, 1), some(&["aü\n\"", "{\"k\":1}", "1.50"]));
        let times = rows.column(2).as_primitive::<TimestampMillisecondType>();
        assert_eq!((times.value(0), times.is_null(1)), (1500, true));
    }
}

#[test]
fn json_errors() {
    let strict = table(&[("format", "json"), ("json.fail-on-missing-field", "true")], &AB);
    let error = |text: &str| {
        let e = decode(&strict, text).unwrap_err();
        format!("{}: {}", e.line, e.reason)
    };
    assert!(error("{\"a\":1,\"b\":\"x\"}\n{\"a\":1}").starts_with("2: field 'b' is missing"));
    assert!(error("{\"a\":\"x\",\"b\":\"x\"}").starts_with("1: column 'a': 'x' is not a valid INT"));
    assert!(error("{\"a\":[1],\"b\":\"x\"}").contains("'[1]' is not a valid INT"));
    assert!(error("{\"a\":1").starts_with("1: invalid JSON: the input ends within a value; it ends with '"));
    assert!(error("[1]").contains("invalid JSON"));
    assert!(error("{\"a\":1,\"b\":\"x\"} {}").contains("field 'a' is missing"));
    let lenient = table(&[("format", "json"), ("json.ignore-parse-errors", "true")], &AB);
    let (rows, skipped) = decode(&lenient, "x\n{\"a\":1}\n{\"b\":\"k\",\"a\":\"q\"}\n{}\n").unwrap();
    assert_eq!(strings(&rows, 1), [None, Some("k".to_owned()), None]);
    assert!(rows.column(0).is_null(1) && skipped == 2, "{skipped}");
    let both = [
        ("format", "json"),
        ("json.ignore-parse-errors", "true"),
        ("json.fail-on-missing-field", "true"),
    ];
    assert!(text_codec(&table(&both, &AB)).is_err());
}

#[test]
fn invalid_options_are_rejected() {
    for (key, value, text) in [
        ("csv.field-delimiter", "ab", "one character"),
        ("csv.field-delimiter", "\"", "also the quote"),
        ("csv.array-element-delimiter", "", "must not be empty"),
        ("csv.ignore-parse-errors", "maybe", "Boolean"),
        ("json.ignore-parse-errors", "true", "no option"),
        ("format", "avro-confluent", "csv, json"),
    ] {
        let mut options = vec![("format", "csv")];
        options.retain(|(k, _)| *k != key);
        options.push((key, value));
        let error = text_codec(&table(&options, &AB)).err().unwrap().to_string();
        assert!(error.contains(text), "{key}: {error}");
    }
    let list = DataType::List(std::sync::Arc::new(arrow::datatypes::Field::new(
        "x",
        DataType::UInt32,
        true,
    )));
    let error = check_schema("t", &table(&[], &[("l", list)]).schema).unwrap_err();
    assert!(error.to_string().contains("column 'l'"), "{error}");
}

proptest! {
    #[test]
    fn csv_round_trips(
            values in prop::collection::vec((any::<Option<i32>>(), any::<Option<String>>()), 0..20),
            step in 1usize..30,
        ) {
        let table = table(&[("format", "csv"), ("csv.null-literal", "")], &AB);
        let numbers: arrow::array::Int32Array = values.iter().map(|v| v.0).collect();
        let texts: arrow::array::StringArray = values.iter().map(|v| v.1.clone()).collect();
        let columns: Vec<arrow::array::ArrayRef> = vec![std::sync::Arc::new(numbers), std::sync::Arc::new(texts)];
            let rows = RecordBatch::try_new(table.schema.clone(), columns).unwrap();
        let text = encode(&table, &rows).unwrap();
        prop_assert_eq!(decode_by(&table, text.as_bytes(), step).unwrap().0, rows.clone());
        let json = crate::tests::table(&[("format", "json"), ("json.encode.ignore-null-fields", "true")], &AB);
        let text = encode(&json, &rows).unwrap();
        prop_assert_eq!(decode_by(&json, text.as_bytes(), step).unwrap().0, rows);
    }

    #[test]
    fn the_result_is_independent_of_window_sizes(text in prop::collection::vec(prop::sample::select(b"1,\"\\\n\rx#{}:n".to_vec()), 0..60), step in 1usize..9) {
        let options = [("format", "csv"), ("csv.ignore-parse-errors", "true"), ("csv.escape-character", "\\"), ("csv.allow-comments", "true")];
        let table = table(&options, &AB);
        let whole = decode_by(&table, &text, 1000).unwrap();
        prop_assert_eq!(decode_by(&table, &text, step).unwrap(), whole);
        let json = crate::tests::table(&[("format", "json"), ("json.ignore-parse-errors", "true")], &AB);
        let whole = decode_by(&json, &text, 1000).unwrap();
        prop_assert_eq!(decode_by(&json, &text, step).unwrap(), whole);
    }
}

#[test]
fn a_delimiter_may_be_any_character() {
    for spelled in ["§", "\\u00a7"] {
        let table = table(&[("format", "csv"), ("csv.field-delimiter", spelled)], &AB);
        let text = "1§20°\n2§\"a§\nb\"\n§\n\"3\"§ç\n";
        for step in 1..text.len() {
            let (rows, _) = decode_by(&table, text.as_bytes(), step).unwrap();
            assert_eq!(strings(&rows, 1), some(&["20°", "a§\nb", "ç"]));
            let written = encode(&table, &rows).unwrap();
            assert_eq!(decode(&table, &written).unwrap().0, rows);
        }
    }
}
