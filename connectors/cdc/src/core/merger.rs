//! Merges the log's changes and the snapshot's chunks into the changelog of one table of the script.
//!
//! A change is emitted if the snapshot has passed its key. Otherwise a later chunk has its effect, and the change only serves
//! to bring that chunk up to date (`chunk.rs`).
//!
//! A resnapshot first reads the log to its end. It emits the deletions, which no snapshot shows. Then it reads the chunks
//! between two markers. Everything after the source goes by key, so it emits every change meanwhile.

use super::audit::CountedRows;
use super::bugs::CdcBug;
use super::cascade::PendingCascades;
use super::checksum::contributions;
use super::chunk::{ChunkCursor, KeyedHalf, TableChunk, WithheldRow};
use super::comparison::UnseenChanges;
use super::error::{CdcError, CdcResult, START_AGAIN};
use super::feed::TableFeed;
use super::gap::LogGap;
use super::log::{
    BeforeImage, ChangeLog, LogKind, LogShortfall, LoggedChange, LoggedTable, RowOperation, SnapshotView,
    UnloggedEffect,
};
use super::lookup::{DeferredChange, lookup_key};
use super::position::{CdcSnapshotProgress, ResnapshotPhase, SuspectedEffect};
use super::recent::{RecentBatch, RecentEvent};
use super::route::TableRoute;
use super::rows::ChangeRows;
use super::shape::{ChunkKey, SourceTableName, TableShape, find_column};
use super::subscription::CdcDelivery;
use super::zone::SourceZone;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::cascade::CascadeBatch;
use holdfast_dataflow::connector::RowKind;
use holdfast_dataflow::resnapshot::{ResnapshotEffect, SnapshotMarker};
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Long rows end a batch early.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Changes that wait for one lookup. Each value may have megabytes.
const DEFERRED_CHANGES_MAX: usize = 128;
/// More transactions than this are never between their commit in the log and being visible: each needs a connection.
const UNSEEN_TRANSACTIONS_MAX: usize = 16_384;
/// The longest wait for the first checkpoint. A dry run takes none.
const FIRST_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(15);

/// A row of the table that the snapshot is reading, whose key has yet to be compared with the snapshot's.
pub(super) struct UndecidedRow<T> {
    pub half: KeyedHalf<T>,
    /// Its index among the pending rows, where it has the kind that it gets if the whole change is emitted.
    row: usize,
    /// Whether the next row is the other half of its update.
    has_partner: bool,
}

pub(super) struct TableMerger<'a, K: LogKind> {
    pub feed: TableFeed<'a, K::Position>,
    pub zone: SourceZone,
    /// The table's changes since the last boundary.
    rows_seen: u64,
    /// Likewise, the parents whose changes have cascaded into it.
    cascades_seen: u64,
    pub cascades: Option<PendingCascades>,
    /// Those that the next delivery has for state.
    pub state_cascades: Option<CascadeBatch>,
    pub pending: ChangeRows,
    pub undecided: Vec<UndecidedRow<K::Transaction>>,
    /// Changes that wait for values from the table.
    pub deferred: Vec<DeferredChange<K::Transaction>>,
    /// What the next delivery has in the place of rows.
    pub marker: Option<SnapshotMarker>,
    pub cursor: Option<ChunkCursor<K::Transaction>>,
    /// The newest transactions with changes that were not withheld. A table's first chunk must see them.
    pub dropped: VecDeque<K::Transaction>,
    /// During an audit: a table's id, and the database's count plus the changes that it has not seen.
    pub audit: Option<(u32, CountedRows<K::View>)>,
    /// While a checksum is read.
    pub unseen: Option<UnseenChanges<K::View>>,
    routes: HashMap<SourceTableName, Rc<TableRoute>>,
    last_route: Option<Rc<TableRoute>>,
    /// When the last delivery was handed over, in the host's elapsed time.
    pub delivered_at: Duration,
    /// The time up to which the log was read at the last flush.
    pub complete_to_ms: u64,
}

