//! Liveness while slow faults last. Writes and checkpoints go on within [bounds](Slowness) that follow from the faults, and pure
//! delay causes no election and no restart.
//!
//! Every pause is compared with its bound. But only a fault that outlasts its bound can show that the cluster works around it,
//! and so a verdict needs at least one such *judged interval*.

mod bounds;
#[cfg(test)]
mod tests;

pub use bounds::Slowness;

use super::Case;
use super::catalogue::by_job;
use super::coverage::stalls;
use super::faults::{Band, bands, healed_at};
use super::ops::{Op, ms, ops};
use super::undisturbed::ends;
use crate::history::{Checker, Event, Finding, Nanos, Verdict};
use crate::plan::Fault;
use std::collections::BTreeSet;
use std::ops::Range;

/// The longest round trip that must disturb nothing.
pub const DELAY_MAX_MS: u64 = 500;
/// The harness's note that the leader has blocked a `worker`.
pub(crate) const BLOCKED: &str = "blocked";
/// The name under which each checker counts its judged intervals.
pub(crate) const JUDGED: &str = "intervals judged";
/// The name under which the longest pause in a judged interval is counted.
pub(crate) const LONGEST: &str = "ms of the longest pause";

const MS: Nanos = 1_000_000;
/// How long a fault still counts after its end: connections resend, and members catch up.
const AFTERWARDS: Nanos = 5_000 * MS;

/// The three checkers.
#[must_use]
pub fn checkers() -> Vec<Box<dyn Checker>> {
    vec![Box::new(SlowWrites), Box::new(SlowJobs), Box::new(PureDelay)]
}

/// One of the bounds of [`Slowness`].
type Bound = fn(&Slowness) -> Option<u64>;

/// The faults of a run with their parameters, and the size of its cluster.
struct Timeline {
    faults: Vec<(Band, Fault)>,
    stalls: Vec<(Nanos, Nanos)>,
    coordinators: usize,
    workers: usize,
    healed: Nanos,
}

impl Timeline {
    fn of(history: &[Event]) -> Self {
        let installed = || history.iter().filter(|e| e.workload == "nemesis");
        let with_fault = |band: Band| {
            let mut events = installed().filter(|e| e.number("step") == band.step);
            let fault = events.find_map(|e| e.value.get("fault"))?;
            Some((band, serde_json::from_value(fault.clone()).ok()?))
        };
        let starts = history
            .iter()
            .filter(|e| e.workload == "cluster" && e.f == "start");
        let nodes: BTreeSet<&str> = starts.map(|e| e.process.as_str()).collect();
        let count = |prefix: &str| nodes.iter().filter(|node| node.starts_with(prefix)).count();
        Self {
            faults: bands(history).into_iter().filter_map(with_fault).collect(),
            stalls: stalls(history),
            coordinators: count("node:c"),
            workers: count("node:w"),
            healed: healed_at(history).unwrap_or(0),
        }
    }

    /// How long the machine itself stood still in an interval.
    fn stalled(&self, during: &Range<Nanos>) -> Nanos {
        let overlap =
            |(from, until): &(Nanos, Nanos)| during.end.min(*until).saturating_sub(during.start.max(*from));
        self.stalls.iter().map(overlap).sum()
    }

    /// The interval from a moment on in which there has to be progress. It grows with the faults that begin in it.
    fn due(&self, from: Nanos, bound: Bound) -> Option<Range<Nanos>> {
        let mut due = from..from;
        loop {
            let faults = self.faults.iter();
            let met = faults.filter(|(band, _)| band.start <= due.end && band.end + AFTERWARDS > from);
            let met = met.map(|(band, fault)| (fault, band.targets.as_slice()));
            let bound_ms = bound(&Slowness::of(met, self.coordinators, self.workers))?;
            // In whole steps, so that a long stall ends the loop soon.
            let end = from + bound_ms * MS + self.stalled(&due).next_multiple_of(100 * MS);
            if end <= due.end {
                return Some(due);
            }
            due.end = end;
        }
    }

    /// The moments at which the set of faults changes, in order.
    fn changes(&self) -> BTreeSet<Nanos> {
        let faults = self.faults.iter();
        faults
            .flat_map(|(band, _)| [band.start, band.end + AFTERWARDS])
            .collect()
    }

    /// Judges the pauses of something that was watched in a span.
    fn judge(
        &self,
        case: &mut Case,
        what: &str,
        watched: &Range<Nanos>,
        pauses: &[Range<Nanos>],
        bound: Bound,
    ) {
        let changes = self.changes();
        for pause in pauses.iter().filter(|pause| pause.start < pause.end) {
            let starts = [pause.start]
                .into_iter()
                .chain(changes.range(pause.clone()).copied());
            let mut dues = starts.filter_map(|from| self.due(from, bound));
            if let Some(due) = dues.find(|due| due.end < pause.end.min(self.healed)) {
                case.violation(format!(
                    "no {what} from {:.0} to {:.0} ms, although one was due within {:.0} ms from {:.0} ms on",
                    ms(pause.start),
                    ms(pause.end),
                    ms(due.end - due.start),
                    ms(due.start)
                ));
            }
        }
        let mut judged_until = 0;
        for due in changes.iter().filter_map(|from| self.due(*from, bound)) {
            let outlasts =
                |band: &Band| band.effect == Some(true) && band.start <= due.start && due.end <= band.end;
            let is_watched = watched.start <= due.start && due.end <= watched.end;
            // An observer that got no answers has seen no pause, but no progress either.
            let has_progress = pauses
                .windows(2)
                .any(|pair| due.start <= pair[0].end && pair[1].start <= due.end);
            if due.start >= judged_until
                && is_watched
                && has_progress
                && self.faults.iter().any(|(band, _)| outlasts(band))
            {
                judged_until = due.end;
                case.count(JUDGED);
                let inside =
                    |pause: &Range<Nanos>| pause.end.min(due.end).saturating_sub(pause.start.max(due.start));
                let longest_ms = pauses.iter().map(inside).max().unwrap_or(0) / MS;
                case.add(LONGEST, longest_ms.saturating_sub(case.counted(LONGEST)));
                case.add_note(format!(
                    "from {:.0} ms on: no {what} for at most {longest_ms} of {:.0} ms",
                    ms(due.start),
                    ms(due.end - due.start)
                ));
            }
        }
    }
}

