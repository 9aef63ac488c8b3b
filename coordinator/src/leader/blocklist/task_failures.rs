//! Which worker a job avoids because its tasks keep failing there, for example on a read-only output directory.
//!
//! No probe reproduces such a failure, and a database that is down looks the same. So the job tries: it leaves the worker, and
//! if it fails without that worker too, the failure is its own.

use holdfast_common::Incarnation;
use holdfast_machine::state::SlotAssignment;

/// Attempts in a row that must fail on one worker.
const STREAK_MIN: u32 = 3;
/// For how long they must do so. A short outage is not worth the worker's local state.
const STREAK_MS_MIN: u64 = 5_000;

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
    avoided: Option<Incarnation>,
    /// The job has failed without that worker too, so no further move is tried.
    is_jobs_own: bool,
}

impl TaskFailures {
    pub(super) fn avoids(&self, worker: Incarnation) -> bool {
        self.avoided == Some(worker)
    }

    /// A task on `worker` has ended an attempt. True if the job avoids that worker from now on.
    pub(super) fn record(&mut self, now_ms: u64, worker: Incarnation, assignment: &[SlotAssignment]) -> bool {
        let was_left = |avoided: &mut Incarnation| assignment.iter().all(|slot| slot.incarnation != *avoided);
        self.is_jobs_own |= self.avoided.take_if(was_left).is_some();
        if self.is_jobs_own || self.avoided.is_some() {
            return false;
        }
        self.streak.take_if(|streak| streak.worker != worker);
        let streak = self.streak.get_or_insert(FailureStreak {
            worker,
            since_ms: now_ms,
            attempts: 0,
        });
        streak.attempts += 1;
        if streak.attempts < STREAK_MIN || now_ms < streak.since_ms + STREAK_MS_MIN {
            return false;
        }
        self.avoided = Some(worker);
        true
    }
}
