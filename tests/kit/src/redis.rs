//! A private `redis-server` on loopback, which syncs every write. Redis's own `redis-cli` reads it.

use crate::daemon::Daemon;
use crate::wait::{self, LATER};
use anyhow::{Result, ensure};
use std::process::Command;
use tempfile::TempDir;

/// The password of every server.
pub const PASSWORD: &str = "open-sesame";

/// The server. Dropping it ends it and removes its files.
pub struct RedisServer {
    /// Its process.
    pub daemon: Daemon,
    /// Its port on 127.0.0.1.
    pub port: u16,
    _home: TempDir,
}

impl RedisServer {
    /// A new server with further lines of configuration. It is a sentinel if they begin with that word.
    ///
    /// # Errors
    /// If it is not installed or does not come up.
    pub fn start(settings: &str) -> Result<Self> {
        let port = crate::ports::free_port()?;
        let home = tempfile::Builder::new().prefix("holdfast-redis-").tempdir()?;
        let file = home.path().join("redis.conf");
        let mut command = Command::new("redis-server");
        command.arg(&file).current_dir(home.path());
        let mut text = format!("bind 127.0.0.1\nport {port}\nrequirepass {PASSWORD}\n{settings}\n");
        if settings.starts_with("sentinel") {
            command.arg("--sentinel");
        } else {
            text += &format!(
                "appendonly yes\nappendfsync always\nrepl-diskless-sync-delay 0\nmasterauth {PASSWORD}\n"
            );
        }
        std::fs::write(file, text)?;
        let server = Self {
            daemon: Daemon::start(command, home.path().join("server.log"))?,
            port,
            _home: home,
        };
        server.wait_for("PING", "PONG")?;
        Ok(server)
    }

    /// Runs `redis-cli` with these words, and returns the words of its output, separated by spaces.
    ///
    /// # Errors
    /// If the server is unreachable or answers with an error.
    pub fn call(&self, words: &str) -> Result<String> {
        let output = Command::new("redis-cli")
            .env("REDISCLI_AUTH", PASSWORD)
            .args(["-e", "-h", "127.0.0.1", "-p", &self.port.to_string()])
            .args(words.split(' '))
            .output()?;
        ensure!(output.status.success(), "{words}: {output:?}");
        Ok(String::from_utf8(output.stdout)?
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" "))
    }

    /// Repeats a call until its output contains `expected`.
    ///
    /// # Errors
    /// If it never does.
    pub fn wait_for(&self, words: &str, expected: &str) -> Result<()> {
        wait::until_true(words, LATER, || Ok(self.call(words)?.contains(expected)))
            .inspect_err(|_| self.daemon.report())
    }
}
