//! Fences stale writers. A worker that was declared lost may still buffer rows, and a statement that timed out may still wait
//! for a lock; either would overwrite a newer value with an old one.
//!
//! Each subtask of a sink has one fence id. Before it writes, a writer terminates the connection that holds its id, unless
//! that connection belongs to a newer attempt; then the writer fails. Nothing is stored, and every user may terminate their
//! own connections.
//!
//! Behind a connection pooler, an idle PostgreSQL connection may serve another client at any moment. So only connections
//! within a transaction are terminated there, and each transaction starts by checking for a newer attempt.

use crate::connection::SqlConnection;
use crate::mysql::MySql;
use crate::postgres::Postgres;
use crate::{Error, JdbcErrorKind};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// In the label of a writer that checks its fence id in each transaction. The idle connections of older builds must be ended.
const CHECKS_FENCE: &str = "tx";
const OTHERS: &str = "FROM pg_stat_get_activity(NULL) WHERE pid <> pg_backend_pid() \
    AND usesysid = (SELECT usesysid FROM pg_stat_get_activity(pg_backend_pid()))";

/// Who writes.
#[derive(Debug, Clone, Copy)]
pub struct WriterFence {
    /// Unique to one subtask of one job's sink, and the same for all its attempts.
    pub id: u64,
    /// Greater for each new attempt.
    pub attempt: u64,
}

impl WriterFence {
    pub(crate) fn label(self) -> String {
        format!("{CHECKS_FENCE} {:016x} {}", self.id, self.attempt)
    }

    /// Returns when no other connection holds the fence id, or `false` if the database has no means to tell.
    pub(crate) async fn take(self, connection: &mut SqlConnection) -> Result<bool, Error> {
        let taken = match connection {
            SqlConnection::Postgres(postgres) => self.by_label(postgres).await,
            SqlConnection::MySql(mysql) => self.by_lock(mysql).await,
        };
        match taken {
            Err(error) if error.kind.is_permanent() => {
                tracing::warn!(%error, "the database does not support fencing; writes of older attempts are not prevented");
                Ok(false)
            }
            taken => taken.map(|()| true),
        }
    }

    fn yield_to(self, attempt: u64) -> Result<(), Error> {
        match attempt > self.attempt {
            true => Err(Error::new(
                JdbcErrorKind::Superseded,
                format!("attempt {attempt} of the job has taken over"),
            )),
            false => Ok(()),
        }
    }

    /// The attempt in the label of a connection that has this fence id, else NULL.
    fn labelled_attempt(self) -> String {
        format!(
            "substring(application_name FROM ' {:016x} ([0-9]+)$')::numeric",
            self.id
        )
    }

    /// Runs the statements `begin`, and fails if a newer attempt is connected. One that connects later ends this transaction.
    pub(crate) async fn begin(self, postgres: &Postgres, begin: &str) -> Result<(), Error> {
        let sql = format!("{begin}; SELECT max({}) {OTHERS}", self.labelled_attempt());
        self.yield_to(postgres.number(&sql).await?.unwrap_or(0))
    }

    async fn by_label(self, postgres: &Postgres) -> Result<(), Error> {
        let end = format!(
            "SELECT count(pg_terminate_backend(pid)) {OTHERS} AND {} <= {} \
             AND (state IS DISTINCT FROM 'idle' OR application_name NOT LIKE '% {CHECKS_FENCE} %')",
            self.labelled_attempt(),
            self.attempt
        );
        loop {
            self.begin(postgres, "").await?;
            if postgres.number(&end).await?.is_none_or(|ended| ended == 0) {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// MySQL shows no label of a connection and lists no locks, but it reports who holds a lock of a given name. So a
    /// connection shows its attempt by one lock for each bit that is set.
    async fn by_lock(self, mysql: &mut MySql) -> Result<(), Error> {
        let fence = format!("holdfast {:016x}", self.id);
        let own = (0..u64::BITS).filter(|bit| (self.attempt >> bit) & 1 == 1);
        let own: Vec<_> = own
            .map(|bit| format!(", GET_LOCK(CONCAT('{fence} {bit} ', CONNECTION_ID()), 0)"))
            .collect();
        mysql.number(&format!("SELECT 0{}", own.concat())).await?;
        let who = format!("SELECT IS_USED_LOCK('{fence}')");
        while mysql.number(&format!("SELECT GET_LOCK('{fence}', 0)")).await? != Some(1) {
            if let Some(holder) = mysql.number(&who).await? {
                let bits = (0..u64::BITS)
                    .map(|bit| format!("((IS_USED_LOCK('{fence} {bit} {holder}') IS NOT NULL) << {bit})"));
                let sql = format!("SELECT {}", bits.collect::<Vec<_>>().join(" | "));
                self.yield_to(mysql.number(&sql).await?.unwrap_or(0))?;
                // The holder may have gone by itself meanwhile.
                if let Err(error) = mysql.number(&format!("KILL {holder}")).await
                    && mysql.number(&who).await? == Some(holder)
                {
                    return Err(error);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