impl<'a, K: LogKind> TableMerger<'a, K> {
    pub(super) fn new(feed: TableFeed<'a, K::Position>, server_zone: SourceZone) -> Self {
        Self {
            zone: feed.table.zone.map_or(server_zone, SourceZone::from),
            rows_seen: 0,
            cascades_seen: 0,
            cascades: None,
            state_cascades: None,
            pending: ChangeRows::new(&feed.table),
            undecided: Vec::new(),
            deferred: Vec::new(),
            marker: None,
            cursor: None,
            dropped: VecDeque::new(),
            audit: None,
            unseen: None,
            routes: HashMap::new(),
            last_route: None,
            delivered_at: Duration::ZERO,
            complete_to_ms: 0,
            feed,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.pending.kinds.len() >= self.feed.reader.batch_rows
            || self.pending.bytes() >= BATCH_BYTES_MAX
            || self.deferred.len() >= DEFERRED_CHANGES_MAX
    }

    /// A sink that writes at once keeps the rows of a failed attempt. The next attempt must read the log from before those
    /// rows to see their deletions, so the snapshot waits until a checkpoint has the start position.
    pub(super) fn wants_chunk(&self, elapsed: Duration) -> bool {
        self.cursor.is_some()
            && !self.feed.is_muted
            && (!self.feed.deletes_by_key()
                || self.feed.subscription.is_restored
                || self.feed.reader.completed_checkpoints > 0
                || elapsed >= FIRST_CHECKPOINT_TIMEOUT
                || CdcBug::SnapshotBeforeCheckpoint.is_seeded())
    }

    /// Whether a retraction beyond the snapshot's last key is emitted as a deletion, for a sink that may have the row.
    fn forwards_retractions(&self) -> bool {
        let feed = &self.feed;
        feed.subscription.is_restored && feed.deletes_by_key() && !CdcBug::RetractionsNotForwarded.is_seeded()
    }

    /// Whether a resnapshot or the reading of a checksum may begin at any time. Its query must see all that was emitted.
    fn may_scan_again(&self) -> bool {
        self.feed.table.resnapshot != ResnapshotEffect::Duplicates || self.feed.position.checksums.is_some()
    }

    pub(super) fn note_dropped(&mut self, transaction: K::Transaction) {
        let may_scan = self.cursor.is_some() || self.may_scan_again();
        if may_scan && self.dropped.back() != Some(&transaction) && !CdcBug::ChunkIgnoresDropped.is_seeded() {
            if self.dropped.len() == UNSEEN_TRANSACTIONS_MAX {
                self.dropped.pop_front();
            }
            self.dropped.push_back(transaction);
        }
    }

    /// Counts a change, and returns whether it is after the position.
    fn is_new(&mut self, transaction: K::Transaction) -> bool {
        let is_ahead = self.feed.is_ahead && !CdcBug::TableAheadRepeats.is_seeded();
        self.rows_seen += u64::from(!is_ahead);
        let is_new = !is_ahead && self.rows_seen > self.feed.position.rows_skipped;
        if !is_new || self.may_scan_again() {
            self.note_dropped(transaction);
        }
        is_new
    }

    pub(super) fn count_cascades(&mut self, count: u64) {
        if !self.feed.is_ahead {
            self.cascades_seen += count;
        }
    }

    /// Whether the transaction's cascade after this many others is after the position.
    fn is_cascade_new(&self, earlier: u64) -> bool {
        let position = &self.feed.position;
        !self.feed.is_ahead && self.rows_seen >= position.rows_skipped && earlier >= position.cascades_skipped
    }

    pub(super) fn is_next_cascade_new(&self) -> bool {
        self.is_cascade_new(self.cascades_seen)
    }

    pub(super) fn is_last_cascade_new(&self) -> bool {
        self.is_cascade_new(self.cascades_seen.saturating_sub(1))
    }

    /// Makes the next chunk see the withheld changes itself.
    pub(super) fn forget_withheld(&mut self) {
        let withheld = self.cursor.as_mut().and_then(|cursor| cursor.withheld.take());
        for row in withheld.into_iter().flatten() {
            self.note_dropped(row.half.transaction);
        }
    }

    pub(super) fn on_boundary(&mut self, log: &impl ChangeLog<K>) {
        let position = &mut self.feed.position;
        if std::mem::take(&mut self.rows_seen) + std::mem::take(&mut self.cascades_seen) > 0 {
            position.rows_skipped = 0;
            position.cascades_skipped = 0;
        }
        if !self.feed.is_ahead {
            position.losses.end_transaction();
        }
        let is_later = |own: &K::Position| !log.has_reached(own);
        self.feed.is_ahead = self.feed.is_ahead && position.log.as_ref().is_some_and(is_later);
    }

    fn route(
        &mut self,
        logged: &Rc<LoggedTable>,
        is_replaying: impl Fn() -> bool,
    ) -> CdcResult<Rc<TableRoute>> {
        let is_current = |route: &&Rc<TableRoute>| Rc::ptr_eq(&route.logged, logged);
        if let Some(route) = self.last_route.as_ref().filter(is_current) {
            return Ok(route.clone());
        }
        if let Some(route) = self.routes.get(&logged.name).filter(is_current) {
            return Ok(self.last_route.insert(route.clone()).clone());
        }
        let route = Rc::new(TableRoute::new(
            &mut self.feed,
            logged,
            &self.zone,
            is_replaying(),
        )?);
        self.routes.insert(logged.name.clone(), route.clone());
        Ok(self.last_route.insert(route).clone())
    }

    pub(super) fn on_change(
        &mut self,
        logged: &Rc<LoggedTable>,
        change: &LoggedChange<K::Transaction>,
        is_replaying: impl Fn() -> bool,
    ) -> CdcResult<()> {
        if !self.is_new(change.transaction) {
            return Ok(());
        }
        let route = self.route(logged, is_replaying)?;
        self.expect_change(&route, change);
        if let Some(unseen) = &mut self.unseen {
            unseen.note(&route, change);
        }
        let table = &self.feed.table;
        // Until a requested resnapshot begins, only state gets new rows, and only those of new keys.
        let is_emitted = |_: &ChunkKey| {
            !self.feed.awaits_resnapshot()
                || table.resnapshot == ResnapshotEffect::Differences
                    && route.kinds(table, change).1 == Some(RowKind::Insert)
                    && !CdcBug::ResnapshotSkipsLookup.is_seeded()
        };
        let key = lookup_key::<K>(table, &route, change).filter(is_emitted);
        if self.deferred.is_empty() && key.is_none() {
            return self.apply_change(&route, change, false);
        }
        let change = change.clone();
        self.deferred.push(DeferredChange { route, change, key });
        Ok(())
    }

    /// Keeps up to date which rows a resnapshot must find.
    fn expect_change(&mut self, route: &TableRoute, change: &LoggedChange<K::Transaction>) {
        if self.feed.position.expected_rows.is_none() || !self.feed.table.is_plain_copy() {
            return;
        }
        let (before_kind, after_kind) = route.kinds(&self.feed.table, change);
        for (image, is_counted, is_removed) in [
            (&change.before, before_kind == Some(RowKind::Delete), true),
            (&change.after, after_kind == Some(RowKind::Insert), false),
        ] {
            if is_counted {
                let row = self
                    .pending
                    .push(&route.projection, image, None, change.commit_ms);
                self.feed.expect_row(&self.pending, row, is_removed);
            }
        }
    }

    /// `is_gone` tells that a later change deletes the new row, whose values are incomplete.
    pub(super) fn apply_change(
        &mut self,
        route: &TableRoute,
        change: &LoggedChange<K::Transaction>,
        is_gone: bool,
    ) -> CdcResult<()> {
        let (table, logged) = (&self.feed.table, &route.logged);
        let push =
            |rows: &mut ChangeRows, image, kind| rows.push(&route.projection, image, kind, change.commit_ms);
        let (before_kind, after_kind) = route.kinds(table, change);
        let changes_keys = before_kind == Some(RowKind::Delete) || after_kind == Some(RowKind::Insert);
        let after_kind = after_kind.filter(|_| !is_gone);
        let resnapshot = self.feed.resnapshot_phase();
        if resnapshot == Some(ResnapshotPhase::Requested) {
            if before_kind == Some(RowKind::Delete) && !CdcBug::ResnapshotDropsDeletions.is_seeded() {
                push(&mut self.pending, &change.before, before_kind);
            }
            // A failed attempt may have written this row. If it is gone by now, only state that has it can delete it.
            if after_kind == Some(RowKind::Insert) && table.resnapshot == ResnapshotEffect::Differences {
                push(&mut self.pending, &change.after, after_kind);
            }
            // A cascade finds a sink's rows by the parents to which they refer.
            let has_other_parent = |name: &str| {
                after_kind == Some(RowKind::Insert)
                    || find_column(&logged.columns, name)
                        .is_some_and(|at| change.before.value(at) != change.after.value(at))
            };
            if after_kind.is_some()
                && self.feed.cascaded_columns().into_iter().any(has_other_parent)
                && route.projection.missing.is_empty()
            {
                route.check_values::<K>(table, &change.after)?;
                push(&mut self.pending, &change.after, after_kind);
            }
            return Ok(());
        }
        let after = (change.operation != RowOperation::Delete).then_some(&change.after);
        let before = match (change.operation, change.before_image) {
            (RowOperation::Insert, _) => None,
            (_, BeforeImage::Omitted) => after,
            _ => Some(&change.before),
        };
        if before.is_some() && change.before_image == BeforeImage::Complete {
            route.check_values::<K>(table, &change.before)?;
        } else if before.is_some() && !route.takes_identity && before_kind.or(after_kind).is_some() {
            let advice = K::advice(LogShortfall::NarrowIdentity, &logged.name);
            let message = format!("table '{}': {advice}; {START_AGAIN}", table.name);
            return Err(CdcError::permanent(message));
        }
        if let Some(after) = after {
            route.check_values::<K>(table, after)?;
        }
        if before.is_some() && change.before_image != BeforeImage::Complete {
            self.feed.position.checksums = None;
        }
        let waiting = &self.feed.position.snapshot.tables;
        let place_in_snapshot = waiting.iter().position(|name| *name == logged.name);
        if place_in_snapshot.is_none() {
            let added = i64::from(after.is_some()) - i64::from(before.is_some());
            self.feed.count_rows(route.table_id, added);
            if let Some((audited, counted)) = &mut self.audit
                && route.table_id == Some(*audited)
                && counted.view.sees(&change.transaction) == Some(false)
            {
                counted.rows += added;
            }
        }
        for (image, kind, is_before) in [(before, before_kind, true), (after, after_kind, false)] {
            let Some(image) = image else { continue };
            match (place_in_snapshot, &self.cursor) {
                (None, _) if changes_keys => {
                    let row = push(&mut self.pending, image, kind);
                    self.feed.sum_key(&self.pending, row, is_before);
                }
                (None, _) if kind.is_none() => {}
                (None, _) => _ = push(&mut self.pending, image, kind),
                (Some(0), Some(cursor)) => {
                    let value = |name| Some(image.value(find_column(&logged.columns, name)?)?.to_vec());
                    let values = cursor.query.shape.key.iter().map(|column| value(&column.name));
                    let Some(key) = values.collect::<Option<ChunkKey>>() else {
                        self.restart_snapshot(&logged.name)?;
                        return self.apply_change(route, change, is_gone);
                    };
                    self.undecided.push(UndecidedRow {
                        half: KeyedHalf {
                            key,
                            is_before,
                            is_gone: is_gone && !is_before && !CdcBug::GoneRowEmitted.is_seeded(),
                            transaction: change.transaction,
                        },
                        row: push(&mut self.pending, image, kind),
                        has_partner: is_before && after.is_some(),
                    });
                }
                _ if resnapshot.is_some() => _ = push(&mut self.pending, image, kind),
                _ => {
                    if is_before && self.forwards_retractions() {
                        let row = push(&mut self.pending, image, Some(RowKind::Delete));
                        self.pending.tables[row] = None;
                    }
                    self.note_dropped(change.transaction);
                }
            }
        }
        Ok(())
    }

    /// Takes a statement that changed a table without logging its rows. The pending rows must have been flushed.
    pub(super) fn on_unlogged(
        &mut self,
        name: &SourceTableName,
        effect: &UnloggedEffect,
        how: &str,
        transaction: K::Transaction,
    ) -> CdcResult<()> {
        use UnloggedEffect::{ChangedText, ChangedValues, Replaced, Truncated};
        let table = self.feed.table.clone();
        let Some(gap) = effect.gap(&table).filter(|_| table.matches(name)) else {
            return Ok(());
        };
        // The next session may know other foreign keys and triggers, so their effects do not count as changes.
        let is_new = match effect.is_routine() || *effect == Replaced {
            true => !self.feed.is_ahead && self.rows_seen >= self.feed.position.rows_skipped,
            false => self.is_new(transaction),
        };
        self.note_dropped(transaction);
        if !is_new {
            return Ok(());
        }
        let is_deferred =
            effect.is_routine() && self.feed.resnapshot_phase() == Some(ResnapshotPhase::Reading);
        // A sink without state before it may have rows of a failed attempt that the restored snapshot has not reached.
        let may_be_in_sink = self.forwards_retractions()
            && table.resnapshot == ResnapshotEffect::Overwrites
            && gap == LogGap::RemovedRows
            && !CdcBug::TruncateForgetsFailedAttempt.is_seeded();
        let position = &mut self.feed.position;
        if let Some(place) = position.snapshot.tables.iter().position(|own| own == name) {
            let is_outdated = place == 0 && !is_deferred && !CdcBug::ChunkSurvivesTruncate.is_seeded();
            if let Some(cursor) = self.cursor.as_mut().filter(|_| is_outdated) {
                cursor.withheld = None;
            }
            let has_begun = place == 0 && position.snapshot.last_key.is_some();
            if !(has_begun || may_be_in_sink || position.resnapshot.is_some()) {
                return Ok(());
            }
            position.has_rows |= may_be_in_sink;
        }
        let needs_rows = gap == LogGap::RemovedRows || matches!(effect, ChangedValues(_) | ChangedText(_));
        match effect {
            Truncated if self.feed.can_truncate(name) => {
                self.marker = Some(SnapshotMarker::Truncate);
                if let Some((_, counted)) = &mut self.audit
                    && counted.view.sees(&transaction) == Some(false)
                {
                    counted.rows = 0;
                }
                Ok(())
            }
            _ if needs_rows && !self.feed.position.has_rows => Ok(()),
            Replaced if self.feed.position.checksums.is_some() => {
                self.feed.suspect(name, SuspectedEffect::Any, how.to_owned());
                Ok(())
            }
            _ => self.bridge_gap(name, gap, how, is_deferred),
        }
    }

    fn bridge_gap(
        &mut self,
        name: &SourceTableName,
        gap: LogGap,
        how: &str,
        is_deferred: bool,
    ) -> CdcResult<()> {
        let repairs = |feed: &mut TableFeed<'_, K::Position>, gap| match is_deferred {
            true => feed.repairs_later(name, gap, how),
            false => feed.repairs(name, gap, how),
        };
        if !repairs(&mut self.feed, gap) {
            self.feed.block_in_transaction(name, gap, how)?;
            // The rows that are left may have changed too.
            repairs(&mut self.feed, LogGap::KeptKeys);
        }
        Ok(())
    }

