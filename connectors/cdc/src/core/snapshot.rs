//! Reads the next chunk of a snapshot in a short transaction of its own, and emits it when the log has caught up (`chunk.rs`).

use super::bugs::CdcBug;
use super::chunk::{ChunkQuery, TableChunk, WithheldRow};
use super::database::{CdcDatabase, CdcHost, CdcScan};
use super::error::{CdcError, CdcResult};
use super::follower::{CdcFollower, are_at_most};
use super::log::SnapshotView;
use super::rows::{ChangeRows, RowImage};
use holdfast_dataflow::connector::RowKind;
use holdfast_dataflow::resnapshot::ResnapshotEffect;
use holdfast_sql_client::TextRows;
use std::time::Duration;

/// The size that the number of a chunk's rows aims at, and the size at which a chunk is cut.
const CHUNK_BYTES: usize = 8 << 20;
const CHUNK_BYTES_MAX: usize = 64 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Tries without a chunk after which the job warns.
const RETRIES_QUIET: u32 = 250;

/// One try at the next chunk of the table with this index.
pub(super) struct ChunkRead<'f, 'a, D: CdcDatabase, H> {
    pub follower: &'f mut CdcFollower<'a, D, H>,
    pub index: usize,
    pub scan: &'f mut D::Scan,
}

impl<D: CdcDatabase, H: CdcHost<D::Position>> ChunkRead<'_, '_, D, H> {
    pub(super) async fn run(mut self) -> CdcResult<()> {
        let cursor = self.follower.mergers[self.index].cursor.as_ref();
        if cursor.is_some_and(|cursor| cursor.withheld.is_none()) {
            self.follower.catch_up().await?;
        }
        let merger = &mut self.follower.mergers[self.index];
        let Some(cursor) = merger.cursor.as_mut().filter(|_| !merger.feed.is_ahead) else {
            return Ok(());
        };
        if cursor.withheld.is_none() {
            cursor.withheld = Some(Vec::new());
            cursor.cascades.clear();
            cursor.must_see = merger.dropped.iter().copied().collect();
        }
        let query = cursor.query.clone();
        let database = &mut self.follower.database;
        let view = database.begin_snapshot(self.scan, &query.shape).await?;
        cursor.must_see.retain(|dropped| view.sees(dropped) != Some(true));
        let is_emitted = match (cursor.must_see.is_empty(), query.shape.key.is_empty()) {
            (false, _) => false,
            (true, false) => return self.emit_chunk(&query, &view).await,
            (true, true) => self.emit_whole_table(&query, &view).await?,
        };
        self.scan.commit().await?;
        let merger = &mut self.follower.mergers[self.index];
        if let Some(cursor) = merger.cursor.as_mut().filter(|_| !is_emitted) {
            cursor.retries += 1;
            if cursor.retries == RETRIES_QUIET {
                merger.warn_of_waiting_snapshot();
            }
            self.follower.host.sleep(RETRY_PAUSE).await;
            self.follower.catch_up().await?;
        }
        Ok(())
    }

    async fn read_chunk(&mut self, query: &ChunkQuery) -> CdcResult<TableChunk> {
        let merger = &mut self.follower.mergers[self.index];
        let feed = &merger.feed;
        let fitting = merger.cursor.as_ref().map_or(1, |cursor| cursor.rows_max);
        let limit = fitting.min(feed.table.chunk_rows).min(feed.reader.batch_rows);
        let after = feed.position.snapshot.last_key.as_ref().map(|(_, key)| key);
        let scan = &mut *self.scan;
        scan.select_chunk(&query.shape, &query.selected, after, limit)
            .await?;
        let mut rows = ChangeRows::new(&feed.table);
        let mut keys = TextRows::new(query.key.len());
        let mut row = RowImage::default();
        let mut is_cut = false;
        while scan.next_row(&mut row).await? {
            is_cut = rows.bytes() >= CHUNK_BYTES_MAX;
            if !is_cut {
                rows.push(&query.projection, &row, Some(RowKind::Insert), 0);
                query.key.iter().for_each(|index| keys.push(row.value(*index)));
            }
        }
        scan.commit().await?;
        let count = rows.kinds.len();
        if let Some(cursor) = &mut merger.cursor {
            cursor.rows_max = (CHUNK_BYTES * count / rows.bytes().max(1)).max(1);
        }
        let text = |value: Option<&[u8]>| value.unwrap_or_default().to_vec();
        let last_key = (is_cut || count == limit).then(|| keys.row(count - 1).map(text).collect());
        Ok(TableChunk { rows, keys, last_key })
    }

