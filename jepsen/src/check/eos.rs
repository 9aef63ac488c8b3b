//! Exactly once, end to end and at every moment: what a reader of the sink's directory sees is a part of the closed form,
//! no row twice; of every source split a prefix, once a commit is whole; nothing vanishes, except what a damaged checkpoint had
//! committed (ADR 0004); and in the end exactly the closed form.

use super::Case;
use super::catalogue::{by_job, completed};
use super::faults::flipped_checkpoints;
use super::ops::{ms, ops};
use super::visible::{Change, FileChange, Watch, parse_name, watches};
use crate::history::{Checker, Event, Finding, Nanos, Verdict};
use crate::model::oracle;
use crate::model::part::Run;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// A job whose input is finite ends within this after all faults are healed, in nanoseconds: its rows take up to 12 s, and
/// progress must be back within 30 s.
const OVERDUE: Nanos = 60_000_000_000;

/// The checker.
pub struct ExactlyOnce;

/// Completed checkpoints of a job, as the catalogue's answers had them, and those that the nemesis has damaged. What the product
/// calls damaged without that is its own fault: it excuses nothing.
#[derive(Default)]
pub(super) struct Known {
    completed: BTreeSet<u64>,
    damaged: BTreeSet<u64>,
}

impl Known {
    fn all(history: &[Event]) -> BTreeMap<String, Known> {
        let polls = ops(history, "catalogue");
        let mut known: BTreeMap<String, Known> = BTreeMap::new();
        for (job, polls) in by_job(&polls, "checkpoints") {
            let entry = known.entry(job.to_owned()).or_default();
            for checkpoint in polls.iter().flat_map(|poll| completed(poll)) {
                entry.completed.insert(checkpoint.id);
            }
            entry.damaged.extend(flipped_checkpoints(history, job));
        }
        known
    }

    /// Of one job.
    pub(super) fn of(history: &[Event], job: &str) -> Known {
        Self::all(history).remove(job).unwrap_or_default()
    }

    /// Whether anything may have been withdrawn.
    pub(super) fn is_damaged(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// Whether a file may be withdrawn: the checkpoint that made it visible was damaged, so that the job went back behind it.
    fn may_vanish(&self, file: &str) -> bool {
        let checkpoint = parse_name(file).map_or(0, |name| name.checkpoint);
        let damaged = self.damaged.range(checkpoint..).next();
        damaged.is_some_and(|damaged| self.completed.range(checkpoint..*damaged).next().is_none())
    }

    /// The checkpoint whose commit made a file visible: files of an aborted checkpoint ride with the next complete one.
    fn group(&self, file: &str) -> u64 {
        let checkpoint = parse_name(file).map_or(0, |name| name.checkpoint);
        let group = self.completed.range(checkpoint..).next();
        group.copied().unwrap_or(checkpoint)
    }
}

/// The numbers of one split that are visible, as runs that do not overlap, by their first number.
type Split = BTreeMap<u64, (Run, String)>;

/// What a reader sees of a sink of numbers.
struct Numbers {
    rows: u64,
    splits: u64,
    filtered: bool,
    visible: BTreeMap<u64, Split>,
    files: HashMap<String, Vec<Run>>,
    /// Files that appeared and whose commit may still go on.
    newest: u64,
    waiting: Vec<(String, u64)>,
    /// Per split: numbers below this are known to be there, in files of finished commits.
    verified: BTreeMap<u64, u64>,
    settled: BTreeMap<u64, Split>,
}

impl Numbers {
    fn new(watch: &Watch<'_>) -> Self {
        Self {
            rows: watch.expect.number("rows").unwrap_or(0),
            splits: watch.expect.number("splits").unwrap_or(1).max(1),
            filtered: watch.expect.text("oracle") == Some("filtered"),
            visible: BTreeMap::new(),
            files: HashMap::new(),
            newest: 0,
            waiting: Vec::new(),
            verified: BTreeMap::new(),
            settled: BTreeMap::new(),
        }
    }

    fn expected(&self, n: u64) -> bool {
        n < self.rows && (!self.filtered || oracle::passes(n))
    }

