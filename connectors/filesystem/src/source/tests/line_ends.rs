//! Files whose lines end in a carriage return alone.
#![allow(clippy::unwrap_used)]

use super::harness::{SourceHarness, append, drain, ids, source, write_gz};
use crate::source::FileSource;
use arrow::array::AsArray as _;
use arrow::datatypes::DataType;
use holdfast_base::testing::test_table;
use holdfast_dataflow::connector::{SourcePoll, SplitState};
use std::path::Path;
use tempfile::TempDir;

const HEADER: (&str, &str) = ("csv.skip-header", "true");
const WATCHED: (&str, &str) = ("source.monitor-interval", "1 s");

fn raw_source(path: &Path, extra: &[(&str, &str)]) -> FileSource {
    let mut options = vec![("path", path.to_str().unwrap()), ("format", "raw")];
    options.extend_from_slice(extra);
    FileSource::new(
        &test_table("filesystem", &options, &[("s", DataType::Utf8)]),
        &Default::default(),
    )
    .unwrap()
}

/// The values of the last column, sorted. Every few rows, the job is restored with another parallelism.
fn texts_through_restores(source: &FileSource) -> Vec<String> {
    let harness = SourceHarness::new();
    let (mut texts, mut states) = (Vec::<String>::new(), Vec::<SplitState>::new());
    for parallelism in [2, 1, 3].into_iter().cycle().take(1000) {
        let mut after = Vec::new();
        for subtask in 0..parallelism {
            let mut reader = harness.open(source, (subtask, parallelism), &states).unwrap();
            let enough = texts.len() + 3;
            while texts.len() < enough {
                match reader.poll(2).unwrap() {
                    SourcePoll::Batch(batch) => {
                        let values = batch.rows.columns().last().unwrap().as_string::<i32>();
                        texts.extend(values.iter().map(|value| value.unwrap().to_owned()));
                    }
                    SourcePoll::End => break,
                    _ => {}
                }
            }
            after.extend(reader.snapshot().unwrap());
        }
        states = after;
        if states.iter().all(|state| state.finished) {
            texts.sort();
            return texts;
        }
    }
    panic!("the source does not end");
}

/// Values with each kind of line break inside, sorted.
fn values() -> Vec<String> {
    let endings = ["", "\rb", "\nb", "\r\n", ", \"b\""].into_iter().cycle();
    let numbered = (100..140).zip(endings);
    numbered
        .map(|(number, ending)| format!("{number}{ending}"))
        .collect()
}

#[test]
fn csv_keeps_the_line_breaks_in_its_quoted_fields() {
    let record = |value: &String| format!("\"{}\",1\r", value.replace('"', "\"\""));
    let records: String = values().iter().map(record).collect();
    for start in ["s,id\r", "\u{feff}sep=,\r\"s\",id\r\r"] {
        for is_compressed in [false, true] {
            let dir = TempDir::new().unwrap();
            let write = if is_compressed { write_gz } else { append };
            write(&dir.path().join("x.csv"), &format!("{start}{records}"));
            let source = source(dir.path(), &[HEADER]).cut_at(100);
            assert_eq!(texts_through_restores(&source), values(), "{start:?}");
        }
    }
}

