//! The faults of a run as bands in time, from the events of the workload `nemesis`.

use crate::history::{Event, Nanos};
use crate::plan::FLIP_CHECKPOINT;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The harness's note that a keyed object of a `job` was damaged for a while, in which the checkpoints from `first` to `last`
/// may have named it.
pub(crate) const DAMAGED_OBJECT: &str = "damaged-object";

/// A fault while it lasted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Band {
    /// Its name: `kill-leader`, `partition-halves`, ...
    pub name: String,
    /// The plan's step, if it has one.
    pub step: Option<u64>,
    /// When it was installed.
    pub start: Nanos,
    /// When it was healed; the end of the history if it was not.
    pub end: Nanos,
    /// `installed`, `skipped` or `indeterminate`.
    pub outcome: String,
    /// Nodes that it met.
    pub targets: Vec<String>,
    /// Whether it had an effect, as far as the nemesis could see.
    pub effect: Option<bool>,
}

impl Band {
    /// Whether it was really there.
    #[must_use]
    pub fn installed(&self) -> bool {
        self.outcome == "installed"
    }
}

pub(super) fn targets(event: &Event) -> Vec<String> {
    match event.value.get("targets") {
        Some(Value::Array(list)) => list
            .iter()
            .filter_map(|v| v.as_str().map(str::to_owned))
            .collect(),
        Some(Value::String(one)) => one
            .split([',', ' '])
            .filter(|t| !t.is_empty())
            .map(str::to_owned)
            .collect(),
        _ => Vec::new(),
    }
}

/// Whether an event ends a fault.
fn heals(event: &Event) -> bool {
    event.text("phase") == Some("heal")
}

/// All faults in the order in which they began.
#[must_use]
pub fn bands(history: &[Event]) -> Vec<Band> {
    let last = history.iter().map(|e| e.t).max().unwrap_or(0);
    let mut bands: Vec<Band> = Vec::new();
    let mut open: BTreeMap<(String, Option<u64>), usize> = BTreeMap::new();
    for event in history
        .iter()
        .filter(|e| e.workload == "nemesis" && e.text("outcome").is_some())
    {
        let key = (event.f.clone(), event.number("step"));
        if heals(event) {
            if let Some(band) = open.remove(&key).and_then(|at| bands.get_mut(at)) {
                band.end = event.t;
                band.effect = event.value.get("effect").and_then(Value::as_bool);
            }
            continue;
        }
        let outcome = event.text("outcome").unwrap_or_default().to_owned();
        // What was skipped does not last.
        let end = if outcome == "skipped" { event.t } else { last };
        if outcome != "skipped" {
            open.insert(key, bands.len());
        }
        bands.push(Band {
            name: event.f.clone(),
            step: event.number("step"),
            start: event.t,
            end,
            outcome,
            targets: targets(event),
            effect: None,
        });
    }
    bands
}

/// When everything had been healed: the note `healed` of the nemesis, else the end of the last fault; `None` without faults.
#[must_use]
pub fn healed_at(history: &[Event]) -> Option<Nanos> {
    let reported = history
        .iter()
        .rev()
        .find(|e| e.workload == "nemesis" && e.f == "healed");
    reported
        .map(|e| e.t)
        .or_else(|| bands(history).iter().map(|b| b.end).max())
}

/// Faults that could not be installed or healed as a whole.
fn unmanaged(history: &[Event]) -> impl Iterator<Item = &Event> {
    let faults = history.iter().filter(|e| e.workload == "nemesis");
    faults.filter(|e| e.text("outcome") == Some("indeterminate") || (heals(e) && e.error.is_some()))
}

/// Whether nothing but changes of members could not be brought to an end. They excuse no lost write.
#[must_use]
pub fn only_members_are_unmanaged(history: &[Event]) -> bool {
    unmanaged(history).all(|e| e.f.starts_with("member-"))
}

/// Since when nodes may be in a state that no step of the plan explains: the beginning of the first fault that could not be
/// installed or healed as a whole. What is seen later is not a violation.
#[must_use]
pub fn unmanaged_since(history: &[Event]) -> Option<Nanos> {
    let faults = || history.iter().filter(|e| e.workload == "nemesis");
    let begun = |failed: &Event| {
        let same = faults().filter(|e| e.f == failed.f && e.number("step") == failed.number("step"));
        same.map(|e| e.t).min()
    };
    unmanaged(history).filter_map(begun).min()
}

/// Checkpoints of a job that the nemesis has damaged at rest: they are listed as whole until a worker reads them, and what they
/// had committed may be withdrawn then (ADR 0004).
#[must_use]
pub fn flipped_checkpoints(history: &[Event], job: &str) -> BTreeSet<u64> {
    let dir = format!("/jobs/{job}/chk/");
    let flips = history
        .iter()
        .filter(|e| e.workload == "nemesis" && e.f == FLIP_CHECKPOINT);
    let number = |flip: &Event| {
        let (_, rest) = flip.text("detail")?.split_once(&dir)?;
        rest.split('/').next()?.parse().ok()
    };
    let objects = history
        .iter()
        .filter(|e| e.f == DAMAGED_OBJECT && e.text("job") == Some(job));
    let naming = objects.filter_map(|object| Some(object.number("first")?..=object.number("last")?));
    flips.filter_map(number).chain(naming.flatten()).collect()
}

