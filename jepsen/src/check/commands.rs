//! What leaders tell workers, by what the workers have accepted: an attempt is stopped before the next one is deployed, what
//! it has left is committed or undone before that, and sinks are told to commit only what the log has as complete.

use super::Case;
use super::catalogue::{by_job, completed, numbers};
use super::ops::{Op, ops};
use super::receivers::{WorkerLogLine, logging_workers, said};
use crate::history::{Checker, Event, Finding, Nanos, Verdict};
use std::collections::{BTreeMap, BTreeSet};

/// The checker.
pub struct Commands;

/// The harness reads one worker's log after the other: the order of lines of two workers is known only up to this.
const READ_APART: Nanos = 3_000_000_000;

/// Within one session with a worker a leader says everything in order, and it stops the attempt that it runs there before
/// it deploys the next one. (What ran there before the session began may have been replaced without a word.)
fn judge_stops(case: &mut Case, lines: &[WorkerLogLine<'_>]) {
    let mut runs: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    for line in lines {
        let place = (line.worker, line.job);
        match line.what {
            "attach" => runs.retain(|(worker, _), _| *worker != line.worker),
            "cancel" => runs.retain(|of, attempt| *of != place || *attempt > line.attempt),
            "start" | "trigger" => {
                runs.insert(place, line.attempt);
            }
            "deploy" => {
                case.count("deployments");
                let before = runs.insert(place, line.attempt);
                if let Some(before) = before.filter(|before| *before < line.attempt) {
                    case.violation(format!(
                        "no leader had asked {} to stop attempt {before}: {}",
                        line.node,
                        line.describe()
                    ));
                }
            }
            _ => {}
        }
    }
}

/// An attempt that restores a checkpoint, or follows another attempt, is deployed after a worker was asked to commit that
/// checkpoint and to undo what is left of later ones.
fn judge_recoveries(case: &mut Case, history: &[Event], lines: &[WorkerLogLine<'_>]) {
    if logging_workers(history).1 > 0 {
        // A worker that does not log its commands may have done it.
        return case.count("workers that do not log their commands");
    }
    let mut deployed: BTreeMap<(&str, u64), &WorkerLogLine<'_>> = BTreeMap::new();
    let mut recovered: BTreeMap<(&str, u64), Nanos> = BTreeMap::new();
    for line in lines {
        let attempt = (line.job, line.attempt);
        match line.what {
            "deploy" => {
                deployed.entry(attempt).or_insert(line);
            }
            "recover" => {
                recovered.entry(attempt).or_insert(line.t);
            }
            _ => {}
        }
    }
    let last = history.iter().map(|e| e.t).max().unwrap_or(0);
    for (attempt, line) in &deployed {
        let is_first = deployed.range((attempt.0, 0)..*attempt).next().is_none();
        if (is_first && line.checkpoint == 0) || line.t + READ_APART > last {
            continue;
        }
        case.count("recoveries");
        let in_time = |t: &Nanos| *t <= line.t + READ_APART;
        if !recovered.get(attempt).is_some_and(in_time) {
            case.violation(format!(
                "no worker was asked to undo what was left before: {}",
                line.describe()
            ));
        }
    }
}

/// What an answer lists of a job's checkpoints.
struct List {
    asked: Nanos,
    completed: BTreeSet<u64>,
    failed: BTreeSet<u64>,
}

impl List {
    fn new(poll: &Op<'_>) -> Self {
        Self {
            asked: poll.start,
            completed: completed(poll).iter().map(|c| c.id).collect(),
            failed: numbers(poll, "failed"),
        }
    }

    /// Whether a checkpoint was completed. Lists have the newest outcomes without a gap: what is missing between two has
    /// never been, and of what is older or newer than all of them nothing is known.
    fn has(&self, checkpoint: u64) -> Option<bool> {
        let is_between = self.completed.first().is_some_and(|first| *first < checkpoint)
            && self.completed.last().is_some_and(|last| *last > checkpoint);
        if self.completed.contains(&checkpoint) {
            return Some(true);
        }
        (is_between || self.failed.contains(&checkpoint)).then_some(false)
    }
}

/// The commit point of a checkpoint is its entry in the log. What was committed before it shows when the entry never comes.
fn judge_commits(case: &mut Case, history: &[Event], lines: &[WorkerLogLine<'_>]) {
    let all = ops(history, "catalogue");
    let polls = by_job(&all, "checkpoints");
    let lists: BTreeMap<&str, Vec<List>> = polls
        .iter()
        .map(|(job, polls)| (*job, polls.iter().map(|poll| List::new(poll)).collect()))
        .collect();
    let mut judged = BTreeSet::new();
    let commits = lines
        .iter()
        .filter(|line| ["commit", "recover"].contains(&line.what) && line.checkpoint > 0);
    for line in commits {
        if !judged.insert((line.job, line.checkpoint)) {
            continue;
        }
        let lists: &[List] = lists.get(line.job).map_or(&[], Vec::as_slice);
        let later = &lists[lists.partition_point(|list| list.asked <= line.t)..];
        match later.iter().find_map(|list| list.has(line.checkpoint)) {
            Some(true) => case.count("commits"),
            Some(false) => case.violation(format!(
                "the log never had checkpoint {} as complete: {}",
                line.checkpoint,
                line.describe()
            )),
            None => case.count("commits of which nothing is known"),
        }
    }
}

impl Checker for Commands {
    fn name(&self) -> &'static str {
        "commands"
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let lines = said(history);
        if lines.is_empty() && logging_workers(history).0 == 0 {
            let summary = "no worker says what it accepts: not judged";
            return case.finish_as(self.name(), Verdict::Valid, summary);
        }
        judge_stops(&mut case, &lines);
        judge_recoveries(&mut case, history, &lines);
        judge_commits(&mut case, history, &lines);
        case.finish(
            self.name(),
            "leaders stop, undo, deploy, and commit what the log has",
            &["deployments"],
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::events::{event, note};
    use super::*;
    use crate::history::Kind;
    use serde_json::json;

    const SECOND: Nanos = 1_000_000_000;

    /// What two workers say, `node:w1` and `node:w2`, one line a second: who, what, attempt, checkpoint.
    fn lines(said: &[(&str, &str, u64, u64)]) -> Vec<Event> {
        let line = |(t, (node, what, attempt, checkpoint)): (u64, &(&str, &str, u64, u64))| {
            let line = note(t * SECOND, &format!("node:{node}"), "cluster", "fence")
                .with("what", *what)
                .with("worker", *node)
                .with("epoch", 5);
            if *what == "attach" {
                return line;
            }
            line.with("job", "j")
                .with("attempt", *attempt)
                .with("checkpoint", *checkpoint)
        };
        let mut history: Vec<Event> = (1..).zip(said).map(line).collect();
        history.push(note(60 * SECOND, "harness", "cluster", "end"));
        history
    }

    fn verdict(said: &[(&str, &str, u64, u64)]) -> Verdict {
        Commands.check(&lines(said)).verdict
    }

    #[test]
    fn an_attempt_is_stopped_before_the_next_one_is_deployed() {
        let told = [
            ("w1", "deploy", 10, 0),
            ("w1", "cancel", 10, 0),
            ("w2", "recover", 20, 0),
            ("w1", "deploy", 20, 0),
        ];
        assert_eq!(verdict(&told), Verdict::Valid);
        let mut unreported = told;
        unreported[1] = ("w2", "cancel", 10, 0);
        assert_eq!(verdict(&unreported), Verdict::Invalid, "another worker was asked");
        unreported[1] = ("w1", "attach", 0, 0);
        assert_eq!(verdict(&unreported), Verdict::Valid, "another leader");
    }

    #[test]
    fn what_is_left_is_undone_before_the_next_attempt() {
        let restored = [("w2", "recover", 20, 4), ("w1", "deploy", 20, 4)];
        assert_eq!(verdict(&restored), Verdict::Valid);
        assert_eq!(verdict(&restored[1..]), Verdict::Invalid);
        // Long after it was deployed the attempt is cancelled, and undone as well.
        let late = [
            ("w1", "deploy", 20, 4),
            ("w1", "start", 20, 0),
            ("w1", "trigger", 20, 0),
            ("w1", "trigger", 20, 0),
            ("w1", "cancel", 20, 0),
            ("w1", "recover", 20, 6),
        ];
        assert_eq!(verdict(&late), Verdict::Invalid);
        let mut history = lines(&restored[1..]);
        history.push(note(0, "node:w3", "cluster", "start").with("fences", false));
        assert_eq!(Commands.check(&history).verdict, Verdict::Valid, "w3 may have");
    }

    /// A worker commits checkpoint 8; afterwards these are listed as complete, and these as failed.
    fn committed(completed: &[u64], failed: &[u64]) -> Verdict {
        let mut history = lines(&[("w1", "deploy", 10, 0), ("w1", "commit", 10, 8)]);
        let list: Vec<_> = completed.iter().map(|id| json!({ "id": id })).collect();
        history.push(event(9 * SECOND, "o", Kind::Invoke, "catalogue", "checkpoints", 1).with("job", "j"));
        history.push(
            event(10 * SECOND, "o", Kind::Ok, "catalogue", "checkpoints", 1)
                .with("completed", list)
                .with("failed", failed.to_vec()),
        );
        Commands.check(&history).verdict
    }

    #[test]
    fn only_what_the_log_has_is_committed() {
        assert_eq!(committed(&[9, 8, 7], &[]), Verdict::Valid);
        assert_eq!(committed(&[9, 7], &[]), Verdict::Invalid);
        assert_eq!(committed(&[7], &[8]), Verdict::Invalid);
        assert_eq!(committed(&[7], &[]), Verdict::Valid, "on its way");
        assert_eq!(committed(&[12, 11], &[]), Verdict::Valid, "forgotten");
    }
}
