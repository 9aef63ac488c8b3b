//! The connectors `postgres-cdc` and `mysql-cdc`: the rows of a database's table, then its changes from the log.
//!
//! The first subtask of each table (`source.rs`) subscribes to a hub (`hub.rs`), a task on the IO pool that the tables of a job
//! share. The hub runs `core/`, which decides what is emitted. The folders `postgres/` and `mysql/` implement its database.

mod bytes;
mod check;
mod core;
mod declared;
mod hub;
mod mysql;
mod option_tables;
mod options;
mod position;
mod postgres;
mod source;
mod sql;
#[cfg(test)]
mod tests;

use holdfast_dataflow::connector::{ConnectorError, Source};
use holdfast_dataflow::graph::TableSpec;
use holdfast_sql_client::SqlDialect;
pub use option_tables::OPTION_TABLES;
use std::sync::Arc;

/// Validates a table of `postgres-cdc`.
pub fn postgres_source(table: &TableSpec) -> Result<Arc<dyn Source>, ConnectorError> {
    Ok(Arc::new(source::CdcSource::new(table, SqlDialect::Postgres)?))
}

/// Validates a table of `mysql-cdc`.
pub fn mysql_source(table: &TableSpec) -> Result<Arc<dyn Source>, ConnectorError> {
    Ok(Arc::new(source::CdcSource::new(table, SqlDialect::MySql)?))
}
