//! Options, ids, indexes and the bodies of requests.

use super::table;
use crate::document::{AddAction, BulkStep};
use crate::options::ElasticsearchTable;
use arrow::array::{
    ArrayRef, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int32Array, StringArray,
    Time32MillisecondArray, TimestampMillisecondArray,
};
use arrow::datatypes::DataType;
use arrow::record_batch::RecordBatch;
use holdfast_base::factory::ConnectorFactory as _;
use holdfast_dataflow::connector::Changelog;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::zone::Zone;
use std::sync::Arc;

/// 2024-12-31 23:30:00.
const LATE_MS: i64 = 1_735_687_800_000;

/// The request for a table with one row of these columns, named `c0`, `c1` and so on.
fn body(values: Vec<ArrayRef>, key: usize, options: &[(&str, &str)], connector: &str) -> String {
    let names = ["c0", "c1", "c2"].into_iter();
    let columns: Vec<_> = names
        .zip(values.iter().map(|array| array.data_type().clone()))
        .collect();
    let spec = TableSpec {
        connector: connector.to_owned(),
        zone: Zone::parse("Europe/Oslo").unwrap(),
        ..table(options, &columns, key)
    };
    let layout = ElasticsearchTable::new(&spec).unwrap().layout;
    let rows = RecordBatch::try_new(spec.schema, values).unwrap();
    let mut body = Vec::new();
    let actions = layout.actions(&rows, &[], 0, LATE_MS.cast_unsigned()).unwrap();
    let step = BulkStep {
        action: 0,
        operation: actions[0].operation,
        index: None,
        routing: None,
    };
    layout.write(&mut body, &actions[0], &step, AddAction::Create);
    String::from_utf8(body).unwrap()
}

fn header(values: Vec<ArrayRef>, options: &[(&str, &str)], member: &str) -> String {
    let key = values.len();
    let body = body(values, key, options, "opensearch");
    let header: serde_json::Value = serde_json::from_str(body.lines().next().unwrap()).unwrap();
    header["update"][member].as_str().unwrap().to_owned()
}

fn timestamp(ms: i64) -> TimestampMillisecondArray {
    TimestampMillisecondArray::from(vec![ms])
}

fn text(value: Option<&str>) -> ArrayRef {
    Arc::new(StringArray::from(vec![value]))
}

#[test]
fn ids_are_the_texts_of_javas_values() {
    let decimal = Decimal128Array::from(vec![1500])
        .with_precision_and_scale(6, 3)
        .unwrap();
    let cases: [(ArrayRef, &str); 10] = [
        (text(Some("a \"b\"\n")), "a \"b\"\n"),
        (Arc::new(BooleanArray::from(vec![true])), "true"),
        (Arc::new(Float64Array::from(vec![1.0])), "1.0"),
        (Arc::new(Float64Array::from(vec![1e7])), "1.0E7"),
        (Arc::new(decimal), "1.500"),
        (Arc::new(Date32Array::from(vec![1])), "1970-01-02"),
        (Arc::new(Time32MillisecondArray::from(vec![60_000])), "00:01"),
        (Arc::new(timestamp(LATE_MS)), "2024-12-31T23:30"),
        (Arc::new(timestamp(LATE_MS + 100)), "2024-12-31T23:30:00.100"),
        (
            Arc::new(timestamp(LATE_MS).with_timezone("UTC")),
            "2024-12-31T23:30",
        ),
    ];
    for (value, expected) in cases {
        assert_eq!(header(vec![value], &[], "_id"), expected);
    }
    let pair = || vec![text(Some("a")), Arc::new(Int32Array::from(vec![-1]))];
    assert_eq!(header(pair(), &[], "_id"), "a_-1");
    assert_eq!(
        header(pair(), &[("document-id.key-delimiter", "$")], "_id"),
        "a$-1"
    );
}

