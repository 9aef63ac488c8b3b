//! The scripts of the workloads' jobs. Their sources are sequences, so that every result has a closed form.

use crate::model::oracle::{ACCOUNTS, DISTINCT, FILTER_MODULUS, FILTERED};
use crate::plan::StateBackend;
use std::fmt::Write;

/// Splits of every source.
pub(super) const SPLITS: u64 = 16;

/// Settings of a job.
pub(super) struct Shape {
    pub(super) name: String,
    pub(super) rows: u64,
    pub(super) rate: u64,
    pub(super) parallelism: u32,
    pub(super) checkpoint_ms: u64,
    pub(super) is_aligned: bool,
}

fn settings(shape: &Shape) -> String {
    let Shape {
        name,
        parallelism,
        checkpoint_ms,
        ..
    } = shape;
    format!(
        "SET 'pipeline.name' = '{name}';
SET 'parallelism.default' = '{parallelism}';
SET 'execution.checkpointing.interval' = '{checkpoint_ms} ms';
SET 'restart-strategy.exponential-delay.max-backoff' = '1 s';
"
    )
}

fn head(shape: &Shape) -> String {
    head_with_delay(shape, 1)
}

/// A second of event time is a thousand rows.
fn head_with_delay(shape: &Shape, watermark_delay_s: u32) -> String {
    let Shape { rows, rate, .. } = shape;
    let alignment = match shape.is_aligned {
        true => {
            "\n  'scan.watermark.alignment.group' = 'numbers',\n  'scan.watermark.alignment.max-drift' = '2 s',"
        }
        false => "",
    };
    let mut sql = settings(shape);
    let _ = write!(
        sql,
        "CREATE TABLE numbers (
  n BIGINT,
  k AS MOD(n, 10),
  ts AS TO_TIMESTAMP_LTZ(n, 3),
  WATERMARK FOR ts AS ts - INTERVAL '{watermark_delay_s}' SECOND
) WITH (
  'connector' = 'datagen',{alignment}
  'rows-per-second' = '{rate}',
  'number-of-rows' = '{rows}',
  'scan.splits' = '{SPLITS}',
  'fields.n.kind' = 'sequence',
  'fields.n.start' = '0',
  'fields.n.end' = '{}'
);
",
        rows.saturating_sub(1)
    );
    sql
}

fn csv(sql: &mut String, name: &str, columns: &str, out: &str) {
    let _ = writeln!(
        sql,
        "CREATE TABLE {name} ({columns}) WITH ('connector' = 'filesystem', 'path' = '{out}/{name}', 'format' = 'csv');"
    );
}

/// All numbers but the filtered ones, and windows per last digit, of which some overlap.
pub(super) fn eos(shape: &Shape, out: &str) -> String {
    let mut sql = head(shape);
    csv(&mut sql, "filtered", "n BIGINT", out);
    csv(&mut sql, "windows", "k BIGINT, f BIGINT, c BIGINT, s BIGINT", out);
    csv(&mut sql, "sliding", "k BIGINT, f BIGINT, c BIGINT, d BIGINT", out);
    let _ = write!(
        sql,
        "EXECUTE STATEMENT SET
BEGIN
  INSERT INTO filtered SELECT n FROM numbers WHERE MOD(n, {FILTER_MODULUS}) <> {FILTERED};
  INSERT INTO windows SELECT k, MIN(n), COUNT(*), SUM(n)
    FROM TABLE(TUMBLE(TABLE numbers, DESCRIPTOR(ts), INTERVAL '1' SECOND)) GROUP BY window_start, window_end, k;
  INSERT INTO sliding SELECT k, MIN(n), COUNT(*), COUNT(DISTINCT MOD(n, {DISTINCT}))
    FROM TABLE(HOP(TABLE numbers, DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '2' SECOND))
    GROUP BY window_start, window_end, k;
END;
"
    );
    sql
}

