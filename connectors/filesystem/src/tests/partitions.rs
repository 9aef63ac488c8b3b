//! Tables with partitions: their folders, recovery across them, success files, and reading them back.
#![allow(clippy::unwrap_used)]

use super::binary::read_all;
use crate::partition::split_folder;
use crate::sink::tests::{COLUMNS, SinkHarness, objects, prepare};
use crate::source::FileSource;
use crate::source::tests::harness::SourceHarness;
use arrow::array::{Int64Array, StringArray};
use arrow::datatypes::{DataType, TimeUnit};
use arrow::record_batch::RecordBatch;
use holdfast_base::testing::test_table;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::{CommitScope, RestoredSink, SinkContext, SinkWriter};
use std::sync::Arc;

const DAY_MS: i64 = 86_400_000;
const POLICY: (&str, &str) = ("sink.partition-commit.policy.kind", "success-file");

fn both(options: &[(&str, &str)]) -> [SinkHarness; 2] {
    [None, Some("memory://")].map(|path| SinkHarness::of(path, options, &COLUMNS, &[1]))
}

fn rows(first_id: i64, values: &[&str]) -> RecordBatch {
    let ids = Int64Array::from_iter_values(first_id..first_id + values.len() as i64);
    let schema = test_table("x", &[], &COLUMNS).schema;
    RecordBatch::try_new(
        schema,
        vec![Arc::new(ids), Arc::new(StringArray::from(values.to_vec()))],
    )
    .unwrap()
}

/// Files whose names begin so, each as its folder and its content.
fn files(fixture: &SinkHarness, beginning: &str) -> Vec<String> {
    let scheme = if fixture.path.starts_with('/') {
        "file://"
    } else {
        ""
    };
    let all = objects(&format!("{scheme}{}", fixture.path));
    let wanted = all
        .iter()
        .filter(|(path, _)| split_folder(path).1.starts_with(beginning));
    wanted
        .map(|(path, text)| format!("{}{}", split_folder(path).0, text.trim()))
        .collect()
}

/// Commits in slices of `slice` records, each twice.
fn checkpoint(fixture: &SinkHarness, writers: &mut [Box<dyn SinkWriter>], id: u64, slice: usize) {
    let all: Vec<_> = writers
        .iter_mut()
        .flat_map(|writer| prepare(&mut **writer, id))
        .collect();
    for slice in all.chunks(slice).flat_map(|slice| [slice, slice]) {
        fixture.sink.commit(CheckpointId(id), slice).unwrap();
    }
}

#[test]
fn values_name_folders_and_recovery_reaches_all_of_them() {
    for fixture in both(&[POLICY]) {
        let mut writers = [fixture.writer(1, 0), fixture.writer(1, 1)];
        writers[0].write(&rows(0, &["a", "../b:%", " ", "a"])).unwrap();
        checkpoint(&fixture, &mut writers, 1, 99);
        let first = ["s=..%2Fb%3A%25/1", "s=__DEFAULT_PARTITION__/2", "s=a/0\n3"];
        assert_eq!(files(&fixture, "part"), first);
        writers[1].write(&rows(4, &["a", "c"])).unwrap();
        checkpoint(&fixture, &mut writers, 2, 99);
        writers[0].write(&rows(6, &["d"])).unwrap();
        prepare(&mut *writers[0], 3);
        assert_eq!(
            (files(&fixture, "part").len(), files(&fixture, "_SUCCESS").len()),
            (5, 4)
        );
        fixture.recover(2, Some(1));
        assert_eq!(files(&fixture, "part"), first);
        assert_eq!(
            files(&fixture, "_SUCCESS"),
            ["s=..%2Fb%3A%25/", "s=__DEFAULT_PARTITION__/"]
        );
        fixture.recover(3, None);
        assert_eq!(files(&fixture, ""), [""; 0]);
    }
}

#[test]
fn a_partition_is_marked_when_all_subtasks_have_passed_it_even_after_a_restart() {
    let options = [
        POLICY,
        ("sink.partition-commit.trigger", "partition-time"),
        ("sink.partition-commit.delay", "1 d"),
    ];
    for slice in [1, 99] {
        for fixture in both(&options) {
            let mut writers = [fixture.writer(1, 0), fixture.writer(1, 1)];
            writers[0].write(&rows(0, &["1970-01-01", "1970-01-02"])).unwrap();
            writers[0].watermark(9 * DAY_MS);
            writers[1].watermark(DAY_MS);
            checkpoint(&fixture, &mut writers, 1, slice);
            assert_eq!(files(&fixture, "_SUCCESS").len(), 0);
            fixture.recover(2, Some(1));
            let mut writers = [fixture.writer(2, 0), fixture.writer(2, 1)];
            for (id, watermark_ms, marked) in [(2, DAY_MS + 1, 1), (3, i64::MAX, 2)] {
                writers
                    .iter_mut()
                    .for_each(|writer| writer.watermark(watermark_ms));
                checkpoint(&fixture, &mut writers, id, slice);
                assert_eq!(
                    files(&fixture, "_SUCCESS"),
                    ["s=1970-01-01/", "s=1970-01-02/"][..marked]
                );
            }
            assert_eq!(files(&fixture, "folder_").len(), 0);
        }
    }
}

