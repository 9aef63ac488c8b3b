//! A long-running child process with a log file, which a test kills, freezes and starts again.

use crate::process;
use anyhow::{Context, Result, ensure};
use holdfast_local::logs;
use nix::sys::signal::Signal;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// Lines of the log that a failing test prints.
const LOG_TAIL_LINES: usize = 25;

/// A child process. Dropping it kills it.
#[derive(Debug)]
pub struct Daemon {
    command: Command,
    log: PathBuf,
    child: Child,
}

impl Daemon {
    /// Starts a command, and appends its output to `log`.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(mut command: Command, log: PathBuf) -> Result<Self> {
        let output = File::options().create(true).append(true).open(&log)?;
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let child = command
            .spawn()
            .with_context(|| format!("failed to start {command:?}"))?;
        Ok(Self { command, log, child })
    }

    /// The operating system's number of the process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGKILL, and waits for the process's end.
    pub fn kill(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// If the process has exited.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        ensure!(self.is_running(), "it has exited; see {}", self.log.display());
        process::send(i32::try_from(self.child.id())?, signal)
    }

    /// Whether the process has not exited. A frozen one has not.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Starts the command again if its process has exited, as a deployment would.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn revive(&mut self) -> Result<()> {
        if !self.is_running() {
            self.child = self.command.spawn()?;
        }
        Ok(())
    }

    /// The whole log.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn log_text(&self) -> Result<String> {
        std::fs::read_to_string(&self.log).with_context(|| self.log.display().to_string())
    }

    /// Prints the end of the log.
    pub fn report(&self) {
        let tail = logs::tail(&self.log, LOG_TAIL_LINES);
        eprintln!("---- {}\n{}", self.log.display(), tail.trim_end());
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.kill();
    }
}
