//! The sink on a store that renames instead of completing uploads, as HDFS does.
#![allow(clippy::unwrap_used)]

use super::{COLUMNS, JOB, SinkHarness, objects, prepare, rows, scope};
use crate::sink::object::ObjectSink;
use crate::sink::output::SinkOptions;
use holdfast_base::testing::test_table;
use holdfast_common::location::StoreKind;
use holdfast_common::{CheckpointId, JobId};
use holdfast_dataflow::connector::{CommitScope, ConnectorErrorKind};
use holdfast_storage::object_store::ObjectStoreExt as _;
use holdfast_storage::{ObjectLocation, StoreSettings};
use std::sync::Arc;

fn like_hdfs() -> (SinkHarness, ObjectLocation) {
    let mut harness = SinkHarness::new(Some("memory://"), &[]);
    let mut location = ObjectLocation::open(&harness.path, &StoreSettings::default()).unwrap();
    location.kind = StoreKind::Hdfs;
    location.multipart = None;
    location.pages = None;
    let table = test_table("filesystem", &[("path", "x"), ("format", "csv")], &COLUMNS);
    let (_, output) = SinkOptions::new(&table).unwrap();
    harness.sink = Arc::new(ObjectSink::new(
        Ok(location.clone()),
        harness.path.clone(),
        output,
    ));
    (harness, location)
}

#[test]
fn a_loader_may_take_files_before_their_commit_is_repeated_and_a_lost_file_is_noticed() {
    let (harness, location) = like_hdfs();
    let delete = |text: &str| {
        for name in objects(&harness.path)
            .keys()
            .filter(|name| name.starts_with(text))
        {
            futures::executor::block_on(location.store.delete(&location.join(name).unwrap())).unwrap();
        }
    };
    let mut writer = harness.writer(1, 0);
    for checkpoint in [2, 4] {
        let mut committables = Vec::new();
        for prepared_at in [checkpoint - 1, checkpoint] {
            writer.write(&rows(0..1)).unwrap();
            committables.extend(prepare(&mut *writer, prepared_at));
        }
        // The slices of a repeated commit have other bounds.
        for slice in committables.chunks(1) {
            harness.sink.commit_in(&scope(checkpoint), slice).unwrap();
        }
        assert_eq!(harness.visible().len(), 2);
        delete("part-");
        let successor = CommitScope {
            job: JobId(5),
            ancestors: vec![JOB],
            ..scope(checkpoint)
        };
        for scope in [scope(checkpoint), successor] {
            harness.sink.commit_in(&scope, &committables).unwrap();
        }
        assert_eq!((harness.visible().len(), objects(&harness.path).len()), (0, 2));
    }

    writer.write(&rows(0..1)).unwrap();
    let lost = prepare(&mut *writer, 5);
    delete(".part-");
    for _ in 0..2 {
        let error = harness.sink.commit_in(&scope(5), &lost).unwrap_err();
        assert_eq!(
            error.kind,
            ConnectorErrorKind::TransactionLost { is_partial: true }
        );
    }
    let last = CommitScope {
        is_last: true,
        ..scope(5)
    };
    harness.sink.conclude(&last).unwrap();
    assert!(objects(&harness.path).is_empty());
}

#[test]
fn hidden_files_are_renamed_once_and_abandoned_ones_are_removed() {
    let (harness, location) = like_hdfs();
    let names = || Vec::from_iter(objects(&harness.path).into_keys());

    let mut writer = harness.writer(1, 0);
    let [first, second, third] = [1, 2, 3].map(|checkpoint: u64| {
        let id = checkpoint.cast_signed();
        writer.write(&rows(id..id + 1)).unwrap();
        prepare(&mut *writer, checkpoint)
    });
    let hidden = names();
    assert!(
        hidden.len() == 3 && hidden.iter().all(|name| name.starts_with(".part-")),
        "{hidden:?}"
    );
    for committables in [&first, &first, &second] {
        harness.sink.commit(CheckpointId(2), committables).unwrap();
    }
    assert_eq!(
        String::from_iter(objects(&harness.path).into_values()),
        "3,\n1,\n2,\"a,2\"\n"
    );

    // What HDFS's client leaves of a file that it has not closed.
    let unclosed = location.join(&format!(".{}.tmp.1", hidden[0])).unwrap();
    futures::executor::block_on(location.store.put(&unclosed, "x".into())).unwrap();
    harness.recover(2, Some(1));
    assert_eq!(String::from_iter(objects(&harness.path).into_values()), "1,\n");
    assert!(names()[0].starts_with("part-"));
    let error = harness.sink.commit(CheckpointId(3), &third).unwrap_err();
    assert!(
        error.kind == ConnectorErrorKind::TransactionLost { is_partial: true }
            && error.message.contains("1 committed rows are lost"),
        "{error}"
    );
}
