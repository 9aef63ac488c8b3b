//! Keeps late writes out. A worker that was counted as lost may still hold rows, and a statement that was given up may
//! still wait for a lock; either would put an old value over a newer one.
//!
//! Each subtask of a sink has one seat at the server. A writer ends the connection that holds its seat before it writes,
//! unless that connection is of a newer attempt; then the writer gives up. Nothing is stored, and every user may end their
//! own connections.
//!
//! Behind a pooler, an idle connection of PostgreSQL may serve another client at any moment. So only connections within a
//! transaction are ended there, and each transaction begins by looking for a newer attempt.

use crate::connection::Connection;
use crate::mysql::MySql;
use crate::postgres::Postgres;
use crate::{Cause, Error};
use std::time::Duration;

const LOOK_AGAIN: Duration = Duration::from_millis(20);
/// In the label of a writer that checks its seat in each transaction. The idle connections of older builds must be ended.
const CHECKS_SEAT: &str = "tx";
const OTHERS: &str = "FROM pg_stat_get_activity(NULL) WHERE pid <> pg_backend_pid() \
    AND usesysid = (SELECT usesysid FROM pg_stat_get_activity(pg_backend_pid()))";

/// Who writes.
#[derive(Debug, Clone, Copy)]
pub struct Seat {
    /// The same for all attempts of one subtask of one job's sink, and for nobody else.
    pub id: u64,
    /// Greater for each new attempt.
    pub attempt: u64,
}

impl Seat {
    pub(crate) fn label(self) -> String {
        format!("{CHECKS_SEAT} {:016x} {}", self.id, self.attempt)
    }

    /// Returns when no other connection holds the seat, or `false` if the database has no means to tell.
    pub(crate) async fn take(self, connection: &mut Connection) -> Result<bool, Error> {
        let taken = match connection {
            Connection::Postgres(postgres) => self.by_label(postgres).await,
            Connection::MySql(mysql) => self.by_lock(mysql).await,
        };
        match taken {
            Err(error) if error.cause.is_permanent() => {
                tracing::warn!(%error, "the database cannot keep out the writes of older attempts");
                Ok(false)
            }
            taken => taken.map(|()| true),
        }
    }

    fn yield_to(self, attempt: u64) -> Result<(), Error> {
        match attempt > self.attempt {
            true => Err(Error::new(
                Cause::Superseded,
                format!("attempt {attempt} of the job has taken over"),
            )),
            false => Ok(()),
        }
    }

    /// The attempt in the label of a connection that has this seat, else NULL.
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
             AND (state IS DISTINCT FROM 'idle' OR application_name NOT LIKE '% {CHECKS_SEAT} %')",
            self.labelled_attempt(),
            self.attempt
        );
        loop {
            self.begin(postgres, "").await?;
            if postgres.number(&end).await?.is_none_or(|ended| ended == 0) {
                return Ok(());
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// MySQL shows no label of a connection and lists no locks, but it tells who holds a lock of a given name. So a
    /// connection shows its attempt by one lock for each bit that is set.
    async fn by_lock(self, mysql: &mut MySql) -> Result<(), Error> {
        let seat = format!("holdfast {:016x}", self.id);
        let own = (0..u64::BITS).filter(|bit| (self.attempt >> bit) & 1 == 1);
        let own: Vec<_> = own
            .map(|bit| format!(", GET_LOCK(CONCAT('{seat} {bit} ', CONNECTION_ID()), 0)"))
            .collect();
        mysql.number(&format!("SELECT 0{}", own.concat())).await?;
        let who = format!("SELECT IS_USED_LOCK('{seat}')");
        while mysql.number(&format!("SELECT GET_LOCK('{seat}', 0)")).await? != Some(1) {
            if let Some(holder) = mysql.number(&who).await? {
                let bits = (0..u64::BITS)
                    .map(|bit| format!("((IS_USED_LOCK('{seat} {bit} {holder}') IS NOT NULL) << {bit})"));
                let sql = format!("SELECT {}", bits.collect::<Vec<_>>().join(" | "));
                self.yield_to(mysql.number(&sql).await?.unwrap_or(0))?;
                // The holder may have gone by itself meanwhile.
                if let Err(error) = mysql.number(&format!("KILL {holder}")).await
                    && mysql.number(&who).await? == Some(holder)
                {
                    return Err(error);
                }
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        Ok(())
    }
}
