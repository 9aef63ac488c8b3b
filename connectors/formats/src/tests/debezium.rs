//! Messages that real Debezium wrote (`tests/debezium/recorded`), each in JSON with and without schema and in Avro.

use super::messages::printed;
use crate::MessageCodec;
use crate::avro::tests::{scripted, waker};
use crate::tests::test_table;
use arrow::datatypes::{DataType as D, Field, Schema, TimeUnit};
use base64::Engine as _;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::nested::array;
use holdfast_dataflow::options::Options;
use holdfast_dataflow::retractions::PartialImages;
use std::sync::Arc;

const TIME: D = D::Time32(TimeUnit::Millisecond);
const MILLIS: D = D::Timestamp(TimeUnit::Millisecond, None);
const MICROS: D = D::Timestamp(TimeUnit::Microsecond, None);
const PRICE: D = D::Decimal128(10, 2);

fn instant() -> D {
    D::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}

/// The ending of a recording's name.
const BARE: &str = "jsonl";
const WITH_SCHEMA: &str = "schema.jsonl";
const AVRO: &str = "avro.base64";
const PLAIN_ROWS: &str = "rows.jsonl";
const ENVELOPES: [&str; 3] = [BARE, WITH_SCHEMA, AVRO];

/// A table with the primary key `id` and these columns after it.
fn table(columns: &[(&str, D)]) -> TableSpec {
    let mut table = test_table("kafka", &[], &[&[("id", D::Int32)], columns].concat());
    table.primary_key = vec![0];
    table.partial_images = PartialImages::Wrong;
    table
}

/// For each message its changes or its error, and the warnings and losses of all.
#[derive(Debug)]
struct Outcome {
    messages: Vec<String>,
    warnings: String,
    losses: String,
}

fn decode(table: &TableSpec, messages: &[Vec<u8>]) -> Outcome {
    Options::new(table, &MessageCodec::option_keys(table, "").unwrap()).unwrap();
    let format = MessageCodec::new(table, "", table.schema.clone(), None).unwrap();
    let (wake, wait) = waker();
    let mut decoder = format.decoder(&table.unread, wake);
    let mut outcomes = Vec::new();
    for message in messages.iter().filter(|message| !message.is_empty()) {
        while !decoder.ready(Some(message)).unwrap() {
            wait();
        }
        outcomes.push(decoder.decode(Some(message)).map_err(|error| error.to_string()));
    }
    let (kinds, (rows, _)) = (decoder.take_kinds(), decoder.flush().unwrap());
    let mut changes = (0..rows.num_rows()).map(|row| {
        let kind = kinds.get(row).map_or("+I", |kind| kind.short());
        printed(&rows.slice(row, 1)).replacen("+I", kind, 1)
    });
    let shown = |outcome: Result<usize, String>| match outcome {
        Ok(rows) => changes.by_ref().take(rows).collect(),
        Err(reason) => reason,
    };
    let warnings = decoder.take_warnings().into_iter();
    Outcome {
        losses: decoder
            .take_losses()
            .into_iter()
            .map(|loss| loss.message)
            .collect(),
        messages: outcomes.into_iter().map(shown).collect(),
        warnings: warnings
            .map(|warning| format!("{}: {}\n", warning.what, warning.example))
            .collect(),
    }
}

/// The options' keys lack the format's name.
fn replay(recording: &str, form: &str, table: &TableSpec, options: &[(&str, &str)]) -> Outcome {
    let file = |ending: &str| {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/debezium/recorded");
        std::fs::read_to_string(format!("{folder}/{recording}.{ending}")).unwrap()
    };
    let name = match form {
        AVRO => "debezium-avro-confluent",
        PLAIN_ROWS => "json",
        _ => "debezium-json",
    };
    let mut table = table.clone();
    table.options.insert("format".to_owned(), name.to_owned());
    let options = options
        .iter()
        .map(|(key, value)| (format!("{name}.{key}"), (*value).to_owned()));
    table.options.extend(options);
    if form == AVRO {
        let (url, _) = scripted(vec![(200, serde_json::json!({"schema": file("avsc.jsonl")}))]);
        table.options.insert(format!("{name}.url"), url);
    }
    let message = |line: &str| match form {
        AVRO => base64::engine::general_purpose::STANDARD.decode(line).unwrap(),
        _ => line.into(),
    };
    decode(&table, &file(form).lines().map(message).collect::<Vec<_>>())
}

