//! Results as multisets of rows, and what a changelog in Debezium's JSON leaves of them.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

type Columns = BTreeMap<String, Value>;

/// Rows as text, each with its count. A row that was retracted more often than inserted has a negative count.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Multiset(BTreeMap<String, i64>);

#[derive(Deserialize)]
struct Message {
    before: Option<Columns>,
    after: Option<Columns>,
}

/// Columns by name, without those that are NULL.
fn text(mut columns: Columns) -> String {
    columns.retain(|_, value| !value.is_null());
    Value::from_iter(columns).to_string()
}

impl Multiset {
    /// Adds `count` copies of a row.
    pub fn add(&mut self, row: &str, count: i64) {
        let sum = self.0.remove(row).unwrap_or(0) + count;
        if sum != 0 {
            self.0.insert(row.to_owned(), sum);
        }
    }

    /// Adds every row of another multiset `factor` times.
    pub fn add_all(&mut self, other: &Self, factor: i64) {
        for (row, count) in other.counts() {
            self.add(row, count * factor);
        }
    }

    /// Each distinct row with its count, which is never 0.
    pub fn counts(&self) -> impl Iterator<Item = (&str, i64)> {
        self.0.iter().map(|(row, count)| (row.as_str(), *count))
    }

    /// Whether it has no row, not even with a negative count.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The rows that are given as JSON objects.
    pub fn of_objects(rows: impl IntoIterator<Item = Value>) -> Self {
        let mut all = Self::default();
        for row in rows {
            let row = match row {
                Value::Object(columns) => text(columns.into_iter().collect()),
                other => other.to_string(),
            };
            all.add(&row, 1);
        }
        all
    }

    /// The net effect of messages, one a line. A line that is not a change counts as a row, which no result has.
    #[must_use]
    pub fn of_changelog(lines: &str) -> Self {
        let mut all = Self::default();
        for line in lines.lines() {
            match serde_json::from_str(line) {
                Ok(Message { before, after }) if before.is_some() || after.is_some() => {
                    for (image, count) in [(before, -1), (after, 1)] {
                        if let Some(columns) = image {
                            all.add(&text(columns), count);
                        }
                    }
                }
                _ => all.add(&format!("unreadable: {line}"), 1),
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_changelog_leaves_its_net_effect() {
        let lines = r#"{"before":null,"after":{"b":1,"a":null},"op":"c"}
{"before":{"b":1},"after":{"b":2,"a":"x"},"op":"u"}
{"before":null,"after":{"b":3},"op":"c"}
{"before":{"b":3},"after":null,"op":"d"}"#;
        let expected = Multiset::of_objects([json!({"a": "x", "b": 2})]);
        assert_eq!(Multiset::of_changelog(lines), expected);
    }

    #[test]
    fn a_retraction_without_its_row_and_a_torn_line_stay_visible() {
        let rows = Multiset::of_changelog("{\"before\":{\"b\":3},\"op\":\"d\"}\n{\"bef");
        let counts: Vec<_> = rows.counts().collect();
        assert_eq!(counts, [("unreadable: {\"bef", 1), ("{\"b\":3}", -1)]);
    }
}
