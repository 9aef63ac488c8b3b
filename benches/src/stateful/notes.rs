//! The input of a `GROUP BY` whose state is far larger than memory: files that fill the state, and files that change it.

use super::input::roll;
use anyhow::{Context, Result};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

/// Letters of a note. A key keeps two notes.
const NOTE_BYTES: usize = 300;
/// About what a key takes in a checkpoint.
pub const KEY_BYTES: u64 = 2 * NOTE_BYTES as u64 + 50;
/// Notes are cut from this many random letters.
const LETTERS: u64 = 16 << 20;
/// Files of a phase. Flink reads each with one subtask.
const FILES: u64 = 4;

/// Which keys the rows of a phase have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Keys {
    /// Each once.
    All,
    /// Each with the same probability.
    Uniform,
    /// The nth with a probability of about 1/n: Zipf's law.
    Skewed,
}

impl Keys {
    fn of_row(self, row: u64, keys: u64) -> u64 {
        match self {
            Self::All => row % keys,
            Self::Uniform => roll(row, 0, keys),
            Self::Skewed => {
                (keys as f64).powf(roll(row, 0, 1 << 52) as f64 / (1_u64 << 52) as f64) as u64 - 1
            }
        }
    }
}

/// Writes the files of one phase after the other.
pub struct Notes {
    directory: PathBuf,
    keys: u64,
    letters: Vec<u8>,
    written_rows: u64,
}

impl Notes {
    /// For a state with the given number of keys.
    #[must_use]
    pub fn new(directory: &Path, keys: u64) -> Self {
        Self {
            directory: directory.to_owned(),
            keys,
            letters: (0..LETTERS).map(|at| b'a' + roll(at, 1, 26) as u8).collect(),
            written_rows: 0,
        }
    }

    /// Writes `rows` rows. They are synced, so that no checkpoint waits for them.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn write(&mut self, keys: Keys, rows: u64) -> Result<Vec<PathBuf>> {
        let first = self.written_rows;
        self.written_rows += rows;
        let write = |path: &Path, file: u64| {
            let mut out = BufWriter::with_capacity(1 << 20, File::create(path)?);
            for row in first + rows * file / FILES..first + rows * (file + 1) / FILES {
                let note = roll(row, 2, LETTERS - NOTE_BYTES as u64) as usize;
                write!(out, "{},", roll(keys.of_row(row, self.keys), 3, 1 << 62))?;
                out.write_all(&self.letters[note..note + NOTE_BYTES])?;
                out.write_all(b"\n")?;
            }
            out.into_inner()?.sync_all()
        };
        let written = (0..FILES).map(|file| {
            let path = self.directory.join(format!("{first}-{file}.csv"));
            write(&path, file).with_context(|| path.display().to_string())?;
            Ok(path)
        });
        written.collect()
    }
}

/// The script, in one line, over the files that appear in a directory.
#[must_use]
pub fn script(watched: &Path, is_flink: bool) -> String {
    let flink_settings = "SET 'execution.checkpointing.incremental' = 'true'; \
        SET 'state.backend.rocksdb.use-bloom-filter' = 'true'; \
        SET 'state.backend.rocksdb.memory.partitioned-index-filters' = 'true'; ";
    format!(
        "{}SET 'state.backend.type' = 'rocksdb'; \
         CREATE TABLE notes (bidder BIGINT, note STRING) WITH \
         ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv', 'source.monitor-interval' = '1 s'); \
         CREATE TABLE results (bidder BIGINT, notes BIGINT, first_note STRING, last_note STRING) \
         WITH ('connector' = 'blackhole'); \
         INSERT INTO results SELECT bidder, COUNT(*), MIN(note), MAX(note) FROM notes GROUP BY bidder",
        if is_flink { flink_settings } else { "" },
        watched.display()
    )
}
