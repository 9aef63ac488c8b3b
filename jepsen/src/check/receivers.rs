//! Receivers fence: what each worker has accepted of leaders, by its own log, judged against what its ledger promises. Each
//! process begins anew; within one
//!
//! - no leader is obeyed that is older than another that was;
//! - an attempt is deployed only if it is newer than every one that was deployed or cancelled there before;
//! - everything else is accepted for the attempt that was deployed last and not cancelled, or for none: commits are made on
//!   behalf of a job, and may come for an attempt that runs elsewhere, but for none that a newer one here has replaced;
//! - an attempt that takes another one's place starts after that one's tasks are gone. Only those that hang in a connector
//!   are waited for no longer than a while, and those that were told to stop, by the leader.

use super::Case;
use super::ops::ms;
use crate::history::{Checker, Event, Finding, Nanos, Verdict};
use serde_json::Value;
use std::collections::BTreeMap;

/// The checker.
pub struct Receivers;

/// A line of a worker's log: a command that it has accepted, or what became of an attempt's tasks.
#[derive(Debug, Clone, Copy)]
pub struct WorkerLogLine<'h> {
    /// When the harness read it. Of one worker, lines are in their order.
    pub t: Nanos,
    /// `node:w1`.
    pub node: &'h str,
    /// The process.
    pub worker: &'h str,
    /// `attach`, `deploy`, `deployed`, `start`, `trigger`, `abort`, `settle`, `commit`, `recover`, `cancel`; of tasks
    /// `stopped`, `stuck`.
    pub what: &'h str,
    /// The leader's; none for tasks.
    pub epoch: Option<u64>,
    /// The job, if it is about one.
    pub job: &'h str,
    /// Its attempt.
    pub attempt: u64,
    /// The checkpoint that is restored or committed; 0 for none.
    pub checkpoint: u64,
}

impl WorkerLogLine<'_> {
    /// For evidence.
    #[must_use]
    pub fn describe(&self) -> String {
        let epoch = self
            .epoch
            .map_or_else(String::new, |epoch| format!(" of epoch {epoch}"));
        let Self {
            node,
            what,
            job,
            attempt,
            checkpoint,
            ..
        } = self;
        format!(
            "{:.1} ms: {node} {what}{epoch}, job {job}, attempt {attempt}, checkpoint {checkpoint}",
            ms(self.t)
        )
    }
}

/// Everything that workers have said of this.
#[must_use]
pub fn said(history: &[Event]) -> Vec<WorkerLogLine<'_>> {
    let lines = history
        .iter()
        .filter(|e| e.workload == "cluster" && e.f == "fence");
    lines
        .map(|event| WorkerLogLine {
            t: event.t,
            node: &event.process,
            worker: event.text("worker").unwrap_or(&event.process),
            what: event.text("what").unwrap_or_default(),
            epoch: event.number("epoch"),
            job: event.text("job").unwrap_or_default(),
            attempt: event.number("attempt").unwrap_or(0),
            checkpoint: event.number("checkpoint").unwrap_or(0),
        })
        .collect()
}

/// How many workers' processes say what they accept, and how many do not, by what the harness noted as it started them.
#[must_use]
pub fn logging_workers(history: &[Event]) -> (usize, usize) {
    let starts = history
        .iter()
        .filter(|e| e.workload == "cluster" && e.f == "start" && e.process.starts_with("node:w"));
    let (logging, silent): (Vec<&Event>, Vec<&Event>) =
        starts.partition(|e| e.value.get("fences").and_then(Value::as_bool) == Some(true));
    (logging.len(), silent.len())
}

/// A job as one process knows it.
#[derive(Debug, Default)]
struct Job {
    /// Deployed last, and not cancelled.
    current: Option<u64>,
    /// This one and all before it are over.
    over: u64,
    /// Attempts that were started and whose tasks are not gone. `true`: nothing waits for them any more.
    started: BTreeMap<u64, bool>,
}

/// A process: the newest leader that it has obeyed, and its jobs.
#[derive(Debug, Default)]
struct Process<'h> {
    epoch: u64,
    jobs: BTreeMap<&'h str, Job>,
}

impl<'h> Process<'h> {
    fn hear(&mut self, case: &mut Case, line: &WorkerLogLine<'h>) {
        if let Some(epoch) = line.epoch {
            if epoch < self.epoch {
                let newest = self.epoch;
                case.violation(format!("epoch {newest} was obeyed before: {}", line.describe()));
            }
            self.epoch = self.epoch.max(epoch);
        }
        if !line.job.is_empty() {
            self.jobs.entry(line.job).or_default().hear(case, line);
        }
    }
}

impl Job {
    fn hear(&mut self, case: &mut Case, line: &WorkerLogLine<'_>) {
        let attempt = line.attempt;
        match line.what {
            "deploy" => {
                let newest = self.over.max(self.current.unwrap_or(0));
                if attempt <= newest {
                    case.violation(format!("attempt {newest} was there before: {}", line.describe()));
                }
                let replaced = self.current.replace(attempt);
                self.over = self.over.max(replaced.unwrap_or(0));
            }
            "deployed" | "start" | "trigger" | "abort" | "settle" => {
                if self.current != Some(attempt) {
                    let current = self.current;
                    case.violation(format!("the current attempt is {current:?}: {}", line.describe()));
                }
                if line.what == "start" {
                    self.start(case, line);
                }
            }
            "commit" | "recover" => {
                if let Some(current) = self.current.filter(|current| attempt < *current) {
                    case.violation(format!("attempt {current} was there before: {}", line.describe()));
                }
            }
            "cancel" => {
                self.over = self.over.max(attempt);
                self.current = self.current.filter(|current| *current > attempt);
                for (_, excused) in self.started.range_mut(..=attempt) {
                    *excused = true;
                }
            }
            "stuck" => {
                if let Some(excused) = self.started.get_mut(&attempt) {
                    *excused = true;
                }
            }
            "stopped" => {
                self.started.remove(&attempt);
            }
            _ => {}
        }
    }

