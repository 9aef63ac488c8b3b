//! The connectors: `filesystem`, `kafka`, `jdbc`, `datagen`, `nexmark`, `print` and `blackhole`, with Flink's names and options.
//!
//! Sources are a pure function of their positions. Sinks make nothing visible before their committables are committed.
//! Nothing here knows of checkpoints beyond that, nor of the cluster.

mod buffer_limit;
mod collect;
mod file;
mod format;
mod generate;
#[cfg(feature = "jdbc")]
mod jdbc;
mod kafka;
mod options;
mod plain;
mod references;
mod registry;
mod snapshot_rows;
mod steady;

pub use file::{first_rows, is_result_of};
#[cfg(feature = "fuzz")]
pub use format::fuzz;
pub use registry::{registry, registry_with};
