//! Groups changes into statements. Pure.
//!
//! Where the database can observe the order of changes, only neighbours share a statement. Elsewhere each key needs no more
//! than one delete and its last row, and all deletes go first.

use super::target::TargetTable;
use crate::stored::ValueFit;
use crate::{SqlDialect, TableDefinition, TextRows};
use std::collections::{HashMap, HashSet};
use std::hash::{Hash, Hasher};
use std::ops::Range;

const STATEMENT_ROWS_MAX: usize = 1000;
/// For a statement with arrays that runs no code of the user, which could take long enough for a timeout.
const ARRAY_ROWS_MAX: usize = 8192;
/// Both protocols count parameters in 16 bits.
const PARAMETERS_MAX: usize = i16::MAX as usize;
/// A longer row goes alone.
const STATEMENT_BYTES_MAX: usize = 1 << 20;
/// More than a value's placeholder takes in a statement's text, and than its type and length take in a packet.
const VALUE_OVERHEAD_BYTES: usize = 64;

/// Rows with all columns of a table, in the order in which they happened.
#[derive(Debug)]
pub struct ChangeBuffer {
    pub rows: TextRows,
    /// For each row, whether it deletes its key. Never true for a table without a key.
    pub deletes: Vec<bool>,
}

impl ChangeBuffer {
    /// None yet, for a table of `width` columns.
    #[must_use]
    pub fn new(width: usize) -> Self {
        Self {
            rows: TextRows::new(width),
            deletes: Vec::new(),
        }
    }

    /// Appends the changes of `other` from the index `first` on.
    pub fn extend(&mut self, other: &Self, first: usize) {
        let values = (first..other.rows.count()).flat_map(|row| other.rows.row(row));
        values.for_each(|value| self.rows.push(value));
        self.deletes.extend(&other.deletes[first..]);
    }

    pub fn push<'a>(&mut self, values: impl Iterator<Item = Option<&'a [u8]>>, is_delete: bool) {
        values.for_each(|value| self.rows.push(value));
        self.deletes.push(is_delete);
    }

    /// Whether a later change has the same values in the columns `key`, of which there is at least one.
    #[must_use]
    pub fn is_superseded(&self, row: usize, key: &[usize]) -> bool {
        let has_key = |other| {
            key.iter()
                .all(|column| self.rows.value(other, *column) == self.rows.value(row, *column))
        };
        (row + 1..self.rows.count()).any(has_key)
    }

    pub(super) fn value_bytes(&self, row: usize) -> usize {
        self.rows.row(row).flatten().map(<[u8]>::len).sum()
    }
}

/// The changes that one statement applies.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StatementBatch {
    pub deletes: bool,
    pub rows: Vec<usize>,
}

/// The key of a change, compared by its texts.
struct ChangeKey<'a> {
    rows: &'a TextRows,
    columns: &'a [usize],
    row: usize,
}

impl ChangeKey<'_> {
    fn values(&self) -> impl Iterator<Item = Option<&[u8]>> {
        self.columns
            .iter()
            .map(|column| self.rows.value(self.row, *column))
    }
}

impl PartialEq for ChangeKey<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.values().eq(other.values())
    }
}

impl Eq for ChangeKey<'_> {}

impl Hash for ChangeKey<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.values().flatten().for_each(|value| value.hash(state));
    }
}

/// Groups the changes of one transaction into statements.
pub(super) struct StatementPlanner<'a> {
    pub table: &'a TableDefinition,
    pub target: &'a TargetTable,
    pub changes: &'a ChangeBuffer,
}

