//! A table as the database has it: its columns, and the key by which its snapshot is cut into chunks.

use holdfast_sql_client::SqlDialect;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct SourceTableName {
    /// The database, on a server without schemas.
    pub schema: String,
    pub table: String,
}

impl SourceTableName {
    pub(crate) fn sql(&self, dialect: SqlDialect) -> String {
        format!("{}.{}", dialect.quote(&self.schema), dialect.quote(&self.table))
    }
}

impl std::fmt::Display for SourceTableName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.schema, self.table)
    }
}

/// The types whose text needs care.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceValueKind {
    Plain,
    /// A number with `ZEROFILL`.
    Padded,
    Float,
    Double,
    Date,
    DateTime,
    /// `TIMESTAMP`, in UTC.
    Instant,
    Bits,
    Set,
}

#[derive(Debug, Clone)]
pub(crate) struct SourceColumn {
    pub name: String,
    pub kind: SourceValueKind,
    /// Whether the log has its old value.
    pub is_identity: bool,
}

/// The index of the column with this name, or else with this name in another case.
pub(crate) fn find_column(columns: &[SourceColumn], name: &str) -> Option<usize> {
    let exact = columns.iter().position(|column| column.name == name);
    exact.or_else(|| {
        columns
            .iter()
            .position(|column| column.name.to_lowercase() == name.to_lowercase())
    })
}

/// Who can order the values of a key column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChunkKeyOrder {
    Integer,
    Bytes,
    /// Only the server knows the collation or the type.
    Server,
}

#[derive(Debug, Clone)]
pub(crate) struct ChunkKeyColumn {
    pub name: String,
    pub order: ChunkKeyOrder,
    /// The SQL before and after a literal, which gives it the column's type and collation.
    pub cast: (String, String),
    pub sorting: ChunkKeySorting,
}

/// What decides the order of a key column's values, beside their type.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChunkKeySorting {
    /// Empty for a type without one.
    pub collation: String,
    pub is_descending: bool,
}

/// The text of each of a key's values.
pub(crate) type ChunkKey = Vec<Vec<u8>>;

#[derive(Debug, Clone)]
pub(crate) struct TableShape {
    pub dialect: SqlDialect,
    pub name: SourceTableName,
    /// What follows `FROM`.
    pub relation: String,
    pub columns: Vec<SourceColumn>,
    /// A unique index without NULLs; empty if the table has none.
    pub key: Vec<ChunkKeyColumn>,
    /// False for a storage engine in which a query sees what was written after its transaction began.
    pub is_transactional: bool,
}

pub(crate) fn integer(text: &[u8]) -> Option<i128> {
    str::from_utf8(text).ok()?.parse().ok()
}

impl TableShape {
    pub(crate) fn key_names(&self) -> Vec<String> {
        self.key.iter().map(|column| column.name.clone()).collect()
    }

    pub(crate) fn key_order(&self) -> Vec<ChunkKeySorting> {
        self.key.iter().map(|column| column.sorting.clone()).collect()
    }

    /// Whether the key has the collations that it had in `order`, as far as that has any.
    pub(crate) fn has_collations(&self, order: &[ChunkKeySorting]) -> bool {
        let mut columns = self.key.iter().zip(order);
        columns.all(|(column, former)| column.sorting.collation == former.collation)
    }

    /// Makes the chunks go in the directions of `order`, or else ascend.
    pub(crate) fn set_directions(&mut self, order: &[ChunkKeySorting]) {
        for (index, column) in self.key.iter_mut().enumerate() {
            column.sorting.is_descending = order.get(index).is_some_and(|former| former.is_descending);
        }
    }

    /// Whether the key's columns differ in their directions. An index whose columns all descend is read backwards.
    pub(crate) fn has_mixed_directions(&self) -> bool {
        let descending = self.key.iter().filter(|column| column.sorting.is_descending);
        (1..self.key.len()).contains(&descending.count())
    }

    /// `None` if only the server can tell.
    pub(crate) fn compare(&self, left: &ChunkKey, right: &ChunkKey) -> Option<Ordering> {
        for ((column, left), right) in self
            .key
            .iter()
            .zip(left)
            .zip(right)
            .filter(|((_, left), right)| left != right)
        {
            let order = match column.order {
                ChunkKeyOrder::Integer => integer(left)?.cmp(&integer(right)?),
                ChunkKeyOrder::Bytes => left.cmp(right),
                ChunkKeyOrder::Server => return None,
            };
            if order.is_ne() {
                return Some(if column.sorting.is_descending {
                    order.reverse()
                } else {
                    order
                });
            }
        }
        Some(Ordering::Equal)
    }
}
