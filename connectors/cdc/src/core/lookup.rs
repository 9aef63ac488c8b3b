//! Reads the long, unchanged values that a log leaves out of an update (TOAST values) from the table itself.
//!
//! The table may be ahead of the log. A value that has changed since comes again with that change, and a row that is gone is
//! deleted by a later change. So the result is right wherever a row replaces the one with its key.

use super::database::CdcScan;
use super::error::CdcResult;
use super::log::{LogKind, LoggedChange, RowOperation};
use super::route::TableRoute;
use super::rows::{ImageCell, RowImage};
use super::shape::{ChunkKey, TableShape};
use super::table::CdcTable;
use holdfast_dataflow::resnapshot::ResnapshotEffect;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

/// A change that is missing a value, or that follows such a change.
pub(super) struct DeferredChange<T> {
    pub route: Rc<TableRoute>,
    pub change: LoggedChange<T>,
    /// The key by which its row is looked up; `None` if it has all values.
    pub key: Option<ChunkKey>,
}

fn key_of(row: &RowImage, columns: impl Iterator<Item = usize>) -> Option<ChunkKey> {
    columns.map(|index| row.value(index).map(Vec::from)).collect()
}

/// The key of a change whose missing values the table can give.
pub(super) fn lookup_key<K: LogKind>(
    table: &CdcTable,
    route: &TableRoute,
    change: &LoggedChange<K::Transaction>,
) -> Option<ChunkKey> {
    let is_needed = K::OMITS_UNCHANGED_VALUES
        && change.operation == RowOperation::Update
        && table.resnapshot != ResnapshotEffect::Duplicates
        && route.takes_identity
        && !route.projection.primary_key.is_empty()
        && route.absent_columns(&change.after).next().is_some();
    is_needed.then(|| key_of(&change.after, route.projection.primary_key.iter().copied()))?
}

/// Completes changes of one route inside a transaction. A change keeps its key if its row is gone.
pub(super) async fn complete<T>(
    scan: &mut impl CdcScan,
    shape: &TableShape,
    route: &TableRoute,
    changes: &mut [DeferredChange<T>],
) -> CdcResult<()> {
    let key_columns = &route.projection.primary_key;
    let absent: BTreeSet<usize> = changes
        .iter()
        .filter(|deferred| deferred.key.is_some())
        .flat_map(|deferred| route.absent_columns(&deferred.change.after))
        .collect();
    let name = |index: &usize| route.logged.columns[*index].name.as_str();
    let key_names: Vec<&str> = key_columns.iter().map(name).collect();
    let value_names: Vec<&str> = absent.iter().map(name).collect();
    let keys: Vec<&ChunkKey> = changes
        .iter()
        .filter_map(|deferred| deferred.key.as_ref())
        .collect();
    scan.select_keys(shape, &key_names, &value_names, &keys).await?;
    let mut found: HashMap<ChunkKey, RowImage> = HashMap::new();
    let mut row = RowImage::default();
    while scan.next_row(&mut row).await? {
        if let Some(key) = key_of(&row, 0..key_columns.len()) {
            found.insert(key, std::mem::take(&mut row));
        }
    }
    for deferred in changes {
        let Some(row) = deferred.key.as_ref().and_then(|key| found.get(key)) else {
            continue;
        };
        deferred.key = None;
        for (place, index) in (key_columns.len()..).zip(&absent) {
            if deferred.change.after.cells.get(*index) == Some(&ImageCell::Absent) {
                deferred.change.after.set(*index, row.value(place));
            }
        }
    }
    Ok(())
}
