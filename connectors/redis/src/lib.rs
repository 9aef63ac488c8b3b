//! The sink for Redis, with the options and column order of `jeff-zou/flink-connector-redis`, which continues Apache Bahir's.
//!
//! `layout` turns rows into the commands that `command` lists, `sink` queues them, and `flusher` sends them through `client`.
//! `witness` notices a server that has lost acknowledged writes.

mod client;
mod command;
mod connection;
mod fence;
mod flusher;
mod layout;
mod option_tables;
mod options;
mod refusal;
mod routes;
#[cfg(test)]
mod server_tests;
mod sink;
#[cfg(test)]
mod tests;
mod transport;
mod witness;

use holdfast_base::factory::{ConnectorFactory, FactoryContext};
use holdfast_dataflow::connector::{ConnectorError, Sink};
use holdfast_dataflow::descriptor::{ConnectorDescriptor, OptionRole, SinkKind, TableCondition};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::option_table::OptionTable;
pub use option_tables::OPTION_TABLES;
use std::sync::Arc;

/// `'connector' = 'redis'`
pub struct RedisFactory;

const DESCRIPTOR: ConnectorDescriptor = ConnectorDescriptor {
    sink: Some(SinkKind::Upsert),
    append_only_advice: Some("remove 'set.if.absent', so that an update can replace the value"),
    skipped_retractions: Some((
        TableCondition::OptionIn("command", command::IRREVERSIBLE),
        sink::NEEDS_UPSERTS,
    )),
    option_roles: &[
        ("host", OptionRole::Server),
        ("port", OptionRole::Server),
        ("cluster-nodes", OptionRole::Server),
        ("sentinels.info", OptionRole::Server),
        ("master.name", OptionRole::Server),
        ("database", OptionRole::Server),
    ],
    ..ConnectorDescriptor::new("redis")
};

impl ConnectorFactory for RedisFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        &DESCRIPTOR
    }

    fn option_tables(&self) -> Vec<OptionTable> {
        OPTION_TABLES.to_vec()
    }

    fn sink(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Sink>, ConnectorError> {
        options::RedisTable::new(table).map(holdfast_base::async_sink::sink)
    }
}