    /// Gives the undecided rows their kinds, and withholds those that the snapshot has not passed.
    pub(super) fn decide(&mut self, are_passed: &[bool]) {
        let forwards = self.forwards_retractions();
        // A repeated cascade may have given a failed attempt's row another parent, so that a later one would miss it.
        let forwards_new_rows = forwards && !self.feed.cascaded_columns().is_empty();
        let mut partner_before = None;
        let mut added = 0;
        for (index, undecided) in std::mem::take(&mut self.undecided).into_iter().enumerate() {
            let (half, row, is_passed) = (undecided.half, undecided.row, are_passed[index]);
            if is_passed {
                added += if half.is_before { -1 } else { 1 };
                self.feed.sum_key(&self.pending, row, half.is_before);
            }
            let partner = match undecided.has_partner {
                true => are_passed.get(index + 1).copied(),
                false => partner_before,
            };
            partner_before = undecided.has_partner.then_some(is_passed);
            let kind = self.pending.kinds[row];
            // An update that moves a row across the last key is a deletion or an insertion.
            self.pending.kinds[row] = match (is_passed, half.is_before) {
                _ if self.feed.position.resnapshot.is_some() || half.is_gone => kind,
                (true, _) if partner != Some(false) => kind,
                (true, true) => Some(RowKind::Delete),
                (true, false) => Some(RowKind::Insert),
                (false, true) if forwards => Some(RowKind::Delete),
                (false, false) if forwards_new_rows => Some(RowKind::Delete),
                (false, _) => None,
            };
            match self.cursor.as_mut().and_then(|cursor| cursor.withheld.as_mut()) {
                _ if is_passed => {}
                Some(withheld) => {
                    let values = self.pending.keep(row);
                    withheld.push(WithheldRow { half, values, kind });
                }
                None => self.note_dropped(half.transaction),
            }
            self.pending.tables[row].take_if(|_| !is_passed);
        }
        self.feed.count_snapshot_rows(added);
    }

