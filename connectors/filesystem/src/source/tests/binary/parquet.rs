//! Parquet files with types, encodings and faults that the sink never writes.
#![allow(clippy::unwrap_used)]

use super::{TestFile, assert_refused};
use crate::source::tests::harness::SourceHarness;
use arrow::array::{
    ArrayRef, BinaryArray, Decimal128Array, Float32Array, Float64Array, Int32Array, Int64Array,
    IntervalDayTimeArray, ListArray, StringArray, StructArray, TimestampMillisecondArray, UInt32Array,
    UInt64Array,
};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType as D, Field, IntervalDayTime, TimeUnit};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::SourcePoll;
use holdfast_dataflow::nested::{array, row};
use parquet::arrow::ArrowWriter;
use parquet::basic::Encoding;
use parquet::file::properties::{WriterProperties, WriterPropertiesBuilder, WriterVersion};
use std::sync::Arc;

fn written(name: &str, batches: &[ArrayRef], properties: WriterPropertiesBuilder) -> Vec<u8> {
    let rows = |values: &ArrayRef| RecordBatch::try_from_iter([(name, values.clone())]).unwrap();
    let mut writer =
        ArrowWriter::try_new(Vec::new(), rows(&batches[0]).schema(), Some(properties.build())).unwrap();
    batches
        .iter()
        .for_each(|values| writer.write(&rows(values)).unwrap());
    writer.into_inner().unwrap()
}

fn file(values: ArrayRef) -> TestFile {
    TestFile::new("parquet", &written("v", &[values], WriterProperties::builder()))
}

