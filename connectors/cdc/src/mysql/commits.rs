//! Asks the server which of its commits queries see (`visibility.rs`).

use super::server::MySqlSource;
use super::visibility::{CommitSample, EarlierCommits};
use crate::core::error::{CdcError, CdcResult};
use crate::sql::query_if_possible;
use holdfast_dataflow::loss::Loss;
use std::time::{Duration, Instant};

/// An XA transaction that stays prepared for longer may be abandoned. The snapshot begins, and its commit stops the job.
const PREPARED_TIMEOUT: Duration = Duration::from_secs(10);
/// For so long the snapshot looks for a moment in which a server that hides its commits runs no statement.
const QUIET_TIMEOUT: Duration = Duration::from_secs(5);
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
        let committing = self.running_commits().await?;
        let waits = CommitSample {
            committing: committing.into_iter().collect(),
            running: count("_wait_sessions"),
            ended: count("_yes_tx") + count("_no_tx"),
        };
        // A wait for a semi-synchronous replica is not hidden, and has its own warning.
        let may_hide_commit =
            self.shows_commits == Some(false) && !waits.committing.is_empty() && waits.running == 0;
        self.busy_since = may_hide_commit.then(|| self.busy_since.unwrap_or(now));
        Ok(self.horizon.advance(now, waits))
    }

    /// A server that hides them may have one whenever another session runs a statement. One placeholder stands for those.
    async fn running_commits(&mut self) -> CdcResult<Vec<[String; 2]>> {
        if self.shows_commits.is_none() {
            let rows = query_if_possible::<1>(&mut self.control, SHOWS_COMMITS).await?;
            self.shows_commits = Some(!rows.is_empty());
        }
        if self.shows_commits == Some(true) || self.assumes_commit_time {
            return query_if_possible(&mut self.control, COMMITTING).await;
        }
        let [_, running] = self
            .control
            .query_row("SHOW GLOBAL STATUS LIKE 'Threads_running'")
            .await?;
        // This query, the job's stream of the binlog, and the scheduler.
        let harmless = 2 + u64::from(self.variable("event_scheduler") == "ON");
        let is_quiet = running.parse::<u64>().is_ok_and(|running| running <= harmless);
        Ok(Vec::from_iter((!is_quiet).then(Default::default)))
    }

    fn assume_commit_time(&mut self) -> CdcResult<()> {
        let loss = Loss::new(
            "snapshots that may miss a commit which takes more than a second",
            &self.server.id,
            "the snapshot may miss a commit: other sessions keep running statements, and the server shows neither GTIDs nor \
             running commits; set gtid_mode = ON, or on MySQL 8 and later enable performance_schema and grant SELECT on it; \
             then, or if no commit takes more than a second, accept the loss",
        );
        if !self.assumes_commit_time {
            self.warnings.block_unless_accepted(&loss).map_err(CdcError)?;
            self.assumes_commit_time = true;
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
        if !are_visible
            && self
                .busy_since
                .is_some_and(|since| since.elapsed() >= QUIET_TIMEOUT)
        {
            self.assume_commit_time()?;
        }
        let awaits_xa = earlier.time.elapsed() < PREPARED_TIMEOUT
            && prepared.iter().any(|id| earlier.prepared.contains(id));
        self.earlier_commits = Some(earlier);
        Ok(are_visible && !awaits_xa)
    }
}
