//! The input of the workloads over changelogs: two tables that change by a seed.

use holdfast_drill::seed::Stream;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The sizes are such that each operator's state exceeds the least memory that RocksDB accepts.
const CUSTOMERS: u64 = 800;
const ORDERS: u64 = 3000;
const PRODUCTS: u64 = 2000;
const REGIONS: u64 = 12;
/// 2024-01-01 in microseconds since 1970.
const FIRST_ORDER_US: u64 = 1_704_067_200_000_000;
/// Microseconds of a day.
pub const DAY_US: u64 = 86_400_000_000;

/// A row of `customers`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Customer {
    /// The primary key.
    pub id: u64,
    /// A text.
    pub name: String,
    /// One of a few.
    pub region: u64,
}

/// A row of `orders`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The primary key.
    pub id: u64,
    /// The id of a customer, who may not exist.
    pub customer: u64,
    /// A text that few orders share.
    pub product: String,
    /// In cents; negative for a refund.
    pub amount: i64,
    /// Microseconds since 1970.
    pub placed_us: u64,
}

/// A change of one row. Without `before` it is an insert, without `after` a delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change<R> {
    /// The row as it was.
    pub before: Option<R>,
    /// The row as it is, perhaps under another key.
    pub after: Option<R>,
}

/// A row with a primary key.
pub trait Keyed: Clone {
    /// The key.
    fn id(&self) -> u64;
}

impl Keyed for Customer {
    fn id(&self) -> u64 {
        self.id
    }
}

impl Keyed for Order {
    fn id(&self) -> u64 {
        self.id
    }
}

impl<R: Keyed> Change<R> {
    /// The change as Debezium reports it: an update of the key is a delete and an insert.
    #[must_use]
    pub fn split_by_key(self) -> Vec<Self> {
        match (&self.before, &self.after) {
            (Some(before), Some(after)) if before.id() != after.id() => vec![
                Self {
                    before: self.before,
                    after: None,
                },
                Self {
                    before: None,
                    after: self.after,
                },
            ],
            _ => vec![self],
        }
    }

    /// Debezium's `op`.
    #[must_use]
    pub fn op(&self) -> &'static str {
        match (&self.before, &self.after) {
            (None, _) => "c",
            (Some(_), Some(_)) => "u",
            (Some(_), None) => "d",
        }
    }

    fn apply(&self, table: &mut BTreeMap<u64, R>) {
        if let Some(before) = &self.before {
            table.remove(&before.id());
        }
        if let Some(after) = &self.after {
            table.insert(after.id(), after.clone());
        }
    }
}

/// Changes of both tables, each list in its order.
#[derive(Debug, Default)]
pub struct Changes {
    /// Of `customers`.
    pub customers: Vec<Change<Customer>>,
    /// Of `orders`.
    pub orders: Vec<Change<Order>>,
}

/// The two tables.
pub struct Shop {
    random: Stream,
    /// Every text begins with it.
    marker: String,
    /// By id.
    pub customers: BTreeMap<u64, Customer>,
    /// By id.
    pub orders: BTreeMap<u64, Order>,
}

impl Shop {
    /// Empty tables, whose texts will begin with `marker`.
    #[must_use]
    pub fn new(seed: u64, marker: &str) -> Self {
        Self {
            random: Stream::new(seed, marker),
            marker: marker.to_owned(),
            customers: BTreeMap::new(),
            orders: BTreeMap::new(),
        }
    }

    /// Fills the empty tables. A fifth of the ids stays free.
    pub fn fill(&mut self) -> Changes {
        let mut changes = Changes::default();
        for id in (0..CUSTOMERS).filter(|id| id % 5 != 0) {
            changes.customers.push(self.change_customer(id));
        }
        for id in (0..ORDERS).filter(|id| id % 5 != 0) {
            changes.orders.push(self.change_order(id));
        }
        changes
    }

    /// Makes `count` changes: inserts, updates, deletes and updates of the key.
    pub fn change(&mut self, count: usize) -> Changes {
        let mut changes = Changes::default();
        for _ in 0..count {
            if self.random.per_mille(250) {
                let id = self.draw_id(CUSTOMERS);
                changes.customers.push(self.change_customer(id));
            } else {
                let id = self.draw_id(ORDERS);
                changes.orders.push(self.change_order(id));
            }
        }
        changes
    }

    /// Some ids are hot, so that one batch changes a row several times.
    fn draw_id(&mut self, ids: u64) -> u64 {
        let bound = if self.random.per_mille(200) { 5 } else { ids };
        self.random.below(bound)
    }

    fn change_customer(&mut self, id: u64) -> Change<Customer> {
        let drawn = Customer {
            id,
            name: format!("{}{:0>60}", self.marker, self.random.next_u64()),
            region: self.random.below(REGIONS),
        };
        let other_id = self.draw_id(CUSTOMERS);
        let before = self.customers.get(&id).cloned();
        let after = match (before.clone(), self.random.below(10)) {
            (Some(_), 0..2) => None,
            (Some(row), 2..5) if !self.customers.contains_key(&other_id) => {
                Some(Customer { id: other_id, ..row })
            }
            (Some(row), 5..7) => Some(Customer {
                name: drawn.name,
                ..row
            }),
            _ => Some(drawn),
        };
        let change = Change { before, after };
        change.apply(&mut self.customers);
        change
    }

    fn change_order(&mut self, id: u64) -> Change<Order> {
        let drawn = Order {
            id,
            customer: self.draw_id(CUSTOMERS),
            product: format!("{}{:0>60}", self.marker, self.random.below(PRODUCTS)),
            amount: self.random.below(100_000).cast_signed() - 10_000,
            placed_us: FIRST_ORDER_US + self.random.below(365 * DAY_US),
        };
        let other_id = self.draw_id(ORDERS);
        let before = self.orders.get(&id).cloned();
        let after = match (before.clone(), self.random.below(10)) {
            (Some(_), 0..2) => None,
            (Some(row), 2..5) if !self.orders.contains_key(&other_id) => Some(Order { id: other_id, ..row }),
            (Some(row), 5..7) => Some(Order {
                amount: drawn.amount,
                ..row
            }),
            _ => Some(drawn),
        };
        let change = Change { before, after };
        change.apply(&mut self.orders);
        change
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn replay<R: Keyed + PartialEq + std::fmt::Debug>(changes: Vec<Change<R>>) -> BTreeMap<u64, R> {
        let (mut table, mut kinds) = (BTreeMap::new(), BTreeSet::new());
        for change in changes {
            let op = change.op();
            let parts = change.split_by_key();
            kinds.insert((op, parts.len()));
            for part in parts {
                if let Some(before) = part.before {
                    assert_eq!(table.remove(&before.id()), Some(before));
                }
                if let Some(after) = part.after {
                    assert_eq!(table.insert(after.id(), after), None);
                }
            }
        }
        assert_eq!(kinds, BTreeSet::from([("c", 1), ("d", 1), ("u", 1), ("u", 2)]));
        table
    }

    #[test]
    fn changes_of_every_kind_lead_to_the_tables() {
        let mut shop = Shop::new(1, "test~");
        let (mut all, later) = (shop.fill(), shop.change(2000));
        all.customers.extend(later.customers);
        all.orders.extend(later.orders);
        assert_eq!(replay(all.customers), shop.customers);
        assert_eq!(replay(all.orders), shop.orders);
    }
}
