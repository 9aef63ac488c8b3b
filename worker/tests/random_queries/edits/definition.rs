//! An update that reports no loss gives right rows: each sink gets what [`super::evaluation`] computes in one of its readings.

use super::evaluation::{Cells, Evaluation, Output, Reading, Row, TableRows, UsedColumns};
use super::generator::{self, HARMLESS, SMALLER_N};
use super::script::{Insert, Script, Table};
use crate::value::Random;
use crate::{BACKENDS, FAILURES_MAX, seeds};
use holdfast_dataflow::compatibility::{JobDescription, StateOutcome, StateReport, compare};
use holdfast_worker::testing::{HarnessError, TestHarness};
use std::collections::BTreeMap;

const CASES: u64 = 300;
/// The age of the state at the update. It is more than the shortest TTL that an edit sets.
const AGE_MS: u64 = 60_000;

/// Whether a row is added or retracted, and the row.
type Change = (bool, Row);

struct Case {
    old: Script,
    new: Script,
    kinds: Vec<&'static str>,
    tables: Vec<TableRows>,
    changes: Vec<[String; 2]>,
}

fn case(seed: u64) -> Case {
    let random = Random::new(seed);
    let old = generator::script(&random);
    let (mut new, mut kinds) = (old.clone(), Vec::new());
    let count = random.pick(&[1, 1, 1, 1, 2, 2, 3]);
    while kinds.len() < count {
        let former = new.clone();
        let kind = generator::edit(&random, &mut new);
        kinds.extend((new != former).then_some(kind));
    }
    let (tables, changes) = Table::ALL
        .into_iter()
        .map(|table| generator::table(&random, table))
        .unzip();
    Case {
        old,
        new,
        kinds,
        tables,
        changes,
    }
}

/// The changes of one sink.
fn changes_of(sink: usize, changes: &[String]) -> Vec<Change> {
    let parse = |change: &String| {
        let mut row: Row = change
            .split(' ')
            .skip(1)
            .map(|value| value.parse().ok())
            .collect();
        (row.pop() == Some(Some(sink as i64))).then(|| (change.starts_with('+'), row))
    };
    changes.iter().filter_map(parse).collect()
}

fn shown(rows: &[Cells], adds: bool) -> Vec<Change> {
    rows.iter()
        .map(|row| (adds, row.iter().map(|cell| cell.shown).collect()))
        .collect()
}

/// How often each row is added, or else retracted, if only so many columns count.
fn net<'a>(changes: impl IntoIterator<Item = &'a Change>, width: usize) -> BTreeMap<Row, i64> {
    let mut counts = BTreeMap::new();
    for (adds, row) in changes {
        *counts.entry(row[..width].to_vec()).or_default() += if *adds { 1 } else { -1 };
    }
    counts.retain(|_, count| *count != 0);
    counts
}

fn upserted<'a>(changes: impl IntoIterator<Item = &'a Change>) -> BTreeMap<Option<i64>, &'a [Option<i64>]> {
    let mut table = BTreeMap::new();
    for (adds, row) in changes {
        match adds {
            true => table.insert(row[0], &row[..]),
            false => table.remove(&row[0]),
        };
    }
    table
}

/// What one sink got before and after the update, and what the report has promised.
struct Written<'a> {
    insert: &'a Insert,
    /// The same sink in the old script.
    former: Option<&'a Insert>,
    before: Vec<Change>,
    after: Vec<Change>,
    is_filled: bool,
    /// The report qualifies the sink's outcome.
    has_note: bool,
    /// A Top-N retracts its further ranks.
    is_corrected: bool,
}

