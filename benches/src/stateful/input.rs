//! The CSV files that both systems read. Each row is a function of its number. People, auctions and bids have Nexmark's
//! columns and its proportion of 1 : 3 : 46, with shorter texts and without its few hot keys.

use anyhow::{Context, Result};
use std::fmt::{self, Display, Write as _};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

/// Files of a table. Flink reads each with one subtask.
const FILES: u64 = 4;

/// The tables of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// Short bids, fifty for each bidder.
    Bids,
    /// Nexmark's people and auctions.
    PeopleAndAuctions,
    /// Nexmark's auctions and bids.
    AuctionsAndBids,
}

struct Table {
    name: &'static str,
    columns: &'static str,
    /// Its part of the input's rows.
    weight: u64,
    /// Writes one row, given its number and the size of its table.
    row: fn(&mut dyn Write, u64, u64) -> std::io::Result<()>,
}

const SHORT_BID: Table = Table {
    name: "bid",
    columns: "auction BIGINT, bidder BIGINT, price BIGINT, date_time TIMESTAMP(3)",
    weight: 1,
    row: |out, n, rows| {
        let (auction, bidder, price) = (roll(n, 0, 10_000), roll(n, 1, rows / 50), roll(n, 2, 1_000_000));
        writeln!(out, "{auction},{bidder},{price},{}", Time(n))
    },
};

const PERSON: Table = Table {
    name: "person",
    columns: "id BIGINT, name STRING, email STRING, card STRING, city STRING, state STRING, date_time TIMESTAMP(3), extra STRING",
    weight: 1,
    row: |out, n, _| {
        let state = ["AZ", "CA", "ID", "OR", "WA", "WY"][roll(n, 3, 6) as usize];
        let [name, email, card, city, extra] = [12, 14, 16, 9, 20].map(|len| Letters(n, len));
        writeln!(
            out,
            "{n},{name},{email},{card},{city},{state},{},{extra}",
            Time(n)
        )
    },
};

const AUCTION: Table = Table {
    name: "auction",
    columns: "id BIGINT, item STRING, description STRING, initial_bid BIGINT, reserve BIGINT, date_time TIMESTAMP(3), \
              expires TIMESTAMP(3), seller BIGINT, category BIGINT, extra STRING",
    weight: 3,
    row: |out, n, rows| {
        let [item, description, extra] = [12, 40, 20].map(|len| Letters(n, len));
        let (initial, reserve) = (roll(n, 4, 10_000), roll(n, 5, 1_000_000));
        let (seller, category) = (roll(n, 6, rows / 3), 10 + roll(n, 7, 5));
        let (opens, expires) = (Time(n), Time(n + 100_000));
        writeln!(
            out,
            "{n},{item},{description},{initial},{reserve},{opens},{expires},{seller},{category},{extra}"
        )
    },
};

const BID: Table = Table {
    name: "bid",
    columns: "auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, date_time TIMESTAMP(3), extra STRING",
    weight: 46,
    row: |out, n, rows| {
        let (auction, bidder, price) = (
            roll(n, 8, rows * 3 / 46),
            roll(n, 9, rows / 46),
            roll(n, 10, 1_000_000),
        );
        let channel = ["Google", "Facebook", "Baidu", "Apple"][roll(n, 11, 4) as usize];
        let (page, time, extra) = (Letters(n, 10), Time(n), Letters(n, 20));
        writeln!(
            out,
            "{auction},{bidder},{price},{channel},https://example.org/{page},{time},{extra}"
        )
    },
};

/// A number below `end` for a row and a column: the last step of SplitMix64.
pub(super) fn roll(row: u64, column: u64, end: u64) -> u64 {
    let mut mixed = ((row << 16) + column + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)) % end.max(1)
}

/// A row's text of a length.
struct Letters(u64, u64);

impl Display for Letters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(row, len) = *self;
        (0..len).try_for_each(|at| f.write_char(char::from(b'a' + roll(row, len * 256 + at, 26) as u8)))
    }
}

/// A row's time: ten rows a millisecond.
struct Time(u64);

impl Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.0 / 10;
        let (hour, minute, second) = (ms / 3_600_000 % 24, ms / 60_000 % 60, ms / 1000 % 60);
        write!(f, "2025-01-01 {hour:02}:{minute:02}:{second:02}.{:03}", ms % 1000)
    }
}

impl Input {
    fn all(self) -> &'static [Table] {
        match self {
            Self::Bids => &[SHORT_BID],
            Self::PeopleAndAuctions => &[PERSON, AUCTION],
            Self::AuctionsAndBids => &[AUCTION, BID],
        }
    }

    /// The statements that define its tables.
    pub(super) fn tables(self, files: &Path) -> impl Iterator<Item = String> {
        self.all().iter().map(move |Table { name, columns, .. }| {
            let path = files.join(name);
            let options = format!(
                "'connector' = 'filesystem', 'path' = '{}', 'format' = 'csv'",
                path.display()
            );
            format!("CREATE TABLE {name} ({columns}) WITH ({options})")
        })
    }

    /// Writes about `rows` rows below `files`, and returns the exact number. They are synced, so that no checkpoint waits for
    /// them.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn write(self, files: &Path, rows: u64) -> Result<u64> {
        let weights: u64 = self.all().iter().map(|table| table.weight).sum();
        for table in self.all() {
            let (directory, rows) = (files.join(table.name), rows / weights * table.weight);
            let write = |file: u64| {
                std::fs::create_dir_all(&directory)?;
                let mut out = BufWriter::new(File::create(directory.join(format!("{file}.csv")))?);
                (rows * file / FILES..rows * (file + 1) / FILES)
                    .try_for_each(|n| (table.row)(&mut out, n, rows))?;
                out.into_inner()?.sync_all()
            };
            (0..FILES)
                .try_for_each(write)
                .with_context(|| directory.display().to_string())?;
        }
        Ok(rows / weights * weights)
    }
}
