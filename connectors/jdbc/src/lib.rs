//! The `jdbc` connector: tables of PostgreSQL, MySQL and MariaDB. A slot thread converts values and never waits for a server:
//! each subtask has a task with a connection on the IO pool.

pub mod array;
mod cache;
mod cascade;
mod catalog;
mod check;
mod condition;
mod context;
pub mod decode;
mod encode;
mod fetcher;
mod flusher;
mod json;
mod lookup;
mod option_tables;
mod position;
mod replay;
mod sink;
mod source;
pub mod table;
#[cfg(test)]
mod tests;

pub use catalog::respond;
pub use holdfast_base::key_hash;
pub use holdfast_sql_client::DatabaseUrl;
pub use option_tables::{OPTION_TABLES, URL_LOGIN, URL_PARAMETERS};

use holdfast_dataflow::connector::{ConnectorError, Sink, Source};
use holdfast_dataflow::graph::TableSpec;
use sink::JdbcSink;
use source::JdbcSource;
use std::sync::Arc;

/// Validates a table that is read or looked up.
pub fn source(table: &TableSpec) -> Result<Arc<dyn Source>, ConnectorError> {
    Ok(Arc::new(JdbcSource::new(table)?))
}

/// Validates a table that is written.
pub fn sink(table: &TableSpec) -> Result<Arc<dyn Sink>, ConnectorError> {
    JdbcSink::new(table).map(holdfast_base::async_sink::sink)
}
