//! Judges a sink's rows after a drill against runs of the same script without faults. Pure.
//!
//! The runs without faults differ in all that a cluster does not repeat: the clock, the timing of watermarks, and the order in
//! which rows arrive. What they agree on is the job's result, and a drill that differs in it is wrong. On the rest, a drill can
//! only be equal or unknown.

mod rounding;
#[cfg(test)]
mod tests;

use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::guarantee::SinkGuarantee;
use holdfast_fixtures::{Cells, FinalTable, RowDifference};
use std::collections::{BTreeMap, BTreeSet};

const NO_GUARANTEE: &str = "none, because the sink keeps no rows; the committed output is compared";

/// What a script writes without faults.
#[derive(Debug, Clone)]
pub struct Reference {
    pub sinks: Vec<SinkReference>,
    /// The rows of all input tables.
    pub input_rows: u64,
}

/// What one sink holds without faults.
#[derive(Debug, Clone)]
pub struct SinkReference {
    pub table: TableSpec,
    pub expected: FinalTable,
    /// The runs without faults that gave other rows, each with what was varied.
    pub variations: Vec<(Variation, FinalTable)>,
}

/// What makes a result differ between runs without faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Variation {
    ProcessingTime,
    LateRows,
    ArrivalOrder,
    Randomness,
}

impl Variation {
    /// The object of "the result depends on".
    #[must_use]
    pub fn describe(self) -> &'static str {
        match self {
            Self::ProcessingTime => "processing time",
            Self::LateRows => "which rows are late",
            Self::ArrivalOrder => "the order in which rows arrive",
            Self::Randomness => "random values",
        }
    }
}

/// The verdict on rows, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowVerdict {
    /// The rows equal those of the run without faults.
    Exact,
    /// No row is missing, and the sink's guarantee allows the surplus ones.
    AtLeastOnce,
    /// The rows differ, and so do those of runs without faults.
    Unknown,
    Wrong,
}

impl RowVerdict {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Exact => "exact",
            Self::AtLeastOnce => "at-least-once",
            Self::Unknown => "unknown",
            Self::Wrong => "wrong",
        }
    }
}

/// The verdict on one sink.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SinkVerdict {
    pub table: String,
    pub verdict: RowVerdict,
    /// The delivery guarantee of the real sink, as `EXPLAIN` words it.
    pub guarantee: &'static str,
    /// The rows that the sink holds after the drill.
    pub rows: usize,
    /// Why the verdict is not exact.
    pub reason: Option<String>,
    /// The columns of `difference`. If the result varies without faults, a wrong sink has only the columns that do not vary.
    pub columns: Vec<String>,
    /// The rows that show the verdict.
    pub difference: RowDifference,
}

/// Judges the rows that a sink holds after a drill.
#[must_use]
pub fn judge(reference: &SinkReference, actual: &FinalTable) -> SinkVerdict {
    let SinkReference { table, expected, .. } = reference;
    let verdict = |verdict, reason, columns: &[String], difference| SinkVerdict {
        table: table.name.clone(),
        verdict,
        guarantee: table.guarantee.describe().unwrap_or(NO_GUARANTEE),
        rows: actual.rows.len(),
        reason,
        columns: columns.to_vec(),
        difference,
    };
    let all = &expected.columns;
    let difference = expected.difference(actual);
    if difference.is_empty() {
        return verdict(RowVerdict::Exact, None, all, difference);
    }
    if repeats_retractions(table) && !difference.missing.is_empty() {
        let reason = "a replay repeats this sink's retractions, which can cancel a row; make the sink exactly-once or keyed";
        return verdict(RowVerdict::Unknown, Some(reason.to_owned()), all, difference);
    }
    let stable = stable_columns(reference, &varied_runs(reference, |_| true));
    let violation = stable
        .as_deref()
        .and_then(|columns| violation_in(reference, actual, columns))
        .or_else(|| violation_beside_late_rows(reference, actual));
    if let Some((columns, wrong)) = violation {
        let reason = wrong_reason(&wrong, &columns, all);
        return verdict(RowVerdict::Wrong, Some(reason), &columns, wrong);
    }
    if forbidden(table, expected, difference.clone()).is_empty() {
        let reason = surplus_reason(expected, &difference.unexpected);
        return verdict(RowVerdict::AtLeastOnce, Some(reason), all, difference);
    }
    let reason = unknown_reason(reference, stable.as_deref());
    verdict(RowVerdict::Unknown, Some(reason), all, difference)
}

/// The columns in which these runs agree with the expected one, taken together. `None` if even their numbers of rows differ.
fn stable_columns(reference: &SinkReference, runs: &[&FinalTable]) -> Option<Vec<String>> {
    let SinkReference { table, expected, .. } = reference;
    let agree_on = |columns: &[String]| {
        let expected = expected.project(columns);
        runs.iter()
            .all(|run| rounding::difference(table, &expected, &run.project(columns)).is_empty())
    };
    if runs.iter().any(|run| run.rows.len() != expected.rows.len()) {
        return None;
    }
    if runs.is_empty() || agree_on(&expected.columns) {
        return Some(expected.columns.clone());
    }
    let mut stable = Vec::new();
    for column in &expected.columns {
        stable.push(column.clone());
        if !agree_on(&stable) {
            stable.pop();
        }
    }
    Some(stable)
}

