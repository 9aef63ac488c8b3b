//! After any series of edits, each aggregate has exactly the rows since the update at which the report said "starts empty".

use crate::{TABLES, feed, restart, started, update};
use holdfast_common::loss::LossId;
use holdfast_dataflow::compatibility::{CompareOptions, JobDescription, StateOutcome, compare_with};
use holdfast_worker::testing::TestHarness;
use std::collections::{BTreeMap, BTreeSet};

const KEYS: usize = 6;
type Row = (usize, usize);
type Evaluate = fn(&[Row]) -> Option<usize>;

/// Each with its label in the report.
const AGGREGATES: [(&str, Evaluate); 8] = [
    ("SUM(a)", |rows| rows.iter().map(|row| row.0).reduce(|a, b| a + b)),
    ("SUM(b)", |rows| rows.iter().map(|row| row.1).reduce(|a, b| a + b)),
    ("SUM((a * b))", |rows| {
        rows.iter().map(|row| row.0 * row.1).reduce(|a, b| a + b)
    }),
    ("COUNT(*)", |rows| Some(rows.len())),
    ("MIN(a)", |rows| rows.iter().map(|row| row.0).min()),
    ("MAX(CAST(b AS STRING))", |rows| {
        rows.iter().map(|row| row.1).max()
    }),
    ("COUNT(DISTINCT a)", |rows| {
        Some(rows.iter().map(|row| row.0).collect::<BTreeSet<_>>().len())
    }),
    ("LAST_VALUE(b)", |rows| rows.last().map(|row| row.1)),
];

/// All rows have one time, so each window of a key has all its rows.
const WINDOWS: [&str; 4] = [
    "TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '10' SECOND)",
    "HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '5' SECOND, INTERVAL '10' SECOND)",
    "CUMULATE(TABLE t, DESCRIPTOR(ts), INTERVAL '5' SECOND, INTERVAL '10' SECOND)",
    "SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '10' SECOND)",
];

fn query(windows: Option<&str>, aggregates: &[usize]) -> String {
    let calls: Vec<&str> = aggregates.iter().map(|index| AGGREGATES[*index].0).collect();
    match windows {
        Some(windows) => format!(
            "SELECT k, {} FROM TABLE({windows}) GROUP BY k, window_start, window_end",
            calls.join(", ")
        ),
        None => format!("SELECT k, {} FROM t GROUP BY k", calls.join(", ")),
    }
}

fn choose(job: &TestHarness) -> Vec<usize> {
    let mut left: Vec<usize> = (0..AGGREGATES.len()).collect();
    (0..2 + job.below(5))
        .map(|_| left.swap_remove(job.below(left.len())))
        .collect()
}

#[test]
fn each_aggregate_has_the_rows_since_it_started_empty() {
    for seed in 0..20 {
        let windows = WINDOWS.get(seed as usize % 5).copied();
        let mut aggregates = vec![0, 3];
        let mut job = started(&query(windows, &aggregates), seed);
        let (mut rows, mut since) = (Vec::<(usize, Row)>::new(), BTreeMap::from([(0, 0), (3, 0)]));
        for _ in 0..4 {
            // Most keys get no row, and so stay in an earlier layout.
            for _ in 0..1 + job.below(5) {
                let (key, row) = (job.below(KEYS), (job.below(4), job.below(10)));
                feed(&mut job, &format!("t: {key} {} {} 1", row.0, row.1));
                rows.push((key, row));
            }
            aggregates = choose(&job);
            let report = update(&mut job, &query(windows, &aggregates));
            since.retain(|index, _| aggregates.contains(index));
            for index in &aggregates {
                let entry = report
                    .entries
                    .iter()
                    .find(|entry| entry.part.as_deref() == Some(AGGREGATES[*index].0));
                let expected = if since.contains_key(index) {
                    StateOutcome::Kept
                } else {
                    StateOutcome::StartsEmpty
                };
                assert_eq!(
                    entry.map(|entry| entry.outcome),
                    Some(expected),
                    "seed {seed}: {report:#?}"
                );
                since.entry(*index).or_insert(rows.len());
            }
            if job.below(2) == 0 {
                job.checkpoint().unwrap();
                restart(&mut job);
            }
        }
        // The input ends, and a new sink gets every group or window.
        job.checkpoint().unwrap();
        let columns: Vec<String> = (0..aggregates.len())
            .map(|index| format!("c{index} {}", type_of(aggregates[index])))
            .collect();
        let sink = format!(
            "CREATE TABLE o (k INT, {}) ROWS('', 'path' = '/o'); INSERT INTO o ",
            columns.join(", ")
        );
        let bounded = TABLES.replace(", 'fed' = 'append'", "");
        job.update(&format!("{bounded}{sink}{}", query(windows, &aggregates)), false)
            .unwrap();
        restart(&mut job);
        let before = job.committed().len();
        let emitted: BTreeSet<String> = job.finish().unwrap().split_off(before).into_iter().collect();
        let result = |(key, _): &(usize, Row)| {
            let value = |index: &usize| {
                let own: Vec<Row> = rows[since[index]..]
                    .iter()
                    .filter(|row| row.0 == *key)
                    .map(|row| row.1)
                    .collect();
                AGGREGATES[*index].1(&own).map_or_else(|| "null".to_owned(), |value| value.to_string())
            };
            format!(
                "+I {key} {}",
                aggregates.iter().map(value).collect::<Vec<_>>().join(" ")
            )
        };
        assert_eq!(emitted, rows.iter().map(result).collect(), "seed {seed}");
    }
}

fn type_of(aggregate: usize) -> &'static str {
    if AGGREGATES[aggregate].0.contains("STRING") {
        "STRING"
    } else {
        "BIGINT"
    }
}

#[test]
fn sums_of_floats_from_before_release_0_4_block_until_accepted() {
    for (level, table, is_reported) in [("3", "r", true), ("3", "t", false), ("4", "r", false)] {
        let sums = format!("SELECT k, SUM(CAST(a AS DOUBLE)) FROM {table} GROUP BY k");
        let mut job = started(&sums, 0);
        job.checkpoint().unwrap();
        job.settings.set("pipeline.plan-level", level).unwrap();
        let refusal = job.start(1, crate::BACKENDS[0]).err();
        let loss = refusal.and_then(|error| LossId::named_in(&error.to_string()));
        assert_eq!(loss.is_some(), is_reported, "{table} at level {level}");
        job.accepted_losses.extend(loss);
        restart(&mut job);
        let warnings = format!("{:?}", job.warnings());
        assert_eq!(warnings.contains("rounding errors"), is_reported, "{warnings}");

        let script = format!("{TABLES}{sums}");
        let stored = JobDescription::of(&job.plan(&script).unwrap());
        job.settings.set("pipeline.plan-level", "5").unwrap();
        let comparison = compare_with(
            &stored,
            &job.plan(&script).unwrap(),
            false,
            &CompareOptions::default(),
        );
        let mut losses = comparison.report.entries.iter().filter(|entry| entry.is_loss);
        let is_refused = losses.any(|entry| format!("{:?}", entry.note).contains("rounding errors"));
        assert_eq!(is_refused, is_reported, "{:?}", comparison.report);
    }
}
