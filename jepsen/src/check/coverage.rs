//! Whether a run could have shown anything: faults that bit, operations that were answered. A run without is vacuous, not
//! valid.
//!
//! And its opposite, [`Control`]: in a run without faults nothing may fail at all, unless the machine itself stalled.

use super::Case;
use super::events::STALL;
use super::faults::{Band, bands};
use super::ops::{Op, ops};
use crate::history::{Checker, Event, Finding, Kind, Nanos, Verdict};

/// How the reason of a refusal begins that every coordinator but one gives: no failure.
pub const NOT_THE_LEADER: &str = "not the leader: ";

/// How a control run counts what failed while the machine stalled.
const HELD_UP: &str = "failures while the machine stalled";

/// The checker of runs with faults.
pub struct Coverage;

/// The checker of runs without.
pub struct Control;

/// The highest term that any coordinator reported before and after a moment.
fn terms(cluster: &[Op<'_>], t: u64) -> (u64, u64) {
    let term = |op: &Op<'_>| op.number("term").unwrap_or(0);
    let before = cluster
        .iter()
        .filter(|op| op.is_ok() && op.end <= t)
        .map(term)
        .max()
        .unwrap_or(0);
    let after = cluster
        .iter()
        .filter(|op| op.is_ok() && op.start >= t)
        .map(term)
        .max()
        .unwrap_or(0);
    (before, after)
}

/// Long enough for any timing profile to elect: shorter pauses and partitions need not be noticed.
const NOTICED_NS: u64 = 3_000_000_000;

/// Whether an installed fault had the effect that its name promises; `None` if that cannot be told.
fn bit(band: &Band, history: &[Event], cluster: &[Op<'_>]) -> Option<bool> {
    if band.effect == Some(false) {
        return band.effect;
    }
    let ended = |target: &String| {
        let process = format!("node:{target}");
        let exits = history
            .iter()
            .filter(|e| e.workload == "cluster" && e.f == "exit" && e.process == process);
        exits
            .map(|e| e.t)
            .any(|t| t + 1_000_000_000 >= band.start && t <= band.end + 1_000_000_000)
    };
    let kills = ["kill-", "term-", "power-loss"]
        .iter()
        .any(|word| band.name.starts_with(word));
    if kills && !band.targets.is_empty() {
        return Some(band.targets.iter().any(ended));
    }
    let unseats = ["partition-leader", "pause-leader", "freeze-leader"].contains(&band.name.as_str());
    if unseats && band.end - band.start >= NOTICED_NS && !cluster.is_empty() {
        let (before, after) = terms(cluster, band.start);
        return Some(before == 0 || after > before);
    }
    band.effect
}

impl Checker for Coverage {
    fn name(&self) -> &'static str {
        "coverage"
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let bands = bands(history);
        let mut cluster = ops(history, "catalogue");
        cluster.retain(|op| op.f == "cluster");
        for band in &bands {
            case.count(&format!("faults {}", band.outcome));
            if !band.installed() {
                continue;
            }
            case.count(&format!("fault {}", band.name));
            match bit(band, history, &cluster) {
                Some(true) => case.count("faults that bit"),
                Some(false) => {
                    case.count("faults without effect");
                    case.add_note(format!("{} on {:?} had no effect", band.name, band.targets));
                }
                None => {}
            }
        }
        let answered = history.iter().filter(|e| e.kind == Kind::Ok).count() as u64;
        case.add("operations answered", answered);
        case.add(
            "rows seen files",
            history.iter().filter(|e| e.f == "visible").count() as u64,
        );
        let planned = history
            .iter()
            .any(|e| e.workload == "nemesis" && e.f == "control");
        let installed = case.counted("faults installed");
        let without_effect = case.counted("faults without effect");
        let (verdict, summary) = if answered == 0 {
            (Verdict::Unknown, "no operation was answered")
        } else if planned {
            (Verdict::Valid, "a control run")
        } else if installed == 0 {
            (Verdict::Unknown, "no fault was installed")
        } else if without_effect == installed {
            (Verdict::Unknown, "no fault had an effect")
        } else {
            (Verdict::Valid, "faults were installed and operations answered")
        };
        case.finish_as(self.name(), verdict, summary)
    }
}

/// When the machine stalled: from, until.
pub(super) fn stalls(history: &[Event]) -> Vec<(Nanos, Nanos)> {
    let stalls = history.iter().filter(|e| e.workload == "harness" && e.f == STALL);
    stalls.map(|e| (e.t, e.number("until").unwrap_or(e.t))).collect()
}

/// What went wrong between two moments, or, if the machine stalled then, what no process can be blamed for.
fn blame(case: &mut Case, stalls: &[(Nanos, Nanos)], from: Nanos, to: Nanos, what: String) {
    if stalls.iter().any(|(begun, until)| *begun <= to && *until >= from) {
        case.count(HELD_UP);
        return case.add_note(format!("while the machine stalled: {what}"));
    }
    case.violation(what);
}

impl Checker for Control {
    fn name(&self) -> &'static str {
        "control"
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        if bands(history).iter().any(Band::installed) {
            return case.finish_as(
                self.name(),
                Verdict::Unknown,
                "faults were installed: this is not a control run",
            );
        }
        let stalls = stalls(history);
        for workload in ["register", "jobs"] {
            for op in ops(history, workload) {
                case.count("operations");
                let reason = op.done.and_then(|d| d.error.as_deref()).unwrap_or_default();
                let expected = op.number("mismatch").is_some() || reason.starts_with(NOT_THE_LEADER);
                // A repeated request has had its effect before, whichever coordinator refuses it now.
                let refused = (op.kind == Kind::Fail || op.f == "repeat") && expected;
                if let Some(done) = op.done.filter(|_| !op.is_ok() && !refused) {
                    let what = format!("failed without a fault: {}", op.describe());
                    blame(&mut case, &stalls, op.start, done.t, what);
                }
            }
        }
        let all = ops(history, "catalogue");
        for op in all
            .iter()
            .filter(|op| op.f == "job" && op.number("attempt").unwrap_or(0) > 1)
        {
            let what = format!("a restart without a fault: {}", op.describe());
            blame(&mut case, &stalls, 0, op.start, what);
        }
        let terms: std::collections::BTreeSet<u64> = all
            .iter()
            .filter(|op| op.f == "cluster" && op.number("leader").is_some())
            .filter_map(|op| op.number("term"))
            .collect();
        if terms.len() > 1 {
            let what = format!("elections without a fault: terms {terms:?}");
            blame(&mut case, &stalls, 0, Nanos::MAX, what);
        }
        if case.violations() == 0 && case.counted(HELD_UP) > 0 {
            return case.finish_as(self.name(), Verdict::Unknown, "the machine itself stalled");
        }
        case.finish(self.name(), "nothing fails without a fault", &["operations"])
    }
}

#[cfg(test)]
mod tests {
    use super::super::events::{event, note};
    use super::*;

    #[test]
    fn what_fails_while_the_machine_stands_still_is_nobodys_fault() {
        let verdict = |stall: Option<(Nanos, Nanos)>| {
            let mut history = vec![
                event(100, "kv-1", Kind::Invoke, "register", "write", 1),
                event(200, "kv-1", Kind::Info, "register", "write", 1).because("no answer within 1s"),
            ];
            history.extend(
                stall.map(|(from, until)| note(from, "machine", "harness", STALL).with("until", until)),
            );
            Control.check(&history).verdict
        };
        assert_eq!(verdict(None), Verdict::Invalid);
        assert_eq!(verdict(Some((50, 120))), Verdict::Unknown);
        assert_eq!(verdict(Some((201, 300))), Verdict::Invalid, "it came too late");
    }
}
