//! How much of the input is released when, and when the readers were behind it. Shares are from 0 to 1. Pure.

use std::ops::RangeInclusive;

/// The share that is released at most before the last fault has recovered, if the input is spread over the plan.
const SPREAD_SHARE_MAX: f64 = 0.95;
/// The same at a chosen rate. Sources end at 1.
const RATED_SHARE_MAX: f64 = 0.999_999;
/// A reader is behind if it has not read what was released this long ago. That allows for the intervals at which the drill
/// releases rows and a reader looks for them.
const READ_DELAY_MS: u64 = 300;

/// How fast the input is released.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum InputPace {
    /// The start and each of so many faults get an equal part. A slow job or recovery slows the input down, and never uses up
    /// the part of a later fault, which would then meet an idle job.
    Spread { faults: usize },
    /// This share in each second.
    Rate(f64),
}

/// The shares that have been released, each with its time.
#[derive(Debug)]
pub struct ReleasedInput {
    pace: InputPace,
    releases: Vec<(u64, f64)>,
}

impl ReleasedInput {
    pub fn new(pace: InputPace) -> Self {
        Self {
            pace,
            releases: Vec::new(),
        }
    }

    /// Releases the share that is due, and returns it. The first call starts the clock. `fault` is the number of the current
    /// fault, or 0 before the first, and `expected_ms` is how long it is expected to take.
    pub fn advance(&mut self, now_ms: u64, fault: usize, expected_ms: u64) -> f64 {
        let (last_ms, last_share) = self.releases.last().copied().unwrap_or((now_ms, 0.0));
        let elapsed_ms = now_ms.saturating_sub(last_ms) as f64;
        let share = match self.pace {
            InputPace::Spread { faults } => {
                let share_max = SPREAD_SHARE_MAX * (fault + 1) as f64 / (faults + 1) as f64;
                let part = elapsed_ms / (elapsed_ms + expected_ms.max(1) as f64);
                last_share + (share_max - last_share) * part
            }
            InputPace::Rate(per_second) => (last_share + per_second * elapsed_ms / 1e3).min(RATED_SHARE_MAX),
        };
        self.releases.push((now_ms, share));
        share
    }

    /// Whether no more rows come before the end.
    pub fn is_exhausted(&self) -> bool {
        self.releases
            .last()
            .is_some_and(|(_, share)| *share >= RATED_SHARE_MAX)
    }

    /// When the readers caught up after a disturbance: its start if they were never behind, and `None` if they still are, or if
    /// it is too early to tell. A lag that begins after the disturbance has another cause, such as a busy machine, and does not
    /// count. `progress` has the share that the readers had read, by ascending time.
    pub fn caught_up_ms(
        &self,
        progress: &[(u64, f64)],
        disturbed_ms: RangeInclusive<u64>,
        now_ms: u64,
    ) -> Option<u64> {
        let is_behind =
            |at_ms: u64, read: f64| read < share_at(&self.releases, at_ms.saturating_sub(READ_DELAY_MS));
        let from_ms = *disturbed_ms.start();
        let check_ms = disturbed_ms.end() + READ_DELAY_MS;
        if now_ms < check_ms {
            return None;
        }
        let (earlier, later) = progress.split_at(progress.partition_point(|(at_ms, _)| *at_ms <= check_ms));
        if is_behind(check_ms, share_at(earlier, check_ms)) {
            let caught_up = later.iter().find(|(at_ms, read)| !is_behind(*at_ms, *read));
            return caught_up.map(|(at_ms, _)| *at_ms);
        }
        // A share holds until the next entry, so the readers are furthest behind just before that.
        let mut steps = earlier
            .array_windows()
            .rev()
            .take_while(|[_, (next_ms, _)]| *next_ms > from_ms);
        let last_behind = steps.find(|[(_, read), (next_ms, _)]| is_behind(*next_ms, *read));
        Some(last_behind.map_or(from_ms, |[_, (next_ms, _)]| *next_ms))
    }
}

fn share_at(shares: &[(u64, f64)], at_ms: u64) -> f64 {
    let earlier = &shares[..shares.partition_point(|(time_ms, _)| *time_ms <= at_ms)];
    earlier.last().map_or(0.0, |(_, share)| *share)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::Stream;

    #[test]
    fn each_fault_meets_its_own_rows_however_long_the_job_has_taken_before() {
        for seed in 0..100 {
            let mut stream = Stream::new(seed, "input");
            let faults = stream.between(1, 30) as usize;
            let mut input = ReleasedInput::new(InputPace::Spread { faults });
            let mut now_ms = 0;
            let mut share = input.advance(now_ms, 0, 3000);
            for fault in 0..=faults {
                now_ms += 1000;
                let in_first_second = input.advance(now_ms, fault, 3000) - share;
                assert!(
                    in_first_second > 0.2 / (faults + 1) as f64,
                    "seed {seed}, fault {fault}"
                );
                for _ in 0..stream.between(1, 1500) {
                    now_ms += stream.between(20, 200);
                    share = input.advance(now_ms, fault, 3000);
                }
                assert!(!input.is_exhausted());
            }
        }
    }

    #[test]
    fn a_chosen_rate_holds_back_only_the_end() {
        let mut input = ReleasedInput::new(InputPace::Rate(0.25));
        assert_eq!(
            [5000, 6000, 8000].map(|now_ms| input.advance(now_ms, 0, 1)),
            [0.0, 0.25, 0.75]
        );
        assert!(!input.is_exhausted());
        assert!(input.advance(60_000, 0, 1) < 1.0);
        assert!(input.is_exhausted());
    }

    #[test]
    fn readers_catch_up_after_a_stall_and_after_a_restore() {
        let mut input = ReleasedInput::new(InputPace::Rate(0.1));
        let steady: Vec<(u64, f64)> = (0..=50)
            .map(|tick| (tick * 100, input.advance(tick * 100, 0, 1)))
            .collect();
        assert_eq!(input.caught_up_ms(&steady, 1000..=2000, 5000), Some(1000));
        assert_eq!(input.caught_up_ms(&steady, 1000..=2000, 2100), None);
        let stalled = [&steady[..=10], &steady[30..]].concat();
        assert_eq!(input.caught_up_ms(&stalled[..=10], 1000..=2000, 2500), None);
        assert_eq!(input.caught_up_ms(&stalled, 1000..=2000, 5000), Some(3000));
        assert_eq!(input.caught_up_ms(&stalled, 1000..=4000, 5000), Some(3000));
        assert_eq!(
            input.caught_up_ms(&stalled, 200..=600, 5000),
            Some(200),
            "the stall came later"
        );
        assert_eq!(input.caught_up_ms(&stalled, 3500..=3500, 5000), Some(3500));
        let restored = [&steady[..=20], &[(2050, 0.1), (2150, 0.15)], &steady[22..]].concat();
        assert_eq!(input.caught_up_ms(&restored, 2000..=2050, 5000), Some(2200));
    }
}