    /// Moves the position after the changes so far. `boundary` is the log's last one.
    pub(super) fn advance(&mut self, boundary: K::Position) {
        let position = &mut self.feed.position;
        position.log = Some(boundary);
        if !CdcBug::TransactionRepeated.is_seeded() {
            position.rows_skipped = position.rows_skipped.max(self.rows_seen);
            position.cascades_skipped = position.cascades_skipped.max(self.cascades_seen);
        }
    }

    /// Takes the pending rows or the marker.
    pub(super) fn take_delivery(&mut self, is_resumable: bool) -> CdcResult<CdcDelivery<K::Position>> {
        self.settle_resnapshot();
        let feed = &mut self.feed;
        if feed.position.resnapshot.is_some() {
            // A sink may append an insertion without looking for its key.
            for kind in self.pending.kinds.iter_mut().flatten() {
                if *kind == RowKind::Insert {
                    *kind = RowKind::UpdateAfter;
                }
            }
        }
        if feed.position.is_dry_run() {
            for kind in &mut self.pending.kinds {
                kind.take_if(|kind| *kind != RowKind::Delete);
            }
        }
        let rows = self.take_rows()?;
        let feed = &mut self.feed;
        debug_assert!(
            rows.is_none() || self.marker.is_none(),
            "a marker follows a flush"
        );
        feed.position.has_rows |= rows.is_some();
        feed.subscription.has_delivered_rows |= rows.is_some();
        let position = is_resumable.then(|| feed.position.clone());
        if !feed.is_muted {
            feed.subscription.position.clone_from(&position);
        }
        feed.subscription.is_resumable = is_resumable || CdcBug::ResumesWithoutPosition.is_seeded();
        Ok(CdcDelivery {
            rows,
            marker: self.marker.take(),
            cascades: self.state_cascades.take(),
            position,
            complete_to_ms: self.complete_to_ms,
        })
    }

