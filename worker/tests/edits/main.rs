//! Updates of a running job's script: what the report says, and what the job emits afterwards.
#![allow(clippy::unwrap_used)]

mod aggregates;
mod corrected_expressions;
mod ended_inputs;
mod event_time;
mod expiry;
mod harmless;
mod late_rows;
mod later_keys;
mod losses;
mod patterns;
mod plan_rules;
mod recomputed;
mod resnapshots;
mod restores;
mod sequences;
mod shared_views;
mod sources;
mod table;
mod table_options;
mod unknown_retractions;
mod user_aggregates;
mod user_code;

use holdfast_dataflow::compatibility::{StateOutcome, StateReport};
use holdfast_worker::testing::{TestBackend, TestHarness};

const BACKENDS: &[TestBackend] = &[
    TestBackend::Named("hashmap"),
    TestBackend::Named("hashmap"),
    TestBackend::Spilling(0),
    #[cfg(feature = "rocksdb")]
    TestBackend::Named("rocksdb"),
];

/// `t` and `u` are append-only, `r` retracts rows, and `up` has upserts.
const TABLES: &str = "
CREATE TABLE t (k INT, a INT, b INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '100' SECOND) ROWS('', 'fed' = 'append');
CREATE TABLE u (k INT, x INT, y STRING) ROWS('', 'fed' = 'append');
CREATE TABLE r (k INT, a INT, b INT) ROWS('', 'fed' = 'retract');
CREATE TABLE up (k INT, a INT, b INT, PRIMARY KEY (k) NOT ENFORCED) ROWS('', 'fed' = 'upsert');
";

/// A job that has started. Odd seeds store even the smallest windows in runs.
fn started(script: &str, seed: u64) -> TestHarness {
    let mut job = TestHarness::new(&format!("{TABLES}{script}"), seed);
    let threshold = if seed % 2 == 1 { "0 b" } else { "1 mb" };
    job.settings
        .set("execution.checkpointing.data-inline-threshold", threshold)
        .unwrap();
    job.record_plan_level().unwrap();
    restart(&mut job);
    job
}

/// Another attempt, at any parallelism and on any backend.
fn restart(job: &mut TestHarness) {
    job.start(1 + job.below(3), BACKENDS[job.below(BACKENDS.len())])
        .unwrap();
}

/// Gives tables their rows, one after the other: `t: 1 2 3 0, 2 2 3 0; u: 1 5 x`.
fn feed(job: &mut TestHarness, rows: &str) {
    for (table, rows) in rows.split(';').filter_map(|part| part.split_once(':')) {
        job.tables.feed(table.trim(), rows);
        job.rest().unwrap();
    }
}

/// Takes a checkpoint, and starts another script from it.
fn update(job: &mut TestHarness, script: &str) -> StateReport {
    job.checkpoint().unwrap();
    let report = job.update(&format!("{TABLES}{script}"), false).unwrap();
    restart(job);
    report
}

/// What the job commits of some rows, sorted.
fn output(job: &mut TestHarness, rows: &str) -> String {
    let before = job.committed().len();
    job.rest().unwrap();
    feed(job, rows);
    job.checkpoint().unwrap();
    let mut changes = job.committed()[before..].to_vec();
    changes.sort();
    changes.join(", ")
}

/// All that is not simply kept. `!` marks what needs `--allow-non-restored-state`.
fn summary(report: &StateReport) -> String {
    let wholes = report.entries.iter().filter(|entry| entry.part.is_none());
    let is_as_whole = |entry: &&holdfast_dataflow::compatibility::StateEntry| {
        entry.part.is_some()
            && wholes
                .clone()
                .any(|whole| (&whole.operator, whole.outcome) == (&entry.operator, entry.outcome))
    };
    let entries = report
        .entries
        .iter()
        .filter(|entry| (entry.outcome != StateOutcome::Kept || entry.is_loss) && !is_as_whole(entry));
    let texts = entries.map(|entry| {
        let name = entry.part.as_ref().unwrap_or(&entry.operator);
        format!(
            "{name} {}{}",
            entry.outcome.as_str(),
            if entry.is_loss { "!" } else { "" }
        )
    });
    texts.collect::<Vec<_>>().join(", ")
}
