//! Empties a table for a job whose source table was truncated. It uses `DELETE`, which blocks no reader and needs no other
//! privilege than the job's writes.

use crate::connection::SqlConnection;
use crate::{Error, JdbcErrorKind, TableDefinition};

async fn texts(connection: &mut SqlConnection, sql: &str) -> Result<Vec<Vec<String>>, Error> {
    match connection {
        SqlConnection::Postgres(connection) => connection.texts(sql).await,
        SqlConnection::MySql(connection) => connection.texts(sql).await,
    }
}

impl TableDefinition {
    /// Deletes all rows of the table, which the job has filled with `written_rows` rows.
    ///
    /// # Errors
    /// If the table has another number of rows, so that it has another writer, or if the server is away or refuses.
    pub async fn truncate(&self, written_rows: u64) -> Result<(), Error> {
        let mut connection = SqlConnection::open(self, "truncate").await?;
        let table = self.sql_name();
        let counted = texts(&mut connection, &format!("SELECT CONCAT(COUNT(*)) FROM {table}")).await?;
        let rows = counted.concat().concat();
        // An earlier attempt has emptied it.
        if rows == "0" {
            return Ok(());
        }
        if !rows.parse::<u64>().is_ok_and(|rows| rows == written_rows) {
            return Err(Error::new(
                JdbcErrorKind::Refused,
                format!("it has {rows} rows, but the job has written {written_rows}, so it is not emptied"),
            ));
        }
        texts(&mut connection, &format!("DELETE FROM {table}")).await?;
        Ok(())
    }
}
