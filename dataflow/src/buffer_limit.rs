//! Buffer debloating for sinks: a sink buffers only what its server accepts within a target time, so that checkpoints stay
//! short. Pure: the sink measures the times. Amounts are rows or bytes.
//!
//! A write also has a *latency* that does not depend on its size, such as round trips and a commit. Smaller writes would only
//! lose throughput to it, so the target grows with it. The sink measures it by a *probe*: the smallest possible write.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Latencies that are added to the target: at least four fifths of a write's time then go into its rows.
const LATENCIES_PER_WRITE: u32 = 4;
/// Slow writes between two probes.
const WRITES_PER_PROBE: u32 = 8;
/// The latency is the median of so many probes. Their minimum would starve a server whose latency varies.
const PROBES_KEPT: usize = 5;
/// A slow write shrinks the limit as if it had been up to this many times larger: a small one may have met a busy moment.
const SMALL_WRITE_SCALE: usize = 16;

/// The times of the last probes.
#[derive(Debug, Clone, Default)]
pub struct LatencyProbes {
    times: [Duration; PROBES_KEPT],
    count: usize,
}

impl LatencyProbes {
    /// Adds the time of a probe, and returns the latency.
    pub fn add(&mut self, took: Duration) -> Duration {
        self.times[self.count % PROBES_KEPT] = took;
        self.count += 1;
        let (mut sorted, kept) = (self.times, self.count.min(PROBES_KEPT));
        sorted[..kept].sort_unstable();
        sorted[(kept - 1) / 2]
    }
}

/// An adaptive limit for a sink's buffer.
#[derive(Debug, Clone)]
pub struct BufferLimit {
    target: Duration,
    bounds: RangeInclusive<usize>,
    limit: usize,
    probes: LatencyProbes,
    latency: Duration,
    shortest_write: Duration,
    slow_writes_until_probe: u32,
}

impl BufferLimit {
    /// A limit that begins at `start`, stays within `bounds`, and aims at writes of the duration `target`.
    pub fn new(target: Duration, start: usize, bounds: RangeInclusive<usize>) -> Self {
        Self {
            target,
            limit: start.max(*bounds.start()).min(*bounds.end()),
            bounds,
            probes: LatencyProbes::default(),
            latency: Duration::ZERO,
            shortest_write: Duration::MAX,
            slow_writes_until_probe: 1,
        }
    }

    /// The amount at which the buffer is full.
    pub fn get(&self) -> usize {
        self.limit
    }

    /// As [`Self::get`], while a write of `amount` has lasted for `elapsed`. Once that is too long, the server is at most as fast
    /// as if the write ended now. Without this, a buffer would fill up at the speed that the server had before a slowdown.
    pub fn while_writing(&self, amount: usize, elapsed: Duration) -> usize {
        if elapsed <= self.allowed() {
            return self.limit;
        }
        let in_time = amount as f64 * self.allowed().div_duration_f64(elapsed);
        self.limit.min(in_time as usize).max(*self.bounds.start())
    }

    /// The time that a write may take.
    fn allowed(&self) -> Duration {
        self.target + self.latency * LATENCIES_PER_WRITE
    }

    /// The server has taken `amount` in the time `took`.
    pub fn on_write(&mut self, amount: usize, took: Duration) {
        // Growing writes approach the target from below, also where most of their time is latency.
        if took > self.target * 3 / 4 {
            self.slow_writes_until_probe = self.slow_writes_until_probe.saturating_sub(1);
        }
        let factor = self
            .allowed()
            .div_duration_f64(took.max(Duration::from_micros(1)));
        let limit = if factor < 1.0 {
            let scaled = self.limit.clamp(amount, amount.saturating_mul(SMALL_WRITE_SCALE));
            self.limit.min((scaled as f64 * factor) as usize)
        } else {
            self.limit.max((amount as f64 * factor.min(2.0)) as usize)
        };
        self.limit = limit.max(*self.bounds.start()).min(*self.bounds.end());
    }

    /// As [`Self::on_write`], for a sink that cannot make probes. Its shortest write also had rows, so half of that write counts
    /// as the latency.
    pub fn on_unprobed_write(&mut self, amount: usize, took: Duration) {
        self.shortest_write = self.shortest_write.min(took);
        self.latency = self.shortest_write / 2;
        self.on_write(amount, took);
    }

    /// Whether the next write should be a probe. A server that keeps well within the target gets none.
    pub fn wants_probe(&self) -> bool {
        self.slow_writes_until_probe == 0
    }

    /// A probe has taken this long.
    pub fn on_probe(&mut self, took: Duration) {
        // A probe that is far from the latency is soon followed by another.
        let is_as_expected = took.abs_diff(self.latency) * LATENCIES_PER_WRITE <= self.target + self.latency;
        self.slow_writes_until_probe = if is_as_expected { WRITES_PER_PROBE } else { 1 };
        self.latency = self.probes.add(took);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const TARGET: Duration = Duration::from_millis(100);
    const ROWS_MAX: usize = 4096;

    /// The latency of a server, and its time for a row, in microseconds.
    fn servers() -> impl Strategy<Value = (u64, u64)> {
        let spread = |bits: u32| (0..bits, 0u64..1024).prop_map(|(bits, low)| ((1024 + low) << bits) >> 10);
        (spread(19), spread(14))
    }

    proptest! {
        /// Whatever the server was like before, writes come to take little more than the target, and lose little throughput.
        #[test]
        fn writes_are_short_and_efficient(servers in prop::collection::vec(servers(), 1..4)) {
            let mut limit = BufferLimit::new(TARGET, 100, 1..=ROWS_MAX);
            for (latency_us, row_us) in servers {
                let took = |rows: usize| Duration::from_micros(latency_us + row_us * rows as u64);
                for _ in 0..200 {
                    if limit.wants_probe() {
                        limit.on_probe(took(1));
                    }
                    limit.on_write(limit.get(), took(limit.get()));
                }
                let rows = limit.get();
                prop_assert!(took(rows) <= TARGET + took(1) * (LATENCIES_PER_WRITE + 1), "{rows} rows");
                let is_efficient = row_us * (rows as u64 + 1) >= 2 * latency_us;
                let fills_target = took(rows + 1) >= TARGET.mul_f64(0.9);
                prop_assert!(rows == ROWS_MAX || (is_efficient && fills_target), "{rows} rows");
            }
        }
    }

    #[test]
    fn a_latency_that_varies_does_not_starve_the_server() {
        let mut latencies = [2, 150, 90, 300, 3, 120, 200]
            .map(Duration::from_millis)
            .into_iter()
            .cycle();
        let mut limit = BufferLimit::new(TARGET, 100, 1..=ROWS_MAX);
        let (mut working, mut waiting) = (Duration::ZERO, Duration::ZERO);
        while working + waiting < Duration::from_secs(100) {
            let latency = latencies.next().unwrap_or_default();
            waiting += latency;
            if limit.wants_probe() {
                limit.on_probe(latency);
                continue;
            }
            let work = Duration::from_millis(limit.get() as u64);
            working += work;
            limit.on_write(limit.get(), latency + work);
        }
        assert!(working > waiting, "{working:?} of work, {waiting:?} of latency");
    }
}
