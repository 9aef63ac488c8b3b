//! What the nodes say themselves of the crash points that a plan has armed in them: `HOLDFAST_INJECT_LOG`.

use crate::plan::Plan;
use holdfast_common::inject::DISARMED;
use holdfast_common::inject::points::{OnError, POINTS};
use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;

/// How the line of a point begins that has fired.
const FIRED: &str = "fired ";
/// How its action is told if the process goes on after it as if nothing had been.
const DELAY: &str = "action=Delay";
/// How its action is told if the step at the point fails.
const ERROR: &str = "action=Error";

/// How many crash points have fired in a run, if its plan has armed any.
#[must_use]
pub fn fired(plan: &Plan, logs: &Path) -> Option<u64> {
    let armed = plan
        .first_start
        .iter()
        .filter(|(_, environment)| environment.contains_key("HOLDFAST_INJECT"));
    let fires = armed.map(|(node, _)| count(&logs.join(format!("{node}.inject")), |_| true));
    fires.reduce(|all, one| all + one)
}

/// Whether a node has come to its armed point.
#[must_use]
pub fn has_fired(logs: &Path, node: &str) -> bool {
    times_fired(logs, node) > 0
}

/// How often a node has come to an armed point, over all its starts.
#[must_use]
pub fn times_fired(logs: &Path, node: &str) -> u64 {
    count(&logs.join(format!("{node}.inject")), |_| true)
}

/// Keeps a node from coming to its armed point from now on.
pub fn disarm(logs: &Path, node: &str) {
    let path = logs.join(format!("{node}.inject"));
    let opened = OpenOptions::new().create(true).append(true).open(path);
    // Without the line the point may fire late, which the checkers see.
    let _ = opened.and_then(|mut log| writeln!(log, "{DISARMED}"));
}

/// How many points have fired, by a node's log, that end its process. A delay never does, and an error only where
/// consensus stops on it, or nothing can fail: everywhere else the product has to go on, and an end is a finding.
#[must_use]
pub fn ending(log: &Path) -> u64 {
    count(log, ends)
}

fn ends(line: &str) -> bool {
    if !line.contains(ERROR) {
        return !line.contains(DELAY);
    }
    let name = line.split(' ').find_map(|word| word.strip_prefix("point="));
    let point = POINTS.iter().find(|point| Some(point.name) == name);
    point.is_some_and(|point| point.on_error != OnError::Continues)
}

fn count(log: &Path, fits: impl Fn(&str) -> bool) -> u64 {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let fires = text.lines().filter(|line| line.starts_with(FIRED) && fits(line));
    fires.count() as u64
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_common::inject::points;

    #[test]
    fn only_what_ends_a_process_explains_its_end() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("c1.inject");
        assert_eq!(ending(&log), 0, "no log yet");
        assert!(!has_fired(dir.path(), "c1"));
        for (point, action, ends) in [
            (points::RAFT_FLUSHED, "Delay(3s)", 0),
            (points::RAFT_FLUSHED, "Abort", 1),
            (points::LEADER_TRIGGER, "Power", 1),
            (points::RAFT_FLUSHED, "Error", 1),
            (points::WORKER_REATTACH, "Error", 1),
            (points::LEADER_TRIGGER, "Error", 0),
            (points::WORKER_BARRIER, "Error", 0),
        ] {
            let said = format!("reached bug=x\nfired point={point} hit=1 action={action}\n");
            std::fs::write(&log, said).unwrap();
            assert_eq!(ending(&log), ends, "{point}: {action}");
            assert!(has_fired(dir.path(), "c1") && !has_fired(dir.path(), "c2"));
            disarm(dir.path(), "c1");
            disarm(dir.path(), "c2");
            assert!(has_fired(dir.path(), "c1") && !has_fired(dir.path(), "c2"));
        }
    }
}
