//! What releases have stored of files, in `released/COMMIT`: written by the binary of that commit.
#![allow(clippy::unwrap_used)]

use crate::sink::tests::SinkHarness;
use crate::source::tests::harness::{SourceHarness, append, ids, source};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{Committable, SplitState};
use holdfast_storage::object_store::ObjectStoreExt as _;
use holdfast_storage::{ObjectLocation, StoreSettings};
use std::fmt::Write as _;

const ROWS: &str = include_str!("../../../released/01c8cf5/rows.csv");

/// The file that the position is of was read to its end, and has grown since.
#[test]
fn a_file_is_read_on() {
    let dir = tempfile::tempdir().unwrap();
    let mut text = String::new();
    for row in 0..1000u64 {
        let _ = writeln!(text, "{row},{},k{}", 1_700_000_000_000 + row * 10, row % 50);
    }
    append(&dir.path().join("b.csv"), &(text + "7,x\n"));
    let state = SplitState {
        split_id: "b.csv".into(),
        position: include_bytes!("../../../released/01c8cf5/b.csv.position").to_vec(),
        finished: false,
    };
    let source = source(dir.path(), &[("source.monitor-interval", "1 s")]);
    let mut reader = SourceHarness::new().open(&source, (0, 1), &[state]).unwrap();
    assert_eq!(ids(&mut *reader), [7]);
}

/// The first release assigned whole files by a hash of their names, and stored no identity.
#[test]
fn files_that_the_first_release_has_begun_are_read_on_once_by_any_number_of_subtasks() {
    let dir = tempfile::tempdir().unwrap();
    let begin = |id: i64| {
        let (name, read) = (format!("{id}.csv"), format!("{},x\n", id + 10));
        append(&dir.path().join(&name), &format!("{read}{id},y\n"));
        // Version 1: the offset, the line, the size, the time, the flag of a tail, and the tail's length and checksum.
        let mut position = vec![1];
        position.extend([5_u64, 2, 5, 0].into_iter().flat_map(u64::to_le_bytes));
        position.extend([2, 5, 0]);
        position.extend(crc32c::crc32c(read.as_bytes()).to_le_bytes());
        SplitState {
            split_id: name,
            position,
            finished: false,
        }
    };
    let states: Vec<SplitState> = (0..9).map(begin).collect();
    for options in [&[][..], &[("source.monitor-interval", "1 s")]] {
        let (harness, source) = (SourceHarness::new(), source(dir.path(), options).cut_at(4));
        for parallelism in 1..=4 {
            let share = |subtask| ids(&mut *harness.open(&source, (subtask, parallelism), &states).unwrap());
            let mut read: Vec<i64> = (0..parallelism).flat_map(share).collect();
            read.sort_unstable();
            assert_eq!(read, Vec::from_iter(0..9), "{options:?} {parallelism}");
        }
    }
}

/// The positions are of monitored files that were read to their end. A file with another fingerprint would be read again.
#[test]
fn parquet_and_avro_files_keep_their_fingerprints() {
    let cases = [
        ("avro", "fastavro.avro", "b13e7ebf1c23cef5"),
        #[cfg(feature = "parquet")]
        ("parquet", "duckdb.parquet", "4535d843897ecab1"),
    ];
    for (format, name, fingerprint) in cases {
        let (dir, root) = (tempfile::tempdir().unwrap(), env!("CARGO_MANIFEST_DIR"));
        std::fs::copy(format!("{root}/foreign/{name}"), dir.path().join(name)).unwrap();
        let state = SplitState {
            split_id: format!("{name}//~{fingerprint}"),
            position: std::fs::read(format!("{root}/../released/c9aec77/{name}.position")).unwrap(),
            finished: true,
        };
        let source = source(
            dir.path(),
            &[("format", format), ("source.monitor-interval", "1 s")],
        );
        let read =
            |states: &[SplitState]| ids(&mut *SourceHarness::new().open(&source, (0, 1), states).unwrap());
        assert_eq!(read(&[]), [1, 2]);
        assert_eq!(read(&[state]), [0; 0]);
    }
}

fn committable(data: &str) -> Committable {
    Committable {
        checkpoint: CheckpointId(54),
        subtask: 0,
        deadline: None,
        data: data.into(),
    }
}

#[test]
fn a_prepared_file_becomes_visible() {
    let fixture = SinkHarness::new(None, &[]);
    std::fs::create_dir(&fixture.path).unwrap();
    let record =
        include_str!("../../../released/01c8cf5/file.json").replace("/tmp/idfix.ieCu/out", &fixture.path);
    let hidden = ".part-f36662168baf4a12-75b88589-7-0-53-c54.pending";
    std::fs::write(format!("{}/{hidden}", fixture.path), ROWS).unwrap();
    for _ in 0..2 {
        fixture
            .sink
            .commit(CheckpointId(54), &[committable(&record)])
            .unwrap();
    }
    let visible = fixture.visible();
    assert_eq!(visible.len(), 1);
    assert_eq!(visible["part-f36662168baf4a12-75b88589-00000054-7-0-0.csv"], ROWS);
}

/// The upload was completed before the coordinator could note it.
#[test]
fn a_prepared_upload_is_known_again() {
    let fixture = SinkHarness::new(Some("memory://"), &[]);
    let location = ObjectLocation::open(&fixture.path, &StoreSettings::default()).unwrap();
    let path = location
        .join("part-f36662168baf4a12-b4438f11-00000054-7-0-0.csv")
        .unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(location.store.put(&path, ROWS.into())).unwrap();
    let record = include_str!("../../../released/01c8cf5/upload.json");
    fixture
        .sink
        .commit(CheckpointId(54), &[committable(record)])
        .unwrap();
}
