//! Uploads between barriers.

use super::{SinkHarness, early_writes, prepare, rows};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{EarlyWrites, Readiness, SinkWriter};
use std::ops::Range;

/// Writes as a task does, a thousand rows at a time.
fn write(writer: &mut dyn SinkWriter, ids: Range<i64>) {
    for first in ids.step_by(1000) {
        writer.write(&rows(first..first + 1000)).unwrap();
        while !matches!(writer.poll(0).unwrap(), Readiness::Ready(_)) {
            std::thread::yield_now();
        }
    }
}

fn ids(harness: &SinkHarness) -> Vec<i64> {
    let id = |line: &str| line.split(',').next().unwrap().parse().unwrap();
    let mut ids: Vec<i64> = harness.content().lines().map(id).collect();
    ids.sort_unstable();
    ids
}

#[test]
fn early_files_belong_to_the_next_barrier_whatever_its_number() {
    let harness = SinkHarness::new(Some("memory://"), &[]);
    let mut writer = harness.writer(2, 0);
    writer.write_early(early_writes(4));
    write(&mut *writer, 0..30_000);
    let job = writer.prepare(CheckpointId(9)).unwrap();
    write(&mut *writer, 30_000..400_000);
    let first = job().unwrap();
    assert!(first.len() > 1 && first.iter().all(|file| file.checkpoint == CheckpointId(9)));
    assert_eq!(harness.content(), "");
    harness.sink.commit(CheckpointId(9), &first).unwrap();
    assert_eq!(ids(&harness), Vec::from_iter(0..30_000));

    let second = prepare(&mut *writer, 12);
    harness.sink.commit(CheckpointId(12), &second).unwrap();
    for (restored, rows) in [(12, 400_000), (9, 30_000), (3, 0)] {
        harness.recover(3, Some(restored));
        assert_eq!(ids(&harness), Vec::from_iter(0..rows), "checkpoint {restored}");
    }
}

#[test]
fn a_dry_run_keeps_few_temporary_files_and_uploads_none() {
    let harness = SinkHarness::new(
        Some("memory://"),
        &[("sink.rolling-policy.rollover-interval", "1 h")],
    );
    let mut writer = harness.writer(1, 0);
    writer.write_early(EarlyWrites {
        next_checkpoint: None,
        ..early_writes(1)
    });
    write(&mut *writer, 0..100_000);
    let files = std::fs::read_dir(harness.dir.path().join("tmp")).unwrap();
    let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!(bytes < 300_000, "{bytes} bytes");
    assert!(harness.visible().is_empty());
}
