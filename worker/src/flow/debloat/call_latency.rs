//! The time that a task's user-defined functions need for a batch of any size, such as a round trip or one request to a model.
//! Smaller batches only multiply it. Pure: the times are arguments, in target times.

/// The weight of the last batch in a moving average.
const WEIGHT: f64 = 0.25;

/// Learns the latency from *probes*: batches that the limit has made as small as possible.
#[derive(Debug, Default)]
pub(super) struct CallLatency {
    latency: f64,
    /// Of batches of all sizes. It corrects a latency that was measured while a runner started, or during an outage.
    mean_wait: f64,
    /// For the current batch, if it has called a function.
    waited: Option<f64>,
    is_probe: bool,
}

impl CallLatency {
    pub(super) fn get(&self) -> f64 {
        self.latency
    }

    pub(super) fn on_waited(&mut self, time: f64) {
        *self.waited.get_or_insert_default() += time;
    }

    /// The task takes its next batch.
    pub(super) fn on_batch(&mut self, is_probe: bool) {
        if let Some(waited) = self.waited.take() {
            self.mean_wait += (waited - self.mean_wait) * WEIGHT;
            if self.is_probe {
                self.latency = self.latency.max(waited);
            }
            self.latency = self.latency.min(self.mean_wait);
        }
        self.is_probe = is_probe;
    }
}
