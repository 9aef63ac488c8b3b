//! Kafka → window → Kafka, judged by what Kafka's own tools printed: a reader of committed records gets every window's row
//! exactly once and with the right values, and no transaction stays open.
//!
//! The input is the numbers from 0. A result has the least number `f`, the count `c` and the sum `s` of the numbers that share
//! a window and a key. The job is cancelled while rows flow: results of numbers below `due` must be there, later ones may.

use super::Case;
use super::catalogue::by_job;
use super::faults::healed_at;
use super::ops::{ms, ops};
use crate::history::{Checker, Event, Finding, Nanos, Verdict};
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The workload of the following notes.
pub(crate) const WORKLOAD: &str = "kafka";
/// A round of faults begins.
pub(crate) const ROUND: &str = "round";
/// The job has committed new rows after a round.
pub(crate) const RECOVERED: &str = "recovered";
/// `lines` that a consumer of the output's partition 0 printed while faults went on.
pub(crate) const SEEN: &str = "seen";
/// The `lines` of both topics in the end, and `due`.
pub(crate) const READ: &str = "read";
/// The job has ended in a `state`.
pub(crate) const ENDED: &str = "job-ended";
/// After the job's end: the rows of `list` and of `hanging`; `commits` and `aborts` in the output's partition 0.
pub(crate) const TRANSACTIONS: &str = "transactions";

/// Numbers in a window.
pub(crate) const WINDOW: u64 = 10;
/// A number's key is its remainder by this.
pub(crate) const KEYS: u64 = 5;
/// A run with a longer round has no verdict: the job or Kafka stalled, and the history does not tell which.
const ROUND_MAX: Nanos = 60_000_000_000;

/// A record of either topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub(crate) enum Record {
    Input { n: u64 },
    Output { f: u64, c: u64, s: u64 },
}

impl Record {
    /// Reads a line of the consumer.
    pub(crate) fn read(line: &str) -> Option<Self> {
        serde_json::from_str(line.rsplit('\t').next()?).ok()
    }
}

/// The result that a number belongs to.
fn result_of(n: u64) -> Record {
    let start = n - n % WINDOW;
    let members = (start..start.saturating_add(WINDOW)).filter(|other| other % KEYS == n % KEYS);
    Record::Output {
        f: members.clone().min().unwrap_or(n),
        c: members.clone().count() as u64,
        s: members.fold(0, u64::wrapping_add),
    }
}

/// The `f` of every result that must be there.
pub(crate) fn due_results(due: u64) -> impl Iterator<Item = u64> {
    (0..due).filter(|n| n % WINDOW < KEYS)
}

/// Whether a row of `TransactionsCommand list` shows a transaction that has not ended.
pub(crate) fn is_open(row: &str) -> bool {
    !["Empty", "CompleteCommit", "CompleteAbort"]
        .iter()
        .any(|state| row.ends_with(state))
}

fn notes<'h>(history: &'h [Event], f: &'h str) -> impl Iterator<Item = &'h Event> {
    history.iter().filter(move |e| e.workload == WORKLOAD && e.f == f)
}

fn texts<'e>(event: &'e Event, name: &str) -> impl Iterator<Item = &'e str> + use<'e> {
    let list = event.value.get(name).and_then(Value::as_array);
    list.into_iter().flatten().filter_map(Value::as_str)
}

/// The checker.
pub struct Transactions;

impl Checker for Transactions {
    fn name(&self) -> &'static str {
        WORKLOAD
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        for failed in notes(history, ENDED).filter(|e| e.text("state") != Some("CANCELED")) {
            case.violation(format!(
                "the job ended by itself: {}",
                failed.error.as_deref().unwrap_or_default()
            ));
        }
        let judged = [judge_transactions, judge_rows, judge_progress].map(|judge| judge(&mut case, history));
        match judged.into_iter().find_map(Result::err) {
            Some(doubt) if case.violations() == 0 => case.finish_as(WORKLOAD, Verdict::Unknown, doubt),
            _ => case.finish(WORKLOAD, "every row once, no transaction open", &["rows out"]),
        }
    }
}

