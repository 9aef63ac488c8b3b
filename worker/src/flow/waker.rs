//! Parks and wakes a slot thread.

use parking_lot::{Condvar, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// A flag with a bell. A ring between two sleeps is never lost: the next sleep returns at once.
#[derive(Debug, Default)]
pub struct Waker {
    is_woken: Mutex<bool>,
    mutex: Condvar,
    /// Rung beside the bell in a simulator, where a slot is a task.
    condvar: Notify,
}

impl Waker {
    /// Ends the current or the next sleep.
    pub fn wake(&self) {
        let mut is_woken = self.is_woken.lock();
        if !*is_woken {
            *is_woken = true;
            self.mutex.notify_one();
            if holdfast_runtime::is_simulated() {
                self.condvar.notify_one();
            }
        }
    }

    /// Forgets rings so far: what they announced is about to be looked at.
    pub fn reset(&self) {
        *self.is_woken.lock() = false;
    }

    /// As [`Self::sleep`], for a task in a simulator.
    pub async fn rest(&self, limit: Duration) {
        while !*self.is_woken.lock() {
            // An old ring of the chime ends a wait early; then the flag is looked at again.
            if tokio::time::timeout(limit, self.condvar.notified())
                .await
                .is_err()
            {
                return;
            }
        }
    }

    /// Sleeps until a ring, at most for `limit`.
    pub fn sleep(&self, limit: Duration) {
        let mut is_woken = self.is_woken.lock();
        if !*is_woken {
            self.mutex.wait_for(&mut is_woken, limit);
        }
    }
}
