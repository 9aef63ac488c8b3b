//! Money is neither made nor lost: each transfer is two rows whose amounts cancel, so every total that becomes visible is
//! zero over an even number of rows, so is the running total over all that a reader sees at any moment, and all balances of
//! a window together are zero as soon as its accounts are complete.

use super::Case;
use super::eos::{Known, Lines, judge_watch};
use super::ops::ms;
use super::visible::{Change, Watch, watches};
use crate::history::{Checker, Event, Finding, Verdict};
use crate::model::oracle::WINDOW;
use std::collections::BTreeMap;

/// The checker.
pub struct Bank;

fn numbers(line: &str) -> Option<Vec<i64>> {
    line.split(',').map(|part| part.trim().parse().ok()).collect()
}

fn judge_total(case: &mut Case, job: &str, t: u64, line: &str) {
    case.count("totals");
    let Some(&[first, count, sum]) = numbers(line).as_deref() else {
        return case.violation(format!("job {job}: '{line}' is not a valid total"));
    };
    if sum != 0 || count % 2 != 0 {
        case.violation(format!(
            "job {job} at {:.1} ms: the window from {first} has {count} rows and the total {sum}",
            ms(t)
        ));
    }
}

/// Money in the totals of each file that is visible now.
#[derive(Default)]
struct Running(BTreeMap<String, i64>);

impl Running {
    fn appear(&mut self, case: &mut Case, job: &str, t: u64, file: &str, lines: &[&str]) {
        let money = |line: &&str| numbers(line).and_then(|n| n.get(2).copied()).unwrap_or(0);
        self.0.insert(file.to_owned(), lines.iter().map(money).sum());
        case.count("running totals");
        let total: i64 = self.0.values().sum();
        if total != 0 {
            case.violation(format!(
                "job {job} at {:.1} ms: the running total over {} files is {total}",
                ms(t),
                self.0.len()
            ));
        }
    }
}

/// Sums of the visible balances per window: rows and money.
#[derive(Default)]
struct Balances(BTreeMap<u64, (u64, i64)>);

impl Balances {
    fn add(&mut self, line: &str) {
        if let Some(&[_, first, count, sum]) = numbers(line).as_deref() {
            let window = u64::try_from(first).unwrap_or(0) / WINDOW;
            let (rows, money) = self.0.entry(window).or_default();
            *rows += u64::try_from(count).unwrap_or(0);
            *money += sum;
        }
    }

    fn judge(&self, case: &mut Case, job: &str, rows: u64) {
        for (window, (seen, money)) in &self.0 {
            let size = 2 * ((window + 1) * WINDOW).min(rows).saturating_sub(window * WINDOW);
            if *seen >= size && *money != 0 {
                case.violation(format!(
                    "job {job}: all accounts of window {window} together hold {money}"
                ));
            }
        }
    }
}

fn judge(case: &mut Case, watch: &Watch<'_>, known: &Known) {
    let oracle = watch.expect.text("oracle").unwrap_or_default();
    let rows = watch.expect.number("rows").unwrap_or(0);
    let mut lines = Lines::new(oracle, rows);
    let (mut balances, mut running) = (Balances::default(), Running::default());
    let ended = judge_watch(case, watch, known, |case, observation| {
        match &observation.change {
            Change::Visible { lines: new, .. } => {
                lines.appear(case, watch.job, observation, new);
                if oracle == "totals" {
                    running.appear(case, watch.job, observation.t, observation.file, new);
                }
                for line in new {
                    if oracle == "totals" {
                        judge_total(case, watch.job, observation.t, line);
                    } else {
                        balances.add(line);
                    }
                }
            }
            Change::Gone => {
                lines.vanish(observation.file);
                running.0.remove(observation.file);
            }
            Change::Changed | Change::Torn | Change::Unsynced => {}
        }
    });
    if !known.is_damaged() {
        balances.judge(case, watch.job, rows);
    }
    if ended {
        lines.finish(case, watch.job);
    }
}

impl Checker for Bank {
    fn name(&self) -> &'static str {
        "bank"
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        for watch in watches(history, "bank") {
            judge(&mut case, &watch, &Known::of(history, watch.job));
        }
        if case.violations() == 0 && case.counted("finished sinks") == 0 {
            return case.finish_as(
                self.name(),
                Verdict::Unknown,
                "no job ended: nothing can be said of completeness",
            );
        }
        case.finish(self.name(), "the total is constant", &["totals"])
    }
}
