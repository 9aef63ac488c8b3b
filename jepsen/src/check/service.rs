//! While a majority of the coordinators is well, writes are served, whatever befalls the others.

use super::Case;
use super::faults::{Band, bands, healed_at};
use super::ops::{ms, ops};
use crate::history::{Checker, Event, Finding, Nanos, Verdict};
use std::collections::BTreeSet;
use std::ops::Range;

/// The checker.
pub struct Service;

/// Longest time without a served write. With the profile `relaxed`, a link that comes and goes and a leader that was frozen
/// besides, it took a third of it.
const LONGEST: Nanos = 10_000_000_000;
/// How long after its fault a coordinator still counts as ailing: it has to catch up.
const AFTERWARDS: Nanos = 5_000_000_000;

/// A coordinator is not well.
struct UnhealthyCoordinator<'h> {
    /// Which coordinator; `None`: it is unknown, or it is another majority that counts.
    node: Option<&'h str>,
    during: Range<Nanos>,
}

fn by_faults(bands: &[Band]) -> Vec<UnhealthyCoordinator<'_>> {
    let mut all = Vec::new();
    for band in bands.iter().filter(|band| band.outcome != "skipped") {
        let during = band.start..band.end + AFTERWARDS;
        if !band.installed() || band.name.starts_with("member-") {
            all.push(UnhealthyCoordinator { node: None, during });
            continue;
        }
        let coordinators = band.targets.iter().filter(|target| target.starts_with('c'));
        all.extend(coordinators.map(|target| UnhealthyCoordinator {
            node: Some(target),
            during: during.clone(),
        }));
    }
    all
}

/// Notes about coordinators' processes, with their names.
fn of_processes<'h>(history: &'h [Event], f: &str) -> Vec<(&'h str, Nanos)> {
    let mine = history.iter().filter(|e| e.workload == "cluster" && e.f == f);
    let named = mine.filter_map(|e| Some((e.process.strip_prefix("node:")?, e.t)));
    named.filter(|(name, _)| name.starts_with('c')).collect()
}

fn by_exits(history: &[Event]) -> Vec<UnhealthyCoordinator<'_>> {
    let starts = of_processes(history, "start");
    let down = |(name, from): (&str, Nanos)| {
        let again = starts.iter().filter(|(who, t)| *who == name && *t >= from);
        let until = again.map(|(_, t)| *t + AFTERWARDS).min().unwrap_or(Nanos::MAX);
        from..until
    };
    let exits = of_processes(history, "exit").into_iter();
    let ailing = exits.map(|exit| UnhealthyCoordinator {
        node: Some(exit.0),
        during: down(exit),
    });
    ailing.collect()
}

