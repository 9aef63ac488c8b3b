//! The four topics and the lookup tables that the random queries read.
//!
//! All keys follow a position that only grows, and only recent rows change. No later change can therefore repair a wrong row
//! that a fault has left in a sink.

use holdfast_drill::seed::Stream;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The partitions of each topic.
pub const PARTITIONS: u32 = 4;
/// The append-only topics. They have an event time.
pub const APPENDED: [&str; 2] = ["clicks", "visits"];
/// The changelog in Debezium's JSON.
pub const ORDERS: &str = "orders";
/// The changelog of upserts and tombstones.
pub const STOCK: &str = "stock";
/// All topics.
pub const TOPICS: [&str; 4] = [APPENDED[0], APPENDED[1], ORDERS, STOCK];

/// A lookup table's keys are below this. Those of the lower half always have a row.
pub const LOOKUP_KEYS: u64 = 20;
/// The sum of the column `weight` over the rows of one key of a lookup table.
pub const WEIGHT: u64 = 12;

/// A row can change for so many positions, and its `k` is up to half as far from the position.
const RECENT: u64 = 24;
/// The event time of one position. A row's time is up to four positions later, which the watermark's delay covers.
const POSITION_MS: u64 = 250;

#[derive(Debug, Clone, Copy, Serialize)]
struct InputRow {
    id: u64,
    /// A multiple of 4 that a few rows share. It is also the `id` of an earlier or a later row.
    k: u64,
    v: u64,
    ms: u64,
}

/// The input so far.
pub struct Input {
    random: Stream,
    position: u64,
    /// The current rows by topic and `id`.
    rows: BTreeMap<(&'static str, u64), InputRow>,
}

impl Input {
    /// An empty input.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            random: Stream::new(seed, "input"),
            position: RECENT,
            rows: BTreeMap::new(),
        }
    }

    /// Advances by `positions`, and returns the records for [`test_kit::kafka::Kafka::producer`].
    pub fn advance(&mut self, positions: u64) -> Vec<Value> {
        let mut records = Vec::new();
        for _ in 0..positions {
            self.position += 1;
            for topic in APPENDED {
                if self.random.per_mille(800) {
                    let row = self.draw_row(self.position);
                    let partition = self.random.below(PARTITIONS.into());
                    records.push(self.append(topic, partition, row));
                }
            }
            for topic in [ORDERS, STOCK] {
                for id in [self.position, self.position - self.random.below(RECENT)] {
                    records.push(self.change(topic, id));
                }
            }
        }
        records
    }

    /// The last records, which move the watermark of every partition past all earlier rows. They match each other, so an
    /// outer interval join does not wait for a further watermark.
    pub fn end(&mut self) -> Vec<Value> {
        let k = 4 * self.position;
        let mut records = Vec::new();
        for topic in APPENDED {
            for partition in 0..u64::from(PARTITIONS) {
                let row = InputRow {
                    id: k + partition,
                    k,
                    v: 1,
                    ms: k * POSITION_MS,
                };
                records.push(self.append(topic, partition, row));
            }
        }
        records
    }

    fn draw_row(&mut self, id: u64) -> InputRow {
        InputRow {
            id,
            k: (self.position - RECENT / 2 + self.random.below(RECENT)) / 4 * 4,
            v: self.random.between(1, 100),
            ms: self.position * POSITION_MS + self.random.below(4 * POSITION_MS),
        }
    }

    fn append(&mut self, topic: &'static str, partition: u64, row: InputRow) -> Value {
        self.rows.insert((topic, row.id), row);
        json!({"topic": topic, "partition": partition, "value": json!(row).to_string()})
    }

    /// Inserts the row if it is missing, and else updates or deletes it.
    fn change(&mut self, topic: &'static str, id: u64) -> Value {
        let before = self.rows.remove(&(topic, id));
        let after = (before.is_none() || self.random.per_mille(600)).then(|| self.draw_row(id));
        self.rows.extend(after.map(|row| ((topic, id), row)));
        let op = match (before, after) {
            (None, _) => "c",
            (_, None) => "d",
            _ => "u",
        };
        let value = match topic {
            ORDERS => Some(json!({"before": before, "after": after, "op": op})),
            _ => after.map(|row| json!(row)),
        };
        json!({"topic": topic, "key": json!({"id": id}).to_string(), "value": value.map(|value| value.to_string())})
    }

    /// PostgreSQL's statements that create a table with the current rows of each topic.
    #[must_use]
    pub fn as_tables(&self) -> String {
        let table = |topic: &str| {
            let rows = self.rows.iter().filter(|((of, _), _)| *of == topic);
            let lines = rows.map(|(_, row)| format!("{}\t{}\t{}\t{}\n", row.id, row.k, row.v, row.ms));
            format!(
                "CREATE TABLE {topic} (id bigint, k bigint, v bigint, ms bigint,
  ts timestamp GENERATED ALWAYS AS (timestamp 'epoch' + ms * interval '1 ms') STORED);
COPY {topic} FROM STDIN;\n{}\\.\nANALYZE {topic};\n",
                String::from_iter(lines)
            )
        };
        TOPICS.map(table).concat()
    }
}

/// A table in PostgreSQL with the columns `pick`, `region` and `weight`, which is looked up by `pick`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LookupTable {
    /// Whether its rows change while the jobs run.
    pub is_changing: bool,
    /// Whether a key has up to three rows, in different regions.
    pub has_several_matches: bool,
}

impl LookupTable {
    /// All four tables.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..4).map(|n| Self {
            is_changing: n / 2 == 1,
            has_several_matches: n % 2 == 1,
        })
    }

    /// Its name in PostgreSQL.
    #[must_use]
    pub fn name(self) -> String {
        let changes = if self.is_changing { "changing" } else { "still" };
        let matches = if self.has_several_matches { "many" } else { "one" };
        format!("{changes}_{matches}")
    }

    /// The statements that create and fill it.
    pub fn create(self, random: &mut Stream) -> String {
        let rows = String::from_iter((0..LOOKUP_KEYS).map(|key| self.replace(key, random)));
        format!(
            "CREATE TABLE {} (pick bigint, region bigint, weight bigint, PRIMARY KEY ({}));\n{rows}",
            self.name(),
            self.key()
        )
    }

    /// The columns of its primary key.
    #[must_use]
    pub fn key(self) -> &'static str {
        if self.has_several_matches {
            "pick, region"
        } else {
            "pick"
        }
    }

    /// A transaction that replaces the rows of a key.
    pub fn replace(self, key: u64, random: &mut Stream) -> String {
        let name = self.name();
        let least = u64::from(key < LOOKUP_KEYS / 2);
        let count = random.between(least, if self.has_several_matches { 3 } else { 1 });
        let first = random.between(1, 5);
        let insert = |region| {
            format!(
                "INSERT INTO {name} VALUES ({key}, {region}, {}); ",
                WEIGHT / count
            )
        };
        let inserts = String::from_iter((first..first + count).map(insert));
        format!("BEGIN; DELETE FROM {name} WHERE pick = {key}; {inserts}COMMIT;\n")
    }
}
