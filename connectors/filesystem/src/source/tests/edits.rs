//! A monitored file that was read, and another version or another file under its name.
#![allow(clippy::unwrap_used)]

use super::harness::{SourceHarness, append, drain, source};
use crate::source::FileSource;
use arrow::datatypes::DataType;
use holdfast_base::testing::test_table;
use holdfast_dataflow::connector::{
    ConnectorError, ConnectorErrorKind, SourcePoll, SourceReader, SplitState,
};
use std::fs::{File, copy, rename, write};
use std::ops::Range;
use std::path::Path;
use std::time::UNIX_EPOCH;
use tempfile::TempDir;

const WATCHED: (&str, &str) = ("source.monitor-interval", "1 s");

/// How a file gets other content.
#[derive(Debug, Clone, Copy)]
enum Save {
    InPlace,
    RenamedOver,
    /// The old file is renamed to its name with this suffix.
    AfterRename(&'static str),
    AfterCopy(&'static str),
}

const EDITORS: [Save; 5] = [
    Save::InPlace,
    Save::RenamedOver,
    Save::AfterRename("~"),
    Save::AfterRename(".bak"),
    Save::AfterCopy("~"),
];
const ROTATIONS: [Save; 4] = [
    Save::InPlace,
    Save::RenamedOver,
    Save::AfterRename(".1"),
    Save::AfterCopy(".1"),
];

impl Save {
    fn apply(self, path: &Path, text: &str) {
        let beside = |suffix: &str| format!("{}{suffix}", path.display());
        match self {
            Self::InPlace => {}
            Self::RenamedOver => {
                write(beside(".new"), text).unwrap();
                rename(beside(".new"), path).unwrap();
                return;
            }
            Self::AfterRename(suffix) => rename(path, beside(suffix)).unwrap(),
            Self::AfterCopy(suffix) => assert!(copy(path, beside(suffix)).unwrap() > 0),
        }
        write(path, text).unwrap();
    }
}

fn rows(ids: Range<i64>) -> String {
    ids.map(|id| format!("{id},x\n")).collect()
}

fn read(harness: &SourceHarness, reader: &mut dyn SourceReader) -> Result<Vec<i64>, ConnectorError> {
    let mut ids = Vec::new();
    for _ in 0..4 {
        harness.pass_ms(1_000);
        ids.extend(drain(reader, 3)?.0);
    }
    Ok(ids)
}

/// The rows that follow the change, or `None` if it blocks. A restart has the same outcome.
fn outcome(format: &str, old: &str, save: Save, new: &str) -> Option<Vec<i64>> {
    let (dir, harness) = (TempDir::new().unwrap(), SourceHarness::new());
    let path = dir.path().join("a");
    append(&path, old);
    // The change gets another time, however coarse the clock is.
    File::open(&path).unwrap().set_modified(UNIX_EPOCH).unwrap();
    let options = [
        ("path", dir.path().to_str().unwrap()),
        ("format", format),
        WATCHED,
    ];
    let columns = [("id", DataType::Int64), ("s", DataType::Utf8)];
    let source = FileSource::new(&test_table("filesystem", &options, &columns), &Default::default()).unwrap();
    let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
    assert!(!read(&harness, &mut *reader).unwrap().is_empty());
    let states = reader.snapshot().unwrap();
    save.apply(&path, new);
    let [running, restarted] = [Ok(reader), harness.open(&source, (0, 1), &states)].map(|reader| {
        let result = reader.and_then(|mut reader| read(&harness, &mut *reader));
        result
            .inspect_err(|error| assert_eq!(error.kind, ConnectorErrorKind::Loss, "{error}"))
            .ok()
    });
    assert_eq!(running, restarted, "{save:?}: {new}");
    running
}

#[test]
fn a_corrected_row_blocks() {
    for (save, header) in EDITORS
        .into_iter()
        .flat_map(|save| [(save, ""), (save, "id,s\n")])
    {
        for (count, first) in [(2, "0,y"), (3, "0,longer"), (500, "0,y"), (500, "0,longer")] {
            let old = format!("{header}{}", rows(0..count));
            let new = format!("{header}{first}\n{}", rows(1..count));
            assert_eq!(outcome("csv", &old, save, &new), None, "{save:?}: {new}");
        }
    }
}

#[test]
fn other_edits_block() {
    for (old, new) in [
        ("1,x\n2,x\n".to_owned(), "1,x\n3,x\n".to_owned()),
        ("1,x\n".to_owned(), "0,x\n1,x\n".to_owned()),
        ("1,x\r\n2,x\r\n".to_owned(), "3,x\n1,x\n2,x\n".to_owned()),
        (
            "id,s\n1,x\n".to_owned(),
            "\u{feff}id,s\r\n1,x\r\n3,x\r\n".to_owned(),
        ),
        (rows(0..20), rows(100..2_000) + &rows(0..20)),
        (rows(0..20), rows(0..3)),
    ] {
        for save in EDITORS {
            assert_eq!(outcome("csv", &old, save, &new), None, "{save:?}: {new}");
        }
    }
}

#[test]
fn an_added_row_is_read_alone_or_blocks() {
    for save in EDITORS {
        for count in [1, 3, 500] {
            let read = outcome("csv", &rows(0..count), save, &rows(0..count + 1));
            let is_ambiguous = count < 500 && matches!(save, Save::AfterRename(_));
            assert_eq!(read, (!is_ambiguous).then(|| vec![count]), "{save:?}: {count}");
        }
    }
}

#[test]
fn a_json_array_with_more_elements_blocks_and_one_with_others_does_not() {
    let array = |ids: Range<i64>, gap: &str| {
        let objects = ids.map(|id| format!("{{{gap}\"id\": {id},{gap}\"s\": \"}}\\\"\"{gap}}}"));
        format!(
            "[{gap}{}{gap}]\n",
            Vec::from_iter(objects).join(&format!(",{gap}"))
        )
    };
    for (old_gap, new_gap) in [("", ""), ("\n  ", "\n  "), ("", "\n  ")] {
        for (save, count) in EDITORS.into_iter().flat_map(|save| [(save, 1), (save, 20)]) {
            let old = array(0..count, old_gap);
            assert_eq!(outcome("json", &old, save, &array(0..count + 2, new_gap)), None);
            assert_eq!(
                outcome("json", &old, save, &array(50..52, new_gap)),
                Some(vec![50, 51])
            );
        }
    }
}

#[test]
fn the_next_file_of_a_name_is_read_even_with_one_equal_row() {
    for (save, header) in ROTATIONS
        .into_iter()
        .flat_map(|save| [(save, ""), (save, "id,s\n")])
    {
        for (count, ids) in [
            (1, vec![50]),
            (2, vec![50, 51]),
            (3, vec![0, 50]),
            (20, vec![0]),
            (20, vec![0, 1]),
            (20, vec![50, 0]),
        ] {
            let old = format!("{header}{}", rows(0..count));
            let new: String = ids.iter().map(|id| format!("{id},x\n")).collect();
            assert_eq!(
                outcome("csv", &old, save, &format!("{header}{new}")),
                Some(ids),
                "{save:?}"
            );
        }
    }
}

#[test]
fn a_backup_is_not_read_unless_it_has_other_rows() {
    let (dir, harness) = (TempDir::new().unwrap(), SourceHarness::new());
    let path = dir.path().join("a.csv");
    append(&path, &rows(0..3));
    let source = source(dir.path(), &[WATCHED]);
    let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
    assert_eq!(read(&harness, &mut *reader).unwrap(), [0, 1, 2]);
    for id in 3..5 {
        copy(&path, dir.path().join("a.csv~")).unwrap();
        assert_eq!(read(&harness, &mut *reader).unwrap(), [0; 0]);
        append(&path, &rows(id..id + 1));
        assert_eq!(read(&harness, &mut *reader).unwrap(), [id]);
    }
    std::fs::remove_file(&path).unwrap();
    append(&dir.path().join("a.csv.old"), "7,x\n");
    let mut reader = harness
        .open(&source, (0, 1), &reader.snapshot().unwrap())
        .unwrap();
    assert_eq!(read(&harness, &mut *reader).unwrap(), [7]);
}

#[test]
fn a_backup_beside_its_unread_original_is_not_read() {
    for name in ["a.csv~", "a.csv.bak", "#a.csv#"] {
        for (subtasks, first) in
            (1..4).flat_map(|subtasks| [(subtasks, "0,x"), (subtasks, "0,y"), (subtasks, "0,z")])
        {
            let (dir, harness) = (TempDir::new().unwrap(), SourceHarness::new());
            let below = dir.path().join("day");
            std::fs::create_dir(&below).unwrap();
            append(&below.join("a.csv"), &rows(0..4));
            append(&below.join(name), &format!("{first}\n{}", rows(1..4)));
            let read_all = |source: &FileSource, restored: &[SplitState]| {
                let mut ids = Vec::new();
                let mut states = Vec::new();
                for subtask in 0..subtasks {
                    let mut reader = harness.open(source, (subtask, subtasks), restored).unwrap();
                    ids.extend(read(&harness, &mut *reader).unwrap());
                    states.extend(reader.snapshot().unwrap());
                }
                (ids, states)
            };
            let source = source(dir.path(), &[WATCHED]);
            let (ids, states) = read_all(&source, &[]);
            assert_eq!(ids, [0, 1, 2, 3], "{name}, {subtasks}");
            assert_eq!(read_all(&source, &states).0, [0; 0]);
            std::fs::remove_file(below.join("a.csv")).unwrap();
            assert_eq!(read_all(&source, &states).0, [0; 0]);
        }
    }
}

#[test]
fn a_rewrite_that_spans_scans_blocks_until_it_is_accepted() {
    // What the name holds meanwhile, and the rows of that.
    for (between, early) in [(None, vec![]), (Some(""), vec![]), (Some("0,y\n"), vec![0])] {
        let (dir, mut harness) = (TempDir::new().unwrap(), SourceHarness::new());
        let path = dir.path().join("a.csv");
        append(&path, &rows(0..6));
        let source = source(dir.path(), &[WATCHED]);
        let mut reader = harness.open(&source, (0, 1), &[]).unwrap();
        assert_eq!(read(&harness, &mut *reader).unwrap().len(), 6);
        match between {
            Some(text) => write(&path, text).unwrap(),
            None => std::fs::remove_file(&path).unwrap(),
        }
        assert_eq!(read(&harness, &mut *reader).unwrap(), early);
        let states = reader.snapshot().unwrap();
        if early.is_empty() {
            append(&path, "0,y\n");
        }
        append(&path, &rows(1..6));
        let error = harness.next_error(&mut *reader);
        assert_eq!(harness.error_of(&source, &states).message, error.message);
        harness.accept(&error);
        let mut reader = harness.open(&source, (0, 1), &states).unwrap();
        assert_eq!(
            [early, read(&harness, &mut *reader).unwrap()].concat(),
            [0, 1, 2, 3, 4, 5]
        );
        // The checkpoint needs no acceptance.
        let harness = SourceHarness::new();
        let mut reader = harness
            .open(&source, (0, 1), &reader.snapshot().unwrap())
            .unwrap();
        append(&path, "6,x\n");
        assert_eq!(read(&harness, &mut *reader).unwrap(), [6]);
    }
}

/// A directory with one file, and a reader that has read it.
fn after_reading(name: &str, text: &str) -> (TempDir, SourceHarness, Box<dyn SourceReader>) {
    let (dir, harness) = (TempDir::new().unwrap(), SourceHarness::new());
    append(&dir.path().join(name), text);
    let mut reader = harness
        .open(&source(dir.path(), &[WATCHED]), (0, 1), &[])
        .unwrap();
    assert_eq!(read(&harness, &mut *reader).unwrap().len(), text.lines().count());
    (dir, harness, reader)
}

#[test]
fn a_slow_export_with_new_rows_on_top_blocks() {
    let (dir, harness, mut reader) = after_reading("a.csv", &rows(0..20));
    let path = dir.path().join("a.csv");
    write(&path, "").unwrap();
    for ids in [0..0, 50..55, 55..60] {
        append(&path, &rows(ids.clone()));
        assert_eq!(read(&harness, &mut *reader).unwrap(), Vec::from_iter(ids));
    }
    append(&path, &rows(0..20));
    assert_eq!(harness.next_error(&mut *reader).kind, ConnectorErrorKind::Loss);
}

#[test]
fn a_touch_does_not_end_the_comparison_of_a_slow_export() {
    let (dir, harness, mut reader) = after_reading("a.csv", &rows(0..20));
    let path = dir.path().join("a.csv");
    write(&path, rows(50..60)).unwrap();
    assert_eq!(read(&harness, &mut *reader).unwrap(), Vec::from_iter(50..60));
    File::open(&path).unwrap().set_modified(UNIX_EPOCH).unwrap();
    assert_eq!(read(&harness, &mut *reader).unwrap(), [0; 0]);
    append(&path, &rows(0..20));
    assert_eq!(harness.next_error(&mut *reader).kind, ConnectorErrorKind::Loss);
}

#[test]
fn batches_of_one_name_with_a_recurring_row_are_all_read() {
    let (dir, harness, mut reader) = after_reading("a.csv", &rows(0..4));
    for first in [10, 20, 30] {
        write(dir.path().join("a.csv"), rows(0..1) + &rows(first..first + 3)).unwrap();
        assert_eq!(
            read(&harness, &mut *reader).unwrap(),
            [0, first, first + 1, first + 2]
        );
    }
}

#[test]
fn a_file_that_is_replaced_before_its_first_read_is_read_by_one_subtask() {
    for first in 1..10 {
        let (dir, harness) = (TempDir::new().unwrap(), SourceHarness::new());
        let path = dir.path().join("a.csv");
        append(&path, &rows(0..1));
        let source = source(dir.path(), &[WATCHED]);
        let readers = [0, 1, 2].map(|subtask| harness.open(&source, (subtask, 3), &[]).unwrap());
        write(&path, rows(first..first + 2)).unwrap();
        let read = readers.map(|mut reader| read(&harness, &mut *reader).unwrap());
        assert_eq!(read.concat(), [first, first + 1]);
    }
}

#[test]
fn rows_that_are_written_after_a_scan_are_compared_before_they_are_read() {
    let (dir, harness, mut reader) = after_reading("a.csv", &rows(0..20));
    let path = dir.path().join("a.csv");
    write(&path, rows(50..60)).unwrap();
    harness.pass_ms(1_000);
    while !matches!(reader.poll(1).unwrap(), SourcePoll::Batch(_)) {}
    append(&path, &rows(0..500));
    assert_eq!(drain(&mut *reader, 100).unwrap().0, Vec::from_iter(51..60));
    assert_eq!(harness.next_error(&mut *reader).kind, ConnectorErrorKind::Loss);
}

#[test]
fn a_removed_file_of_one_row_that_comes_again_blocks() {
    let (dir, harness, mut reader) = after_reading("a.csv", "1,x\n");
    let path = dir.path().join("a.csv");
    File::open(&path).unwrap().set_modified(UNIX_EPOCH).unwrap();
    assert_eq!(read(&harness, &mut *reader).unwrap(), [0; 0]);
    // It is written first, so that it does not get the old inode.
    append(&dir.path().join(".new"), "1,x\n");
    std::fs::remove_file(&path).unwrap();
    assert_eq!(read(&harness, &mut *reader).unwrap(), [0; 0]);
    rename(dir.path().join(".new"), &path).unwrap();
    assert_eq!(harness.next_error(&mut *reader).kind, ConnectorErrorKind::Loss);
}

#[test]
fn an_acceptance_covers_no_later_replacement() {
    let (dir, mut harness, mut reader) = after_reading("a.csv", &rows(0..20));
    let (path, states) = (dir.path().join("a.csv"), reader.snapshot().unwrap());
    let edited = format!("0,longer\n{}", rows(1..20));
    Save::AfterRename(".bak").apply(&path, &edited);
    let error = harness.next_error(&mut *reader);
    rename(&path, dir.path().join(".rejected")).unwrap();
    rename(dir.path().join("a.csv.bak"), &path).unwrap();
    harness.accept(&error);
    let mut reader = harness
        .open(&source(dir.path(), &[WATCHED]), (0, 1), &states)
        .unwrap();
    assert_eq!(read(&harness, &mut *reader).unwrap(), [0; 0]);
    Save::AfterRename(".bak").apply(&path, &edited);
    assert_eq!(harness.next_error(&mut *reader).kind, ConnectorErrorKind::Loss);
}

#[test]
fn an_acceptance_covers_no_second_overwrite_in_place() {
    let (dir, mut harness, mut reader) = after_reading("a.csv", &rows(0..20));
    let (path, states) = (dir.path().join("a.csv"), reader.snapshot().unwrap());
    let edited = format!("0,longer\n{}", rows(1..20));
    write(&path, &edited).unwrap();
    let error = harness.next_error(&mut *reader);
    write(&path, rows(0..20)).unwrap();
    harness.accept(&error);
    let mut reader = harness
        .open(&source(dir.path(), &[WATCHED]), (0, 1), &states)
        .unwrap();
    assert_eq!(read(&harness, &mut *reader).unwrap(), [0; 0]);
    write(&path, &edited).unwrap();
    assert_eq!(harness.next_error(&mut *reader).kind, ConnectorErrorKind::Loss);
}

#[test]
fn a_rotated_log_with_the_name_of_a_backup_is_read() {
    let (dir, harness, mut reader) = after_reading("app.log", "0,x\n");
    append(&dir.path().join("app.log.old"), &rows(0..21));
    assert_eq!(read(&harness, &mut *reader).unwrap(), Vec::from_iter(0..21));
}

#[test]
fn a_rotated_log_may_repeat_the_first_rows_of_the_last_one() {
    let new = rows(0..4) + &rows(50..60);
    let read = outcome("csv", &rows(0..20), Save::AfterRename(".1"), &new);
    assert_eq!(read, Some(Vec::from_iter((0..4).chain(50..60))));
    let new = rows(50..60) + &rows(0..2);
    let read = outcome("csv", &rows(0..4), Save::AfterRename(".1"), &new);
    assert_eq!(read, Some(Vec::from_iter((50..60).chain(0..2))));
}

#[test]
fn an_original_that_follows_its_backup_blocks() {
    let (dir, harness, mut reader) = after_reading("a.csv.bak", &rows(0..20));
    append(&dir.path().join("#b.csv#"), &rows(50..60));
    assert_eq!(read(&harness, &mut *reader).unwrap(), [0; 0]);
    append(&dir.path().join("a.csv"), &rows(0..21));
    let error = harness.next_error(&mut *reader);
    assert!(
        error.message.contains("repeats the rows of its backup"),
        "{error}"
    );
}
