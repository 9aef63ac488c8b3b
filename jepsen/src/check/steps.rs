//! The stateful workloads have run over incremental checkpoints, compaction, rollback in place and lazy loading, by what the
//! workers have logged. Right results prove nothing of a step that was never taken.

use super::Case;
use super::kafka::ROUND;
use crate::history::{Checker, Event, Finding, Verdict};
use holdfast_common::inject::points;

/// A worker's note that one of its tables has taken a step: `what` is the step's crash point, `table` the kind of table.
pub(crate) const STEP: &str = "state-step";
/// The checker's name.
pub(crate) const STATE_STEPS: &str = "state-steps";

/// The steps that a run in rounds must have taken, each with the name under which it is counted.
pub(crate) const COUNTED: [(&str, &str); 4] = [
    (points::STATE_DELTA, "deltas written"),
    (points::STATE_COMPACT_AFTER, "compactions"),
    (points::STATE_ROLLBACK_AFTER, "rollbacks in place"),
    (points::STATE_LOAD_BEFORE, "lazy loads"),
];

/// The checker.
pub struct StateSteps;

impl Checker for StateSteps {
    fn name(&self) -> &'static str {
        STATE_STEPS
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        for (point, name) in COUNTED {
            let taken = history
                .iter()
                .filter(|e| e.f == STEP && e.text("what") == Some(point));
            case.add(name, taken.count() as u64);
        }
        let missing: Vec<&str> = COUNTED
            .iter()
            .map(|(_, name)| *name)
            .filter(|name| case.counted(name) == 0)
            .collect();
        // Other plans keep small state in the checkpoints' parts.
        let is_required = history.iter().any(|e| e.process == "harness" && e.f == ROUND);
        match (missing.is_empty(), is_required) {
            (true, _) => case.finish_as(STATE_STEPS, Verdict::Valid, "every step was taken"),
            (false, false) => case.finish_as(STATE_STEPS, Verdict::Valid, "the plan asks for no step"),
            (false, true) => {
                let doubt = format!("there were no {}", missing.join(", no "));
                case.finish_as(STATE_STEPS, Verdict::Unknown, doubt)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::events::note;

    #[test]
    fn a_run_in_rounds_has_a_verdict_only_with_every_step() {
        let mut history =
            Vec::from(COUNTED.map(|(point, _)| note(2, "node:w1", "cluster", STEP).with("what", point)));
        assert_eq!(StateSteps.check(&history[1..]).verdict, Verdict::Valid);
        history.push(note(1, "harness", "rounds", ROUND));
        assert_eq!(StateSteps.check(&history).verdict, Verdict::Valid);
        for (left_out, (_, name)) in COUNTED.into_iter().enumerate() {
            let mut history = history.clone();
            history.remove(left_out);
            let finding = StateSteps.check(&history);
            assert_eq!((finding.verdict, finding.counts[name]), (Verdict::Unknown, 0));
        }
    }
}
