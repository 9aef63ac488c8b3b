//! Files of changes: written with their kinds, and read in their order.
#![allow(clippy::unwrap_used)]

use crate::sink::tests::{COLUMNS, SinkHarness, objects, prepare};
use crate::source::FileSource;
use crate::source::tests::harness::{SourceHarness, append, source};
use arrow::array::{AsArray, Int64Array, StringArray};
use arrow::datatypes::{DataType, Int64Type};
use arrow::record_batch::RecordBatch;
use holdfast_base::testing::test_table;
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{Changelog, RowKind, SourcePoll, SourceReader, SplitDemand};
use holdfast_dataflow::retractions::RepeatedRows;
use std::sync::Arc;
use tempfile::TempDir;

const DEBEZIUM: (&str, &str) = ("format", "debezium-json");

/// Up to `count` changes. Event time would prefer the last file.
fn changes(reader: &mut dyn SourceReader, count: usize) -> Vec<String> {
    let mut all = Vec::new();
    while all.len() < count {
        match reader
            .poll_by_event_time(&|split| SplitDemand::new(1, -(split as i64)))
            .unwrap()
        {
            SourcePoll::Changes(batch, kinds) => {
                let ids = batch.rows.column(0).as_primitive::<Int64Type>().values();
                all.extend(
                    kinds
                        .iter()
                        .zip(ids)
                        .map(|(kind, id)| format!("{}{id}", kind.short())),
                );
            }
            SourcePoll::Batch(_) | SourcePoll::Marker(_) => panic!("rows without kinds"),
            SourcePoll::End => break,
            SourcePoll::Pending(_) | SourcePoll::SplitFinished(_) => {}
        }
    }
    all
}

#[test]
fn one_subtask_reads_all_changes_in_their_order_also_after_a_restart() {
    let dir = TempDir::new().unwrap();
    let update = |id: u32| {
        format!(
            r#"{{"op":"u","before":{{"id":{id}}},"after":{{"id":{}}}}}"#,
            id + 1
        ) + "\n"
    };
    for (name, ids) in [("part-9", [1, 2]), ("part-10", [3, 4]), ("part-011", [5, 6])] {
        append(&dir.path().join(name), &ids.map(update).concat());
    }
    let (fixture, source) = (SourceHarness::new(), source(dir.path(), &[DEBEZIUM]).cut_at(10));
    let mut first = fixture.open(&source, (0, 2), &[]).unwrap();
    let mut all = changes(&mut *first, 6);
    let states = first.snapshot().unwrap();
    for subtask in [2, 1, 0] {
        let mut reader = fixture.open(&source, (subtask, 3), &states).unwrap();
        let rest = changes(&mut *reader, 99);
        assert_eq!(rest.is_empty(), subtask > 0);
        all.extend(rest);
    }
    assert_eq!(all.concat(), "-U1+U2-U2+U3-U3+U4-U4+U5-U5+U6-U6+U7");
}

#[test]
fn a_sinks_changes_are_read_as_they_were_written_over_updates_and_restores() {
    let dir = TempDir::new().unwrap();
    let names = [
        "part-def063f624d5c9b7-f0f18afc-00000001-8-0-0.json",
        "part-def063f624d5c9b7-7c1d6d84-00000005-20-0-00000009-from2.json",
        "part-def063f624d5c9b7-7c1d6d84-00000005-20-0-00000010-from5.json",
        "part-cdb57c1a6fa87f56-7c1d6d84-00000008-38-0-0.json",
        "part-155c1b1aa5379f88-c26f044d-00000001-102-0-0.json",
    ];
    for (id, name) in names.iter().enumerate() {
        append(
            &dir.path().join(name),
            &format!("{{\"op\":\"c\",\"after\":{{\"id\":{id}}}}}\n"),
        );
    }
    let (fixture, source) = (SourceHarness::new(), source(dir.path(), &[DEBEZIUM]));
    let mut reader = fixture.open(&source, (0, 1), &[]).unwrap();
    assert_eq!(changes(&mut *reader, 99).concat(), "+I0+I1+I2+I3+I4");
}

