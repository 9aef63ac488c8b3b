//! Why a job restarts or is blocked. Each cause is reported once, however often it recurs. Pure.

use super::progress::JobProgress;
use crate::output::{for_terminal, shortened};
use std::collections::VecDeque;

/// Causes that are remembered per job; an older one is reported again if it recurs.
const CAUSES_MAX: usize = 16;
/// Characters of a cause: it names a file, a line and a value.
const CAUSE_CHARS: usize = 400;

/// What has been reported about a job.
#[derive(Debug, Default)]
pub struct ReportedCauses {
    /// State and attempt when the newest exception was asked for.
    fetched_for: (String, u32),
    reported: VecDeque<String>,
    has_reported_slots: bool,
    /// The start of the last blockage that was reported.
    blocked_since: Option<u64>,
    /// The same of a wait with damaged checkpoints.
    damage_since: Option<u64>,
}

impl ReportedCauses {
    /// Whether the job may have an exception that has not been fetched. One that ends the job is reported with its end.
    #[must_use]
    pub fn is_due(&self, job: &JobProgress) -> bool {
        let goes_on = !matches!(job.state.as_str(), "FAILED" | "CANCELLING" | "CANCELED");
        let has_failed = job.restarts > 0 || job.state == "RESTARTING";
        goes_on && has_failed && (self.fetched_for.0 != job.state || self.fetched_for.1 != job.attempt)
    }

    /// What to do for a job that cannot start for want of slots; said once.
    pub fn slots(&mut self, job: &JobProgress) -> Option<String> {
        let (needed, available) = job.missing_slots.filter(|_| !self.has_reported_slots)?;
        self.has_reported_slots = true;
        Some(format!(
            "{} needs {needed} slots and {available} are free: it starts once there are more workers or more slots on each \
             (taskmanager.numberOfTaskSlots); or submit it with a lower parallelism.default",
            job.name
        ))
    }

    /// Why a job is blocked, and what to do; reported once each time.
    pub fn blocked(&mut self, job: &JobProgress) -> Option<String> {
        let blocked = job.blocked.as_ref()?;
        let is_new = self.blocked_since.replace(blocked.since) != Some(blocked.since);
        let error = for_terminal(&blocked.error);
        is_new.then(|| {
            format!(
                "{} is blocked {}: {error}\n  {}",
                job.name,
                blocked.cause(),
                blocked.advice
            )
        })
    }

    /// Why a job waits with damaged checkpoints, and what to do; said once for each wait.
    pub fn damage(&mut self, job: &JobProgress) -> Option<String> {
        let damage = job.damage.as_ref()?;
        let is_new = self.damage_since.replace(damage.since) != Some(damage.since);
        let summary = for_terminal(&damage.summary(1));
        is_new.then(|| format!("{} {}\n  {}", job.name, summary.trim_end(), damage.advice))
    }

    /// Records the newest exception, and returns its line unless it has been reported before.
    pub fn take(&mut self, job: &JobProgress, exception: Option<&str>) -> Option<String> {
        self.fetched_for = (job.state.clone(), job.attempt);
        let cause = shortened(exception?, CAUSE_CHARS);
        if self.reported.contains(&cause) {
            return None;
        }
        if self.reported.len() >= CAUSES_MAX {
            self.reported.pop_front();
        }
        let line = format!("{} is restarting: {cause}", job.name);
        self.reported.push_back(cause);
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(state: &str, attempt: u32) -> JobProgress {
        JobProgress {
            name: "flights".into(),
            state: state.into(),
            attempt,
            restarts: attempt.saturating_sub(1),
            ..JobProgress::default()
        }
    }

    #[test]
    fn a_recurring_cause_is_reported_once() {
        let mut causes = ReportedCauses::default();
        assert!(!causes.is_due(&job("RUNNING", 1)), "nothing has failed");
        let bad_row = Some("flights.csv: line 7: 'x' is not a BIGINT\nmore");
        let mut reported = Vec::new();
        for attempt in 1..=12 {
            for state in ["RESTARTING", "RUNNING"] {
                let now = job(state, attempt);
                if causes.is_due(&now) {
                    reported.extend(causes.take(&now, bad_row));
                }
                assert!(!causes.is_due(&now), "asked again without need");
            }
        }
        assert_eq!(
            reported,
            ["flights is restarting: flights.csv: line 7: 'x' is not a BIGINT…"]
        );
        let next = job("RESTARTING", 13);
        assert!(causes.is_due(&next));
        let other = causes.take(&next, Some("worker-2 is lost"));
        assert_eq!(other.as_deref(), Some("flights is restarting: worker-2 is lost"));
        assert_eq!(causes.take(&next, None), None);
    }

    #[test]
    fn missing_slots_are_reported_once() {
        let mut causes = ReportedCauses::default();
        let waiting = JobProgress {
            missing_slots: Some((8, 6)),
            ..job("CREATED", 0)
        };
        assert_eq!(causes.slots(&job("CREATED", 0)), None);
        assert!(
            causes
                .slots(&waiting)
                .is_some_and(|line| line.contains("needs 8 slots and 6 are free"))
        );
        assert_eq!(causes.slots(&waiting), None);
    }

    #[test]
    fn no_exception_is_fetched_for_an_ending_job() {
        let causes = ReportedCauses::default();
        for state in ["FAILED", "CANCELLING", "CANCELED"] {
            assert!(!causes.is_due(&job(state, 3)), "{state}");
        }
        // It may have restarted between two polls.
        assert!(causes.is_due(&job("FINISHED", 3)));
    }

    #[test]
    fn remembered_causes_are_bounded() {
        let mut causes = ReportedCauses::default();
        let now = job("RESTARTING", 1);
        for number in 0..100 {
            assert!(causes.take(&now, Some(&format!("cause {number}"))).is_some());
        }
        assert_eq!(causes.reported.len(), CAUSES_MAX);
    }
}
