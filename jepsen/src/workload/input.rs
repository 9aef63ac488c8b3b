//! The input of the workload `files`: as many files as sources have splits, each with its share of the numbers in their order.
//! They appear one after the other and grow while the job reads them; now and then the end of a line comes later than the
//! rest of it, and each file stands still for a while again and again.

use super::sql::SPLITS;
use anyhow::{Context, Result, anyhow};
use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Between two turns of the writer.
const TURN: Duration = Duration::from_millis(25);
/// Turns for which a file stands still: long enough to be at its end for a source that polls every 100 ms.
const PAUSE: usize = 16;
/// Each file appears so much later than the one before it, in milliseconds.
const LATER_MS: u64 = 150;

/// Files that a thread writes until all numbers are there, or until this is dropped.
pub(super) struct Input {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<std::io::Result<()>>>,
}

#[derive(Default)]
struct Shared {
    stopped: AtomicBool,
    written: AtomicU64,
}

impl Input {
    /// Begins to write the numbers below `rows`, `rate` of them a second.
    ///
    /// # Errors
    /// If the directory cannot be made, or there is no thread.
    pub(super) fn begin(dir: &Path, rows: u64, rate: u64) -> Result<Self> {
        std::fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
        let shared = Arc::new(Shared::default());
        let (files, mine) = (files(dir), shared.clone());
        let writer = move || write(files, rows, rate, &mine);
        let thread = std::thread::Builder::new()
            .name("input".to_owned())
            .spawn(writer)?;
        Ok(Self {
            shared,
            thread: Some(thread),
        })
    }

    /// Numbers that were written so far, in whole lines or not.
    ///
    /// # Errors
    /// If writing has failed.
    pub(super) fn written(&mut self) -> Result<u64> {
        if self.thread.as_ref().is_some_and(JoinHandle::is_finished)
            && let Some(thread) = self.thread.take()
        {
            let ended = thread
                .join()
                .map_err(|_| anyhow!("the writer of the input broke"))?;
            ended.context("the input cannot be written")?;
        }
        Ok(self.shared.written.load(Ordering::SeqCst))
    }
}

impl Drop for Input {
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// A file and what is still to be written into it.
struct Growing {
    path: PathBuf,
    next: u64,
    /// The end of the last line.
    rest: String,
    turn: usize,
}

fn files(dir: &Path) -> Vec<Growing> {
    let file = |first| Growing {
        path: dir.join(format!("in-{first:02}.csv")),
        next: first,
        rest: String::new(),
        turn: usize::try_from(first).unwrap_or(0),
    };
    (0..SPLITS).map(file).collect()
}

impl Growing {
    /// Appends this file's numbers below `until`, and answers how many there were.
    fn grow(&mut self, until: u64) -> std::io::Result<u64> {
        let mut text = std::mem::take(&mut self.rest);
        let mut count = 0;
        while self.next < until {
            let _ = writeln!(text, "{}", self.next);
            self.next += SPLITS;
            count += 1;
        }
        self.turn += 1;
        // Nothing is left for later in every fourth turn.
        self.rest = text.split_off(text.len().saturating_sub(self.turn % 4));
        if !text.is_empty() {
            let mut file = OpenOptions::new().create(true).append(true).open(&self.path)?;
            file.write_all(text.as_bytes())?;
        }
        Ok(count)
    }

    fn is_complete(&self, rows: u64) -> bool {
        self.next >= rows && self.rest.is_empty()
    }
}

fn write(mut files: Vec<Growing>, rows: u64, rate: u64, shared: &Shared) -> std::io::Result<()> {
    let begun = Instant::now();
    let mut turn = 0;
    while !files.iter().all(|file| file.is_complete(rows)) && !shared.stopped.load(Ordering::SeqCst) {
        let passed_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        for (index, (file, late_ms)) in files.iter_mut().zip((0..).step_by(LATER_MS as usize)).enumerate() {
            if (turn / PAUSE + index).is_multiple_of(4) {
                continue;
            }
            let due = passed_ms.saturating_sub(late_ms).saturating_mul(rate) / 1000;
            shared
                .written
                .fetch_add(file.grow(due.min(rows))?, Ordering::SeqCst);
        }
        turn += 1;
        std::thread::sleep(TURN);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_number_is_written_once_and_in_its_file_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let mut input = Input::begin(dir.path(), 1003, 1_000_000).unwrap();
        while input.thread.is_some() {
            input.written().unwrap();
            std::thread::sleep(TURN);
        }
        assert_eq!(input.written().unwrap(), 1003);
        let mut all = Vec::new();
        for first in 0..SPLITS {
            let text = std::fs::read_to_string(dir.path().join(format!("in-{first:02}.csv"))).unwrap();
            assert!(text.ends_with('\n'));
            let numbers: Vec<u64> = text.lines().map(|line| line.parse().unwrap()).collect();
            assert!(numbers.is_sorted() && numbers.iter().all(|n| n % SPLITS == first));
            all.extend(numbers);
        }
        all.sort_unstable();
        assert!(all.into_iter().eq(0..1003));
    }

    #[test]
    fn half_a_line_is_finished_later() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = files(dir.path()).swap_remove(0);
        let mut seen = Vec::new();
        for until in [200, 200, 200, 200] {
            file.grow(until).unwrap();
            seen.push(std::fs::read_to_string(&file.path).unwrap());
        }
        assert!(seen[0].ends_with("192") && seen[3].ends_with("192\n"), "{seen:?}");
        assert!(file.is_complete(200));
    }
}
