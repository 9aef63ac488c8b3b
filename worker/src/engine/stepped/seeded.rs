//! The clock and the random numbers of a stepped attempt. Both are the same in every run.

use holdfast_common::clock::{Clock, Random};
use holdfast_common::keygroup::key_hash;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// Numbers that follow from a seed.
#[derive(Default)]
pub(crate) struct SeededCounter(AtomicU64);

impl SeededCounter {
    pub(crate) fn new(seed: u64) -> Self {
        Self(AtomicU64::new(seed << 32))
    }
}

impl Random for SeededCounter {
    fn next_u64(&self) -> u64 {
        key_hash(&self.0.fetch_add(1, Ordering::Relaxed).to_le_bytes())
    }
}

/// A clock that only its owner moves. The default is at the Unix epoch.
#[derive(Debug, Default)]
pub struct SettableClock {
    passed_ms: AtomicU64,
    stepped_ms: AtomicI64,
}

impl SettableClock {
    /// Lets time pass.
    pub fn advance(&self, millis: u64) {
        self.passed_ms.fetch_add(millis, Ordering::Relaxed);
    }

    /// Sets the clock ahead or back, without time passing.
    pub fn step(&self, millis: i64) {
        self.stepped_ms.fetch_add(millis, Ordering::Relaxed);
    }
}

impl Clock for SettableClock {
    fn now_ms(&self) -> u64 {
        self.passed_ms
            .load(Ordering::Relaxed)
            .saturating_add_signed(self.stepped_ms())
    }

    fn stepped_ms(&self) -> i64 {
        self.stepped_ms.load(Ordering::Relaxed)
    }
}
