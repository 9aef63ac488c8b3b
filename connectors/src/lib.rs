//! The connectors: `filesystem`, `kafka`, `upsert-kafka`, `jdbc`, `datagen`, `nexmark`, `print` and `blackhole`, with Flink's
//! names and options.
//!
//! Each connector has a folder with a factory (`factory.rs`) and one line in `registry.rs`. A source's output is a function
//! of its positions. A transactional sink makes nothing visible before its committables are committed. Connectors know
//! nothing else about checkpoints or the cluster.

mod blackhole;
mod buffer_limit;
#[cfg(feature = "jdbc")]
mod cdc;
#[cfg(not(feature = "jdbc"))]
mod cdc {
    mod factory;
    pub(crate) use factory::{MySqlCdcFactory, PostgresCdcFactory};
}
mod collect;
mod datagen;
mod elasticsearch;
mod factory;
mod faker;
mod filesystem;
mod generator;
mod iceberg;
#[cfg(feature = "jdbc")]
mod jdbc;
mod nexmark;
#[cfg(not(feature = "jdbc"))]
mod jdbc {
    mod factory;
    pub(crate) use factory::JdbcFactory;
}
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod kafka;
mod monotonic_time;
mod print;
mod redis;
mod references;
mod registry;
mod snapshot_rows;
#[cfg(test)]
mod testing;

pub use filesystem::is_result_of;
pub use registry::{registry, registry_with};
