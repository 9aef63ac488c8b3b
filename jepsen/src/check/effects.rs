//! Whether anything came of what a run had planned. One is vacuous if none of its faults had an effect that could be seen,
//! or if no process reached the crash points that were armed.

use crate::history::{Checker, Event, Finding, Verdict};
use serde_json::Value;
use std::collections::BTreeMap;

/// The checker.
pub struct Effects;

impl Checker for Effects {
    fn name(&self) -> &'static str {
        "effects"
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut finding = Finding {
            checker: self.name().to_owned(),
            verdict: Verdict::Valid,
            summary: String::new(),
            counts: BTreeMap::new(),
            evidence: Vec::new(),
        };
        let faults = || history.iter().filter(|e| e.workload == "nemesis");
        for event in faults() {
            judge(&mut finding, event);
        }
        let count = |name: &str| finding.counts.get(name).copied().unwrap_or(0);
        let bit = count("with effect") + count("effect not visible");
        // The nemesis notes when it has nothing to do.
        let nothing_planned =
            faults().any(|e| e.f == "control") && !faults().any(|e| e.text("outcome").is_some());
        if bit == 0 && !nothing_planned {
            finding.verdict = Verdict::Unknown;
        }
        let (installed, skipped) = (count("installed"), count("skipped"));
        finding.summary = format!(
            "{installed} faults installed, {bit} of them with effect or none to be seen, {skipped} skipped"
        );
        let points = history
            .iter()
            .find(|e| e.workload == "harness" && e.f == "points")
            .and_then(|e| e.number("fired"));
        if let Some(fired) = points {
            finding.counts.insert("crash points fired".to_owned(), fired);
            finding.summary = format!("{fired} crash points fired, {}", finding.summary);
        }
        if points == Some(0) {
            finding.verdict = Verdict::Unknown;
            finding.summary = format!("vacuous, {}", finding.summary);
        }
        finding
    }
}

/// One event of the nemesis.
fn judge(finding: &mut Finding, event: &Event) {
    let name = match (event.text("phase"), event.text("outcome")) {
        (Some("heal"), _) => match event.value.get("effect").and_then(Value::as_bool) {
            Some(true) => "with effect",
            Some(false) => {
                finding.evidence.push(format!("{} had no effect", event.f));
                "without effect"
            }
            None => "effect not visible",
        },
        (None, Some(outcome)) => {
            if outcome != "installed" {
                let reason = event.error.as_deref().unwrap_or_default();
                finding
                    .evidence
                    .push(format!("{} was {outcome}: {reason}", event.f));
            }
            outcome
        }
        _ => return,
    };
    *finding.counts.entry(name.to_owned()).or_default() += 1;
}

#[cfg(test)]
mod tests {
    use super::super::events::note;
    use super::*;

    fn fault(t: u64) -> Event {
        note(t, "nemesis", "nemesis", "kill-leader").with("outcome", "installed")
    }

    #[test]
    fn a_run_whose_armed_point_nobody_passed_is_vacuous() {
        let verdict = |fired: Option<u64>| {
            let mut history = vec![fault(50), fault(90).with("phase", "heal").with("effect", true)];
            history.extend(fired.map(|n| note(99, "harness", "harness", "points").with("fired", n)));
            Effects.check(&history).verdict
        };
        assert_eq!(verdict(None), Verdict::Valid);
        assert_eq!(verdict(Some(1)), Verdict::Valid);
        assert_eq!(verdict(Some(0)), Verdict::Unknown);
    }

    #[test]
    fn faults_are_needed_unless_none_were_planned() {
        let control = note(1, "nemesis", "nemesis", "control");
        assert_eq!(Effects.check(&[]).verdict, Verdict::Unknown);
        assert_eq!(
            Effects.check(std::slice::from_ref(&control)).verdict,
            Verdict::Valid
        );
        let skipped = note(2, "nemesis", "nemesis", "clock-jump").with("outcome", "skipped");
        assert_eq!(Effects.check(&[control, skipped]).verdict, Verdict::Unknown);
        let healed = fault(9).with("phase", "heal").with("effect", false);
        assert_eq!(Effects.check(&[fault(5), healed]).verdict, Verdict::Unknown);
    }
}
