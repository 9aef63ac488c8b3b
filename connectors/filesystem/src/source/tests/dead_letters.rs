//! Records of text files that cannot be read: dead letters, origins, and going on after the file was fixed or removed.
#![allow(clippy::unwrap_used)]

use super::harness::{SourceHarness, drain, ids, source, write_gz};
use crate::source::FileSource;
use arrow::array::AsArray as _;
use arrow::datatypes::Int64Type;
use holdfast_common::limits::RECORD_BYTES_MAX;
use holdfast_dataflow::connector::{SourcePoll, SplitState};
use std::path::Path;
use tempfile::TempDir;

const WATCHED: (&str, &str) = ("source.monitor-interval", "1 s");

/// Each row's id is the line on which it starts. Returns the text and its bad records by line.
fn numbered(format: &str) -> (String, Vec<(usize, String)>) {
    let (mut text, mut bad) = (String::new(), Vec::new());
    for record in 0..120 {
        let line = text.matches('\n').count() + 1;
        let is_bad = record % 17 < 2;
        let record = match (format, is_bad, record % 5) {
            ("csv", true, 0) => format!("x{line},\"two\nlines\""),
            ("csv", true, _) => format!("{line},one,too many"),
            ("csv", _, 1) => format!("{line},\"two\nlines\""),
            ("csv", ..) => format!("{line},a"),
            (_, true, 0) => format!(r#"{{"id":{line}}} {{"s":"a","id":"x"}}"#),
            (_, true, _) => format!(r#"{{"s":"a","id":{line},}}x"#),
            (_, _, 1) => format!("{{\"id\":{line}}}\n"),
            _ => format!(r#"{{"id":{line}}}"#),
        };
        text.push_str(&record);
        text.push_str("\r\n");
        bad.extend(is_bad.then_some((line, record)));
    }
    (text, bad)
}

#[test]
fn each_bad_record_is_dead_lettered_once_through_restores() {
    for (format, is_compressed) in [("csv", false), ("csv", true), ("json", false), ("json", true)] {
        let dir = TempDir::new().unwrap();
        let (text, bad) = numbered(format);
        match is_compressed {
            true => write_gz(&dir.path().join("f"), &text),
            false => std::fs::write(dir.path().join("f"), &text).unwrap(),
        }
        let (harness, source) = (
            SourceHarness::with_dead_letters(),
            source(dir.path(), &[("format", format)]).cut_at(300),
        );
        let (mut rows, mut states) = (0, Vec::new());
        for round in 0..60 {
            let (all, restored) = (round % 3 + 1, std::mem::take(&mut states));
            for subtask in 0..all {
                let mut reader = harness.open(&source, (subtask, all), &restored).unwrap();
                for _ in 0..12 {
                    let SourcePoll::Batch(batch) = reader.poll(4).unwrap() else {
                        continue;
                    };
                    let origins = reader.origins().unwrap();
                    for (row, id) in batch
                        .rows
                        .column(0)
                        .as_primitive::<Int64Type>()
                        .values()
                        .iter()
                        .enumerate()
                    {
                        assert!(
                            origins(row).ends_with(&format!("/f, line {id}")),
                            "{id}: {}",
                            origins(row)
                        );
                    }
                    rows += batch.rows.num_rows();
                    break;
                }
                states.extend(reader.snapshot().unwrap());
            }
        }
        let expected = bad
            .iter()
            .map(|(line, record)| (format!("f, line {line}"), record.clone().into_bytes()));
        let mut expected: Vec<_> = expected.collect();
        expected.sort();
        assert_eq!(harness.dead_letters(), expected, "{format}");
        assert_eq!(rows, 120 - bad.len(), "{format}");
    }
}

#[test]
fn bad_objects_of_an_array_and_unclosed_quotes_are_dead_lettered() {
    let endless = format!("1,a\n2,\"b\n{}", format!("3,{}\n", "c".repeat(1 << 20)).repeat(9));
    let cases = [
        (
            "json",
            "[\n{\"id\":1},\n{\"id\":\n\"x\"}]\n",
            "f, line 3",
            "{\"id\":\n\"x\"}",
            1,
        ),
        ("csv", "1,a\n2,\"b\n3,c\n", "f, line 2", "2,\"b", 2),
        ("csv", &endless, "f, line 2", "2,\"b", 10),
    ];
    for (format, text, origin, record, rows) in cases {
        let dir = TempDir::new().unwrap();
        std::fs::write(dir.path().join("f"), text).unwrap();
        let (harness, source) = (
            SourceHarness::with_dead_letters(),
            source(dir.path(), &[("format", format)]),
        );
        assert_eq!(ids(&mut *harness.open(&source, (0, 1), &[]).unwrap()).len(), rows);
        assert_eq!(harness.dead_letters(), [(origin.to_owned(), record.into())]);
    }
}

#[test]
fn a_line_may_be_longer_than_a_record_of_several_lines() {
    let dir = TempDir::new().unwrap();
    let text = format!("1,{}\n2,b\n", "a".repeat(RECORD_BYTES_MAX * 3 / 2));
    std::fs::write(dir.path().join("plain"), &text).unwrap();
    write_gz(&dir.path().join("compressed"), &text);
    let source = source(dir.path(), &[]).cut_at(3 << 20);
    assert_eq!(
        ids(&mut *SourceHarness::new().open(&source, (0, 1), &[]).unwrap()),
        [1, 2, 1, 2]
    );
}

/// Ids 0 to 199, with `line_151` in the place of id 150.
fn with_line(line_151: &str) -> String {
    let line = |id| {
        if id == 150 {
            format!("{line_151}\n")
        } else {
            format!("{id},a\n")
        }
    };
    (0..200).map(line).collect()
}

/// Takes a checkpoint after 100 rows, and fails at the bad line.
fn fail(harness: &SourceHarness, source: &FileSource) -> Vec<SplitState> {
    let mut reader = harness.open(source, (0, 1), &[]).unwrap();
    while !matches!(reader.poll(100).unwrap(), SourcePoll::Batch(_)) {
        harness.pass_ms(1000);
    }
    let states = reader.snapshot().unwrap();
    let error = drain(&mut *reader, 100).unwrap_err().to_string();
    assert!(error.contains("/f, line 151: "), "{error}");
    states
}

fn resume(
    harness: &SourceHarness,
    source: &FileSource,
    states: &[SplitState],
) -> (Vec<i64>, Vec<SplitState>) {
    let mut reader = harness.open(source, (0, 1), states).unwrap();
    let mut read = Vec::new();
    for _ in 0..4 {
        read.extend(ids(&mut *reader));
        harness.pass_ms(1000);
    }
    (read, reader.snapshot().unwrap())
}

/// As an editor saves: a new file takes the name.
fn save(path: &Path, text: &str, is_compressed: bool) {
    let new = path.with_file_name(".new");
    match is_compressed {
        true => write_gz(&new, text),
        false => std::fs::write(&new, text).unwrap(),
    }
    std::fs::rename(new, path).unwrap();
}

#[test]
fn a_job_goes_on_once_the_line_is_fixed_or_the_file_is_emptied() {
    for is_compressed in [false, true] {
        for options in [&[][..], &[WATCHED]] {
            let dir = TempDir::new().unwrap();
            let (path, mut harness, source) = (
                dir.path().join("f"),
                SourceHarness::new(),
                source(dir.path(), options),
            );
            save(&path, &with_line("x,a"), is_compressed);
            let states = fail(&harness, &source);
            save(&path, &with_line("150,longer"), is_compressed);
            assert_eq!(
                resume(&harness, &source, &states).0,
                (100..200).collect::<Vec<_>>()
            );
            assert_eq!(harness.warnings.list(), []);
            std::fs::write(&path, "").unwrap();
            harness.accept(&harness.error_of(&source, &states));
            assert_eq!(resume(&harness, &source, &states).0, [0; 0]);
            assert_eq!(harness.warnings.list().len(), 1);
        }
    }
}

#[test]
fn a_watched_file_may_be_removed_and_is_read_on_if_it_returns() {
    for is_compressed in [false, true] {
        let dir = TempDir::new().unwrap();
        let (path, mut harness, source) = (
            dir.path().join("f"),
            SourceHarness::new(),
            source(dir.path(), &[WATCHED]),
        );
        save(&path, &with_line("x,a"), is_compressed);
        let states = fail(&harness, &source);
        std::fs::remove_file(&path).unwrap();
        harness.accept(&harness.error_of(&source, &states));
        let (read, removed) = resume(&harness, &source, &states);
        assert_eq!(read, [0; 0]);
        assert!(harness.warnings.list()[0].to_string().contains("removed"));
        // The mount point of a file system that is not mounted.
        std::fs::File::open(dir.path())
            .unwrap()
            .set_modified(std::time::UNIX_EPOCH)
            .unwrap();
        let error = harness.open(&source, (0, 1), &states).err().unwrap().to_string();
        assert!(error.contains("mounted"), "{error}");
        save(&path, &with_line("150,a"), is_compressed);
        assert_eq!(
            resume(&harness, &source, &removed).0,
            (100..200).collect::<Vec<_>>()
        );
    }
}

#[test]
fn a_fix_must_not_move_segments_that_were_read() {
    let dir = TempDir::new().unwrap();
    let (path, harness) = (dir.path().join("f"), SourceHarness::new());
    let source = source(dir.path(), &[]).cut_at(600);
    let text = |first: &str| format!("{first}\n{}", with_line("150,a"));
    std::fs::write(&path, text("x,a")).unwrap();
    let (mut read, mut states) = (Vec::new(), Vec::new());
    for subtask in 0..2 {
        let mut reader = harness.open(&source, (subtask, 2), &[]).unwrap();
        let at_start = reader.snapshot().unwrap();
        match drain(&mut *reader, 100) {
            Ok((ids, _)) => {
                read.extend(ids);
                states.extend(reader.snapshot().unwrap());
            }
            Err(error) => {
                assert!(error.to_string().contains("keep its length"), "{error}");
                states.extend(at_start);
            }
        }
    }
    std::fs::write(&path, text("7,much longer")).unwrap();
    let error = harness.open(&source, (0, 1), &states).err().unwrap().to_string();
    assert!(error.contains("must keep its length"), "{error}");
    std::fs::write(&path, text("-1,")).unwrap();
    read.extend(resume(&harness, &source, &states).0);
    read.sort_unstable();
    assert_eq!(read, (-1..200).collect::<Vec<_>>());
}
