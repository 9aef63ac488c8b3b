//! How long a worker has had no leader. Its tasks run on; but a checkpoint that the last leader had asked only some workers
//! for would hold rows back at every task that waits for the missing barriers, and nobody is there to give it up.

use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Longer than an election takes: the next leader may still complete the checkpoint.
const PATIENCE: Duration = Duration::from_secs(1);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct LeaderlessTimer {
    next: Option<Instant>,
}

impl LeaderlessTimer {
    /// There is no leader.
    pub(super) fn begin(&mut self) {
        self.next.get_or_insert_with(|| Instant::now() + PATIENCE);
    }

    /// There is one.
    pub(super) fn end(&mut self) {
        self.next = None;
    }

    /// Returns whenever barriers have been waited for long enough: again and again, since slow ones still arrive.
    pub(super) async fn patience(&mut self) {
        match self.next {
            Some(at) => sleep_until(at).await,
            None => pending().await,
        }
        self.next = Some(Instant::now() + PATIENCE);
    }
}
