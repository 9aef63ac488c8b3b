//! Two more queries over the job's numbers, with enough keys that checkpoints write deltas and compact them: a `GROUP BY`, and
//! a `HOP` window. Their results are known in closed form.

use anyhow::{Context, Result};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use test_kit::oracle::check_rows;
use test_kit::output::visible_lines;
use test_kit::script::csv_table;

/// A third of them changes between two checkpoints at most.
const KEYS: u64 = 1000;
/// Letters that each group keeps, so that compaction takes several steps.
const TEXT_BYTES: u64 = 300;
/// Slides of a second in a window.
const SLIDES: u64 = 4;

/// A key with the count, the sum and the greatest of its numbers.
type Row = [u64; 4];

/// The two keyed queries and the checks of their results.
pub struct KeyedQueries {
    groups: PathBuf,
    hops: PathBuf,
}

fn row(key: u64, numbers: impl Iterator<Item = u64> + Clone) -> Option<Row> {
    Some([
        key,
        numbers.clone().count() as u64,
        numbers.clone().sum(),
        numbers.max()?,
    ])
}

/// The rows of all keys over some numbers.
fn rows_of(numbers: std::ops::Range<u64>) -> impl Iterator<Item = Row> {
    let firsts = numbers.clone().take(KEYS as usize);
    firsts.filter_map(move |first| row(first % KEYS, (first..numbers.end).step_by(KEYS as usize)))
}

impl KeyedQueries {
    /// They write below `out`.
    #[must_use]
    pub fn below(out: &Path) -> Self {
        Self {
            groups: out.join("groups"),
            hops: out.join("hops"),
        }
    }

    /// Adds them to the script of [`test_kit::script::Numbers`].
    #[must_use]
    pub fn add_to(&self, script: &str) -> String {
        let columns = "g BIGINT, c BIGINT, s BIGINT, m BIGINT";
        let results =
            format!("COUNT(*), SUM(n), CAST(MAX(LPAD(CAST(n AS STRING), {TEXT_BYTES}, '0')) AS BIGINT)");
        let added = format!(
            "{}{}EXECUTE STATEMENT SET
BEGIN
  INSERT INTO per_key SELECT MOD(n, {KEYS}), {results} FROM numbers GROUP BY MOD(n, {KEYS});
  INSERT INTO per_hop SELECT MOD(n, {KEYS}), COUNT(*), SUM(n), MAX(n)
    FROM TABLE(HOP(TABLE numbers, DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '{SLIDES}' SECOND))
    GROUP BY window_start, window_end, MOD(n, {KEYS});
",
            csv_table("per_key", columns, &self.groups).replace("'csv'", "'debezium-json'"),
            csv_table("per_hop", columns, &self.hops),
        );
        script.replacen("EXECUTE STATEMENT SET\nBEGIN\n", &added, 1)
    }

    /// Compares what a finished job over so many numbers has written with what it has to be.
    ///
    /// # Errors
    /// Reports missing and unexpected rows.
    pub fn check(&self, numbers: u64) -> Result<()> {
        let hop = |line: &String| -> Result<Row> {
            let values: Vec<u64> = line.split(',').map(str::parse).collect::<Result<_, _>>()?;
            values
                .try_into()
                .ok()
                .with_context(|| format!("'{line}' is no row"))
        };
        let hops = visible_lines(&self.hops)?
            .iter()
            .map(hop)
            .collect::<Result<_>>()?;
        let window = |end: u64| rows_of(end.saturating_sub(SLIDES) * 1000..numbers.min(end * 1000));
        let expected = (1..numbers.div_ceil(1000) + SLIDES).flat_map(window);
        check_rows(hops, expected.collect()).context("hopping windows")?;

        let mut groups: BTreeMap<Row, i64> = BTreeMap::new();
        for line in visible_lines(&self.groups)? {
            let change: Value = serde_json::from_str(&line)?;
            for (image, count) in [(&change["before"], -1), (&change["after"], 1)] {
                if image.is_object() {
                    let row = ["g", "c", "s", "m"].map(|name| image[name].as_u64().unwrap_or(u64::MAX));
                    *groups.entry(row).or_default() += count;
                }
            }
        }
        let groups = groups.into_iter().filter(|(_, count)| *count != 0);
        check_rows(
            groups.collect(),
            rows_of(0..numbers).map(|row| (row, 1)).collect(),
        )
        .context("groups")
    }
}
