//! A long-running child process with a log file, which a test kills, freezes and starts again.

use crate::process;
use crate::wait::{self, LATER};
use anyhow::{Context, Result, anyhow, ensure};
use holdfast_local::logs;
use nix::sys::signal::Signal;
use std::fs::File;
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

/// Lines of the log that a failing test prints.
const LOG_TAIL_LINES: usize = 25;

/// Leads a daemon's process group, and ends it when its standard input closes, as it does however this program ends. The
/// input may name a directory to remove. SIGINT comes first, so that PostgreSQL frees its shared memory.
const WATCHDOG: &str =
    r#"trap '' HUP INT; read -r home; kill -INT 0; sleep 2; rm -rf -- "$home"; kill -KILL 0"#;

/// A server that the tests of one program share, in a `static`. The first test that needs it starts it.
pub(crate) struct SharedServer<T>(OnceLock<Result<T>>);

impl<T> SharedServer<T> {
    pub(crate) const fn new() -> Self {
        Self(OnceLock::new())
    }

    pub(crate) fn get(&self, start: impl FnOnce() -> Result<T>) -> Result<&T> {
        self.0
            .get_or_init(start)
            .as_ref()
            .map_err(|error| anyhow!("{error:#}"))
    }
}

/// A child process. It ends when it is dropped, or with this program.
#[derive(Debug)]
pub struct Daemon {
    command: Command,
    log: PathBuf,
    child: Child,
    watchdog: Child,
}

impl Daemon {
    /// Starts a command, and appends its output to `log`.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(mut command: Command, log: PathBuf) -> Result<Self> {
        let output = File::options().create(true).append(true).open(&log)?;
        let watchdog = Command::new("sh")
            .args(["-c", WATCHDOG])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        command
            .process_group(watchdog.id().cast_signed())
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let child = command
            .spawn()
            .with_context(|| format!("failed to start {command:?}"))?;
        Ok(Self {
            command,
            log,
            child,
            watchdog,
        })
    }

    /// Has the temporary directory `home` removed if this program ends without dropping the daemon.
    pub(crate) fn owning(self, home: &Path) -> Result<Self> {
        let mut input = self
            .watchdog
            .stdin
            .as_ref()
            .context("the watchdog has no input")?;
        input.write_all(home.as_os_str().as_encoded_bytes())?;
        Ok(self)
    }

    /// Waits until it accepts connections at a port of 127.0.0.1.
    ///
    /// # Errors
    /// With the end of its log, if it exits or takes too long.
    pub fn wait_listening(&mut self, port: u16) -> Result<()> {
        let waited = wait::until_true(format!("a server at port {port}"), 2 * LATER, || {
            Ok(!self.is_running() || TcpStream::connect(("127.0.0.1", port)).is_ok())
        });
        let tail = logs::tail(&self.log, LOG_TAIL_LINES);
        ensure!(self.is_running(), "{:?} has exited:\n{tail}", self.command);
        waited.context(tail)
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
        self.watchdog.kill().ok();
        self.watchdog.wait().ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_that_is_never_dropped_ends_with_its_files() -> Result<()> {
        let home = tempfile::tempdir()?;
        let mut command = Command::new("sleep");
        command.arg("600");
        let mut daemon = Daemon::start(command, home.path().join("log"))?.owning(home.path())?;
        daemon.kill();
        daemon.revive()?;
        assert!(daemon.is_running());
        // As the end of this program does.
        daemon.watchdog.stdin = None;
        wait::until_true("its end", LATER, || {
            Ok(!daemon.is_running() && !home.path().exists())
        })
    }
}
