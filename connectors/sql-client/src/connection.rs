//! A connection to either kind of database: choosing a host, connecting again, deadlines.

use crate::mysql::MySql;
use crate::postgres::Postgres;
use crate::tls::Mode;
use crate::{Cause, Dialect, Error, Table};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Silence after which the operating system asks whether the server is still there.
pub(crate) const KEEPALIVE: Duration = Duration::from_secs(30);
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

/// Dropping it closes the socket at once, whatever is under way.
pub(crate) enum Connection {
    Postgres(Box<Postgres>),
    MySql(MySql),
}

pub(crate) async fn within<T>(
    deadline: Duration,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let late = |_| Error::new(Cause::Passing, format!("no answer within {deadline:?}"));
    timeout(deadline, call).await.map_err(late)?
}

impl Connection {
    /// Connects to the first host that answers. PostgreSQL shows `label` in its list of connections.
    pub(crate) async fn open(table: &Table, label: &str) -> Result<Self, Error> {
        let database = &table.database;
        let mut result = Err(Error::new(Cause::Refused, "the URL names no host"));
        for (host, port) in &database.hosts {
            let connect = async |mode| match database.dialect {
                Dialect::Postgres => Ok(Self::Postgres(Box::new(
                    Postgres::open(database, host, *port, mode, label).await?,
                ))),
                Dialect::MySql => Ok(Self::MySql(MySql::open(table, host, *port, mode).await?)),
            };
            result = within(database.connect_timeout, connect(database.tls.mode)).await;
            if database.tls.mode == Mode::Prefer && result.as_ref().is_err_and(|e| e.cause == Cause::Tls) {
                if let Err(error) = &result {
                    tracing::debug!(host, %error, "connecting without TLS, as sslmode=prefer allows");
                }
                result = within(database.connect_timeout, connect(Mode::Disable)).await;
            }
            if !result.as_ref().is_err_and(|e| e.cause == Cause::Passing) {
                break;
            }
        }
        result.map_err(|error| match error.cause {
            cause if cause.is_of_row() => error.about("cannot connect").with_cause(Cause::Refused),
            _ => error.about("cannot connect"),
        })
    }

    /// As [`Self::open`], but waits for a server that is away.
    pub(crate) async fn reopen(table: &Table, label: &str) -> Result<Self, Error> {
        let patience = table.database.reconnect_timeout;
        let began = Instant::now();
        loop {
            sleep(RECONNECT_PAUSE).await;
            match Self::open(table, label).await {
                Err(error) if error.cause == Cause::Passing => {
                    if began.elapsed() >= patience {
                        let away = format!("the server has been away for {patience:?}");
                        return Err(error.about(&away).with_cause(Cause::Unreachable));
                    }
                }
                result => return result,
            }
        }
    }
}
