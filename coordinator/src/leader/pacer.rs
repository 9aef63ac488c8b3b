//! Spreads the periodic checkpoints of many jobs over their interval. Pure.
//!
//! A job's checkpoints keep the phase of its start. A new leader adopts all jobs within moments, so without this they would all
//! load the workers, the storage and the log at the same instant of every interval.

/// The longest gap between two jobs. It keeps the delay negligible in a cluster with few jobs.
const GAP_US_MAX: u64 = 20_000;

/// Gives each job that starts or is adopted its turn.
#[derive(Debug, Default)]
pub struct CheckpointPacer {
    next_turn_us: u64,
}

impl CheckpointPacer {
    /// By how much the checkpoints of a job that starts now are postponed: less than its interval. `jobs` have slots, including
    /// this one.
    pub fn delay_ms(&mut self, now_ms: u64, interval_ms: u64, jobs: u64) -> u64 {
        if interval_ms == 0 || jobs <= 1 {
            return 0;
        }
        let now_us = now_ms.saturating_mul(1000);
        let turn_us = self.next_turn_us.max(now_us);
        let gap_us = (interval_ms.saturating_mul(1000) / jobs).min(GAP_US_MAX);
        self.next_turn_us = turn_us.saturating_add(gap_us);
        ((turn_us - now_us) / 1000) % interval_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The delays of jobs that start so many milliseconds after each other.
    fn delays(jobs: u64, interval_ms: u64, apart_ms: u64) -> Vec<u64> {
        let mut pacer = CheckpointPacer::default();
        (0..jobs)
            .map(|job| pacer.delay_ms(5_000 + job * apart_ms, interval_ms, jobs))
            .collect()
    }

    #[test]
    fn jobs_that_start_together_share_the_interval_evenly() {
        assert_eq!(
            delays(250, 1_000, 0),
            (0..250).map(|job| 4 * job).collect::<Vec<u64>>()
        );
        assert_eq!(
            delays(250, 1_000, 1),
            (0..250).map(|job| 3 * job).collect::<Vec<u64>>()
        );
    }

    #[test]
    fn few_jobs_hardly_wait() {
        assert_eq!(delays(3, 3_600_000, 0), [0, 20, 40]);
        assert_eq!(delays(3, 1_000, 20), [0, 0, 0]);
        assert_eq!(delays(3, 0, 0), [0, 0, 0]);
    }
}
