//! How many changes a sink may hold for one checkpoint: as many as its server writes until the next one. Pure: the time is an
//! argument.
//!
//! Holding a change costs no time, so only this budget backpressures the job. Without it, a backlog would enter one checkpoint,
//! and the next barrier would wait for a slow server to write all of it.

use holdfast_common::clock::millis;
use std::time::Duration;

/// The rows of the first checkpoint, before the server's speed is known.
const ROWS_AT_START: usize = 128;
const ROWS_MIN: usize = 16;
/// A few rows may be cheaper than those that follow, so the budget grows at most to this multiple of a release.
const GROWTH_MAX: usize = 128;
/// A burst is this part of the budget. The buffers before the sink grow with a burst, and a barrier pushes their rows in too.
const BURSTS_PER_BUDGET: usize = 4;

/// A release that the server has not acknowledged completely.
struct ReleaseProgress {
    since_ms: u64,
    rows: usize,
    /// Whether the writer has all its rows.
    is_handed_over: bool,
}

impl ReleaseProgress {
    /// The rows that the server writes in an interval if the release ends now.
    fn rows_per_interval(&self, interval_ms: u64, now_ms: u64) -> usize {
        let took_ms = now_ms.saturating_sub(self.since_ms).max(1);
        ((self.rows as u64).saturating_mul(interval_ms) / took_ms) as usize
    }
}

/// The budget of one sink subtask.
pub(super) struct HoldBudget {
    interval_ms: u64,
    rows_max: usize,
    /// The rows since the last barrier, and the time from which they are paced.
    open: Option<(usize, u64)>,
    release: Option<ReleaseProgress>,
}

impl HoldBudget {
    /// `interval` is the time between two checkpoints while changes wait.
    pub(super) fn new(interval: Duration) -> Self {
        let interval_ms = millis(interval).max(1);
        Self {
            interval_ms,
            rows_max: ROWS_AT_START.saturating_mul(interval_ms.div_ceil(1000) as usize),
            open: None,
            release: None,
        }
    }

