//! Cuts Nexmark's events into slices, with one file for each table, slice and subtask.
//!
//! A row's first column chooses its file, as a key chooses a Kafka partition. So the bids of an auction arrive in the same order
//! in every run, and a query emits the same updates however fast each subtask is.

use crate::nexmark::input::NexmarkTable::{Auction, Bid, Person};
use crate::nexmark::input::{NexmarkInput, NexmarkTable};
use crate::random::roll;
use anyhow::{Context, Result};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::xxh3_64;

/// The parallelism of the jobs.
pub const SUBTASKS: usize = 2;
/// In the order in which a job gets them: a bid refers to an auction and a person.
pub const TABLES: [NexmarkTable; 3] = [Person, Auction, Bid];

/// The files of all slices.
pub struct SlicedInput {
    /// The same events, in one file for each table.
    pub whole: NexmarkInput,
    pub slices: u64,
    directory: PathBuf,
    /// The rows that each subtask gets of each table, in all slices together.
    shares: Vec<[u64; SUBTASKS]>,
}

impl SlicedInput {
    /// Cuts the events unless an earlier run has, and reads the files into the page cache.
    pub fn cut(whole: NexmarkInput, slices: u64) -> Result<Self> {
        let mut input = Self {
            directory: whole.directory().with_extension(format!("{slices}-slices")),
            whole,
            slices,
            shares: Vec::new(),
        };
        if !input.directory.exists() {
            input.write()?;
        }
        for table in TABLES {
            let mut rows = [0; SUBTASKS];
            for slice in 0..slices {
                for (subtask, rows) in rows.iter_mut().enumerate() {
                    let path = input.directory.join(file_name(table, slice, subtask));
                    let mut file = BufReader::with_capacity(1 << 20, File::open(path)?);
                    while file.skip_until(b'\n')? > 0 {
                        *rows += 1;
                    }
                }
            }
            input.shares.push(rows);
        }
        Ok(input)
    }

    /// The files are synced, so that no checkpoint waits for them.
    fn write(&self) -> Result<()> {
        let staged = tempfile::tempdir_in(self.directory.parent().context("the input has no directory")?)?;
        for table in TABLES {
            std::fs::create_dir(staged.path().join(table.name()))?;
            let text = std::fs::read_to_string(self.whole.directory().join(table.name()).join("0.csv"))?;
            let lines: Vec<&str> = text.lines().collect();
            for (slice, lines) in (0..).zip(lines.chunks(self.rows(table) as usize)) {
                for subtask in 0..SUBTASKS {
                    let mut file = File::create(staged.path().join(file_name(table, slice, subtask)))?;
                    writeln!(file, "{}", lines_of_subtask(lines, subtask)?.join("\n"))?;
                    file.sync_all()?;
                }
            }
        }
        Ok(std::fs::rename(staged.keep(), &self.directory)?)
    }

    /// The rows of a table in one slice.
    pub fn rows(&self, table: NexmarkTable) -> u64 {
        self.whole.rows(table) / self.slices
    }

    /// Whether these are the numbers of rows in the subtasks' files of some table.
    pub fn is_share(&self, rows: &[u64]) -> bool {
        self.shares.iter().any(|share| share.as_slice() == rows)
    }

    /// Links a table's files of one slice into the table's folder below `monitored`.
    pub fn publish(&self, table: NexmarkTable, slice: u64, monitored: &Path) -> Result<()> {
        for name in (0..SUBTASKS).map(|subtask| file_name(table, slice, subtask)) {
            std::fs::hard_link(self.directory.join(&name), monitored.join(&name))?;
        }
        Ok(())
    }
}

fn file_name(table: NexmarkTable, slice: u64, subtask: usize) -> String {
    format!("{}/{slice}-{subtask}.csv", table.name())
}

/// The subtask that reads a monitored file with this first line.
fn reader_of(first_line: &str) -> usize {
    (xxh3_64(first_line.as_bytes()) % SUBTASKS as u64) as usize
}

/// The lines of a subtask's file. The first line that sends the file to that subtask moves to the front, which the watermark's
/// delay allows. A subtask without a file would hold event time back, and no window would fire.
fn lines_of_subtask<'a>(lines: &[&'a str], subtask: usize) -> Result<Vec<&'a str>> {
    let mut own = Vec::new();
    for line in lines {
        let key: u64 = line.split(',').next().unwrap_or_default().parse()?;
        if roll(key, 0, SUBTASKS as u64) == subtask as u64 {
            own.push(*line);
        }
    }
    let first = own.iter().position(|line| reader_of(line) == subtask);
    let first = first.context("a slice has too few rows for each subtask: raise --events")?;
    own[..=first].rotate_right(1);
    Ok(own)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn each_line_and_each_key_goes_to_one_subtask() -> Result<()> {
        let lines: Vec<String> = (0..1000).map(|row| format!("{},{row}", row % 37)).collect();
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        let mut all = Vec::new();
        let mut keys = 0;
        for subtask in 0..SUBTASKS {
            let own = lines_of_subtask(&lines, subtask)?;
            assert_eq!(reader_of(own[0]), subtask);
            assert!(own[1..].is_sorted_by_key(|line| lines.iter().position(|other| other == line)));
            keys += BTreeSet::from_iter(own.iter().map(|line| line.split(',').next())).len();
            all.extend(own);
        }
        assert_eq!((keys, all.len()), (37, lines.len()));
        assert_eq!(BTreeSet::from_iter(all), BTreeSet::from_iter(lines));
        Ok(())
    }
}
