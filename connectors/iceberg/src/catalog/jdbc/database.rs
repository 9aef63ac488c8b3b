//! The database of a JDBC catalog: a blocking connection, and the two SQL tables that Java's `JdbcCatalog` defines.

use crate::error::{IcebergError, Result};
use crate::options::{IcebergOptions, JDBC_INIT_TABLES, JDBC_SCHEMA_VERSION, database_url};
use holdfast_runtime::io_pool;
use holdfast_sql_client::{CatalogClient, DatabaseUrl, Error, JdbcErrorKind};
use std::cell::Cell;
use std::time::Duration;

pub(super) const TABLES: &str = "iceberg_tables";
pub(super) const NAMESPACES: &str = "iceberg_namespace_properties";
/// Schema V1 adds this column to [`TABLES`]. It tells tables from views, and is NULL in older rows.
pub(super) const TYPE_COLUMN: &str = "iceberg_type";

const TABLES_COLUMNS: &str = "catalog_name VARCHAR(255) NOT NULL, table_namespace VARCHAR(255) NOT NULL, \
    table_name VARCHAR(255) NOT NULL, metadata_location VARCHAR(1000), previous_metadata_location VARCHAR(1000), \
    PRIMARY KEY (catalog_name, table_namespace, table_name)";
const NAMESPACES_COLUMNS: &str = "catalog_name VARCHAR(255) NOT NULL, namespace VARCHAR(255) NOT NULL, \
    property_key VARCHAR(255), property_value VARCHAR(1000), PRIMARY KEY (catalog_name, namespace, property_key)";

/// Below the deadline of a commit, after which another worker is asked.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(25);

pub(super) struct CatalogDatabase {
    url: DatabaseUrl,
    /// The connection of the last statement, if that has succeeded.
    idle: Cell<Option<CatalogClient>>,
}

impl CatalogDatabase {
    pub(super) fn new(options: &IcebergOptions) -> Result<Self> {
        Ok(Self {
            url: database_url(&options.spec)
                .map_err(|error| IcebergError::refused(error.to_string()).caused_by(error))?,
            idle: Cell::new(None),
        })
    }

    pub(super) fn literal(&self, text: &str) -> String {
        CatalogClient::literal(self.url.dialect, text)
    }

    /// Sends a statement once: a repeated change would take its own first try for another writer's.
    fn call<T: Send + 'static>(
        &self,
        statement: impl AsyncFnOnce(&mut CatalogClient) -> std::result::Result<T, Error> + Send + 'static,
    ) -> Result<T> {
        let idle = self.idle.take();
        let url = self.url.clone();
        let outcome = io_pool::block_on(STATEMENT_TIMEOUT, move || async move {
            let mut client = match idle {
                Some(client) => client,
                None => CatalogClient::open(url).await?,
            };
            let answer = statement(&mut client).await?;
            Ok::<_, Error>((client, answer))
        });
        let subject = format!("the JDBC catalog at {}", self.url);
        let outcome = outcome
            .map_err(|error| IcebergError::unavailable(format!("{subject}: {error}")).caused_by(error))?;
        let (client, answer) = outcome.map_err(|error| {
            // The client's advice names the options of the connector `jdbc`.
            let text = format!("{subject}: {error}")
                .replace("'username' and 'password'", "'jdbc.user' and 'jdbc.password'")
                .replace("'url'", "'uri'")
                .replace("'table-name'", "'uri'");
            match error.kind.is_of_row() {
                true => IcebergError::refused(text).caused_by(error),
                false => IcebergError::unavailable(text).caused_by(error),
            }
        })?;
        self.idle.set(Some(client));
        Ok(answer)
    }

    /// The values of a query with one column.
    pub(super) fn query(&self, sql: String) -> Result<Vec<String>> {
        Ok(self.call(async move |client| client.texts(&sql).await)?.concat())
    }

    /// Returns whether an UPDATE or a DELETE has found a row. After an error that is unknown.
    pub(super) fn change(&self, sql: String) -> Result<bool> {
        Ok(self.call(async move |client| client.change(&sql).await)? > 0)
    }

    /// Inserts a row of columns and values. Returns `false` if its key is taken.
    pub(super) fn insert(&self, table: &str, row: &[(&str, &str)]) -> Result<bool> {
        let columns: Vec<&str> = row.iter().map(|(column, _)| *column).collect();
        let values: Vec<String> = row.iter().map(|(_, value)| self.literal(value)).collect();
        let sql = format!(
            "INSERT INTO {table} ({}) VALUES ({})",
            columns.join(", "),
            values.join(", ")
        );
        self.call(async move |client| match client.change(&sql).await {
            Err(error) if error.kind == JdbcErrorKind::Conflict => Ok(false),
            other => other.map(|_| true),
        })
    }

    pub(super) fn has_column(&self, table: &'static str, name: &str) -> Result<bool> {
        let columns = self.call(async move |client| client.columns(table).await)?;
        Ok(columns
            .iter()
            .any(|column| column.name.eq_ignore_ascii_case(name)))
    }

    pub(super) fn has_table(&self, table: &'static str) -> Result<bool> {
        self.has_column(table, "catalog_name")
    }

    /// Runs DDL only if it is needed, since the user may lack the privilege. Another client may run it at the same time.
    fn define(&self, sql: String, is_defined: impl Fn() -> Result<bool>) -> Result<()> {
        if !is_defined()?
            && let Err(error) = self.query(sql)
            && !is_defined()?
        {
            return Err(error);
        }
        Ok(())
    }

    /// Creates the SQL tables and migrates them to schema V1, as far as the options ask for it.
    pub(super) fn initialize(&self, options: &IcebergOptions) -> Result<()> {
        let is = |key: &str, word: &str| {
            options
                .text(key)
                .is_some_and(|text| text.trim().eq_ignore_ascii_case(word))
        };
        if !is(JDBC_INIT_TABLES, "false") {
            for (table, columns) in [(TABLES, TABLES_COLUMNS), (NAMESPACES, NAMESPACES_COLUMNS)] {
                self.define(format!("CREATE TABLE {table} ({columns})"), || {
                    self.has_table(table)
                })?;
            }
        }
        if is(JDBC_SCHEMA_VERSION, "V1") {
            let sql = format!("ALTER TABLE {TABLES} ADD COLUMN {TYPE_COLUMN} VARCHAR(5)");
            self.define(sql, || self.has_column(TABLES, TYPE_COLUMN))?;
        }
        Ok(())
    }
}
