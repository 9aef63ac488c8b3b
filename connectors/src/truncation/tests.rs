//! Truncate events in files, read through the registry.
#![allow(clippy::unwrap_used)]

use super::*;
use arrow::array::AsArray;
use arrow::datatypes::{DataType, Int32Type};
use holdfast_base::key_hash;
use holdfast_base::testing::{source_context, test_table};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::SourcePoll;
use holdfast_dataflow::resnapshot::WrittenRows;
use std::sync::mpsc::{Receiver, channel};
use tempfile::NamedTempFile;

const TRUNCATE: &str = r#"{"op":"t","source":{"db":"shop","table":"a"}}"#;

fn insert(id: i32, table: &str) -> String {
    format!(r#"{{"op":"c","after":{{"id":{id}}},"source":{{"db":"shop","table":"{table}"}}}}"#)
}

struct Input {
    table: TableSpec,
    _file: NamedTempFile,
}

impl Input {
    fn new(format: &str, effect: ResnapshotEffect, lines: &[&str]) -> Self {
        let file = NamedTempFile::with_prefix("changes").unwrap();
        std::fs::write(&file, lines.join("\n") + "\n").unwrap();
        let options = [("path", file.path().to_str().unwrap()), ("format", format)];
        let table = TableSpec {
            primary_key: vec![0],
            resnapshot: effect,
            ..test_table("filesystem", &options, &[("id", DataType::Int32)])
        };
        Self { table, _file: file }
    }

    fn reader(&self, restored: Vec<SplitState>) -> Box<dyn SourceReader> {
        let source = crate::registry().source(&self.table).unwrap();
        source.reader(source_context(), restored).unwrap()
    }

    /// A reader before a sink, and what that sink is asked to delete.
    fn copying_reader(&self, restored: Vec<SplitState>) -> (Box<dyn SourceReader>, Receiver<WrittenRows>) {
        let (sender, requests) = channel();
        let mut reader = self.reader(restored);
        reader.truncate_sinks_with(Arc::new(move |rows: &WrittenRows| {
            sender.send(rows.clone()).unwrap();
            Ok(())
        }));
        (reader, requests)
    }
}

/// The ids and markers until the reader ends, waits or fails.
fn read(reader: &mut dyn SourceReader) -> String {
    let mut seen = Vec::new();
    loop {
        match reader.poll(100) {
            Ok(SourcePoll::Changes(batch, _)) => {
                let ids = batch.rows.column(0).as_primitive::<Int32Type>();
                seen.extend(ids.values().iter().map(i32::to_string));
            }
            Ok(SourcePoll::Marker(marker)) => seen.push(format!("{marker:?}")),
            Ok(SourcePoll::Pending(wait)) if !wait.is_zero() => break,
            Ok(SourcePoll::End) => break,
            Ok(_) => {}
            Err(error) => {
                seen.push(error.to_string());
                break;
            }
        }
    }
    seen.join(" ")
}

/// As [`read`], past the wait for a sink.
fn read_something(reader: &mut dyn SourceReader) -> String {
    loop {
        let seen = read(reader);
        if !seen.is_empty() {
            return seen;
        }
        std::thread::yield_now();
    }
}

#[test]
fn state_gets_one_marker_between_the_rows_in_every_format() {
    let debezium = [&*insert(1, "a"), TRUNCATE, &*insert(2, "a")];
    let canal = [
        r#"{"type":"INSERT","database":"shop","table":"a","data":[{"id":1}]}"#,
        r#"{"type":"TRUNCATE","database":"shop","table":"a","data":null,"isDdl":true}"#,
        r#"{"type":"INSERT","database":"shop","table":"a","data":[{"id":2}]}"#,
    ];
    let ogg = [
        r#"{"op_type":"I","table":"SHOP.A","after":{"id":1}}"#,
        r#"{"op_type":"T","table":"SHOP.A"}"#,
        r#"{"op_type":"I","table":"SHOP.A","after":{"id":2}}"#,
    ];
    for (format, lines) in [
        ("debezium-json", debezium),
        ("canal-json", canal),
        ("ogg-json", ogg),
    ] {
        let input = Input::new(format, ResnapshotEffect::Differences, &lines);
        assert_eq!(read(&mut *input.reader(Vec::new())), "1 Truncate 2", "{format}");
    }
}

#[test]
fn a_sink_is_emptied_between_checkpoints_also_after_a_restart() {
    let delete = r#"{"op":"d","before":{"id":1}}"#;
    let lines = [
        &*insert(1, "a"),
        &*insert(2, "a"),
        delete,
        TRUNCATE,
        &*insert(3, "a"),
    ];
    let input = Input::new("debezium-json", ResnapshotEffect::Overwrites, &lines);
    let (mut reader, requests) = input.copying_reader(Vec::new());
    assert_eq!(read(&mut *reader), "1 2 1");
    reader.notify_checkpoint_complete(CheckpointId(1));
    let before = reader.snapshot().unwrap();
    assert_eq!(read(&mut *reader), "");
    assert!(requests.try_recv().is_err());
    reader.notify_checkpoint_complete(CheckpointId(2));
    assert_eq!(read_something(&mut *reader), "Truncate");
    let written = requests.recv().unwrap();
    assert_eq!(written.count, 1);
    let sum = key_hash::of([Some(&b"2"[..])].into_iter());
    assert_eq!(written.keys.as_ref().unwrap().sum, sum);
    reader.notify_checkpoint_complete(CheckpointId(3));
    let after = reader.snapshot().unwrap();
    assert_eq!(read(&mut *reader), "");
    reader.notify_checkpoint_complete(CheckpointId(4));
    assert_eq!(read(&mut *reader), "3");

    let (mut reader, requests) = input.copying_reader(before);
    assert_eq!(read_something(&mut *reader), "Truncate");
    assert_eq!(requests.recv().unwrap(), written);
    let (mut reader, requests) = input.copying_reader(after);
    assert_eq!(read(&mut *reader), "3");
    assert!(requests.try_recv().is_err());
}

#[test]
fn an_event_that_would_remove_other_rows_fails_the_job() {
    use ResnapshotEffect::{Differences, Duplicates, Overwrites};
    let shared_line = format!("{TRUNCATE} {}", insert(2, "a"));
    for (effect, table, event, reason) in [
        (Differences, "b", TRUNCATE, "both shop.b and shop.a"),
        (Differences, "a", shared_line.as_str(), "shares its line"),
        (Overwrites, "a", TRUNCATE, "the table was truncated"),
        (Duplicates, "a", TRUNCATE, "the table was truncated"),
    ] {
        let input = Input::new("debezium-json", effect, &[&insert(1, table), event]);
        let seen = read(&mut *input.reader(Vec::new()));
        assert!(seen.contains(reason) && !seen.contains("Truncate"), "{seen}");
    }
}

#[test]
fn shards_that_differ_only_by_their_server_are_two_tables() {
    let on = |server: &str, line: &str| line.replace(r#""db":"#, &format!(r#""name":"{server}","db":"#));
    let (row, event) = (on("east", &insert(1, "a")), on("west", TRUNCATE));
    let input = Input::new("debezium-json", ResnapshotEffect::Differences, &[&*row, &*event]);
    let seen = read(&mut *input.reader(Vec::new()));
    assert!(seen.contains("both east.shop.a and west.shop.a"), "{seen}");
}

#[test]
fn a_restart_remembers_the_tables_that_were_read() {
    let lines = [&*insert(1, "b"), TRUNCATE];
    let input = Input::new("debezium-json", ResnapshotEffect::Differences, &lines);
    let mut reader = input.reader(Vec::new());
    assert!(matches!(reader.poll(1), Ok(SourcePoll::Changes(..))));
    let seen = read(&mut *input.reader(reader.snapshot().unwrap()));
    assert!(seen.contains("both shop.b and shop.a"), "{seen}");
}

#[test]
fn a_table_that_ignores_parse_errors_skips_the_event() {
    let lines = [&*insert(1, "a"), TRUNCATE, &*insert(2, "a")];
    let mut input = Input::new("debezium-json", ResnapshotEffect::Differences, &lines);
    let mut reader = input.reader(Vec::new());
    assert!(matches!(reader.poll(1), Ok(SourcePoll::Changes(..))));
    let option = "debezium-json.ignore-parse-errors".to_owned();
    input.table.options.insert(option, "true".to_owned());
    assert_eq!(read(&mut *input.reader(reader.snapshot().unwrap())), "2");
}
