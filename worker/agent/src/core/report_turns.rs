//! Lets the running tasks of a wide attempt report in turns, so that a heartbeat does not grow with the parallelism. Pure.

use holdfast_proto::control::{AttemptReport, TaskStatus};
use std::collections::BTreeMap;
use std::time::Duration;

/// The least number of an attempt's tasks that share a turn.
const TASKS_PER_TURN: usize = 5;
/// The longest time between two reports of a task.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// What the leader acts on: each task's status, whether it is blocked on a row, and whether it holds changes.
type AttemptOutline = Vec<(i32, bool, bool)>;

/// The reports that one leader has received.
#[derive(Debug)]
pub struct ReportTurns {
    turns_max: usize,
    heartbeats: usize,
    /// Of the last heartbeat, by job and attempt.
    outlines: BTreeMap<(Vec<u8>, u64), AttemptOutline>,
}

impl ReportTurns {
    /// For a leader that gets heartbeats at this interval.
    pub fn new(heartbeat_interval: Duration) -> Self {
        Self {
            turns_max: REPORT_INTERVAL_MAX.div_duration_f64(heartbeat_interval) as usize,
            heartbeats: 0,
            outlines: BTreeMap::new(),
        }
    }

    /// Removes the running tasks that have neither their turn nor a warning. An attempt whose outline has changed keeps all.
    pub fn retain_due(&mut self, attempts: &mut [AttemptReport]) {
        self.heartbeats = self.heartbeats.wrapping_add(1);
        let before = std::mem::take(&mut self.outlines);
        for attempt in attempts {
            let turns = (attempt.tasks.len() / TASKS_PER_TURN).min(self.turns_max);
            if turns <= 1 {
                continue;
            }
            let id = (attempt.job_id.to_vec(), attempt.attempt);
            let tasks = attempt.tasks.iter();
            let outline: AttemptOutline = tasks
                .map(|task| (task.status, task.blocked_row.is_some(), task.held_changes > 0))
                .collect();
            attempt.is_partial = before.get(&id) == Some(&outline);
            self.outlines.insert(id, outline);
            if attempt.is_partial {
                let mut turn = self.heartbeats % turns;
                attempt.tasks.retain(|task| {
                    turn = (turn + 1) % turns;
                    turn == 0 || task.status() != TaskStatus::Running || !task.warnings.is_empty()
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::control::{BlockedRow, TaskReport};
    use holdfast_proto::snapshot::TaskWarning;

    const INTERVAL: Duration = Duration::from_millis(250);

    fn running(count: u32) -> Vec<TaskReport> {
        let task = |subtask| TaskReport {
            subtask,
            status: TaskStatus::Running.into(),
            ..TaskReport::default()
        };
        (0..count).map(task).collect()
    }

    /// The subtasks in the next heartbeat.
    fn sent(turns: &mut ReportTurns, tasks: &[TaskReport]) -> Vec<u32> {
        let mut attempts = [AttemptReport {
            tasks: tasks.to_vec(),
            ..AttemptReport::default()
        }];
        turns.retain_due(&mut attempts);
        let [attempt] = attempts;
        assert_eq!(attempt.is_partial, attempt.tasks.len() < tasks.len());
        attempt.tasks.iter().map(|task| task.subtask).collect()
    }

    #[test]
    fn each_task_reports_once_in_a_round_of_at_most_two_seconds() {
        for (count, heartbeats) in [(9, 1), (10, 2), (32, 6), (500, 8)] {
            let mut turns = ReportTurns::new(INTERVAL);
            let tasks = running(count);
            let all = sent(&mut turns, &tasks);
            assert_eq!(all.len(), tasks.len());
            let mut round: Vec<u32> = (0..heartbeats).flat_map(|_| sent(&mut turns, &tasks)).collect();
            round.sort_unstable();
            assert_eq!(round, all);
        }
    }

    #[test]
    fn changes_and_warnings_wait_for_no_turn() {
        let mut turns = ReportTurns::new(INTERVAL);
        let mut tasks = running(20);
        sent(&mut turns, &tasks);
        tasks[3].blocked_row = Some(BlockedRow::default());
        assert_eq!(sent(&mut turns, &tasks).len(), 20);
        tasks[4].set_status(TaskStatus::Finished);
        assert_eq!(sent(&mut turns, &tasks).len(), 20);
        tasks[5].warnings.push(TaskWarning::default());
        assert_eq!(sent(&mut turns, &tasks), [3, 4, 5, 7, 11, 15, 19]);
    }
}
