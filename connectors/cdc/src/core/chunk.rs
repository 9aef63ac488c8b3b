//! A chunk of a snapshot, and the changes that bring it up to date.
//!
//! A chunk is the next rows in the order of the table's key. It is held until the log has passed every transaction that its
//! query saw. The changes of its key range that were withheld meanwhile then replace its rows by key, which is right whether or
//! not the query saw them. The chunk is thus the range's content at the log's position, and later changes follow it.
//!
//! A table without a key is one chunk, whose transaction must tell exactly which changes it saw.

use super::bugs::CdcBug;
use super::error::CdcResult;
use super::feed::missing_column;
use super::log::SnapshotView;
use super::rows::{ChangeRows, KeptRow, RowProjection};
use super::shape::{ChunkKey, SourceColumn, TableShape, find_column, integer};
use super::table::CdcTable;
use super::zone::SourceZone;
use holdfast_dataflow::cascade::{ForeignKeyColumns, ReferencedKey};
use holdfast_dataflow::connector::RowKind;
use holdfast_sql_client::TextRows;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

/// The length of the rows is not known before the first chunk.
const FIRST_CHUNK_ROWS: usize = 64;

/// The old or the new row of a change of the table that the snapshot is reading.
pub(super) struct KeyedHalf<T> {
    pub key: ChunkKey,
    pub is_before: bool,
    /// Whether it is a new row that lacks values, and that a later change deletes. It counts, but is not emitted.
    pub is_gone: bool,
    pub transaction: T,
}

/// A row of a change beyond the snapshot's last key.
pub(super) struct WithheldRow<T> {
    pub half: KeyedHalf<T>,
    pub values: KeptRow,
    pub kind: Option<RowKind>,
}

/// A cascade that the next chunk may not see. The log does not name the rows that it has changed.
pub(super) struct ChunkCascade<T> {
    /// Among those that the job reads.
    pub columns: ForeignKeyColumns,
    pub parents: BTreeSet<ReferencedKey>,
    pub transaction: T,
}

impl<T> ChunkCascade<T> {
    fn reaches<'v>(&self, value: impl Fn(usize) -> Option<&'v [u8]>) -> bool {
        let [first, second] = self
            .columns
            .map(|column| i64::try_from(integer(value(column)?)?).ok());
        first
            .zip(second)
            .is_some_and(|key| self.parents.contains(&[key.0, key.1]))
    }
}

/// What the snapshot selects from a table.
pub(super) struct ChunkQuery {
    pub shape: TableShape,
    pub selected: Vec<SourceColumn>,
    pub projection: RowProjection,
    /// The indexes of the key's columns among those selected.
    pub key: Vec<usize>,
}

/// The table that the snapshot is reading.
pub(super) struct ChunkCursor<T> {
    pub query: Rc<ChunkQuery>,
    /// The changes that the next chunk may not see, in the log's order. `None` until the log has caught up.
    pub withheld: Option<Vec<WithheldRow<T>>>,
    /// The cascades since that time.
    pub cascades: Vec<ChunkCascade<T>>,
    /// Transactions from before that time, which a chunk must see.
    pub must_see: Vec<T>,
    /// The number of rows that gives a chunk its intended size.
    pub rows_max: usize,
    pub retries: u32,
}

impl<T> ChunkCursor<T> {
    pub(super) fn new(table: &CdcTable, shape: TableShape, zone: &SourceZone) -> CdcResult<Self> {
        let key_names = || shape.key.iter().map(|column| column.name.as_str());
        let mut indexes = BTreeSet::new();
        for column in table.stored_columns().chain(key_names()) {
            let index = find_column(&shape.columns, column);
            indexes.insert(index.ok_or_else(|| missing_column(table, &shape.name, column))?);
        }
        let column = |index: usize| shape.columns[index].clone();
        let selected: Vec<_> = indexes.into_iter().map(column).collect();
        let key = key_names().filter_map(|name| find_column(&selected, name));
        let query = ChunkQuery {
            projection: RowProjection::new(table, &shape.name, &selected, zone),
            key: key.collect(),
            selected,
            shape,
        };
        Ok(Self {
            query: Rc::new(query),
            withheld: None,
            cascades: Vec::new(),
            must_see: Vec::new(),
            rows_max: FIRST_CHUNK_ROWS,
            retries: 0,
        })
    }

    /// Whether a cascade may have changed one of a chunk's rows, or a withheld one. Such a chunk is read again.
    pub(super) fn is_reached(&self, chunk: &ChangeRows) -> bool {
        let reaches = |cascade: &ChunkCascade<T>| {
            let mut withheld = self.withheld.iter().flatten();
            (0..chunk.kinds.len()).any(|row| cascade.reaches(|column| chunk.value(row, column)))
                || withheld.any(|row| cascade.reaches(|column| row.values.values[column].as_deref()))
        };
        self.cascades.iter().any(reaches)
    }

    /// Takes the withheld changes that a query of a table without a key does not see. `None` if that is not known.
    pub(super) fn take_unseen(&mut self, view: &impl SnapshotView<T>) -> Option<Vec<WithheldRow<T>>> {
        let sees = |change: &WithheldRow<T>| view.sees(&change.half.transaction);
        let withheld = self.withheld.as_mut()?;
        withheld.retain(|change| sees(change) != Some(true) || CdcBug::KeylessTableRepeatsSeen.is_seeded());
        let is_unseen = |change| self.query.shape.is_transactional && sees(change).is_some();
        withheld.iter().all(is_unseen).then(|| std::mem::take(withheld))
    }
}

pub(super) struct TableChunk {
    pub rows: ChangeRows,
    pub keys: TextRows,
    /// `None` if the chunk reaches the end of the table.
    pub last_key: Option<ChunkKey>,
}

impl TableChunk {
    /// Applies changes of its key range, in the log's order. Returns the indexes of the rows that are gone.
    pub(super) fn apply<T>(&mut self, changes: &[WithheldRow<T>]) -> Vec<usize> {
        let mut gone = Vec::new();
        if changes.is_empty() || CdcBug::ChunkIgnoresWithheld.is_seeded() {
            return gone;
        }
        let key_of = |index: usize| Vec::from_iter(changes[index].half.key.iter().map(Vec::as_slice));
        let newest: HashMap<_, _> = (0..changes.len()).map(|index| (key_of(index), index)).collect();
        let mut key = Vec::new();
        for (row, kind) in self.rows.kinds.iter_mut().enumerate() {
            key.clear();
            key.extend(self.keys.row(row).flatten());
            if newest.contains_key(&key) {
                *kind = None;
            }
        }
        for (index, change) in changes.iter().enumerate() {
            if !change.half.is_before && newest.get(&key_of(index)) == Some(&index) {
                gone.extend(change.half.is_gone.then_some(self.rows.kinds.len()));
                self.rows.push_kept(&change.values, Some(RowKind::Insert));
            }
        }
        gone
    }
}
