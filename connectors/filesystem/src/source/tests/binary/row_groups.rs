//! A scan filter skips row groups of Parquet files, but no row that passes it, and positions do not depend on it.
#![allow(clippy::unwrap_used)]

use super::TestFile;
use crate::source::FileSource;
use crate::source::tests::harness::{SourceHarness, ids};
use crate::tests::binary::read_all;
use arrow::array::{
    ArrayRef, AsArray, Date32Array, Decimal128Array, Float64Array, Int64Array, RecordBatch, StringArray,
    TimestampMicrosecondArray, UInt32Array, UInt64Array,
};
use arrow::datatypes::{DataType as D, Int64Type, TimeUnit};
use holdfast_base::testing::test_table;
use holdfast_dataflow::connector::SourcePoll;
use holdfast_dataflow::scan_filter::FilterOperator::{Gt, GtEq, Lt, LtEq, NotEq};
use holdfast_dataflow::scan_filter::FilterValue::{Exact, Float, Text};
use holdfast_dataflow::scan_filter::{ColumnCondition, ColumnTest, ScanFilter};
use parquet::arrow::ArrowWriter;
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{EnabledStatistics, WriterProperties, WriterPropertiesBuilder};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::sync::Arc;

/// A file with row groups of two rows. `id` numbers them, and `v` has the values.
fn file_with(values: ArrayRef, properties: WriterPropertiesBuilder) -> TestFile {
    let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..values.len() as i64));
    let rows = RecordBatch::try_from_iter([("id", numbers), ("V", values)]).unwrap();
    let mut writer = ArrowWriter::try_new(Vec::new(), rows.schema(), Some(properties.build())).unwrap();
    for first in (0..rows.num_rows()).step_by(2) {
        writer
            .write(&rows.slice(first, 2.min(rows.num_rows() - first)))
            .unwrap();
        writer.flush().unwrap();
    }
    TestFile::new("parquet", &writer.into_inner().unwrap())
}

fn source(file: &TestFile, (name, declared): (&str, D), test: ColumnTest) -> FileSource {
    let options = [("path", file.dir.path().to_str().unwrap()), ("format", "parquet")];
    let mut table = test_table("filesystem", &options, &[("id", D::Int64), (name, declared)]);
    let field = table.schema.fields()[1].clone();
    table.scan_filter = Some(ScanFilter::Column(ColumnCondition {
        column: 1,
        field,
        test,
    }));
    FileSource::new(&table, &Default::default()).unwrap()
}

/// The row groups that are read.
fn groups(file: &TestFile, column: (&str, D), test: ColumnTest) -> Vec<i64> {
    let mut reader = SourceHarness::new()
        .open(&source(file, column, test), (0, 1), &[])
        .unwrap();
    ids(&mut *reader)
        .into_iter()
        .step_by(2)
        .map(|id| id / 2)
        .collect()
}

#[test]
fn bounds_are_compared_in_the_declared_type() {
    use ColumnTest::{Compare, In, IsNotNull, IsNull};
    let numbers: ArrayRef = Arc::new(Int64Array::from(vec![
        Some(-5),
        Some(3),
        Some(7),
        Some(7),
        None,
        None,
        Some(9),
        None,
    ]));
    let unsigned: ArrayRef = Arc::new(UInt32Array::from(vec![1, 2, 3, u32::MAX]));
    let large: ArrayRef = Arc::new(UInt64Array::from(vec![1, 2, 3, u64::MAX]));
    let decimals = |precision| -> ArrayRef {
        Arc::new(
            Decimal128Array::from(vec![-1500, -100, -100, 2500])
                .with_precision_and_scale(precision, 3)
                .unwrap(),
        )
    };
    let floats: ArrayRef = Arc::new(Float64Array::from(vec![-1.0, -0.0, f64::NAN, 2.0, 3.0, 4.0]));
    let micros: ArrayRef = Arc::new(TimestampMicrosecondArray::from(vec![
        -1, -1, 1999, 1999, 2000, 2001,
    ]));
    let long = "x".repeat(100);
    let texts: ArrayRef = Arc::new(StringArray::from(vec![
        "A",
        "a",
        "z",
        "é",
        long.as_str(),
        long.as_str(),
    ]));
    let millis = || D::Timestamp(TimeUnit::Millisecond, None);
    let cases: Vec<(&ArrayRef, D, ColumnTest, &[i64])> = vec![
        (&numbers, D::Int32, In(vec![Exact(0), Exact(9)]), &[0, 3]),
        (&numbers, D::Int64, Compare(NotEq, Exact(7)), &[0, 3]),
        (&numbers, D::Int64, Compare(Gt, Exact(7)), &[3]),
        (&numbers, D::Int64, Compare(LtEq, Exact(7)), &[0, 1]),
        (&numbers, D::Int64, IsNull, &[2, 3]),
        (&numbers, D::Int64, IsNotNull, &[0, 1, 3]),
        (&numbers, D::Decimal128(9, 2), In(vec![Exact(700)]), &[1]),
        (&numbers, D::Float64, In(vec![Float(7.0)]), &[0, 1, 3]),
        (&unsigned, D::Int64, Compare(Gt, Exact(1 << 31)), &[1]),
        (&large, D::Decimal128(20, 0), Compare(Gt, Exact(1 << 63)), &[1]),
        (&floats, D::Float64, In(vec![Float(0.0)]), &[0]),
        (&floats, D::Float64, Compare(GtEq, Float(2.0)), &[1, 2]),
        (&micros, millis(), In(vec![Exact(-1)]), &[0]),
        (&micros, millis(), Compare(LtEq, Exact(1)), &[0, 1]),
        (&texts, D::Utf8, Compare(Gt, Text("z".into())), &[1]),
        (&texts, D::Utf8, In(vec![Text(long.clone().into())]), &[2]),
    ];
    for (values, declared, test, expected) in cases {
        let file = file_with(values.clone(), WriterProperties::builder());
        assert_eq!(
            groups(&file, ("v", declared), test.clone()),
            expected,
            "{test:?} of {values:?}"
        );
    }
    // As INT32, as INT64 and as bytes.
    for precision in [9, 18, 30] {
        let file = file_with(decimals(precision), WriterProperties::builder());
        assert_eq!(
            groups(&file, ("v", D::Decimal128(9, 1)), Compare(Lt, Exact(-1))),
            [0]
        );
        assert_eq!(
            groups(&file, ("v", D::Decimal128(9, 4)), In(vec![Exact(25_000)])),
            [1]
        );
    }
    let file = file_with(numbers, WriterProperties::builder());
    assert_eq!(groups(&file, ("absent", D::Int64), In(vec![Exact(7)])), [0; 0]);
    assert_eq!(groups(&file, ("absent", D::Int64), IsNull), [0, 1, 2, 3]);
}

