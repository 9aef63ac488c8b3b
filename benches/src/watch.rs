//! Watches a job from outside, Flink's or Holdfast's: the rows that its tasks print into the workers' output, and the files
//! that its sink commits.

use anyhow::{Result, ensure};
use holdfast_drill::rows::{self, CommittedRows, EmittedRows};
use holdfast_local::time::Timebase;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;
use test_kit::wait::{self, LATER, SOON};

/// What is seen of the job from outside.
pub struct Seen {
    /// Rows that tasks printed.
    pub emissions: EmittedRows,
    /// Rows in committed files.
    pub committed: CommittedRows,
    /// When committed files with rows appeared.
    pub commits: Vec<i64>,
}

/// A running watch; dropped, it ends.
pub struct Watch {
    seen: Arc<Mutex<Seen>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watch {
    /// Watches logs and a sink's directory; `parallelism` is that of the job.
    pub fn start(logs: Vec<PathBuf>, dir: PathBuf, parallelism: u64, since: Timebase) -> Self {
        Self::follow(logs, Some(dir), parallelism, since)
    }

    /// Watches the results that a job prints behind an exchange. It commits nothing.
    pub fn of_results(logs: Vec<PathBuf>, since: Timebase) -> Self {
        Self::follow(logs, None, 1, since)
    }

    fn follow(logs: Vec<PathBuf>, dir: Option<PathBuf>, parallelism: u64, since: Timebase) -> Self {
        let seen = Arc::new(Mutex::new(Seen {
            emissions: EmittedRows::default(),
            committed: CommittedRows::new(parallelism),
            commits: Vec::new(),
        }));
        let stop = Arc::new(AtomicBool::new(false));
        let (thread_seen, thread_stop) = (seen.clone(), stop.clone());
        let thread = std::thread::spawn(move || {
            let mut tails: Vec<(PathBuf, u64, Vec<u8>)> =
                logs.into_iter().map(|l| (l, 0, Vec::new())).collect();
            let mut files = dir.clone().map(CommittedFiles::new);
            let mut look = 0_u32;
            while !thread_stop.load(Ordering::Relaxed) {
                for tail in &mut tails {
                    let text = appended(tail).unwrap_or_default();
                    let mut seen = thread_seen.lock().unwrap_or_else(PoisonError::into_inner);
                    let read = |line| match dir {
                        Some(_) => Some((None, rows::printed(line)?)),
                        None => rows::printed_result(line).map(|(subtask, key)| (Some(subtask), key)),
                    };
                    for (subtask, number) in text.lines().filter_map(read) {
                        seen.emissions.take_from(subtask, since.now(), number);
                    }
                }
                if let Some(files) = files.as_mut().filter(|_| look.is_multiple_of(10)) {
                    let text = files.added();
                    let mut seen = thread_seen.lock().unwrap_or_else(PoisonError::into_inner);
                    text.lines().for_each(|line| seen.committed.line(line));
                    seen.commits.extend((!text.is_empty()).then(|| since.now()));
                }
                look = look.wrapping_add(1);
                sleep(Duration::from_millis(2));
            }
        });
        Self {
            seen,
            stop,
            thread: Some(thread),
        }
    }

    /// Fails unless the committed files have rows, and each of them once. Some may be missing during a commit.
    pub fn wait_exactly_once(&self) -> Result<()> {
        wait::until_true("every row committed once", SOON, || {
            self.with(|seen| {
                let [lost, doubled] = [seen.committed.lost(), seen.committed.doubled()];
                ensure!(lost + doubled == 0, "{lost} are lost and {doubled} duplicated");
                Ok(seen.committed.rows() > 0)
            })
        })
    }

    /// Runs `look` on what has been observed.
    pub fn with<T>(&self, look: impl FnOnce(&mut Seen) -> T) -> T {
        look(&mut self.seen.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

/// Reads what is appended to some logs.
pub struct Tails(Vec<(PathBuf, u64, Vec<u8>)>);

impl Tails {
    pub fn from_now(logs: &[PathBuf]) -> Result<Self> {
        let mut tails = Vec::new();
        for log in logs {
            tails.push((log.clone(), std::fs::metadata(log)?.len(), Vec::new()));
        }
        Ok(Self(tails))
    }

    /// The complete lines since the last call.
    pub fn appended(&mut self) -> Result<String> {
        self.0.iter_mut().map(appended).collect()
    }
}

/// Waits until rows are printed into at least `count` of the logs, and returns their indexes.
pub fn printing(logs: &[PathBuf], count: usize) -> Result<Vec<usize>> {
    let Tails(mut tails) = Tails::from_now(logs)?;
    let mut busy = BTreeSet::new();
    wait::until_true("workers that print", LATER, || {
        for (index, tail) in tails.iter_mut().enumerate() {
            busy.extend(appended(tail)?.contains("> +").then_some(index));
        }
        Ok(busy.len() >= count)
    })?;
    Ok(Vec::from_iter(busy))
}

/// The rows that the changes leave which a `print` sink with this identifier has logged, each with how often it is there.
/// Systems may differ in the updates on the way.
pub fn printed_rows(identifier: &str, logs: &[PathBuf]) -> Result<BTreeMap<String, i64>> {
    Ok(final_rows(identifier, &read_logs(logs)?))
}

/// The text of all `logs`.
pub fn read_logs(logs: &[PathBuf]) -> Result<String> {
    let mut text = String::new();
    for log in logs {
        text.push_str(&String::from_utf8_lossy(&std::fs::read(log)?));
        text.push('\n');
    }
    Ok(text)
}

/// The changes that a `print` sink with this identifier has logged: whether each adds its row, and the row.
fn printed_changes<'a>(identifier: &str, log: &'a str) -> impl Iterator<Item = (bool, &'a str)> {
    log.lines().filter_map(move |line| {
        // The subtask's number is missing if there is only one.
        let printed = line
            .strip_prefix(identifier)
            .filter(|rest| rest.starts_with([':', '>']))?;
        let (kind, row) = printed.split_once("> ")?.1.split_at_checked(2)?;
        Some((kind.starts_with('+'), row))
    })
}

/// As [`printed_rows`], from the text of the logs.
pub fn final_rows(identifier: &str, log: &str) -> BTreeMap<String, i64> {
    let mut rows = BTreeMap::new();
    for (adds, row) in printed_changes(identifier, log) {
        *rows.entry(row.to_owned()).or_default() += if adds { 1 } else { -1 };
    }
    rows.retain(|_, count| *count != 0);
    rows
}

/// As [`final_rows`] for upserts, which replace the row that has the same values in the columns `key`.
pub fn upserted_rows(identifier: &str, log: &str, key: &[usize]) -> BTreeMap<String, i64> {
    let mut rows = BTreeMap::new();
    for (adds, row) in printed_changes(identifier, log) {
        let values: Vec<_> = key.iter().map(|column| row.split(", ").nth(*column)).collect();
        rows.insert(values, adds.then_some(row));
    }
    let live = rows.into_values().flatten();
    live.map(|row| (row.to_owned(), 1)).collect()
}

/// The complete lines appended to a file since the last poll. A truncated file is read from its beginning.
fn appended((path, offset, rest): &mut (PathBuf, u64, Vec<u8>)) -> Result<String> {
    let length = std::fs::metadata(&*path)?.len();
    if length < *offset {
        (*offset, *rest) = (0, Vec::new());
    }
    if length == *offset {
        return Ok(String::new());
    }
    let mut file = std::fs::File::open(&*path)?;
    file.seek(SeekFrom::Start(*offset))?;
    *offset += file.take(8 << 20).read_to_end(rest)? as u64;
    let end = rest.iter().rposition(|b| *b == b'\n').map_or(0, |at| at + 1);
    let lines: Vec<u8> = rest.drain(..end).collect();
    Ok(String::from_utf8_lossy(&lines).into_owned())
}

/// The files that a sink commits into a directory.
pub struct CommittedFiles {
    dir: PathBuf,
    known: BTreeSet<String>,
}

impl CommittedFiles {
    pub fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            known: BTreeSet::new(),
        }
    }

    /// The text of those that have appeared since the last call.
    pub fn added(&mut self) -> String {
        let mut added = String::new();
        for entry in std::fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(['.', '_']) || self.known.contains(&name) {
                continue;
            }
            if let Ok(text) = std::fs::read_to_string(entry.path()) {
                added += &text;
                self.known.insert(name);
            }
        }
        added
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_log_that_is_begun_anew_is_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tm1.log");
        std::fs::write(&path, "drill:1> +I[1]\ndrill:2> +I[").unwrap();
        let mut tail = (path.clone(), 0, Vec::new());
        assert_eq!(appended(&mut tail).unwrap(), "drill:1> +I[1]\n");
        std::fs::write(&path, "+I[7]\n").unwrap();
        assert_eq!(appended(&mut tail).unwrap(), "+I[7]\n");
    }

    #[test]
    fn retracted_rows_and_other_queries_do_not_count() {
        let log = "q1:1> +I[7, 1]\nWARN something\nq1:2> +I[5]\nq1:1> -U[7, 1]\nq1:1> +U[7, 2]\nq11:1> +I[9]\nq1> +I[5]\n";
        let expected = [("[5]".to_owned(), 2), ("[7, 2]".to_owned(), 1)];
        assert_eq!(final_rows("q1", log), expected.into());
    }

    #[test]
    fn an_upsert_replaces_the_row_of_its_key() {
        let log = "q9> +I[7, 1]\nq9> +I[8, 1]\nq9> +U[7, 2]\nq9> +I[9, 1]\nq9> -D[9, 1]\nq9> -U[8, 1]\nq9> +U[8, 3]\n";
        let expected = [("[7, 2]".to_owned(), 1), ("[8, 3]".to_owned(), 1)];
        assert_eq!(upserted_rows("q9", log, &[0]), expected.into());
    }
}
