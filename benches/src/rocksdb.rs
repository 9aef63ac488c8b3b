//! A `GROUP BY` on RocksDB with state of ten times its memory: rows per CPU-second with new, uniform and skewed keys.

use crate::rounds::Bench;
use crate::system::{PeerArgs, RATE, Setup, System};
use crate::usage::memory_mb;
use anyhow::{Context, Result};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

const FLINK_SETTINGS: &str = "execution.checkpointing.incremental: true
state.backend.rocksdb.use-bloom-filter: true
state.backend.rocksdb.memory.partitioned-index-filters: true
rest.cache.checkpoint-statistics.timeout: 100 ms";
/// Letters of a note. A key keeps two notes.
const NOTE_BYTES: usize = 300;
/// About what a key takes in a checkpoint.
const KEY_BYTES: u64 = 2 * NOTE_BYTES as u64 + 50;
/// Notes are cut from this many random letters.
const LETTERS: u64 = 16 << 20;
/// Files of a phase. Flink reads each with one subtask.
const FILES: u64 = 4;

#[derive(clap::Args)]
pub struct Args {
    /// The size of the state; a tenth of it is managed memory
    #[arg(long, default_value_t = 10_240, value_parser = clap::value_parser!(u64).range(100..))]
    state_mb: u64,
    #[command(flatten)]
    peers: PeerArgs,
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    let mut setup = Setup::for_throughput(10, args.state_mb / 10);
    FLINK_SETTINGS.clone_into(&mut setup.flink_settings);
    let count = (args.state_mb << 20) / KEY_BYTES;
    // One system after the other: each needs the page cache and the disk.
    for contender in args.peers.contenders() {
        let mut system = System::start(bench, contender, &setup)?;
        let mut notes = Notes::new(&bench.directory("staged")?, count);
        let watched = bench.directory("watched")?;
        let job = system.submit(&script(&watched))?;
        for (case, keys, rows, rounds) in [
            ("New keys", Keys::All, count, 1),
            ("Uniform keys", Keys::Uniform, count / 8, bench.rounds),
            ("Skewed keys", Keys::Skewed, count / 8, bench.rounds),
        ] {
            bench.repeat(rounds, case, &[system.name], &mut |_, _| {
                let files = notes.write(keys, rows)?;
                let before = system.cpu_seconds()?;
                for file in files {
                    std::fs::rename(&file, watched.join(file.file_name().unwrap_or_default()))?;
                }
                job.wait_until(|job| {
                    let aggregate = job["vertices"].as_array().and_then(|vertices| vertices.last());
                    aggregate.is_some_and(|vertex| vertex["metrics"]["read-records"] == notes.written_rows)
                })?;
                job.wait_checkpoint()?;
                Ok(vec![
                    (RATE, rows as f64 / (system.cpu_seconds()? - before)),
                    ("Peak memory, MB", memory_mb(&system.pids()?, "VmHWM")?),
                    ("Checkpoint, MB", job.checkpoint_mb()?),
                ])
            })?;
        }
        job.cancel()?;
        std::fs::remove_dir_all(watched)?;
    }
    Ok(())
}

/// A number below `end` for a row and a column: the last step of SplitMix64.
fn roll(row: u64, column: u64, end: u64) -> u64 {
    let mut mixed = ((row << 16) + column + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)) % end.max(1)
}

/// Which keys the rows of a phase have.
#[derive(Debug, Clone, Copy)]
enum Keys {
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
struct Notes {
    directory: PathBuf,
    keys: u64,
    letters: Vec<u8>,
    written_rows: u64,
}

impl Notes {
    /// For a state with the given number of keys.
    fn new(directory: &Path, keys: u64) -> Self {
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
    fn write(&mut self, keys: Keys, rows: u64) -> Result<Vec<PathBuf>> {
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
fn script(watched: &Path) -> String {
    format!(
        "SET 'state.backend.type' = 'rocksdb'; \
         CREATE TABLE notes (bidder BIGINT, note STRING) WITH \
         ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv', 'source.monitor-interval' = '1 s'); \
         CREATE TABLE results (bidder BIGINT, notes BIGINT, first_note STRING, last_note STRING) \
         WITH ('connector' = 'blackhole'); \
         INSERT INTO results SELECT bidder, COUNT(*), MIN(note), MAX(note) FROM notes GROUP BY bidder",
        watched.display()
    )
}
