//! All coordinators hold the same state: what each answers from its own memory after healing is the same for every key, and no
//! coordinator has found another one's digest to differ. And none lags behind for ever.

use super::Case;
use super::faults::healed_at;
use super::ops::{Op, ms, ops};
use crate::history::{Checker, Event, Finding, Nanos};
use holdfast_common::markers::STATE_DIVERGED;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// So long after healing, and after its acknowledgement, every coordinator has applied a write, in nanoseconds.
const CAUGHT_UP: Nanos = 30_000_000_000;

/// How long the workload asks one coordinator after another that does not answer, a little less than it means to.
const A_WHILE: Nanos = 9_000_000_000;
/// The same for the first of them.
const LONG: Nanos = 25_000_000_000;

/// The checker.
pub struct Digests;

/// The workload asks a coordinator that lags behind again and again; what counts is its last answer.
fn judge_lag(case: &mut Case, all: &[Op<'_>], healed: Nanos) {
    let mut last: BTreeMap<&str, &Op<'_>> = BTreeMap::new();
    for op in all.iter().filter(|op| op.f == "final" && op.is_ok()) {
        if let Some(node) = op.text("node") {
            last.insert(node, op);
        }
    }
    for (node, op) in last.into_iter().filter(|(_, op)| op.start >= healed + CAUGHT_UP) {
        let old = |w: &&Op<'_>| ["write", "cas"].contains(&w.f) && w.is_ok() && w.end + CAUGHT_UP <= op.start;
        let acknowledged = all.iter().filter(old).filter_map(|w| w.number("revision")).max();
        let applied = op.number("applied").unwrap_or(0);
        if let Some(acknowledged) = acknowledged.filter(|revision| *revision > applied) {
            case.violation(format!(
                "{node} has applied {applied} and not {acknowledged}, {:.0} ms after healing",
                ms(op.start - healed)
            ));
        }
    }
}

/// Whether a coordinator that never answered was asked for long enough: for longer than it may need to find its way back,
/// or for a while after that.
fn is_silent(first: Nanos, last: Nanos, healed: Nanos) -> bool {
    let asked = last - first;
    last >= healed + CAUGHT_UP && (asked >= LONG || asked >= A_WHILE && first >= healed + CAUGHT_UP)
}

fn judge_silence(case: &mut Case, all: &[Op<'_>], history: &[Event], healed: Nanos) {
    let mut asked: BTreeMap<&str, (Nanos, Nanos, bool)> = BTreeMap::new();
    for op in all.iter().filter(|op| op.f == "final") {
        if let Some(node) = op.text("node") {
            let (_, last, answered) = asked.entry(node).or_insert((op.start, op.start, false));
            *last = op.start.max(*last);
            *answered |= op.is_ok();
        }
    }
    // One that loses power at a crash point stops itself, and may come there after the end of all faults.
    let stops = history
        .iter()
        .filter(|e| e.f == "stubborn" && e.value.get("stopped").and_then(Value::as_bool) == Some(true));
    let stopped: BTreeSet<&str> = stops.map(|e| e.process.trim_start_matches("node:")).collect();
    for (node, (first, last, answered)) in asked {
        if !answered && !stopped.contains(node) && is_silent(first, last, healed) {
            case.violation(format!(
                "{node} has answered nothing from {:.0} to {:.0} ms after healing",
                ms(first.saturating_sub(healed)),
                ms(last - healed)
            ));
        }
    }
}

impl Checker for Digests {
    fn name(&self) -> &'static str {
        "digests"
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let all = ops(history, "register");
        let mut keys: BTreeMap<&str, Vec<&Op<'_>>> = BTreeMap::new();
        for op in all.iter().filter(|op| op.f == "final" && op.is_ok()) {
            case.count("answers");
            if let Some(key) = op.text("key") {
                keys.entry(key).or_default().push(op);
            }
        }
        for (key, answers) in keys {
            case.count("keys");
            // One that lags behind still is asked again by the workload; what it answers now may be old, never different.
            let newest = answers
                .iter()
                .filter_map(|a| a.number("revision"))
                .max()
                .unwrap_or(0);
            let caught_up = answers
                .iter()
                .filter(|a| a.number("applied").unwrap_or(0) >= newest);
            let states: BTreeSet<(Option<&str>, Option<u64>)> = caught_up
                .map(|a| (a.text("value"), a.number("revision")))
                .collect();
            if states.len() > 1 {
                case.violation(format!("key {key} differs between coordinators: {states:?}"));
            }
        }
        let healed = healed_at(history).unwrap_or(0);
        judge_lag(&mut case, &all, healed);
        judge_silence(&mut case, &all, history, healed);
        // Coordinators compare their digests themselves while they run, and say so in their logs if they differ.
        let starts = history
            .iter()
            .filter(|e| e.workload == "cluster" && e.f == "start");
        case.add(
            "coordinators started",
            starts.filter(|e| e.process.starts_with("node:c")).count() as u64,
        );
        let differs = |line: &&str| line.contains(STATE_DIVERGED);
        for event in history.iter().filter(|e| e.workload == "cluster") {
            let text = event.text("line").or(event.error.as_deref()).filter(differs);
            if let Some(text) = text {
                case.violation(format!("{}: {text}", event.process));
            }
        }
        case.finish(
            self.name(),
            "coordinators hold the same state",
            &["answers", "coordinators started"],
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::events::{event, note};
    use super::*;
    use crate::history::{Kind, Verdict};

    const SECOND: Nanos = 1_000_000_000;

    /// Healed in the tenth second, a write in the given one, and what a follower has applied, by second.
    fn follower(written: Nanos, answers: &[(Nanos, u64)]) -> Verdict {
        let op = |t: Nanos, f: &str, number: u64| {
            let invoke = event(t * SECOND, "kv-0.0", Kind::Invoke, "register", f, number);
            let answer = event(t * SECOND + 1, "kv-0.0", Kind::Ok, "register", f, number);
            (invoke.with("key", "k").with("node", "c2"), answer)
        };
        let (invoke, answer) = op(written, "write", 1);
        let healed = note(10 * SECOND, "nemesis", "nemesis", "healed");
        let mut history = vec![healed, invoke, answer.with("revision", 50)];
        for (number, (t, applied)) in (2..).zip(answers) {
            let (invoke, answer) = op(*t, "final", number);
            history.extend([invoke, answer.with("revision", 1).with("applied", *applied)]);
        }
        history.sort_by_key(|event| event.t);
        Digests.check(&history).verdict
    }

    #[test]
    fn a_coordinator_that_never_catches_up_is_found() {
        assert_eq!(follower(12, &[(15, 7), (45, 7)]), Verdict::Invalid);
    }

    #[test]
    fn a_coordinator_that_never_answers_is_found() {
        let asked = |t: Nanos, kind: Kind, number: u64| {
            let invoke = event(t * SECOND, "kv-0.0", Kind::Invoke, "register", "final", number);
            let answer = event(t * SECOND + 1, "kv-0.0", kind, "register", "final", number);
            [invoke.with("key", "k").with("node", "c2"), answer]
        };
        let judge = |last: Kind| {
            let mut history = vec![
                note(SECOND, "nemesis", "nemesis", "healed"),
                note(SECOND, "node:c2", "cluster", "start"),
            ];
            history.extend(asked(2, Kind::Fail, 1));
            history.extend(asked(32, last, 2));
            Digests.check(&history).verdict
        };
        assert_eq!(judge(Kind::Fail), Verdict::Invalid);
        assert_eq!(judge(Kind::Ok), Verdict::Valid);
    }

    #[test]
    fn a_coordinator_may_lag_behind_for_a_while() {
        assert_eq!(follower(12, &[(15, 7)]), Verdict::Valid, "just healed");
        assert_eq!(
            follower(12, &[(15, 7), (41, 7), (45, 50)]),
            Verdict::Valid,
            "late, but there"
        );
        assert_eq!(follower(40, &[(45, 7)]), Verdict::Valid, "just written");
    }
}
