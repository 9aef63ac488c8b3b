//! The connectors `postgres-cdc` and `mysql-cdc`: the rows of a database's table, then its changes from the log.
//!
//! The first subtask of each table subscribes to a hub (`hub.rs`), a task on the IO pool that the tables of a job share. The
//! hub's session (`session.rs`) reads the log and, in between, chunks of the tables' snapshots. It keeps this invariant for
//! each table (`feed.rs`): *the emitted rows are those that the table had at the log position, up to the snapshot's last key.*
//! A position is therefore a log position and one key. The folders `postgres/` and `mysql/` implement `database.rs`.

mod audit;
mod bytes;
mod chunk;
mod database;
mod declared;
mod error;
mod feed;
mod hub;
mod mysql;
mod option_tables;
mod position;
mod postgres;
mod resnapshot;
mod rows;
mod session;
mod shape;
mod source;
mod table;
#[cfg(test)]
mod tests;
mod toast;
mod truncate;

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
