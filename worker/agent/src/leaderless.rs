//! Measures how long a worker has had no leader. Its tasks keep running, but a checkpoint that the last leader triggered on
//! only some workers would block every task that aligns its barriers, with no leader to abort it.

use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Longer than an election takes: the next leader may still complete the checkpoint.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(1);

/// Fires when the worker has been without a leader for too long.
#[derive(Debug, Default)]
pub(super) struct LeaderlessTimer {
    next: Option<Instant>,
}

impl LeaderlessTimer {
    /// There is no leader.
    pub(super) fn begin(&mut self) {
        self.next
            .get_or_insert_with(|| Instant::now() + LEADERLESS_TIMEOUT);
    }

    /// There is one.
    pub(super) fn end(&mut self) {
        self.next = None;
    }

    /// Returns whenever barriers have been waited for long enough: again and again, since slow ones still arrive.
    pub(super) async fn expired(&mut self) {
        match self.next {
            Some(at) => sleep_until(at).await,
            None => pending().await,
        }
        self.next = Some(Instant::now() + LEADERLESS_TIMEOUT);
    }
}
