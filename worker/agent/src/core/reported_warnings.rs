//! Tracks which task warnings the leader has received, so that heartbeats carry only the changes. Pure.

use holdfast_proto::control::AttemptReport;
use prost::Message;
use std::collections::BTreeMap;

/// Warnings in one message, so that it stays far below the limit however many tasks there are. The rest comes with the next.
const BYTES_MAX: usize = 1 << 20;

/// A task: job, attempt, vertex and subtask.
type ReportingTask = (Vec<u8>, u64, u32, u32);

/// The warnings that one leader has received.
#[derive(Debug, Default)]
pub struct ReportedWarnings {
    /// The counts of each task's warnings, in their order, which never changes.
    counts: BTreeMap<ReportingTask, Vec<u64>>,
}

impl ReportedWarnings {
    /// Removes warnings that have not changed, and of the others the example if it was sent before.
    pub fn retain_changed(&mut self, attempts: &mut [AttemptReport]) {
        let mut room = BYTES_MAX;
        let mut before = std::mem::take(&mut self.counts);
        for attempt in attempts {
            for task in attempt.tasks.iter_mut().filter(|task| !task.warnings.is_empty()) {
                let id = (
                    attempt.job_id.to_vec(),
                    attempt.attempt,
                    task.vertex,
                    task.subtask,
                );
                let mut counts = before.remove(&id).unwrap_or_default();
                for (index, mut warning) in std::mem::take(&mut task.warnings).into_iter().enumerate() {
                    match counts.get(index) {
                        Some(reported) if *reported == warning.count => continue,
                        // A warning that comes back has a new example.
                        None | Some(0) => {}
                        Some(_) => warning.example.clear(),
                    }
                    let size = warning.encoded_len();
                    if size > room {
                        break;
                    }
                    room -= size;
                    match counts.get_mut(index) {
                        Some(reported) => *reported = warning.count,
                        None => counts.push(warning.count),
                    }
                    task.warnings.push(warning);
                }
                self.counts.insert(id, counts);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::control::TaskReport;
    use holdfast_proto::snapshot::TaskWarning;

    fn warning(what: &str, count: u64, example: &str) -> TaskWarning {
        TaskWarning {
            message: what.to_owned(),
            count,
            example: example.to_owned(),
        }
    }

    fn sent(reported: &mut ReportedWarnings, warnings: &[TaskWarning]) -> Vec<TaskWarning> {
        let task = TaskReport {
            warnings: warnings.to_vec(),
            ..TaskReport::default()
        };
        let mut attempts = [AttemptReport {
            tasks: vec![task],
            ..AttemptReport::default()
        }];
        reported.retain_changed(&mut attempts);
        let [attempt] = attempts;
        attempt.tasks.into_iter().flat_map(|task| task.warnings).collect()
    }

    #[test]
    fn only_news_is_sent() {
        let mut reported = ReportedWarnings::default();
        let first = [warning("a", 1, "x")];
        assert_eq!(sent(&mut reported, &first), first);
        assert!(sent(&mut reported, &first).is_empty());
        let more = [warning("a", 1, "x"), warning("b", 1, "y")];
        assert_eq!(sent(&mut reported, &more), [warning("b", 1, "y")]);
        let counted = [warning("a", 7, "x"), warning("b", 1, "y")];
        assert_eq!(sent(&mut reported, &counted), [warning("a", 7, "")]);
        // A new leader has received nothing.
        assert_eq!(sent(&mut ReportedWarnings::default(), &counted), counted);
    }

    #[test]
    fn warnings_over_the_size_limit_are_sent_later() {
        let mut reported = ReportedWarnings::default();
        let long = "x".repeat(BYTES_MAX / 2);
        let warnings = [
            warning("a", 1, &long),
            warning("b", 1, &long),
            warning("c", 1, ""),
        ];
        assert_eq!(sent(&mut reported, &warnings).len(), 1);
        assert_eq!(sent(&mut reported, &warnings), warnings[1..]);
        assert!(sent(&mut reported, &warnings).is_empty());
    }
}
