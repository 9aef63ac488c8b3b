//! The arguments that choose and place the two systems of a benchmark over files.

use super::{Flink, Holdfast, Setup};
use crate::output::ResultFormat;
use anyhow::{Context, Result};
use std::path::PathBuf;

/// Which builds of Holdfast and Flink run, and where.
#[derive(Debug, clap::Args)]
pub struct SystemArgs {
    /// Holdfast alone, for a profiler.
    #[arg(long)]
    pub alone: bool,
    /// Holdfast's binary; by default the workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// The Flink to fetch, unless FLINK_JARS names a folder with its jars.
    #[arg(long, default_value = "2.3.0")]
    flink_version: String,
    /// Flink takes this port and the next.
    #[arg(long, default_value_t = 24591)]
    flink_port: u16,
    /// Where Flink is installed, and where input, state and logs go: 6 GB, or six times the state if that is more.
    #[arg(long, default_value = "target/peers/stateful")]
    work: PathBuf,
    /// Format of the results.
    #[arg(long, value_enum, default_value_t)]
    pub output: ResultFormat,
}

impl SystemArgs {
    /// Makes the directory of `--work`.
    ///
    /// # Errors
    /// If it cannot be made.
    pub fn work_directory(&self) -> Result<PathBuf> {
        holdfast_local::launcher::create_dir(&self.work).context("invalid --work")
    }

    /// Starts Holdfast.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start_holdfast(&self, setup: &Setup<'_>) -> Result<Holdfast> {
        let absolute = |path: &PathBuf| path.canonicalize().with_context(|| path.display().to_string());
        Holdfast::start(setup, self.binary.as_ref().map(absolute).transpose()?)
    }

    /// Starts Flink.
    ///
    /// # Errors
    /// If it cannot be installed, or does not come up.
    pub fn start_flink(&self, setup: &Setup<'_>) -> Result<Flink> {
        Flink::start(setup, "setup-one", &self.flink_version, self.flink_port)
    }
}
