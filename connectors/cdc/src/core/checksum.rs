//! Checksums of the rows that a job has emitted. They show whether a table still has those rows after a change that may have
//! been routine maintenance, for a job that cannot read the table again (`comparison.rs`).
//!
//! Decoded values are hashed, so their spelling in a query and in the log does not matter. Checkpoints store the sums.

use super::shape::SourceTableName;
use super::table::{CdcColumnSource, CdcTable};
use arrow::array::{Array, AsArray};
use arrow::datatypes::DataType;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::RowKind;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A hash of the name of a database's table, which each of its rows carries to its batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TableTag(u64);

impl TableTag {
    pub(super) fn of(name: &SourceTableName) -> Self {
        let schema = xxh3_64_with_seed(name.schema.as_bytes(), 0);
        Self(xxh3_64_with_seed(name.table.as_bytes(), schema))
    }
}

fn hash_column(array: &dyn Array, hashes: &mut [u64]) {
    let data = array.to_data();
    let width = array.data_type().primitive_width().unwrap_or_default();
    let fixed = data.buffers().first().map_or(&[][..], |buffer| buffer.as_slice());
    for (row, hash) in hashes.iter_mut().enumerate() {
        *hash = match array.data_type() {
            _ if array.is_null(row) => xxh3_64_with_seed(&[], !*hash),
            DataType::Boolean => xxh3_64_with_seed(&[u8::from(array.as_boolean().value(row))], *hash),
            DataType::Utf8 => xxh3_64_with_seed(array.as_string::<i32>().value(row).as_bytes(), *hash),
            DataType::Binary => xxh3_64_with_seed(array.as_binary::<i32>().value(row), *hash),
            DataType::List(_) => {
                let elements = array.as_list::<i32>().value(row);
                let mut own = vec![0; elements.len()];
                hash_column(&elements, &mut own);
                let add = |hash, element: u64| xxh3_64_with_seed(&element.to_le_bytes(), hash);
                own.into_iter().fold(xxh3_64_with_seed(&[], *hash), add)
            }
            _ => xxh3_64_with_seed(&fixed[(data.offset() + row) * width..][..width], *hash),
        };
    }
}

/// For each row, a hash of its values in these columns.
pub(super) fn hash_rows(rows: &RecordBatch, columns: impl Iterator<Item = usize>) -> Vec<u64> {
    let mut hashes = vec![0; rows.num_rows()];
    columns.for_each(|column| hash_column(rows.column(column), &mut hashes));
    hashes
}

/// Metadata differs between a row and its retraction.
fn stored_fields(table: &CdcTable) -> impl Iterator<Item = usize> {
    let columns = table.columns.iter();
    columns
        .filter(|column| column.source == CdcColumnSource::Stored)
        .map(|column| column.field)
}

/// What each row of a changelog adds to a checksum.
pub(super) fn contributions(
    table: &CdcTable,
    rows: &RecordBatch,
    kinds: &[RowKind],
) -> impl Iterator<Item = ValueChecksum> {
    let hashes = hash_rows(rows, stored_fields(table)).into_iter();
    hashes.zip(kinds).map(|(sum, kind)| {
        let row = ValueChecksum { rows: 1, sum };
        if kind.is_accumulate() { row } else { row.negated() }
    })
}

/// The number of some rows, and the wrapping sum of their hashes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ValueChecksum {
    pub rows: i64,
    sum: u64,
}

impl ValueChecksum {
    pub(super) fn add(&mut self, other: Self) {
        self.rows += other.rows;
        self.sum = self.sum.wrapping_add(other.sum);
    }

    pub(super) fn negated(self) -> Self {
        Self {
            rows: -self.rows,
            sum: self.sum.wrapping_neg(),
        }
    }
}

/// The checksum of the job's rows of each matching table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TableChecksums {
    /// A hash of the names of the hashed columns.
    columns: u64,
    tables: BTreeMap<TableTag, ValueChecksum>,
}

impl TableChecksums {
    /// Of no rows.
    pub(super) fn new(table: &CdcTable) -> Self {
        let add = |hash, name: &str| xxh3_64_with_seed(name.as_bytes(), hash);
        Self {
            columns: table.stored_columns().fold(0, add),
            tables: BTreeMap::new(),
        }
    }

    /// Whether they are of the columns that the job reads now.
    pub(super) fn suit(&self, table: &CdcTable) -> bool {
        self.columns == Self::new(table).columns
    }

    pub(super) fn of(&self, name: &SourceTableName) -> ValueChecksum {
        self.tables.get(&TableTag::of(name)).copied().unwrap_or_default()
    }

    pub(super) fn add(&mut self, table: TableTag, rows: ValueChecksum) {
        self.tables.entry(table).or_default().add(rows);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use arrow::array::{ArrayRef, Int32Array, StringArray};
    use std::collections::BTreeSet;
    use std::sync::Arc;

    #[test]
    fn a_hash_depends_on_the_values_and_not_on_their_place_in_a_batch() {
        let numbers = Int32Array::from(vec![Some(0), None, Some(0), Some(1), Some(0)]);
        let texts = StringArray::from(vec![Some(""), Some(""), None, Some(""), Some("")]);
        let columns: [(_, ArrayRef); 2] = [("n", Arc::new(numbers)), ("t", Arc::new(texts))];
        let rows = RecordBatch::try_from_iter(columns).unwrap();
        let hashes = hash_rows(&rows, 0..2);
        assert_eq!(hashes[0], hashes[4]);
        assert_eq!(BTreeSet::from_iter(&hashes).len(), 4);
        assert_eq!(hash_rows(&rows.slice(2, 3), 0..2), hashes[2..]);
    }
}
