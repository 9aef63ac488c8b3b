//! Reads a table as a stream. The server sends no faster than the caller takes rows.
//!
//! A scan has the order of a key, after any value of which it can continue, or else the order in which the rows are stored.

use crate::connection::{SqlConnection, with_timeout};
use crate::{
    ComparableColumn, ComparableType, DeclaredType, Error, SqlDialect, TableDefinition, TableLocation,
    TextRows, mysql, postgres,
};
use futures::stream::LocalBoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio_postgres::SimpleQueryRow;

/// The longest wait for a row: a view may compute for long before its first one.
const ROW_DEADLINE: Duration = Duration::from_secs(3600);
const LABEL: &str = "scan";

pub(crate) type RowStream<'a> = LocalBoxStream<'a, Result<Vec<Option<Vec<u8>>>, Error>>;
pub(crate) type ServerRows<'a> = LocalBoxStream<'a, Result<ServerRow, Error>>;

/// A row as its driver has it.
pub(crate) enum ServerRow {
    Postgres(SimpleQueryRow),
    MySql(Vec<Option<Vec<u8>>>),
}

/// The rows of a scan that is in flight.
pub struct ScanRows<'a> {
    rows: ServerRows<'a>,
    width: usize,
    deadline: Duration,
}

impl ScanRows<'_> {
    /// An empty buffer for its rows.
    #[must_use]
    pub fn buffer(&self) -> TextRows {
        TextRows::new(self.width)
    }

    /// Appends the next row to a [`Self::buffer`]. Returns `false` at the end.
    ///
    /// # Errors
    /// If the server refuses or falls silent.
    pub async fn append_next(&mut self, buffer: &mut TextRows) -> Result<bool, Error> {
        // Most rows have arrived already, and need no timer.
        let row = match self.rows.try_next().now_or_never() {
            Some(row) => row?,
            None => with_timeout(self.deadline, self.rows.try_next()).await?,
        };
        match row {
            None => return Ok(false),
            Some(ServerRow::Postgres(row)) => {
                for at in 0..self.width {
                    buffer.push(row.try_get(at)?.map(str::as_bytes));
                }
            }
            Some(ServerRow::MySql(values)) => values.iter().for_each(|value| buffer.push(value.as_deref())),
        }
        Ok(true)
    }
}

/// What a scan does with a condition in SQL.
#[derive(Debug, Clone, Copy)]
pub enum ScanCondition<'a> {
    /// It returns the rows that meet it.
    Selects(&'a str),
    /// It returns all rows, each with a last value that is NULL unless the row meets it.
    Marks(&'a str),
}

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

/// `None` for a permanent error. The scan then has no condition, and reports what is wrong with the table itself.
fn unless_refused<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.kind.is_permanent() => {
            tracing::warn!(%error, "the scan reads all rows, because the server cannot evaluate its filter");
            Ok(None)
        }
        result => result.map(Some),
    }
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

    /// Those of the columns at `indexes` that a condition may test. None if the server does not show their types.
    ///
    /// # Errors
    /// If the server falls silent.
    pub async fn comparable(
        &mut self,
        indexes: &[usize],
    ) -> Result<BTreeMap<usize, ComparableColumn>, Error> {
        let table = &self.table;
        let deadline = row_deadline(table);
        let stored = match &mut self.connection {
            SqlConnection::Postgres(postgres) => {
                with_timeout(deadline, postgres.key_types(table, indexes)).await
            }
            SqlConnection::MySql(mysql) => with_timeout(deadline, mysql.columns(table)).await,
        };
        let stored = unless_refused(stored)?.unwrap_or_default();
        let dialect = table.database.dialect;
        let comparable = |index: &usize| {
            let column = stored.get(*index)?;
            let data_type = match dialect {
                SqlDialect::Postgres => ComparableType::of_postgres(column)?,
                SqlDialect::MySql => {
                    ComparableType::of_mysql(column, !self.has_indexes, table.has_instants())?
                }
            };
            let name = table.column(*index);
            Some((
                *index,
                ComparableColumn {
                    dialect,
                    name,
                    data_type,
                },
            ))
        };
        Ok(indexes.iter().filter_map(comparable).collect())
    }

    /// Whether the server accepts a condition. It refuses a text that the column's encoding lacks, for example.
    ///
    /// # Errors
    /// If the server falls silent.
    pub async fn accepts(&mut self, condition: &str) -> Result<bool, Error> {
        let deadline = row_deadline(&self.table);
        let sql = self.select(&["''".to_owned()], "", None, &[condition]) + " LIMIT 0";
        let answer = match &mut self.connection {
            SqlConnection::Postgres(postgres) => with_timeout(deadline, postgres.texts(&sql)).await,
            SqlConnection::MySql(mysql) => with_timeout(deadline, mysql.texts(&sql)).await,
        };
        Ok(unless_refused(answer)?.is_some())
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
        let sql = self.select(&columns, "", range, &[&condition]) + " LIMIT 2";
        let kinds = vec![DeclaredType::Text; key.len()];
        let mut rows = self.rows(sql, kinds, false).await?;
        let mut found = rows.buffer();
        while rows.append_next(&mut found).await? {}
        if found.count() > 1 || (found.count() == 1 && found.row(0).any(|value| value.is_none())) {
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

    fn select(&self, columns: &[String], hint: &str, range: Option<&Range>, conditions: &[&str]) -> String {
        let range = range.map(|range| range.condition(self.table.database.dialect));
        let conditions: Vec<_> = range
            .as_deref()
            .into_iter()
            .chain(conditions.iter().copied())
            .collect();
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
        condition: Option<ScanCondition<'_>>,
    ) -> Result<ScanRows<'_>, Error> {
        let table = &self.table;
        let mut columns: Vec<_> = indexes.iter().map(|index| table.column(*index)).collect();
        let mut kinds: Vec<_> = indexes.iter().map(|index| table.columns[*index].kind).collect();
        columns.extend(indexes.is_empty().then(|| "NULL".to_owned()));
        columns.extend(self.quoted(key));
        let mut conditions = Vec::from_iter(after.map(|bound| bound.0.as_str()));
        match condition {
            Some(ScanCondition::Selects(sql)) => conditions.push(sql),
            Some(ScanCondition::Marks(sql)) => columns.push(format!("CASE WHEN {sql} THEN 1 END")),
            None => {}
        }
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
        let mut sql = self.select(&columns, hint, range, &conditions);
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
    ) -> Result<ScanRows<'_>, Error> {
        let deadline = row_deadline(&self.table);
        let width = kinds.len();
        let rows = match &mut self.connection {
            SqlConnection::Postgres(postgres) => {
                with_timeout(deadline, postgres.scan(&sql, reads_stored_order)).await?
            }
            SqlConnection::MySql(mysql) => {
                let rows = with_timeout(deadline, mysql.scan(&self.table, kinds, sql)).await?;
                rows.map_ok(ServerRow::MySql).boxed_local()
            }
        };
        Ok(ScanRows {
            rows,
            width,
            deadline,
        })
    }
}
