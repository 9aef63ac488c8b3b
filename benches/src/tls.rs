//! What TLS costs rows that travel between two workers. It uses the commands, which find a cluster's certificates and token.

use crate::rounds::Bench;
use anyhow::{Context, Result};
use serde_json::Value;
use test_kit::binary;
use test_kit::wait::LATER;

#[derive(clap::Args)]
pub struct Args {
    /// Rows of a turn
    #[arg(long, default_value_t = 40_000_000)]
    rows: u64,
}

/// Each worker has one slot, so half of the rows cross to the other. `DISTINCT` prevents an aggregation before that.
fn script(rows: u64) -> String {
    format!(
        "SET 'parallelism.default' = '2';
SET 'execution.checkpointing.interval' = '1 s';
CREATE TABLE numbers (n BIGINT, k AS MOD(n, 1000), ts AS TO_TIMESTAMP_LTZ(n / 100, 3),
  WATERMARK FOR ts AS ts - INTERVAL '1' SECOND) WITH (
  'connector' = 'datagen', 'rows-per-second' = '1000000000', 'number-of-rows' = '{rows}',
  'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '80000000000');
CREATE TABLE nowhere (k BIGINT, c BIGINT, m BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO nowhere SELECT k, COUNT(DISTINCT MOD(n, 2)), MAX(n)
FROM TABLE(TUMBLE(TABLE numbers, DESCRIPTOR(ts), INTERVAL '2' SECOND)) GROUP BY window_start, window_end, k;"
    )
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    let parent = bench.directory("holdfast")?;
    bench.in_turns("Shuffle", &["TLS and tokens", "Unsecured"], |at| {
        let dir = tempfile::tempdir_in(&parent)?.keep();
        let holdfast =
            |line: &str| binary::run(&dir, &Vec::from_iter(line.split_whitespace()), LATER)?.expect_code(0);
        std::fs::write(dir.join("job.sql"), script(args.rows))?;
        holdfast(&format!(
            "up --detach --workers 2 --slots 1 {}",
            ["--secure", ""][at]
        ))?;
        let jobs = holdfast("run job.sql").and_then(|_| holdfast("jobs --output json"));
        holdfast("down")?;
        let jobs: Value = serde_json::from_str(&jobs?.stdout)?;
        let duration_ms = jobs["jobs"][0]["duration"].as_f64().context("no duration")?;
        Ok(vec![("Rows per second", args.rows as f64 * 1e3 / duration_ms)])
    })
}
