//! What `stop --drain` reads of a monitored directory.
#![allow(clippy::unwrap_used)]

use super::harness::{SourceHarness, append, drain, ids, source};
use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind, SourceReader};
use std::fs::File;
use tempfile::TempDir;

const WATCHED: [(&str, &str); 1] = [("source.monitor-interval", "1 s")];

fn read_for(seconds: u32, harness: &SourceHarness, reader: &mut dyn SourceReader) -> Vec<i64> {
    let mut read = Vec::new();
    for _ in 0..seconds {
        harness.pass_ms(1_000);
        read.extend(ids(reader));
    }
    read
}

/// The rows of a drain, which ends without any time passing.
fn drained(reader: &mut dyn SourceReader) -> Result<Vec<i64>, ConnectorError> {
    assert!(reader.end_input());
    let (read, events) = drain(reader, 100)?;
    assert_eq!(events.last().unwrap(), "end");
    reader.snapshot()?;
    Ok(read)
}

#[test]
fn a_drain_reads_the_last_line_of_a_closed_file_also_after_a_restart() {
    for (text, rows) in [("1,x\n2,x", vec![1]), ("2,x", vec![]), ("id,s\n2,x", vec![])] {
        let (dir, harness) = (TempDir::new().unwrap(), SourceHarness::new());
        append(&dir.path().join("a.csv"), text);
        let source = source(dir.path(), &WATCHED);
        let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
        assert_eq!(read_for(5, &harness, &mut *reader), rows);
        let states = reader.snapshot().unwrap();
        for mut reader in [reader, harness.open(&source, (0, 1), &states).unwrap()] {
            assert_eq!(drained(&mut *reader).unwrap(), [2], "{text}");
        }
    }
}

#[test]
fn a_drain_reads_the_last_line_of_a_writer_that_has_paused() {
    let (dir, harness) = (TempDir::new().unwrap(), SourceHarness::new());
    let path = dir.path().join("a.csv");
    append(&path, "1,x\n");
    let mut reader = harness.open(&source(dir.path(), &WATCHED), (0, 1), &[]).unwrap();
    assert_eq!(read_for(3, &harness, &mut *reader), [1]);
    append(&path, "2,x");
    assert_eq!(read_for(70, &harness, &mut *reader), [0; 0]);
    assert_eq!(drained(&mut *reader).unwrap(), [2]);
}

#[test]
fn a_drain_fails_at_a_last_line_that_is_no_record() {
    let (dir, harness) = (TempDir::new().unwrap(), SourceHarness::new());
    append(&dir.path().join("a.csv"), "1,x\n2,\"half");
    let mut reader = harness.open(&source(dir.path(), &WATCHED), (0, 1), &[]).unwrap();
    assert_eq!(read_for(70, &harness, &mut *reader), [1]);
    let error = drained(&mut *reader).unwrap_err();
    assert!(error.to_string().contains("line 2"), "{error}");
}

#[cfg(target_os = "linux")]
#[test]
fn a_drain_blocks_at_a_last_line_until_its_file_is_closed_or_the_loss_is_accepted() {
    for seconds in [3, 70] {
        let (dir, mut harness) = (TempDir::new().unwrap(), SourceHarness::new());
        let path = dir.path().join("a.csv");
        append(&path, "1,x\n2,x");
        let writer = File::options().append(true).open(&path).unwrap();
        let source = source(dir.path(), &WATCHED);
        let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
        assert_eq!(read_for(seconds, &harness, &mut *reader), [1]);
        let states = reader.snapshot().unwrap();
        let error = drained(&mut *reader).unwrap_err();
        assert_eq!(error.kind, ConnectorErrorKind::Loss);
        let remedy = "close the file, run `holdfast accept`, and repeat the stop";
        assert!(error.message.contains(remedy), "{error}");
        harness.accept(&error);
        let again = || drained(&mut *harness.open(&source, (0, 1), &states).unwrap()).unwrap();
        assert_eq!(again(), [0; 0]);
        drop(writer);
        assert_eq!(again(), [2]);
    }
}

#[test]
fn a_drain_reads_a_small_backlog_and_reports_a_large_one() {
    for (backlog_rows, wanted, warnings) in [(1, vec![2, 3], 0), (5 << 20, vec![2], 1)] {
        let (dir, harness) = (TempDir::new().unwrap(), SourceHarness::new());
        append(&dir.path().join("a.csv"), "1,x\n2,x");
        let mut reader = harness.open(&source(dir.path(), &WATCHED), (0, 1), &[]).unwrap();
        assert_eq!(ids(&mut *reader), [1]);
        let path = dir.path().join("b.csv");
        append(&path, &"3,x\n".repeat(backlog_rows));
        // An open file that ends with a line break is no loss.
        let _writer = File::options().append(true).open(&path).unwrap();
        assert_eq!(drained(&mut *reader).unwrap(), wanted);
        assert_eq!(harness.warnings.list().len(), warnings);
    }
}