#[test]
fn doubtful_bounds_skip_nothing() {
    let is = |number| ColumnTest::In(vec![Exact(number)]);
    let properties = WriterProperties::builder;
    let numbers = Arc::new(Int64Array::from(vec![1, 2]));
    let bare = file_with(
        numbers,
        properties().set_statistics_enabled(EnabledStatistics::None),
    );
    assert_eq!(groups(&bare, ("v", D::Int64), is(7)), [0]);
    assert_eq!(groups(&bare, ("v", D::Int64), ColumnTest::IsNull), [0]);

    // The reader moves these days by two.
    let spark = KeyValue::new("org.apache.spark.version".to_owned(), "2.4.8".to_owned());
    let days = Arc::new(Date32Array::from(vec![-719_164, -719_164, 5, 6]));
    let legacy = file_with(days, properties().set_key_value_metadata(Some(vec![spark])));
    assert_eq!(groups(&legacy, ("v", D::Date32), is(-719_162)), [0]);

    let decimals = Decimal128Array::from(vec![1, 2])
        .with_precision_and_scale(30, 0)
        .unwrap();
    let old = file_with(
        Arc::new(decimals),
        properties().set_created_by("parquet-cpp version 1.5.1".to_owned()),
    );
    assert_eq!(groups(&old, ("v", D::Decimal128(30, 0)), is(7)), [0]);

    let int96 = std::fs::read(format!("{}/foreign/int96.parquet", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let int96 = TestFile::new("parquet", &int96);
    let late = ColumnTest::Compare(Gt, Exact(253_402_000_000_000));
    let source = source(&int96, ("at", D::Timestamp(TimeUnit::Millisecond, None)), late);
    let mut reader = SourceHarness::new().open(&source, (0, 1), &[]).unwrap();
    assert_eq!(read_all(&mut *reader).unwrap().len(), 2);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// Each step restores the position under another filter, and reads one row.
    #[test]
    fn a_position_is_valid_under_any_filter(
        values in prop::collection::vec(0_i64..5, 1..16),
        wanted in prop::collection::vec(0_i64..5, 17),
    ) {
        let file = file_with(Arc::new(Int64Array::from(values.clone())), WriterProperties::builder());
        let (mut saved, mut next) = (Vec::new(), 0);
        for wanted in wanted {
            let source = source(&file, ("v", D::Int64), ColumnTest::In(vec![Exact(wanted.into())]));
            let mut reader = SourceHarness::new().open(&source, (0, 1), &saved).unwrap();
            let read = loop {
                match reader.poll(1).unwrap() {
                    SourcePoll::Batch(batch) => break Some(batch.rows.column(0).as_primitive::<Int64Type>().value(0) as usize),
                    SourcePoll::End => break None,
                    _ => {}
                }
            };
            let may_match = |row: &usize| {
                let group = &values[row / 2 * 2..values.len().min(row / 2 * 2 + 2)];
                group.iter().any(|value| *value <= wanted) && group.iter().any(|value| *value >= wanted)
            };
            prop_assert_eq!(read, (next..values.len()).find(may_match));
            next = read.map_or(values.len(), |row| row + 1);
            saved = reader.snapshot().unwrap();
        }
    }
}
