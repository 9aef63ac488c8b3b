//! Counts a table's rows for an audit, in a transaction that sees all that the job has read from the log.

use super::server::{COMMIT_TIMEOUT, POLL_PAUSE, PostgresSource, XidSnapshot, parse_view};
use crate::core::audit::{CountOutcome, CountedRows};
use crate::core::error::{CdcError, CdcResult};
use crate::core::shape::SourceTableName;
use std::time::Instant;

/// The log is not read meanwhile, hence the timeouts. A policy that hides rows fails the count instead of falsifying it.
const SETTINGS: &str =
    "SET LOCAL lock_timeout = '1s'; SET LOCAL statement_timeout = '5min'; SET LOCAL row_security = off";
const LOCK_NOT_AVAILABLE: &str = "55P03";
const QUERY_CANCELED: &str = "57014";
const DEADLOCK_DETECTED: &str = "40P01";

impl PostgresSource {
    pub(super) async fn count(&mut self, name: &SourceTableName) -> CdcResult<CountOutcome<XidSnapshot>> {
        self.earlier_commits = None;
        let began = Instant::now();
        while !self.poll_earlier_commits().await? {
            if began.elapsed() >= 2 * COMMIT_TIMEOUT {
                return Ok(CountOutcome::Postponed);
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
        // The next check of the catalog reports a table that is gone.
        let Some(shape) = self.shape_of(name).await? else {
            return Ok(CountOutcome::Postponed);
        };
        // As for a chunk, the lock precedes the snapshot.
        let sql = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; {SETTINGS}; LOCK TABLE {0} IN ACCESS SHARE MODE; \
             SELECT txid_current_snapshot(), (SELECT count(*) FROM {0})",
            shape.relation
        );
        let outcome = match self.control.query_row(&sql).await {
            Ok([view, rows]) => CountOutcome::Counted(CountedRows {
                rows: rows.parse().map_err(|_| CdcError::malformed("number of rows"))?,
                view: parse_view(&view).ok_or_else(|| CdcError::malformed("transaction snapshot"))?,
            }),
            Err(error) => match error.server_code.as_deref() {
                None => return Err(error.into()),
                Some(LOCK_NOT_AVAILABLE | DEADLOCK_DETECTED) => CountOutcome::Postponed,
                Some(QUERY_CANCELED) => CountOutcome::TimedOut,
                Some(_) => CountOutcome::Unavailable(format!("counting its rows failed: {error}")),
            },
        };
        self.control.rows("ROLLBACK").await?;
        Ok(outcome)
    }
}
