//! `jdbc`: tables of PostgreSQL and MySQL/MariaDB. A slot thread converts values and never waits for a server: each
//! subtask has a task with a connection, on threads that all such tables of the process share.

mod array;
mod cache;
mod decode;
mod encode;
mod factory;
mod fetcher;
mod flusher;
mod json;
mod lookup;
mod sink;
mod source;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use factory::JdbcFactory;
use sink::JdbcSink;
use source::JdbcSource;
