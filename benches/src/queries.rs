//! The queries of which a peer was measured, as scripts for Holdfast: the same tables, the same number of rows, the same
//! windows, a checkpoint every second and parallelism 2.

use anyhow::{Context, Result};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

/// One query and what the peer reached with it.
#[derive(Debug, Clone, Copy)]
pub struct Query {
    /// Its name.
    pub name: &'static str,
    /// Rows that it reads.
    pub rows: u64,
    /// Rows per CPU-second of Flink 2.2.1's TaskManager, warm, on the machine on which the peer was measured.
    pub flink_rows_per_cpu_second: Option<f64>,
    /// What it reads.
    pub input: Input,
    body: &'static str,
    duckdb: Option<&'static str>,
}

/// Where a query's rows come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// The connector makes them.
    Generated,
    /// CSV files of bids.
    Csv,
    /// The same bids as JSON.
    Json,
}

/// Rows of the files of bids, and how many files they are spread over.
pub const FILE_ROWS: u64 = 5_000_000;
const FILES: u64 = 4;
const DATAGEN_ROWS: u64 = 20_000_000;

const HEAD: &str = "SET 'execution.checkpointing.interval' = '1 s';
SET 'parallelism.default' = '2';
";
const NUMBERS: &str = "CREATE TABLE numbers (
  n BIGINT,
  k INT,
  v BIGINT,
  ts AS TO_TIMESTAMP_LTZ(n / 100, 3),
  WATERMARK FOR ts AS ts
) WITH (
  'connector' = 'datagen', 'rows-per-second' = '1000000000', 'number-of-rows' = '{rows}',
  'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '80000000000',
  'fields.k.min' = '0', 'fields.k.max' = '9999', 'fields.v.min' = '0', 'fields.v.max' = '1000000'
);
";
const BIDS: &str = "CREATE TABLE bids (
  auction BIGINT,
  bidder BIGINT,
  price BIGINT,
  ts TIMESTAMP(3),
  WATERMARK FOR ts AS ts - INTERVAL '1' SECOND
) WITH ('connector' = 'filesystem', 'path' = '{path}', 'format' = '{format}');
";
/// Every column is worked out, and next to nothing is kept, as in a sink that drops its rows.
const DUCKDB_PROJECTION: &str = "SELECT max(auction), max(bidder), max(price * 2) FROM {bids}";

/// All queries.
pub const QUERIES: [Query; 5] = [
    Query {
        name: "datagen-projection",
        rows: DATAGEN_ROWS,
        flink_rows_per_cpu_second: Some(1.85e6),
        input: Input::Generated,
        duckdb: None,
        body: "CREATE TABLE nowhere (n BIGINT, k INT, v BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO nowhere SELECT n, k, v + 1 FROM numbers;
",
    },
    Query {
        name: "datagen-tumble",
        rows: DATAGEN_ROWS,
        flink_rows_per_cpu_second: Some(0.9e6),
        input: Input::Generated,
        duckdb: None,
        body: "CREATE TABLE nowhere (k INT, c BIGINT, m BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO nowhere SELECT k, COUNT(*), MAX(v)
FROM TABLE(TUMBLE(TABLE numbers, DESCRIPTOR(ts), INTERVAL '2' SECOND))
GROUP BY window_start, window_end, k;
",
    },
    Query {
        name: "csv-projection",
        rows: FILE_ROWS,
        flink_rows_per_cpu_second: Some(0.55e6),
        input: Input::Csv,
        duckdb: Some(DUCKDB_PROJECTION),
        body: "CREATE TABLE nowhere (auction BIGINT, bidder BIGINT, price BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO nowhere SELECT auction, bidder, price * 2 FROM bids;
",
    },
    Query {
        name: "csv-hop",
        rows: FILE_ROWS,
        flink_rows_per_cpu_second: Some(0.22e6),
        input: Input::Csv,
        duckdb: None,
        body: "CREATE TABLE nowhere (auction BIGINT, c BIGINT, m BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO nowhere SELECT auction, COUNT(*), MAX(price)
FROM TABLE(HOP(TABLE bids, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
GROUP BY window_start, window_end, auction;
",
    },
    Query {
        name: "json-projection",
        rows: FILE_ROWS,
        flink_rows_per_cpu_second: None,
        input: Input::Json,
        duckdb: Some(DUCKDB_PROJECTION),
        body: "CREATE TABLE nowhere (auction BIGINT, bidder BIGINT, price BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO nowhere SELECT auction, bidder, price * 2 FROM bids;
",
    },
];

impl Input {
    fn format(self) -> &'static str {
        if self == Self::Json { "json" } else { "csv" }
    }
}

impl Query {
    /// The script over `rows` rows; `files` is the directory that [`write_bids`] has filled.
    #[must_use]
    pub fn script(&self, rows: u64, files: &Path) -> String {
        let format = self.input.format();
        let table = match self.input {
            Input::Generated => NUMBERS.replace("{rows}", &rows.to_string()),
            Input::Csv | Input::Json => BIDS
                .replace("{path}", &files.join(format).display().to_string())
                .replace("{format}", format),
        };
        format!("{HEAD}{table}{}", self.body)
    }

    /// What DuckDB is asked instead, over the same files and with the same types.
    #[must_use]
    pub fn duckdb(&self, files: &Path) -> Option<String> {
        let format = self.input.format();
        let path = files.join(format).join("*");
        let columns = "{'auction': 'BIGINT', 'bidder': 'BIGINT', 'price': 'BIGINT', 'ts': 'TIMESTAMP'}";
        let more = match self.input {
            Input::Json => "format = 'newline_delimited'",
            _ => "auto_detect = false, delim = ',', header = false",
        };
        let bids = format!("read_{format}('{}', columns = {columns}, {more})", path.display());
        self.duckdb.map(|query| query.replace("{bids}", &bids))
    }
}

/// Writes `rows` bids below `directory` in each format: ten per millisecond, ten thousand auctions, a hundred thousand
/// bidders; every file covers the whole time. A function of the row number.
///
/// # Errors
/// If a file cannot be written.
pub fn write_bids(directory: &Path, rows: u64) -> Result<()> {
    for input in [Input::Csv, Input::Json] {
        let directory = directory.join(input.format());
        std::fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
        for file in 0..FILES {
            let path = directory.join(format!("bids-{file}.{}", input.format()));
            write_file(&path, input, (file..rows).step_by(FILES as usize))
                .with_context(|| path.display().to_string())?;
        }
    }
    Ok(())
}

fn write_file(path: &Path, input: Input, rows: impl Iterator<Item = u64>) -> std::io::Result<()> {
    let mut out = BufWriter::new(File::create(path)?);
    for row in rows {
        let mixed = row.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
        let (auction, bidder, price) = (mixed % 10_000, mixed / 7 % 100_000, mixed / 13 % 1_000_000);
        let ms = row / 10;
        let (hour, minute, second, ms) = (ms / 3_600_000, ms / 60_000 % 60, ms / 1000 % 60, ms % 1000);
        let time = format_args!("2025-01-01 {hour:02}:{minute:02}:{second:02}.{ms:03}");
        if input == Input::Json {
            writeln!(
                out,
                r#"{{"auction":{auction},"bidder":{bidder},"price":{price},"ts":"{time}"}}"#
            )?;
        } else {
            writeln!(out, "{auction},{bidder},{price},{time}")?;
        }
    }
    out.flush()
}
