//! Asks a table for the rows of keys, many keys in a statement, and tries again after passing trouble.
//!
//! The database says which keys a row belongs to. Its equality is not that of bytes: MySQL takes `a` for `A`, and
//! PostgreSQL one UUID for another in capitals.

use crate::connection::{Connection, within};
use crate::scan::RowStream;
use crate::table::Parameter;
use crate::{Cause, Error, Kind, Rows, Table};
use futures::TryStreamExt;
use std::time::Duration;

/// A function of PostgreSQL takes a hundred arguments, and each row that is found is compared with each key.
const STATEMENT_KEYS_MAX: usize = 64;
/// All rows of one call.
const FOUND_BYTES_MAX: usize = 256 << 20;
/// Enough to go through a large table that has no index on the key.
const STATEMENT_DEADLINE: Duration = Duration::from_secs(300);
const LABEL: &str = "lookup";

/// One subtask's connection for lookups.
pub struct Finder<'a> {
    table: &'a Table,
    /// The places of the columns that are compared, and of those that are read.
    key: &'a [usize],
    columns: &'a [usize],
    retries_max: u32,
    /// `None` after passing trouble.
    connection: Option<Connection>,
    /// The connection has not been asked yet.
    is_new: bool,
}

impl<'a> Finder<'a> {
    /// Connects and checks the table. A statement is repeated `retries_max` times at most.
    ///
    /// # Errors
    /// At the first failure, so that a wrong address or name is told at once.
    pub async fn open(
        table: &'a Table,
        key: &'a [usize],
        columns: &'a [usize],
        retries_max: u32,
    ) -> Result<Self, Error> {
        let mut finder = Self {
            table,
            key,
            columns,
            retries_max,
            connection: Some(Connection::open(table, LABEL).await?),
            is_new: true,
        };
        let mut nothing = Rows::new(key.len());
        key.iter().for_each(|_| nothing.push(None));
        finder.find(&nothing).await?;
        Ok(finder)
    }

    /// The rows of each of `keys`, in their order.
    ///
    /// # Errors
    /// If the database refuses or stays away, or the rows are too many.
    pub async fn find(&mut self, keys: &Rows) -> Result<Vec<Rows>, Error> {
        let (table, mut found) = (self.table, Vec::with_capacity(keys.count()));
        let deadline = table.database.socket_timeout.unwrap_or(STATEMENT_DEADLINE);
        let (mut retries, mut bytes) = (0, 0);
        while found.len() < keys.count() {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => Connection::reopen(table, LABEL).await?,
            };
            let asked = found.len()..keys.count().min(found.len() + STATEMENT_KEYS_MAX);
            match within(
                deadline,
                self.ask(
                    &mut connection,
                    keys,
                    asked,
                    FOUND_BYTES_MAX.saturating_sub(bytes),
                ),
            )
            .await
            {
                Ok(rows) => {
                    bytes += rows.iter().map(Rows::bytes).sum::<usize>();
                    found.extend(rows);
                    (self.connection, self.is_new, retries) = (Some(connection), false, 0);
                }
                Err(error) if error.cause == Cause::Passing && retries < self.retries_max => {
                    (self.is_new, retries) = (true, retries + 1);
                    tracing::warn!(table = table.name, %error, retries, "looking up again on a new connection");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    async fn ask(
        &self,
        connection: &mut Connection,
        keys: &Rows,
        asked: std::ops::Range<usize>,
        mut room_bytes: usize,
    ) -> Result<Vec<Rows>, Error> {
        let table = self.table;
        // MySQL prepares a statement for each number of keys, so the last key fills up to one of few numbers.
        let count = asked.len().next_power_of_two();
        let values = |at: usize| {
            let columns = self.key.iter().map(|place| &table.columns[*place]);
            columns.zip(keys.row((asked.start + at).min(asked.end - 1)))
        };
        let parameters: Vec<Parameter<'_>> = (0..count).flat_map(values).collect();
        let sql = table.lookup(self.key, self.columns, count);
        let mut answer: RowStream<'_> = match connection {
            Connection::Postgres(postgres) => {
                if self.is_new {
                    postgres.spell_exactly().await?;
                }
                postgres.query(&sql, &parameters).await?
            }
            Connection::MySql(mysql) => {
                let kinds = self.columns.iter().map(|place| table.columns[*place].kind);
                let kinds = kinds.chain([Kind::Text]).collect();
                mysql.query(table, kinds, sql, &parameters.repeat(2)).await?
            }
        };
        let mut found = vec![Rows::new(self.columns.len()); asked.len()];
        while let Some(mut row) = answer.try_next().await? {
            let numbers = row.pop().flatten().unwrap_or_default();
            for number in String::from_utf8_lossy(&numbers).split(',') {
                let Some(rows) = number
                    .parse()
                    .ok()
                    .and_then(|number: usize| found.get_mut(number))
                else {
                    continue;
                };
                let before = rows.bytes();
                row.iter().for_each(|value| rows.push(value.as_deref()));
                room_bytes = room_bytes
                    .checked_sub(rows.bytes() - before)
                    .ok_or_else(too_many)?;
            }
        }
        Ok(found)
    }
}

fn too_many() -> Error {
    let text = format!(
        "the keys of one batch have more than {} MiB of rows; join by more columns",
        FOUND_BYTES_MAX >> 20
    );
    Error::new(Cause::Value, text)
}
