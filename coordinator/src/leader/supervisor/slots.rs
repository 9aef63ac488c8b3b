//! Slot accounting over all jobs: the slots that each job uses, and those reserved for its restart.

use holdfast_common::{Incarnation, JobId};
use std::collections::BTreeMap;

/// A job's slots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobSlots {
    /// Those it holds, by worker.
    pub workers: Vec<Incarnation>,
    /// How many it will need again: it has run, and waits for its next attempt. A job that has not run yet must leave them,
    /// or a moment's failure would cost this one its place for good. All that have run fit in beside each other. A job that is
    /// leaving a blocked worker is owed the slots that replace that worker's.
    pub owed: u32,
}

/// The slots of all jobs, with cached sums, because thousands of waiting jobs may query them repeatedly.
#[derive(Debug, Default)]
pub struct Slots {
    jobs: BTreeMap<JobId, JobSlots>,
    used: BTreeMap<Incarnation, u32>,
    owed: u64,
}

impl Slots {
    /// Records a job's current slots. True if they have changed.
    pub fn record(&mut self, job: JobId, held: JobSlots) -> bool {
        if self.jobs.get(&job) == Some(&held) {
            return false;
        }
        self.forget(job);
        for worker in &held.workers {
            *self.used.entry(*worker).or_default() += 1;
        }
        self.owed += u64::from(held.owed);
        self.jobs.insert(job, held);
        true
    }

    /// A job is gone.
    pub fn forget(&mut self, job: JobId) {
        let Some(held) = self.jobs.remove(&job) else {
            return;
        };
        for worker in &held.workers {
            let left = self.used.get(worker).map_or(0, |used| used - 1);
            match left {
                0 => self.used.remove(worker),
                left => self.used.insert(*worker, left),
            };
        }
        self.owed -= u64::from(held.owed);
    }

    /// Whether anything is known of a job.
    #[must_use]
    pub fn knows(&self, job: JobId) -> bool {
        self.jobs.contains_key(&job)
    }

    /// What a job holds.
    pub(super) fn held(&self, job: JobId) -> Option<&JobSlots> {
        self.jobs.get(&job)
    }

    /// Slots of a worker that are taken.
    #[must_use]
    pub fn used(&self, worker: Incarnation) -> u32 {
        self.used.get(&worker).copied().unwrap_or(0)
    }

    /// Slots that are reserved for restarts. They include those of a worker that `is_gone`, even before the log records the
    /// attempt's failure.
    pub(super) fn owed(&self, is_gone: impl Fn(Incarnation) -> bool) -> u32 {
        let gone = self.used.iter().filter(|(worker, _)| is_gone(**worker));
        let gone: u64 = gone.map(|(_, slots)| u64::from(*slots)).sum();
        u32::try_from(self.owed + gone).unwrap_or(u32::MAX)
    }

    /// Slots of a worker that are taken by others than a job.
    pub(super) fn used_beside(&self, job: JobId, worker: Incarnation) -> u32 {
        let own = self.jobs.get(&job).map_or(&[][..], |held| &held.workers);
        let own = own.iter().filter(|w| **w == worker).count();
        let own = u32::try_from(own).unwrap_or(u32::MAX);
        self.used(worker).saturating_sub(own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Workers and slots owed of a job; `None` if it is gone.
    fn held() -> impl Strategy<Value = Option<(Vec<u128>, u32)>> {
        prop::option::of((prop::collection::vec(0..4u128, 0..5), 0..9u32))
    }

    proptest! {
        #[test]
        fn sums_are_those_of_all_jobs(steps in prop::collection::vec((0..6u128, held()), 0..60)) {
            let (mut slots, mut all) = (Slots::default(), BTreeMap::new());
            for (job, held) in steps {
                match held {
                    Some((workers, owed)) => {
                        let workers = workers.into_iter().map(Incarnation).collect();
                        let held = JobSlots { workers, owed };
                        let changed = all.insert(job, held.clone()).as_ref() != Some(&held);
                        prop_assert_eq!(slots.record(JobId(job), held), changed);
                    }
                    None => {
                        all.remove(&job);
                        slots.forget(JobId(job));
                    }
                }
                let owed: u64 = all.values().map(|held| u64::from(held.owed)).sum();
                prop_assert_eq!(slots.owed, owed);
                for worker in (0..4).map(Incarnation) {
                    let used = all.values().flat_map(|held| &held.workers).filter(|w| **w == worker).count();
                    prop_assert_eq!(slots.used(worker) as usize, used);
                }
            }
        }
    }
}
