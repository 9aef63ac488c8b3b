//! Limits the rate of a sink that uploads its output at checkpoints to what its store takes. Pure: the time is an argument.
//!
//! Such a sink is never full, since only a barrier empties it. So it gets a token bucket, whose rate follows its uploads.
//! Bytes are those of the rows in memory, and times are in seconds unless their names say otherwise.

#[cfg(test)]
mod tests;

use std::time::Duration;

/// Bytes per second before the first upload has been measured.
const RATE_AT_START: f64 = 1_048_576.0;
/// Rows still flow during an outage of the store.
const RATE_MIN: f64 = 65_536.0;
/// Limits nothing.
const RATE_MAX: f64 = 1e12;
/// The ramp from [`RATE_AT_START`] takes a few checkpoints. With a longer interval than this, the rate starts unlimited.
const RAMP_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Intervals without a barrier that end the ramp, since nothing else would.
const RAMP_INTERVALS_WITHOUT_BARRIER: f64 = 3.0;
/// The bucket's size, in intervals at the current rate.
const BURST_INTERVALS: f64 = 0.25;
/// An upload may take this many times the store's latency, so a distant store keeps two thirds of its throughput.
const LATENCIES_PER_UPLOAD: f64 = 3.0;
/// Two uploads show the latency if their sizes differ by this factor.
const SIZE_RATIO_MIN: f64 = 1.5;
/// The least and the greatest rate that an upload sets, over its throughput.
const GAIN_MIN: f64 = 0.75;
const GAIN_MAX: f64 = 2.0;

#[derive(Debug, Clone, Copy)]
struct UploadSample {
    bytes: f64,
    took: f64,
}

/// Output that a barrier has closed, and that the store does not have yet.
#[derive(Debug, Clone, Copy)]
struct ClosedOutput {
    bytes: f64,
    since_ms: u64,
}

/// The token bucket of one sink subtask.
#[derive(Debug)]
pub struct UploadThrottle {
    interval: f64,
    rate: f64,
    /// Bytes that may be written at `refilled_ms`. Negative after a batch that was larger.
    tokens: f64,
    refilled_ms: u64,
    /// Written since the last barrier.
    open_bytes: f64,
    /// The first write since the last barrier or upload.
    writing_since_ms: Option<u64>,
    closed: Option<ClosedOutput>,
    /// The part of an upload's time that fewer bytes would not save: round trips, also those for many partitions.
    latency: f64,
    /// The upload with which later ones are compared to find the latency.
    reference: Option<UploadSample>,
    /// No upload has been late yet.
    is_ramping: bool,
}

/// A clock that was set back counts as no time.
fn elapsed(since_ms: u64, now_ms: u64) -> f64 {
    now_ms.saturating_sub(since_ms) as f64 / 1000.0
}

impl UploadThrottle {
    /// For a job with this time between two checkpoints.
    #[must_use]
    pub fn new(interval: Duration) -> Self {
        let rate = match interval <= RAMP_INTERVAL_MAX {
            true => RATE_AT_START,
            false => RATE_MAX,
        };
        let interval = interval.as_secs_f64();
        Self {
            interval,
            rate,
            tokens: rate * interval * BURST_INTERVALS,
            refilled_ms: 0,
            open_bytes: 0.0,
            writing_since_ms: None,
            closed: None,
            latency: 0.0,
            reference: None,
            is_ramping: true,
        }
    }

    /// The sink has taken rows.
    pub fn on_write(&mut self, bytes: usize, now_ms: u64) {
        self.tokens -= bytes as f64;
        self.open_bytes += bytes as f64;
        self.writing_since_ms.get_or_insert(now_ms);
    }

    /// An upload begins. It includes the output of earlier ones that have failed.
    pub fn on_barrier(&mut self, now_ms: u64) {
        self.writing_since_ms = None;
        if self.open_bytes > 0.0 {
            let closed = self.closed.get_or_insert(ClosedOutput {
                bytes: 0.0,
                since_ms: now_ms,
            });
            closed.bytes += std::mem::take(&mut self.open_bytes);
        }
    }

    /// The store has everything up to the last barrier.
    pub fn on_uploaded(&mut self, now_ms: u64) {
        self.refill(now_ms);
        self.writing_since_ms = None;
        let Some(ClosedOutput { bytes, since_ms }) = self.closed.take() else {
            return;
        };
        let took = elapsed(since_ms, now_ms).max(0.001);
        self.estimate_latency(UploadSample { bytes, took });
        let gain = (self.time_allowed() / took.max(self.interval)).clamp(GAIN_MIN, GAIN_MAX);
        let rate = (bytes / took * gain).clamp(RATE_MIN, RATE_MAX);
        if took > self.time_allowed() {
            self.rate = rate;
            self.is_ramping = false;
        } else {
            // A small upload has little throughput, however fast the store is.
            self.rate = self.rate.max(rate);
        }
    }

    /// For how long the sink is to take no rows: about an interval at most.
    pub fn pause(&mut self, now_ms: u64) -> Option<Duration> {
        let writing = self
            .writing_since_ms
            .map_or(0.0, |since_ms| elapsed(since_ms, now_ms));
        if self.is_ramping
            && self.closed.is_none()
            && writing > self.interval * RAMP_INTERVALS_WITHOUT_BARRIER
        {
            self.rate = RATE_MAX;
        }
        let rate = self.refill(now_ms);
        (self.tokens < 0.0).then(|| Duration::from_millis((-self.tokens / rate * 1000.0).ceil() as u64))
    }

    /// How long an upload may take.
    fn time_allowed(&self) -> f64 {
        self.interval.max(self.latency * LATENCIES_PER_UPLOAD)
    }

    /// Returns the current rate. While an upload is late, it falls so fast that about the same bytes again are written in all.
    fn refill(&mut self, now_ms: u64) -> f64 {
        let allowed = self.time_allowed();
        let overdue_rate = self.closed.and_then(|closed| {
            let age = elapsed(closed.since_ms, now_ms);
            (age > allowed).then(|| closed.bytes * allowed / (age * age))
        });
        let rate = overdue_rate.map_or(self.rate, |rate| rate.clamp(RATE_MIN, self.rate));
        let per_interval = rate * self.interval;
        let tokens = self.tokens + rate * elapsed(self.refilled_ms, now_ms);
        self.tokens = tokens.clamp(-per_interval, per_interval * BURST_INTERVALS);
        self.refilled_ms = now_ms;
        rate
    }

    /// Where nothing shows the latency, half of the upload counts as such. The uploads then grow until two can be compared.
    fn estimate_latency(&mut self, upload: UploadSample) {
        self.latency = self.latency.min(upload.took);
        match self.reference {
            Some(reference) => {
                let (small, large) = match upload.bytes < reference.bytes {
                    true => (upload, reference),
                    false => (reference, upload),
                };
                if large.bytes >= small.bytes * SIZE_RATIO_MIN {
                    let per_byte = (large.took - small.took) / (large.bytes - small.bytes);
                    self.latency = (small.took - small.bytes * per_byte).clamp(0.0, upload.took);
                    self.reference = Some(upload);
                }
            }
            None => {
                self.reference = Some(upload);
                if self.rate < RATE_MAX {
                    self.latency = upload.took / 2.0;
                }
            }
        }
        // At the least rate, no smaller upload will come.
        if upload.bytes < upload.took * RATE_MIN * SIZE_RATIO_MIN {
            self.latency = self.latency.max(upload.took / 2.0);
        }
    }
}
