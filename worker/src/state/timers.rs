//! The keys of a table by the times at which they are due, and what a rollback needs of those that have fired.
//!
//! A timer may be stale: the table compares it with the key's value when it fires. So a rollback only has to bring fired
//! timers back, and a key may have the same timer twice.

use super::table::Short;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// When a key is due.
pub type Timer = (i64, Short);

/// See the module.
#[derive(Default)]
pub struct Timers {
    waiting: BinaryHeap<Reverse<Timer>>,
    /// Since the last complete checkpoint, in their order.
    fired: Vec<Timer>,
    /// How many of those had fired at the last barrier.
    sealed: usize,
    /// Of the keys that do not fit a [`Short`].
    key_bytes: usize,
}

fn key_bytes((_, key): &Timer) -> usize {
    if key.spilled() { key.len() } else { 0 }
}

impl Timers {
    pub fn push(&mut self, timer: Timer) {
        self.key_bytes += key_bytes(&timer);
        self.waiting.push(Reverse(timer));
    }

    pub fn next_due_ms(&self) -> Option<i64> {
        self.waiting.peek().map(|Reverse((due_ms, _))| *due_ms)
    }

    /// Fires the earliest one. `may_roll_back` says that there is a checkpoint to roll back to.
    pub fn pop(&mut self, may_roll_back: bool) -> Option<Timer> {
        let Reverse(timer) = self.waiting.pop()?;
        self.key_bytes -= key_bytes(&timer);
        if may_roll_back {
            self.fired.push(timer.clone());
        }
        Some(timer)
    }

    /// A barrier has come.
    pub fn seal(&mut self) {
        self.sealed = self.fired.len();
    }

    /// The last barrier's checkpoint is complete.
    pub fn confirm(&mut self) {
        self.fired = self.fired.split_off(std::mem::take(&mut self.sealed));
    }

    /// Goes back to the last complete checkpoint.
    pub fn roll_back(&mut self) {
        self.sealed = 0;
        for timer in std::mem::take(&mut self.fired) {
            self.push(timer);
        }
    }

    /// The memory that they take.
    pub fn bytes(&self) -> usize {
        (self.waiting.len() + self.fired.len()) * size_of::<Timer>() + self.key_bytes
    }
}
