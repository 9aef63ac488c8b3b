//! Whether cost grows with age: a soak of one cluster, and tables with many files and partitions.

mod jobs;
mod level;
pub mod soak;
pub mod tables;
mod workers;
