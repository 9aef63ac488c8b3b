//! The arguments that the benchmarks over the size of state share.

use anyhow::{Context, Result};
use std::path::PathBuf;

/// Which systems are measured, and where.
#[derive(Debug, clap::Args)]
pub struct SizeArgs {
    /// Holdfast's state backends; each is measured separately.
    #[arg(long, value_delimiter = ',', default_value = "hashmap")]
    pub backends: Vec<String>,
    /// The Flink to fetch, unless it is in `--work` or FLINK_JARS names a folder with its jars.
    #[arg(long, default_value = "2.3.0")]
    pub flink_version: String,
    /// The directory for Flink, the input and both systems' files.
    #[arg(long, default_value = "target/peers")]
    work: PathBuf,
}

impl SizeArgs {
    /// Creates the directory of `--work`, and returns its canonical path.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn work_directory(&self) -> Result<PathBuf> {
        holdfast_local::launcher::create_dir(&self.work).context("invalid --work")
    }
}