#[test]
fn kinds_stay_with_their_rows_on_the_way_to_partitions() {
    let options = [DEBEZIUM, ("sink.partition-commit.policy.kind", "success-file")];
    let fixture = SinkHarness::of(Some("memory://"), &options, &COLUMNS, &[1]);
    assert_eq!(fixture.sink.properties().changelog, Changelog::Retract);
    let (ids, folders) = (
        Int64Array::from(vec![1, 2, 3]),
        StringArray::from(vec!["b", "a", "b"]),
    );
    let schema = test_table("x", &[], &COLUMNS).schema;
    let rows = RecordBatch::try_new(schema, vec![Arc::new(ids), Arc::new(folders)]).unwrap();
    let mut writer = fixture.writer(1, 0);
    writer.write(&rows.slice(0, 1)).unwrap();
    writer
        .write_changelog(
            &rows,
            &[RowKind::UpdateBefore, RowKind::Delete, RowKind::UpdateAfter],
        )
        .unwrap();
    fixture
        .sink
        .commit(CheckpointId(1), &prepare(&mut *writer, 1))
        .unwrap();
    let files = objects(&fixture.path);
    let texts = files.iter().filter(|(path, _)| path.ends_with(".json"));
    let adds = |id| format!(r#"{{"before":null,"after":{{"id":{id}}},"op":"c"}}"#) + "\n";
    let deletes = |id| format!(r#"{{"before":{{"id":{id}}},"after":null,"op":"d"}}"#) + "\n";
    assert_eq!(
        texts.map(|(_, text)| text.clone()).collect::<Vec<_>>(),
        [deletes(2), [adds(1), deletes(1), adds(3)].concat()]
    );
}

#[test]
fn snapshot_rows_that_could_count_twice_are_reported() {
    for (format, snapshot_row, other) in [
        (
            "debezium-json",
            r#"{"op":"r","after":{"id":1}}"#,
            r#"{"op":"c","after":{"id":2}}"#,
        ),
        (
            "maxwell-json",
            r#"{"type":"bootstrap-insert","data":{"id":1}}"#,
            r#"{"type":"insert","data":{"id":2}}"#,
        ),
        (
            "canal-json",
            r#"{"type":"INSERT","data":[{"id":1}]}"#,
            r#"{"type":"DELETE","data":[{"id":2}]}"#,
        ),
    ] {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("changes");
        append(&path, &format!("{snapshot_row}\n{other}\n{snapshot_row}\n"));
        let options = [("path", path.to_str().unwrap()), ("format", format)];
        let mut table = test_table("filesystem", &options, &[("id", DataType::Int64)]);
        table.repeated_rows = RepeatedRows::Count;
        let fixture = SourceHarness::new();
        let mut reader = fixture
            .open(
                &FileSource::new(&table, &Default::default()).unwrap(),
                (0, 1),
                &[],
            )
            .unwrap();
        assert_eq!(changes(&mut *reader, 9).len(), 3);
        let warnings = fixture.warnings.list();
        assert!(
            matches!(&warnings[..], [entry] if entry.count == 2 && entry.example.contains("PRIMARY KEY")),
            "{format}: {warnings:?}"
        );
    }
}

#[test]
fn a_repeated_snapshot_and_a_delete_with_only_its_key_are_losses() {
    let first = r#"{"op":"r","after":{"id":1,"n":1},"source":{"snapshot":"first"}}"#;
    for (second, cause) in [
        (first, "begins a snapshot"),
        (r#"{"op":"d","before":{"id":1}}"#, "has only the key"),
    ] {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("changes");
        append(&path, &format!("{first}\n{second}\n"));
        let options = [("path", path.to_str().unwrap()), ("format", "debezium-json")];
        let mut table = test_table(
            "filesystem",
            &options,
            &[("id", DataType::Int64), ("n", DataType::Int64)],
        );
        table.partial_images = holdfast_dataflow::retractions::PartialImages::Wrong;
        let source = FileSource::new(&table, &Default::default()).unwrap();
        let mut fixture = SourceHarness::new();
        let error = fixture.error_of(&source, &[]);
        assert!(
            error.message.contains("line 2") && error.message.contains(cause),
            "{error}"
        );
        fixture.accept(&error);
        assert_eq!(
            changes(&mut *fixture.open(&source, (0, 1), &[]).unwrap(), 9).len(),
            2
        );
    }
}

/// Writes files, which `|` separates. A word is `change` or a row's `source.snapshot`, and `@N` gives it a time and a position.
fn snapshot_files(dir: &TempDir, files: &str) -> usize {
    let mut rows = 0;
    for (number, words) in files.split('|').enumerate() {
        for word in words.split_whitespace() {
            let (mark, at) = word.split_once('@').unwrap_or((word, "null"));
            let op = if mark == "change" { "c" } else { "r" };
            let source = format!(r#"{{"snapshot":"{mark}","ts_ms":{at},"lsn":{at}}}"#);
            let message = format!(r#"{{"op":"{op}","after":{{"id":{rows}}},"source":{source}}}"#);
            append(&dir.path().join(format!("part-{number}")), &(message + "\n"));
            rows += 1;
        }
    }
    rows
}

#[test]
fn a_repeated_snapshot_needs_one_acceptance_in_any_order_of_its_rows_and_after_any_restart() {
    // The files, and the rows at which the job blocks.
    for (files, wanted) in [
        ("true change | last change | first true", &[][..]),
        ("true@1 change@2 | first@1 last@1", &[]),
        ("change@2 | first@1 last@1", &[]),
        ("first@1 true@2 true@3 last@4", &[]),
        ("change@1 | first@2 last@2", &[1]),
        ("change | true last", &[1]),
        ("first last | first last", &[2]),
        ("first true | first true last", &[2]),
        ("true last change | true last", &[4]),
        ("true@1 change@2 | true@3 true@3", &[2]),
        (
            "true@1 change@2 | first@3 change@4 | first@1 last@1 | last@3",
            &[2],
        ),
    ] {
        let dir = TempDir::new().unwrap();
        let rows = snapshot_files(&dir, files);
        let (mut fixture, source) = (SourceHarness::new(), source(dir.path(), &[DEBEZIUM]));
        let (mut checkpoint, mut blocked, mut row) = (Vec::new(), Vec::new(), 0);
        while row < rows {
            let mut reader = fixture.open(&source, (0, 1), &checkpoint).unwrap();
            let mut polls = std::iter::repeat_with(|| reader.poll(1));
            match polls
                .find(|poll| !matches!(poll, Ok(SourcePoll::Pending(_) | SourcePoll::SplitFinished(_))))
            {
                Some(Err(error)) if !blocked.contains(&row) => {
                    fixture.accept(&error);
                    blocked.push(row);
                }
                Some(Ok(SourcePoll::Changes(..))) => {
                    checkpoint = reader.snapshot().unwrap();
                    row += 1;
                }
                other => panic!("{files}: {other:?}"),
            }
        }
        assert_eq!(blocked, wanted, "{files}");
    }
}

#[test]
fn a_snapshot_that_begins_after_the_checkpoint_of_an_earlier_release_is_a_loss() {
    let dir = TempDir::new().unwrap();
    snapshot_files(&dir, "change | first last");
    let (fixture, source) = (SourceHarness::new(), source(dir.path(), &[DEBEZIUM]));
    let mut reader = fixture.open(&source, (0, 1), &[]).unwrap();
    changes(&mut *reader, 1);
    let mut checkpoint = reader.snapshot().unwrap();
    checkpoint.retain(|split| split.split_id.starts_with("part-"));
    let error = fixture.error_of(&source, &checkpoint);
    assert!(error.message.contains("begins a snapshot"), "{error}");
}
