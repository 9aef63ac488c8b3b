//! Reads a table as a stream. The server sends no faster than the caller takes rows.

use crate::connection::{Connection, within};
use crate::{Error, Table};
use futures::stream::LocalBoxStream;
use futures::{StreamExt, TryStreamExt};
use std::time::Duration;

/// The longest wait for a row: a view may compute for long before its first one.
const ROW_DEADLINE: Duration = Duration::from_secs(3600);
const LABEL: &str = "scan";

pub(crate) type RowStream<'a> = LocalBoxStream<'a, Result<Vec<Option<Vec<u8>>>, Error>>;

/// A part of a table, by the values of a numeric column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Range {
    /// The column, named as in a script.
    pub column: String,
    /// The least value.
    pub from: i64,
    /// Where the part ends.
    pub to: i64,
    /// Whether `to` belongs to the part.
    pub inclusive: bool,
}

/// A connection for reading.
pub struct Scanner<'a> {
    table: &'a Table,
    connection: Connection,
}

impl<'a> Scanner<'a> {
    /// Connects.
    ///
    /// # Errors
    /// At the first failure, so that a wrong address is told at once.
    pub async fn open(table: &'a Table) -> Result<Self, Error> {
        let connection = Connection::open(table, LABEL).await?;
        Ok(Self { table, connection })
    }

    /// Gives the connection up, with a scan that is under way, and makes another one.
    ///
    /// # Errors
    /// If the server refuses or stays away.
    pub async fn reopen(self) -> Result<Self, Error> {
        let Self { table, connection } = self;
        drop(connection);
        let connection = Connection::reopen(table, LABEL).await?;
        Ok(Self { table, connection })
    }

    /// The values of the columns at `places`, row by row; without columns each row is one NULL. An unchanged table gives
    /// its rows in the same order each time.
    ///
    /// # Errors
    /// If the server refuses or falls silent, here or in the stream.
    pub async fn scan(&mut self, places: &[usize], range: Option<&Range>) -> Result<RowStream<'_>, Error> {
        let table = self.table;
        let columns = if places.is_empty() {
            "NULL".to_owned()
        } else {
            table.column_list(places)
        };
        let filter = range.map_or_else(String::new, |range| {
            let column = table.database.dialect.name(&range.column);
            let below = if range.inclusive { "<=" } else { "<" };
            format!(
                "WHERE {column} >= {} AND {column} {below} {}",
                range.from, range.to
            )
        });
        let deadline = table.database.socket_timeout.unwrap_or(ROW_DEADLINE);
        let rows = match &mut self.connection {
            Connection::Postgres(postgres) => {
                within(deadline, postgres.scan(table, &columns, &filter)).await?
            }
            Connection::MySql(mysql) => {
                let kinds = places.iter().map(|place| table.columns[*place].kind).collect();
                within(deadline, mysql.scan(table, kinds, &columns, &filter)).await?
            }
        };
        let timed = futures::stream::try_unfold(rows, move |mut rows| async move {
            Ok(within(deadline, rows.try_next()).await?.map(|row| (row, rows)))
        });
        Ok(timed.boxed_local())
    }
}