#[test]
fn a_dynamic_index_follows_the_row_and_the_jobs_time_zone() {
    let cases: [(&str, ArrayRef, &str); 9] = [
        ("a-{c0}-z", text(Some("eu")), "a-eu-z"),
        ("a-{c0}", text(None), "a-null"),
        ("a-{c0}", Arc::new(Date32Array::from(vec![3])), "a-3"),
        ("a-{c0|}", Arc::new(Date32Array::from(vec![3])), "a-1970_01_04"),
        (
            "a-{c0|HH}",
            Arc::new(Time32MillisecondArray::from(vec![7_200_000])),
            "a-02",
        ),
        ("a-{c0|yyyy-MM-dd}", Arc::new(timestamp(LATE_MS)), "a-2024-12-31"),
        (
            "a-{c0|yyyy-MM-dd}",
            Arc::new(timestamp(LATE_MS).with_timezone("UTC")),
            "a-2025-01-01",
        ),
        (
            "a-{c0|yyyy}",
            Arc::new(TimestampMillisecondArray::new_null(1)),
            "a-null",
        ),
        ("{c0}-{NOW( )|yyyy.MM}", text(Some("b")), "b-2025.01"),
    ];
    for (index, value, expected) in cases {
        assert_eq!(header(vec![value], &[("index", index)], "_index"), expected);
    }
    let suffix = [
        ("index.suffix.field.name", "c0"),
        ("index.suffix.field.length", "2"),
    ];
    assert_eq!(header(vec![text(Some("abc"))], &suffix, "_index"), "iab");
}

#[test]
fn requests_have_the_form_of_their_version() {
    let row = || vec![text(Some("k")), Arc::new(timestamp(LATE_MS))];
    let options = [("document-type", "t"), ("sink.retry-on-conflicts", "2")];
    assert_eq!(
        body(row(), 1, &options, "elasticsearch-6")
            .lines()
            .collect::<Vec<_>>(),
        [
            r#"{"update":{"_index":"i","_type":"t","_id":"k","retry_on_conflict":2}}"#,
            r#"{"doc_as_upsert":true,"doc":{"c0":"k","c1":"2024-12-31 23:30:00"}}"#
        ]
    );
    assert_eq!(
        body(
            row(),
            0,
            &[("json.timestamp-format.standard", "ISO-8601")],
            "elasticsearch-8"
        ),
        "{\"create\":{\"_index\":\"i\"}}\n{\"c0\":\"k\",\"c1\":\"2024-12-31T23:30:00\"}\n"
    );
}

#[test]
fn the_key_and_the_index_decide_which_changes_the_sink_takes() {
    let columns = [("k", DataType::Utf8), ("v", DataType::Utf8)];
    for (index, key, expected) in [
        ("i", 1, Changelog::Upsert),
        ("i-{k}", 1, Changelog::Upsert),
        ("i-{v}", 1, Changelog::Retract),
        ("i", 0, Changelog::Retract),
        ("i-{now()|yyyy}", 1, Changelog::Append),
    ] {
        let sink = crate::ELASTICSEARCH_7
            .sink(&table(&[("index", index)], &columns, key), &Default::default())
            .unwrap();
        assert_eq!(sink.properties().changelog, expected, "{index}");
    }
}

#[test]
fn wrong_options_are_named() {
    let columns = [("bytes", DataType::Binary), ("name", DataType::Utf8)];
    for (option, expected) in [
        (("hosts", "localhost:9200"), "must be URLs like"),
        (("hosts", ";"), "must be URLs like"),
        (("index", ""), "needs the option 'index'"),
        (("index", "a-{nmae}"), "did you mean 'name'?"),
        (("index", "a-{name"), "without its '}'"),
        (("index", "a-{name|yyyy}"), "not a DATE"),
        (("index", "a-{now()|bb}"), "invalid date pattern"),
        (("format", "csv"), "not one of json"),
        (("username", "u"), "needs a 'password'"),
        (("sink.delivery-guarantee", "EXACTLY_ONCE"), "needs a PRIMARY KEY"),
        (
            ("sink.bulk-flush.max-action", "1"),
            "did you mean 'sink.bulk-flush.max-actions'?",
        ),
    ] {
        let error = ElasticsearchTable::new(&table(&[option], &columns, 0))
            .err()
            .unwrap();
        assert!(error.to_string().contains(expected), "{error}");
    }
    let error = ElasticsearchTable::new(&table(&[], &columns, 1)).err().unwrap();
    assert!(
        error.to_string().contains("cannot be part of a document's id"),
        "{error}"
    );
}
