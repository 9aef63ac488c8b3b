//! Tables of which a filter selects some partitions, and updates that change the filter.
#![allow(clippy::unwrap_used)]

use super::harness::{SourceHarness, append, ids};
use crate::source::FileSource;
use arrow::array::{ArrayRef, AsArray as _, BooleanArray};
use arrow::datatypes::{DataType, Field, Schema};
use arrow::record_batch::RecordBatch;
use holdfast_base::testing::{source_context, test_table};
use holdfast_dataflow::compatibility::SourceEdits;
use holdfast_dataflow::connector::{Replay, Source, SplitState};
use holdfast_dataflow::expr::{ExprError, RowExpr};
use holdfast_dataflow::partition_filter::PartitionFilter;
use std::path::Path;
use std::sync::Arc;

/// The first column is one of these letters.
#[derive(Debug)]
struct OneOf(&'static str);

impl RowExpr for OneOf {
    fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef, ExprError> {
        let days = batch.column(0).as_string::<i32>().iter();
        Ok(Arc::new(BooleanArray::from_iter(
            days.map(|day| Some(self.0.contains(day?))),
        )))
    }

    fn describe(&self) -> String {
        self.0.to_owned()
    }
}

/// A table of `id`, partitioned by `d`, of which the job reads the partitions with these letters.
pub(super) fn selecting(path: &str, days: &'static str, extra: &[(&str, &str)]) -> FileSource {
    let options = [&[("path", path), ("format", "csv")], extra].concat();
    let mut table = test_table(
        "filesystem",
        &options,
        &[("id", DataType::Int64), ("d", DataType::Utf8)],
    );
    table.partitioned_by = vec![1];
    table.partition_filter = Some(PartitionFilter {
        schema: Arc::new(Schema::new(vec![Field::new("d", DataType::Utf8, true)])),
        conditions: vec![Some(Arc::new(OneOf(days)))],
    });
    FileSource::new(&table, &Default::default()).unwrap()
}

fn put(root: &Path, name: &str, id: i64) {
    let path = root.join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    append(&path, &format!("{id}\n"));
}

/// Runs so many subtasks until they have nothing more. Returns the sorted ids, and replaces the checkpoint.
fn run(source: &FileSource, subtasks: u32, checkpoint: &mut Vec<SplitState>) -> Vec<i64> {
    let (harness, restored, mut read) = (SourceHarness::new(), std::mem::take(checkpoint), Vec::new());
    for subtask in 0..subtasks {
        let mut reader = harness.open(source, (subtask, subtasks), &restored).unwrap();
        for _ in 0..3 {
            read.extend(ids(&mut *reader));
            harness.pass_ms(1000);
        }
        checkpoint.extend(reader.snapshot().unwrap());
    }
    assert_eq!(harness.warnings.list(), []);
    read.sort_unstable();
    read
}

#[test]
fn a_monitored_partition_is_read_once_however_the_filter_changes() {
    let dir = tempfile::tempdir().unwrap();
    let source = |days| {
        selecting(
            dir.path().to_str().unwrap(),
            days,
            &[("source.monitor-interval", "1 s")],
        )
    };
    for (name, id) in [
        ("d=a/0", 1),
        ("other/d=b/0", 2),
        ("d=c/deep/0", 3),
        ("d=__DEFAULT_PARTITION__/0", 4),
    ] {
        put(dir.path(), name, id);
    }
    let mut checkpoint = Vec::new();
    assert_eq!(run(&source("ab"), 2, &mut checkpoint), [1, 2]);
    put(dir.path(), "d=a/0", 5);
    assert_eq!(run(&source("c"), 3, &mut checkpoint), [3]);
    assert_eq!(checkpoint.len(), 3);
    assert!(run(&source("x"), 1, &mut checkpoint).is_empty());
    assert_eq!(run(&source("abc"), 2, &mut checkpoint), [5]);
}

#[test]
fn a_bounded_table_adds_only_the_partitions_that_an_update_selects() {
    let dir = tempfile::tempdir().unwrap();
    let source = |days| selecting(dir.path().to_str().unwrap(), days, &[]);
    for (name, id) in [("d=a/0", 1), ("d=b/0", 2), ("d=c/0", 3)] {
        put(dir.path(), name, id);
    }
    let mut at_start = SourceHarness::new().open(&source("ab"), (0, 1), &[]).unwrap();
    let mut checkpoint = at_start.snapshot().unwrap();
    put(dir.path(), "d=a/late", 4);
    let edits = SourceEdits {
        has_new_partitions: true,
        ..SourceEdits::default()
    };
    for (days, expected) in [("a", &[1][..]), ("x", &[]), ("ac", &[3]), ("abc", &[2])] {
        let source = source(days);
        checkpoint = source
            .adapt_splits(&source_context(), checkpoint, &edits)
            .unwrap();
        assert_eq!(run(&source, 2, &mut checkpoint), expected, "{days}");
        assert!(run(&source, 3, &mut checkpoint).is_empty(), "{days}");
        let replay = Replay {
            from: Some(checkpoint.clone()),
            to: None,
        };
        source.check_replay(&replay).unwrap();
    }
}
