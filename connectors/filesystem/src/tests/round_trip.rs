//! Returning to what a sink wrote: reading it with the same table, and recovering where there is much of it.
#![allow(clippy::unwrap_used)]

use crate::sink::names::WriterNames;
use crate::sink::tests::{COLUMNS, JOB, SinkHarness, prepare, rows};
use crate::source::FileSource;
use crate::source::tests::harness::SourceHarness;
use arrow::array::{AsArray as _, StringArray};
use arrow::compute::concat_batches;
use arrow::datatypes::DataType;
use arrow::record_batch::RecordBatch;
use holdfast_base::testing::test_table;
use holdfast_common::{AttemptId, CheckpointId};
use holdfast_dataflow::connector::SourcePoll;
use holdfast_storage::object_store::ObjectStoreExt as _;
use holdfast_storage::{ObjectLocation, StoreSettings};
use std::sync::Arc;

/// Writes 30 rows within three checkpoints, in several files each.
fn write(fixture: &SinkHarness) {
    let mut writer = fixture.writer(1, 0);
    for checkpoint in 0..3u32 {
        let first = i64::from(checkpoint) * 10;
        writer.write(&rows(first..first + 10)).unwrap();
        let committables = prepare(&mut *writer, checkpoint.into());
        assert!(committables.len() > 1);
        let checkpoint = CheckpointId(checkpoint.into());
        fixture.sink.commit(checkpoint, &committables).unwrap();
    }
}

#[test]
fn a_table_with_headers_reads_what_it_wrote() {
    let options = [
        ("csv.skip-header", "true"),
        ("csv.null-literal", ""),
        ("sink.rolling-policy.file-size", "40 b"),
    ];
    let fixture = SinkHarness::new(None, &options);
    write(&fixture);
    let mut all = vec![("path", fixture.path.as_str()), ("format", "csv")];
    all.extend(options);
    let source = FileSource::new(&test_table("filesystem", &all, &COLUMNS), &Default::default()).unwrap();
    let mut reader = SourceHarness::new().open(&source, (0, 1), &[]).unwrap();
    let mut read = Vec::new();
    loop {
        match reader.poll(100).unwrap() {
            SourcePoll::Batch(batch) => read.push(batch.rows),
            SourcePoll::End => break,
            _ => {}
        }
    }
    let wanted = rows(0..30);
    assert_eq!(concat_batches(&wanted.schema(), &read).unwrap(), wanted);
}

#[test]
fn a_first_value_keeps_its_byte_order_mark() {
    const VALUE: &str = "\u{feff}a";
    let columns = [("s", DataType::Utf8)];
    let fixture = SinkHarness::of(None, &[], &columns, &[]);
    let options = [("path", fixture.path.as_str()), ("format", "csv")];
    let table = test_table("filesystem", &options, &columns);
    let row = RecordBatch::try_new(
        table.schema.clone(),
        vec![Arc::new(StringArray::from(vec![VALUE]))],
    );
    let mut writer = fixture.writer(1, 0);
    writer.write(&row.unwrap()).unwrap();
    fixture
        .sink
        .commit(CheckpointId(1), &prepare(&mut *writer, 1))
        .unwrap();
    let source = FileSource::new(&table, &Default::default()).unwrap();
    let mut reader = SourceHarness::new().open(&source, (0, 1), &[]).unwrap();
    let read = loop {
        match reader.poll(100).unwrap() {
            SourcePoll::Batch(batch) if batch.rows.num_rows() > 0 => break batch.rows,
            SourcePoll::End => panic!("no row"),
            _ => {}
        }
    };
    assert_eq!(read.column(0).as_string::<i32>().value(0), VALUE);
}

#[test]
fn objects_have_headers_too_and_none_has_nothing_else() {
    let options = [
        ("csv.skip-header", "true"),
        // Reached by the header alone.
        ("sink.rolling-policy.file-size", "1 b"),
    ];
    let fixture = SinkHarness::new(Some("memory://"), &options);
    write(&fixture);
    let visible = fixture.visible();
    assert_eq!(visible.len(), 30);
    for (name, text) in visible {
        assert!(
            text.starts_with("id,s\n") && text.lines().count() == 2,
            "{name}: {text}"
        );
    }
}

#[test]
fn recovery_finds_what_is_abandoned_among_many_objects_of_several_sinks() {
    let fixture = SinkHarness::new(Some("memory://"), &[]);
    let location = ObjectLocation::open(&fixture.path, &StoreSettings::default()).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let put = |name: &str| {
        let path = location.join(name).unwrap();
        runtime.block_on(location.store.put(&path, "x".into())).unwrap();
    };
    for uid in ["a", "b", "c"] {
        let names = WriterNames::new(JOB, uid, AttemptId(1), 0, "csv");
        for checkpoint in 1..=300 {
            put(&names.committed(CheckpointId(checkpoint), 0));
        }
    }
    let foreign = ["a/b.csv", "part-00000000-00000000-00000299-1-0-0.csv", "zzz.csv"];
    foreign.iter().for_each(|name| put(name));
    fixture.recover(2, Some(290));
    let left = fixture.visible();
    assert_eq!(left.len(), 3 * 290 + foreign.len());
    assert!(left.keys().all(|name| !name.contains("-00000291-")));
    fixture.recover(3, None);
    assert_eq!(fixture.visible().len(), foreign.len());
}
