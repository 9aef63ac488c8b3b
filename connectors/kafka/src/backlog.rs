//! Tracks unacknowledged bytes, and decides when the writer is backpressured. Pure: the caller supplies the time.

use holdfast_dataflow::buffer_limit::BufferLimit;
use std::time::Duration;
use tokio::time::Instant;

/// The least limit: one batch of Kafka's client.
const BYTES_MIN: usize = 16 << 10;
/// The first limit. It doubles with each round trip.
const BYTES_AT_START: usize = 256 << 10;

/// The unacknowledged bytes of one writer.
#[derive(Default)]
pub(super) struct Backlog {
    bytes: usize,
    /// `buffer.memory`.
    bytes_max: usize,
    /// A lower limit, by what the brokers take in a target time.
    limit: Option<BufferLimit>,
    is_full: bool,
    timing: Option<BacklogSample>,
}

/// The measurement that is in flight.
enum BacklogSample {
    /// Until a full backlog is acknowledged.
    Write {
        since: Instant,
        bytes: usize,
        left: usize,
    },
    /// Until the first acknowledgement of records that found the backlog empty.
    Probe { since: Instant },
}

impl Backlog {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            ..Self::default()
        }
    }

    /// Bounds it by time, too.
    pub(super) fn debloat(&mut self, target: Duration) {
        self.limit = Some(BufferLimit::new(
            target,
            BYTES_AT_START,
            BYTES_MIN..=self.bytes_max,
        ));
    }

    /// Whether the writer is backpressured.
    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether the brokers have acknowledged everything.
    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn limit_bytes(&self) -> usize {
        self.limit.as_ref().map_or(self.bytes_max, BufferLimit::get)
    }

    fn wants_probe(&self) -> bool {
        self.timing.is_none() && self.limit.as_ref().is_some_and(BufferLimit::wants_probe)
    }

    pub(super) fn add(&mut self, bytes: usize, now: Instant) {
        if self.bytes == 0 && bytes > 0 && self.wants_probe() {
            self.timing = Some(BacklogSample::Probe { since: now });
        }
        self.bytes += bytes;
        self.is_full |= self.bytes >= self.limit_bytes();
        if self.is_full && self.timing.is_none() && !self.wants_probe() {
            self.timing = Some(BacklogSample::Write {
                since: now,
                bytes: self.bytes,
                left: self.bytes,
            });
        }
    }

    /// Brokers have acknowledged these. Returns whether it was full, and is no longer.
    pub(super) fn remove(&mut self, acknowledged: usize, now: Instant) -> bool {
        self.bytes -= acknowledged;
        match (self.timing.take(), &mut self.limit) {
            (Some(BacklogSample::Write { since, bytes, left }), _) if left > acknowledged => {
                let left = left - acknowledged;
                self.timing = Some(BacklogSample::Write { since, bytes, left });
            }
            (Some(BacklogSample::Write { since, bytes, .. }), Some(limit)) => {
                limit.on_write(bytes, now - since)
            }
            (Some(BacklogSample::Probe { since }), Some(limit)) => limit.on_probe(now - since),
            _ => {}
        }
        // A writer that is woken for each batch would only fall asleep again.
        let bytes_with_room = if self.wants_probe() {
            0
        } else {
            self.limit_bytes() / 4 * 3
        };
        let has_room_again = self.is_full && self.bytes <= bytes_with_room;
        self.is_full &= !has_room_again;
        has_room_again
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const BATCH_BYTES: usize = 4 << 10;

    /// A writer that always has records, before a broker with a rate and a latency. Returns the bytes a second and the
    /// longest wait of a batch, both of the last ten seconds.
    fn run(bytes_per_second: usize, latency: Duration) -> (usize, Duration) {
        let mut backlog = Backlog::new(32 << 20);
        backlog.debloat(Duration::from_millis(100));
        let start = Instant::now();
        let (mut now, mut broker_free) = (start, start);
        let (mut sent, mut bytes, mut longest) = (VecDeque::new(), 0, Duration::ZERO);
        while now < start + Duration::from_secs(30) {
            while !backlog.is_full() {
                backlog.add(BATCH_BYTES, now);
                broker_free = broker_free.max(now)
                    + Duration::from_secs_f64(BATCH_BYTES as f64 / bytes_per_second as f64);
                sent.push_back((now, broker_free + latency));
            }
            let Some((added, acknowledged)) = sent.pop_front() else {
                panic!("an empty backlog is full");
            };
            now = acknowledged;
            backlog.remove(BATCH_BYTES, now);
            if now >= start + Duration::from_secs(20) {
                (bytes, longest) = (bytes + BATCH_BYTES, longest.max(now - added));
            }
        }
        (bytes / 10, longest)
    }

    #[test]
    fn records_wait_briefly_and_keep_the_broker_busy() {
        for (bytes_per_second, latency_ms) in
            [(200_000, 5), (2_000_000, 1), (2_000_000, 300), (50_000_000, 25)]
        {
            let (rate, longest) = run(bytes_per_second, Duration::from_millis(latency_ms));
            let case = format!("{bytes_per_second} B/s, {latency_ms} ms: {rate} B/s, {longest:?}");
            assert!(rate >= bytes_per_second / 100 * 95, "{case}");
            assert!(longest <= Duration::from_millis(250 + 5 * latency_ms), "{case}");
        }
    }
}
