//! Avro files with schemas and blocks that the sink never writes.
#![allow(clippy::unwrap_used)]

use super::{TestFile, assert_refused};
use crate::source::tests::harness::SourceHarness;
use crate::tests::binary::read_all;
use arrow::datatypes::DataType as D;
use holdfast_dataflow::connector::SourcePoll;
use holdfast_dataflow::nested::{array, row};
use std::io::Write as _;

const MAGIC: &[u8] = b"Obj\x01";

/// Appends a non-negative `long` in Avro's zigzag encoding.
fn put_number(out: &mut Vec<u8>, number: u64) {
    let mut zigzag = number << 1;
    while zigzag >= 0x80 {
        out.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    out.push(zigzag as u8);
}

/// A file of one block. `fields` is JSON.
fn container(fields: &str, codec: &str, records: u64, content: &[u8]) -> Vec<u8> {
    let schema = format!(r#"{{"type":"record","name":"r","fields":[{fields}]}}"#);
    let mut out = MAGIC.to_vec();
    put_number(&mut out, 2);
    for text in ["avro.schema", &schema, "avro.codec", codec] {
        put_number(&mut out, text.len() as u64);
        out.extend(text.bytes());
    }
    out.push(0);
    out.extend([9; 16]);
    let stored = match codec {
        "deflate" => {
            let mut encoder = flate2::write::DeflateEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(content).unwrap();
            encoder.finish().unwrap()
        }
        "zstandard" => zstd::encode_all(content, 1).unwrap(),
        "snappy" => {
            let mut crc = flate2::Crc::new();
            crc.update(content);
            let compressed = snap::raw::Encoder::new().compress_vec(content).unwrap();
            [compressed, crc.sum().to_be_bytes().to_vec()].concat()
        }
        _ => content.to_vec(),
    };
    put_number(&mut out, records);
    put_number(&mut out, stored.len() as u64);
    [out, stored, vec![9; 16]].concat()
}

/// With the one field `v`. Each record is given in Avro's binary encoding.
fn file(ty: &str, records: &[&[u8]]) -> TestFile {
    let field = format!(r#"{{"name":"v","type":{ty}}}"#);
    TestFile::new(
        "avro",
        &container(&field, "null", records.len() as u64, &records.concat()),
    )
}

#[test]
fn a_union_is_read_if_one_type_holds_its_branches() {
    let integers = file(r#"["null","int","long"]"#, &[&[0], &[2, 2], &[4, 4]]);
    assert_eq!(integers.read(D::Int32).unwrap(), ["", "1", "2"]);
    assert_refused(integers.read(D::Utf8), &["declare it BIGINT"]);
    assert_eq!(file(r#"["int"]"#, &[&[0, 6]]).read(D::Int64).unwrap(), ["3"]);
    let texts = r#"["string",{"type":"enum","name":"e","symbols":["x"]}]"#;
    assert_eq!(
        file(texts, &[&[0, 2, b'a'], &[2, 0]]).read(D::Utf8).unwrap(),
        ["a", "x"]
    );
    let events = r#"[{"type":"record","name":"a","fields":[{"name":"x","type":"int"}]},
                     {"type":"record","name":"b","fields":[{"name":"Y","type":"boolean"}]}]"#;
    let read = file(events, &[&[0, 2], &[2, 1]]).read(row([("x", D::Int64), ("y", D::Boolean)]));
    assert_eq!(read.unwrap(), ["{x: 1, y: }", "{x: , y: true}"]);
}

#[test]
fn a_long_that_a_union_with_double_would_round_is_refused() {
    let records = [1 << 53, (1 << 53) + 1, 1 << 60].map(|number| {
        let mut record = vec![0];
        put_number(&mut record, number);
        record
    });
    let records = records.each_ref().map(Vec::as_slice);
    let exact = file(r#"["long","double"]"#, &[records[0], records[2]]);
    assert_eq!(exact.read(D::Float64).unwrap().len(), 2);
    let error = file(r#"["long","double"]"#, &records)
        .read(D::Float64)
        .unwrap_err();
    assert!(error.contains("9007199254740993 of a union"), "{error}");
}

#[test]
fn a_field_of_any_type_may_be_left_out() {
    let recursive = r#"{"type":"record","name":"n","fields":[{"name":"next","type":["null","n"]}]}"#;
    let cases: [(&str, &[u8], Option<&str>); 4] = [
        (r#"["int","string"]"#, &[0, 2], Some("leave the column out")),
        (recursive, &[2, 0], Some("recursive record")),
        (
            r#"{"type":"record","name":"e","fields":[]}"#,
            &[],
            Some("leave the column out"),
        ),
        (
            r#"{"type":"bytes","logicalType":"decimal","precision":77,"scale":38}"#,
            &[2, 1],
            None,
        ),
    ];
    for (ty, value, refusal) in cases {
        let fields = format!(r#"{{"name":"odd","type":{ty}}},{{"name":"v","type":"int"}}"#);
        let file = TestFile::new("avro", &container(&fields, "null", 1, &[value, &[14]].concat()));
        assert_eq!(file.read(D::Int32).unwrap(), ["7"], "{ty}");
        if let Some(refusal) = refusal {
            assert_refused(
                file.read_in(&SourceHarness::new(), &[("odd", D::Utf8)]),
                &[refusal],
            );
        }
    }
    let two_levels = row([("next", row([("other", D::Int32)]))]);
    assert_eq!(
        file(recursive, &[&[2, 0]]).read(two_levels).unwrap(),
        ["{next: {other: }}"]
    );
}

#[test]
fn wide_decimals_and_uuids_keep_their_digits() {
    let number = arrow::datatypes::i256::from_string(&format!("-25{}", "0".repeat(37))).unwrap();
    let record = [&[64][..], &number.to_be_bytes()].concat();
    let wide = file(
        r#"{"type":"bytes","logicalType":"decimal","precision":77,"scale":38}"#,
        &[&record],
    );
    assert_eq!(wide.read(D::Decimal128(10, 2)).unwrap(), ["-2.50"]);
    assert_refused(
        wide.read(D::Decimal128(10, 0)),
        &["row 1", "lose digits", "declare it STRING"],
    );
    assert_eq!(wide.read(D::Utf8).unwrap(), [format!("-2.5{}", "0".repeat(37))]);
    let uuid = file(
        r#"{"type":"fixed","name":"u","size":16,"logicalType":"uuid"}"#,
        &[&[0xab; 16]],
    );
    assert_eq!(
        uuid.read(D::Utf8).unwrap(),
        ["abababab-abab-abab-abab-abababababab"]
    );
}

#[test]
fn microseconds_are_not_taken_for_milliseconds() {
    let mut record = Vec::new();
    put_number(&mut record, 1_700_000_000_000_000);
    let timestamp = D::Timestamp(arrow::datatypes::TimeUnit::Millisecond, None);
    assert_refused(
        file(r#""long""#, &[&record]).read(timestamp.clone()),
        &["declare it BIGINT"],
    );
    let named = file(
        r#"{"type":"long","connect.name":"io.debezium.time.MicroTimestamp"}"#,
        &[&record],
    );
    assert_eq!(named.read(timestamp).unwrap(), ["2023-11-14T22:13:20"]);
}

#[test]
fn a_missing_nested_field_is_reported() {
    let items =
        r#"{"type":"array","items":{"type":"record","name":"i","fields":[{"name":"a","type":"int"}]}}"#;
    let harness = SourceHarness::new();
    let read = file(items, &[&[2, 2, 0]]).read_in(&harness, &[("v", array(row([("b", D::Int32)])))]);
    assert_eq!(read.unwrap(), ["[{b: }]"]);
    assert!(
        harness.warnings.list()[0]
            .example
            .ends_with(r#"has no column 'v[].b'; it has ["a"]"#)
    );
}

#[test]
fn a_record_that_does_not_decode_is_dead_lettered() {
    let file = file(r#""string""#, &[&[2, b'a'], &[2, 0xff], &[2, b'c']]);
    assert_refused(file.read(D::Utf8), &["f, row 2: ", "UTF-8"]);
    let harness = SourceHarness::with_dead_letters();
    assert_eq!(file.read_in(&harness, &[("v", D::Utf8)]).unwrap(), ["a", "c"]);
    assert_eq!(harness.dead_letters(), [("f, row 2".to_owned(), vec![2, 0xff])]);
    assert_eq!(file.read(D::Binary).unwrap(), ["61", "ff", "63"]);
}

#[test]
fn a_large_block_is_read_in_small_batches() {
    let mut record = Vec::new();
    put_number(&mut record, 100_000);
    record.resize(record.len() + 100_000, b'x');
    let content = record.repeat(180);
    for codec in ["null", "deflate", "snappy", "zstandard"] {
        let file = TestFile::new(
            "avro",
            &container(r#"{"name":"v","type":"string"}"#, codec, 180, &content),
        );
        let (rows, largest) = file.measure(D::Utf8);
        assert!(
            rows == 180 && largest < 9 << 20,
            "{codec}: {rows} rows, {largest} bytes"
        );
    }
}

#[test]
fn damaged_blocks_and_unknown_codecs_are_refused() {
    let field = r#"{"name":"v","type":"int"}"#;
    let mut flipped = container(field, "snappy", 3, &[2, 4, 6]);
    let last_value = flipped.len() - 21;
    flipped[last_value] ^= 2;
    for (bytes, reason) in [
        (flipped, "checksum"),
        (container(field, "null", 4, &[2, 4, 6]), "do not match the schema"),
        (
            container(field, "deflate", 2, &[2, 4, 6]),
            "after its last record",
        ),
        (container(field, "lz4", 1, &[2]), "write it with snappy"),
    ] {
        let read =
            TestFile::new("avro", &bytes).read_in(&SourceHarness::with_dead_letters(), &[("v", D::Int32)]);
        assert_refused(read, &[reason]);
    }
}

#[test]
fn a_restart_does_not_need_a_file_whose_last_row_was_read() {
    let file = file(r#""long""#, &[&[2], &[4]]);
    let (harness, source) = (SourceHarness::new(), file.source(&[("v", D::Int64)]));
    let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
    assert!(matches!(reader.poll(2).unwrap(), SourcePoll::Batch(_)));
    let states = reader.snapshot().unwrap();
    drop(file);
    let mut reader = harness.open(&source, (0, 1), &states).unwrap();
    assert!(read_all(&mut *reader).unwrap().is_empty());
}
