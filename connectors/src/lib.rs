//! The connectors: `filesystem`, `kafka`, `jdbc`, `datagen`, `nexmark`, `print` and `blackhole`, with Flink's names and options.
//!
//! Sources are a pure function of their positions. Sinks make nothing visible before their committables are committed.
//! Nothing here knows of checkpoints beyond that, nor of the cluster.

mod buffer_limit;
mod collect;
mod factory;
mod file;
mod generate;
#[cfg(feature = "jdbc")]
mod jdbc;
#[cfg(not(feature = "jdbc"))]
mod jdbc {
    mod factory;
    pub(crate) use factory::JdbcFactory;
}
mod kafka;
mod plain;
mod references;
mod registry;
mod snapshot_rows;
mod steady;
#[cfg(test)]
mod testing;

pub use file::is_result_of;
pub use registry::{registry, registry_with};
