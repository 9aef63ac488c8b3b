//! Monitored files that are removed or replaced while their rows matter.
#![allow(clippy::unwrap_used)]

use super::harness::{SourceHarness, append, drain, ids, source};
use holdfast_common::loss::LossId;
use holdfast_dataflow::connector::{ConnectorErrorKind, SourcePoll, SourceReader, SplitState};
use holdfast_dataflow::warnings::Warnings;
use std::collections::BTreeSet;
use std::fs::{remove_file, rename};
use std::sync::Arc;
use tempfile::TempDir;

const WATCHED: (&str, &str) = ("source.monitor-interval", "1 s");

/// Reads one row, and takes a checkpoint.
fn begin(reader: &mut dyn SourceReader) -> Vec<SplitState> {
    while !matches!(reader.poll(1).unwrap(), SourcePoll::Batch(_)) {}
    reader.snapshot().unwrap()
}

/// Nine files of two rows each, with the ids 0 to 17.
fn backlog() -> TempDir {
    let dir = TempDir::new().unwrap();
    for n in 0..9 {
        append(
            &dir.path().join(format!("{n}.csv")),
            &format!("{},x\n{},x\n", 2 * n, 2 * n + 1),
        );
    }
    dir
}

#[test]
fn one_acceptance_covers_the_files_of_one_removal_and_no_later_one() {
    let (dir, mut harness) = (backlog(), SourceHarness::new());
    let source = source(dir.path(), &[WATCHED]);
    let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
    let states = begin(&mut *reader);
    (0..8).for_each(|n| remove_file(dir.path().join(format!("{n}.csv"))).unwrap());
    let error = harness.next_error(&mut *reader);
    assert!(
        error.message.contains("1.csv' was removed before it was read"),
        "{error}"
    );
    harness.accept(&error);
    let (mut read, mut after) = (Vec::new(), Vec::new());
    for subtask in 0..3 {
        let mut reader = harness.open(&source, (subtask, 3), &states).unwrap();
        after.extend(reader.snapshot().unwrap());
        read.extend(ids(&mut *reader));
    }
    assert_eq!(read, [16, 17]);
    assert_eq!(harness.warnings.list()[0].count, 8);
    remove_file(dir.path().join("8.csv")).unwrap();
    assert_eq!(harness.error_of(&source, &after).kind, ConnectorErrorKind::Loss);
}

#[test]
fn a_file_that_was_put_back_blocks_at_its_second_removal() {
    let (dir, mut harness) = (backlog(), SourceHarness::new());
    let source = source(dir.path(), &[WATCHED]);
    let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
    let states = begin(&mut *reader);
    let (path, hidden) = (dir.path().join("5.csv"), dir.path().join(".away"));
    rename(&path, &hidden).unwrap();
    let error = harness.next_error(&mut *reader);
    assert!(LossId::named_in(&error.message).is_some_and(LossId::may_recur));
    rename(&hidden, &path).unwrap();
    harness.accept(&error);
    let mut reader = harness.open(&source, (0, 1), &states).unwrap();
    rename(&path, &hidden).unwrap();
    assert_eq!(harness.next_error(&mut *reader).message, error.message);
}

#[test]
fn an_acceptance_covers_other_replaced_files_only_if_its_message_says_so() {
    let (dir, mut harness) = (backlog(), SourceHarness::new());
    let source = source(dir.path(), &[WATCHED]);
    let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
    assert_eq!(ids(&mut *reader).len(), 18);
    let states = reader.snapshot().unwrap();
    // All are written first, so that none gets the inode of a replaced file.
    for n in 0..3 {
        append(
            &dir.path().join(format!(".{n}")),
            &format!("{},x\n{},x\n", 2 * n, 100 + n),
        );
    }
    for n in 0..3 {
        rename(
            dir.path().join(format!(".{n}")),
            dir.path().join(format!("{n}.csv")),
        )
        .unwrap();
    }
    let mut accepted = BTreeSet::new();
    for covered in ["are gone by then", "are replaced or gone by then"] {
        let message = harness.error_of(&source, &states).to_string();
        assert!(message.contains(covered), "{message}");
        accepted.insert(LossId::named_in(&message).unwrap());
        harness.warnings = Arc::new(Warnings::accepting(accepted.clone()));
    }
    let mut read = ids(&mut *harness.open(&source, (0, 1), &states).unwrap());
    read.sort_unstable();
    assert_eq!(read, [0, 2, 4, 100, 101, 102]);
}

#[test]
fn a_file_that_is_renamed_before_its_first_read_is_no_loss() {
    let (dir, harness) = (backlog(), SourceHarness::new());
    let source = source(dir.path(), &[WATCHED]);
    let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
    let states = begin(&mut *reader);
    for n in 0..9 {
        rename(
            dir.path().join(format!("{n}.csv")),
            dir.path().join(format!("new-{n}")),
        )
        .unwrap();
    }
    for mut reader in [reader, harness.open(&source, (0, 1), &states).unwrap()] {
        harness.pass_ms(1_000);
        let mut read = ids(&mut *reader);
        read.sort_unstable();
        assert_eq!(read, Vec::from_iter(1..18));
    }
}

#[test]
fn a_file_that_is_emptied_while_it_is_open_blocks() {
    let (dir, harness) = (TempDir::new().unwrap(), SourceHarness::new());
    let path = dir.path().join("a.csv");
    // The reader's buffer ends with a line.
    append(&path, &"1,x\n".repeat(1 << 20));
    let mut reader = harness
        .open(&source(dir.path(), &[WATCHED]), (0, 1), &[])
        .unwrap();
    begin(&mut *reader);
    std::fs::write(&path, "").unwrap();
    assert!(drain(&mut *reader, 1 << 16).unwrap().0.len() < 1 << 19);
    let error = harness.next_error(&mut *reader);
    assert!(error.message.contains("was removed or emptied"), "{error}");
}

#[test]
fn a_file_that_is_removed_while_its_last_line_waits_blocks() {
    for text in ["1,x\n2,x", "2,x"] {
        let (dir, harness) = (TempDir::new().unwrap(), SourceHarness::new());
        let path = dir.path().join("a.csv");
        append(&path, text);
        let _writer = std::fs::File::options().append(true).open(&path).unwrap();
        let mut reader = harness
            .open(&source(dir.path(), &[WATCHED]), (0, 1), &[])
            .unwrap();
        for _ in 0..70 {
            harness.pass_ms(1_000);
            assert!(!ids(&mut *reader).contains(&2));
        }
        remove_file(&path).unwrap();
        assert_eq!(harness.next_error(&mut *reader).kind, ConnectorErrorKind::Loss);
    }
}
