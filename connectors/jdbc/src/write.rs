//! Writes rows to a table, many in a statement, and tries again after passing trouble. Each statement commits by itself.

use crate::connection::{Connection, within};
use crate::table::Parameter;
use crate::{Cause, Error, Rows, Seat, Table};
use std::collections::HashSet;
use std::time::Duration;

const STATEMENT_ROWS_MAX: usize = 1000;
/// Both protocols count parameters in 16 bits.
const PARAMETERS_MAX: usize = i16::MAX as usize;
/// A quarter of MySQL 5.7's `max_allowed_packet`. A longer row goes alone.
const STATEMENT_BYTES_MAX: usize = 1 << 20;
/// Longer than InnoDB waits for a lock, so that its own error comes first.
const STATEMENT_DEADLINE: Duration = Duration::from_secs(60);

/// Rows with all columns of a table, in the order in which they happened.
#[derive(Debug)]
pub struct Changes {
    /// The values.
    pub rows: Rows,
    /// For each row, whether it deletes its key. Never true for a table without a key.
    pub deletes: Vec<bool>,
}

impl Changes {
    /// None yet, for a table of `width` columns.
    #[must_use]
    pub fn new(width: usize) -> Self {
        Self {
            rows: Rows::new(width),
            deletes: Vec::new(),
        }
    }

    /// The last row of each key: those that delete, and the others.
    fn reduce(&self, key: &[usize]) -> (Vec<usize>, Vec<usize>) {
        let mut seen = HashSet::<Vec<_>>::new();
        let is_last = |row: &usize| {
            key.is_empty() || seen.insert(key.iter().map(|column| self.rows.value(*row, *column)).collect())
        };
        let last: Vec<usize> = (0..self.rows.count()).rev().filter(is_last).collect();
        last.iter().rev().partition(|row| self.deletes[**row])
    }

    /// How many of `rows` go into the next statement.
    fn fitting(&self, rows: &[usize], width: usize) -> usize {
        let mut bytes = 0;
        let fitting = rows
            .iter()
            .take(STATEMENT_ROWS_MAX.min(PARAMETERS_MAX / width))
            .take_while(|row| {
                bytes += self.rows.row(**row).flatten().map(<[u8]>::len).sum::<usize>();
                bytes <= STATEMENT_BYTES_MAX
            });
        fitting.count().max(1)
    }
}

/// One subtask's connection for writing.
pub struct Writer<'a> {
    table: &'a Table,
    seat: Seat,
    retries_max: u32,
    deadline: Duration,
    /// `None` after passing trouble.
    connection: Option<Connection>,
}

impl<'a> Writer<'a> {
    /// Connects, shuts older attempts out and checks the table. A statement is repeated `retries_max` times at most.
    ///
    /// # Errors
    /// At the first failure, so that a wrong address is told at once.
    pub async fn open(table: &'a Table, seat: Seat, retries_max: u32) -> Result<Self, Error> {
        let deadline = table.database.socket_timeout.unwrap_or(STATEMENT_DEADLINE);
        let mut connection = Connection::open(table, &seat.label()).await?;
        within(deadline, seat.take(&mut connection)).await?;
        match &mut connection {
            Connection::Postgres(postgres) => within(deadline, postgres.check(table)).await?,
            Connection::MySql(mysql) => within(deadline, mysql.check(table)).await?,
        }
        Ok(Self {
            table,
            seat,
            retries_max,
            deadline,
            connection: Some(connection),
        })
    }

    /// Returns when the database has committed all changes.
    ///
    /// # Errors
    /// If the database refuses or stays away. Some of the changes may be committed.
    pub async fn write(&mut self, changes: &Changes) -> Result<(), Error> {
        let (deletes, puts) = changes.reduce(&self.table.key);
        // Deletions go first: they may free a value of another unique index.
        self.apply(changes, &deletes, &self.table.key, Table::delete)
            .await?;
        self.apply(changes, &puts, &self.table.all(), Table::put).await
    }

    async fn apply(
        &mut self,
        changes: &Changes,
        mut rows: &[usize],
        columns: &[usize],
        statement: fn(&Table, usize) -> String,
    ) -> Result<(), Error> {
        let table = self.table;
        while !rows.is_empty() {
            let (now, later) = rows.split_at(changes.fitting(rows, columns.len()));
            let values = |row: usize| {
                columns
                    .iter()
                    .map(move |at| (&table.columns[*at], changes.rows.value(row, *at)))
            };
            let parameters: Vec<_> = now.iter().copied().flat_map(values).collect();
            match self.execute(&statement(table, now.len()), &parameters).await {
                // Keys that differ here can be equal there: a rounded time, a UUID in capitals.
                Err(error) if error.cause == Cause::SameKey => {
                    for row in parameters.chunks(columns.len()) {
                        self.execute(&statement(table, 1), row).await?;
                    }
                }
                result => result?,
            }
            rows = later;
        }
        Ok(())
    }

    async fn execute(&mut self, sql: &str, parameters: &[Parameter<'_>]) -> Result<(), Error> {
        let mut retries = 0;
        loop {
            let (mut connection, is_new) = match self.connection.take() {
                Some(connection) => (connection, false),
                None => (Connection::reopen(self.table, &self.seat.label()).await?, true),
            };
            let call = async {
                if is_new {
                    self.seat.take(&mut connection).await?;
                }
                match (connection.execute(sql, parameters).await, &connection) {
                    (Err(error), Connection::Postgres(postgres)) if error.cause == Cause::Value => {
                        Err(postgres.blame(self.table, parameters, error).await)
                    }
                    (result, _) => result,
                }
            };
            match within(self.deadline, call).await {
                Err(error) if error.cause == Cause::Passing && retries < self.retries_max => {
                    retries += 1;
                    tracing::warn!(table = self.table.name, %error, retries, "writing again on a new connection");
                }
                Err(error) if error.cause != Cause::SameKey => return Err(error),
                result => {
                    self.connection = Some(connection);
                    return result;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn reduced_changes_leave_what_all_changes_leave() {
        // Every history of five changes to three keys.
        for history in 0..6usize.pow(5) {
            let mut changes = Changes::new(1);
            let mut expected = BTreeMap::new();
            for (row, step) in (0..5).map(|at| history / 6usize.pow(at) % 6).enumerate() {
                let key = [None, Some(&b""[..]), Some(b"a")][step % 3];
                changes.rows.push(key);
                changes.deletes.push(step >= 3);
                expected.insert(key, (step < 3).then_some(row));
            }
            let (deletes, puts) = changes.reduce(&[0]);
            assert_eq!(deletes.len() + puts.len(), expected.len());
            assert!(
                deletes
                    .iter()
                    .all(|row| expected[&changes.rows.value(*row, 0)].is_none())
            );
            assert!(
                puts.iter()
                    .all(|row| expected[&changes.rows.value(*row, 0)] == Some(*row))
            );
            assert!(puts.is_sorted());
        }
    }

    #[test]
    fn statements_are_limited_by_rows_parameters_and_bytes() {
        let mut changes = Changes::new(1);
        changes.rows.push(Some(b"short"));
        changes.rows.push(Some(&vec![0; 2 * STATEMENT_BYTES_MAX]));
        assert_eq!(changes.fitting(&[0; 5000], 1), STATEMENT_ROWS_MAX);
        assert_eq!(changes.fitting(&[0; 5000], 1000), 32);
        assert_eq!(changes.fitting(&[0, 0, 1], 1), 2);
        assert_eq!(changes.fitting(&[1, 0], 1), 1);
    }
}