    fn start(&mut self, case: &mut Case, line: &WorkerLogLine<'_>) {
        let beside = self
            .started
            .iter()
            .find(|(a, excused)| **a != line.attempt && !**excused);
        if let Some((other, _)) = beside {
            case.violation(format!(
                "the tasks of attempt {other} still run: {}",
                line.describe()
            ));
        }
        self.started.entry(line.attempt).or_default();
    }
}

impl Checker for Receivers {
    fn name(&self) -> &'static str {
        "receivers"
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let lines = said(history);
        if lines.is_empty() && logging_workers(history).0 == 0 {
            let summary = "no worker says what it accepts: not judged";
            return case.finish_as(self.name(), Verdict::Valid, summary);
        }
        let mut processes: BTreeMap<&str, Process<'_>> = BTreeMap::new();
        for line in &lines {
            case.count("accepted");
            processes.entry(line.worker).or_default().hear(&mut case, line);
        }
        case.add("processes", processes.len() as u64);
        case.finish(self.name(), "workers accept nothing that is over", &["accepted"])
    }
}

#[cfg(test)]
mod tests {
    use super::super::events::note;
    use super::*;

    /// What one process says: what, epoch, attempt.
    fn verdict(lines: &[(&str, u64, u64)]) -> Verdict {
        let event = |(t, (what, epoch, attempt)): (u64, &(&str, u64, u64))| {
            let event = note(t, "node:w1", "cluster", "fence")
                .with("what", *what)
                .with("worker", "a")
                .with("attempt", *attempt);
            let event = if *what == "attach" {
                event
            } else {
                event.with("job", "j")
            };
            match *what {
                "stopped" | "stuck" => event,
                _ => event.with("epoch", *epoch),
            }
        };
        let history: Vec<Event> = (0..).zip(lines).map(event).collect();
        Receivers.check(&history).verdict
    }

    const BEGUN: [(&str, u64, u64); 4] = [
        ("attach", 5, 0),
        ("deploy", 5, 10),
        ("deployed", 5, 10),
        ("start", 5, 10),
    ];

    fn then(lines: &[(&str, u64, u64)]) -> Verdict {
        verdict(&[&BEGUN[..], lines].concat())
    }

    #[test]
    fn what_a_ledger_lets_pass_is_valid() {
        assert_eq!(then(&[("trigger", 5, 10), ("commit", 5, 10)]), Verdict::Valid);
        // Replaced without a word: it is gone before the next one starts.
        let replaced = [
            ("deploy", 5, 20),
            ("stopped", 0, 10),
            ("deployed", 5, 20),
            ("start", 5, 20),
        ];
        assert_eq!(then(&replaced), Verdict::Valid);
        // Told to stop, and still on its way when the leader has waited for long enough.
        let events = [
            ("cancel", 5, 10),
            ("deploy", 5, 20),
            ("start", 5, 20),
            ("stopped", 0, 10),
        ];
        assert_eq!(then(&events), Verdict::Valid);
        let hanging = [("deploy", 5, 20), ("stuck", 0, 10), ("start", 5, 20)];
        assert_eq!(then(&hanging), Verdict::Valid);
        // On behalf of attempts that run elsewhere, or of one that was cancelled.
        let commits = [("recover", 5, 20), ("cancel", 5, 10), ("recover", 5, 10)];
        assert_eq!(then(&commits), Verdict::Valid);
        // An older attempt that was never heard of is cancelled: nothing changes.
        assert_eq!(then(&[("cancel", 5, 7), ("trigger", 5, 10)]), Verdict::Valid);
    }

    #[test]
    fn what_is_over_must_not_pass() {
        for broken in [
            &[("trigger", 4, 10)][..],
            &[("attach", 4, 0)],
            &[("deploy", 5, 10)],
            &[("deploy", 5, 9)],
            &[("trigger", 5, 9)],
            &[("cancel", 5, 10), ("trigger", 5, 10)],
            &[("cancel", 5, 20), ("deploy", 5, 20)],
            &[("cancel", 5, 10), ("deployed", 5, 10)],
            &[("deploy", 5, 20), ("commit", 5, 10)],
            &[("deploy", 5, 20), ("start", 5, 20)],
        ] {
            assert_eq!(then(broken), Verdict::Invalid, "{broken:?}");
        }
    }

    #[test]
    fn a_new_process_begins_anew_and_silence_is_no_proof() {
        let line = |worker: &str, epoch: u64| {
            note(epoch, "node:w1", "cluster", "fence")
                .with("what", "attach")
                .with("worker", worker)
                .with("epoch", epoch)
        };
        let history = [line("a", 9), line("b", 3)];
        assert_eq!(Receivers.check(&history).verdict, Verdict::Valid);
        let started = |fences: bool| [note(0, "node:w1", "cluster", "start").with("fences", fences)];
        assert_eq!(Receivers.check(&started(true)).verdict, Verdict::Unknown);
        assert_eq!(Receivers.check(&started(false)).verdict, Verdict::Valid);
    }
}