    /// Takes the pending rows, and adds them to the checksums or to the recent rows.
    fn take_rows(&mut self) -> CdcResult<Option<(RecordBatch, Vec<RowKind>)>> {
        let (feed, pending) = (&mut self.feed, &mut self.pending);
        let mut tables = Vec::new();
        if feed.position.checksums.is_some() {
            tables.extend(pending.emitted().map(|row| pending.tables[row]));
        }
        let key_hash = |row| pending.key_hash(row, feed.table.hashed_columns());
        let key_hashes =
            (!feed.cascaded_columns().is_empty()).then(|| pending.emitted().map(key_hash).collect());
        let Some((rows, kinds)) = pending.take_batch(&feed.table)? else {
            return Ok(None);
        };
        if let Some(checksums) = &mut feed.position.checksums {
            for (table, row) in tables.into_iter().zip(contributions(&feed.table, &rows, &kinds)) {
                if let Some(table) = table {
                    checksums.add(table, row);
                }
            }
        }
        feed.subscription.recent.push(match key_hashes {
            Some(hashes) => {
                RecentEvent::Rows(RecentBatch::new(&feed.table, rows.clone(), kinds.clone(), hashes))
            }
            None => RecentEvent::Forgotten,
        });
        Ok(Some((rows, kinds)))
    }

