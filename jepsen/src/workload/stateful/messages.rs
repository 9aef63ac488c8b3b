//! The shop's changes as SQL for PostgreSQL, and as the records that Debezium writes for them with its default settings.
//!
//! `tests/debezium/record` made the files in `recorded/` from `script.sql` there. A record has the schema and the envelope
//! of a recorded message, and a test compares its images with the recorded ones.

use crate::model::shop::{Change, Customer, DAY_US, Keyed, Order};
use anyhow::Result;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::fmt::Write;

/// The value of a tombstone in the input of Kafka's console producer.
pub(super) const TOMBSTONE: &str = "TOMBSTONE";

/// What PostgreSQL logs of a row before its change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplicaIdentity {
    /// The key of a deleted row, and nothing of an updated one.
    Default,
    /// All columns.
    Full,
}

/// A row of a table that Debezium captures.
pub(super) trait Captured: Keyed {
    const TABLE: &str;
    const COLUMNS: &str;
    /// A recorded message with its schema.
    const TEMPLATE: &str;
    /// The values of `COLUMNS` in SQL.
    fn literals(&self) -> String;
    fn image(&self) -> Value;
    /// The image of a deleted row under the default replica identity.
    fn key_image(&self) -> Value;
}

impl Captured for Customer {
    const TABLE: &str = "customers";
    const COLUMNS: &str = "id, name, region";
    const TEMPLATE: &str = include_str!("recorded/customers.template.json");

    fn literals(&self) -> String {
        format!("{}, '{}', {}", self.id, self.name, self.region)
    }

    fn image(&self) -> Value {
        json!({"id": self.id, "name": self.name, "region": self.region})
    }

    /// `name` is NOT NULL, so it gets its type's zero.
    fn key_image(&self) -> Value {
        json!({"id": self.id, "name": "", "region": null})
    }
}

impl Captured for Order {
    const TABLE: &str = "orders";
    const COLUMNS: &str = "id, customer, product, amount, placed_on, placed_at";
    const TEMPLATE: &str = include_str!("recorded/orders.template.json");

    fn literals(&self) -> String {
        let day = format!("DATE '1970-01-01' + {}", self.placed_us / DAY_US);
        let time = format!("{} * INTERVAL '1 microsecond'", self.placed_us % DAY_US);
        format!(
            "{}, {}, '{}', {} * 0.01, {day}, {day} + {time}",
            self.id, self.customer, self.product, self.amount
        )
    }

    fn image(&self) -> Value {
        json!({
            "id": self.id,
            "customer": self.customer,
            "product": self.product,
            "amount": decimal(self.amount),
            "placed_on": self.placed_us / DAY_US,
            "placed_at": self.placed_us,
        })
    }

    fn key_image(&self) -> Value {
        json!({"id": self.id, "customer": null, "product": null, "amount": null, "placed_on": null, "placed_at": null})
    }
}

/// Kafka Connect's decimal: the shortest big-endian two's complement of the unscaled value, in base64.
fn decimal(unscaled: i64) -> String {
    let sign_bits = unscaled.leading_zeros().max(unscaled.leading_ones());
    let redundant_bytes = (sign_bits as usize - 1) / 8;
    BASE64_STANDARD.encode(&unscaled.to_be_bytes()[redundant_bytes..])
}

/// The statement that makes a change.
pub(super) fn statement<R: Captured>(change: &Change<R>) -> String {
    let (table, columns) = (R::TABLE, R::COLUMNS);
    match (
        change.before.as_ref().map(R::id),
        change.after.as_ref().map(R::literals),
    ) {
        (None, Some(row)) => format!("INSERT INTO {table} ({columns}) VALUES ({row});\n"),
        (Some(id), Some(row)) => format!("UPDATE {table} SET ({columns}) = ({row}) WHERE id = {id};\n"),
        (Some(id), None) => format!("DELETE FROM {table} WHERE id = {id};\n"),
        (None, None) => String::new(),
    }
}

