//! The three parts of the verdict on a job whose server an administrator works on.
//!
//! The workload's operations are [`OPERATE`] with `name`, `statements` and the `job`'s condition, [`WRITE`], and [`COMPARE`]
//! with a [`Comparison`] in `outcome`.

use super::Case;
use crate::history::{Checker, Event, Finding, Kind};
use crate::model::changelog::Multiset;
use serde::{Deserialize, Serialize};

/// The workload.
pub const ADMINISTRATOR: &str = "administrator";
/// One of the administrator's operations.
pub const OPERATE: &str = "operate";
/// A transaction of the application. It is on record as failed only if the next one succeeded once the job was removed.
pub const WRITE: &str = "write";
/// The wait for an equal copy.
pub const COMPARE: &str = "compare";

const OPERATIONS: &str = "operations";
const COMPARISONS: &str = "comparisons";
const WRITES: &str = "writes";
/// How many operations, and how many rows of each kind, a violation shows.
const SHOWN_MAX: usize = 15;

/// An error or a warning of the job, and what its owner has done about it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Complaint {
    /// The job's words.
    pub text: String,
    /// Each advised command that was run, with its output.
    pub commands: Vec<String>,
}

/// How the wait for an equal copy has ended.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Comparison {
    /// Terms that name a recent operation which may stop a job.
    pub causes: Vec<String>,
    /// In their order.
    pub complaints: Vec<Complaint>,
    /// The copy minus the source, in the end.
    pub surplus: Multiset,
    /// Whether the job then ran and was not blocked.
    pub is_running: bool,
    /// Its state, warnings and last error, unless the comparison is settled.
    pub job: String,
}

impl Comparison {
    /// Whether the copy equals the source, and the job runs.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.surplus.is_empty() && self.is_running
    }

    /// Whether a message has one of the causes in it.
    #[must_use]
    pub fn names_cause(&self, text: &str) -> bool {
        let text = text.to_lowercase();
        self.causes.iter().any(|cause| text.contains(cause.as_str()))
    }

    fn rows(&self, sign: i64) -> String {
        let rows = self.surplus.counts().filter(|(_, count)| count.signum() == sign);
        let rows: Vec<&str> = rows.map(|(row, _)| row).collect();
        format!("{} {:?}", rows.len(), &rows[..rows.len().min(SHOWN_MAX)])
    }
}

#[derive(Clone, Copy)]
enum Part {
    /// The copy equals the source, or the job has named the cause.
    Copy,
    /// Following the job's advice ends with an equal copy.
    Advice,
    /// The application's writes never fail because of the job.
    Application,
}

/// One checker for each part.
#[must_use]
pub fn checkers() -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(Part::Copy),
        Box::new(Part::Advice),
        Box::new(Part::Application),
    ]
}

impl Part {
    fn violation(self, comparison: &Comparison) -> Option<String> {
        match (self, comparison.complaints.first()) {
            (Self::Copy, None) if !comparison.is_settled() => {
                Some("the copy differs or the job does not run, and the job names no cause".to_owned())
            }
            (Self::Copy, Some(first)) if !comparison.names_cause(&first.text) => Some(format!(
                "the job names none of the causes {:?}: {}",
                comparison.causes, first.text
            )),
            (Self::Advice, Some(_)) if !comparison.is_settled() => Some(format!(
                "the job's advice did not lead to an equal copy: {:?}",
                comparison.complaints
            )),
            _ => None,
        }
    }
}

