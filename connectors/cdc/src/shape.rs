//! A table as the database has it: its columns, and the key by which its snapshot is cut into chunks.

use super::error::{CdcError, CdcResult};
use holdfast_sql_client::{SqlDialect, WireConnection};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::fmt::Write;

/// Keys that one query compares. PostgreSQL allows 1664 values in a row.
const COMPARED_KEYS_MAX: usize = 250;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct SourceTableName {
    /// PostgreSQL's schema, or MySQL's database.
    pub schema: String,
    pub table: String,
}

impl SourceTableName {
    pub(super) fn sql(&self, dialect: SqlDialect) -> String {
        format!("{}.{}", dialect.quote(&self.schema), dialect.quote(&self.table))
    }
}

impl std::fmt::Display for SourceTableName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.schema, self.table)
    }
}

/// The types of MySQL whose text needs care.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceValueKind {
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
pub(super) struct SourceColumn {
    pub name: String,
    pub kind: SourceValueKind,
    /// Whether the log has its old value.
    pub is_identity: bool,
}

impl SourceColumn {
    /// The expression that gives the text which the log has. MySQL prints only six digits of a FLOAT.
    pub(super) fn selected(&self, dialect: SqlDialect) -> String {
        let name = dialect.quote(&self.name);
        match self.kind {
            SourceValueKind::Padded => format!("{name} + 0"),
            SourceValueKind::Float | SourceValueKind::Double => format!("{name} + 0e0"),
            _ => name,
        }
    }
}

/// The index of the column with this name, or else with this name in another case.
pub(super) fn find_column(columns: &[SourceColumn], name: &str) -> Option<usize> {
    let exact = columns.iter().position(|column| column.name == name);
    exact.or_else(|| {
        columns
            .iter()
            .position(|column| column.name.to_lowercase() == name.to_lowercase())
    })
}

/// Who can order the values of a key column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChunkKeyOrder {
    Integer,
    Bytes,
    /// Only the server knows the collation or the type.
    Server,
}

#[derive(Debug, Clone)]
pub(super) struct ChunkKeyColumn {
    pub name: String,
    pub order: ChunkKeyOrder,
    /// The SQL before and after a literal, which gives it the column's type and collation.
    pub cast: (String, String),
    pub sorting: ChunkKeySorting,
}

/// What decides the order of a key column's values, beside their type.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ChunkKeySorting {
    /// Empty for a type without one.
    pub collation: String,
    pub is_descending: bool,
}

/// The text of each of a key's values.
pub(super) type ChunkKey = Vec<Vec<u8>>;

#[derive(Debug, Clone)]
pub(super) struct TableShape {
    pub dialect: SqlDialect,
    pub name: SourceTableName,
    /// What follows `FROM`.
    pub relation: String,
    pub columns: Vec<SourceColumn>,
    /// A unique index without NULLs; empty if the table has none.
    pub key: Vec<ChunkKeyColumn>,
    /// False for engines like MyISAM, where a query sees what was written after its transaction began.
    pub is_transactional: bool,
}

fn integer(text: &[u8]) -> Option<i128> {
    str::from_utf8(text).ok()?.parse().ok()
}

impl TableShape {
    pub(super) fn key_names(&self) -> Vec<String> {
        self.key.iter().map(|column| column.name.clone()).collect()
    }

    pub(super) fn key_order(&self) -> Vec<ChunkKeySorting> {
        self.key.iter().map(|column| column.sorting.clone()).collect()
    }

    /// Whether the key has the collations that it had in `order`, as far as that has any.
    pub(super) fn has_collations(&self, order: &[ChunkKeySorting]) -> bool {
        let mut columns = self.key.iter().zip(order);
        columns.all(|(column, former)| column.sorting.collation == former.collation)
    }

    /// Makes the chunks go in the directions of `order`, or else ascend.
    pub(super) fn set_directions(&mut self, order: &[ChunkKeySorting]) {
        for (index, column) in self.key.iter_mut().enumerate() {
            column.sorting.is_descending = order.get(index).is_some_and(|former| former.is_descending);
        }
    }

    /// Whether the key's columns differ in their directions. An index whose columns all descend is read backwards.
    pub(super) fn has_mixed_directions(&self) -> bool {
        let descending = self.key.iter().filter(|column| column.sorting.is_descending);
        (1..self.key.len()).contains(&descending.count())
    }

    /// The conditions of which one holds if `left` comes after `right`. Each is a range of the index, from the nearest on.
    fn ranges_after(&self, left: &[String], right: &[String]) -> Vec<String> {
        let range = |last: usize| {
            let operator = if self.key[last].sorting.is_descending {
                "<"
            } else {
                ">"
            };
            let equal = (0..last).map(|index| format!("{} = {}", left[index], right[index]));
            let terms: Vec<String> = equal
                .chain([format!("{} {operator} {}", left[last], right[last])])
                .collect();
            terms.join(" AND ")
        };
        (0..self.key.len()).rev().map(range).collect()
    }