impl Written<'_> {
    /// The columns that all its changes have.
    fn common_width(&self) -> usize {
        self.former.unwrap_or(self.insert).width.min(self.insert.width)
    }

    /// Whether a sink that takes all changes has got an output.
    fn has_changes(&self, output: &Output) -> bool {
        let changes = [shown(&output.from, false), shown(&output.to, true)].concat();
        let (width, earlier) = (self.common_width(), shown(&output.before, true));
        let total = net(self.before.iter().chain(&self.after), width);
        let has_result = total == net(earlier.iter().chain(&changes), width);
        if self.former.is_none() {
            return has_result;
        }
        let has_changes = net(&self.after, self.insert.width) == net(&changes, self.insert.width);
        total.values().all(|count| *count > 0)
            && match self.is_filled {
                true => has_result,
                false => has_changes || self.is_corrected && has_result,
            }
    }

    /// Whether an upsert sink has an output.
    fn has_rows(&self, output: &Output) -> bool {
        let Some(last) = output.last().map(|last| shown(&last, true)) else {
            return false;
        };
        let (width, common) = (self.insert.width, self.common_width());
        let changed = net(
            &[shown(&output.from, false), shown(&output.to, true)].concat(),
            width,
        );
        let (before, last) = (upserted(&self.before), upserted(&last));
        let table = upserted(self.before.iter().chain(&self.after));
        let is_right = |key: &Option<i64>| {
            let (row, wanted) = (table.get(key).copied(), last.get(key).map(|row| &row[..width]));
            // Without a backfill, a row that does not change is not written again.
            let is_untouched = !self.is_filled
                && row == before.get(key).copied()
                && changed.keys().all(|row| row[0] != *key);
            row == wanted
                || is_untouched
                    && match row.zip(wanted) {
                        Some((row, wanted)) => self.has_note || row[..common] == wanted[..common],
                        None => self.former.is_none(),
                    }
        };
        last.keys().chain(table.keys()).all(is_right)
    }
}

/// Whether some reading gives what a sink got.
fn is_right(case: &Case, report: &StateReport, written: &Written<'_>) -> bool {
    let Written { insert, former, .. } = *written;
    let entries = || report.entries.iter();
    let has_empty_parts =
        entries().any(|entry| entry.part.is_some() && entry.outcome == StateOutcome::StartsEmpty);
    let misses_rows = entries()
        .filter_map(|entry| entry.note.as_ref())
        .any(|note| note.contains("from now on"));
    let used = UsedColumns {
        all: (0..insert.width).collect(),
        whole: (0..former.map_or(0, |_| written.common_width())).collect(),
    };
    // The operators of a new sink may be those of a query that goes on, with their past.
    let goes_on = |old: &&Insert| case.new.inserts.iter().any(|new| new.sink == old.sink);
    let pasts: Vec<&Insert> = match former {
        Some(former) => vec![former],
        None => [insert]
            .into_iter()
            .chain(case.old.inserts.iter().filter(goes_on))
            .collect(),
    };
    pasts.into_iter().any(|past| {
        let mut reading = Reading::default();
        loop {
            let mut evaluation = Evaluation {
                tables: &case.tables,
                zone_hours: [case.old.zone_hours, case.new.zone_hours],
                may_miss_rows: former.is_none() && misses_rows,
                has_empty_parts,
                reading: &mut reading,
            };
            let fits = |output: Output| match insert.takes_upserts {
                true => written.has_rows(&output),
                false => written.has_changes(&output),
            };
            if evaluation
                .output(&past.query, &insert.query, &used)
                .is_some_and(fits)
            {
                return true;
            }
            if !reading.advance() {
                return false;
            }
        }
    })
}

