//! Which notes of its tasks a worker has told the leader. Heartbeats are frequent: they leave out what the leader knows.
//! Pure.

use holdfast_proto::control::AttemptReport;
use prost::Message;
use std::collections::BTreeMap;

/// Notes in one message, so that it stays far below the limit however many tasks there are. The rest comes with the next.
const BYTES_MAX: usize = 1 << 20;

/// A task: job, attempt, vertex and subtask.
type ReportingTask = (Vec<u8>, u64, u32, u32);

/// What one leader has heard.
#[derive(Debug, Default)]
pub struct ReportedWarnings {
    /// The counts of each task's notes, in their order, which never changes.
    counts: BTreeMap<ReportingTask, Vec<u64>>,
}

impl ReportedWarnings {
    /// Leaves out notes that have not changed, and of the others the example if it was told.
    pub fn leave_out(&mut self, attempts: &mut [AttemptReport]) {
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
                for (place, mut note) in std::mem::take(&mut task.warnings).into_iter().enumerate() {
                    match counts.get(place) {
                        Some(told) if *told == note.count => continue,
                        Some(_) => note.example.clear(),
                        None => {}
                    }
                    let size = note.encoded_len();
                    if size > room {
                        break;
                    }
                    room -= size;
                    match counts.get_mut(place) {
                        Some(told) => *told = note.count,
                        None => counts.push(note.count),
                    }
                    task.warnings.push(note);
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

    fn note(what: &str, count: u64, example: &str) -> TaskWarning {
        TaskWarning {
            message: what.to_owned(),
            count,
            example: example.to_owned(),
        }
    }

    fn sent(told: &mut ReportedWarnings, notes: &[TaskWarning]) -> Vec<TaskWarning> {
        let task = TaskReport {
            warnings: notes.to_vec(),
            ..TaskReport::default()
        };
        let mut attempts = [AttemptReport {
            tasks: vec![task],
            ..AttemptReport::default()
        }];
        told.leave_out(&mut attempts);
        let [attempt] = attempts;
        attempt.tasks.into_iter().flat_map(|task| task.warnings).collect()
    }

    #[test]
    fn only_news_is_sent() {
        let mut told = ReportedWarnings::default();
        let first = [note("a", 1, "x")];
        assert_eq!(sent(&mut told, &first), first);
        assert!(sent(&mut told, &first).is_empty());
        let more = [note("a", 1, "x"), note("b", 1, "y")];
        assert_eq!(sent(&mut told, &more), [note("b", 1, "y")]);
        let counted = [note("a", 7, "x"), note("b", 1, "y")];
        assert_eq!(sent(&mut told, &counted), [note("a", 7, "")]);
        // Another leader has heard nothing.
        assert_eq!(sent(&mut ReportedWarnings::default(), &counted), counted);
    }

    #[test]
    fn what_finds_no_room_comes_later() {
        let mut told = ReportedWarnings::default();
        let long = "x".repeat(BYTES_MAX / 2);
        let notes = [note("a", 1, &long), note("b", 1, &long), note("c", 1, "")];
        assert_eq!(sent(&mut told, &notes).len(), 1);
        assert_eq!(sent(&mut told, &notes), notes[1..]);
        assert!(sent(&mut told, &notes).is_empty());
    }
}