/// Makes the records of one table.
pub(super) struct Encoder {
    identity: ReplicaIdentity,
    key_schema: String,
    schema: String,
    payload: Value,
}

impl Encoder {
    pub(super) fn new<R: Captured>(identity: ReplicaIdentity) -> Result<Self> {
        let mut template: Value = serde_json::from_str(R::TEMPLATE)?;
        let key_schema = json!({
            "type": "struct",
            "fields": [{"type": "int64", "optional": false, "field": "id"}],
            "optional": false,
            "name": format!("shop.public.{}.Key", R::TABLE),
        });
        Ok(Self {
            identity,
            key_schema: key_schema.to_string(),
            schema: template["schema"].to_string(),
            payload: template["payload"].take(),
        })
    }

    /// The records of changes, each as a line of `KEY\tVALUE`. The inserts of a snapshot have the `op` `r`.
    pub(super) fn records<R: Captured>(&mut self, changes: Vec<Change<R>>, is_snapshot: bool) -> String {
        let mut lines = String::new();
        for change in changes.into_iter().flat_map(Change::split_by_key) {
            let Some(row) = change.after.as_ref().or(change.before.as_ref()) else {
                continue;
            };
            let before = match (self.identity, &change.after) {
                (ReplicaIdentity::Full, _) => change.before.as_ref().map(R::image),
                (ReplicaIdentity::Default, Some(_)) => None,
                (ReplicaIdentity::Default, None) => Some(row.key_image()),
            };
            self.payload["before"] = before.into();
            self.payload["after"] = change.after.as_ref().map(R::image).into();
            self.payload["op"] = if is_snapshot { "r" } else { change.op() }.into();
            self.payload["source"]["snapshot"] = is_snapshot.to_string().into();
            let key = format!(
                r#"{{"schema":{},"payload":{{"id":{}}}}}"#,
                self.key_schema,
                row.id()
            );
            let _ = writeln!(
                lines,
                "{key}\t{{\"schema\":{},\"payload\":{}}}",
                self.schema, self.payload
            );
            if change.after.is_none() {
                let _ = writeln!(lines, "{key}\t{TOMBSTONE}");
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// The records of a row that is inserted, takes each of `versions` and is deleted, equal the recorded ones.
    fn assert_recorded<R: Captured>(identity: ReplicaIdentity, versions: &[R], recorded: &str) {
        let rows = || versions.iter().cloned().map(Some);
        let images = [None].into_iter().chain(rows()).zip(rows().chain([None]));
        let changes = images.map(|(before, after)| Change { before, after }).collect();
        let records = Encoder::new::<R>(identity).unwrap().records(changes, false);
        assert_eq!(records.lines().count(), recorded.lines().count());
        for (record, recorded) in records.lines().zip(recorded.lines()) {
            let (_, value) = record.split_once('\t').unwrap();
            assert_eq!(value == TOMBSTONE, recorded.is_empty());
            if value != TOMBSTONE {
                let [value, recorded] =
                    [value, recorded].map(|text| serde_json::from_str::<Value>(text).unwrap());
                for field in ["before", "after", "op"] {
                    assert_eq!(value["payload"][field], recorded[field]);
                }
            }
        }
    }

    #[test]
    fn records_equal_those_of_debezium() {
        let customers = [(1, 3), (1, 4), (2, 4)].map(|(id, region)| Customer {
            id,
            name: "ann".to_owned(),
            region,
        });
        let orders = [(1, 1999), (1, -128), (1, 128), (2, 128)].map(|(id, amount)| Order {
            id,
            customer: 7,
            product: "tea".to_owned(),
            amount,
            placed_us: 1_714_557_600_123_456,
        });
        assert_recorded(
            ReplicaIdentity::Default,
            &customers,
            include_str!("recorded/customers.jsonl"),
        );
        assert_recorded(
            ReplicaIdentity::Full,
            &orders,
            include_str!("recorded/orders.jsonl"),
        );
        assert_eq!([0, -1].map(decimal), ["AA==", "/w=="]);
    }
}