/// Checks the first two rows of a recording, a column at a time.
fn check_values(recording: &str, forms: &[&str], cases: &[(&str, D, &str, &str)]) {
    for (form, (name, ty, first, second)) in forms
        .iter()
        .flat_map(|form| cases.iter().map(move |case| (form, case)))
    {
        let outcome = replay(recording, form, &table(&[(name, ty.clone())]), &[]);
        let wanted = [
            format!("+I[1, {first}]"),
            format!("+I[2, {second}]"),
            "+I[3, null]".to_owned(),
        ];
        assert_eq!(outcome.messages[..3], wanted, "{name} as {ty} in {form}");
    }
}

#[test]
#[rustfmt::skip]
fn postgres_types_are_read_in_every_form() {
    check_values("postgres/types", &[BARE, WITH_SCHEMA, AVRO, PLAIN_ROWS], &[
        ("price", PRICE, "19.99", "-0.05"),
        ("amount", D::Decimal128(12, 5), "3.14159", "-1200.00000"),
        ("amount", PRICE, "3.14", "-1200.00"),
        ("amount", D::Float64, "3.14159", "-1200.0"),
        ("wide", D::Decimal128(38, 10), "1234567890123456789012345678.0123456789", "-0.0000000001"),
        ("cash", PRICE, "12.34", "-0.50"),
        ("day", D::Date32, "2024-05-01", "1969-12-31"),
        ("day", D::Int32, "19844", "-1"),
        ("time3", TIME, "10:00:00.123", "00:00:01"),
        ("timez", TIME, "10:00:00.500", "22:30"),
        ("ts0", D::Timestamp(TimeUnit::Second, None), "2024-05-01T10:00", "1969-12-31T23:59:59"),
        ("ts3", MILLIS, "2024-05-01T10:00:00.123", "1950-01-01T00:00:00.001"),
        ("ts6", MICROS, "2024-05-01T10:00:00.123456", "1950-01-01T00:00:00.000001"),
        ("ts6", MILLIS, "2024-05-01T10:00:00.123", "1950-01-01T00:00"),
        ("ts6", D::Int64, "1714557600123456", "-631151999999999"),
        ("tsz", instant(), "2024-05-01T10:00:00.123456Z", "1969-12-31T23:59:59Z"),
        ("tsz", MILLIS, "2024-05-01T10:00:00.123", "1969-12-31T23:59:59"),
        ("data", D::Binary, "[0, -1, 16]", "[]"),
        ("flag", D::Boolean, "true", "false"),
        ("prices", array(D::Decimal128(6, 2)), "[1.50, -2.25]", "[]"),
        ("days", array(D::Date32), "[2024-05-01]", "[]"),
        ("stamps", array(MICROS), "[2024-05-01T10:00:00.123456]", "[]"),
    ]);
    check_values("postgres/types", &[WITH_SCHEMA, AVRO, PLAIN_ROWS], &[
        ("price", D::Decimal128(12, 4), "19.9900", "-0.0500"),
        ("price", D::Float64, "19.99", "-0.05"),
        ("day", MILLIS, "2024-05-01T00:00", "1969-12-31T00:00"),
        ("time6", TIME, "10:00:00.123", "00:00:01"),
        ("ts3", MICROS, "2024-05-01T10:00:00.123", "1950-01-01T00:00:00.001"),
    ]);
}

#[test]
#[rustfmt::skip]
fn mariadb_types_are_read_in_every_form() {
    check_values("mariadb/types", &[BARE, WITH_SCHEMA, AVRO, PLAIN_ROWS], &[
        ("price", PRICE, "19.99", "-0.05"),
        ("day", D::Date32, "2024-05-01", "1969-12-31"),
        ("time0", TIME, "10:00", "00:10"),
        ("time6", TIME, "10:00:00.123", "00:00:01"),
        ("dt0", MILLIS, "2024-05-01T10:00", "1969-12-31T23:59:59"),
        ("dt6", MICROS, "2024-05-01T10:00:00.123456", "1950-01-01T00:00:00.000001"),
        ("ts", instant(), "2024-05-01T10:00:00.123456Z", "1970-01-01T00:00:01Z"),
        ("born", D::Int32, "2024", "1970"),
        ("flag", D::Boolean, "true", "false"),
        ("size", D::Utf8, "m", "s"),
    ]);
    check_values("mariadb/types", &[WITH_SCHEMA, AVRO], &[("bits", D::Int32, "258", "0")]);
}