impl<'a> StatementPlanner<'a> {
    fn key(&self, row: usize) -> ChangeKey<'a> {
        ChangeKey {
            rows: &self.changes.rows,
            columns: &self.table.key,
            row,
        }
    }

    /// The first key column that makes this of the row's value.
    pub(super) fn key_column_with(&self, fit: ValueFit, row: usize) -> Option<usize> {
        self.table.key.iter().copied().find(|column| {
            let stored = self.target.columns[*column].data_type;
            let value = self.changes.rows.value(row, *column);
            value.is_some_and(|value| stored.fit(value, self.table.database.dialect) == fit)
        })
    }

    /// A value of a key column, as messages name it.
    pub(super) fn describe(&self, row: usize, column: usize) -> String {
        format!(
            "the key {:?} in column '{}', which is {},",
            String::from_utf8_lossy(self.changes.rows.value(row, column).unwrap_or_default()),
            self.table.columns[column].name,
            self.target.columns[column].type_name
        )
    }

    /// The statements for these changes. With `keeps_order` the database sees each change, in order.
    pub(super) fn batches(&self, range: Range<usize>, keeps_order: bool) -> Vec<StatementBatch> {
        if self.table.key.is_empty() {
            return self.split(false, &range.collect::<Vec<_>>()).collect();
        }
        // There is no such row, and the database would refuse the key or coerce it to another.
        let is_void = |row: usize| {
            self.changes.deletes[row] && self.key_column_with(ValueFit::Impossible, row).is_some()
        };
        let rows: Vec<usize> = range.filter(|row| !is_void(*row)).collect();
        match keeps_order {
            true => self.in_order(&rows),
            false => self.reduced(&rows),
        }
    }

    fn reduced(&self, rows: &[usize]) -> Vec<StatementBatch> {
        let mut deletes = Vec::new();
        let mut puts = Vec::new();
        let mut is_deleted = HashMap::with_capacity(rows.len());
        for row in rows.iter().copied().rev() {
            let is_deleted = is_deleted.entry(self.key(row)).or_insert_with(|| {
                puts.extend((!self.changes.deletes[row]).then_some(row));
                false
            });
            // A delete before an insert is kept: it resets the columns that the job does not write.
            if self.changes.deletes[row] && !std::mem::replace(is_deleted, true) {
                deletes.push(row);
            }
        }
        deletes.reverse();
        puts.reverse();
        self.split(true, &deletes)
            .chain(self.split(false, &puts))
            .collect()
    }

    /// Both databases insert the rows of a statement in their order, and delete rows in an order of their own.
    fn in_order(&self, rows: &[usize]) -> Vec<StatementBatch> {
        let takes_key_twice =
            self.table.database.dialect == SqlDialect::MySql && !self.target.lacks_key_index(self.table);
        let mut batches = Vec::new();
        let mut rest = rows;
        while let Some(first) = rest.first() {
            let deletes = self.changes.deletes[*first];
            let mut keys = HashSet::new();
            let joins = |row: &&usize| match deletes {
                true => self.changes.deletes[**row] && !self.target.has_side_effects,
                false => !self.changes.deletes[**row] && (takes_key_twice || keys.insert(self.key(**row))),
            };
            let (run, later) = rest.split_at(rest.iter().take_while(joins).count().max(1));
            batches.extend(self.split(deletes, run));
            rest = later;
        }
        batches
    }

    /// Divides rows by the limits of a statement.
    fn split(&self, deletes: bool, mut rows: &[usize]) -> impl Iterator<Item = StatementBatch> {
        let key_repeats = self.target.sql(self.table).key_repeats();
        let width = self.table.columns.len();
        let parameters = match deletes {
            true => key_repeats * self.table.key.len(),
            false => width.max(key_repeats * self.table.key.len()),
        };
        let rows_max = match self.target.array_types() {
            Some(_) if !deletes && !self.target.has_side_effects => ARRAY_ROWS_MAX,
            _ => STATEMENT_ROWS_MAX.min(PARAMETERS_MAX / parameters.max(1)),
        };
        // Half a packet, since a key may be sent twice.
        let packet_bytes_max = self.target.packet_bytes_max / 2;
        std::iter::from_fn(move || {
            let mut bytes = 0;
            let mut overhead = 0;
            let fitting = rows.iter().take(rows_max).take_while(|row| {
                bytes += self.changes.value_bytes(**row);
                overhead += parameters * VALUE_OVERHEAD_BYTES;
                bytes <= STATEMENT_BYTES_MAX && bytes + overhead <= packet_bytes_max
            });
            let (now, later) = rows.split_at_checked(fitting.count().max(1))?;
            rows = later;
            Some(StatementBatch {
                deletes,
                rows: now.to_vec(),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{ColumnDefinition, DatabaseUrl, DeclaredType};
    use std::collections::BTreeMap;

    fn table(width: usize, key: &[usize]) -> TableDefinition {
        let column = ColumnDefinition {
            name: "c".to_owned(),
            kind: DeclaredType::Text,
        };
        TableDefinition {
            database: DatabaseUrl::parse("jdbc:postgresql:d", None, None).unwrap(),
            name: "t".to_owned(),
            columns: vec![column; width],
            key: key.to_vec(),
        }
    }

    /// For each key: the change that wrote its row, and whether the row that was there before survives.
    fn apply(
        changes: &ChangeBuffer,
        rows: impl Iterator<Item = usize>,
    ) -> BTreeMap<&[u8], (Option<usize>, bool)> {
        let mut table = BTreeMap::new();
        for row in rows {
            let state = table
                .entry(changes.rows.value(row, 0).unwrap())
                .or_insert((None, true));
            *state = if changes.deletes[row] {
                (None, false)
            } else {
                (Some(row), state.1)
            };
        }
        table
    }

    #[test]
    fn statements_leave_what_single_changes_leave() {
        let table = table(1, &[0]);
        let target = TargetTable::unknown(&table);
        // Every history of five changes to three keys.
        for history in 0..6usize.pow(5) {
            let mut changes = ChangeBuffer::new(1);
            for step in (0..5).map(|at| history / 6usize.pow(at) % 6) {
                changes.rows.push(Some([&b""[..], b"a", b"b"][step % 3]));
                changes.deletes.push(step >= 3);
            }
            let planner = StatementPlanner {
                table: &table,
                target: &target,
                changes: &changes,
            };
            let [reduced, ordered] = [false, true].map(|keeps_order| planner.batches(0..5, keeps_order));
            for batch in reduced.iter().chain(&ordered) {
                assert!(
                    batch
                        .rows
                        .iter()
                        .all(|row| changes.deletes[*row] == batch.deletes)
                );
                let keys: HashSet<_> = batch.rows.iter().map(|row| planner.key(*row)).collect();
                assert_eq!(keys.len(), batch.rows.len());
            }
            assert!(reduced.len() <= 2);
            let rows = |batches: Vec<StatementBatch>| batches.into_iter().flat_map(|batch| batch.rows);
            assert_eq!(apply(&changes, rows(reduced)), apply(&changes, 0..5));
            assert!(rows(ordered).eq(0..5));
        }
    }

    #[test]
    fn statements_are_limited_by_rows_parameters_bytes_and_packets() {
        for (width, value_bytes, rows, packet_bytes_max, expected) in [
            (1, 5, 1001, usize::MAX, STATEMENT_ROWS_MAX),
            (1000, 1, 40, usize::MAX, 32),
            (1, 2 * STATEMENT_BYTES_MAX, 2, usize::MAX, 1),
            (1, 1984, 1000, 1 << 20, 256),
        ] {
            let table = table(width, &[]);
            let target = TargetTable {
                packet_bytes_max,
                ..TargetTable::unknown(&table)
            };
            let mut changes = ChangeBuffer::new(width);
            (0..rows * width).for_each(|_| changes.rows.push(Some(&vec![b'a'; value_bytes])));
            changes.deletes.resize(rows, false);
            let planner = StatementPlanner {
                table: &table,
                target: &target,
                changes: &changes,
            };
            assert_eq!(planner.batches(0..rows, false)[0].rows.len(), expected);
        }
    }
}
