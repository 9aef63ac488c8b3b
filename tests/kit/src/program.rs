//! A helper program that answers each line of their input with a line of JSON.

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

/// Timeout of a response; longer than that of `KafkaLoad.java`, which reports what is missing.
const ANSWER: Duration = Duration::from_secs(180);

/// A running program. Dropping it kills it.
pub struct Program {
    child: Child,
    answers: Receiver<String>,
    log: PathBuf,
}

impl Program {
    /// Starts it with its standard error in `log`.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(command: &mut Command, log: PathBuf) -> Result<Self> {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(&log)?);
        let mut child = command
            .spawn()
            .with_context(|| format!("cannot start {command:?}"))?;
        let lines = BufReader::new(child.stdout.take().context("no output")?).lines();
        let (sender, answers) = mpsc::channel();
        std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Ok(Self { child, answers, log })
    }

    /// Sends a line and waits for the response.
    ///
    /// # Errors
    /// If the program ends or stays silent.
    pub fn ask<T: DeserializeOwned>(&mut self, line: &str) -> Result<T> {
        let unanswered = || format!("no answer to `{line}`; see {}", self.log.display());
        writeln!(self.child.stdin.as_mut().context("no input")?, "{line}").with_context(unanswered)?;
        let answer = self.answers.recv_timeout(ANSWER).with_context(unanswered)?;
        serde_json::from_str(&answer).context(answer)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