/// An error says why there is no verdict.
type Judged = Result<(), String>;

fn violations(case: &mut Case, what: &str, found: impl Iterator<Item = impl std::fmt::Display>) {
    case.add(what, 0);
    for one in found {
        case.count(what);
        case.violation(format!("{what}: {one}"));
    }
}

fn judge_rows(case: &mut Case, history: &[Event]) -> Judged {
    let read = notes(history, READ).next().ok_or("the topics were not read")?;
    let due = read.number("due").unwrap_or(0);
    // Lines carry partition and offset: a record that the consumer printed twice counts once, one written twice does not.
    let lines: BTreeSet<&str> = texts(read, "lines").collect();
    let (mut input, mut wrong) = (Vec::new(), Vec::new());
    let mut output: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    for line in &lines {
        match Record::read(line) {
            Some(Record::Input { n }) => input.push(n),
            Some(record @ Record::Output { f, .. }) if record == result_of(f) => {
                output.entry(f).or_default().push(line)
            }
            _ => wrong.push(line),
        }
    }
    input.sort_unstable();
    if !input.iter().copied().filter(|n| *n < due).eq(0..due) {
        return Err(format!(
            "the input topic does not hold each number below {due} once"
        ));
    }
    case.add("rows in", input.len() as u64);
    case.add("rows out", output.len() as u64);
    violations(case, "rows wrong", wrong.iter());
    violations(
        case,
        "rows duplicated",
        output.values().flat_map(|copies| copies.iter().skip(1)),
    );
    violations(
        case,
        "rows lost",
        due_results(due).filter(|f| !output.contains_key(f)),
    );
    let seen = notes(history, SEEN).flat_map(|event| texts(event, "lines"));
    violations(case, "rows withdrawn", seen.filter(|line| !lines.contains(line)));
    Ok(())
}

fn judge_transactions(case: &mut Case, history: &[Event]) -> Judged {
    let reported = notes(history, TRANSACTIONS)
        .next()
        .ok_or("transactions were not listed")?;
    violations(
        case,
        "transactions open",
        texts(reported, "list").filter(|row| is_open(row)),
    );
    violations(case, "transactions hanging", texts(reported, "hanging"));
    for name in ["commits", "aborts"] {
        case.add(name, reported.number(name).unwrap_or(0));
    }
    texts(reported, "list")
        .next()
        .ok_or("Kafka lists no transaction of the job")?;
    Ok(())
}