impl Checker for Part {
    fn name(&self) -> &'static str {
        match self {
            Self::Copy => "copy",
            Self::Advice => "advice",
            Self::Application => "application",
        }
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let mut operations: Vec<String> = Vec::new();
        let answers = history
            .iter()
            .filter(|e| e.workload == ADMINISTRATOR && e.kind != Kind::Invoke);
        for event in answers {
            let text = |name: &str| event.text(name).unwrap_or_default();
            let last_operations = |operations: &[String]| {
                let last = &operations[operations.len().saturating_sub(SHOWN_MAX)..];
                format!("the last operations: {}", last.join(", "))
            };
            match (event.f.as_str(), self) {
                (OPERATE, _) => {
                    case.count(OPERATIONS);
                    operations.push(format!(
                        "{} {} ({})",
                        operations.len() + 1,
                        text("name"),
                        text("job")
                    ));
                }
                (WRITE, Self::Application) => {
                    case.count(WRITES);
                    if let Some(error) = &event.error {
                        case.violation(format!(
                            "a write has failed, and succeeds without the job: {error}"
                        ));
                        case.add_note(last_operations(&operations));
                    }
                }
                (COMPARE, Self::Copy | Self::Advice) => {
                    let outcome = event.value.get("outcome");
                    let Some(comparison) = outcome.and_then(|value| Comparison::deserialize(value).ok())
                    else {
                        continue;
                    };
                    case.count(COMPARISONS);
                    case.add("with a complaint", u64::from(!comparison.complaints.is_empty()));
                    if let Some(violation) = self.violation(&comparison) {
                        case.violation(violation);
                        case.add_note(last_operations(&operations));
                        case.add_note(format!("rows missing: {}", comparison.rows(-1)));
                        case.add_note(format!("rows too many: {}", comparison.rows(1)));
                        case.add_note(format!("the job: {}", comparison.job));
                    }
                }
                _ => {}
            }
        }
        let (promise, needed) = match self {
            Self::Copy => (
                "the copy equals the source, or the job names the cause",
                COMPARISONS,
            ),
            Self::Advice => ("the job's advice leads to an equal copy", COMPARISONS),
            Self::Application => ("no write fails because of the job", WRITES),
        };
        case.finish(self.name(), promise, &[needed])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::events::event;
    use crate::check::run;
    use crate::history::Verdict::{self, Invalid, Unknown, Valid};
    use serde_json::json;

    const NAMED: &str = "table 'items' was emptied by TRUNCATE";

    fn history(complaint: Option<&str>, surplus: i64, is_running: bool) -> Vec<Event> {
        let mut comparison = Comparison {
            causes: vec!["truncate".to_owned()],
            is_running,
            ..Comparison::default()
        };
        comparison.surplus.add("items 7", surplus);
        comparison.complaints.extend(complaint.map(|text| Complaint {
            text: text.to_owned(),
            commands: Vec::new(),
        }));
        let answer = |number, f| event(number, ADMINISTRATOR, Kind::Ok, ADMINISTRATOR, f, number);
        vec![
            answer(1, OPERATE).with("name", "truncate").with("job", "Stopped"),
            answer(2, WRITE),
            answer(3, COMPARE).with("outcome", json!(comparison)),
        ]
    }

    fn verdicts(history: &[Event]) -> Vec<Verdict> {
        run(&checkers(), history)
            .iter()
            .map(|finding| finding.verdict)
            .collect()
    }

    #[test]
    fn each_part_of_the_verdict_can_fail_alone() {
        for (complaint, surplus, is_running, expected) in [
            (None, 0, true, [Valid, Valid, Valid]),
            (Some(NAMED), 0, true, [Valid, Valid, Valid]),
            (None, 1, true, [Invalid, Valid, Valid]),
            (None, -1, true, [Invalid, Valid, Valid]),
            (None, 0, false, [Invalid, Valid, Valid]),
            (Some("malformed event"), 0, true, [Invalid, Valid, Valid]),
            (Some(NAMED), 1, true, [Valid, Invalid, Valid]),
            (Some(NAMED), 0, false, [Valid, Invalid, Valid]),
        ] {
            let history = history(complaint, surplus, is_running);
            assert_eq!(verdicts(&history), expected, "{history:?}");
        }
        let mut harmed = history(None, 0, true);
        harmed[1].kind = Kind::Fail;
        harmed[1].error = Some("cannot update table".to_owned());
        assert_eq!(verdicts(&harmed), [Valid, Valid, Invalid]);
        assert_eq!(verdicts(&harmed[..1]), [Unknown; 3]);
    }

    #[test]
    fn a_violation_shows_the_last_operations_and_the_rows() {
        assert_eq!(
            Part::Copy.check(&history(None, -1, true)).evidence[1..4],
            [
                "the last operations: 1 truncate (Stopped)",
                "rows missing: 1 [\"items 7\"]",
                "rows too many: 0 []"
            ]
        );
    }
}