    fn total(&self) -> u64 {
        if self.filtered {
            oracle::filtered_count(self.rows)
        } else {
            self.rows
        }
    }

    fn appear(&mut self, case: &mut Case, job: &str, observation: &FileChange<'_>, runs: &[Run]) {
        for run in runs {
            case.add("rows", run.count);
            if let Some(foreign) = run.numbers().find(|n| !self.expected(*n)) {
                case.violation(format!(
                    "job {job}: {} holds {foreign}, which never comes",
                    observation.file
                ));
            }
            let split = self.visible.entry(run.first % self.splits).or_default();
            let last = run.first + (run.count - 1) * run.step;
            let before = split.range(..=last).next_back();
            if let Some((_, (other, file))) =
                before.filter(|(_, (r, _))| r.first + (r.count - 1) * r.step >= run.first)
            {
                case.violation(format!(
                    "job {job} at {:.1} ms: rows of {run:?} in {} are visible twice: {other:?} in {file}",
                    ms(observation.t),
                    observation.file
                ));
                continue;
            }
            split.insert(run.first, (*run, observation.file.to_owned()));
        }
        self.files.insert(observation.file.to_owned(), runs.to_vec());
    }

    fn vanish(&mut self, file: &str) {
        self.files.remove(file);
        self.waiting.retain(|(name, _)| name != file);
        for split in self.visible.values_mut().chain(self.settled.values_mut()) {
            split.retain(|_, (_, name)| name != file);
        }
        self.verified.clear();
    }

    /// A file of a later commit is there: the commits before it are over, and what they show must be a prefix of every split.
    fn finalize(&mut self, case: &mut Case, job: &str, known: &Known, observation: &FileChange<'_>) {
        let group = known.group(observation.file);
        self.waiting.push((observation.file.to_owned(), group));
        if group <= self.newest {
            return;
        }
        self.newest = group;
        self.settle_below(case, job, group, observation.t);
    }

    /// Of commits that are over.
    fn settle_below(&mut self, case: &mut Case, job: &str, group: u64, at: Nanos) {
        let over = |(_, g): &(String, u64)| *g < group;
        let settled: Vec<String> = self
            .waiting
            .iter()
            .filter(|w| over(w))
            .map(|(name, _)| name.clone())
            .collect();
        self.waiting.retain(|w| !over(w));
        for file in settled {
            for run in self.files.get(&file).into_iter().flatten() {
                let split = self.settled.entry(run.first % self.splits).or_default();
                split.insert(run.first, (*run, file.clone()));
            }
        }
        case.count("prefix checks");
        for number in 0..self.splits.min(self.rows) {
            if let Some((hole, beyond)) = self.hole(number) {
                case.violation(format!(
                    "job {job} at {:.1} ms: {beyond} is visible and {hole} of the same split is not, a commit later",
                    ms(at)
                ));
                return;
            }
        }
    }

    /// The first number that is missing although a later one of its split is there.
    fn hole(&mut self, number: u64) -> Option<(u64, u64)> {
        let split = self.settled.get(&number)?;
        let mut next = self.verified.get(&number).copied().unwrap_or(number);
        for (first, (run, _)) in split.range(next..) {
            while next < *first && !(next < self.rows && (!self.filtered || oracle::passes(next))) {
                next += self.splits;
            }
            if next < *first {
                return Some((next, *first));
            }
            next = run.first.saturating_add(run.count * self.splits);
        }
        self.verified.insert(number, next);
        None
    }

    fn finish(&self, case: &mut Case, job: &str) {
        let visible: u64 = self
            .visible
            .values()
            .flat_map(BTreeMap::values)
            .map(|(run, _)| run.count)
            .sum();
        if visible != self.total() {
            let seen: BTreeSet<u64> = self
                .visible
                .values()
                .flat_map(BTreeMap::values)
                .flat_map(|(r, _)| r.numbers())
                .collect();
            let lost: Vec<u64> = (0..self.rows)
                .filter(|n| self.expected(*n) && !seen.contains(n))
                .take(5)
                .collect();
            case.violation(format!(
                "job {job} has ended with {visible} of {} rows; the first that are lost: {lost:?}",
                self.total()
            ));
        }
    }
}

/// What a reader sees of a sink of aggregates.
pub(super) struct Lines {
    expected: BTreeSet<String>,
    owner: HashMap<String, String>,
}

impl Lines {
    pub(super) fn new(oracle: &str, rows: u64) -> Self {
        Self {
            expected: oracle::lines(oracle, rows).unwrap_or_default(),
            owner: HashMap::new(),
        }
    }

