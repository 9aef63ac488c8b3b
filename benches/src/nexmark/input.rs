//! The events of Holdfast's `nexmark` connector in CSV files: of 50 events one is a person, three are auctions and 46 are bids.

use crate::system::System;
use anyhow::{Context, Result};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

/// A table that the queries read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NexmarkTable {
    /// Who sells and bids.
    Person,
    /// What is sold.
    Auction,
    /// What is offered.
    Bid,
    /// The side input of q13.
    Side,
}

const SIDE_ROWS: u64 = 10_000;
/// The events repeat their proportions after so many.
pub const EPOCH: u64 = 50;

/// A column's name in the queries, its name in the connector, and its type.
type ColumnNames = (&'static str, &'static str, &'static str);

const TIME: ColumnNames = ("ts", "dateTime", "TIMESTAMP(3)");

impl NexmarkTable {
    pub fn name(self) -> &'static str {
        match self {
            Self::Person => "person",
            Self::Auction => "auction",
            Self::Bid => "bid",
            Self::Side => "texts",
        }
    }

    fn columns(self) -> &'static [ColumnNames] {
        match self {
            Self::Person => &[
                ("id", "id", "BIGINT"),
                ("name", "name", "STRING"),
                ("email", "emailAddress", "STRING"),
                ("card", "creditCard", "STRING"),
                ("city", "city", "STRING"),
                ("state", "state", "STRING"),
                TIME,
                ("extra", "extra", "STRING"),
            ],
            Self::Auction => &[
                ("id", "id", "BIGINT"),
                ("item", "itemName", "STRING"),
                ("description", "description", "STRING"),
                ("first_bid", "initialBid", "BIGINT"),
                ("reserve", "reserve", "BIGINT"),
                TIME,
                ("expires", "expires", "TIMESTAMP(3)"),
                ("seller", "seller", "BIGINT"),
                ("category", "category", "BIGINT"),
                ("extra", "extra", "STRING"),
            ],
            Self::Bid => &[
                ("auction", "auction", "BIGINT"),
                ("bidder", "bidder", "BIGINT"),
                ("price", "price", "BIGINT"),
                ("channel", "channel", "STRING"),
                ("url", "url", "STRING"),
                TIME,
                ("extra", "extra", "STRING"),
            ],
            Self::Side => &[("id", "", "INT"), ("b", "", "STRING")],
        }
    }

    /// The name and the type of each column.
    pub fn typed_columns(self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.columns().iter().map(|(name, _, ty)| (*name, *ty))
    }

    fn list(self, column: impl Fn(&ColumnNames) -> String) -> String {
        self.columns().iter().map(column).collect::<Vec<_>>().join(", ")
    }
}

/// Which events there are, and how they are stored.
#[derive(Debug, Clone, Copy)]
pub struct InputShape {
    /// Of all tables together. It is rounded down to a multiple of 50.
    pub events: u64,
    /// Event time from one event to the next.
    pub delay_us: u64,
    /// Files of each table. They get the rows in turns, so each is in the order of time. Flink reads a file with one subtask.
    pub files: usize,
}

impl InputShape {
    /// Nexmark's 10,000 events a second.
    pub fn measured(events: u64, files: usize) -> Self {
        Self {
            events,
            delay_us: 100,
            files,
        }
    }

    /// For results that are compared. No two events have the same time, and one subtask reads all, so no order is open.
    pub fn checked(events: u64) -> Self {
        Self {
            events,
            delay_us: 10_000,
            files: 1,
        }
    }
}

/// The files of all tables.
pub struct NexmarkInput {
    directory: PathBuf,
    shape: InputShape,
    /// How often the files hold each event.
    copies: u64,
    /// Further options of its tables.
    options: &'static str,
}

impl NexmarkInput {
    /// Has `holdfast` generate the files below `work`, unless an earlier run has left them there.
    ///
    /// # Errors
    /// If its job fails, or a file cannot be written.
    pub fn generate(holdfast: &mut System, work: &Path, shape: InputShape) -> Result<Self> {
        let InputShape {
            events,
            delay_us,
            files,
        } = shape;
        let directory = work.join(format!("nexmark-events-{events}-{delay_us}-{files}"));
        let input = Self {
            directory,
            shape,
            copies: 1,
            options: "",
        };
        if input.directory.exists() {
            return Ok(input);
        }
        let (unsorted, sorted) = (tempfile::tempdir_in(work)?, tempfile::tempdir_in(work)?);
        for table in [NexmarkTable::Person, NexmarkTable::Auction, NexmarkTable::Bid] {
            let path = unsorted.path().join(table.name());
            holdfast.run_to_end(&input.generator(table, &path), input.rows(table))?;
            let parts = std::fs::read_dir(&path)?.map(|entry| std::fs::read_to_string(entry?.path()));
            let parts = parts
                .collect::<Result<Vec<_>, _>>()
                .with_context(|| path.display().to_string())?;
            let mut lines: Vec<&str> = parts.iter().flat_map(|part| part.lines()).collect();
            lines.sort();
            let rows = lines.iter().filter_map(|line| Some(line.split_once(',')?.1));
            write_files(&sorted.path().join(table.name()), files, rows)?;
        }
        let side: Vec<String> = (0..SIDE_ROWS).map(|id| format!("{id},side {id}")).collect();
        let side_directory = sorted.path().join(NexmarkTable::Side.name());
        write_files(&side_directory, 1, side.iter().map(String::as_str))?;
        std::fs::rename(sorted.keep(), &input.directory)?;
        Ok(input)
    }

