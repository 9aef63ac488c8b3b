//! Reads a table as a stream. The server sends no faster than the caller takes rows.
//!
//! A scan has the order of a key, after any value of which it can continue, or else the order in which the rows are stored.

use crate::connection::{SqlConnection, with_timeout};
use crate::{DeclaredType, Error, SqlDialect, TableDefinition, TableLocation, mysql, postgres};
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

impl Range {
    fn condition(&self, dialect: SqlDialect) -> String {
        let column = dialect.name(&self.column);
        let below = if self.inclusive { "<=" } else { "<" };
        format!("{column} >= {} AND {column} {below} {}", self.from, self.to)
    }
}

/// The condition that a row comes after some value of a key.
pub struct KeyBound(String);

pub struct TableScanner {
    /// Its name has the schema of `location`.
    table: TableDefinition,
    location: Option<TableLocation>,
    connection: SqlConnection,
    /// The database's names of its columns. Empty without one, or if the login may not read it.
    primary_key: Vec<String>,
    /// Whether it is a table of MySQL that accepts an index hint.
    has_indexes: bool,
}

fn row_deadline(table: &TableDefinition) -> Duration {
    table.database.socket_timeout.unwrap_or(ROW_DEADLINE)
}

impl TableScanner {
    /// Connects, and finds the table. `first` is the one that an earlier attempt has found.
    ///
    /// # Errors
    /// At the first failure, so that a wrong address is reported at once.
    pub async fn open(table: &TableDefinition, first: Option<&TableLocation>) -> Result<Self, Error> {
        let connection = SqlConnection::open(table, LABEL).await?;
        let deadline = row_deadline(table);
        let location = with_timeout(deadline, table.locate(&connection, first)).await?;
        let mut scanner = Self {
            table: table.at(location.as_ref()),
            location,
            connection,
            primary_key: Vec::new(),
            has_indexes: false,
        };
        with_timeout(deadline, scanner.inspect()).await?;
        Ok(scanner)
    }

    async fn inspect(&mut self) -> Result<(), Error> {
        self.primary_key = match &mut self.connection {
            SqlConnection::Postgres(_) if self.table.is_query() => Vec::new(),
            SqlConnection::Postgres(postgres) => postgres.primary_key(&self.table).await?,
            SqlConnection::MySql(mysql) => {
                let mut indexes = mysql.indexes(&self.table).await?;
                self.has_indexes = !indexes.is_empty();
                indexes.remove("PRIMARY").unwrap_or_default().columns
            }
        };
        Ok(())
    }

    /// Gives the connection up, with a scan that is in flight, and makes another one.
    ///
    /// # Errors
    /// If the server refuses or stays away.
    pub async fn reopen(self) -> Result<Self, Error> {
        drop(self.connection);
        let connection = SqlConnection::reopen(&self.table, LABEL).await?;
        Ok(Self { connection, ..self })
    }

    /// The table that it reads, if its name depends on a search path.
    #[must_use]
    pub fn location(&self) -> Option<&TableLocation> {
        self.location.as_ref()
    }

    /// The key whose order is also the stored one. InnoDB stores rows by their primary key.
    #[must_use]
    pub fn clustered_key(&self) -> Vec<String> {
        match self.table.database.dialect {
            SqlDialect::Postgres => Vec::new(),
            SqlDialect::MySql => self.primary_key.clone(),
        }
    }

    /// The database's primary key, or else the declared one. A query in place of a table's name keeps its own order.
    #[must_use]
    pub fn key(&self) -> Vec<String> {
        if !self.primary_key.is_empty() || self.table.is_query() {
            return self.primary_key.clone();
        }
        let name = |index: &usize| self.table.database.dialect.unquote(&self.table.column(*index));
        self.table.key.iter().map(name).collect()
    }

    fn quoted(&self, names: &[String]) -> Vec<String> {
        let dialect = self.table.database.dialect;
        names.iter().map(|name| dialect.quote(name)).collect()
    }