fn judge_progress(case: &mut Case, history: &[Event]) -> Judged {
    let polls = ops(history, "catalogue");
    case.add("restarts", 0);
    for details in by_job(&polls, "job").values() {
        let attempts = details.iter().filter_map(|op| op.number("attempt"));
        case.add("restarts", attempts.max().unwrap_or(0).saturating_sub(1));
    }
    case.add("rounds recovered", notes(history, RECOVERED).count() as u64);
    // The end of the phase cuts the last round short.
    let ends = notes(history, RECOVERED).map(|e| e.t).chain(healed_at(history));
    let lengths = notes(history, ROUND)
        .zip(ends)
        .map(|(round, end)| end.saturating_sub(round.t));
    let longest = lengths.max().unwrap_or(0);
    case.add_note(format!("the longest round took {:.0} ms", ms(longest)));
    if longest > ROUND_MAX {
        return Err(format!("a round took {:.0} ms to new output", ms(longest)));
    }
    for (name, least) in [("rounds recovered", 2), ("commits", 2), ("restarts", 1)] {
        if case.counted(name) < least {
            return Err(format!("too few {name} between the faults"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::check::events::{event, note};
    use crate::history::Kind;

    fn row(offset: u64, f: u64, c: u64) -> String {
        format!(
            "Partition:0\tOffset:{offset}\t{{\"f\":{f},\"c\":{c},\"s\":{}}}",
            2 * f + 5
        )
    }

    fn good() -> Vec<Event> {
        let input = (0..160).map(|n| format!("Partition:0\tOffset:{n}\t{{\"n\":{n}}}"));
        let output = (0..5).chain(10..15).map(|f| row(f, f, 2));
        let at = |t, f| note(t, "harness", WORKLOAD, f);
        vec![
            at(1, ROUND),
            at(2, SEEN).with("lines", vec![row(3, 3, 2)]),
            at(3, RECOVERED),
            at(4, ROUND),
            at(5, RECOVERED),
            event(6, "observer", Kind::Invoke, "catalogue", "job", 1).with("job", "a"),
            event(7, "observer", Kind::Ok, "catalogue", "job", 1)
                .with("job", "a")
                .with("attempt", 3),
            at(8, ENDED).with("state", "CANCELED"),
            at(9, READ)
                .with("due", 20)
                .with("lines", input.chain(output).collect::<Vec<_>>()),
            at(10, TRANSACTIONS)
                .with("list", vec!["a 1 7 CompleteCommit", "b 2 8 Empty"])
                .with("hanging", Vec::<String>::new())
                .with("commits", 4),
        ]
    }

    /// The finding after a change to one list of the good history.
    fn changed(f: &str, list: &str, change: impl FnOnce(&mut Vec<Value>)) -> Finding {
        let mut history = good();
        let event = history.iter_mut().find(|e| e.f == f).unwrap();
        change(event.value.get_mut(list).unwrap().as_array_mut().unwrap());
        Transactions.check(&history)
    }

    #[test]
    fn a_good_history_is_valid_also_with_a_record_read_again_or_not_yet_due() {
        for line in [row(3, 3, 2), row(100, 100, 2)] {
            let finding = changed(READ, "lines", |lines| lines.push(line.into()));
            assert_eq!(finding.verdict, Verdict::Valid, "{finding:?}");
            assert_eq!(finding.counts["restarts"], 2);
        }
    }

    #[test]
    fn a_lost_row_is_noticed() {
        let finding = changed(READ, "lines", |lines| drop(lines.pop()));
        assert_eq!(
            (finding.verdict, finding.counts["rows lost"]),
            (Verdict::Invalid, 1)
        );
    }

    #[test]
    fn doubled_and_wrong_rows_and_open_and_hanging_transactions_are_noticed() {
        for (f, list, line, count) in [
            (READ, "lines", row(77, 3, 2), "rows duplicated"),
            (READ, "lines", row(77, 100, 6), "rows wrong"),
            (READ, "lines", row(77, 7, 2), "rows wrong"),
            (READ, "lines", "Partition:0\tOffset:77\tnull".into(), "rows wrong"),
            (SEEN, "lines", row(77, 4, 2), "rows withdrawn"),
            (TRANSACTIONS, "list", "c 1 9 Ongoing".into(), "transactions open"),
            (
                TRANSACTIONS,
                "hanging",
                "out 0 9 0 1 77".into(),
                "transactions hanging",
            ),
        ] {
            let finding = changed(f, list, |lines| lines.push(line.into()));
            assert_eq!(
                (finding.verdict, finding.counts[count]),
                (Verdict::Invalid, 1),
                "{count}"
            );
        }
    }

    #[test]
    fn a_failed_job_is_invalid_whatever_else_is_missing() {
        let failed = note(1, "harness", WORKLOAD, ENDED).with("state", "FAILED");
        assert_eq!(Transactions.check(&[failed]).verdict, Verdict::Invalid);
    }

    #[test]
    fn a_run_without_progress_or_evidence_has_no_verdict() {
        for missing in [RECOVERED, "job", READ, TRANSACTIONS] {
            let mut history = good();
            history.retain(|e| e.f != missing);
            assert_eq!(
                Transactions.check(&history).verdict,
                Verdict::Unknown,
                "{missing}"
            );
        }
        let mut stuck = good();
        stuck.extend([
            note(11, "harness", WORKLOAD, ROUND),
            note(2 * ROUND_MAX, "nemesis", "nemesis", "healed"),
        ]);
        assert_eq!(Transactions.check(&stuck).verdict, Verdict::Unknown);
        assert_eq!(
            changed(READ, "lines", |lines| drop(lines.remove(0))).verdict,
            Verdict::Unknown
        );
        assert_eq!(
            changed(TRANSACTIONS, "list", Vec::clear).verdict,
            Verdict::Unknown
        );
    }
}
