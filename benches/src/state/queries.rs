//! A query for each operator whose state has many keys. Pure.
//!
//! Each reads two tables with the columns `k`, `v` and `note`. `fill` has one row for each key, with a `v` of 0. In `changes`,
//! `v` grows from row to row. Only the results of rows with an odd `v` are printed: those are the [probes](super::probes).

use std::path::Path;

/// Letters of a note where keys are small. The `GROUP BY` then has ten million keys in a gigabyte.
const SMALL_NOTE_BYTES: u64 = 20;
/// Event time for `TUMBLE`. A probe has a window of its own, and its watermark ends it. All other rows are in one window in the
/// year 2100, which stays open.
const EVENT_TIME: &str = ", ts AS TO_TIMESTAMP_LTZ(CASE WHEN MOD(v, 2) = 1 THEN v * 1000 ELSE 4102444800000 END, 3), \
                          WATERMARK FOR ts AS TO_TIMESTAMP_LTZ(v * 1000 + 1000, 3)";

#[derive(Clone, Copy)]
pub struct KeyedQuery {
    pub name: &'static str,
    /// The notes that a filled key keeps.
    pub notes: u64,
    /// What a filled key takes in a checkpoint besides its notes.
    other_bytes: u64,
    /// The second column of a row's result, from the number of rows that its key has had, including that row.
    pub checked: fn(u64) -> u64,
    /// Its columns are `v`, the checked number and two texts, which keep the notes in the state.
    select: &'static str,
}

pub const QUERIES: [KeyedQuery; 6] = [
    KeyedQuery {
        name: "group-by",
        notes: 2,
        other_bytes: 60,
        checked: |rows| rows,
        select: "SELECT MAX(v), COUNT(*), MIN(note), MAX(note) FROM keyed GROUP BY k HAVING MOD(MAX(v), 2) = 1",
    },
    // The condition reads both sides, so that it cannot be pushed below the join.
    KeyedQuery {
        name: "join",
        notes: 1,
        other_bytes: 42,
        checked: |_| 0,
        select: "SELECT c.v, f.v, f.note, c.note FROM fill AS f JOIN changes AS c ON f.k = c.k WHERE MOD(f.v + c.v, 2) = 1",
    },
    // A change takes the second place, behind the row that filled its key.
    KeyedQuery {
        name: "top-n",
        notes: 1,
        other_bytes: 61,
        checked: |_| 2,
        select: "SELECT v, place, note, '' FROM (SELECT * FROM (\
                 SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) AS place \
                 FROM (SELECT k, v + 1000000000000 AS v, note FROM fill UNION ALL SELECT k, v, note FROM changes)) \
                 WHERE place <= 2) WHERE MOD(v, 2) = 1",
    },
    KeyedQuery {
        name: "over",
        notes: 2,
        other_bytes: 84,
        checked: |_| 2,
        select: "SELECT * FROM (SELECT v, COUNT(*) OVER w, MAX(note) OVER w, '' \
                 FROM (SELECT *, PROCTIME() AS arrival FROM keyed) \
                 WINDOW w AS (PARTITION BY k ORDER BY arrival ROWS BETWEEN 1 PRECEDING AND CURRENT ROW)) WHERE MOD(v, 2) = 1",
    },
    KeyedQuery {
        name: "distinct",
        notes: 1,
        other_bytes: 79,
        checked: |rows| rows,
        select: "SELECT MAX(v), COUNT(DISTINCT v), MAX(note), '' FROM keyed GROUP BY k HAVING MOD(MAX(v), 2) = 1",
    },
    KeyedQuery {
        name: "tumble",
        notes: 1,
        other_bytes: 35,
        checked: |_| 1,
        select: "SELECT MAX(v), COUNT(*), MAX(note), '' FROM TABLE(TUMBLE(TABLE keyed, DESCRIPTOR(ts), INTERVAL '1' SECOND)) \
                 GROUP BY window_start, window_end, k HAVING MOD(MAX(v), 2) = 1",
    },
];

/// The queries with these names, or all of them if there is no name.
pub fn selected(names: &[String]) -> impl Iterator<Item = KeyedQuery> {
    let is_wanted = move |query: &KeyedQuery| names.is_empty() || names.iter().any(|name| name == query.name);
    QUERIES.into_iter().filter(is_wanted)
}

/// The options of a table that reads the CSV files at a path as they appear or grow.
pub fn watched(path: &Path, interval_ms: u64) -> String {
    format!(
        "WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = '{}', 'source.monitor-interval' = '{interval_ms} ms')",
        path.display()
    )
}

impl KeyedQuery {
    /// How many keys with notes of this length fill a checkpoint of about `state_bytes`.
    pub fn keys(&self, state_bytes: u64, note_bytes: u64) -> u64 {
        state_bytes / (self.other_bytes + self.notes * note_bytes)
    }

    /// The same for [`Self::script_of_small_keys`].
    pub fn small_keys(&self, state_mb: u64) -> u64 {
        self.keys(state_mb * 1_000_000, SMALL_NOTE_BYTES)
    }

    /// The script, in one line, for the columns and options of each table.
    pub fn script(&self, fill: &str, changes: &str) -> String {
        self.script_into(fill, changes, "'connector' = 'print'")
    }

    /// The same with the options of another sink.
    pub fn script_into(&self, fill: &str, changes: &str, sink: &str) -> String {
        format!(
            "CREATE TABLE fill {fill}; CREATE TABLE changes {changes}; \
             CREATE VIEW keyed AS SELECT * FROM fill UNION ALL SELECT * FROM changes; \
             CREATE TABLE results (v BIGINT, checked BIGINT, a STRING, b STRING) WITH ({sink}); \
             INSERT INTO results {}",
            self.select
        )
    }

    /// The columns of a table that has `k` and `v`. Its notes are its keys, with leading zeros.
    pub fn columns_of_small_keys(&self) -> String {
        let time = if self.name == "tumble" { EVENT_TIME } else { "" };
        format!("(k BIGINT, v BIGINT, note AS LPAD(CAST(k AS STRING), {SMALL_NOTE_BYTES}, '0'){time})")
    }

    /// A script that fills the keys from 0 itself. `changes` are the options of a table with the columns `k` and `v`.
    pub fn script_of_small_keys(&self, keys: u64, changes: &str) -> String {
        let columns = self.columns_of_small_keys();
        let fill = format!(
            "{columns} WITH ('connector' = 'datagen', 'rows-per-second' = '1000000000', 'fields.k.kind' = 'sequence', \
             'fields.k.start' = '0', 'fields.k.end' = '{}', 'fields.v.min' = '0', 'fields.v.max' = '0')",
            keys - 1
        );
        self.script(&fill, &format!("{columns} {changes}"))
    }
}
