//! Asks the server which of its commits queries see (`visibility.rs`).

use super::server::MySqlSource;
use super::visibility::{CommitSample, EarlierCommits};
use crate::core::error::CdcResult;
use crate::position::ServerFeed;
use crate::sql::query_if_possible;
use std::time::{Duration, Instant};

/// An XA transaction that stays prepared for longer may be abandoned. The snapshot begins, and its commit stops the job.
const PREPARED_TIMEOUT: Duration = Duration::from_secs(10);
/// Newer servers have `source` for `master` in these names.
const SEMI_SYNC_STATUS: &str = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%'";
/// The transactions that are being committed. An idle thread may keep the state of its last commit.
const COMMITTING: &str = "SELECT THREAD_ID, EVENT_ID FROM performance_schema.threads \
    LEFT JOIN performance_schema.events_transactions_current USING (THREAD_ID) \
    WHERE PROCESSLIST_COMMAND NOT IN ('Sleep', 'Daemon') AND (STATE IS NULL OR STATE = 'ACTIVE') \
    AND (PROCESSLIST_STATE = 'waiting for handler commit' OR PROCESSLIST_STATE LIKE 'Waiting for semi-sync%' \
    OR PROCESSLIST_INFO LIKE 'XA COMMIT%')";
/// Has a row if the server has that state, and the user may read the Performance Schema.
const SHOWS_COMMITS: &str =
    "SELECT 1 FROM performance_schema.setup_instruments WHERE NAME = 'stage/sql/waiting for handler commit'";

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
        let committing = query_if_possible::<2>(&mut self.control, COMMITTING).await?;
        let waits = CommitSample {
            committing: committing.into_iter().collect(),
            running: count("_wait_sessions"),
            ended: count("_yes_tx") + count("_no_tx"),
        };
        Ok(self.horizon.advance(now, waits))
    }

    /// Warns of a snapshot that has to assume how long a commit takes.
    pub(super) async fn warn_of_hidden_commits(&mut self, feed: &ServerFeed<'_>) -> CdcResult<()> {
        if self.server.is_mariadb || self.starts_at_gtids {
            return Ok(());
        }
        if self.shows_commits.is_none() {
            let rows = query_if_possible::<1>(&mut self.control, SHOWS_COMMITS).await?;
            self.shows_commits = Some(!rows.is_empty());
        }
        if self.shows_commits == Some(false) {
            let what = "snapshots that may miss a commit which takes more than a second";
            feed.subscription.warnings.set(what, 1, || {
                format!(
                    "table '{}': the server shows neither GTIDs nor running commits; set gtid_mode = ON, or on MySQL 8 and \
                     later enable performance_schema and grant SELECT on it",
                    feed.table.name
                )
            });
        }
        Ok(())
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
