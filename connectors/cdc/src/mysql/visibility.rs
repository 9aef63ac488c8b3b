//! When queries see a commit that is in the binlog. With semi-synchronous replication, that is after a replica's answer.

use super::{MySqlSource, query_if_possible};
use crate::error::CdcResult;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// MySQL without GTIDs cannot say which commits a query sees. One that waits for no replica is taken to need at most this time.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(1);
/// A commit in the binlog is in one of three stages, each with a group that waits once. The fourth wait begins after it.
const WAITS_UNTIL_VISIBLE: u64 = 4;
/// An XA transaction that stays prepared for longer may be abandoned. The snapshot begins, and its commit stops the job.
const PREPARED_TIMEOUT: Duration = Duration::from_secs(10);
/// Newer servers have `source` for `master` in these names.
const SEMI_SYNC_STATUS: &str = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%'";

/// The waits of commits for a semi-synchronous replica.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SemiSyncWaits {
    running: u64,
    ended: u64,
}

/// For MySQL without GTIDs.
pub(super) struct VisibilityHorizon {
    /// Queries see what was in the binlog at this time.
    time: Instant,
    /// The later ones, oldest first.
    samples: VecDeque<(Instant, SemiSyncWaits)>,
}

impl VisibilityHorizon {
    /// Before anything is read from the binlog.
    pub(super) fn new(time: Instant) -> Self {
        Self {
            time,
            samples: VecDeque::new(),
        }
    }

    fn advance(&mut self, now: Instant, waits: SemiSyncWaits) -> Instant {
        let is_visible = |(time, then): &(Instant, SemiSyncWaits)| {
            let has_none_waited = waits.running == 0 && *then == waits;
            now - *time >= COMMIT_TIME_MAX
                && (has_none_waited || waits.ended >= then.ended + WAITS_UNTIL_VISIBLE)
        };
        if let Some(newest) = self.samples.iter().rposition(is_visible) {
            self.time = self.samples[newest].0;
            self.samples.drain(..=newest);
        }
        if waits.running == 0 || self.samples.back().is_none_or(|(_, last)| *last != waits) {
            self.samples.push_back((now, waits));
        }
        self.time
    }
}

/// What the first chunk of a session must see.
pub(super) struct EarlierCommits {
    time: Instant,
    binlog_end: (u64, u64),
    /// Rows of `XA RECOVER`.
    prepared: Vec<[String; 4]>,
}

impl MySqlSource {
    /// A time such that queries see what was in the binlog then.
    pub(super) async fn visibility_horizon(&mut self) -> CdcResult<Instant> {
        let now = Instant::now();
        let status = self.control.query::<2>(SEMI_SYNC_STATUS).await?;
        let count = |suffix| {
            let values = status.iter().filter(|[name, _]| name.ends_with(suffix));
            values
                .filter_map(|[_, value]| value.parse::<u64>().ok())
                .sum::<u64>()
        };
        let waits = SemiSyncWaits {
            running: count("_wait_sessions"),
            ended: count("_yes_tx") + count("_no_tx"),
        };
        Ok(self.horizon.advance(now, waits))
    }

    pub(super) async fn poll_earlier_commits(&mut self) -> CdcResult<bool> {
        // MySQL shows them only with the privilege `XA_RECOVER_ADMIN`.
        let prepared = query_if_possible::<4>(&mut self.control, "XA RECOVER").await?;
        let earlier = match self.earlier_commits.take() {
            Some(earlier) => earlier,
            None => EarlierCommits {
                time: Instant::now(),
                binlog_end: self.binlog_end().await?.coordinates(),
                prepared: prepared.clone(),
            },
        };
        let are_visible = if self.server.is_mariadb {
            Self::visible_end(&mut self.control).await? >= earlier.binlog_end
        } else {
            // A position's GTIDs were found in `gtid_executed`, which has only visible commits.
            self.starts_at_gtids || self.visibility_horizon().await? >= earlier.time
        };
        let awaits_xa = earlier.time.elapsed() < PREPARED_TIMEOUT
            && prepared.iter().any(|id| earlier.prepared.contains(id));
        self.earlier_commits = Some(earlier);
        Ok(are_visible && !awaits_xa)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_horizon_stays_before_a_waiting_commit_and_advances_under_load() {
        let start = Instant::now();
        let mut horizon = VisibilityHorizon::new(start);
        // The second, the running and the ended waits, and the horizon's second.
        for (second, running, ended, expected) in [
            (1, 0, 0, 0),
            (2, 0, 0, 1),
            (3, 1, 0, 1),
            (60, 1, 0, 1),
            (61, 0, 1, 1),
            (62, 0, 1, 61),
            (63, 1, 50, 62),
            (64, 1, 99, 63),
        ] {
            let time = horizon.advance(
                start + Duration::from_secs(second),
                SemiSyncWaits { running, ended },
            );
            assert_eq!((time - start).as_secs(), expected, "at second {second}");
        }
    }
}
