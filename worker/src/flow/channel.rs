//! Channels with credit-based flow control. The exchange pushes a remote channel's frames into its inbox, and its credit goes
//! back through a [`CreditReturn`].
//!
//! The window is a constant number of bytes. A receiver that wants fewer rows sends a [`Grant`], which makes each row cost more.

use super::event::StreamEvent;
use super::waker::Waker;
use bytes::Bytes;
use holdfast_common::limits::EXCHANGE_CREDIT_BYTES;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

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
    /// Whether the receiver waits for a sink, so that a wait for the receiver is one for that sink.
    pub is_backpressured: bool,
}

impl Grant {
    /// Only bytes count.
    pub const UNLIMITED: Self = Self {
        rows: u32::MAX,
        is_backpressured: false,
    };

    /// Of a channel that starts small, until its receiver's first grant arrives.
    pub const SMALLEST: Self = Self {
        rows: 1,
        is_backpressured: false,
    };

    /// The most rows in a batch: one batch travels while the receiver works on another.
    #[must_use]
    pub fn batch_rows(self) -> usize {
        (self.rows as usize / 2).max(1)
    }

    /// What a batch is charged: its share of the window's bytes or of its rows, whichever is more.
    #[must_use]
    pub fn charge(self, rows: usize, bytes: usize) -> u32 {
        charge_of(bytes.max(rows.saturating_mul(EXCHANGE_CREDIT_BYTES) / self.rows.max(1) as usize))
    }

    /// Whether it is worth a message to a sender that knows `sent`.
    #[must_use]
    pub fn differs_from(self, sent: Self) -> bool {
        self.is_backpressured != sent.is_backpressured || self.rows.abs_diff(sent.rows) > sent.rows / 8
    }
}

/// The sender's view of a channel's window.
#[derive(Debug)]
pub struct Credit {
    used: AtomicUsize,
    waiting: AtomicBool,
    granted_rows: AtomicU32,
    is_backpressured: AtomicBool,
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
            is_backpressured: AtomicBool::new(false),
            sender,
        }
    }

    /// The receiver's last grant.
    #[must_use]
    pub fn granted(&self) -> Grant {
        Grant {
            rows: self.granted_rows.load(Ordering::Relaxed),
            is_backpressured: self.is_backpressured.load(Ordering::Relaxed),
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
        self.is_backpressured
            .store(grant.is_backpressured, Ordering::Relaxed);
    }
}

/// An event in a channel's queue.
#[derive(Debug)]
pub enum QueuedEvent {
    /// From a task of this process.
    Event(StreamEvent),
    /// Rows from another process, still encoded: the task decodes them on its own thread.
    Encoded(Bytes),
}

#[derive(Default)]
struct InboxQueue {
    events: VecDeque<(QueuedEvent, u32)>,
    /// Sum of the events' charges.
    charged: usize,
}

/// The receiving end of a channel.
pub struct Inbox {
    queue: Mutex<InboxQueue>,
    receiver: Arc<Waker>,
    credit: Arc<dyn CreditReturn>,
}

impl Inbox {
    /// An empty channel.
    #[must_use]
    pub fn new(receiver: Arc<Waker>, credit: Arc<dyn CreditReturn>) -> Self {
        Self {
            queue: Mutex::default(),
            receiver,
            credit,
        }
    }

    /// Puts an event in; rows have taken their credit before, so that the window bounds the queue. False, and nothing
    /// is put in, if a sender ignores its credit.
    #[must_use]
    pub fn push(&self, payload: QueuedEvent, charge: u32) -> bool {
        let mut queue = self.queue.lock();
        let charged = queue.charged + charge as usize;
        if charged > EXCHANGE_CREDIT_BYTES {
            return false;
        }
        queue.charged = charged;
        // Rounds need no credit, and an idle source announces them for as long as the receiver is blocked.
        let is_rounds = |payload: &QueuedEvent| matches!(payload, QueuedEvent::Event(StreamEvent::Rounds(_)));
        if is_rounds(&payload) {
            queue.events.pop_back_if(|(last, _)| is_rounds(last));
        }
        queue.events.push_back((payload, charge));
        drop(queue);
        self.receiver.wake();
        true
    }

    /// Takes the next event with its charge, which the caller gives back by [`Self::release`] once it is consumed.
    #[must_use]
    pub fn pop(&self) -> Option<(QueuedEvent, u32)> {
        let mut queue = self.queue.lock();
        let event = queue.events.pop_front()?;
        queue.charged -= event.1 as usize;
        Some(event)
    }

    /// Gives credit back.
    pub fn release(&self, charge: u32) {
        if charge > 0 {
            self.credit.give_back(charge);
        }
    }

    /// Sends the sender a new grant.
    pub fn grant(&self, grant: Grant) {
        self.credit.grant(grant);
    }

    /// Whether nothing waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queue.lock().events.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::rounds::Rounds;

    #[test]
    fn rounds_do_not_pile_up_before_a_blocked_receiver() {
        let inbox = Inbox::new(Arc::default(), Arc::new(Credit::new(Arc::default())));
        for round in 1..=100 {
            let rounds = Rounds {
                oldest: round,
                newest: round,
            };
            assert!(inbox.push(QueuedEvent::Event(StreamEvent::Rounds(rounds)), 0));
        }
        let newest = inbox.pop();
        assert!(matches!(
            newest,
            Some((
                QueuedEvent::Event(StreamEvent::Rounds(Rounds { oldest: 100, .. })),
                _
            ))
        ));
        assert!(inbox.pop().is_none());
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
