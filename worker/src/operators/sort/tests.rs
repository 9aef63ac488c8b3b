//! The order of sorted rows through failures. `tests/queries/batch.txt` has the results of batch jobs.
#![allow(clippy::unwrap_used)]

use crate::testing::{Example, TestBackend, TestHarness};

const ROWS: usize = 10_000;
/// The second one stores each batch as a run, and has no memory for a partition.
const BACKENDS: [TestBackend; 2] = [TestBackend::Named("hashmap"), TestBackend::Spilling(0)];

/// Runs a query over the numbers below [`ROWS`] in a scattered order. The job is killed while it reads and while it emits.
fn killed(query: &str, backend: TestBackend) -> Vec<String> {
    let rows: Vec<String> = (0..ROWS).map(|row| (row * 7919 % ROWS).to_string()).collect();
    let script = format!(
        "SET 'execution.runtime-mode' = 'batch'; CREATE TABLE t (v INT) ROWS('{}'); {query}",
        rows.join(",")
    );
    let mut job = TestHarness::new(&script, 1);
    job.start(2, backend).unwrap();
    (0..10).for_each(|_| job.step().unwrap());
    job.checkpoint().unwrap();
    job.start(1, backend).unwrap();
    while job.tables.take_written().is_empty() {
        job.step().unwrap();
    }
    job.checkpoint().unwrap();
    let committed = job.committed().len();
    assert!(
        (1..ROWS / 10 * 9).contains(&committed),
        "{committed} rows came before the barrier"
    );
    (0..5).for_each(|_| job.step().unwrap());
    job.start(3, backend).unwrap();
    job.finish().unwrap()
}

#[test]
fn a_sort_goes_on_after_the_rows_that_a_checkpoint_covers() {
    let expected: Vec<String> = (0..ROWS - 3).rev().map(|v| format!("+I {v}")).collect();
    for backend in BACKENDS {
        assert!(
            killed("SELECT v FROM t ORDER BY v DESC OFFSET 3 ROWS", backend) == expected,
            "{backend:?}"
        );
    }
}

#[test]
fn a_frame_reaches_over_the_blocks_of_a_partition() {
    let query = "SELECT v, COUNT(*) OVER w, MIN(v) OVER w FROM t
                 WINDOW w AS (ORDER BY v RANGE BETWEEN 5000 PRECEDING AND 4500 FOLLOWING)";
    let row = |v: usize| {
        let first = v.saturating_sub(5000);
        format!("+I {v} {} {first}", ROWS.min(v + 4501) - first)
    };
    assert!(killed(query, BACKENDS[1]) == (0..ROWS).map(row).collect::<Vec<_>>());
}

#[test]
fn a_stream_is_sorted_across_restores_and_drops_what_would_break_its_order() {
    for backend in BACKENDS {
        let mut job = Example::on(
            "DROP TABLE timed;
             CREATE TABLE timed (v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND)
             WITH ('connector' = 'rows', 'fed' = 'append');
             SELECT v FROM timed ORDER BY ts, v DESC",
            backend,
        );
        assert_eq!(
            job.rows("1 12, 2 10, 3 12, 4 11.5, 5 20"),
            "+I 2, +I 4, +I 3, +I 1"
        );
        job.restore_after(0);
        // The first one is behind an emitted row, and the next two are only behind the watermark.
        assert_eq!(job.rows("6 11, 7 14, 8 13, 9 19"), "");
        job.restore_after(0);
        assert_eq!(job.rows("10 30"), "+I 8, +I 7, +I 9, +I 5");
    }
}

#[test]
fn a_sort_does_not_store_the_rows_beyond_a_bound_on_its_rank() {
    use super::cutoffs::RankCutoffs;
    use arrow::array::{ArrayRef, AsArray, Int64Array};
    use arrow::datatypes::Int64Type;
    use arrow::record_batch::RecordBatch;
    use holdfast_dataflow::operator::{OverFrame, OverWindowSpec, RankBound, SortKey, TiedRanking};
    use std::sync::Arc;

    let column = |values: Vec<i64>| Arc::new(Int64Array::from(values)) as ArrayRef;
    let keys = column(vec![1, 1, 1, 1, 1, 2, 1, 1, 1]);
    let batch =
        RecordBatch::try_from_iter([("k", keys), ("v", column(vec![5, 5, 7, 8, 5, 9, 3, 7, 5]))]).unwrap();
    for (ranking, kept) in [
        (TiedRanking::Rank, vec![5, 5, 5, 9, 3, 5]),
        (TiedRanking::DenseRank, vec![5, 5, 7, 5, 9, 3, 5]),
    ] {
        let window = OverWindowSpec {
            keys: vec![0],
            order: vec![SortKey {
                column: 1,
                descending: false,
                nulls_first: true,
            }],
            frame: OverFrame::DEFAULT,
            arguments: Vec::new(),
            calls: vec![ranking.function()],
            bound: Some(RankBound { ranking, last: 2 }),
        };
        let rows = RankCutoffs::of(&window)
            .unwrap()
            .candidates(batch.clone().into())
            .unwrap();
        assert_eq!(
            rows.batch.column(1).as_primitive::<Int64Type>().values().to_vec(),
            kept
        );
    }
}
