//! Parks and wakes a slot thread.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// A flag that a thread waits for. A wake-up between two sleeps is never lost: the next sleep returns at once.
///
/// The locks are the standard library's. A contended `parking_lot` lock yields several times before it parks, and on an
/// overloaded machine each yield takes hundreds of milliseconds, in which a data connection's task sends no heartbeat.
#[derive(Debug, Default)]
pub struct Waker {
    is_woken: Mutex<bool>,
    thread: Condvar,
    /// In a simulator, a slot is a task.
    task: Notify,
}

impl Waker {
    /// Ends the current or the next sleep.
    pub fn wake(&self) {
        // The lock is released first, or the woken thread would wait for it.
        if std::mem::replace(&mut *self.flag(), true) {
            return;
        }
        self.thread.notify_one();
        if holdfast_runtime::is_simulated() {
            self.task.notify_one();
        }
    }

    /// Forgets the wake-ups so far: what they announced is about to be looked at.
    pub fn reset(&self) {
        *self.flag() = false;
    }

    /// As [`Self::sleep`], for a task in a simulator.
    pub async fn rest(&self, limit: Duration) {
        while !*self.flag() {
            // An old notification ends a wait early; then the flag is checked again.
            if tokio::time::timeout(limit, self.task.notified()).await.is_err() {
                return;
            }
        }
    }

    /// Sleeps until a wake-up, at most for `limit`.
    pub fn sleep(&self, limit: Duration) {
        drop(
            self.thread
                .wait_timeout_while(self.flag(), limit, |is_woken| !*is_woken),
        );
    }

    /// Whether there was a wake-up since the last reset.
    #[cfg(test)]
    #[must_use]
    pub fn is_woken(&self) -> bool {
        *self.flag()
    }

    fn flag(&self) -> MutexGuard<'_, bool> {
        self.is_woken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