    /// The bound that separates the rows after the value `last` of `key` from those up to it. `None` if no bound does, because
    /// a declared key is repeated or NULL in the database, or because the key's text does not identify its value.
    ///
    /// # Errors
    /// If the server refuses or falls silent.
    pub async fn bound_after(
        &mut self,
        key: &[String],
        last: &[Option<Vec<u8>>],
        range: Option<&Range>,
    ) -> Result<Option<KeyBound>, Error> {
        let deadline = row_deadline(&self.table);
        let Some(literals) = with_timeout(deadline, self.literals(key, last)).await? else {
            return Ok(None);
        };
        let columns = self.quoted(key);
        let pairs = || columns.iter().zip(&literals);
        let equal: Vec<_> = pairs().map(|(name, value)| format!("{name} = {value}")).collect();
        let null: Vec<_> = columns.iter().map(|name| format!("{name} IS NULL")).collect();
        let condition = format!("({} OR {})", equal.join(" AND "), null.join(" OR "));
        let sql = self.select(&columns, "", range, Some(&condition)) + " LIMIT 2";
        let kinds = vec![DeclaredType::Text; key.len()];
        let found: Vec<_> = self.rows(sql, kinds, false).await?.try_collect().await?;
        if found.len() > 1 || found.iter().flatten().any(Option::is_none) {
            return Ok(None);
        }
        // MariaDB uses no index for a comparison of rows.
        let after = pairs().rev().fold(None, |rest: Option<String>, (name, value)| {
            Some(match rest {
                None => format!("{name} > {value}"),
                Some(rest) => format!("{name} >= {value} AND ({name} > {value} OR {rest})"),
            })
        });
        Ok(after.map(KeyBound))
    }

    /// The `values` of the columns `key` as SQL, if there are any and all have such a form.
    async fn literals(
        &mut self,
        key: &[String],
        values: &[Option<Vec<u8>>],
    ) -> Result<Option<Vec<String>>, Error> {
        if key.is_empty() {
            return Ok(None);
        }
        Ok(match &mut self.connection {
            SqlConnection::Postgres(_) => values
                .iter()
                .map(|value| Some(postgres::literal(str::from_utf8(value.as_ref()?).ok()?)))
                .collect(),
            SqlConnection::MySql(mysql) => {
                let types = mysql.type_names(&self.table).await?;
                let typed = key.iter().zip(values);
                typed
                    .map(|(name, value)| {
                        mysql::key_literal(types.get(&name.to_lowercase())?, value.as_ref()?)
                    })
                    .collect()
            }
        })
    }

    fn select(
        &self,
        columns: &[String],
        hint: &str,
        range: Option<&Range>,
        condition: Option<&str>,
    ) -> String {
        let range = range.map(|range| range.condition(self.table.database.dialect));
        let conditions: Vec<_> = range.as_deref().into_iter().chain(condition).collect();
        let keyword = if conditions.is_empty() { "" } else { "WHERE " };
        format!(
            "SELECT {} FROM {}{hint}\n{keyword}{}",
            columns.join(", "),
            self.table.relation(),
            conditions.join(" AND ")
        )
    }

    /// The values of the columns at `indexes`, or one NULL without any, and then those of `key`. The rows are ordered by that
    /// key, if there is one. An unchanged table gives its rows in the same order each time.
    ///
    /// # Errors
    /// If the server refuses or falls silent, here or in the stream.
    pub async fn scan(
        &mut self,
        indexes: &[usize],
        range: Option<&Range>,
        key: &[String],
        after: Option<&KeyBound>,
    ) -> Result<RowStream<'_>, Error> {
        let table = &self.table;
        let mut columns: Vec<_> = indexes.iter().map(|index| table.column(*index)).collect();
        let mut kinds: Vec<_> = indexes.iter().map(|index| table.columns[*index].kind).collect();
        columns.extend(indexes.is_empty().then(|| "NULL".to_owned()));
        columns.extend(self.quoted(key));
        kinds.resize(columns.len(), DeclaredType::Text);
        let order = if key.is_empty() {
            self.clustered_key()
        } else {
            key.to_vec()
        };
        // Rows that the order does not distinguish must not depend on the server's plan.
        let reads_stored_order = order.is_empty() || order != self.primary_key;
        let hint = if reads_stored_order && self.has_indexes {
            " USE INDEX ()"
        } else {
            ""
        };
        let mut sql = self.select(&columns, hint, range, after.map(|bound| bound.0.as_str()));
        if !order.is_empty() {
            sql = format!("{sql} ORDER BY {}", self.quoted(&order).join(", "));
        }
        self.rows(sql, kinds, reads_stored_order).await
    }

    async fn rows(
        &mut self,
        sql: String,
        kinds: Vec<DeclaredType>,
        reads_stored_order: bool,
    ) -> Result<RowStream<'_>, Error> {
        let deadline = row_deadline(&self.table);
        let rows = match &mut self.connection {
            SqlConnection::Postgres(postgres) => {
                with_timeout(deadline, postgres.scan(&sql, reads_stored_order)).await?
            }
            SqlConnection::MySql(mysql) => {
                with_timeout(deadline, mysql.scan(&self.table, kinds, sql)).await?
            }
        };
        let timed = futures::stream::try_unfold(rows, move |mut rows| async move {
            Ok(with_timeout(deadline, rows.try_next())
                .await?
                .map(|row| (row, rows)))
        });
        Ok(timed.boxed_local())
    }
}