/// The same without windows, from files that grow while they are read.
pub(super) fn files(shape: &Shape, input: &str, out: &str) -> String {
    let mut sql = settings(shape);
    // So that its last checkpoint can still be read after the cancel.
    let _ = writeln!(
        sql,
        "SET 'execution.checkpointing.externalized-checkpoint-retention' = 'RETAIN_ON_CANCELLATION';
CREATE TABLE numbers (n BIGINT) WITH (
  'connector' = 'filesystem', 'path' = '{input}', 'format' = 'csv', 'source.monitor-interval' = '100 ms'
);"
    );
    csv(&mut sql, "filtered", "n BIGINT", out);
    let _ = writeln!(
        sql,
        "INSERT INTO filtered SELECT n FROM numbers WHERE MOD(n, {FILTER_MODULUS}) <> {FILTERED};"
    );
    sql
}

/// Transfers as pairs of rows, put together by a union; balances per account and totals over all, per window.
pub(super) fn bank(shape: &Shape, out: &str) -> String {
    let mut sql = head(shape);
    csv(
        &mut sql,
        "balances",
        "a BIGINT, f BIGINT, c BIGINT, s BIGINT",
        out,
    );
    csv(&mut sql, "totals", "f BIGINT, c BIGINT, s BIGINT", out);
    let _ = write!(
        sql,
        "CREATE VIEW moves AS
  SELECT ts, n, MOD(n, {ACCOUNTS}) AS account, 0 - (MOD(n, 97) + 1) AS amount FROM numbers
  UNION ALL
  SELECT ts, n, MOD(n * 7 + 5, {ACCOUNTS}) AS account, MOD(n, 97) + 1 AS amount FROM numbers;
EXECUTE STATEMENT SET
BEGIN
  INSERT INTO balances SELECT account, MIN(n), COUNT(*), SUM(amount)
    FROM TABLE(TUMBLE(TABLE moves, DESCRIPTOR(ts), INTERVAL '1' SECOND)) GROUP BY window_start, window_end, account;
  INSERT INTO totals SELECT MIN(n), COUNT(*), SUM(amount)
    FROM TABLE(TUMBLE(TABLE moves, DESCRIPTOR(ts), INTERVAL '1' SECOND)) GROUP BY window_start, window_end;
END;
"
    );
    sql
}

/// What numbers pass on their way into a sink.
#[derive(Clone, Copy)]
pub(super) enum NumberPath {
    Copy,
    /// A count of each split's rows since the job's start, from which the number follows.
    RunningCount,
    ProcessingTimeWindow,
}

/// Every number once. A number whose count is wrong comes out as one that the source never has.
pub(super) fn every_number(shape: &Shape, path: NumberPath, backend: StateBackend, out: &str) -> String {
    let rows = shape.rows;
    let query = match path {
        NumberPath::Copy => "SELECT n FROM numbers".to_owned(),
        NumberPath::RunningCount => format!(
            "SELECT n + ABS(n - split - {SPLITS} * (c - 1)) * {rows}
  FROM (SELECT n, split, COUNT(*) OVER (PARTITION BY split ORDER BY ts) AS c FROM arrived)"
        ),
        NumberPath::ProcessingTimeWindow => format!(
            "SELECT n + (COUNT(*) - 1) * {rows}
  FROM TABLE(TUMBLE(TABLE arrived, DESCRIPTOR(arrival), INTERVAL '0.2' SECOND)) GROUP BY window_start, window_end, n"
        ),
    };
    // Little state leaves RocksDB's files alone, so a worker needs its disk mostly for local copies.
    let mut sql = format!(
        "SET 'state.backend.type' = '{}';\nSET 'execution.state-recovery.from-local' = 'true';\n",
        backend.name()
    );
    sql += &head_with_delay(shape, 0);
    csv(&mut sql, "copied", "n BIGINT", out);
    let _ = writeln!(
        sql,
        "CREATE VIEW arrived AS SELECT n, ts, MOD(n, {SPLITS}) AS split, PROCTIME() AS arrival FROM numbers;
INSERT INTO copied {query};"
    );
    sql
}

/// State without results.
pub(super) fn idle(shape: &Shape) -> String {
    let mut sql = head(shape);
    sql.push_str(
        "CREATE TABLE nowhere (k BIGINT, c BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO nowhere SELECT k, COUNT(*)
  FROM TABLE(TUMBLE(TABLE numbers, DESCRIPTOR(ts), INTERVAL '1' SECOND)) GROUP BY window_start, window_end, k;
",
    );
    sql
}
