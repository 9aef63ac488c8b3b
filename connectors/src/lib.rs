//! The registry of all connectors, and the small ones: `datagen`, `faker`, `nexmark`, `print` and `blackhole`. Each large
//! connector is a crate in a folder beside `src/`. All have Flink's names and options.
//!
//! Each connector has a factory and one line in `registry.rs`. A source's output is a function of its positions. A transactional
//! sink makes nothing visible before its committables are committed. Connectors know nothing else about checkpoints or the
//! cluster.

mod blackhole;
mod cdc;
mod collect;
mod datagen;
mod faker;
mod generator;
mod jdbc;
mod nexmark;
#[cfg(all(test, feature = "jdbc"))]
mod option_tests;
mod print;
mod references;
mod registry;
mod rotation;
#[cfg(test)]
mod tests;
mod truncation;

pub use holdfast_filesystem::is_result_of;
pub use registry::{registry, registry_with};
