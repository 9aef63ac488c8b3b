//! Deletes or updates the rows that refer to some parents, for a job whose source has not logged what its foreign key did.

use crate::connection::SqlConnection;
use crate::{DeclaredType, Error, JdbcErrorKind, TableDefinition, WriterFence};
use futures::TryStreamExt;

/// One statement of a cascade.
pub struct CascadeStatement {
    /// For each parent, its values in the foreign key's columns.
    pub parents: Vec<Vec<i64>>,
    /// The new values of those columns; `None` deletes the rows.
    pub assigned: Option<Vec<Option<i64>>>,
}

/// The statements of one transaction.
pub struct TableCascade {
    /// Those of the foreign key.
    pub columns: Vec<usize>,
    pub statements: Vec<CascadeStatement>,
    /// The columns of a deleted row that are hashed.
    pub hashed: Vec<usize>,
    /// Hashes a row's texts in those columns.
    pub hash: fn(&[Option<Vec<u8>>]) -> u64,
    /// A table with more rows has another writer.
    pub rows_max: Option<u64>,
}

impl TableDefinition {
    /// Returns the hashes of the rows that it has deleted. `may_commit` decides whether the attempt may still write.
    ///
    /// # Errors
    /// If the table has rows of another writer, if a newer attempt is connected, or if the server is away or refuses.
    pub async fn cascade(
        &self,
        cascade: &TableCascade,
        fence: WriterFence,
        may_commit: impl Fn() -> bool,
    ) -> Result<Vec<u64>, Error> {
        let refused = |reason: String| Err(Error::new(JdbcErrorKind::Refused, reason));
        // An early return closes the connection, which rolls the transaction back.
        let mut connection = SqlConnection::open(self, &fence.label()).await?;
        let is_fenced = fence.take(&mut connection).await?.is_none();
        // A sink stays in its first schema when the search path changes, and a cascade has no record of that schema.
        if let Some(other) = self.namesakes(&connection).await?.first() {
            return refused(format!(
                "the schema {} has a table of the same name, so put the schema into 'table-name'",
                other.schema
            ));
        }
        match &mut connection {
            SqlConnection::Postgres(postgres) if is_fenced => fence.begin(postgres, postgres.begin()).await?,
            SqlConnection::Postgres(postgres) => postgres.batch(postgres.begin()).await?,
            SqlConnection::MySql(mysql) => _ = mysql.number("START TRANSACTION").await?,
        }
        if let Some(rows_max) = cascade.rows_max {
            let sql = format!("SELECT COUNT(*) FROM {}", self.sql_name());
            if let Some(count) = run(&mut connection, &sql)
                .await?
                .filter(|count| *count > rows_max)
            {
                return refused(format!(
                    "it has {count} rows, but the job has written {rows_max}; if no other writer has rows there, set \
                     'sink.truncate.enabled' = 'true' with `holdfast update`"
                ));
            }
        }
        let mut deleted = Vec::new();
        for statement in &cascade.statements {
            let condition = self.refers_to(&cascade.columns, &statement.parents);
            let sql = match &statement.assigned {
                Some(values) => format!(
                    "UPDATE {} SET {} WHERE {condition}",
                    self.sql_name(),
                    self.assignments(&cascade.columns, values)
                ),
                None => {
                    let hashes = self.hashes(&mut connection, cascade, &condition).await?;
                    if hashes.is_empty() {
                        continue;
                    }
                    deleted.extend(hashes);
                    format!("DELETE FROM {} WHERE {condition}", self.sql_name())
                }
            };
            run(&mut connection, &sql).await?;
        }
        if !may_commit() {
            return Err(Error::new(JdbcErrorKind::Transient, "the worker has no leader"));
        }
        run(&mut connection, "COMMIT").await?;
        Ok(deleted)
    }

    fn refers_to(&self, columns: &[usize], parents: &[Vec<i64>]) -> String {
        let tuple = |values: &Vec<i64>| {
            let texts: Vec<String> = values.iter().map(i64::to_string).collect();
            format!("({})", texts.join(", "))
        };
        let tuples: Vec<String> = parents.iter().map(tuple).collect();
        format!("({}) IN ({})", self.column_list(columns), tuples.join(", "))
    }

    fn assignments(&self, columns: &[usize], values: &[Option<i64>]) -> String {
        let assignment = |(column, value): (&usize, &Option<i64>)| match value {
            Some(value) => format!("{} = {value}", self.column(*column)),
            None => format!("{} = NULL", self.column(*column)),
        };
        let all: Vec<String> = columns.iter().zip(values).map(assignment).collect();
        all.join(", ")
    }

    async fn hashes(
        &self,
        connection: &mut SqlConnection,
        cascade: &TableCascade,
        condition: &str,
    ) -> Result<Vec<u64>, Error> {
        // A query needs a column even if none is hashed.
        let columns = cascade.hashed.iter().chain(&cascade.columns);
        let texts: Vec<String> = columns
            .map(|column| format!("CONCAT({})", self.column(*column)))
            .collect();
        let sql = format!(
            "SELECT {} FROM {} WHERE {condition}",
            texts.join(", "),
            self.sql_name()
        );
        let mut hashes = Vec::new();
        let mut add = |row: Vec<Option<Vec<u8>>>| {
            hashes.push((cascade.hash)(&row[..cascade.hashed.len()]));
            Ok(())
        };
        match connection {
            SqlConnection::Postgres(postgres) => postgres.query(&sql, &[], add).await?,
            SqlConnection::MySql(mysql) => {
                let kinds = vec![DeclaredType::Text; texts.len()];
                let mut rows = mysql.query(self, kinds, sql, &[]).await?;
                while let Some(row) = rows.try_next().await? {
                    add(row)?;
                }
            }
        }
        Ok(hashes)
    }
}

/// Runs a statement, and returns the number that it selects, if any.
async fn run(connection: &mut SqlConnection, sql: &str) -> Result<Option<u64>, Error> {
    match connection {
        SqlConnection::Postgres(postgres) => postgres.number(sql).await,
        SqlConnection::MySql(mysql) => mysql.number(sql).await,
    }
}