    pub(super) fn appear(
        &mut self,
        case: &mut Case,
        job: &str,
        observation: &FileChange<'_>,
        lines: &[&str],
    ) {
        for line in lines {
            case.count("rows");
            if !self.expected.contains(*line) {
                case.violation(format!(
                    "job {job}: {} holds '{line}', which is wrong",
                    observation.file
                ));
            }
            if let Some(other) = self.owner.insert((*line).to_owned(), observation.file.to_owned()) {
                case.violation(format!(
                    "job {job} at {:.1} ms: '{line}' is visible twice, in {other} and {}",
                    ms(observation.t),
                    observation.file
                ));
            }
        }
    }

    pub(super) fn vanish(&mut self, file: &str) {
        self.owner.retain(|_, owner| owner != file);
    }

    pub(super) fn finish(&self, case: &mut Case, job: &str) {
        let lost: Vec<&String> = self
            .expected
            .iter()
            .filter(|line| !self.owner.contains_key(*line))
            .collect();
        if !lost.is_empty() {
            let some: Vec<_> = lost.iter().take(5).collect();
            case.violation(format!(
                "job {job} has ended without {} rows, among them {some:?}",
                lost.len()
            ));
        }
    }
}

/// Judges what is the same for every sink: nothing torn, changed or gone; then the end.
pub(super) fn judge_watch(
    case: &mut Case,
    watch: &Watch<'_>,
    known: &Known,
    mut apply: impl FnMut(&mut Case, &FileChange<'_>),
) -> bool {
    for observation in &watch.observations {
        let at = ms(observation.t);
        match &observation.change {
            Change::Gone if !known.may_vanish(observation.file) => {
                case.violation(format!(
                    "job {}, {at:.1} ms: {} was visible and is gone",
                    watch.job, observation.file
                ));
            }
            Change::Changed => case.violation(format!(
                "job {}, {at:.1} ms: {} has changed",
                watch.job, observation.file
            )),
            Change::Torn => case.violation(format!(
                "job {}, {at:.1} ms: {} ends in the middle of a row",
                watch.job, observation.file
            )),
            Change::Gone => case.count("files withdrawn"),
            Change::Unsynced => case.count("files hidden by a power loss"),
            Change::Visible { .. } if watch.complete.is_some_and(|complete| observation.t > complete) => {
                case.violation(format!(
                    "job {}, {at:.1} ms: {} became visible after the job had finished",
                    watch.job, observation.file
                ));
            }
            Change::Visible { .. } => case.count("files"),
        }
        apply(case, observation);
    }
    match watch.ended {
        Some((state, ..)) if state == watch.last_state() => {
            case.count("finished sinks");
            true
        }
        Some((state, _, reason)) => {
            case.violation(format!(
                "job {} ended {state}: {}",
                watch.job,
                reason.unwrap_or_default()
            ));
            false
        }
        None => {
            case.count("unfinished sinks");
            if let Some(since) = watch.overdue.filter(|since| *since >= OVERDUE) {
                case.violation(format!(
                    "job {} has not ended {:.0} ms after everything was healed",
                    watch.job,
                    ms(since)
                ));
            }
            false
        }
    }
}

fn judge_numbers(case: &mut Case, watch: &Watch<'_>, known: &Known) {
    let mut numbers = Numbers::new(watch);
    let ended = judge_watch(case, watch, known, |case, observation| {
        match &observation.change {
            Change::Visible { runs, .. } => {
                numbers.appear(case, watch.job, observation, runs);
                numbers.finalize(case, watch.job, known, observation);
            }
            Change::Gone => numbers.vanish(observation.file),
            Change::Changed | Change::Torn | Change::Unsynced => {}
        }
    });
    if ended && watch.given_up {
        return case.count("sinks given up");
    }
    if ended && watch.last_state() == "CANCELED" {
        // Its last commit is over as well.
        let at = watch.ended.map_or(0, |(_, at, _)| at);
        numbers.settle_below(case, watch.job, u64::MAX, at);
        // A cancel takes back what a damaged checkpoint had committed.
        if watch.cut_short || known.is_damaged() {
            return case.count("sinks cut short");
        }
    }
    if ended {
        numbers.finish(case, watch.job);
    }
}

fn judge_lines(case: &mut Case, watch: &Watch<'_>, known: &Known) {
    let mut lines = Lines::new(
        watch.expect.text("oracle").unwrap_or_default(),
        watch.expect.number("rows").unwrap_or(0),
    );
    let ended = judge_watch(case, watch, known, |case, observation| {
        match &observation.change {
            Change::Visible { lines: new, .. } => lines.appear(case, watch.job, observation, new),
            Change::Gone => lines.vanish(observation.file),
            Change::Changed | Change::Torn | Change::Unsynced => {}
        }
    });
    if ended {
        lines.finish(case, watch.job);
    }
}

impl Checker for ExactlyOnce {
    fn name(&self) -> &'static str {
        "eos"
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let known = Known::all(history);
        let unknown = Known::default();
        for watch in watches(history, "eos") {
            let known = known.get(watch.job).unwrap_or(&unknown);
            match watch.expect.text("oracle") {
                Some("numbers" | "filtered") => judge_numbers(&mut case, &watch, known),
                _ => judge_lines(&mut case, &watch, known),
            }
        }
        if case.violations() == 0 && case.counted("finished sinks") == 0 {
            return case.finish_as(
                self.name(),
                Verdict::Unknown,
                "no job ended: nothing can be said of completeness",
            );
        }
        case.finish(self.name(), "every row exactly once, at every moment", &["rows"])
    }
}

#[cfg(test)]
mod tests {
    use super::super::events::note;
    use super::*;
    use serde_json::json;

