//! Measures how long writes to the log take to become durable.
//!
//! One write is timed at a time. The writes of one group commit share their sync, so timing each would add cost and no
//! information.

use super::Flushed;
use holdfast_common::histogram::DurationHistogram;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The least time without a write after which the disk is tested with another file.
const IDLE: Duration = Duration::from_secs(1);
/// A slow disk rests for so many sync times between two tests, which would otherwise delay most writes.
const IDLE_SYNCS: u32 = 4;

pub(crate) struct SyncTimer(Mutex<SyncTimes>);

struct SyncTimes {
    /// When the write that is being timed began.
    pending: Option<Instant>,
    /// The last two durations, the newest first.
    last: [Duration; 2],
    ended: Instant,
    histogram: DurationHistogram,
}

impl Default for SyncTimer {
    fn default() -> Self {
        Self(Mutex::new(SyncTimes {
            pending: None,
            last: [Duration::ZERO; 2],
            ended: Instant::now(),
            histogram: DurationHistogram::of_syncs(),
        }))
    }
}

impl SyncTimer {
    /// Times the write that this callback completes, unless another one is being timed.
    pub(super) fn time(self: &Arc<Self>, flushed: Flushed) -> Flushed {
        let began = {
            let mut times = self.0.lock();
            if times.pending.is_some() {
                return flushed;
            }
            *times.pending.insert(Instant::now())
        };
        let timer = Arc::clone(self);
        Flushed::new(move |result| {
            timer.record(began);
            flushed.done(result);
        })
    }

    /// Times a blocking write to another file of the same disk.
    pub(crate) fn time_blocking<T>(self: &Arc<Self>, write: impl FnOnce() -> T) -> T {
        let _timed = self.time(Flushed::new(drop));
        write()
    }

    fn record(&self, began: Instant) {
        let mut times = self.0.lock();
        times.ended = Instant::now();
        let duration = times.ended.saturating_duration_since(began);
        times.pending = None;
        times.last = [duration, times.last[0]];
        times.histogram.add(duration);
    }

    /// How long the write that is being timed has waited.
    pub(crate) fn pending(&self) -> Duration {
        self.0
            .lock()
            .pending
            .map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// The last duration, or that of a write which has already waited longer.
    pub(crate) fn current(&self) -> Duration {
        let last = self.0.lock().last[0];
        last.max(self.pending())
    }

    /// Whether the last measurement is too old to show a disk that has become slow or fast.
    pub(crate) fn is_idle(&self) -> bool {
        let times = self.0.lock();
        let rest = IDLE.max(times.last[0].min(times.last[1]) * IDLE_SYNCS);
        times.pending.is_none() && times.ended.elapsed() >= rest
    }

    pub(crate) fn histogram(&self) -> DurationHistogram {
        self.0.lock().histogram
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn a_sync_counts_while_it_runs() {
        let second = Duration::from_secs(1);
        let timer = Arc::new(SyncTimer::default());
        let first = timer.time(Flushed::new(drop));
        sleep(second).await;
        let untimed = timer.time(Flushed::new(drop));
        sleep(second).await;
        assert_eq!((timer.current(), timer.is_idle()), (second * 2, false));
        first.done(Ok(()));
        untimed.done(Ok(()));
        sleep(second).await;
        assert_eq!((timer.current(), timer.pending()), (second * 2, Duration::ZERO));
        assert!(timer.is_idle(), "one slow sync does not postpone the next test");
        timer.time(Flushed::new(drop)).done(Ok(()));
        assert_eq!((timer.current(), timer.histogram().count()), (Duration::ZERO, 2));
    }
}
