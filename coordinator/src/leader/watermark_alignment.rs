//! Watermark alignment across the workers of one attempt: each worker learns the least watermarks of the others. Pure.
//!
//! Nothing of it is in the log. Workers repeat their watermarks to a new leader.

use holdfast_common::Incarnation;
use std::collections::BTreeMap;

/// A watermark for each alignment group, by the group's name.
pub type WatermarksByGroup = BTreeMap<String, i64>;

/// What the workers of one attempt have reported.
#[derive(Debug)]
pub struct WatermarkReports {
    workers: usize,
    reports: BTreeMap<Incarnation, WatermarksByGroup>,
    /// For each group the two least watermarks, which determine every answer. Empty until all workers have reported.
    least_ms: BTreeMap<String, [i64; 2]>,
}

impl WatermarkReports {
    /// For an attempt on so many workers.
    #[must_use]
    pub fn new(workers: usize) -> Self {
        Self {
            workers,
            reports: BTreeMap::new(),
            least_ms: BTreeMap::new(),
        }
    }

    /// Takes a worker's report, and returns the answers to send. The worker itself always gets one once all have reported,
    /// because it may have missed the last.
    pub fn report(
        &mut self,
        worker: Incarnation,
        groups: WatermarksByGroup,
    ) -> Vec<(Incarnation, WatermarksByGroup)> {
        let names: Vec<String> = groups.keys().cloned().collect();
        self.reports.insert(worker, groups);
        if self.reports.len() < self.workers {
            return Vec::new();
        }
        let mut has_changed = false;
        for name in names {
            let watermarks = self.reports.values().filter_map(|report| report.get(&name));
            let least_ms = watermarks.fold([i64::MAX; 2], |[first, second], watermark_ms| {
                [first.min(*watermark_ms), second.min(first.max(*watermark_ms))]
            });
            has_changed |= self.least_ms.insert(name, least_ms) != Some(least_ms);
        }
        let receivers = self
            .reports
            .iter()
            .filter(|(to, _)| has_changed || **to == worker);
        receivers.map(|(to, own)| (*to, self.beside(own))).collect()
    }

    /// The least watermarks without a worker's own.
    fn beside(&self, own: &WatermarksByGroup) -> WatermarksByGroup {
        let others = |(name, [first, second]): (&String, &[i64; 2])| {
            let is_least = own.get(name) == Some(first);
            (name.clone(), if is_least { *second } else { *first })
        };
        self.least_ms.iter().map(others).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const GROUPS: [&str; 2] = ["a", "b"];

    fn watermark() -> impl Strategy<Value = i64> {
        prop_oneof![Just(i64::MIN), Just(i64::MAX), 0..4_i64]
    }

    fn by_group(watermarks: [i64; 2]) -> WatermarksByGroup {
        GROUPS.map(str::to_owned).into_iter().zip(watermarks).collect()
    }

    proptest! {
        #[test]
        fn every_worker_knows_the_least_of_the_others_once_all_have_reported(
            workers in 2..5_usize,
            steps in prop::collection::vec((0..60_usize, watermark(), watermark()), 0..40),
        ) {
            let mut reports = WatermarkReports::new(workers);
            let mut reported: BTreeMap<Incarnation, [i64; 2]> = BTreeMap::new();
            let mut known = BTreeMap::new();
            for (worker, a, b) in steps {
                let worker = Incarnation((worker % workers) as u128);
                reported.insert(worker, [a, b]);
                known.remove(&worker);
                known.extend(reports.report(worker, by_group([a, b])));
                for worker in reported.keys() {
                    let least = |group: usize| {
                        let others = reported.iter().filter(|(other, _)| *other != worker);
                        others.map(|(_, watermarks)| watermarks[group]).fold(i64::MAX, i64::min)
                    };
                    let expected = (reported.len() == workers).then(|| by_group([least(0), least(1)]));
                    prop_assert_eq!(known.get(worker), expected.as_ref());
                }
            }
        }
    }

    #[test]
    fn a_step_of_all_workers_costs_a_few_answers_for_each() {
        let mut reports = WatermarkReports::new(100);
        let mut answers = |step: i64| -> usize {
            let each = (0..100).map(|worker| reports.report(Incarnation(worker), by_group([step; 2])).len());
            each.sum()
        };
        assert_eq!([answers(0), answers(1)], [100, 298]);
    }
}