/// The parts of a span in which fewer than half of so many coordinators ailed.
fn well(ailing: &[UnhealthyCoordinator<'_>], voters: usize, span: &Range<Nanos>) -> Vec<Range<Nanos>> {
    let ends = ailing.iter().flat_map(|a| [a.during.start, a.during.end]);
    let mut cuts: Vec<Nanos> = ends.filter(|t| span.contains(t)).collect();
    cuts.extend([span.start, span.end]);
    cuts.sort_unstable();
    cuts.dedup();
    let mut parts: Vec<Range<Nanos>> = Vec::new();
    for pair in cuts.windows(2) {
        let now = ailing.iter().filter(|a| a.during.contains(&pair[0]));
        let who: BTreeSet<Option<&str>> = now.map(|a| a.node).collect();
        if who.contains(&None) || who.len() * 2 >= voters {
            continue;
        }
        match parts.last_mut().filter(|last| last.end == pair[0]) {
            Some(last) => last.end = pair[1],
            None => parts.push(pair[0]..pair[1]),
        }
    }
    parts
}

impl Checker for Service {
    fn name(&self) -> &'static str {
        "service"
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let bands = bands(history);
        let first = bands.iter().map(|band| band.start).min().unwrap_or(Nanos::MAX);
        let starts = of_processes(history, "start").into_iter();
        let voters: BTreeSet<&str> = starts.filter(|(_, t)| *t < first).map(|(who, _)| who).collect();
        let all = ops(history, "register");
        let writes = || all.iter().filter(|op| ["write", "cas"].contains(&op.f));
        let mut served: Vec<Nanos> = writes().filter(|op| op.is_ok()).map(|op| op.end).collect();
        served.sort_unstable();
        case.add("writes", served.len() as u64);
        let last = writes().map(|op| op.start).max().unwrap_or(0);
        let end = healed_at(history).unwrap_or(last).min(last);
        let begin = served.first().copied().unwrap_or(end).min(end);
        let armed = history.iter().any(|e| e.workload == "harness" && e.f == "points");
        if armed {
            let summary = "it is unknown when a crash point held a coordinator up: not judged";
            return case.finish_as(self.name(), Verdict::Valid, summary);
        }
        let mut ailing = by_faults(&bands);
        ailing.extend(by_exits(history));
        // A spare one that was added and removed again does not count as missing.
        ailing.retain(|a| a.node.is_none_or(|node| voters.contains(node)));
        let (mut judged, mut longest) = (0, 0);
        for part in well(&ailing, voters.len(), &(begin..end)) {
            judged += part.end - part.start;
            let mut before = part.start;
            let inside = served.iter().copied().filter(|t| part.contains(t));
            for at in inside.chain([part.end]) {
                longest = longest.max(at - before);
                if at - before > LONGEST {
                    case.violation(format!(
                        "no write was served from {:.0} to {:.0} ms, although a majority was well",
                        ms(before),
                        ms(at)
                    ));
                }
                before = at;
            }
        }
        case.add("ms with a majority that was well", judged / 1_000_000);
        case.add("ms of the longest wait", longest / 1_000_000);
        case.finish(self.name(), "a majority that is well serves writes", &["writes"])
    }
}

#[cfg(test)]
mod tests {
    use super::super::events::{event, note};
    use super::*;
    use crate::history::Kind;

    const SECOND: Nanos = 1_000_000_000;

    /// A write each second, but for 15 of them; two coordinators of three may have faults from the 20th second on.
    fn verdict(silent_from: u64, faults: &[(&str, &str)]) -> Verdict {
        let mut history: Vec<Event> = (1..=3)
            .map(|n| note(0, &format!("node:c{n}"), "cluster", "start"))
            .collect();
        for at in (1..60).filter(|at| !(silent_from..silent_from + 15).contains(at)) {
            let op = |t, kind| event(t, "kv-1", kind, "register", "write", at);
            history.extend([op(at * SECOND, Kind::Invoke), op(at * SECOND + 1, Kind::Ok)]);
        }
        for (step, (name, target)) in (1_u64..).zip(faults) {
            let fault = |t: u64| {
                note(t * SECOND, "nemesis", "nemesis", name)
                    .with("step", step)
                    .with("outcome", "installed")
                    .with("targets", vec![*target])
            };
            history.extend([fault(20), fault(40).with("phase", "heal")]);
        }
        history.push(note(59 * SECOND, "nemesis", "nemesis", "healed"));
        history.sort_by_key(|e| e.t);
        Service.check(&history).verdict
    }

    #[test]
    fn one_of_three_excuses_nothing_and_two_do() {
        let one = [("pause-leader", "c1")];
        let two = [("pause-leader", "c1"), ("partition-follower", "c2")];
        assert_eq!(verdict(100, &one), Verdict::Valid);
        assert_eq!(verdict(22, &one), Verdict::Invalid);
        assert_eq!(verdict(22, &[]), Verdict::Invalid);
        assert_eq!(verdict(22, &two), Verdict::Valid);
        assert_eq!(verdict(1, &two), Verdict::Valid, "it has only begun");
        assert_eq!(verdict(3, &two), Verdict::Invalid, "long before the faults");
        assert_eq!(verdict(22, &[("member-remove-follower", "c2")]), Verdict::Valid);
        assert_eq!(verdict(22, &[("kill-worker", "w1")]), Verdict::Invalid);
    }

    #[test]
    fn nothing_is_known_without_writes() {
        assert_eq!(Service.check(&[]).verdict, Verdict::Unknown);
    }
}
