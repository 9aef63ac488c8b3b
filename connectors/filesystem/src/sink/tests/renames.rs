//! The sink on a store that renames instead of completing uploads, as HDFS does.
#![allow(clippy::unwrap_used)]

use super::{COLUMNS, SinkHarness, objects, prepare, rows};
use crate::sink::object::ObjectSink;
use crate::sink::output::SinkOptions;
use holdfast_base::testing::test_table;
use holdfast_common::CheckpointId;
use holdfast_common::location::StoreKind;
use holdfast_dataflow::connector::ConnectorErrorKind;
use holdfast_storage::object_store::ObjectStoreExt as _;
use holdfast_storage::{ObjectLocation, StoreSettings};
use std::sync::Arc;

#[test]
fn hidden_files_are_renamed_once_and_abandoned_ones_are_removed() {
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
