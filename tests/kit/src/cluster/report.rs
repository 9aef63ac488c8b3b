//! What a failing test prints: the tail of every log.

use super::Cluster;
use anyhow::Result;
use holdfast_local::logs;
use std::path::PathBuf;
use tempfile::TempDir;

/// Lines of every log that a failing test prints.
const LOG_TAIL_LINES: usize = 40;

impl Cluster {
    /// Prints the tail of every log.
    pub fn report(&self) {
        println!("==== {}: logs of {}", self.name, self.home().display());
        if let Ok(text) = std::fs::read_to_string(self.dir().join("cluster.json")) {
            println!("---- cluster.json\n{}", text.trim_end());
        }
        let mut paths = vec![self.home().join("up.log")];
        if let Ok(file) = self.file() {
            paths.extend(file.processes.into_iter().filter_map(|p| p.log));
        }
        for log in paths {
            let tail = logs::tail(&log, LOG_TAIL_LINES);
            println!("---- {}\n{}", log.display(), tail.trim_end());
        }
        println!("==== end of logs");
    }

    /// What `up` has printed so far.
    ///
    /// # Errors
    /// If its log cannot be read.
    pub fn printed(&self) -> Result<String> {
        Ok(std::fs::read_to_string(self.home().join("up.log"))?)
    }

    /// Ends every process and leaves the directory, logs and data, where it is.
    pub fn keep(&mut self) -> Option<PathBuf> {
        self.kill_all().ok();
        self.home.take().map(TempDir::keep)
    }

    pub(super) fn keep_and_report(&mut self) {
        self.report();
        if let Some(home) = self.keep() {
            println!("==== {}: kept {}", self.name, home.display());
        }
    }
}