    /// Puts a resnapshot that has become necessary into the position.
    pub(super) fn settle_resnapshot(&mut self) {
        if std::mem::take(&mut self.feed.is_outdated) {
            self.feed.position.request_resnapshot();
            self.cursor = None;
        }
    }

    /// The snapshot's last key no longer tells which rows are read, so it starts over if the job can take rows twice.
    pub(super) fn restart_snapshot(&mut self, name: &SourceTableName) -> CdcResult<()> {
        let how = "had its key altered, or the key's collation, during its snapshot";
        if self.feed.table.resnapshot == ResnapshotEffect::Duplicates {
            return Err(CdcError::permanent(format!(
                "table '{}': {name} {how}; undo that until the snapshot is complete, or {START_AGAIN}",
                self.feed.table.name
            )));
        }
        self.feed.outdate(name, how);
        self.settle_resnapshot();
        Ok(())
    }

    /// Points the cursor at the snapshot's first table, or passes that table if it has no shape because it is gone.
    pub(super) fn open_cursor(&mut self, name: &SourceTableName, shape: Option<TableShape>) -> CdcResult<()> {
        let position = &self.feed.position;
        let Some(mut shape) = shape else {
            if position.snapshot.last_key.is_some() {
                self.feed
                    .lose_rows(name, LogGap::RemovedRows, "was dropped during its snapshot")?;
            }
            self.finish_table();
            return Ok(());
        };
        if let Some((names, _)) = &position.snapshot.last_key {
            if shape.key_names() != *names || !shape.has_collations(&position.key_order) {
                return self.restart_snapshot(name);
            }
            shape.set_directions(&position.key_order);
        } else if !shape.has_mixed_directions() {
            shape.set_directions(&[]);
        }
        self.feed.note_table(name);
        self.cursor = Some(ChunkCursor::new(&self.feed.table, shape, &self.zone)?);
        Ok(())
    }

