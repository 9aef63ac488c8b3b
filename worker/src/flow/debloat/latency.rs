//! The time that a task needs for a batch of any size, such as a round trip or one request to a model. Smaller batches only
//! multiply it. Pure: the times are arguments.

use holdfast_dataflow::buffer_limit::LatencyProbes;
use std::time::Duration;

/// The last batch is one of so many in the moving average.
const BATCHES_AVERAGED: u32 = 4;

/// Learns a latency from *probes*: batches that are as small as possible.
#[derive(Debug, Default)]
pub(super) struct BatchLatency {
    latency: Duration,
    probes: LatencyProbes,
    /// Of batches of all sizes. It corrects a latency that has fallen since the last probes.
    mean_time: Option<Duration>,
    /// Of the current batch.
    time: Duration,
    /// Whether a part of that time was for more rows than a probe has.
    has_more_rows: bool,
}

impl BatchLatency {
    pub(super) fn get(&self) -> Duration {
        self.latency
    }

    /// Adds to the time of the current batch.
    pub(super) fn on_time(&mut self, time: Duration, is_probe: bool) {
        self.time += time;
        self.has_more_rows |= !is_probe;
    }

    /// The task takes its next batch. A batch that took no time, as when a filter has left nothing to look up, is no sample.
    pub(super) fn on_batch(&mut self) {
        let is_probe = !std::mem::take(&mut self.has_more_rows);
        let time = std::mem::take(&mut self.time);
        if time.is_zero() {
            return;
        }
        if is_probe {
            self.latency = self.probes.add(time);
        }
        let mean = (self.mean_time.unwrap_or(time) * (BATCHES_AVERAGED - 1) + time) / BATCHES_AVERAGED;
        self.mean_time = Some(mean);
        self.latency = self.latency.min(mean);
    }
}
