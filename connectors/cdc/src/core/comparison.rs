//! Reads the checksum that a table has at the log's position, in one transaction (`checksum.rs`).
//!
//! The log is read past the beginning of that transaction. Its changes that the query does not see are then added to the query's
//! rows. Where a view cannot tell whether it sees a change, the change replaces the row of its key, as in a chunk.

use super::bugs::CdcBug;
use super::checksum::{ValueChecksum, contributions};
use super::chunk::{ChunkCursor, ChunkQuery};
use super::database::{CdcDatabase, CdcHost, CdcScan};
use super::error::CdcResult;
use super::follower::CdcFollower;
use super::log::{LoggedChange, RowOperation, SnapshotView};
use super::route::TableRoute;
use super::rows::{ChangeRows, RowImage};
use super::shape::{ChunkKey, SourceTableName, TableShape, find_column};
use super::table::CdcTable;
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::connector::RowKind;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// After this many tries the other tables get their turn.
const TRIES_MAX: u32 = 250;
/// The text that is decoded at once.
const DECODED_BYTES_MAX: usize = 4 << 20;

/// The changes of the compared table that its query may not see.
pub(super) struct UnseenChanges<V> {
    query: Rc<ChunkQuery>,
    view: V,
    /// The old rows as deletions, and the new ones as insertions.
    rows: ChangeRows,
    /// For each of them; `None` if it lacks a column of the key.
    keys: Vec<Option<ChunkKey>>,
    /// Whether the query is known to see none of them.
    is_certain: bool,
}

impl<V> UnseenChanges<V> {
    pub(super) fn note<T>(&mut self, route: &TableRoute, change: &LoggedChange<T>)
    where
        V: SnapshotView<T>,
    {
        let shape = &self.query.shape;
        let is_seen = self.view.sees(&change.transaction);
        if route.logged.name != shape.name
            || is_seen == Some(true)
            || CdcBug::ComparisonIgnoresUnseen.is_seeded()
        {
            return;
        }
        self.is_certain &= is_seen.is_some();
        for (image, kind, is_present) in [
            (
                &change.before,
                RowKind::Delete,
                change.operation != RowOperation::Insert,
            ),
            (
                &change.after,
                RowKind::Insert,
                change.operation != RowOperation::Delete,
            ),
        ] {
            if is_present {
                let value =
                    |name: &str| Some(image.value(find_column(&route.logged.columns, name)?)?.to_vec());
                self.keys
                    .push(shape.key.iter().map(|column| value(&column.name)).collect());
                self.rows.push(&route.projection, image, Some(kind), 0);
            }
        }
    }

    /// Leaves the rows that are to be added to the query's, and returns the keys whose rows they replace. `None` if it cannot
    /// be known which rows the table has.
    fn resolve(&mut self) -> Option<BTreeMap<ChunkKey, usize>> {
        if self.is_certain {
            return Some(BTreeMap::new());
        }
        let mut newest = BTreeMap::new();
        for (row, key) in std::mem::take(&mut self.keys).into_iter().enumerate() {
            self.rows.kinds[row].take_if(|kind| *kind == RowKind::Delete);
            if let Some(earlier) = newest.insert(key.filter(|key| !key.is_empty())?, row) {
                self.rows.kinds[earlier] = None;
            }
        }
        Some(newest)
    }
}

/// Adds rows to a checksum, and removes them.
fn add_rows(checksum: &mut ValueChecksum, rows: &mut ChangeRows, table: &CdcTable) -> CdcResult<()> {
    if let Some((batch, kinds)) = rows.take_batch(table)? {
        contributions(table, &batch, &kinds).for_each(|row| checksum.add(row));
    }
    Ok(())
}

/// Reads a table of the script's table with this index.
pub(super) struct ChecksumRead<'f, 'a, D: CdcDatabase, H> {
    pub follower: &'f mut CdcFollower<'a, D, H>,
    pub index: usize,
}

impl<D: CdcDatabase, H: CdcHost<D::Position>> ChecksumRead<'_, '_, D, H> {
    /// `None` if it must wait for commits, or for a pause in the writes of a table without a key.
    pub(super) async fn run(mut self, name: &SourceTableName) -> CdcResult<Option<ValueChecksum>> {
        let mut scan = self.follower.database.open_scan().await?;
        self.follower.catch_up().await?;
        let mut must_see = self.transactions_so_far();
        for _ in 0..TRIES_MAX {
            let Some(shape) = self.follower.database.describe(name).await? else {
                return Ok(Some(ValueChecksum::default()));
            };
            let merger = &self.follower.mergers[self.index];
            let query = ChunkCursor::<D::Transaction>::new(&merger.feed.table, shape, &merger.zone)?.query;
            let database = &mut self.follower.database;
            let sees_earlier = database.sees_earlier_commits().await?;
            let view = database.begin_snapshot(&mut scan, &query.shape).await?;
            must_see.retain(|transaction| view.sees(transaction) != Some(true));
            let mut found = None;
            if sees_earlier && must_see.is_empty() {
                found = self.read(&mut scan, query, view).await?;
                must_see = self.transactions_so_far();
            }
            scan.commit().await?;
            if found.is_some() {
                return Ok(found);
            }
            self.follower.host.sleep(RETRY_PAUSE).await;
        }
        Ok(None)
    }

    fn transactions_so_far(&self) -> Vec<D::Transaction> {
        self.follower.mergers[self.index]
            .dropped
            .iter()
            .copied()
            .collect()
    }

    /// `None` if another transaction must try.
    async fn read(
        &mut self,
        scan: &mut D::Scan,
        query: Rc<ChunkQuery>,
        view: D::View,
    ) -> CdcResult<Option<ValueChecksum>> {
        let merger = &mut self.follower.mergers[self.index];
        let table = merger.feed.table.clone();
        let suspicions = merger.feed.position.suspected.len();
        merger.unseen = Some(UnseenChanges {
            query: query.clone(),
            view,
            rows: ChangeRows::new(&table),
            keys: Vec::new(),
            is_certain: true,
        });
        self.follower.catch_up().await?;
        let merger = &mut self.follower.mergers[self.index];
        // The view is older than a table that has just taken the name.
        let is_current = merger.feed.position.suspected.len() == suspicions;
        let Some(mut unseen) = merger.unseen.take().filter(|_| is_current) else {
            return Ok(None);
        };
        let Some(replaced) = unseen.resolve() else {
            return Ok(None);
        };
        let mut checksum = ValueChecksum::default();
        let mut rows = unseen.rows;
        let unordered = TableShape {
            key: Vec::new(),
            ..query.shape.clone()
        };
        scan.select_chunk(&unordered, &query.selected, None, 0).await?;
        let mut row = RowImage::default();
        while scan.next_row(&mut row).await? {
            let value = |column: &usize| row.value(*column).unwrap_or_default().to_vec();
            if replaced.is_empty()
                || !replaced.contains_key(&query.key.iter().map(value).collect::<ChunkKey>())
            {
                rows.push(&query.projection, &row, Some(RowKind::Insert), 0);
            }
            if rows.kinds.len() >= BATCH_ROWS || rows.bytes() >= DECODED_BYTES_MAX {
                add_rows(&mut checksum, &mut rows, &table)?;
            }
        }
        add_rows(&mut checksum, &mut rows, &table)?;
        Ok(Some(checksum))
    }
}
