//! The queries whose state is measured. Each prints a result only if the state that filled its key is there. Pure.

use serde::Serialize;
use std::path::Path;

/// Rows a second of [`Changes::Steady`]. A tenth of them is printed.
const RATE: u64 = 10_000;
/// 2100-01-01, which no watermark reaches.
const FAR_MS: u64 = 4_102_444_800_000;

/// What keeps the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Query {
    /// `COUNT`, `SUM` and `MAX` by key.
    GroupBy,
    /// An inner join of the changes with a row for each key.
    Join,
    /// The first two rows of each key.
    Rank,
    /// A `TUMBLE` window that stays open.
    Window,
    /// The `GROUP BY` with a time to live of an hour.
    Ttl,
}

/// The rows that follow those which fill the state. They have a key `k`, and a value `v` that grows.
#[derive(Debug, Clone, Copy)]
pub enum Changes<'a> {
    /// CSV files that appear in a directory.
    Files(&'a Path),
    /// A steady stream with uniform keys.
    Steady,
}

const GROUP_BY: &str = "SELECT k, n, total, newest FROM (
    SELECT k, COUNT(*) AS n, SUM(k) AS total, MAX(k) AS newest
    FROM (SELECT k FROM fill UNION ALL SELECT k FROM changes) GROUP BY k)
  WHERE n > 1 AND MOD(newest, 10) = 0";

const JOIN: &str = "SELECT c.k, c.v, f.a, CHAR_LENGTH(f.note)
  FROM (SELECT k, k * 3 AS a, LPAD(CAST(k AS STRING), 40, '0') AS note FROM fill) AS f
  JOIN changes AS c ON f.k = c.k WHERE MOD(f.a + 10 * c.v, 10) = 0";

/// A change takes the second place, behind the row that filled its key.
const RANK: &str = "SELECT k, v, place, CHAR_LENGTH(note) FROM (
    SELECT * FROM (
      SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) AS place
      FROM (SELECT k, k + 1000000000000 AS v, LPAD(CAST(k AS STRING), 30, '0') AS note FROM fill
        UNION ALL SELECT k, v, '' FROM changes))
    WHERE place <= 2)
  WHERE place = 2 AND MOD(k + 10 * v, 10) = 0";

/// An open window emits nothing. So `ticks` fills 200 short windows a second in the same operator, and its watermark ends each
/// two seconds later: after a restore, the results of two seconds come from restored windows. The changes go to the large
/// window meanwhile, and whatever holds them up holds the short windows up too.
fn window(changes: Changes<'_>) -> String {
    let ticks = match changes {
        Changes::Steady => " UNION ALL SELECT k, ts FROM ticks",
        Changes::Files(_) => "",
    };
    format!(
        "SET 'pipeline.auto-watermark-interval' = '5 ms';
CREATE TABLE ticks (n BIGINT, k AS MOD(n, 1000), ts AS TO_TIMESTAMP_LTZ(n * 100, 3),
    WATERMARK FOR ts AS ts - INTERVAL '400' SECOND(3))
  WITH ('connector' = 'datagen', 'rows-per-second' = '2000',
    'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '1000000000');
CREATE VIEW keyed AS SELECT k, ts FROM fill UNION ALL SELECT k, ts FROM changes{ticks};
INSERT INTO sample SELECT k, COUNT(*), SUM(k), MAX(k)
  FROM TABLE(TUMBLE(TABLE keyed, DESCRIPTOR(ts), INTERVAL '1' SECOND)) GROUP BY window_start, window_end, k"
    )
}

impl Query {
    /// Its script, which fills the keys from 1 to `keys`.
    #[must_use]
    pub fn script(self, keys: u64, backend: &str, changes: Changes<'_>) -> String {
        let source = match changes {
            Changes::Files(input) => format!(
                "'connector' = 'filesystem', 'format' = 'csv', 'path' = '{}', 'source.monitor-interval' = '200 ms'",
                input.display()
            ),
            Changes::Steady => format!(
                "'connector' = 'datagen', 'rows-per-second' = '{RATE}', 'fields.k.min' = '1', 'fields.k.max' = '{keys}',
    'fields.v.kind' = 'sequence', 'fields.v.start' = '0', 'fields.v.end' = '1000000000'"
            ),
        };
        let time = match self {
            Self::Window => format!(
                ", ts AS TO_TIMESTAMP_LTZ({FAR_MS} + MOD(k, 1000), 3), WATERMARK FOR ts AS ts - INTERVAL '1' DAY"
            ),
            _ => String::new(),
        };
        let insert = match self {
            Self::GroupBy => format!("INSERT INTO sample {GROUP_BY}"),
            Self::Ttl => format!("SET 'table.exec.state.ttl' = '1 h';\nINSERT INTO sample {GROUP_BY}"),
            Self::Join => format!("INSERT INTO sample {JOIN}"),
            Self::Rank => format!("INSERT INTO sample {RANK}"),
            Self::Window => window(changes),
        };
        format!(
            "SET 'parallelism.default' = '2'; SET 'state.backend.type' = '{backend}';
CREATE TABLE fill (k BIGINT{time}) WITH ('connector' = 'datagen', 'rows-per-second' = '1000000000',
    'fields.k.kind' = 'sequence', 'fields.k.start' = '1', 'fields.k.end' = '{keys}');
CREATE TABLE changes (k BIGINT, v BIGINT{time}) WITH ({source});
CREATE TABLE sample (k BIGINT, a BIGINT, b BIGINT, c BIGINT) WITH ('connector' = 'print');
{insert}"
        )
    }
}
