//! Tries a table as a reader or a writer would. It changes no row, and takes no fence from a running writer.

use crate::connection::SqlConnection;
use crate::{Error, JdbcErrorKind, TableDefinition, TableWarning};

const LABEL: &str = "check";

/// What a check has found in a table of a database that has accepted the login.
#[derive(Debug, Default)]
pub struct TableDefects {
    /// Each of them would block a job.
    pub errors: Vec<Error>,
    pub warnings: Vec<TableWarning>,
}

impl TableDefinition {
    async fn select_nothing(&self, connection: &mut SqlConnection, columns: &str) -> Result<(), Error> {
        // A query in place of the table's name may end with a comment.
        let sql = format!("SELECT {columns} FROM {}\nLIMIT 0", self.relation());
        match connection {
            SqlConnection::Postgres(postgres) => postgres.number(&sql).await.map(drop),
            SqlConnection::MySql(mysql) => mysql.number(&sql).await.map(drop),
        }
    }

    /// An error for each of these columns that cannot be read, or one for the table. A statement names only its first mistake.
    async fn unreadable(
        &self,
        connection: &mut SqlConnection,
        mut columns: Vec<String>,
    ) -> Result<Vec<Error>, Error> {
        let all = ["1".to_owned()]
            .into_iter()
            .chain(columns.clone())
            .collect::<Vec<_>>()
            .join(", ");
        if self.select_nothing(connection, &all).await.is_ok() {
            return Ok(Vec::new());
        }
        self.select_nothing(connection, "1").await?;
        columns.dedup();
        let mut errors = Vec::new();
        for column in columns {
            errors.extend(self.select_nothing(connection, &column).await.err());
        }
        Ok(errors)
    }

    /// Checks that the login may read the columns at `indexes`, and the one that divides a scan into partitions.
    ///
    /// # Errors
    /// If the server is absent, or refuses the login or the table.
    pub async fn check_reading(
        &self,
        indexes: &[usize],
        partition_column: Option<&str>,
    ) -> Result<TableDefects, Error> {
        let mut connection = SqlConnection::open(self, LABEL).await?;
        let mut columns: Vec<String> = indexes.iter().map(|index| self.column(*index)).collect();
        columns.extend(partition_column.map(|name| self.database.dialect.name(name)));
        Ok(TableDefects {
            errors: self.unreadable(&mut connection, columns).await?,
            warnings: Vec::new(),
        })
    }

    /// Inspects the table as a writer does before its first row.
    ///
    /// # Errors
    /// If the server is absent, or refuses the login or the table.
    pub async fn check_writing(&self) -> Result<TableDefects, Error> {
        let mut connection = SqlConnection::open(self, LABEL).await?;
        let inspected = match &mut connection {
            SqlConnection::Postgres(postgres) => postgres.inspect(self).await,
            SqlConnection::MySql(mysql) => mysql.inspect(self).await,
        };
        match inspected {
            Ok(target) => Ok(TableDefects {
                errors: Vec::new(),
                warnings: target.warnings(self, 1),
            }),
            Err(error) if error.kind == JdbcErrorKind::Schema => {
                let columns = self.all().into_iter().map(|index| self.column(index)).collect();
                // A writer need not have the right to read.
                let errors = self
                    .unreadable(&mut connection, columns)
                    .await
                    .unwrap_or_default();
                Ok(TableDefects {
                    errors: if errors.len() > 1 { errors } else { vec![error] },
                    warnings: Vec::new(),
                })
            }
            Err(error) => Err(error),
        }
    }
}
