//! What needs no server. The tests `jdbc_…` of the end-to-end suite have real ones.
#![allow(clippy::unwrap_used)]

use super::position::ScanPosition;
use super::{JdbcSink, JdbcSource, decode, encode, source};
use arrow::array::{Array, ListBuilder, StringBuilder};
use arrow::datatypes::DataType;
use holdfast_base::testing::test_table;
use holdfast_dataflow::nested;
use holdfast_sql_client::SqlDialect::Postgres;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use proptest::{collection::vec, option};

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn arrays_read_back(lists in vec(vec(option::of(r#"NULL|[a"\\{},= ä]{0,4}"#), 0..4), 0..4)) {
        let mut builder = ListBuilder::new(ListBuilder::new(StringBuilder::new()));
        builder.append_value(lists.into_iter().map(Some));
        let written = builder.finish();
        let mut text = Vec::new();
        encode::value(&mut text, &written, 0, Postgres).unwrap();
        let read = decode::column(&[Some(&text)], written.data_type(), Postgres).unwrap();
        prop_assert_eq!(read.to_data(), written.to_data());
    }

    #[test]
    fn ranges_cover_their_bounds_once(
        ends in [bound(), bound()],
        count in 1i64..20,
    ) {
        let (lower, upper) = (ends[0].min(ends[1]), ends[0].max(ends[1]));
        let ranges: Vec<_> = source::ranges("c", lower, upper, count).collect();
        let last = ranges.last().unwrap();
        prop_assert_eq!((ranges[0].from, last.to, last.inclusive), (lower, upper, true));
        for pair in ranges.windows(2) {
            prop_assert!(pair[0].from < pair[0].to && pair[0].to == pair[1].from && !pair[0].inclusive);
        }
    }
}

fn bound() -> impl Strategy<Value = i64> {
    prop_oneof![-9i64..9, any::<i64>(), Just(i64::MIN), Just(i64::MAX)]
}

#[test]
fn values_that_do_not_fit_are_refused() {
    for (text, data_type) in [
        ("12.5", DataType::Int32),
        ("18446744073709551615", DataType::Int64),
        ("1e300", DataType::Float32),
        ("NaN", DataType::Decimal128(5, 2)),
        ("0000-00-00", DataType::Date32),
        ("0044-03-15 BC", DataType::Date32),
        (r#"{"a": "b"}"#, nested::array(DataType::Utf8)),
    ] {
        let error = decode::column(&[Some(text.as_bytes())], &data_type, Postgres).unwrap_err();
        let message = error.to_string();
        assert!(message.contains(&format!(" value {text:?}; ")), "{message}");
    }
}

#[test]
fn positions_round_trip_and_distinguish_null_from_empty() {
    let [null, empty] = [None, Some(&b""[..])].map(|value| {
        let mut position = ScanPosition::default();
        position.emitted.add([value]);
        position
    });
    assert_ne!(null, empty);
    assert_eq!(null.encode().len(), 17, "the format of release 0.5.0");
    let by_key = ScanPosition {
        key: vec!["a".to_owned(), "b".to_owned()],
        last_key: vec![None, Some(Vec::new())],
        location: holdfast_sql_client::TableLocation::decode(b"7 blue"),
        losses: 3,
        ..empty
    };
    let filtered = [&null, &by_key].map(|position| ScanPosition {
        condition: Some("\"id\" = 7".into()),
        ..position.clone()
    });
    for position in [null, by_key].into_iter().chain(filtered) {
        assert_eq!(ScanPosition::decode(&position.encode()), Some(position));
    }
    assert_eq!(ScanPosition::decode(&[2; 17]), None);
}

#[test]
fn wrong_definitions_are_named() {
    let refusal = |option, data_type| {
        let options = [("url", "jdbc:mysql://a/d"), ("table-name", "t"), option];
        let spec = test_table("jdbc", &options, &[("c", data_type)]);
        JdbcSource::new(&spec)
            .and(JdbcSink::new(&spec))
            .err()
            .unwrap()
            .to_string()
    };
    for (option, reason) in [
        (("tablename", "t"), "did you mean 'table-name'?"),
        (("url", "jdbc:h2:mem"), "option 'url' must begin with"),
        (
            ("scan.partition.column", "c"),
            "needs the option 'scan.partition.num'",
        ),
        (("sink.buffer-flush.max-rows", "many"), "is not an integer"),
        (("connection.max-retry-timeout", "5ms"), "at least 1 s"),
    ] {
        let error = refusal(option, DataType::Int32);
        assert!(error.contains(reason), "{error}");
    }
    assert!(refusal(("driver", "any"), nested::array(DataType::Int32)).contains("column 'c'"));
}

#[test]
fn the_policy_never_turns_filter_pushdown_off() {
    use holdfast_dataflow::connector::Source;
    use holdfast_dataflow::scan_filter::{ColumnCondition, ColumnTest};
    for (policy, expected) in [("always", true), ("NEVER", false)] {
        let options = [
            ("url", "jdbc:mysql://a/d"),
            ("table-name", "t"),
            ("filter.handling.policy", policy),
        ];
        let spec = test_table("jdbc", &options, &[("c", DataType::Int32)]);
        let condition = ColumnCondition {
            column: 0,
            field: spec.schema.fields()[0].clone(),
            test: ColumnTest::IsNull,
        };
        assert_eq!(JdbcSource::new(&spec).unwrap().can_filter(&condition), expected);
    }
}
