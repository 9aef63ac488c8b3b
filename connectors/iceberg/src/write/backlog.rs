//! Bounds the rows that wait to be encoded, since a barrier waits behind them. Pure: the writer measures the times.

use holdfast_dataflow::buffer_limit::BufferLimit;
use std::time::Duration;

const QUEUED_BYTES_MAX: usize = 8 << 20;

/// The size of a writer's queue, and its limit.
#[derive(Debug, Default)]
pub(super) struct IcebergBacklog {
    rows: usize,
    bytes: usize,
    /// `None` without buffer debloating.
    rows_max: Option<BufferLimit>,
}

impl IcebergBacklog {
    pub(super) fn debloat(&mut self, target: Duration) {
        self.rows_max = Some(BufferLimit::new(target, 1, 1..=QUEUED_BYTES_MAX));
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// An empty queue is never full.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= QUEUED_BYTES_MAX
            || self
                .rows_max
                .as_ref()
                .is_some_and(|limit| self.rows >= limit.get())
    }

    pub(super) fn on_queued(&mut self, rows: usize, bytes: usize) {
        self.rows += rows;
        self.bytes += bytes;
    }

    /// A queued batch is written. Returns whether the queue was full, so that its task must be woken.
    pub(super) fn on_written(&mut self, rows: usize, bytes: usize, took: Duration) -> bool {
        let was_full = self.is_full();
        if let Some(limit) = &mut self.rows_max {
            // A barrier waits for the whole queue, so the limit gets the time of all its rows at this batch's speed.
            limit.on_write(self.rows, took.mul_f64(self.rows as f64 / rows.max(1) as f64));
        }
        self.rows -= rows;
        self.bytes -= bytes;
        was_full
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues batches of ten rows until the queue is full, and returns their number.
    fn fill(backlog: &mut IcebergBacklog, bytes: usize) -> usize {
        let mut batches = 0;
        while !backlog.is_full() {
            backlog.on_queued(10, bytes);
            batches += 1;
        }
        batches
    }

    #[test]
    fn the_queue_starts_small_and_holds_the_rows_of_the_target_time() {
        let mut backlog = IcebergBacklog::default();
        backlog.debloat(Duration::from_millis(100));
        assert_eq!(fill(&mut backlog, 80), 1);
        for _ in 0..10 {
            assert!(backlog.on_written(10, 80, Duration::from_millis(20)));
            fill(&mut backlog, 80);
        }
        assert_eq!(backlog.rows, 50);
        for _ in 0..5 {
            assert!(backlog.on_written(10, 80, Duration::from_secs(5)));
        }
        assert_eq!(fill(&mut backlog, 80), 1);
    }

    #[test]
    fn without_debloating_only_bytes_count() {
        assert_eq!(fill(&mut IcebergBacklog::default(), 1 << 20), 8);
    }
}
