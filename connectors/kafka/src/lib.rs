//! The `kafka` and `upsert-kafka` connectors. A slot thread never waits for a broker: requests run in tasks on the IO pool.
//!
//! Reading: `source` (options), `start` (starting offsets), `fetcher` (task), `reader` (slot thread), `rows` (records to
//! columns), `group` (committed offsets), `snapshots` (Debezium's repeated snapshots), `extents` (for a takeover).
//!
//! Writing: `sink` (options), `writer` (slot thread), `sender` (task), `sender_status` (shared by the two),
//! `key_partitions` (state), and for transactions `transactional_ids` and `commit`.

mod backlog;
mod check;
mod commit;
mod edits;
mod errors;
mod extents;
mod factory;
mod failed_record;
mod fetcher;
mod group;
mod kerberos_login;
mod key_partitions;
mod lag;
mod loss_numbers;
mod metadata;
mod msk_login;
mod option_tables;
mod outgoing;
mod position;
mod properties;
mod reader;
mod replay;
mod rows;
mod sender;
mod sender_status;
mod sink;
mod snapshots;
mod source;
mod start;
mod table;
mod transactional_ids;
mod writer;

#[cfg(feature = "fuzzing")]
pub use position::kafka_position;

pub use factory::{KAFKA, KafkaFactory, UPSERT_KAFKA};
pub use option_tables::OPTION_TABLES;
use sink::KafkaSink;
use source::KafkaSource;

#[cfg(test)]
mod tests;