    pub(super) fn finish_table(&mut self) {
        let position = &mut self.feed.position;
        position.snapshot = CdcSnapshotProgress {
            tables: Arc::new(position.snapshot.tables.iter().skip(1).cloned().collect()),
            last_key: None,
        };
        position.key_order.clear();
        self.cursor = None;
    }

    /// Makes a chunk the pending rows, after these changes of its key range. The log must have passed all that its query saw.
    pub(super) fn on_chunk(
        &mut self,
        shape: &TableShape,
        mut chunk: TableChunk,
        changes: &[WithheldRow<K::Transaction>],
    ) {
        let gone = chunk.apply(changes);
        self.pending = chunk.rows;
        let mut added = 0;
        for row in (0..self.pending.kinds.len()).filter(|row| self.pending.kinds[*row].is_some()) {
            added += 1;
            self.feed.sum_key(&self.pending, row, false);
        }
        self.feed.count_snapshot_rows(added);
        gone.into_iter().for_each(|row| self.pending.kinds[row] = None);
        let Some(last_key) = chunk.last_key else {
            return self.finish_table();
        };
        self.feed.position.snapshot.last_key = Some((shape.key_names(), last_key));
        self.feed.position.key_order = shape.key_order();
    }

    pub(super) fn warn_of_waiting_snapshot(&self) {
        let Some(cursor) = &self.cursor else { return };
        let name = &cursor.query.shape.name;
        self.feed.warn("snapshots that wait for a table's commits", || {
            format!("{name}; {}", K::advice(LogShortfall::InvisibleCommit, name))
        });
    }
}
