//! How long a worker that was told to stop stays, so that its jobs can take a checkpoint and move.

use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Longer than an election takes: the leader is often stopped with the worker. Where all are stopped, none comes.
const LEADER_WAIT: Duration = Duration::from_secs(2);

/// A stop under way.
#[derive(Debug)]
pub(super) struct GracefulShutdown {
    until: Instant,
    /// While there is no leader.
    alone_until: Option<Instant>,
}

impl GracefulShutdown {
    /// It begins now.
    pub(super) fn new(timeout: Duration, has_leader: bool) -> Self {
        let mut departure = Self {
            until: Instant::now() + timeout,
            alone_until: None,
        };
        departure.note_leader(has_leader);
        departure
    }

    pub(super) fn note_leader(&mut self, has_leader: bool) {
        let until = self.alone_until.unwrap_or_else(|| Instant::now() + LEADER_WAIT);
        self.alone_until = (!has_leader).then_some(until);
    }
}

/// Returns when a worker has waited long enough, with the reason; never without a stop.
pub(super) async fn overdue(departure: Option<&GracefulShutdown>) -> &'static str {
    let Some(departure) = departure else {
        return pending().await;
    };
    let (at, reason) = match departure.alone_until {
        Some(at) if at < departure.until => (at, "no coordinator leads"),
        _ => (
            departure.until,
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
        let mut departure = GracefulShutdown::new(Duration::from_secs(20), false);
        tokio::time::advance(Duration::from_secs(1)).await;
        departure.note_leader(false);
        assert_eq!(overdue(Some(&departure)).await, "no coordinator leads");
        assert_eq!(began.elapsed(), LEADER_WAIT);
        departure.note_leader(true);
        assert!(overdue(Some(&departure)).await.contains("stop-timeout"));
        assert_eq!(began.elapsed(), Duration::from_secs(20));
    }
}
