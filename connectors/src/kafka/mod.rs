//! `kafka` and `upsert-kafka`: topics as tables. A slot thread never waits for a broker: reading and writing go on in tasks of
//! their own, on threads that all Kafka tables of the process share.
//!
//! Reading: `source` (options), `start` (first offsets), `fetcher` (task), `reader` (slot), `rows` (records to columns), `group`
//! (committed offsets).
//! Writing: `sink` (options), `writer` (slot), `outbox`, `sender` (task), and for transactions `names` and `commit`.

mod backlog;
mod client;
mod commit;
mod factory;
mod fetcher;
mod group;
mod metadata;
mod names;
mod outbox;
mod outgoing;
mod position;
mod reader;
mod replay;
mod rows;
mod sender;
mod sink;
mod source;
mod start;
mod table;
mod threads;
mod writer;

pub(crate) use factory::{KafkaFactory, UpsertKafkaFactory};
use sink::KafkaSink;
use source::KafkaSource;

#[cfg(test)]
mod tests;