/// The runs without faults that gave other rows for one of the wanted causes.
fn varied_runs(reference: &SinkReference, is_wanted: impl Fn(Variation) -> bool) -> Vec<&FinalTable> {
    let wanted = reference.variations.iter().filter(|(cause, _)| is_wanted(*cause));
    wanted.map(|(_, run)| run).collect()
}

/// The rows that break the sink's guarantee in these columns, if there are any.
fn violation_in(
    reference: &SinkReference,
    actual: &FinalTable,
    columns: &[String],
) -> Option<(Vec<String>, RowDifference)> {
    let expected = reference.expected.project(columns);
    let difference = rounding::difference(&reference.table, &expected, &actual.project(columns));
    let wrong = forbidden(&reference.table, &expected, difference);
    (!wrong.is_empty()).then(|| (columns.to_vec(), wrong))
}

/// In the columns that only lateness varies: the rows that every run has, and that the drill has lost or repeated.
///
/// The runs drop the most and the fewest late rows, so no late row touches such a row. Under any other variation, a few runs
/// can share a row by chance.
fn violation_beside_late_rows(
    reference: &SinkReference,
    actual: &FinalTable,
) -> Option<(Vec<String>, RowDifference)> {
    let late_runs = varied_runs(reference, |cause| cause == Variation::LateRows);
    if late_runs.is_empty() {
        return None;
    }
    let other_runs = varied_runs(reference, |cause| cause != Variation::LateRows);
    let columns = stable_columns(reference, &other_runs)?;
    let table = &reference.table;
    let expected = reference.expected.project(&columns);
    let difference_of = |run: &FinalTable| rounding::difference(table, &expected, &run.project(&columns));
    let mut shared = counts(&expected);
    let are_distinct = shared.len() == expected.rows.len();
    // Equal rows may stem from different windows, of which late rows add one and remove another.
    shared.retain(|_, count| *count == 1);
    for difference in late_runs.into_iter().map(difference_of) {
        for row in difference.missing.iter().chain(&difference.unexpected) {
            shared.remove(row);
        }
    }
    let mut wrong = difference_of(actual);
    wrong.missing.retain(|row| shared.contains_key(row));
    // Without a key, a window that has lost some late rows can equal a shared row by chance.
    wrong
        .unexpected
        .retain(|row| are_distinct && shared.contains_key(row));
    let wrong = forbidden(table, &expected, wrong);
    (!wrong.is_empty()).then_some((columns, wrong))
}

fn counts(table: &FinalTable) -> BTreeMap<&Cells, usize> {
    let mut counts = BTreeMap::new();
    for row in &table.rows {
        *counts.entry(row).or_default() += 1;
    }
    counts
}

/// Whether the sink appends a changelog at least once. Its reader then keeps rows that were replaced since.
fn repeats_retractions(table: &TableSpec) -> bool {
    matches!(
        table.guarantee,
        SinkGuarantee::AtLeastOnce | SinkGuarantee::HeldAtLeastOnce
    ) && !table.gets_only_inserts
}

/// The part of a difference that the sink's guarantee does not allow.
fn forbidden(table: &TableSpec, expected: &FinalTable, mut difference: RowDifference) -> RowDifference {
    match table.guarantee {
        SinkGuarantee::Transactional
        | SinkGuarantee::Overwritten
        | SinkGuarantee::Held
        | SinkGuarantee::None => {}
        SinkGuarantee::Unprotected => difference.unexpected.clear(),
        _ if repeats_retractions(table) => difference.unexpected.clear(),
        SinkGuarantee::AtLeastOnce | SinkGuarantee::HeldAtLeastOnce => {
            let known: BTreeSet<&Cells> = expected.rows.iter().collect();
            difference.unexpected.retain(|row| !known.contains(row));
        }
    }
    difference
}

fn rows(count: usize) -> String {
    format!("{count} row{}", if count == 1 { "" } else { "s" })
}

fn wrong_reason(wrong: &RowDifference, compared: &[String], all: &[String]) -> String {
    let counts = format!(
        "{} missing, {} unexpected",
        rows(wrong.missing.len()),
        wrong.unexpected.len()
    );
    match compared.len() == all.len() {
        true => counts,
        false => format!("{counts}; only what does not vary without faults was compared"),
    }
}

fn surplus_reason(expected: &FinalTable, surplus: &[Cells]) -> String {
    let known: BTreeSet<&Cells> = expected.rows.iter().collect();
    let duplicates = surplus.iter().filter(|row| known.contains(row)).count();
    let left = match surplus.len() - duplicates {
        0 => String::new(),
        left => format!(", {left} left by failed attempts"),
    };
    format!("{} duplicated{left}, none missing", rows(duplicates))
}

fn unknown_reason(reference: &SinkReference, stable: Option<&[String]>) -> String {
    let causes: BTreeSet<Variation> = reference.variations.iter().map(|(cause, _)| *cause).collect();
    let causes: Vec<&str> = causes.into_iter().map(Variation::describe).collect();
    let depends = format!("the result depends on {}", causes.join(", and on "));
    match stable {
        Some(stable) if stable.len() == reference.expected.columns.len() => {
            "floating-point values differ in their last digits, as sums do when rows arrive in another order"
                .to_owned()
        }
        Some([]) | None => depends,
        Some(stable) => format!(
            "{depends}; no row is missing or wrong in the columns {}",
            stable.join(", ")
        ),
    }
}
