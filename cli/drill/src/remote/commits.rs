//! A watched job's completed checkpoints, and the gaps between them. Times are the cluster's Unix milliseconds. Pure.
//!
//! REST lists only the last ten checkpoints, and a fault may hide the cluster for longer. The time across missed checkpoints
//! does not count as a gap.

use holdfast_rest::model::CheckpointStatistics;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct CommitHistory {
    /// When each checkpoint ended, by the time of its trigger.
    ends_ms: BTreeMap<u64, u64>,
    /// The job's count of completed checkpoints in the last response.
    completed: u64,
    /// The triggers of the checkpoints whose predecessor was missed.
    after_missed: BTreeSet<u64>,
}

impl CommitHistory {
    pub fn add(&mut self, response: &CheckpointStatistics) {
        let completed = response.history.iter().filter(|one| one.status == "COMPLETED");
        let times = completed.map(|one| {
            (
                one.trigger_timestamp,
                one.latest_ack_timestamp.max(0).cast_unsigned(),
            )
        });
        self.add_times(&times.collect(), response.counts.completed);
    }

    fn add_times(&mut self, listed: &BTreeMap<u64, u64>, completed: u64) {
        let has_missed = completed > self.completed + listed.len() as u64;
        if has_missed && let Some(oldest) = listed.keys().next() {
            self.after_missed.insert(*oldest);
        }
        self.completed = completed;
        for (trigger_ms, end_ms) in listed {
            self.ends_ms.entry(*trigger_ms).or_insert(*end_ms);
        }
    }

    /// When each known checkpoint ended.
    pub fn ends_ms(&self) -> impl Iterator<Item = u64> {
        self.ends_ms.values().copied()
    }

    /// When the first known checkpoint ended that was triggered after `from_ms`.
    pub fn first_after(&self, from_ms: u64) -> Option<u64> {
        self.ends_ms
            .range(from_ms + 1..)
            .next()
            .map(|(_, end_ms)| *end_ms)
    }

    /// Whether a checkpoint was missed after `from_ms`.
    pub fn has_missed_since(&self, from_ms: u64) -> bool {
        self.after_missed.range(from_ms..).next().is_some()
    }

    /// The longest time between two consecutive checkpoints that overlaps `from_ms..to_ms`.
    pub fn longest_gap_ms(&self, from_ms: u64, to_ms: u64) -> Option<u64> {
        let pairs = self.ends_ms().zip(self.ends_ms.iter().skip(1));
        let consecutive = pairs.filter(|(_, (trigger_ms, _))| !self.after_missed.contains(trigger_ms));
        let overlapping =
            consecutive.filter(|(before_ms, (_, end_ms))| *before_ms < to_ms && **end_ms > from_ms);
        overlapping
            .map(|(before_ms, (_, end_ms))| end_ms.saturating_sub(before_ms))
            .max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(ends_ms: &[u64]) -> BTreeMap<u64, u64> {
        ends_ms.iter().map(|end_ms| (end_ms - 10, *end_ms)).collect()
    }

    #[test]
    fn the_time_across_missed_checkpoints_is_no_gap() {
        for (completed, gap_ms, has_missed) in [(54, 8000, false), (60, 1500, true)] {
            let mut history = CommitHistory::default();
            history.add_times(&listed(&[1000, 2000]), 52);
            history.add_times(&listed(&[10_000, 11_500]), completed);
            assert_eq!(history.longest_gap_ms(2500, 11_500), Some(gap_ms));
            assert_eq!(history.has_missed_since(2500), has_missed);
            assert_eq!(history.longest_gap_ms(1500, 2000), Some(1000));
            assert_eq!(history.longest_gap_ms(11_500, 20_000), None);
            assert_eq!(history.first_after(1995), Some(10_000));
        }
    }
}