/// The report of an edit that is accepted.
fn run(case: &Case, seed: u64) -> Result<Option<StateReport>, HarnessError> {
    let (old, new) = (case.old.sql(false), case.new.sql(true));
    let mut job = TestHarness::new(&old, seed);
    job.record_plan_level()?;
    let report = compare(&JobDescription::of(&job.plan(&old)?), &job.plan(&new)?, false).report;
    if report.refusal(false).is_some() {
        return Ok(None);
    }
    let read = |job: &mut TestHarness, phase: usize| {
        for (table, changes) in Table::ALL.into_iter().zip(&case.changes) {
            job.tables.feed(table.name(), &changes[phase]);
        }
        job.start(1 + job.below(2), BACKENDS[job.below(BACKENDS.len())])?;
        job.rest()
    };
    read(&mut job, 0)?;
    job.wait(AGE_MS);
    job.rest()?;
    job.checkpoint()?;
    let before = job.committed().to_vec();
    job.update(&new, false)?;
    read(&mut job, 1)?;
    job.checkpoint()?;
    for insert in &case.new.inserts {
        let name = format!("Sink: o{}", insert.sink);
        let entry = report
            .entries
            .iter()
            .find(|entry| entry.operator == name)
            .unwrap();
        let written = Written {
            insert,
            former: case.old.inserts.iter().find(|former| former.sink == insert.sink),
            before: changes_of(insert.sink, &before),
            after: changes_of(insert.sink, &job.committed()[before.len()..]),
            is_filled: entry.outcome == StateOutcome::Filled,
            has_note: entry.note.is_some(),
            is_corrected: case.kinds.contains(&SMALLER_N),
        };
        if !is_right(case, &report, &written) {
            let entries = report
                .entries
                .iter()
                .map(|entry| format!("{} {} {:?}", entry.label(), entry.outcome.as_str(), entry.note));
            let entries = entries.collect::<Vec<_>>().join("\n");
            let Written { before, after, .. } = written;
            let changes = &case.changes;
            return Err(
                format!("{entries}\n{name} gets {before:?}\nand then {after:?}\nfrom {changes:#?}").into(),
            );
        }
    }
    Ok(Some(report))
}

/// How often the edits of one kind are accepted.
#[derive(Debug, Default)]
struct Acceptance {
    accepted: u64,
    /// In cases without another edit.
    drawn_alone: u64,
    accepted_alone: u64,
}

#[test]
fn every_edit_without_a_loss_gives_right_rows() {
    let (first, cases) = seeds(CASES);
    let (mut failures, mut accepted, mut filled) = (0, 0, 0);
    let mut kinds = BTreeMap::<&str, Acceptance>::new();
    for seed in first..first + cases {
        let case = case(seed);
        let outcome = std::panic::catch_unwind(|| run(&case, seed).map_err(|failure| failure.to_string()));
        match outcome.unwrap_or_else(|_| Err("the job panicked".to_owned())) {
            Ok(report) => {
                let (is_accepted, is_alone) = (report.is_some(), case.kinds.len() == 1);
                let mut entries = report.iter().flat_map(|report| &report.entries);
                filled += u64::from(entries.any(|entry| entry.outcome == StateOutcome::Filled));
                accepted += u64::from(is_accepted);
                for kind in case.kinds {
                    let counts = kinds.entry(kind).or_default();
                    counts.accepted += u64::from(is_accepted);
                    counts.drawn_alone += u64::from(is_alone);
                    counts.accepted_alone += u64::from(is_accepted && is_alone);
                }
            }
            Err(failure) => {
                println!(
                    "{}\nbecomes\n{}\n{failure}",
                    case.old.sql(false),
                    case.new.sql(true)
                );
                println!("repeat with HOLDFAST_TEST_SEED={seed} HOLDFAST_TEST_CASES=1\n");
                failures += 1;
                assert!(failures < FAILURES_MAX, "{failures} seeds up to {seed} fail");
            }
        }
    }
    println!("of {cases} edits {accepted} are accepted, and {filled} of those backfill; by kind {kinds:#?}");
    assert_eq!(failures, 0, "some of {cases} seeds fail");
    if cases < CASES {
        return;
    }
    assert!(
        accepted > cases / 3 && filled > cases / 50,
        "too few edits are accepted"
    );
    for (kind, counts) in kinds {
        let is_enough = !HARMLESS.contains(&kind) || 2 * counts.accepted_alone >= counts.drawn_alone;
        assert!(
            counts.accepted > 0 && is_enough,
            "too few edits of the kind '{kind}' are accepted"
        );
    }
}
