//! More files than a reader can open, under watermark alignment. The column `id` is the event time.
#![allow(clippy::unwrap_used)]

use super::harness::{SourceHarness, source, write_gz};
use crate::sink::tests::{COLUMNS, prepare, rows};
use crate::source::FileSource;
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use holdfast_base::testing::{sink_context, test_table};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{SourcePoll, SplitDemand};
use std::collections::BTreeMap;
use tempfile::TempDir;

const DRIFT: i64 = 200;

/// Reads as the only subtask of an alignment group, with one restore. Returns the ids, and the most rows that were ever ahead of
/// the watermark.
fn read_aligned(source: &FileSource, rows: usize) -> (Vec<i64>, usize) {
    let harness = SourceHarness::new();
    let mut reader = harness.open(source, (0, 1), &[]).unwrap();
    let mut names = reader.splits();
    let mut marks: BTreeMap<String, i64> = names.iter().map(|name| (name.clone(), i64::MIN)).collect();
    let (mut ids, mut ahead_max, mut is_restored) = (Vec::new(), 0, false);
    let mut waits = 0;
    while ids.len() < rows {
        if ids.len() > rows / 2 && !std::mem::replace(&mut is_restored, true) {
            reader = harness.open(source, (0, 1), &reader.snapshot().unwrap()).unwrap();
            names = reader.splits();
        }
        let least = marks.values().copied().min().unwrap();
        ahead_max = ahead_max.max(ids.iter().filter(|id| **id > least).count());
        let demand = |split: usize| {
            let mark = marks.get(&names[split]).copied().unwrap_or(i64::MAX);
            SplitDemand {
                is_paused: mark > least.saturating_add(DRIFT),
                is_aligned: true,
                ..SplitDemand::new(if mark == i64::MIN { 1 } else { 5 }, mark)
            }
        };
        match reader.poll_by_event_time(&demand).unwrap() {
            SourcePoll::Batch(batch) => {
                ids.extend_from_slice(batch.rows.column(0).as_primitive::<Int64Type>().values());
                marks.insert(names[batch.split].clone(), ids[ids.len() - 1]);
            }
            SourcePoll::SplitFinished(split) => _ = marks.remove(&names[split]),
            SourcePoll::Pending(wait) => {
                waits += usize::from(!wait.is_zero());
                assert!(waits <= 6, "it waits for a scan after {} rows", ids.len());
                harness.pass_ms(wait.as_millis() as u64);
            }
            other => panic!("{other:?} after {} rows", ids.len()),
        }
    }
    ids.sort_unstable();
    (ids, ahead_max)
}

fn lines(ids: impl Iterator<Item = i64>) -> String {
    ids.map(|id| format!("{id},x\n")).collect()
}

#[test]
fn the_watermark_advances_through_consecutive_files_in_any_order_of_their_names() {
    let dir = TempDir::new().unwrap();
    for file in 0..150 {
        let first = file * 37 % 150 * 20;
        write_gz(&dir.path().join(format!("{file}.gz")), &lines(first..first + 20));
    }
    let (ids, ahead_max) = read_aligned(&source(dir.path(), &[]), 3000);
    assert_eq!(ids, Vec::from_iter(0..3000));
    assert!(ahead_max <= 200, "{ahead_max} rows");
}

#[test]
fn a_monitored_backlog_does_not_wait_for_a_scan_at_each_file() {
    let dir = TempDir::new().unwrap();
    for file in 0..100 {
        std::fs::write(
            dir.path().join(file.to_string()),
            lines(file * 20..file * 20 + 20),
        )
        .unwrap();
    }
    let (ids, ahead_max) = read_aligned(&source(dir.path(), &[("source.monitor-interval", "1 s")]), 2000);
    assert_eq!(ids, Vec::from_iter(0..2000));
    assert!(ahead_max <= 500, "{ahead_max} rows");
}

#[test]
fn plain_files_that_overlap_in_time_take_turns() {
    let dir = TempDir::new().unwrap();
    for file in 0..100 {
        let text = lines((0..40).map(|row| row * 100 + file));
        std::fs::write(dir.path().join(file.to_string()), text).unwrap();
    }
    let (ids, ahead_max) = read_aligned(&source(dir.path(), &[]), 4000);
    assert_eq!(ids, Vec::from_iter(0..4000));
    assert!(ahead_max <= 1000, "{ahead_max} rows");
}

#[test]
fn the_watermark_advances_through_binary_files() {
    let dir = TempDir::new().unwrap();
    let options = [("path", dir.path().to_str().unwrap()), ("format", "avro")];
    let table = test_table("filesystem", &options, &COLUMNS);
    let sink = crate::sink::create(&table, &Default::default()).unwrap();
    let mut writer = sink.writer(sink_context()).unwrap();
    for file in 0..40 {
        let first = (39 - file) * 50;
        writer.write(&rows(first..first + 50)).unwrap();
        let checkpoint = file as u64 + 1;
        sink.commit(CheckpointId(checkpoint), &prepare(&mut *writer, checkpoint))
            .unwrap();
    }
    let (ids, ahead_max) = read_aligned(&FileSource::new(&table, &Default::default()).unwrap(), 2000);
    assert_eq!(ids, Vec::from_iter(0..2000));
    assert!(ahead_max <= 100, "{ahead_max} rows");
}
