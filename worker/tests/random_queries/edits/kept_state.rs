//! Each "kept" and "filled" in the report of an update is true, for random edits of random queries.
//!
//! An edit is the same query with one random choice made differently. The old script reads half of each table, and the new one
//! the rest. If the report says that the new script has all its state, the job must go on exactly as if it had run that script
//! from the start. If it says anything else, the job must still run.

use crate::value::Random;
use crate::{BACKENDS, Case, FAILURES_MAX, case, check, seeds};
use holdfast_dataflow::compatibility::{StateEntry, StateOutcome, StateReport};
use holdfast_worker::testing::{HarnessError, TestHarness};

const CASES: u64 = 120;
/// The last random choices of a query are about its operators, and the earlier ones mostly about its tables.
const EDITED_DRAWS: usize = 60;

/// The tables that a script reads, each with its changes.
fn tables(script: &str) -> Vec<(&str, Vec<&str>)> {
    let definitions = script
        .lines()
        .filter_map(|line| line.strip_prefix("CREATE TABLE "))
        .filter(|rest| rest.starts_with('t'));
    definitions
        .map(|rest| {
            let rows = rest.split_once(" ROWS('").unwrap().1.trim_end_matches("');");
            (rest.split(' ').next().unwrap(), rows.split(", ").collect())
        })
        .collect()
}

/// The definition of a script's sink.
fn sink(case: &Case) -> Option<&str> {
    case.script
        .lines()
        .find(|line| line.starts_with("CREATE TABLE sink"))
}

/// The script with tables that wait for more rows.
fn unbounded(script: &str) -> String {
    let line = |line: &str| match line
        .strip_suffix("');")
        .filter(|_| line.starts_with("CREATE TABLE t"))
    {
        Some(open) => format!(
            "{open}', 'fed' = '{}');",
            if open.contains("ROWS('+I") {
                "changes"
            } else {
                "append"
            }
        ),
        None => line.to_owned(),
    };
    script.lines().map(line).collect::<Vec<_>>().join("\n")
}

/// Where a table is cut: about in the middle, and not inside an update.
fn half(rows: &[&str]) -> usize {
    let middle = rows.len() / 2;
    middle + usize::from(rows[middle].starts_with("+U"))
}

/// A job that has read the first half of each table, and taken a checkpoint.
fn half_done(script: &str, seed: u64) -> Result<TestHarness, HarnessError> {
    let mut job = TestHarness::new(&unbounded(script), seed);
    job.record_plan_level()?;
    job.settings.set(
        "execution.checkpointing.data-inline-threshold",
        if seed.is_multiple_of(4) { "1 mb" } else { "0 b" },
    )?;
    job.start(1 + job.below(3), BACKENDS[job.below(BACKENDS.len())])?;
    for (name, rows) in tables(script) {
        job.tables.feed(name, &rows[..half(&rows)].join(", "));
    }
    job.rest()?;
    job.checkpoint()?;
    Ok(job)
}

/// Two scripts over the same tables.
fn edit(seed: u64) -> (Case, Case) {
    let random = Random::new(seed);
    let edit_choices = Random::new(!seed);
    let old = case(&random);
    let edited = (0..20).map(|_| {
        case(
            &Random::new(seed).changed_at(
                random
                    .drawn()
                    .saturating_sub(1 + edit_choices.below(EDITED_DRAWS) as u64),
            ),
        )
    });
    let definitions = |case: &Case| {
        case.script
            .lines()
            .filter(|line| line.starts_with("CREATE TABLE t"))
            .collect::<String>()
    };
    let mut edited = edited.filter(|new| new.script != old.script && definitions(new) == definitions(&old));
    let mut new = edited.next().unwrap_or_else(|| case(&Random::new(seed)));
    if edit_choices.one_in(2) {
        new.script = new.script.replace("ROWS('');", "ROWS('', 'path' = '/new');");
    }
    (old, new)
}

/// What a report promises.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Promise {
    /// The job goes on as if it had always run the new script.
    Continues,
    /// Its sink gets the whole result.
    Fills,
    /// Its sink also loses the rows that only the old script gives.
    Recomputes,
    Nothing,
}

