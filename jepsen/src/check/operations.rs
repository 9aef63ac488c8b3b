//! Savepoints, restores, updates and rescales come to an end, and the end that they report is true. A completed savepoint is
//! whole after all faults. The workloads' own checkers judge the rows.
//!
//! The nemesis notes each operation when it has ended, under its name: the workload's `name`, the `job`, `since`, `status`,
//! and where they apply `checkpoint`, `location`, the restored job as `successor`, the parallelism `from` and `to`, and
//! `as_told`: whether the job then had the script or the parallelism that the status implies.

use super::Case;
use super::faults::{Band, bands};
use super::ops::{ms, ops};
use crate::history::{Checker, Event, Finding, Verdict};
use crate::plan::operations::Operation;
use serde_json::Value;

/// The workload of the notes, and the checker's name.
pub(crate) const OPERATIONS: &str = "operations";
/// The statuses: the product's two, a request that was not accepted, and no end long after healing.
pub(crate) const COMPLETED: &str = "COMPLETED";
pub(crate) const FAILED: &str = "FAILED";
pub(crate) const REFUSED: &str = "REFUSED";
pub(crate) const STUCK: &str = "STUCK";
/// An observer's reading of the savepoint at a `location`. The answer is that of `fetch`, with the `checkpoint`.
pub(crate) const READ_SAVEPOINT: &str = "read-savepoint";

/// Faults may fail an operation. One that has failed so often and never succeeded leaves the run without a verdict.
const TRIES_MAX: usize = 5;

/// The checker.
pub struct Operations;

/// How an operation ends if nothing disturbs it.
pub(crate) fn wanted_status(operation: Operation) -> &'static str {
    if operation == Operation::UpdateFailing {
        FAILED
    } else {
        COMPLETED
    }
}

fn notes(history: &[Event]) -> impl Iterator<Item = &Event> + Clone {
    history.iter().filter(|e| e.workload == OPERATIONS)
}

/// Whether a job was stopped, and another one goes on in its place.
pub(crate) fn has_successor(history: &[Event], job: &str) -> bool {
    notes(history).any(|e| e.text("job") == Some(job) && e.text("successor").is_some())
}

/// The faults that a campaign counts: those with an effect. If the run has operations, only those that began during one.
pub(crate) fn counted_faults(history: &[Event]) -> Vec<Band> {
    let accepted = notes(history).filter(|e| e.text("status") != Some(REFUSED));
    let spans: Vec<_> = accepted.filter_map(|e| Some(e.number("since")?..e.t)).collect();
    let has_operations = notes(history).next().is_some();
    let mut faults = bands(history);
    faults.retain(|band| {
        band.installed() && band.effect == Some(true) && Operation::by_name(&band.name).is_none()
    });
    faults.retain(|band| !has_operations || spans.iter().any(|span| span.contains(&band.start)));
    faults
}

fn judge_savepoints(case: &mut Case, history: &[Event]) {
    for read in ops(history, "catalogue")
        .iter()
        .filter(|op| op.f == READ_SAVEPOINT && op.is_ok())
    {
        let taken = notes(history).find(|e| e.text("location") == read.text("location"));
        let checkpoint = taken.and_then(|taken| taken.number("checkpoint"));
        match read.text("outcome") {
            Some("ok") if read.number("checkpoint") == checkpoint => case.count("savepoints read whole"),
            Some("ok") => case.violation(format!(
                "the savepoint is not of checkpoint {checkpoint:?}: {}",
                read.describe()
            )),
            _ => case.violation(format!(
                "a completed savepoint cannot be read: {}",
                read.describe()
            )),
        }
    }
}

impl Checker for Operations {
    fn name(&self) -> &'static str {
        OPERATIONS
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let mut remarks = Vec::new();
        for event in notes(history) {
            let status = event.text("status").unwrap_or_default();
            case.count(&format!("{} {status}", event.f));
            let (job, reason) = (
                event.text("job").unwrap_or_default(),
                event.error.as_deref().unwrap_or_default(),
            );
            let description = format!(
                "{:.1} ms: {} of job {job} is {status} {reason}",
                ms(event.t),
                event.f
            );
            if status == STUCK {
                case.violation(description);
            } else if event.value.get("as_told").and_then(Value::as_bool) == Some(false) {
                case.violation(format!(
                    "the job has another script or parallelism: {description}"
                ));
            } else if Operation::by_name(&event.f).map(wanted_status) != Some(status) {
                remarks.push(description);
            }
        }
        judge_savepoints(&mut case, history);
        remarks.into_iter().for_each(|add_note| case.add_note(add_note));
        let never_succeeds = |operation: &Operation| {
            let mut tries = notes(history).filter(|e| e.f == operation.name());
            tries.clone().count() >= TRIES_MAX
                && tries.all(|e| e.text("status") != Some(wanted_status(*operation)))
        };
        match Operation::ALL.into_iter().find(never_succeeds) {
            Some(operation) if case.violations() == 0 => case.finish_as(
                OPERATIONS,
                Verdict::Unknown,
                format!("no {} has succeeded", operation.name()),
            ),
            _ => case.finish(OPERATIONS, "operations end as they say", &[]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::events::{event, note};
    use crate::history::Kind;

    fn ended(f: &str, status: &str) -> Event {
        note(20, "nemesis", OPERATIONS, f)
            .with("since", 10)
            .with("status", status)
    }

    fn savepoint(outcome: &str, checkpoint: u64) -> Vec<Event> {
        let read = |t, kind| event(t, "catalogue-10", kind, "catalogue", READ_SAVEPOINT, 1);
        vec![
            ended("savepoint", COMPLETED)
                .with("location", "file:///s")
                .with("checkpoint", 7),
            read(30, Kind::Invoke).with("location", "file:///s"),
            read(31, Kind::Ok)
                .with("outcome", outcome)
                .with("checkpoint", checkpoint),
        ]
    }

    #[test]
    fn a_fault_may_fail_an_operation_but_not_make_it_lie() {
        let cases = [
            (Vec::new(), Verdict::Valid),
            (savepoint("ok", 7), Verdict::Valid),
            (savepoint("ok", 6), Verdict::Invalid),
            (savepoint("missing", 7), Verdict::Invalid),
            (
                vec![ended("update", FAILED).with("as_told", true)],
                Verdict::Valid,
            ),
            (
                vec![ended("update", FAILED).with("as_told", false)],
                Verdict::Invalid,
            ),
            (vec![ended("rescale", STUCK)], Verdict::Invalid),
            (vec![ended("rescale", REFUSED); TRIES_MAX], Verdict::Unknown),
            (vec![ended("update-failing", FAILED); TRIES_MAX], Verdict::Valid),
        ];
        for (history, verdict) in cases {
            assert_eq!(Operations.check(&history).verdict, verdict, "{history:?}");
        }
    }

    #[test]
    fn with_operations_only_the_faults_during_one_count() {
        let mut history = Vec::new();
        for (step, t, name) in [(1, 5, "kill-worker"), (2, 10, "update"), (3, 15, "kill-leader")] {
            let fault = note(t, "nemesis", "nemesis", name)
                .with("step", step)
                .with("outcome", "installed");
            history.extend([fault.clone(), fault.with("phase", "heal").with("effect", true)]);
        }
        let names = |history: &[Event]| -> Vec<String> {
            counted_faults(history)
                .into_iter()
                .map(|band| band.name)
                .collect()
        };
        assert_eq!(names(&history), ["kill-worker", "kill-leader"]);
        history.push(ended("update", COMPLETED));
        assert_eq!(names(&history), ["kill-leader"]);
    }
}