#[test]
fn assumptions_about_a_schemaless_message_are_reported() {
    for (name, ty, warning, loss) in [
        ("price", PRICE, "with their column's scale", ""),
        ("ts6", MILLIS, "", "if it counts microseconds"),
        ("ts3", MICROS, "", "if it counts milliseconds"),
        ("time6", TIME, "", "both in milliseconds and in microseconds"),
    ] {
        let table = table(&[(name, ty)]);
        let bare = replay("postgres/types", BARE, &table, &[]);
        assert!(
            bare.warnings.contains(warning) && bare.losses.contains(loss),
            "{bare:?}"
        );
        for form in [WITH_SCHEMA, AVRO] {
            let outcome = replay("postgres/types", form, &table, &[]);
            assert_eq!(outcome.warnings + &outcome.losses, "");
        }
    }
    let exact = table(&[
        ("price", PRICE),
        ("ts6", MICROS),
        ("ts3", MILLIS),
        ("day", D::Date32),
    ]);
    let outcome = replay(
        "postgres/types",
        BARE,
        &exact,
        &[("decimal.handling.mode", "precise")],
    );
    assert_eq!(outcome.warnings + &outcome.losses, "");
    let unscaled = replay("postgres/types", BARE, &table(&[("price", D::Float64)]), &[]);
    assert!(unscaled.messages[0].contains("base64"), "{unscaled:?}");
}

