//! Bounds the rows that wait to be encoded, since a barrier waits behind them. Pure: the writer measures the times.

use std::time::Duration;

const QUEUED_BYTES_MAX: usize = 8 << 20;

/// The size of a writer's queue, and its limit.
#[derive(Debug, Default)]
pub(super) struct IcebergBacklog {
    rows: usize,
    bytes: usize,
    /// `None` without buffer debloating.
    target: Option<Duration>,
    /// The rows that take the target time at the speed of the last write. Before the first write, one batch fills the queue.
    rows_max: usize,
}

impl IcebergBacklog {
    pub(super) fn debloat(&mut self, target: Duration) {
        self.target = Some(target);
    }

    /// An empty queue is never full.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= QUEUED_BYTES_MAX || (self.target.is_some() && self.rows > self.rows_max)
    }

    pub(super) fn on_queued(&mut self, rows: usize, bytes: usize) {
        self.rows += rows;
        self.bytes += bytes;
    }

    /// A queued batch is written. Returns whether the queue was full, so that its task must be woken.
    pub(super) fn on_written(&mut self, rows: usize, bytes: usize, took: Duration) -> bool {
        let was_full = self.is_full();
        self.rows -= rows;
        self.bytes -= bytes;
        if let Some(target) = self.target {
            self.rows_max = (target.as_micros() * rows as u128 / took.as_micros().max(1)) as usize;
        }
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
        assert!(backlog.on_written(10, 80, Duration::from_millis(20)));
        assert_eq!(fill(&mut backlog, 80), 6);
        assert!(backlog.on_written(10, 80, Duration::from_secs(5)));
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
