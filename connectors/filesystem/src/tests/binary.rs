//! Parquet and Avro files: written by the sink, read by the source, from any position.
#![allow(clippy::unwrap_used)]

use crate::sink::tests::{SinkHarness, prepare, rows};
use crate::source::FileSource;
use crate::source::tests::harness::{SourceHarness, ids, source};
use arrow::array::AsArray as _;
use arrow::datatypes::{DataType, Int64Type, TimeUnit};
use arrow::record_batch::RecordBatch;
use arrow::util::display::array_value_to_string;
use holdfast_base::testing::test_table;
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{ConnectorError, SourcePoll, SourceReader};
use holdfast_dataflow::nested;
use std::ops::Range;

const FORMATS: &[&str] = &[
    "avro",
    #[cfg(feature = "parquet")]
    "parquet",
];

fn batches(reader: &mut dyn SourceReader) -> Result<Vec<RecordBatch>, ConnectorError> {
    let mut all = Vec::new();
    loop {
        match reader.poll(100)? {
            SourcePoll::Batch(batch) => all.push(batch.rows),
            SourcePoll::End => return Ok(all),
            _ => {}
        }
    }
}

fn lines(batches: &[RecordBatch]) -> Vec<String> {
    let line = |rows: &RecordBatch, row| {
        let values = rows
            .columns()
            .iter()
            .map(|column| array_value_to_string(column, row).unwrap());
        values.collect::<Vec<_>>().join("|")
    };
    batches
        .iter()
        .flat_map(|rows| (0..rows.num_rows()).map(move |row| line(rows, row)))
        .collect()
}

/// All rows of a bounded source, in columns of `|`.
pub(crate) fn read_all(reader: &mut dyn SourceReader) -> Result<Vec<String>, ConnectorError> {
    Ok(lines(&batches(reader)?))
}

fn write(output: &SinkHarness, batches: &[RecordBatch]) {
    let mut writer = output.writer(1, 0);
    batches.iter().for_each(|rows| writer.write(rows).unwrap());
    output
        .sink
        .commit(CheckpointId(1), &prepare(&mut *writer, 1))
        .unwrap();
}

/// A file with small blocks or row groups. The ids are a multiple of ten.
fn file_of(format: &str, ids: Range<i64>) -> Vec<u8> {
    let option = if format == "avro" {
        ("avro.codec", "null")
    } else {
        ("parquet.block.size", "200")
    };
    let output = SinkHarness::new(None, &[("format", format), option]);
    write(
        &output,
        &ids.clone()
            .step_by(10)
            .map(|id| rows(id..id + 10))
            .collect::<Vec<_>>(),
    );
    let path = std::fs::read_dir(&output.path)
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    let (count, first) = holdfast_formats::preview_file(&path, 1).unwrap().unwrap();
    assert_eq!(
        (count.cast_signed(), first),
        (ids.end - ids.start, vec![format!("{0},a,{0}", ids.start)])
    );
    std::fs::read(path).unwrap()
}

#[test]
fn restarts_anywhere_and_with_any_parallelism_give_each_row_once() {
    for format in FORMATS {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("a"), file_of(format, 0..200)).unwrap();
        std::fs::write(dir.path().join("b"), file_of(format, 200..230)).unwrap();
        std::fs::write(dir.path().join("empty"), "").unwrap();
        let options = [("format", *format), ("source.monitor-interval", "1 s")];
        for options in [&options[..1], &options] {
            let source = source(dir.path(), options).cut_at(900);
            let (mut read, mut states) = (Vec::<i64>::new(), Vec::new());
            for round in 0..60 {
                let (all, restored) = (round % 3 + 1, std::mem::take(&mut states));
                for subtask in 0..all {
                    let mut reader = SourceHarness::new()
                        .open(&source, (subtask, all), &restored)
                        .unwrap();
                    let mut polls = (0..99).map(|_| reader.poll(7).unwrap());
                    if let Some(SourcePoll::Batch(batch)) =
                        polls.find(|poll| matches!(poll, SourcePoll::Batch(_)))
                    {
                        read.extend(batch.rows.column(0).as_primitive::<Int64Type>().values());
                    }
                    states.extend(reader.snapshot().unwrap());
                }
            }
            read.sort_unstable();
            assert_eq!(read, (0..230).collect::<Vec<_>>(), "{options:?}");
        }
    }
}