fn foreign(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/foreign/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn lists(lengths: &[usize], values: ArrayRef) -> ArrayRef {
    let element = Arc::new(Field::new("item", values.data_type().clone(), true));
    let offsets = OffsetBuffer::from_lengths(lengths.iter().copied());
    Arc::new(ListArray::new(element, offsets, values, None))
}

/// A file whose footer has these of Spark's properties.
fn of_spark(values: ArrayRef, properties: &[(&str, &str)]) -> TestFile {
    let entry = |(key, value): &(&str, &str)| {
        parquet::file::metadata::KeyValue::new(format!("org.apache.spark.{key}"), (*value).to_owned())
    };
    let footer =
        WriterProperties::builder().set_key_value_metadata(Some(properties.iter().map(entry).collect()));
    TestFile::new("parquet", &written("v", &[values], footer))
}

#[test]
fn dates_of_sparks_legacy_calendar_are_rebased_if_the_footer_names_it() {
    let days = vec![-719_164, -682_945, -141_704, -141_428, -141_427];
    let dates = lists(&[5], Arc::new(arrow::array::Date32Array::from(days)));
    let rebased = "[0001-01-01, 0100-03-01, 1582-01-01, 1582-10-04, 1582-10-15]";
    let stored = "[0000-12-30, 0100-02-28, 1582-01-11, 1582-10-14, 1582-10-15]";
    for (properties, expected) in [
        (&[("version", "2.4.8")][..], rebased),
        (&[("version", "3.5.1"), ("legacyDateTime", "")], rebased),
        (&[("version", "3.5.1")], stored),
        (&[], stored),
    ] {
        let read = of_spark(dates.clone(), properties).read(array(D::Date32));
        assert_eq!(read.unwrap(), [expected], "{properties:?}");
    }
}

#[test]
fn old_timestamps_of_spark_are_rebased_in_utc_and_refused_elsewhere() {
    let noon = -141_704 * 86_400_000 + 43_200_000;
    let int64 = TimestampMillisecondArray::from(vec![noon, 0]).with_timezone("+00:00");
    let int96 = [2_440_588 - 141_704, 2_440_588_i32]
        .into_iter()
        .zip([43_200_000_000_000_i64, 0]);
    let int96 = int96.map(|(day, nanos)| [&nanos.to_le_bytes()[..], &day.to_le_bytes()].concat());
    let int96 = arrow::array::FixedSizeBinaryArray::try_from_iter(int96).unwrap();
    for values in [Arc::new(int64) as ArrayRef, Arc::new(int96)] {
        let read = |zone| {
            let file = of_spark(values.clone(), &[("version", "2.4.8"), ("timeZone", zone)]);
            file.read(D::Timestamp(TimeUnit::Millisecond, None))
        };
        assert_eq!(
            read("UTC").unwrap(),
            ["1582-01-01T12:00:00", "1970-01-01T00:00:00"]
        );
        let error = read("Europe/Paris").unwrap_err();
        assert!(error.contains("CORRECTED"), "{error}");
    }
}

/// The type that each refusal advises reads the value.
#[test]
fn a_value_that_would_change_is_refused_with_advice_that_works() {
    let decimal = |value, precision, scale| {
        Arc::new(
            Decimal128Array::from(vec![value])
                .with_precision_and_scale(precision, scale)
                .unwrap(),
        )
    };
    let timestamp = |unit| D::Timestamp(unit, None);
    let year_9999 = Arc::new(TimestampMillisecondArray::from(vec![253_402_214_400_000]));
    let record =
        StructArray::try_from(vec![("a", Arc::new(UInt32Array::from(vec![7])) as ArrayRef)]).unwrap();
    let cases: [(ArrayRef, D, &str, D, &str); 9] = [
        (
            Arc::new(UInt32Array::from(vec![u32::MAX])),
            D::Int32,
            "BIGINT",
            D::Int64,
            "4294967295",
        ),
        (
            Arc::new(UInt64Array::from(vec![u64::MAX])),
            D::Int64,
            "DECIMAL(20, 0)",
            D::Decimal128(20, 0),
            "18446744073709551615",
        ),
        (
            Arc::new(Int64Array::from(vec![(1 << 53) + 1])),
            D::Float64,
            "BIGINT",
            D::Int64,
            "9007199254740993",
        ),
        (
            Arc::new(Float64Array::from(vec![0.1])),
            D::Float32,
            "DOUBLE",
            D::Float64,
            "0.1",
        ),
        (
            decimal(1255, 9, 3),
            D::Decimal128(9, 2),
            "DECIMAL(9, 3)",
            D::Decimal128(9, 3),
            "1.255",
        ),
        (
            decimal(123_456, 4, 2),
            D::Decimal128(4, 2),
            "DECIMAL(38, 2)",
            D::Decimal128(38, 2),
            "1234.56",
        ),
        (
            Arc::new(BinaryArray::from(vec![&[0xffu8][..]])),
            D::Utf8,
            "BYTES",
            D::Binary,
            "ff",
        ),
        (
            year_9999,
            timestamp(TimeUnit::Nanosecond),
            "TIMESTAMP(3)",
            timestamp(TimeUnit::Millisecond),
            "9999-12-31T00:00:00",
        ),
        (
            lists(&[1], Arc::new(record)),
            D::Utf8,
            "ARRAY<ROW<`a` BIGINT>>",
            array(row([("a", D::Int64)])),
            "[{a: 7}]",
        ),
    ];
    for (values, declared, advice, advised, text) in cases {
        let file = file(values);
        assert_refused(
            file.read(declared),
            &["column 'v'", &format!("declare it {advice}")],
        );
        assert_eq!(file.read(advised).unwrap(), [text]);
    }
    let interval = file(Arc::new(IntervalDayTimeArray::from(vec![IntervalDayTime::new(
        1, 2,
    )])));
    assert_refused(interval.read(D::Utf8), &["INTERVAL", "leave the column out"]);
    assert_eq!(
        interval
            .read_in(&SourceHarness::new(), &[("other", D::Utf8)])
            .unwrap(),
        [""]
    );
}

#[test]
fn any_nan_is_read() {
    let signalling = Float32Array::from(vec![f32::from_bits(0x7f80_2000), 1.5]);
    for stored in [D::Float16, D::Float64] {
        let values = arrow::compute::cast(&signalling, &stored).unwrap();
        assert_eq!(file(values).read(D::Float32).unwrap(), ["NaN", "1.5"]);
    }
}

#[test]
fn int96_beyond_nanoseconds_is_refused() {
    let file = TestFile::new("parquet", &foreign("int96.parquet"));
    let read = |unit| file.read_in(&SourceHarness::new(), &[("at", D::Timestamp(unit, None))]);
    assert_refused(
        read(TimeUnit::Nanosecond),
        &["row 1", "2262", "declare it TIMESTAMP(6)"],
    );
    assert_eq!(
        read(TimeUnit::Microsecond).unwrap(),
        ["9999-12-31T01:02:03.456789", ""]
    );
}

#[test]
fn a_page_with_a_wrong_checksum_is_refused() {
    let mut bytes = foreign("checksums.parquet");
    let read =
        |bytes: &[u8]| TestFile::new("parquet", bytes).read_in(&SourceHarness::new(), &[("id", D::Int64)]);
    assert_eq!(read(&bytes).unwrap(), ["72340172838076673", "2"]);
    let value = memchr::memmem::find(&bytes, &[1; 8]).unwrap();
    bytes[value + 4] = 0;
    assert_refused(read(&bytes), &["corrupt", "checksum", "write it again"]);
}

#[test]
fn mistakes_of_old_writers_are_tolerated() {
    let values: ArrayRef = Arc::new(Int32Array::from(vec![1, 2, 3]));
    let old_writer = WriterProperties::builder().set_created_by("parquet-mr".to_owned());
    let mut bytes = written("v", &[values], old_writer);
    // In Thrift: the footer's count of rows, followed by the list of row groups.
    let count = memchr::memmem::find(&bytes, &[0x16, 6, 0x19, 0x1c]).unwrap();
    bytes[count + 1] = 0;
    assert_eq!(
        TestFile::new("parquet", &bytes).read(D::Int32).unwrap(),
        ["1", "2", "3"]
    );
}

#[test]
fn names_match_in_any_letter_case_and_missing_ones_are_reported() {
    let buyer =
        StructArray::try_from(vec![("ÜBER", Arc::new(Int32Array::from(vec![1])) as ArrayRef)]).unwrap();
    let file = TestFile::new(
        "parquet",
        &written("KÄUFER", &[Arc::new(buyer)], WriterProperties::builder()),
    );
    let harness = SourceHarness::new();
    let read = file.read_in(
        &harness,
        &[("käufer", row([("über", D::Int32), ("name", D::Utf8)]))],
    );
    assert_eq!(read.unwrap(), ["{über: 1, name: }"]);
    let note = &harness.warnings.list()[0];
    assert!(
        note.count == 1 && note.example.contains("no column 'käufer.name'"),
        "{note}"
    );
}

#[test]
fn rows_that_do_not_fit_are_dead_lettered_with_their_numbers() {
    let values = (0..300).map(|n| if n % 100 == 42 { 1000 } else { n % 100 });
    let values = lists(&[1; 300], Arc::new(values.collect::<Int32Array>()));
    let small_groups = WriterProperties::builder().set_max_row_group_row_count(Some(50));
    let file = TestFile::new("parquet", &written("v", &[values], small_groups));
    assert_refused(file.read(array(D::Int8)), &["f, row 43: column 'v[]'"]);
    let (harness, source) = (
        SourceHarness::with_dead_letters(),
        file.source(&[("v", array(D::Int8))]).cut_at(500),
    );
    let mut origins = Vec::new();
    for subtask in 0..2 {
        let mut reader = harness.open(&source, (subtask, 2), &[]).unwrap();
        loop {
            match reader.poll(64).unwrap() {
                SourcePoll::Batch(batch) => {
                    origins.extend((0..batch.rows.num_rows()).map(&*reader.origins().unwrap()))
                }
                SourcePoll::End => break,
                _ => {}
            }
        }
    }
    let mut rows: Vec<u32> = origins
        .iter()
        .map(|origin| origin.rsplit(' ').next().unwrap().parse().unwrap())
        .collect();
    rows.sort_unstable();
    assert_eq!(rows, (1..=300).filter(|row| row % 100 != 43).collect::<Vec<_>>());
    let letter = |row| (format!("f, row {row}"), br#"{"v":"[1000]"}"#.to_vec());
    assert_eq!(harness.dead_letters(), [letter(143), letter(243), letter(43)]);
    // A column of the wrong type is not a single row's fault.
    assert_refused(
        file.read_in(&harness, &[("v", D::Utf8)]),
        &["cannot be converted to"],
    );
    assert_eq!(harness.dead_letters(), []);
}

/// Each file has small rows first, and then 60 MB in a few kilobytes.
#[test]
fn a_batch_is_small_whatever_the_encoding() {
    let long = "x".repeat(200_000);
    let texts = |text: &str, count| Arc::new(StringArray::from(vec![text; count])) as ArrayRef;
    let zeros = |length, count| {
        lists(
            &vec![length; count],
            Arc::new(Int64Array::from(vec![0; length * count])),
        )
    };
    let plain = || WriterProperties::builder().set_dictionary_enabled(false);
    let version_2 = WriterProperties::builder().set_writer_version(WriterVersion::PARQUET_2_0);
    let cases = [
        (texts("a", 20_000), texts(&long, 100), WriterProperties::builder()),
        (texts("a", 20_000), texts(&long, 100), plain()),
        (
            texts("a", 20_000),
            texts(&long, 100),
            plain().set_encoding(Encoding::DELTA_BYTE_ARRAY),
        ),
        (zeros(1, 20_000), zeros(25_000, 100), WriterProperties::builder()),
        (zeros(1, 20_000), zeros(25_000, 100), version_2),
    ];
    for (case, (small, large, properties)) in cases.into_iter().enumerate() {
        let declared = small.data_type().clone();
        let batches = [small, large.clone(), large.clone(), large];
        let (rows, largest) = TestFile::new("parquet", &written("v", &batches, properties)).measure(declared);
        assert!(
            rows == 20_300 && largest < 40 << 20,
            "case {case}: {rows} rows, {largest} bytes"
        );
    }
}