    pub(super) fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms)
    }

    /// The sink holds further rows.
    pub(super) fn on_rows(&mut self, rows: usize, now_ms: u64) {
        self.open.get_or_insert((0, now_ms)).0 += rows;
    }

    pub(super) fn on_barrier(&mut self) {
        self.open = None;
    }

    /// The writer has got released rows. `is_last`: no others are released.
    pub(super) fn on_handed_over(&mut self, rows: usize, is_last: bool, now_ms: u64) {
        // A checkpoint completes only when the server has the rows of the release before.
        self.on_acknowledged(now_ms);
        let release = self.release.get_or_insert(ReleaseProgress {
            since_ms: now_ms,
            rows: 0,
            is_handed_over: false,
        });
        release.rows += rows;
        release.is_handed_over = is_last;
    }

    /// The server has all rows that the writer has got. If those are a whole release, its time shows the server's speed.
    pub(super) fn on_acknowledged(&mut self, now_ms: u64) {
        let Some(release) = self.release.take_if(|release| release.is_handed_over) else {
            return;
        };
        let in_time = release.rows_per_interval(self.interval_ms, now_ms);
        let rows = release.rows.saturating_mul(GROWTH_MAX).min(in_time);
        // A few rows are written slowly, however fast the server is.
        if in_time >= release.rows {
            self.rows_max = rows.max(self.rows_max);
            return;
        }
        self.rows_max = rows.max(ROWS_MIN);
        // The time for which the server has held the sink back earns no rows.
        if let Some((open_rows, since_ms)) = self.open {
            let paced_since_ms = now_ms.saturating_sub(self.writing_ms(open_rows));
            self.open = Some((open_rows, since_ms.max(paced_since_ms)));
        }
    }

    /// How long the server takes for so many rows.
    fn writing_ms(&self, rows: usize) -> u64 {
        (rows as u64).saturating_mul(self.interval_ms) / self.rows_max as u64
    }

    /// For how long the sink is to accept no rows. The `buffered_rows` of its upsert buffer are part of the next checkpoint too.
    /// After a first burst, rows enter at the rate of one budget per interval, also while no barrier comes.
    ///
    /// While the server writes a release, one budget enters at most. A long checkpoint would otherwise collect the rows for an
    /// equally long one, and each barrier would add those that it pushes in.
    pub(super) fn pause(&mut self, buffered_rows: usize, now_ms: u64) -> Option<Duration> {
        if buffered_rows > 0 {
            self.open.get_or_insert((0, now_ms));
        }
        let (open_rows, since_ms) = self.open?;
        let rows = open_rows + buffered_rows;
        if let Some(release) = &self.release {
            let in_time = release.rows_per_interval(self.interval_ms, now_ms);
            if rows >= self.rows_max.min(in_time).max(ROWS_MIN) {
                // The server's acknowledgement wakes the task.
                return Some(self.interval());
            }
        }
        let early_ms = self
            .writing_ms(rows)
            .saturating_sub(now_ms.saturating_sub(since_ms));
        (rows >= self.rows_max / BURSTS_PER_BUDGET && early_ms > 0).then(|| Duration::from_millis(early_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs checkpoints of 50 ms with a backlog, and returns for how long the server writes the rows of each.
    fn write_times_ms(budget: &mut HoldBudget, now_ms: &mut u64, rows_per_second: u64) -> Vec<u64> {
        let mut cycle = || {
            let mut rows = 0;
            while budget.pause(0, *now_ms + budget.interval_ms).is_none() {
                budget.on_rows(16, *now_ms);
                rows += 16;
            }
            budget.on_barrier();
            let took_ms = rows as u64 * 1000 / rows_per_second;
            budget.on_handed_over(rows, true, *now_ms + 50);
            *now_ms += 50 + took_ms;
            budget.on_acknowledged(*now_ms);
            took_ms
        };
        (0..5).map(|_| cycle()).collect()
    }

    #[test]
    fn a_checkpoint_holds_what_the_server_writes_in_an_interval() {
        let (mut budget, mut now_ms) = (HoldBudget::new(Duration::from_secs(1)), 0);
        for rows_per_second in [300, 1_000_000, 2000] {
            let times_ms = write_times_ms(&mut budget, &mut now_ms, rows_per_second);
            assert!(
                times_ms[3..].iter().all(|took_ms| (900..=1100).contains(took_ms)),
                "{times_ms:?}"
            );
        }
    }

    /// The writer's buffer takes each release at once, and each barrier comes while the server is still writing.
    #[test]
    fn neither_the_writers_buffer_nor_a_wait_for_the_server_raises_the_budget() {
        let (mut budget, mut now_ms) = (HoldBudget::new(Duration::from_secs(1)), 0);
        for _ in 0..5 {
            let rows = budget.rows_max;
            budget.on_handed_over(rows, true, now_ms);
            budget.on_barrier();
            now_ms += 5 * rows as u64;
            budget.on_acknowledged(now_ms);
            now_ms += 10;
            assert_eq!(budget.rows_max, 200);
        }
    }

    /// Each barrier comes as soon as the checkpoint before is complete, and pushes the rows of half a second in. A checkpoint is
    /// complete `idle_ms` after the server has the release before.
    #[test]
    fn a_long_checkpoint_does_not_lengthen_the_next() {
        const ROW_MS: u64 = 2;
        for (first_rows, idle_ms) in [(500, 10), (10_000, 10), (500, 400), (10_000, 400)] {
            let (mut budget, mut now_ms) = (HoldBudget::new(Duration::from_secs(1)), 0);
            let mut released = first_rows;
            for checkpoint in 0..20 {
                budget.on_handed_over(released, true, now_ms);
                budget.on_barrier();
                let written_ms = now_ms + released as u64 * ROW_MS;
                released = 250;
                while now_ms < written_ms + idle_ms {
                    now_ms += 1;
                    if now_ms == written_ms {
                        budget.on_acknowledged(now_ms);
                    }
                    while budget.pause(0, now_ms).is_none() {
                        budget.on_rows(1, now_ms);
                        released += 1;
                    }
                }
                let work_ms = released as u64 * ROW_MS;
                let expected_ms = 1400..=1550 + idle_ms;
                assert!(
                    checkpoint < 3 || expected_ms.contains(&work_ms),
                    "{work_ms} ms in checkpoint {checkpoint}"
                );
            }
        }
    }

    #[test]
    fn rows_enter_in_one_burst_and_then_at_a_rate_also_without_a_barrier() {
        let mut budget = HoldBudget::new(Duration::from_secs(1));
        let burst_rows = ROWS_AT_START / BURSTS_PER_BUDGET;
        assert_eq!(budget.pause(burst_rows - 1, 0), None);
        assert_eq!(budget.pause(burst_rows, 0), Some(Duration::from_millis(250)));
        budget.on_rows(2 * ROWS_AT_START, 0);
        assert_eq!(budget.pause(0, 1999), Some(Duration::from_millis(1)));
        assert_eq!(budget.pause(0, 2000), None);
    }
}
