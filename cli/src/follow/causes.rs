//! Why a job is restarted: each cause is told once, however often it comes back. Pure.

use super::progress::Progress;
use crate::output::{for_terminal, shortened};
use std::collections::VecDeque;

/// Causes that are remembered of a job; one that comes back after so many others is told again.
const CAUSES_MAX: usize = 16;
/// Characters of a cause: it names a file, a line and a value.
const CAUSE_CHARS: usize = 400;

/// What was told of a job's restarts.
#[derive(Debug, Default)]
pub struct Causes {
    /// State and attempt when the newest exception was asked for.
    asked: (String, u32),
    told: VecDeque<String>,
    told_of_slots: bool,
    /// When the standstill began that was reported last.
    standstill_since: Option<u64>,
    /// The same of a wait with damaged checkpoints.
    damage_since: Option<u64>,
}

impl Causes {
    /// Whether there may be an exception that was not asked for yet. One that ends the job is told with its end.
    #[must_use]
    pub fn is_due(&self, job: &Progress) -> bool {
        let goes_on = !matches!(job.state.as_str(), "FAILED" | "CANCELLING" | "CANCELED");
        let has_failed = job.restarts > 0 || job.state == "RESTARTING";
        goes_on && has_failed && (self.asked.0 != job.state || self.asked.1 != job.attempt)
    }

    /// What to do for a job that cannot start for want of slots; said once.
    pub fn slots(&mut self, job: &Progress) -> Option<String> {
        let (needed, there) = job.lacks.filter(|_| !self.told_of_slots)?;
        self.told_of_slots = true;
        Some(format!(
            "{} needs {needed} slots and {there} are free: it starts once there are more workers or more slots on each \
             (taskmanager.numberOfTaskSlots); or submit it with a lower parallelism.default",
            job.name
        ))
    }

    /// Why a job stands still, and what to do; said once for each standstill.
    pub fn standstill(&mut self, job: &Progress) -> Option<String> {
        let standstill = job.standstill.as_ref()?;
        let is_new = self.standstill_since.replace(standstill.since) != Some(standstill.since);
        let error = for_terminal(&standstill.error);
        is_new.then(|| {
            format!(
                "{} stands still {}: {error}\n  {}",
                job.name,
                standstill.cause(),
                standstill.advice
            )
        })
    }

    /// Why a job waits with damaged checkpoints, and what to do; said once for each wait.
    pub fn damage(&mut self, job: &Progress) -> Option<String> {
        let damage = job.damage.as_ref()?;
        let is_new = self.damage_since.replace(damage.since) != Some(damage.since);
        let summary = for_terminal(&damage.summary(1));
        is_new.then(|| format!("{} {}\n  {}", job.name, summary.trim_end(), damage.advice))
    }

    /// Takes the newest exception; answers the line that tells of it, if it is another than before.
    pub fn take(&mut self, job: &Progress, exception: Option<&str>) -> Option<String> {
        self.asked = (job.state.clone(), job.attempt);
        let cause = shortened(exception?, CAUSE_CHARS);
        if self.told.contains(&cause) {
            return None;
        }
        if self.told.len() >= CAUSES_MAX {
            self.told.pop_front();
        }
        let line = format!("{} is restarted: {cause}", job.name);
        self.told.push_back(cause);
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(state: &str, attempt: u32) -> Progress {
        Progress {
            name: "flights".into(),
            state: state.into(),
            attempt,
            restarts: attempt.saturating_sub(1),
            ..Progress::default()
        }
    }

    #[test]
    fn a_cause_is_told_once_however_often_it_restarts_the_job() {
        let mut causes = Causes::default();
        assert!(!causes.is_due(&job("RUNNING", 1)), "nothing has failed");
        let bad_row = Some("flights.csv: line 7: 'x' is not a BIGINT\nmore");
        let mut told = Vec::new();
        for attempt in 1..=12 {
            for state in ["RESTARTING", "RUNNING"] {
                let now = job(state, attempt);
                if causes.is_due(&now) {
                    told.extend(causes.take(&now, bad_row));
                }
                assert!(!causes.is_due(&now), "asked again without need");
            }
        }
        assert_eq!(
            told,
            ["flights is restarted: flights.csv: line 7: 'x' is not a BIGINT…"]
        );
        let next = job("RESTARTING", 13);
        assert!(causes.is_due(&next));
        let other = causes.take(&next, Some("worker-2 is lost"));
        assert_eq!(other.as_deref(), Some("flights is restarted: worker-2 is lost"));
        assert_eq!(causes.take(&next, None), None);
    }

    #[test]
    fn what_to_do_for_slots_is_told_once() {
        let mut causes = Causes::default();
        let waiting = Progress {
            lacks: Some((8, 6)),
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
    fn an_end_tells_its_own_reason() {
        let causes = Causes::default();
        for state in ["FAILED", "CANCELLING", "CANCELED"] {
            assert!(!causes.is_due(&job(state, 3)), "{state}");
        }
        // It may have been restarted between two looks.
        assert!(causes.is_due(&job("FINISHED", 3)));
    }

    #[test]
    fn only_so_many_causes_are_remembered() {
        let mut causes = Causes::default();
        let now = job("RESTARTING", 1);
        for number in 0..100 {
            assert!(causes.take(&now, Some(&format!("cause {number}"))).is_some());
        }
        assert_eq!(causes.told.len(), CAUSES_MAX);
    }
}
