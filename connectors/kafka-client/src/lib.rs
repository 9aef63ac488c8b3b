//! A narrow Kafka client: what a stream processor needs that keeps positions and partitions itself. No consumer groups, no
//! threads; a transaction can be ended by any process that knows its identity.
//!
//! The messages' code comes from the crate `kafka-protocol`. What is read and written for each row, the record batches, is
//! done here, without a copy of a record.

mod cluster;
mod compression;
mod configs;
mod connection;
mod cursor;
mod error;
mod groups;
mod legacy;
mod oauth;
mod produce;
mod read;
mod records;
mod sasl;
mod security;
mod transaction;

pub use cluster::{Cluster, Partition, Topic, TopicId, pause};
pub use compression::Compression;
pub use configs::TopicConfig;
pub use connection::Settings;
pub use cursor::Cursor;
pub use error::Error;
pub use groups::Committed;
pub use holdfast_runtime::tls::{ClientTls as Tls, StoreSource as Store};
pub use kafka_protocol::ResponseError;
pub use oauth::TokenSource;
pub use produce::{Outbound, Produced, partition_of};
pub use read::{At, EpochEnd, FetchLimits, FetchResult, Fetched, Start};
pub use records::{Batch, BatchBuilder, Producer, Record, batches, put_headers};
pub use sasl::Sasl;
pub use transaction::Identity;
