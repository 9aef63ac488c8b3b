//! Files as some programs leave them: with a byte order mark, with a quote that nothing closes.
#![allow(clippy::unwrap_used)]

use super::harness::{SourceHarness, append, drain, ids, source, write_gz};
use holdfast_common::limits::RECORD_BYTES_MAX;
use holdfast_dataflow::connector::SourcePoll;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::atomic::Ordering;
use tempfile::TempDir;

#[test]
fn a_byte_order_mark_is_no_data() {
    for (option, text) in [
        (("format", "csv"), "\u{feff}\"1\",x\n2,y\n"),
        (("csv.skip-header", "true"), "\u{feff}\"i\nd\",s\n1,x\n2,y\n"),
        (("format", "json"), "\u{feff}{\"id\":1}\n{\"id\":2}\n"),
    ] {
        let dir = TempDir::new().unwrap();
        append(&dir.path().join("a"), text);
        write_gz(&dir.path().join("b.gz"), text);
        let (harness, source) = (SourceHarness::new(), source(dir.path(), &[option]));
        let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
        assert!(matches!(reader.poll(1).unwrap(), SourcePoll::Batch(_)));
        let states = reader.snapshot().unwrap();
        assert_eq!(ids(&mut *reader), [2, 1, 2], "{text}");
        let mut reader = harness.open(&source, (0, 1), &states).unwrap();
        assert_eq!(ids(&mut *reader), [2, 1, 2], "{text}");
    }
}

#[test]
fn a_watched_file_may_begin_with_nothing_but_a_byte_order_mark() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("a.csv");
    append(&path, "\u{feff}");
    let options = [("source.monitor-interval", "1 s"), ("csv.skip-header", "true")];
    let (harness, source) = (SourceHarness::new(), source(dir.path(), &options));
    let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
    let mut read = || {
        harness.pass_ms(1_000);
        drain(&mut *reader, 10).unwrap()
    };
    let ended: Vec<String> = (0..5).flat_map(|_| read().1).collect();
    assert_eq!(ended, ["a.csv"]);
    append(&path, "id,s\n1,x\n");
    assert_eq!(read().0, [1]);
}

#[test]
fn a_quote_that_nothing_closes_costs_one_line_if_errors_are_ignored() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("x.csv");
    let line = format!("3,{}\n", "x".repeat(1 << 10));
    let lines = RECORD_BYTES_MAX / line.len() + 1_000;
    append(&path, &format!("1,a\n2,\"b\n{}", line.repeat(lines)));
    let harness = SourceHarness::new();
    let lenient = source(&path, &[("csv.ignore-parse-errors", "true")]);
    let read = ids(&mut *harness.open(&lenient, (0, 1), &[]).unwrap());
    assert_eq!((read.len(), read[0], read[1]), (lines + 1, 1, 3));
    assert_eq!(harness.bad.load(Ordering::SeqCst), 1);
}

#[test]
fn names_that_are_not_utf8_stay_distinct() {
    let dir = TempDir::new().unwrap();
    for (name, text) in [(&b"M\xfcller.csv"[..], "1,x\n"), (&b"M\xf6ller.csv"[..], "2,x\n")] {
        append(&dir.path().join(OsStr::from_bytes(name)), text);
    }
    let (harness, source) = (SourceHarness::new(), source(dir.path(), &[]));
    let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
    let mut read = ids(&mut *reader);
    read.sort_unstable();
    assert_eq!(read, [1, 2]);
}
