//! How many rows a sink buffers for its next flush: as many as its server writes in the target time. Pure: the time is an
//! argument.

use super::{FlushPolicy, WriteReport};
use holdfast_dataflow::buffer_limit::BufferLimit;
use std::time::Duration;
use tokio::time::Instant;

/// The rows of the first flush, before the server's speed is known. Each quick flush doubles them.
const ROWS_AT_START: usize = 8;
/// A flush may take this many times its target if it merges one change in [`MERGED_ONE_IN`]: a longer one merges more.
const MERGING_STRETCH: u32 = 4;
const MERGED_ONE_IN: u64 = 20;

/// The buffer limit of one subtask.
pub(super) struct FlushSizing {
    limit: BufferLimit,
    /// How many target times a flush like the last one may take.
    stretch: u32,
    /// The rows of the flush that is being written, and its start.
    running: Option<(usize, Instant)>,
}

impl FlushSizing {
    pub(super) fn new(target: Duration, policy: &FlushPolicy) -> Self {
        // A user who has turned the limit of rows off gets smaller flushes only from a server that has proved slow.
        let start = if policy.rows == usize::MAX {
            usize::MAX
        } else {
            ROWS_AT_START
        };
        Self {
            limit: BufferLimit::new(target, start, 1..=policy.rows_max),
            stretch: 1,
            running: None,
        }
    }

    /// The rows at which the buffer is full. A flush that is overdue lowers them before it ends.
    pub(super) fn rows_max(&self, now: Instant) -> usize {
        let Some((rows, began)) = self.running else {
            return self.limit.get();
        };
        let elapsed = now.saturating_duration_since(began);
        self.limit.while_writing(rows, elapsed / self.stretch)
    }

    pub(super) fn on_flush(&mut self, rows: usize, now: Instant) {
        self.running = Some((rows, now));
    }

    pub(super) fn on_flushed(&mut self) {
        self.running = None;
    }

    /// See [`BufferLimit::wants_probe`].
    pub(super) fn wants_probe(&self) -> bool {
        self.limit.wants_probe()
    }

    /// A write, of which a flush has one or more, has succeeded.
    pub(super) fn on_write(&mut self, report: &WriteReport, is_probe: bool, took: Duration) {
        if report.settled == 0 {
            return;
        }
        if is_probe {
            return self.limit.on_probe(took);
        }
        let merges = report.merged * MERGED_ONE_IN >= report.settled as u64;
        self.stretch = if merges { MERGING_STRETCH } else { 1 };
        self.limit.on_write(report.settled, took / self.stretch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Duration = Duration::from_millis(125);

    fn sizing(rows: usize) -> FlushSizing {
        let policy = FlushPolicy {
            rows,
            interval: None,
            rows_max: rows.max(4096),
            bytes_max: usize::MAX,
            flushes_max: 1,
        };
        FlushSizing::new(TARGET, &policy)
    }

    /// Writes ten full buffers at once, of which the server gets the share `1 / merging`.
    fn meet_quick_server(sizing: &mut FlushSizing, merging: usize, now: Instant) {
        for _ in 0..10 {
            let settled = sizing.rows_max(now);
            let report = WriteReport {
                settled,
                merged: (settled - settled / merging) as u64,
                obstacle: None,
            };
            sizing.on_write(&report, false, Duration::from_millis(1));
        }
    }

    #[test]
    fn flushes_start_small_unless_the_limit_of_rows_is_off() {
        let now = Instant::now();
        assert_eq!(sizing(usize::MAX).rows_max(now), usize::MAX);
        let mut sizing = sizing(100);
        assert_eq!(sizing.rows_max(now), ROWS_AT_START);
        meet_quick_server(&mut sizing, 1, now);
        assert_eq!(sizing.rows_max(now), 4096);
    }

    #[test]
    fn an_overdue_flush_lowers_the_limit_until_it_ends() {
        let now = Instant::now();
        for (merging, allowed) in [(1, TARGET), (2, TARGET * MERGING_STRETCH)] {
            let mut sizing = sizing(100);
            meet_quick_server(&mut sizing, merging, now);
            sizing.on_flush(100, now);
            let limits = [1, 2, 4, 1000].map(|times| sizing.rows_max(now + allowed * times));
            assert_eq!(limits, [4096, 50, 25, 1]);
            sizing.on_flushed();
            assert_eq!(sizing.rows_max(now + allowed * 1000), 4096);
        }
    }
}
