//! Delays that the leader measures, and the timeouts that follow from them.

use holdfast_common::delay::PeakDelay;
use std::time::Duration;

/// After a single pause, detection is as fast as before within half a minute.
const HALF_LIFE: Duration = Duration::from_secs(10);
/// A timeout outlasts a delay of so many times the recent peak.
const TIMEOUT_FACTOR: u64 = 4;
/// No measurement raises a timeout beyond this.
const TIMEOUT_MS_MAX: u64 = 30_000;

/// The recent peak of a delay, in the milliseconds of the leader's core.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MeasuredDelay(PeakDelay);

impl Default for MeasuredDelay {
    fn default() -> Self {
        Self(PeakDelay::new(HALF_LIFE))
    }
}

impl MeasuredDelay {
    /// Adds a sample.
    pub fn observe(&mut self, now_ms: u64, sample_ms: u64) {
        let sample = Duration::from_millis(sample_ms.min(TIMEOUT_MS_MAX));
        self.0.observe(Duration::from_millis(now_ms), sample);
    }

    /// The peak.
    #[must_use]
    pub fn peak_ms(&self, now_ms: u64) -> u64 {
        u64::try_from(self.0.get(Duration::from_millis(now_ms)).as_millis()).unwrap_or(u64::MAX)
    }

    /// A timeout that such delays do not reach, and at least `floor_ms`.
    #[must_use]
    pub fn timeout_ms(&self, now_ms: u64, floor_ms: u64) -> u64 {
        (TIMEOUT_FACTOR * self.peak_ms(now_ms))
            .min(TIMEOUT_MS_MAX)
            .max(floor_ms)
    }
}
