//! How long a decoder waits for a schema that the registry lacks. A replica may lag behind the writer, but the records of
//! another registry must not each stop the job for that long. Pure: the time is an argument.

use std::time::Duration;
use tokio::time::Instant;

/// For one schema. Replicas follow a Kafka topic, so they lag for as long as its leader's election takes.
const LAG_TIMEOUT: Duration = Duration::from_secs(10);
/// The waits in vain that may follow each other.
const BURST: Duration = Duration::from_secs(30);
/// In the long run, such waits take one part in so many of the time.
const SHARE: u32 = 10;

/// A leaky bucket of the time that a decoder has waited in vain.
#[derive(Debug, Default)]
pub(super) struct LagBudget {
    empty_at: Option<Instant>,
}

impl LagBudget {
    /// For a schema that is requested for the first time.
    pub(super) fn timeout(&self, now: Instant) -> Duration {
        let used = (self.empty_at).map_or(Duration::ZERO, |at| at.saturating_duration_since(now) / SHARE);
        BURST.saturating_sub(used).min(LAG_TIMEOUT)
    }

    /// A schema has not appeared within its timeout.
    pub(super) fn spend(&mut self, timeout: Duration, now: Instant) {
        self.empty_at = Some(self.empty_at.map_or(now, |at| at.max(now)) + timeout * SHARE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_of_unknown_schemas_waits_for_a_tenth_of_the_time() {
        let began = Instant::now();
        let mut now = began;
        let mut budget = LagBudget::default();
        let mut waited = Duration::ZERO;
        assert_eq!(budget.timeout(now), LAG_TIMEOUT);
        while now < began + Duration::from_secs(3600) {
            let timeout = budget.timeout(now);
            now += timeout + Duration::from_millis(10);
            budget.spend(timeout, now);
            waited += timeout;
        }
        assert!((360..=391).contains(&waited.as_secs()), "{waited:?}");
        assert_eq!(budget.timeout(now + LAG_TIMEOUT * (SHARE + 1)), LAG_TIMEOUT);
    }
}