fn promise(report: &StateReport) -> Promise {
    let planned = || {
        report
            .entries
            .iter()
            .filter(|entry| entry.outcome != StateOutcome::Dropped)
    };
    let is_sink = |entry: &&StateEntry| entry.operator.starts_with("Sink:");
    let is_plain = |entry: &StateEntry| entry.note.as_ref().is_none_or(|warning| warning.contains("copy"));
    let is_kept = |entry: &StateEntry| entry.outcome == StateOutcome::Kept && is_plain(entry);
    let is_filled = |entry: &StateEntry| {
        let is_partial = entry
            .note
            .as_ref()
            .is_some_and(|warning| warning.contains("from now on"));
        entry.outcome == StateOutcome::Filled && !entry.is_loss && !is_partial
    };
    let sink = planned().find(is_sink).unwrap();
    let mut operators = planned().filter(|entry| !is_sink(entry));
    match sink.outcome {
        StateOutcome::Filled
            if is_filled(sink) && operators.all(|entry| is_kept(entry) || is_filled(entry)) =>
        {
            match sink.note.as_ref().is_some_and(|note| note.contains("deleted")) {
                true => Promise::Recomputes,
                false => Promise::Fills,
            }
        }
        StateOutcome::Filled => Promise::Nothing,
        _ if operators.all(is_kept) => Promise::Continues,
        _ => Promise::Nothing,
    }
}

/// Runs a job to its end. The first attempt dies before its checkpoint.
fn finish(mut job: TestHarness) -> Result<Vec<String>, HarnessError> {
    for attempt in 0..3 {
        job.start(1 + job.below(3), BACKENDS[job.below(BACKENDS.len())])?;
        (0..job.below(30)).try_for_each(|_| job.step())?;
        if attempt > 0 {
            job.checkpoint()?;
        }
    }
    job.finish()
}

fn run(old: &Case, new: &Case, seed: u64) -> Result<Promise, HarnessError> {
    let mut job = half_done(&old.script, seed)?;
    let written_before = job.committed().to_vec();
    let report = job.update(&new.script, false)?;
    for (name, rows) in tables(&old.script) {
        job.tables.feed(name, &rows[half(&rows)..].join(", "));
    }
    let promise = promise(&report);
    let written = match finish(job) {
        // A filter that keeps NULL from the sink's key does not apply to stored rows.
        Err(failure) if promise == Promise::Nothing && failure.to_string().contains("NOT NULL") => {
            return Ok(promise);
        }
        committed => committed?.split_off(written_before.len()),
    };
    let checked = match promise {
        Promise::Continues => check(
            new,
            &[half_done(&new.script, seed)?.committed(), &written].concat(),
        ),
        Promise::Recomputes if sink(old) == sink(new) => check(new, &[written_before, written].concat()),
        // The retractions have other columns than the rows that were written before.
        Promise::Recomputes if new.key_len.is_none() => Ok(()),
        Promise::Fills | Promise::Recomputes => check(new, &written),
        Promise::Nothing => Ok(()),
    };
    checked
        .map(|()| promise)
        .map_err(|failure| format!("{failure}\n{report:#?}").into())
}

#[test]
fn what_the_report_calls_kept_or_filled_has_every_row() {
    let (first, cases) = seeds(CASES);
    let (mut failures, mut promises) = (0, Vec::new());
    for seed in first..first + cases {
        let (old, new) = edit(seed);
        let outcome =
            std::panic::catch_unwind(|| run(&old, &new, seed).map_err(|failure| failure.to_string()));
        match outcome.unwrap_or_else(|_| Err("the job panicked".to_owned())) {
            Ok(promise) => promises.push(promise),
            Err(failure) => {
                println!("{}\nbecomes\n{}\n{failure}", old.script, new.script);
                println!("repeat with HOLDFAST_TEST_SEED={seed} HOLDFAST_TEST_CASES=1\n");
                failures += 1;
                assert!(failures < FAILURES_MAX, "{failures} seeds up to {seed} fail");
            }
        }
    }
    assert_eq!(failures, 0, "some of {cases} seeds fail");
    let count = |wanted| promises.iter().filter(|promise| **promise == wanted).count() as u64;
    let (continued, filled) = (
        count(Promise::Continues),
        count(Promise::Fills) + count(Promise::Recomputes),
    );
    println!("of {cases} edits {continued} keep all state, and {filled} fill a sink");
    assert!(
        cases < CASES || (continued + filled > cases / 10 && continued > 0 && filled > 0),
        "too few edits are checked"
    );
}
