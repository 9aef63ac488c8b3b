//! How a task has fared of late: its counters over the last seconds, and when its rows went out.

use holdfast_common::clock::UnixMillis;
use holdfast_proto::control::{Pace, TaskReport};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::time::Instant;

/// Rates are over this much time at least, once the task is as old: steady enough to read, and soon true after a change.
const WINDOW_MS: u64 = 5000;
const SAMPLE_MS: u64 = 1000;

/// See the module.
#[derive(Debug)]
pub(super) struct Pacer {
    started: Instant,
    started_ms: UnixMillis,
    rows_seen: AtomicU64,
    first_output_ms: AtomicU64,
    last_output_ms: AtomicU64,
    /// Counters since the start, oldest first; `span_ms` is the task's age then.
    samples: Mutex<VecDeque<Pace>>,
}

impl Pacer {
    pub(super) fn new(now_ms: UnixMillis) -> Self {
        Self {
            started: Instant::now(),
            started_ms: now_ms,
            rows_seen: AtomicU64::new(0),
            first_output_ms: AtomicU64::new(0),
            last_output_ms: AtomicU64::new(0),
            samples: Mutex::new(VecDeque::from([Pace::default()])),
        }
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Notes the time if more rows have gone out. Only the task's own thread calls it.
    pub(super) fn see_output(&self, rows: u64) {
        let before = self.rows_seen.load(Relaxed);
        if rows == before {
            return;
        }
        let now_ms = self.started_ms.saturating_add(self.age_ms());
        self.rows_seen.store(rows, Relaxed);
        self.last_output_ms.store(now_ms, Relaxed);
        if before == 0 {
            self.first_output_ms.store(now_ms, Relaxed);
        }
    }

    /// The report with its pace.
    pub(super) fn paced(&self, mut report: TaskReport) -> TaskReport {
        report.pace = Some(self.pace(&report, self.age_ms()));
        report
    }

    fn pace(&self, report: &TaskReport, age_ms: u64) -> Pace {
        let now = Pace {
            span_ms: age_ms,
            records_in: report.records_in,
            records_out: report.records_out,
            bytes_in: report.bytes_in,
            bytes_out: report.bytes_out,
            busy_ms: report.busy_ms,
            backpressured_ms: report.backpressured_ms,
            ..Pace::default()
        };
        let mut samples = self.samples.lock();
        if samples
            .back()
            .is_none_or(|last| last.span_ms + SAMPLE_MS <= age_ms)
        {
            samples.push_back(now);
        }
        while samples
            .get(1)
            .is_some_and(|next| next.span_ms + WINDOW_MS <= age_ms)
        {
            samples.pop_front();
        }
        let then = samples.front().copied().unwrap_or_default();
        let since = |field: fn(&Pace) -> u64| field(&now).saturating_sub(field(&then));
        Pace {
            span_ms: since(|p| p.span_ms),
            records_in: since(|p| p.records_in),
            records_out: since(|p| p.records_out),
            bytes_in: since(|p| p.bytes_in),
            bytes_out: since(|p| p.bytes_out),
            busy_ms: since(|p| p.busy_ms),
            backpressured_ms: since(|p| p.backpressured_ms),
            first_output_ms: self.first_output_ms.load(Relaxed),
            last_output_ms: self.last_output_ms.load(Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_pace_forgets_what_is_older_than_its_window() {
        let pacer = Pacer::new(0);
        // A row each millisecond for ten seconds, then none.
        let at = |age_ms: u64| {
            let report = TaskReport {
                records_in: age_ms.min(10_000),
                ..TaskReport::default()
            };
            pacer.pace(&report, age_ms)
        };
        for age_ms in (200..=20_000).step_by(200) {
            let pace = at(age_ms);
            assert!((WINDOW_MS.min(age_ms)..WINDOW_MS + SAMPLE_MS).contains(&pace.span_ms));
            match age_ms {
                ..=10_000 => assert_eq!(pace.records_in, pace.span_ms),
                15_000.. => assert_eq!(pace.records_in, 0),
                _ => assert!(pace.records_in < pace.span_ms),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_new_rows_move_the_time_of_the_output() {
        let pacer = Pacer::new(1000);
        for rows in [0, 5, 9, 9] {
            tokio::time::advance(Duration::from_millis(10)).await;
            pacer.see_output(rows);
        }
        let pace = pacer.pace(&TaskReport::default(), 40);
        assert_eq!((pace.first_output_ms, pace.last_output_ms), (1020, 1030));
    }
}