#[test]
fn json_and_raw_lines_are_read() {
    let plain: Vec<String> = (100..140).map(|number| number.to_string()).collect();
    let objects: Vec<String> = plain
        .iter()
        .map(|text| format!(r#"{{"id":1,"s":"{text}"}}"#))
        .collect();
    for last_end in ["", "\r"] {
        let dir = TempDir::new().unwrap();
        let (json, raw) = (dir.path().join("x.json"), dir.path().join("x.txt"));
        append(&json, &(objects.join("\r") + last_end));
        append(&raw, &(plain.join("\r") + last_end));
        assert_eq!(
            texts_through_restores(&source(&json, &[("format", "json")]).cut_at(100)),
            plain
        );
        assert_eq!(texts_through_restores(&raw_source(&raw, &[]).cut_at(30)), plain);
    }
}

#[test]
fn a_carriage_return_stays_in_its_value_where_it_ends_no_line() {
    let dir = TempDir::new().unwrap();
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        append(&path, text);
        path
    };
    let cases = [
        (source(&file("a", "1,a\rb\n2,c\n"), &[]), ["a\rb", "c"]),
        (source(&file("b", "1,\"a\rb\"\r\n2,c"), &[]), ["a\rb", "c"]),
        (raw_source(&file("c", "a\rb\nc\n"), &[]), ["a\rb", "c"]),
        (
            raw_source(&file("d", "a\rb\r|c"), &[("raw.line-delimiter", "\\r|")]),
            ["a\rb", "c"],
        ),
    ];
    for (source, wanted) in cases {
        assert_eq!(texts_through_restores(&source), wanted);
    }
}

#[test]
fn a_large_file_is_shared_and_its_lines_are_counted() {
    let dir = TempDir::new().unwrap();
    let rows: String = (0..1_000).map(|id| format!("{id},x\r")).collect();
    append(
        &dir.path().join("x.csv"),
        &format!("bad,\"a\rb\nc\"\r{rows}bad,x\r"),
    );
    let harness = SourceHarness::with_dead_letters();
    let source = source(dir.path(), &[]).cut_at(500);
    let share = |subtask| ids(&mut *harness.open(&source, (subtask, 3), &[]).unwrap());
    let shares: Vec<Vec<i64>> = (0..3).map(share).filter(|share| !share.is_empty()).collect();
    let mut all = shares.concat();
    all.sort_unstable();
    assert_eq!((shares.len(), all), (3, (0..1_000).collect::<Vec<i64>>()));
    let letters = [
        ("x.csv, line 1".to_owned(), b"bad,\"a\rb\nc\"".to_vec()),
        ("x.csv, line 1003".to_owned(), b"bad,x".to_vec()),
    ];
    assert_eq!(harness.dead_letters(), letters);
}

/// At first it is not known whether a line feed follows the carriage return.
#[test]
fn a_growing_file_is_read_once_whatever_follows_its_first_carriage_return() {
    for appended in [["2,x\r", "3,x\r"], ["\n2,x\r\n", "3,x\r\n"]] {
        let dir = TempDir::new().unwrap();
        let (harness, source) = (SourceHarness::new(), source(dir.path(), &[WATCHED]));
        let mut states = Vec::<SplitState>::new();
        let mut read_after = |text: &str| {
            append(&dir.path().join("x.csv"), text);
            let (mut read, mut after) = (Vec::new(), Vec::new());
            for subtask in 0..2 {
                let mut reader = harness.open(&source, (subtask, 2), &states).unwrap();
                for _ in 0..3 {
                    harness.pass_ms(1_000);
                    read.extend(drain(&mut *reader, 10).unwrap().0);
                }
                after.extend(reader.snapshot().unwrap());
            }
            states = after;
            read
        };
        assert_eq!(read_after("1,x\r"), [0i64; 0]);
        assert_eq!(read_after(appended[0]), [1, 2]);
        assert_eq!(read_after(appended[1]), [3]);
    }
}

#[test]
fn an_unfinished_first_line_is_not_split_at_its_carriage_returns() {
    for (rest, subtasks, wanted) in [("b\n", 1, &[1][..]), ("b\n", 3, &[1]), (",b\r", 3, &[1, 2])] {
        let (dir, harness) = (TempDir::new().unwrap(), SourceHarness::new());
        let (path, source) = (dir.path().join("a.csv"), source(dir.path(), &[WATCHED]));
        append(&path, "1,a\r2");
        let open = |subtask| harness.open(&source, (subtask, subtasks), &[]).unwrap();
        let mut readers: Vec<_> = (0..subtasks).map(open).collect();
        let mut read = || {
            harness.pass_ms(1000);
            Vec::from_iter(readers.iter_mut().flat_map(|reader| ids(&mut **reader)))
        };
        assert_eq!([read(), read()].concat(), [0; 0]);
        append(&path, rest);
        assert_eq!([read(), read()].concat(), wanted);
        assert_eq!(harness.warnings.list(), []);
    }
}

#[test]
fn a_first_line_that_was_split_before_its_line_feed_blocks() {
    let (dir, harness) = (TempDir::new().unwrap(), SourceHarness::new());
    let path = dir.path().join("a.csv");
    append(&path, "1,a\r2,b\r");
    let mut reader = harness
        .open(&source(dir.path(), &[WATCHED]), (0, 1), &[])
        .unwrap();
    assert_eq!(ids(&mut *reader), [1, 2]);
    append(&path, "c\n");
    let error = harness.next_error(&mut *reader);
    assert!(error.message.contains("its row is truncated"), "{error}");
}
