//! Credit-based flow control of channels. The sender takes credit for a batch, and the receiver gives it back through a
//! [`CreditReturn`].
//!
//! The window is a constant number of credits, so a batch always passes an empty channel. Rows cost more credit if the channel is
//! one of many ([`channel_bytes`]), or if the receiver wants fewer rows and sends a [`Grant`].

use super::waker::Waker;
use holdfast_common::limits::{
    EXCHANGE_CHANNEL_BYTES_MIN, EXCHANGE_CREDIT_BYTES, EXCHANGE_EDGE_BYTES, EXCHANGE_SHUFFLE_BYTES,
};
use std::num::NonZeroU8;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicUsize, Ordering};

/// The bytes that a task's channels of one edge share, if it has so many. The tasks beside it are taken to be as many.
#[must_use]
pub fn edge_bytes(channels: usize) -> usize {
    let share = EXCHANGE_EDGE_BYTES.min(EXCHANGE_SHUFFLE_BYTES / channels.max(1));
    share.max(EXCHANGE_CHANNEL_BYTES_MIN * channels)
}

/// The bytes that fill a channel's window, if its receiver has so many channels of the same edge.
#[must_use]
pub fn channel_bytes(channels: usize) -> usize {
    (edge_bytes(channels) / channels.max(1)).min(EXCHANGE_CREDIT_BYTES)
}

/// What a batch of `bytes` is charged: an oversized one takes the whole window, so that it passes when the channel is
/// empty.
#[must_use]
pub fn charge_of(bytes: usize) -> u32 {
    bytes.clamp(1, EXCHANGE_CREDIT_BYTES) as u32
}

/// What a receiver lets a channel hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    /// The rows that fill the window.
    pub rows: u32,
    /// Present if the receiver is slow or backpressured itself, so that a wait for it counts as backpressure. The number is the
    /// factor by which a latency has lengthened the receiver's target time.
    pub backpressure: Option<NonZeroU8>,
}

impl Grant {
    /// Only bytes count.
    pub const UNLIMITED: Self = Self {
        rows: u32::MAX,
        backpressure: None,
    };

    /// Of a channel that starts small, until its receiver's first grant arrives.
    pub const SMALLEST: Self = Self {
        rows: 1,
        backpressure: None,
    };

    /// The most rows in a batch: one batch travels while the receiver works on another.
    #[must_use]
    pub fn batch_rows(self) -> usize {
        (self.rows as usize / 2).max(1)
    }

    /// How many of a batch's rows are sent first. Before a call with a long latency, a batch that fits the window stays
    /// whole, because its small rest would cost a further call.
    #[must_use]
    pub fn first_rows(self, rows: usize) -> usize {
        match self.backpressure > Some(NonZeroU8::MIN) && rows <= self.rows as usize {
            true => rows,
            false => rows.min(self.batch_rows()),
        }
    }

    /// What a batch is charged: its share of the window's bytes or of its rows, whichever is more.
    #[must_use]
    pub fn charge(self, rows: usize, bytes: usize) -> u32 {
        charge_of(bytes.max(rows.saturating_mul(EXCHANGE_CREDIT_BYTES) / self.rows.max(1) as usize))
    }

    /// Whether it is worth a message to a sender that knows `sent`.
    #[must_use]
    pub fn differs_from(self, sent: Self) -> bool {
        self.backpressure != sent.backpressure || self.rows.abs_diff(sent.rows) > sent.rows / 8
    }
}

/// The sender's view of a channel's window.
#[derive(Debug)]
pub struct Credit {
    used: AtomicUsize,
    waiting: AtomicBool,
    granted_rows: AtomicU32,
    backpressure: AtomicU8,
    sender: Arc<Waker>,
}

impl Credit {
    /// A full window; `sender` is woken when credit returns.
    #[must_use]
    pub fn new(sender: Arc<Waker>) -> Self {
        Self {
            used: AtomicUsize::new(0),
            waiting: AtomicBool::new(false),
            granted_rows: AtomicU32::new(Grant::UNLIMITED.rows),
            backpressure: AtomicU8::new(0),
            sender,
        }
    }

    /// The receiver's last grant.
    #[must_use]
    pub fn granted(&self) -> Grant {
        Grant {
            rows: self.granted_rows.load(Ordering::Relaxed),
            backpressure: NonZeroU8::new(self.backpressure.load(Ordering::Relaxed)),
        }
    }

    /// Takes credit for a charge, if there is enough. Only the sender calls this.
    pub fn take(&self, charge: u32) -> bool {
        let charge = charge as usize;
        // The flag goes up before the second look: a release in between either is seen or sees the flag.
        for last_look in [false, true] {
            if self.used.load(Ordering::SeqCst) + charge <= EXCHANGE_CREDIT_BYTES {
                self.used.fetch_add(charge, Ordering::SeqCst);
                self.waiting.store(false, Ordering::SeqCst);
                return true;
            }
            if !last_look {
                self.waiting.store(true, Ordering::SeqCst);
            }
        }
        false
    }

    /// Whether the last [`Self::take`] has failed, and no credit has returned since.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        self.waiting.load(Ordering::SeqCst)
    }

    /// Returns credit. False if more comes back than was taken: the peer is wrong.
    #[must_use]
    pub fn give(&self, charge: usize) -> bool {
        let before = self.used.fetch_sub(charge, Ordering::SeqCst);
        if before < charge {
            self.used.store(0, Ordering::SeqCst);
            return false;
        }
        if self.waiting.swap(false, Ordering::SeqCst) {
            self.sender.wake();
        }
        true
    }

    /// Bytes on the way.
    #[must_use]
    pub fn used(&self) -> usize {
        self.used.load(Ordering::SeqCst)
    }
}

/// Receives the credit for what a task has consumed.
pub trait CreditReturn: Send + Sync {
    /// `charge` bytes of the channel are free again.
    fn give_back(&self, charge: u32);

    /// Later rows are charged by this grant.
    fn grant(&self, grant: Grant);
}

impl CreditReturn for Credit {
    fn give_back(&self, charge: u32) {
        let _ = self.give(charge as usize);
    }

    // A sender that waits has rows in progress, and their credit wakes it.
    fn grant(&self, grant: Grant) {
        self.granted_rows.store(grant.rows, Ordering::Relaxed);
        self.backpressure
            .store(grant.backpressure.map_or(0, NonZeroU8::get), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_shrink_with_the_parallelism_down_to_a_minimum() {
        let kib = [0, 1, 2, 16, 32, 64, 256].map(|channels| channel_bytes(channels) >> 10);
        assert_eq!(kib, [1024, 1024, 1024, 128, 64, 16, 16]);
    }

    #[test]
    fn an_oversized_batch_passes_only_through_an_empty_channel() {
        let credit = Credit::new(Arc::default());
        assert!(credit.take(charge_of(10)));
        assert!(!credit.take(charge_of(usize::MAX)));
        assert!(credit.give(10));
        assert!(credit.take(charge_of(usize::MAX)));
        assert!(!credit.take(1));
        assert!(credit.give(EXCHANGE_CREDIT_BYTES));
        assert_eq!(credit.used(), 0);
        assert!(!credit.give(1));
        assert_eq!(credit.used(), 0);
    }
}