    fn literals(&self, key: &ChunkKey) -> Vec<String> {
        let literal = |(column, value): (&ChunkKeyColumn, &Vec<u8>)| {
            let text = match (self.dialect, integer(value)) {
                (SqlDialect::Postgres, _) => self.dialect.literal(&String::from_utf8_lossy(value)),
                (SqlDialect::MySql, Some(number)) if column.order == ChunkKeyOrder::Integer => {
                    number.to_string()
                }
                (SqlDialect::MySql, _) => {
                    let mut hex = "X'".to_owned();
                    for byte in value {
                        let _ = write!(hex, "{byte:02x}");
                    }
                    hex + "'"
                }
            };
            format!("{}{text}{}", column.cast.0, column.cast.1)
        };
        self.key.iter().zip(key).map(literal).collect()
    }

    /// The query for the next `rows` rows after a key; for all rows if the table has no key.
    pub(super) fn chunk_query(
        &self,
        columns: &[SourceColumn],
        after: Option<&ChunkKey>,
        rows: usize,
    ) -> String {
        let mut selected: Vec<_> = columns
            .iter()
            .map(|column| column.selected(self.dialect))
            .collect();
        selected.extend(columns.is_empty().then(|| "NULL".to_owned()));
        let select = format!("SELECT {} FROM {}", selected.join(", "), self.relation);
        if self.key.is_empty() {
            return select;
        }
        let names: Vec<_> = self
            .key
            .iter()
            .map(|column| self.dialect.quote(&column.name))
            .collect();
        let term = |(name, column): (&String, &ChunkKeyColumn)| match column.sorting.is_descending {
            true => format!("{name} DESC"),
            false => name.clone(),
        };
        let terms: Vec<String> = names.iter().zip(&self.key).map(term).collect();
        let order = format!("ORDER BY {} LIMIT {rows}", terms.join(", "));
        let Some(values) = after.map(|key| self.literals(key)) else {
            return format!("{select} {order}");
        };
        let ranges = self.ranges_after(&names, &values);
        match self.dialect {
            // MySQL uses no index for a comparison of rows.
            SqlDialect::MySql => format!("{select} WHERE {} {order}", ranges.join(" OR ")),
            SqlDialect::Postgres if self.key.iter().all(|column| !column.sorting.is_descending) => {
                format!(
                    "{select} WHERE ({}) > ({}) {order}",
                    names.join(", "),
                    values.join(", ")
                )
            }
            // PostgreSQL begins an ordered scan only at a single range.
            SqlDialect::Postgres => {
                let scans = ranges
                    .iter()
                    .map(|range| format!("({select} WHERE {range} {order})"));
                format!("{} {order}", scans.collect::<Vec<_>>().join(" UNION ALL "))
            }
        }
    }

    /// `None` if only the server can tell.
    fn compare(&self, left: &ChunkKey, right: &ChunkKey) -> Option<Ordering> {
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

    /// For each key, whether it is at most `bound` in the order of the table's index.
    pub(super) async fn are_at_most(
        &self,
        keys: &[&ChunkKey],
        bound: &ChunkKey,
        connection: &mut WireConnection,
    ) -> CdcResult<Vec<bool>> {
        let known: Vec<_> = keys
            .iter()
            .map(|key| self.compare(key, bound).map(Ordering::is_le))
            .collect();
        let unknown: Vec<usize> = (0..keys.len()).filter(|index| known[*index].is_none()).collect();
        let mut answers: Vec<bool> = known.into_iter().map(Option::unwrap_or_default).collect();
        for indexes in unknown.chunks(COMPARED_KEYS_MAX) {
            let bound = self.literals(bound);
            let test = |index: &usize| {
                let ranges = self.ranges_after(&self.literals(keys[*index]), &bound);
                format!("NOT ({})", ranges.join(" OR "))
            };
            let tests: Vec<_> = indexes.iter().map(test).collect();
            let row = connection
                .rows(&format!("SELECT {}", tests.join(", ")))
                .await?
                .pop()
                .unwrap_or_default();
            for (at, index) in indexes.iter().enumerate() {
                answers[*index] = match row.get(at).map(String::as_str) {
                    Some("t" | "1") => true,
                    Some("f" | "0") => false,
                    _ => {
                        return Err(CdcError::permanent(format!(
                            "the server cannot compare two keys of {}",
                            self.name
                        )));
                    }
                };
            }
        }
        Ok(answers)
    }
}
