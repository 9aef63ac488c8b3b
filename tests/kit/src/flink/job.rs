//! The job of `tests/java/CountingJob.java`: its jar, what its subtasks report, and the check of its output.

use super::{JVM_DEADLINE, JVM_FLAGS};
use crate::binary;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Subtasks that count.
pub const PARALLELISM: usize = 2;
/// Enough keys for each subtask to have some.
const KEYS: u64 = 16;

/// What a subtask reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SubtaskEventKind {
    /// It has processed its first row since it was deployed.
    Started,
    /// The JobManager has stored a checkpoint in ZooKeeper.
    Completed,
}

/// One line of the job's events file.
#[derive(Debug, Clone, Copy, Deserialize)]
pub struct SubtaskEvent {
    /// What happened.
    pub kind: SubtaskEventKind,
    /// The subtask's index.
    pub subtask: usize,
    /// The checkpoint that was restored (0 for none) or completed.
    pub checkpoint: u64,
    /// When it happened.
    pub unix_ms: u64,
}

/// The files of one job.
#[derive(Debug)]
pub struct CountingJob {
    jar: PathBuf,
    output: PathBuf,
    events: PathBuf,
}

impl CountingJob {
    /// Compiles the job into `dir`.
    pub(super) fn compile(dir: &Path, flink_jars: &Path) -> Result<Self> {
        let job = Self {
            jar: dir.join("counting.jar"),
            output: dir.join("output"),
            events: dir.join("events.jsonl"),
        };
        let classes = dir.join("classes");
        let mut javac = Command::new("javac");
        javac
            .args(JVM_FLAGS.map(|flag| format!("-J{flag}")))
            .args(["-proc:none", "-cp"])
            .arg(flink_jars.join("*"))
            .arg("-d")
            .arg(&classes)
            .arg(binary::workspace().join("tests/java/CountingJob.java"));
        binary::run_command(javac, "javac".into(), JVM_DEADLINE)?.expect_code(0)?;
        let mut jar = Command::new("jar");
        jar.args(["--create", "--main-class", "CountingJob", "--file"])
            .arg(&job.jar)
            .arg("-C")
            .arg(&classes)
            .arg(".");
        binary::run_command(jar, "jar".into(), JVM_DEADLINE)?.expect_code(0)?;
        fs::write(&job.events, "")?;
        Ok(job)
    }

    /// The jar and the job's arguments, for `flink run`.
    pub(super) fn arguments(&self) -> Vec<String> {
        let paths = [&self.jar, &self.output, &self.events].map(|path| path.display().to_string());
        paths.into_iter().chain([KEYS.to_string()]).collect()
    }

    /// The events of one kind so far, in order.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn events(&self, kind: SubtaskEventKind) -> Result<Vec<SubtaskEvent>> {
        let text = fs::read_to_string(&self.events)?;
        let mut events = Vec::new();
        for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
            events.push(serde_json::from_str::<SubtaskEvent>(line).with_context(|| line.to_owned())?);
        }
        events.retain(|event| event.kind == kind);
        Ok(events)
    }

    /// The first start of each subtask from `unix_ms` on, or `None` while one has not started.
    ///
    /// # Errors
    /// As [`Self::events`].
    pub fn starts_since(&self, unix_ms: u64) -> Result<Option<Vec<SubtaskEvent>>> {
        let starts = self.events(SubtaskEventKind::Started)?;
        let first_of = |subtask| {
            let mut recent = starts.iter().filter(|start| start.unix_ms >= unix_ms);
            recent.find(|start| start.subtask == subtask).copied()
        };
        Ok((0..PARALLELISM).map(first_of).collect())
    }

    /// How often the job has restarted. The shuffle makes it one failover region, so the subtasks restart together.
    ///
    /// # Errors
    /// As [`Self::events`].
    pub fn restarts(&self) -> Result<usize> {
        let starts = self.events(SubtaskEventKind::Started)?;
        let starts_of = |subtask| starts.iter().filter(|start| start.subtask == subtask).count();
        let most = (0..PARALLELISM).map(starts_of).max().unwrap_or(0);
        Ok(most.saturating_sub(1))
    }

    /// The ids of the checkpoints whose completion a subtask has heard of.
    ///
    /// # Errors
    /// As [`Self::events`].
    pub fn checkpoints(&self) -> Result<BTreeSet<u64>> {
        let completions = self.events(SubtaskEventKind::Completed)?;
        Ok(completions.iter().map(|event| event.checkpoint).collect())
    }

    /// Checks the committed files of a job that has stopped, and returns their number of rows.
    pub(super) fn check_output(&self) -> Result<u64> {
        let mut text = String::new();
        for entry in fs::read_dir(&self.output)? {
            let entry = entry?;
            if !entry.file_name().to_string_lossy().starts_with('.') {
                text += &fs::read_to_string(entry.path())?;
            }
        }
        check_exactly_once(&text)
    }
}

/// Requires each number from 0 to the greatest once, with the count that its key had reached.
fn check_exactly_once(text: &str) -> Result<u64> {
    let mut rows: Vec<(u64, u64)> = Vec::new();
    for line in text.lines() {
        let (number, count) = line
            .split_once(',')
            .with_context(|| format!("invalid row '{line}'"))?;
        rows.push((number.parse()?, count.parse()?));
    }
    ensure!(!rows.is_empty(), "the job has committed no rows");
    rows.sort_unstable();
    for (expected, &(number, count)) in (0..).zip(&rows) {
        ensure!(number >= expected, "row {number} is duplicated");
        ensure!(number == expected, "row {expected} is lost");
        let right = number / KEYS + 1;
        ensure!(count == right, "row {number} has the count {count}, not {right}");
    }
    Ok(rows.len() as u64)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn lost_rows_duplicates_and_wrong_state_are_found() {
        assert_eq!(check_exactly_once("1,1\n0,1\n2,1\n").unwrap(), 3);
        for (text, finding) in [
            ("", "no rows"),
            ("0,1\n2,1\n", "row 1 is lost"),
            ("0,1\n1,1\n1,1\n", "row 1 is duplicated"),
            ("0,1\n1,2\n", "row 1 has the count 2"),
        ] {
            let error = check_exactly_once(text).unwrap_err().to_string();
            assert!(error.contains(finding), "{error}");
        }
    }
}
