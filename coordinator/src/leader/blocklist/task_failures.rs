//! Which worker a job avoids because its tasks keep failing there, for example on a read-only output directory.
//!
//! No probe reproduces such a failure, and a database that is down looks the same. So the job tries: it leaves the worker at its
//! next restart. If it fails without that worker too, the failure is probably its own, and further tries are rare.

use holdfast_common::Incarnation;
use std::collections::BTreeSet;

/// Attempts in a row that must fail on one worker.
const STREAK_MIN: u32 = 3;
/// For how long they must do so. A short outage is not worth the worker's local state.
const STREAK_MS_MIN: u64 = 5_000;
/// The same for each further worker.
const FURTHER_STREAK_MS_MIN: u64 = 180_000;

#[derive(Debug, Clone, Copy)]
struct FailureStreak {
    worker: Incarnation,
    since_ms: u64,
    attempts: u32,
}

/// The failures of one job's tasks since its last checkpoint.
#[derive(Debug, Default)]
pub(super) struct TaskFailures {
    streak: Option<FailureStreak>,
    avoided: BTreeSet<Incarnation>,
}

impl TaskFailures {
    pub(super) fn avoids(&self, worker: Incarnation) -> bool {
        self.avoided.contains(&worker)
    }

    /// A task on `worker` has ended an attempt. True if the job avoids that worker from now on.
    pub(super) fn record(&mut self, now_ms: u64, worker: Incarnation) -> bool {
        self.streak.take_if(|streak| streak.worker != worker);
        let streak = self.streak.get_or_insert(FailureStreak {
            worker,
            since_ms: now_ms,
            attempts: 0,
        });
        streak.attempts = streak.attempts.saturating_add(1);
        let needed_ms = match self.avoided.is_empty() {
            true => STREAK_MS_MIN,
            false => FURTHER_STREAK_MS_MIN,
        };
        streak.attempts >= STREAK_MIN && now_ms >= streak.since_ms + needed_ms && self.avoided.insert(worker)
    }
}