#[test]
fn base64_that_looks_like_a_number() {
    let table = table(&[("price", PRICE)]);
    let wanted = ["+I[1, -26588.24]", "+I[2, -3036.89]", "+I[3, -27572.60]"];
    for form in [WITH_SCHEMA, AVRO, PLAIN_ROWS] {
        assert_eq!(replay("postgres/digits", form, &table, &[]).messages, wanted);
    }
    let precise = replay(
        "postgres/digits",
        BARE,
        &table,
        &[("decimal.handling.mode", "precise")],
    );
    assert_eq!(precise.messages, wanted);
    let open = replay("postgres/digits", BARE, &table, &[]);
    assert!(
        open.messages[0].contains("both as digits and as base64"),
        "{open:?}"
    );

    for (earlier, wanted) in [("B88=", "+I[1, -26588.24]"), ("19.99", "+I[1, 1234.00]")] {
        let insert = |price| format!(r#"{{"op":"c","after":{{"id":1,"price":"{price}"}}}}"#);
        let outcome = written("debezium-json", &table, &[&insert(earlier), &insert("1234")]);
        assert_eq!(outcome.messages, ["+I[1, 19.99]", wanted]);
    }
}

#[test]
fn the_ends_of_the_calendar_are_read_and_infinity_is_rejected() {
    let table = table(&[
        ("day", D::Date32),
        ("ts", MILLIS),
        ("tsz", instant()),
        ("time6", TIME),
        ("ratio", D::Float64),
    ]);
    for form in ENVELOPES {
        let messages = replay("postgres/limits", form, &table, &[]).messages;
        let wanted = [
            "+I[1, 9999-12-31, 9999-12-31T23:59:59.999, 9999-12-31T23:59:59Z, 23:59:59.999, null]",
            "+I[2, 0001-01-01, 0001-01-01T00:00, 0001-01-01T00:00:00Z, 00:00, null]",
            "ts': 9223372036825200000",
            "ts': -9223372036832400000",
            "tsz': 'infinity'",
            "day': ",
            "time6': 86400000000",
            "+I[8, null, null, null, null, NaN]",
            "+I[9, null, null, null, null, -Infinity]",
        ];
        for (message, wanted) in messages.iter().zip(wanted) {
            assert!(message.contains(wanted), "{form}: {message}");
        }
    }
}

fn toast_columns() -> [(&'static str, D); 8] {
    [
        ("body", D::Utf8),
        ("data", D::Binary),
        ("tags", array(D::Utf8)),
        ("numbers", array(D::Int32)),
        ("doc", D::Utf8),
        ("uids", array(D::Utf8)),
        ("pairs", D::Utf8),
        ("chunks", array(D::Binary)),
    ]
}

#[test]
fn a_toast_placeholder_is_never_a_value_unless_asked_for() {
    for form in ENVELOPES {
        let full = replay("postgres/toast_full", form, &table(&toast_columns()), &[]).messages;
        assert_eq!(
            full[1],
            full[0].replacen("+I", "-U", 1) + &full[0].replacen("+I", "+U", 1)
        );
        for column in toast_columns() {
            let mut table = table(&[column, ("likes", D::Int32)]);
            table.retracts_by_key = true;
            let update = |table: &TableSpec, options| {
                replay("postgres/toast_default", form, table, options)
                    .messages
                    .remove(1)
            };
            let refusal = update(&table, &[]);
            assert!(
                refusal.contains("TOAST") && refusal.contains("REPLICA IDENTITY FULL"),
                "{form}: {refusal}"
            );
            assert!(update(&table, &[("unavailable-value.mode", "KEEP")]).starts_with("-U[1, "));
            table.unread = vec![1];
            assert!(update(&table, &[]).ends_with(", 1]"));
        }
    }
}

#[test]
fn a_custom_toast_placeholder_is_recognised() {
    let before = r#"{"id":1,"s":"long","n":[1,2]}"#;
    for (option, text, numbers) in [
        ("n/a", "n/a", "[110,47,97]"),
        ("hex:3fc3a9", "?é", "[63,-61,-87]"),
    ] {
        let mut table = table(&[("s", D::Utf8), ("n", array(D::Int64))]);
        let key = "debezium-json.unavailable-value.placeholder";
        table.options.insert(key.to_owned(), option.to_owned());
        let update =
            format!(r#"{{"op":"u","before":{before},"after":{{"id":1,"s":"{text}","n":{numbers}}}}}"#);
        assert_eq!(
            written("debezium-json", &table, &[&update]).messages,
            ["-U[1, long, [1, 2]]+U[1, long, [1, 2]]"]
        );
    }
}

#[test]
fn a_toast_value_comes_from_before() {
    let before = r#"{"id":1,"s":"long \"text\"","n":[1,2],"likes":0}"#;
    let numbers = format!("{:?}", b"__debezium_unavailable_value");
    let after = format!(r#"{{"id":1,"s":"__debezium_unavailable_value","n":{numbers},"likes":1}}"#);
    let table = table(&[("s", D::Utf8), ("n", array(D::Int64)), ("likes", D::Int32)]);
    let update = format!(r#"{{"op":"u","before":{before},"after":{after}}}"#);
    assert_eq!(
        written("debezium-json", &table, &[&update]).messages,
        [r#"-U[1, long "text", [1, 2], 0]+U[1, long "text", [1, 2], 1]"#]
    );

    let row = serde_json::json!({"type": "record", "name": "Value", "fields": [
        {"name": "id", "type": "int"}, {"name": "s", "type": "string"}]});
    let schema = serde_json::json!({"type": "record", "name": "Envelope", "fields": [
        {"name": "before", "type": row}, {"name": "after", "type": "Value"}, {"name": "op", "type": "string"}]});
    let (url, _) = scripted(vec![(200, serde_json::json!({"schema": schema.to_string()}))]);
    let mut table = self::table(&[("s", D::Utf8)]);
    table
        .options
        .insert("debezium-avro-confluent.url".to_owned(), url);
    let messages = [
        "\0\0\0\0\x01\x02\x02a\x02\x38__debezium_unavailable_value\x02u",
        "\0\0\0\0\x01\x02\x02b\x04\x38__debezium_unavailable_value\x02u",
    ];
    assert_eq!(
        written("debezium-avro-confluent", &table, &messages).messages,
        ["-U[1, a]+U[1, a]", "-D[1, b]+I[2, b]"]
    );
}

#[test]
fn the_default_replica_identity_works_by_key_or_is_named() {
    for form in ENVELOPES {
        let mut table = table(&[("state", D::Utf8), ("quantity", D::Int32), ("region", D::Utf8)]);
        let whole = replay("postgres/orders", form, &table, &[]);
        assert!(whole.messages[2].contains("REPLICA IDENTITY FULL"), "{whole:?}");
        assert!(whole.losses.contains("REPLICA IDENTITY FULL"), "{whole:?}");
        table.retracts_by_key = true;
        let by_key = replay("postgres/orders", form, &table, &[]);
        let wanted = [
            "-U[2, paid, 5, south]+U[2, paid, 5, south]",
            "-D[2, , 0, north]",
            "+I[3, paid, 5, south]",
            "-D[1, , 0, north]",
        ];
        assert_eq!(by_key.messages[2..], wanted);
        assert_eq!(by_key.warnings + &by_key.losses, "");
    }
}

#[test]
fn a_delete_by_key_needs_no_value_for_a_not_null_column() {
    for form in ENVELOPES {
        let mut table = table(&[]);
        let fields = ["id", "likes"].map(|name| Field::new(name, D::Int32, false));
        table.schema = Arc::new(Schema::new(fields.to_vec()));
        let delete = |table: &TableSpec| {
            replay("postgres/toast_default", form, table, &[])
                .messages
                .remove(2)
        };
        assert!(delete(&table).contains("REPLICA IDENTITY FULL"));
        table.retracts_by_key = true;
        assert_eq!(delete(&table), "-D[1, 0]");
    }
}

#[test]
fn a_truncation_fails() {
    for form in ENVELOPES {
        let messages = replay("postgres/emptied", form, &table(&[]), &[]).messages;
        assert!(messages[1].contains("the table was truncated"), "{messages:?}");
    }
}

/// Messages that are written out here.
fn written(format: &str, table: &TableSpec, messages: &[&str]) -> Outcome {
    let mut table = table.clone();
    table.options.insert("format".to_owned(), format.to_owned());
    decode(
        &table,
        &messages
            .iter()
            .map(|message| message.as_bytes().to_vec())
            .collect::<Vec<_>>(),
    )
}

#[test]
#[rustfmt::skip]
fn an_update_of_the_key_is_a_delete_and_an_insert() {
    let (moved, kept) = ("-D[1, a]+I[2, a]", "-U[1, a]+U[1, b]");
    for (format, message, wanted) in [
        ("canal-json", r#"{"type":"UPDATE","data":[{"id":"2","s":"a"}],"old":[{"id":"1"}]}"#, moved),
        ("canal-json", r#"{"type":"UPDATE","data":[{"id":"1","s":"b"}],"old":[{"s":"a"}]}"#, kept),
        ("maxwell-json", r#"{"type":"update","data":{"id":2,"s":"a"},"old":{"id":1}}"#, moved),
        ("debezium-json", r#"{"op":"u","before":{"id":1,"s":"a"},"after":{"id":2,"s":"a"}}"#, moved),
        ("ogg-json", r#"{"op_type":"U","before":{"id":1,"s":"a"},"after":{"id":2}}"#, moved),
        ("ogg-json", r#"{"op_type":"U","before":{"id":1},"after":{"id":2,"s":"a"}}"#, moved),
        ("ogg-json", r#"{"op_type":"U","before":{"id":1,"s":"a"},"after":{"s":"b"}}"#, kept),
        // The rows of one statement may take each other's keys.
        (
            "canal-json",
            r#"{"type":"UPDATE","data":[{"id":"3","s":"b"},{"id":"2","s":"a"}],"old":[{"id":"2"},{"id":"1"}]}"#,
            "-D[2, b]+I[3, b]-D[1, a]+I[2, a]",
        ),
    ] {
        assert_eq!(written(format, &table(&[("s", D::Utf8)]), &[message]).messages, [wanted], "{message}");
    }
}

#[test]
#[rustfmt::skip]
fn minimal_row_images_of_canal_and_maxwell_fail_or_block() {
    const CAUSE: &str = "binlog_row_image = FULL";
    // The format, whether the plan retracts by key, the message's fields, its outcome, and whether it warns.
    for (format, retracts_by_key, fields, outcome, warns) in [
        ("canal-json", true, r#""type":"UPDATE","data":[{"s":"b"}],"old":[{"s":"a"}]"#, CAUSE, false),
        ("canal-json", true, r#""type":"UPDATE","data":[{"id":"1","s":"b"}],"old":null"#, CAUSE, false),
        ("canal-json", true, r#""type":"UPDATE","data":[{"id":"1","s":"b"}],"old":[{"s":"a"}]"#, "+U[1, b, null]", true),
        ("canal-json", false, r#""type":"DELETE","data":[{"id":"1"}],"mysqlType":{"id":"int"}"#, CAUSE, false),
        ("canal-json", true, r#""type":"DELETE","data":[{"id":"1"}],"mysqlType":{"id":"int"}"#, "-D[1, null, null]", false),
        ("canal-json", true, r#""type":"INSERT","data":[{"id":"1"}],"mysqlType":{"id":"int"}"#, "+I[1, null, null]", true),
        ("canal-json", true, r#""type":"INSERT","data":[{"id":1}]"#, "+I[1, null, null]", false),
        ("maxwell-json", true, r#""type":"update","data":{"id":1,"s":"b"}"#, CAUSE, false),
        ("maxwell-json", true, r#""type":"update","data":{"id":1,"s":"b"},"old":{"s":"a"}"#, "+U[1, b, null]", true),
    ] {
        let mut table = table(&[("s", D::Utf8), ("n", D::Int32)]);
        table.retracts_by_key = retracts_by_key;
        let read = written(format, &table, &[&format!("{{{fields}}}")]);
        assert!(read.messages[0].contains(outcome), "{fields}: {read:?}");
        assert_eq!((read.warnings.contains(CAUSE), &*read.losses), (warns, ""), "{fields}: {read:?}");
        // A column that an earlier row had is not newer than the message.
        let whole = match format {
            "canal-json" => r#"{"type":"INSERT","data":[{"id":1,"s":"a","n":1}]}"#,
            _ => r#"{"type":"insert","data":{"id":1,"s":"a","n":1}}"#,
        };
        let read = written(format, &table, &[whole, &format!("{{{fields}}}")]);
        assert_eq!(read.losses.contains(CAUSE), warns, "{fields}: {read:?}");
    }
}

#[test]
fn canal_and_maxwell_write_mysqls_booleans_and_bytes() {
    let table = table(&[("flag", D::Boolean), ("data", D::Binary)]);
    for (format, message) in [
        (
            "canal-json",
            r#"{"type":"INSERT","data":[{"id":"1","flag":"1","data":"\u0000ÿ"}],"mysqlType":{"data":"blob"}}"#,
        ),
        (
            "canal-json",
            r#"{"type":"INSERT","data":[{"id":1,"flag":true,"data":"AP8="}]}"#,
        ),
        (
            "maxwell-json",
            r#"{"type":"insert","data":{"id":1,"flag":1,"data":"AP8="}}"#,
        ),
    ] {
        assert_eq!(
            written(format, &table, &[message]).messages,
            ["+I[1, true, [0, -1]]"]
        );
    }
}

#[test]
fn nanoseconds_and_kafka_connects_own_types() {
    let nanos = D::Timestamp(TimeUnit::Nanosecond, None);
    for (name, ty, value, wanted) in [
        (
            "io.debezium.time.NanoTimestamp",
            nanos,
            "1714557600123456789",
            "2024-05-01T10:00:00.123456789",
        ),
        (
            "io.debezium.time.NanoTime",
            TIME,
            "36000123456789",
            "10:00:00.123",
        ),
        (
            "org.apache.kafka.connect.data.Timestamp",
            MILLIS,
            "1714557600123",
            "2024-05-01T10:00:00.123",
        ),
        (
            "org.apache.kafka.connect.data.Time",
            TIME,
            "36000123",
            "10:00:00.123",
        ),
        (
            "org.apache.kafka.connect.data.Date",
            D::Date32,
            "19844",
            "2024-05-01",
        ),
        ("io.debezium.time.ZonedTime", TIME, r#""01:00:00+02:00""#, "23:00"),
    ] {
        let (table, row) = (table(&[("v", ty)]), format!(r#"{{"id":1,"v":{value}}}"#));
        let wrapped =
            format!(r#"{{"payload":{row},"schema":{{"fields":[{{"field":"v","name":"{name}"}}]}}}}"#);
        let bare = format!(r#"{{"op":"c","after":{row}}}"#);
        for (format, message) in [("json", wrapped), ("debezium-json", bare)] {
            assert_eq!(
                written(format, &table, &[&message]).messages,
                [format!("+I[1, {wanted}]")]
            );
        }
    }
}

#[test]
fn an_update_that_names_fewer_old_columns_is_reported_where_they_are_unknown() {
    let table = table(&[("s", D::Utf8), ("n", D::Int32)]);
    for (format, message, is_reported) in [
        (
            "debezium-json",
            r#"{"op":"u","before":{"id":1,"n":1},"after":{"id":1,"s":"a","n":2}}"#,
            true,
        ),
        (
            "ogg-json",
            r#"{"op_type":"U","before":{"id":1},"after":{"id":1,"s":"a","n":2}}"#,
            true,
        ),
        (
            "ogg-json",
            r#"{"op_type":"U","before":{"id":1,"s":"a","n":1},"after":{"id":1,"n":2}}"#,
            false,
        ),
        (
            "maxwell-json",
            r#"{"type":"update","old":{"n":1},"data":{"id":1,"s":"a","n":2}}"#,
            false,
        ),
    ] {
        let outcome = written(format, &table, &[message]);
        assert!(outcome.messages[0].ends_with("+U[1, a, 2]"), "{outcome:?}");
        assert_eq!(!outcome.losses.is_empty(), is_reported, "{message}: {outcome:?}");
    }
}

#[test]
fn a_toast_placeholder_in_a_plain_row_is_reported() {
    let table = table(&[("body", D::Utf8)]);
    let wrapped = replay("postgres/toast_default", PLAIN_ROWS, &table, &[]);
    let bare = written(
        "json",
        &table,
        &[r#"{"id":1,"body":"__debezium_unavailable_value"}"#],
    );
    for outcome in [wrapped, bare] {
        assert!(outcome.warnings.contains("TOAST"), "{}", outcome.warnings);
    }
}

#[test]
fn a_delete_that_lacks_the_declared_key_is_reported() {
    for form in ENVELOPES {
        let mut table = table(&[("state", D::Utf8), ("quantity", D::Int32), ("day", D::Date32)]);
        (table.primary_key, table.retracts_by_key) = (vec![1], true);
        let outcome = replay("postgres/orders", form, &table, &[]);
        assert!(
            outcome.losses.contains("lacks the declared PRIMARY KEY"),
            "{outcome:?}"
        );
    }
}

#[test]
#[rustfmt::skip]
fn a_delete_with_only_its_key_is_a_loss_where_the_plan_needs_the_row() {
    use PartialImages::{Harmless, Wrong, WrongInOutdatedPlan as Outdated};
    const FULL: &str = "REPLICA IDENTITY FULL";
    const RESET: &str = "--reset-state";
    // The plan, whether the key is declared, `source.connector`, the image, and the remedy. The query reads `id` and `n`.
    for (plan, has_key, connector, before, remedy) in [
        (Outdated, true, "", r#"{"id":1}"#, RESET),
        (Outdated, true, "", r#"{"id":1,"n":null,"s":null}"#, RESET),
        (Outdated, true, "postgresql", r#"{"id":1,"n":0,"s":""}"#, RESET),
        (Outdated, true, "postgresql", r#"{"id":1,"n":9,"s":"","t":null}"#, RESET),
        (Outdated, true, "postgresql", r#"{"id":1,"n":null,"s":"a"}"#, ""),
        (Outdated, true, "", r#"{"id":1,"n":0}"#, ""),
        (Harmless, true, "postgresql", r#"{"id":0,"n":null}"#, ""),
        (Wrong, true, "postgresql", r#"{"id":1,"n":null}"#, FULL),
        (Wrong, false, "postgresql", r#"{"id":0,"n":null}"#, FULL),
        (Wrong, false, "", r#"{"id":1}"#, FULL),
        (Wrong, false, "postgresql", r#"{"id":0,"n":5}"#, ""),
        (Wrong, false, "mysql", r#"{"id":1,"n":0}"#, ""),
        (Wrong, false, "", r#"{"id":1,"n":null}"#, ""),
    ] {
        let mut table = table(&[("n", D::Int32)]);
        table.partial_images = plan;
        table.primary_key.truncate(has_key.into());
        let delete = format!(r#"{{"op":"d","before":{before},"source":{{"connector":"{connector}"}}}}"#);
        let losses = written("debezium-json", &table, &[&delete]).losses;
        assert!(losses.contains(remedy) && losses.is_empty() == remedy.is_empty(), "{plan:?}, {delete}: {losses}");
    }
}

#[test]
fn an_update_with_a_before_shows_that_a_sparse_row_is_complete() {
    let row = r#"{"id":1,"n":9,"s":null,"t":null},"source":{"connector":"postgresql"}"#;
    let update = format!(r#"{{"op":"u","after":{{"id":1,"n":9}},"before":{row}}}"#);
    let delete = format!(r#"{{"op":"d","before":{row}}}"#);
    let table = table(&[("n", D::Int32)]);
    assert_eq!(written("debezium-json", &table, &[&update, &delete]).losses, "");
}