/// How faults are called that keep a process from going on without ending it.
const HOLDING: [&str; 6] = [
    "pause-",
    "freeze-",
    "disk-stall",
    "fsync-slow",
    "cpu-squeeze",
    "memory-squeeze",
];
/// How long a process may need to find its way back after such a fault, in nanoseconds.
const AFTERWARDS: Nanos = 10_000_000_000;

/// Whether a fault held a node up at some moment of a span, or shortly before it.
#[must_use]
pub fn held_up(bands: &[Band], node: &str, from: Nanos, to: Nanos) -> bool {
    let holding = bands
        .iter()
        .filter(|b| b.outcome != "skipped" && HOLDING.iter().any(|name| b.name.starts_with(name)));
    let mut there = holding.filter(|b| b.start <= to && b.end + AFTERWARDS >= from);
    there.any(|b| b.targets.iter().any(|target| target == node))
}

#[cfg(test)]
mod tests {
    use super::super::events::note;
    use super::*;

    #[test]
    fn a_fault_lasts_until_it_is_healed() {
        let fault = |t: Nanos, f: &str| note(t, "nemesis", "nemesis", f);
        let history = [
            fault(5, "kill-leader")
                .with("outcome", "installed")
                .with("step", 1)
                .with("targets", vec!["c1"]),
            fault(6, "clock-jump").with("outcome", "skipped").with("step", 2),
            fault(9, "kill-leader")
                .with("outcome", "installed")
                .with("step", 1)
                .with("phase", "heal"),
            fault(20, "healed"),
        ];
        let bands = bands(&history);
        assert_eq!(bands.len(), 2);
        assert_eq!((bands[0].start, bands[0].end, bands[0].installed()), (5, 9, true));
        assert_eq!(bands[0].targets, ["c1"]);
        assert_eq!((bands[1].end, bands[1].installed()), (6, false));
        assert_eq!(healed_at(&history), Some(20));
        assert_eq!(healed_at(&[]), None);
        assert_eq!(unmanaged_since(&history), None);
    }

    #[test]
    fn a_fault_that_could_not_be_healed_is_suspect_from_its_beginning() {
        let fault = |t: Nanos, f: &str, step: u64| {
            note(t, "nemesis", "nemesis", f)
                .with("outcome", "installed")
                .with("step", step)
        };
        let healed = |t, f, step| fault(t, f, step).with("phase", "heal");
        let history = [
            fault(5, "kill-leader", 1),
            fault(7, "power-loss", 2),
            healed(9, "kill-leader", 1),
            healed(20, "power-loss", 2).because("the disk cannot be mounted"),
        ];
        assert_eq!(unmanaged_since(&history), Some(7));
        assert_eq!(unmanaged_since(&history[..3]), None);
    }

    #[test]
    fn the_path_tells_which_checkpoint_was_damaged() {
        let flip = |path: &str| {
            note(5, "nemesis", "nemesis", FLIP_CHECKPOINT)
                .with("outcome", "installed")
                .with("detail", format!("/x/c/jobs/{path} byte 7 bit 1, then SIGKILL"))
        };
        let history = [
            flip("a/chk/0000000012/a34/v0-1.part"),
            flip("b/chk/0000000013/a35/manifest"),
            flip("a/chk/0000000040/a34/manifest").with("phase", "heal"),
            note(6, "nemesis", "nemesis", FLIP_CHECKPOINT).with("outcome", "skipped"),
        ];
        assert_eq!(flipped_checkpoints(&history, "a"), BTreeSet::from([12, 40]));
        assert!(flipped_checkpoints(&history, "c").is_empty());
    }

    #[test]
    fn only_who_was_held_up_is_excused() {
        const SECOND: Nanos = 1_000_000_000;
        let band = |name: &str| Band {
            name: name.to_owned(),
            step: None,
            start: 20 * SECOND,
            end: 25 * SECOND,
            outcome: "installed".to_owned(),
            targets: vec!["w1".to_owned()],
            effect: None,
        };
        let paused = [band("pause-worker")];
        assert!(held_up(&paused, "w1", 30 * SECOND, 60 * SECOND));
        assert!(held_up(&paused, "w1", 5 * SECOND, 21 * SECOND));
        assert!(!held_up(&paused, "w2", 30 * SECOND, 60 * SECOND));
        assert!(!held_up(&paused, "w1", 40 * SECOND, 70 * SECOND));
        assert!(!held_up(&[band("kill-worker")], "w1", 22 * SECOND, 60 * SECOND));
    }
}
