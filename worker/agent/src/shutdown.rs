//! Graceful shutdown: how long a stopping worker waits for its jobs to take a checkpoint and move.

use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Longer than an election takes: the leader is often stopped with the worker. Where all are stopped, none comes.
const LEADER_WAIT: Duration = Duration::from_secs(2);
/// On slow disks or links an election takes as long as several writes to the Raft log, which come on top.
const WRITES_PER_ELECTION: u32 = 4;

/// A stop in progress.
#[derive(Debug)]
pub(super) struct GracefulShutdown {
    until: Instant,
    leader_wait: Duration,
    /// While there is no leader.
    leaderless_deadline: Option<Instant>,
}

impl GracefulShutdown {
    /// It begins now. Writes to the Raft log have lately taken `log_write`.
    pub(super) fn new(timeout: Duration, log_write: Duration, has_leader: bool) -> Self {
        let mut graceful_shutdown = Self {
            until: Instant::now() + timeout,
            leader_wait: LEADER_WAIT + log_write.min(timeout) * WRITES_PER_ELECTION,
            leaderless_deadline: None,
        };
        graceful_shutdown.on_leader_event(has_leader);
        graceful_shutdown
    }

    pub(super) fn on_leader_event(&mut self, has_leader: bool) {
        let until = self
            .leaderless_deadline
            .unwrap_or_else(|| Instant::now() + self.leader_wait);
        self.leaderless_deadline = (!has_leader).then_some(until);
    }
}

/// Returns when a worker has waited long enough, with the reason; never without a stop.
pub(super) async fn overdue(graceful_shutdown: Option<&GracefulShutdown>) -> &'static str {
    let Some(graceful_shutdown) = graceful_shutdown else {
        return pending().await;
    };
    let (at, reason) = match graceful_shutdown.leaderless_deadline {
        Some(at) if at < graceful_shutdown.until => (at, "there is no leader"),
        _ => (
            graceful_shutdown.until,
            "its jobs have not moved within taskmanager.stop-timeout",
        ),
    };
    sleep_until(at).await;
    reason
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_worker_outstays_an_election_and_not_a_cluster_that_is_gone() {
        let began = Instant::now();
        let mut graceful_shutdown = GracefulShutdown::new(Duration::from_secs(20), Duration::ZERO, false);
        tokio::time::advance(Duration::from_secs(1)).await;
        graceful_shutdown.on_leader_event(false);
        assert_eq!(overdue(Some(&graceful_shutdown)).await, "there is no leader");
        assert_eq!(began.elapsed(), LEADER_WAIT);
        graceful_shutdown.on_leader_event(true);
        assert!(overdue(Some(&graceful_shutdown)).await.contains("stop-timeout"));
        assert_eq!(began.elapsed(), Duration::from_secs(20));
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_outstays_an_election_on_slow_disks() {
        let began = Instant::now();
        overdue(Some(&GracefulShutdown::new(
            Duration::from_secs(20),
            Duration::from_secs(4),
            false,
        )))
        .await;
        assert_eq!(began.elapsed(), Duration::from_secs(18));
    }
}