    const SECOND: Nanos = 1_000_000_000;

    /// One job has finished with its only row; the other was given up so many seconds after healing, if it was.
    fn with_unfinished_job(given_up: Option<Nanos>) -> Verdict {
        let event = |t: Nanos, job: &str, f: &str| {
            note(t * SECOND, "reader", "eos", f)
                .with("job", job)
                .with("sink", "s")
        };
        let expect = |job| event(1, job, "expect").with("oracle", "numbers").with("rows", 1);
        let seen = event(2, "a", "visible").with("file", "part-a-s-00000001-1-0-0.csv");
        let mut history = vec![
            expect("a"),
            expect("b"),
            seen.with("runs", json!([[0, 1, 1]])),
            event(3, "a", "ended").with("state", "FINISHED"),
            note(10 * SECOND, "nemesis", "nemesis", "healed"),
        ];
        history.extend(given_up.map(|seconds| event(10 + seconds, "b", "overdue")));
        ExactlyOnce.check(&history).verdict
    }

    #[test]
    fn only_what_a_damaged_checkpoint_had_committed_may_be_taken_back() {
        let known = Known {
            completed: BTreeSet::from([4, 6, 9, 12]),
            damaged: BTreeSet::from([9]),
        };
        let may_vanish = |checkpoint: u64| known.may_vanish(&format!("part-a-s-{checkpoint:08}-1-0-0.csv"));
        // Prepared for 7, which was given up, and committed with 9.
        assert!(may_vanish(9) && may_vanish(7));
        for other in [3, 4, 6, 10, 12] {
            assert!(!may_vanish(other), "{other}");
        }
        assert!(!Known::default().may_vanish("part-a-s-00000009-1-0-0.csv"));
    }

    #[test]
    fn a_job_that_never_ends_is_found_whatever_others_did() {
        assert_eq!(with_unfinished_job(None), Verdict::Valid);
        assert_eq!(with_unfinished_job(Some(20)), Verdict::Valid, "just healed");
        assert_eq!(with_unfinished_job(Some(100)), Verdict::Invalid);
    }
}