/// A majority of the coordinators that can talk, however slowly, serves writes.
struct SlowWrites;

impl Checker for SlowWrites {
    fn name(&self) -> &'static str {
        "slow-writes"
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let mut writes = ops(history, "register");
        writes.retain(|op| ["write", "cas"].contains(&op.f));
        if let (Some(first), Some(last)) = (writes.first(), writes.last()) {
            let mut served: Vec<Nanos> = writes.iter().filter(|op| op.is_ok()).map(|op| op.end).collect();
            served.extend([first.start, last.start]);
            served.sort_unstable();
            let pauses: Vec<Range<Nanos>> = served.windows(2).map(|pair| pair[0]..pair[1]).collect();
            let watched = first.start..last.start;
            Timeline::of(history).judge(&mut case, "write", &watched, &pauses, Slowness::writes_bound_ms);
        }
        case.finish(self.name(), "a slow majority serves writes", &[JUDGED])
    }
}

/// A job with enough healthy workers completes checkpoints.
struct SlowJobs;

/// From the first to the last observation of each latest checkpoint. The job has certainly completed none in between, however
/// seldom an observer got an answer.
fn checkpoint_pauses(polls: &[&Op<'_>], until: Nanos) -> Vec<Range<Nanos>> {
    let same = polls.chunk_by(|a, b| a.number("latest") == b.number("latest"));
    same.filter_map(|polls| Some(polls.first()?.end..polls.last()?.start.min(until)))
        .collect()
}

impl Checker for SlowJobs {
    fn name(&self) -> &'static str {
        "slow-jobs"
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let timeline = Timeline::of(history);
        let all = ops(history, "catalogue");
        let details = by_job(&all, "job");
        for (job, polls) in by_job(&all, "checkpoints") {
            let has_ended =
                |op: &Op<'_>| matches!(op.text("state"), Some("FINISHED" | "CANCELED" | "FAILED"));
            let alive = details.get(job).into_iter().flatten().filter(|op| !has_ended(op));
            let (Some(first), Some(until)) = (polls.first(), alive.map(|op| op.start).max()) else {
                continue;
            };
            let (what, watched) = (format!("checkpoint of job {job}"), first.end..until);
            let pauses = checkpoint_pauses(&polls, until);
            timeline.judge(&mut case, &what, &watched, &pauses, Slowness::jobs_bound_ms);
        }
        case.finish(
            self.name(),
            "a job with enough healthy workers makes progress",
            &[JUDGED],
        )
    }
}

/// Delay alone causes no election and no restart. Only the delays at the start of a run are judged: other faults linger.
struct PureDelay;

fn is_pure_delay(fault: &Fault) -> bool {
    matches!(*fault, Fault::Packets { delay_ms, jitter_ms: 0, loss: 0, duplicate: 0, reorder: 0, .. }
        if u64::from(delay_ms) * 2 <= DELAY_MAX_MS)
}

/// Elections and restarts, each with an interval in which it happened.
fn disturbances(history: &[Event]) -> Vec<(Range<Nanos>, String)> {
    let mut found = Vec::new();
    let mut highest = 0;
    for role in history
        .iter()
        .filter(|e| e.workload == "cluster" && e.f == "role")
    {
        let term = role.number("term").unwrap_or(0);
        if term > highest {
            highest = term;
            found.push((
                role.t..role.t,
                format!("{} has entered term {term}", role.process),
            ));
        }
    }
    let all = ops(history, "catalogue");
    for (job, details) in by_job(&all, "job") {
        let described = |end: super::undisturbed::End| {
            (
                end.during,
                format!("attempt {} of job {job} has ended", end.attempt),
            )
        };
        found.extend(ends(&details).into_iter().map(described));
    }
    found
}

impl Checker for PureDelay {
    fn name(&self) -> &'static str {
        "pure-delay"
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let timeline = Timeline::of(history);
        let mut delays: Vec<&Band> = Vec::new();
        let mut calm_until = timeline.healed;
        for (band, fault) in &timeline.faults {
            if !is_pure_delay(fault) || delays.last().is_some_and(|last| band.start < last.end) {
                calm_until = band.start;
                break;
            }
            delays.push(band);
        }
        delays.retain(|band| band.end <= calm_until);
        let Some(first) = delays.first() else {
            return case.finish_as(self.name(), Verdict::Valid, "the plan starts with no pure delay");
        };
        case.add(
            JUDGED,
            delays.iter().filter(|band| band.effect == Some(true)).count() as u64,
        );
        let mut is_excused = false;
        for (during, what) in disturbances(history) {
            if during.end < first.start || during.end > calm_until {
                continue;
            }
            let text = format!("{what} by {:.0} ms, under nothing but delay", ms(during.end));
            if timeline.stalled(&(during.start.saturating_sub(AFTERWARDS)..during.end)) > 0 {
                is_excused = true;
                case.add_note(text);
            } else {
                case.violation(text);
            }
        }
        if is_excused && case.violations() == 0 {
            return case.finish_as(self.name(), Verdict::Unknown, "the machine itself stalled");
        }
        case.finish(self.name(), "delay causes no election and no restart", &[JUDGED])
    }
}