#[test]
fn a_watched_file_is_read_once_however_it_arrives_and_is_renamed() {
    for format in FORMATS {
        let (dir, fixture) = (tempfile::tempdir().unwrap(), SourceHarness::new());
        let source = source(
            dir.path(),
            &[("format", format), ("source.monitor-interval", "1 s")],
        );
        let mut reader = fixture.open(&source, (0, 1), &[]).unwrap();
        let (path, mut read) = (dir.path().join("a"), Vec::new());
        let mut look = || {
            fixture.pass_ms(1000);
            read.extend(ids(&mut *reader));
        };
        let mut growing = std::fs::File::create(&path).unwrap();
        for byte in file_of(format, 0..30) {
            std::io::Write::write_all(&mut growing, &[byte]).unwrap();
            look();
        }
        std::fs::rename(&path, dir.path().join("old")).unwrap();
        std::fs::write(&path, file_of(format, 30..40)).unwrap();
        look();
        assert_eq!(read, (0..40).collect::<Vec<_>>(), "{format}");
        std::fs::rename(&path, dir.path().join("older")).unwrap();
        let mut again = fixture
            .open(&source, (0, 1), &reader.snapshot().unwrap())
            .unwrap();
        assert_eq!(ids(&mut *again), [0; 0]);
    }
}

#[test]
fn watched_files_that_are_removed_or_replaced_before_their_ends_need_one_acceptance() {
    for format in FORMATS {
        let (dir, mut harness) = (tempfile::tempdir().unwrap(), SourceHarness::new());
        let source = source(
            dir.path(),
            &[("format", format), ("source.monitor-interval", "1 s")],
        );
        for (name, ids) in [("a", 0..30), ("b", 30..40), ("c", 40..50)] {
            std::fs::write(dir.path().join(name), file_of(format, ids)).unwrap();
        }
        let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
        reader.poll(3).unwrap();
        let states = reader.snapshot().unwrap();
        std::fs::write(dir.path().join(".new"), file_of(format, 50..60)).unwrap();
        std::fs::rename(dir.path().join(".new"), dir.path().join("a")).unwrap();
        std::fs::remove_file(dir.path().join("b")).unwrap();
        std::fs::rename(dir.path().join("c"), dir.path().join("d")).unwrap();
        harness.accept(&harness.error_of(&source, &states));
        let mut reader = harness.open(&source, (0, 1), &states).unwrap();
        assert_eq!(ids(&mut *reader), Vec::from_iter(40..60), "{format}");
        harness.pass_ms(1000);
        assert_eq!(ids(&mut *reader), [0; 0]);
        assert_eq!(harness.warnings.list()[0].count, 2);
    }
}

#[test]
fn files_that_are_cut_off_foreign_or_changed_are_named() {
    for format in FORMATS {
        let dir = tempfile::tempdir().unwrap();
        let (path, whole) = (dir.path().join("the-file"), file_of(format, 0..30));
        let source = source(&path, &[("format", format)]);
        std::fs::write(&path, &whole).unwrap();
        let mut reader = SourceHarness::new().open(&source, (0, 1), &[]).unwrap();
        reader.poll(3).unwrap();
        let mut cases = vec![
            (whole[..whole.len() - 9].to_vec(), Vec::new(), "truncated"),
            (b"1,a\n2,b\n".to_vec(), Vec::new(), "'format' = 'csv'"),
            (
                file_of(format, 50..80),
                reader.snapshot().unwrap(),
                "changed after 3 rows",
            ),
        ];
        if *format == "avro" {
            let count_at = memchr::memmem::find(&whole, &whole[whole.len() - 16..]).unwrap() + 16;
            let mut miscounted = whole.clone();
            miscounted[count_at] = 2;
            cases.push((miscounted, Vec::new(), "is corrupt"));
        }
        for (bytes, states, reason) in cases {
            std::fs::write(&path, bytes).unwrap();
            let error = read_all(&mut *SourceHarness::new().open(&source, (0, 1), &states).unwrap())
                .unwrap_err()
                .to_string();
            assert!(error.contains("the-file") && error.contains(reason), "{error}");
        }
    }
}

/// `foreign/make.py` writes the files.
#[test]
fn files_of_other_tools_are_read_by_name() {
    let columns = [
        ("at", DataType::Timestamp(TimeUnit::Millisecond, None)),
        ("id", DataType::Int64),
        (
            "tags",
            nested::map(DataType::Utf8, nested::array(DataType::Int64)),
        ),
        ("absent", DataType::Utf8),
    ];
    for name in ["int96.parquet", "duckdb.parquet", "fastavro.avro"] {
        let Some(format) = FORMATS.iter().find(|format| name.ends_with(**format)) else {
            continue;
        };
        let path = format!("{}/foreign/{name}", env!("CARGO_MANIFEST_DIR"));
        let source = FileSource::new(
            &test_table("filesystem", &[("path", &path), ("format", format)], &columns),
            &Default::default(),
        )
        .unwrap();
        let read = read_all(&mut *SourceHarness::new().open(&source, (0, 1), &[]).unwrap()).unwrap();
        assert_eq!(read, ["9999-12-31T01:02:03.456|1|{a: [1, 2]}|", "|2||"], "{name}");
    }
}