#[test]
fn a_partition_with_a_lost_upload_is_marked_only_when_a_user_accepts_that() {
    let [_, fixture] = both(&[POLICY]);
    let mut writers = [fixture.writer(1, 0), fixture.writer(1, 1)];
    writers[0].write(&rows(0, &["a"])).unwrap();
    let committables = writers.map(|mut writer| prepare(&mut *writer, 1)).concat();
    let committables = crate::sink::tests::without_copies(committables);
    fixture.sink.commit(CheckpointId(1), &committables).unwrap();
    // Neither the upload nor its object is left.
    fixture.recover(2, None);
    for accepts_loss in [false, true] {
        let scope = CommitScope {
            checkpoint: Some(CheckpointId(1)),
            accepts_loss,
            ..CommitScope::default()
        };
        fixture.sink.commit_in(&scope, &committables).unwrap_err();
        assert_eq!(files(&fixture, "_SUCCESS").len(), usize::from(accepts_loss));
    }
}

#[test]
fn a_delay_by_the_clock_ends_with_the_input() {
    for fixture in both(&[POLICY, ("sink.partition-commit.delay", "1 d")]) {
        let mut writers = [fixture.writer(1, 0), fixture.writer(1, 1)];
        writers[0].write(&rows(0, &["a"])).unwrap();
        checkpoint(&fixture, &mut writers, 1, 99);
        assert_eq!(files(&fixture, "_SUCCESS").len(), 0);
        writers.iter_mut().for_each(|writer| writer.watermark(i64::MAX));
        checkpoint(&fixture, &mut writers, 2, 99);
        assert_eq!(files(&fixture, "_SUCCESS"), ["s=a/"]);
    }
}

#[test]
fn a_waiting_partition_is_marked_by_the_sink_of_another_script_and_job() {
    for fixture in both(&[POLICY, ("sink.partition-commit.delay", "1 d")]) {
        let mut writers = [fixture.writer(1, 0), fixture.writer(1, 1)];
        writers[0].write(&rows(0, &["a"])).unwrap();
        checkpoint(&fixture, &mut writers, 1, 99);
        let restored = RestoredSink {
            states: writers.iter().map(|writer| writer.state().unwrap()()).collect(),
            ..RestoredSink::default()
        };
        let context = SinkContext {
            job: JobId(u128::MAX),
            attempt: AttemptId(2),
            uid: "sink-updated".to_owned(),
            subtask: 0,
            parallelism: 1,
            restored: Some(restored),
            ..holdfast_base::testing::sink_context()
        };
        let mut writers = [fixture.sink.writer(context).unwrap()];
        writers[0].watermark(i64::MAX);
        checkpoint(&fixture, &mut writers, 2, 99);
        assert_eq!(files(&fixture, "_SUCCESS"), ["s=a/"]);
    }
}

#[test]
fn many_partitions_have_one_file_each_and_few_descriptors() {
    let [fixture, _] = both(&[]);
    let values: Vec<String> = (0..20_001).map(|n| n.to_string()).collect();
    let values: Vec<&str> = values.iter().map(String::as_str).collect();
    let mut writer = fixture.writer(1, 0);
    for round in 0..3 {
        writer.write(&rows(round * 200, &values[..200])).unwrap();
    }
    let job = writer.prepare(CheckpointId(1)).unwrap();
    let open = std::fs::read_dir("/proc/self/fd")
        .unwrap()
        .flatten()
        .flat_map(|fd| std::fs::read_link(fd.path()));
    assert_eq!(open.filter(|path| path.starts_with(&fixture.path)).count(), 64);
    fixture.sink.commit(CheckpointId(1), &job().unwrap()).unwrap();
    let files = files(&fixture, "part");
    assert_eq!((files.len(), files[199].as_str()), (200, "s=99/99\n299\n499"));
    for values in [&values[..], &[&"x".repeat(300)]] {
        let error = fixture
            .writer(2, 0)
            .write(&rows(0, values))
            .unwrap_err()
            .to_string();
        assert!(error.contains("partition by"), "{error}");
    }
}

#[test]
fn a_source_has_columns_from_folders_and_from_the_file_system() {
    let dir = tempfile::tempdir().unwrap();
    let columns = [
        ("_t", DataType::Timestamp(TimeUnit::Millisecond, None)),
        ("name", DataType::Utf8),
        ("id", DataType::Int64),
        ("size", DataType::Int32),
    ];
    let mut table = test_table(
        "filesystem",
        &[("path", dir.path().to_str().unwrap()), ("format", "csv")],
        &columns,
    );
    table.partitioned_by = vec![0];
    table.metadata = [(1, "file.name".into()), (3, "file.size".into())].into();
    let read_with = |folder: &str| {
        std::fs::create_dir_all(dir.path().join(folder)).unwrap();
        std::fs::write(dir.path().join(folder).join("a.csv"), "7\n").unwrap();
        read_all(&mut *SourceHarness::new().open(
            &FileSource::new(&table, &Default::default())?,
            (0, 1),
            &[],
        )?)
    };
    assert_eq!(
        read_with("_t=2024-02-03T04%3A05").unwrap(),
        ["2024-02-03T04:05:00|a.csv|7|2"]
    );
    assert_eq!(read_with("_t=__DEFAULT_PARTITION__").unwrap()[1], "|a.csv|7|2");
    for (folder, reason) in [
        ("other", "is not in a directory '_t=…'"),
        ("_t=soon", "value 'soon'"),
    ] {
        let error = read_with(folder).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