    /// The same events `times` times over, as links in `directory`. Event time starts anew in each file, so a query must
    /// not depend on it.
    ///
    /// # Errors
    /// If `directory` is on another file system.
    pub fn repeated(&self, directory: PathBuf, times: u64) -> Result<Self> {
        for table in std::fs::read_dir(&self.directory)? {
            let table = table?;
            let links = directory.join(table.file_name());
            std::fs::create_dir_all(&links)?;
            for (number, file) in std::fs::read_dir(table.path())?.enumerate() {
                let file = file?.path();
                for copy in 0..times {
                    std::fs::hard_link(&file, links.join(format!("{copy}-{number}.csv")))?;
                }
            }
        }
        Ok(Self {
            directory,
            shape: self.shape,
            copies: self.copies * times,
            options: self.options,
        })
    }

    /// Tables without an end, which read the files that appear in the folders of `directory`.
    pub fn monitored(&self, directory: PathBuf) -> Self {
        Self {
            directory,
            options: ", 'source.monitor-interval' = '100 ms'",
            ..*self
        }
    }

    /// It has a folder for each table, with the files `0.csv`, `1.csv` and so on.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The script that writes a table's rows, each after a field that sorts as its time does.
    fn generator(&self, table: NexmarkTable, path: &Path) -> String {
        let columns = table.list(|(_, name, ty)| format!("`{name}` {ty}"));
        format!(
            "CREATE TABLE events ({columns}) WITH ('connector' = 'nexmark', 'nexmark.table' = '{}', 'events.num' = '{}', \
             'inter-event-delay' = '{}'); \
             CREATE TABLE files (sorted_by STRING, {columns}) WITH ('connector' = 'filesystem', 'path' = '{}', \
             'format' = 'csv', 'csv.disable-quote-character' = 'true'); \
             INSERT INTO files SELECT DATE_FORMAT(`dateTime`, 'yyyyMMddHHmmssSSS'), * FROM events",
            table.name(),
            self.shape.events / EPOCH * EPOCH,
            self.shape.delay_us,
            path.display()
        )
    }

    /// Reads all files, so that the system which goes first does not pay for filling the page cache.
    ///
    /// # Errors
    /// If one cannot be read.
    pub fn read_files(&self) -> Result<()> {
        for table in std::fs::read_dir(&self.directory)? {
            for file in std::fs::read_dir(table?.path())? {
                std::io::copy(&mut File::open(file?.path())?, &mut std::io::sink())?;
            }
        }
        Ok(())
    }

    /// The rows of a table.
    pub fn rows(&self, table: NexmarkTable) -> u64 {
        let epochs = self.shape.events / EPOCH * self.copies;
        match table {
            NexmarkTable::Person => epochs,
            NexmarkTable::Auction => 3 * epochs,
            NexmarkTable::Bid => 46 * epochs,
            NexmarkTable::Side => SIDE_ROWS * self.copies,
        }
    }

    /// The statement that defines a table.
    pub fn create_table(&self, table: NexmarkTable) -> String {
        let watermark = match table {
            NexmarkTable::Side => "",
            _ => ", WATERMARK FOR ts AS ts - INTERVAL '4' SECOND",
        };
        format!(
            "CREATE TABLE {} ({}{watermark}) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv'{})",
            table.name(),
            table.list(|(name, _, ty)| format!("{name} {ty}")),
            self.directory.join(table.name()).display(),
            self.options
        )
    }
}

/// The files are synced, so that no checkpoint waits for them.
fn write_files<'a>(directory: &Path, count: usize, rows: impl Iterator<Item = &'a str>) -> Result<()> {
    std::fs::create_dir_all(directory)?;
    let create = |n| File::create(directory.join(format!("{n}.csv"))).map(BufWriter::new);
    let mut files = (0..count).map(create).collect::<Result<Vec<_>, _>>()?;
    for (n, row) in rows.enumerate() {
        writeln!(files[n % count], "{row}")?;
    }
    files
        .into_iter()
        .try_for_each(|file| Ok(file.into_inner()?.sync_all()?))
}