    async fn emit_chunk(&mut self, query: &ChunkQuery, view: &D::View) -> CdcResult<()> {
        let chunk = self.read_chunk(query).await?;
        let (follower, shape) = (&mut *self.follower, &query.shape);
        let merger = &mut follower.mergers[self.index];
        let order = shape.key_order();
        let is_first = merger.feed.position.snapshot.last_key.is_none();
        let is_last = chunk.last_key.is_none();
        // A job that can take rows twice starts over, so it is enough to ask after the last chunk.
        let is_due = match merger.feed.table.resnapshot {
            ResnapshotEffect::Duplicates => !(is_first && is_last),
            _ => is_last && !is_first,
        };
        if is_due
            && order.iter().any(|column| !column.collation.is_empty())
            && let Some(now) = follower.database.describe(&shape.name).await?
            && (now.key_names() != shape.key_names() || !now.has_collations(&order))
        {
            let altered = format!("the key of {} was altered", shape.name);
            return match is_first {
                true => Err(CdcError::transient(altered)),
                false => merger.restart_snapshot(&shape.name),
            };
        }
        if !CdcBug::ChunkAheadOfLog.is_seeded() {
            follower.catch_up().await?;
        }
        let merger = &mut follower.mergers[self.index];
        if let Some(cursor) = &mut merger.cursor {
            let is_reached = cursor.is_reached(&chunk.rows);
            cursor
                .cascades
                .retain(|cascade| view.sees(&cascade.transaction) != Some(true));
            if is_reached {
                merger.forget_withheld();
            }
        }
        // A TRUNCATE or a cascade has outdated the chunk.
        let Some(withheld) = merger.cursor.as_mut().and_then(|cursor| cursor.withheld.as_mut()) else {
            return Ok(());
        };
        let keys: Vec<_> = withheld.iter().map(|change| &change.half.key).collect();
        let mut are_inside = match &chunk.last_key {
            Some(last_key) => are_at_most(&mut follower.database, shape, &keys, last_key).await?,
            None => vec![true; keys.len()],
        }
        .into_iter();
        let is_inside = |_: &mut _| are_inside.next() == Some(true);
        let inside: Vec<_> = withheld.extract_if(.., is_inside).collect();
        // Later chunks see what this one has seen.
        withheld.retain(|change| {
            view.sees(&change.half.transaction) != Some(true) && !CdcBug::UnseenChangesForgotten.is_seeded()
        });
        merger.on_chunk(shape, chunk, &inside);
        follower.open_cursors().await?;
        follower.deliver(self.index, true).await
    }

    /// Catches up, and takes the changes that `view` does not see. `None` if it cannot tell.
    async fn unseen_changes(
        &mut self,
        view: &D::View,
    ) -> CdcResult<Option<Vec<WithheldRow<D::Transaction>>>> {
        self.follower.catch_up().await?;
        let merger = &mut self.follower.mergers[self.index];
        // The rows are emitted as they are read, so the query must see all cascades.
        if merger
            .cursor
            .as_ref()
            .is_some_and(|cursor| !cursor.cascades.is_empty())
        {
            merger.forget_withheld();
        }
        let cursor = merger.cursor.as_mut();
        Ok(cursor.and_then(|cursor| cursor.take_unseen(view)))
    }

    /// Returns false, and emits nothing, if the transaction cannot tell whether it sees a change.
    async fn emit_whole_table(&mut self, query: &ChunkQuery, view: &D::View) -> CdcResult<bool> {
        let Some(unseen) = self.unseen_changes(view).await? else {
            return Ok(false);
        };
        let shape = &query.shape;
        self.scan.select_chunk(shape, &query.selected, None, 0).await?;
        let mut row = RowImage::default();
        let mut has_row = self.scan.next_row(&mut row).await?;
        // Such a table stands still only once the query has locked it.
        if !shape.is_transactional && self.unseen_changes(view).await?.is_none() {
            while has_row {
                has_row = self.scan.next_row(&mut row).await?;
            }
            return Ok(false);
        }
        let mut added = 0;
        while has_row {
            added += 1;
            let merger = &mut self.follower.mergers[self.index];
            let rows = &mut merger.pending;
            let pushed = rows.push(&query.projection, &row, Some(RowKind::Insert), 0);
            merger.feed.sum_key(rows, pushed, false);
            if merger.is_full() {
                self.follower.deliver(self.index, false).await?;
            }
            has_row = self.scan.next_row(&mut row).await?;
        }
        let merger = &mut self.follower.mergers[self.index];
        for WithheldRow { half, values, kind } in unseen {
            let rows = &mut merger.pending;
            rows.push_kept(&values, kind);
            merger.feed.sum_key(rows, rows.kinds.len() - 1, half.is_before);
            added += if half.is_before { -1 } else { 1 };
        }
        merger.feed.count_snapshot_rows(added);
        merger.finish_table();
        self.follower.open_cursors().await?;
        self.follower.deliver(self.index, true).await?;
        Ok(true)
    }
}
