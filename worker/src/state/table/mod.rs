//! A keyed state table: a value for each key, used in batches. An operator loads the keys of a batch, changes their values in
//! place, and ends the batch.
//!
//! Values that were used lately are decoded, in the working set. All of the state is in the store, encoded: missing values are
//! loaded from it together, and changed ones are written to it together when a barrier comes or memory runs short.
//!
//! Values expire by the table's own clock, which runs with the worker's. A capture records it and a restore continues from
//! there, so nothing expires while a job is down.
//!
//! A small value is one record in the store. Of a medium one, `pieces` writes only the new bytes. Of a large one that is
//! [`Incremental`], `chunks` writes only the changes, without encoding the rest. Wide rows are in the
//! [row log](super::row_log), which `collect` keeps small.

mod chunks;
mod collect;
mod diff;
mod entry_table;
mod hot;
mod key_map;
pub mod later;
mod pages;
mod pieces;
mod records;
pub mod scan;
mod working_set;

use super::bytes::{StateReader, StateWriter};
use super::encoded::{EncodedTable, MAINTAIN_EVERY, SWEEP_EVERY};
use super::layouts::{self, Layouts};
use super::restore::{self, TableKind};
use super::retained::free_in_background;
use super::row_log::{GroupRows, RowRef, StateRow};
use super::store::RecordStore;
use super::values::changes::Incremental;
use super::values::inline_bytes::InlineBytes;
use super::{KeyedCapture, KeyedState, RestoredState, StateBackend, StateError};
use crate::keys::canonical::KeyBatch;
use crate::keys::compare::same;
use holdfast_common::clock::{millis, millis_or};
use holdfast_common::keygroup::key_group;
use holdfast_common::limits::BATCH_ROWS;
use scan::TableScan;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use working_set::{CachedEntry, DiscardedSet, NEVER, WorkingSet, due_of};

pub use chunks::ChunkSizes;
pub(super) use pieces::named_pieces;

/// The working set with `hashmap` starts with the first size. It doubles up to the second, about a million groups, while one
/// part in [`RELOADED_PART`] of it has come back from the store since the last eviction. Values take three times their encoded
/// size there. A batch job starts with the second.
const WORKING_SET_BYTES: (usize, usize) = (24 << 20, 192 << 20);
const RELOADED_PART: usize = 8;
/// With `hashmap`, a working set beyond this size drops the values that it has not used for [`UNUSED_AFTER`].
const WORKING_SET_IDLE_BYTES: usize = 8 << 20;
const UNUSED_AFTER: Duration = Duration::from_secs(5);
/// Values that are fetched together; they fit the first cache.
const FETCHED_AHEAD: usize = 64;
const NO_SLOT: EntryIndex = EntryIndex::MAX;

/// Short byte strings need no allocation.
pub type SmallBytes = InlineBytes<30>;

/// From which size on a value is stored in pieces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Splitting {
    /// Most changes add a row, and leave the others as they are.
    Early,
    /// A change may replace all of a value, so its pieces must cost little beside its bytes.
    Usual,
    /// The value is written once, or its changes are scattered all over it.
    Never,
}

/// Returns the bytes of a logged row.
pub type ReadRow<'a> = &'a mut dyn FnMut(RowRef) -> Result<Vec<u8>, StateError>;

/// What a table keeps for a key. A key that was never seen has the default.
pub trait StateValue: Default + Clone + Send + Sync + 'static {
    /// Whether [`Self::outlives_ttl`] is ever true.
    const MAY_OUTLIVE_TTL: bool = false;

    /// Whether it keeps rows in the row log, and implements [`Self::log_rows`], [`Self::visit_logged`] and
    /// [`Self::inline_rows`]. Its operator [releases](GroupRows::release) the rows that it drops.
    const LOGS_ROWS: bool = false;

    /// Whether the key can be forgotten.
    fn is_empty(&self) -> bool;

    /// About how much memory it takes beside its own size. With a spill store it is asked after each batch that changes it.
    fn heap_bytes(&self) -> usize;

    /// Decides only what checkpoints and loads cost. With a TTL, one record expires at no cost, and a head only by a load and a
    /// write.
    fn splitting(&self, _has_ttl: bool) -> Splitting {
        Splitting::Usual
    }

    /// When [`StateTable::load_due`] is to bring it.
    fn due_ms(&self) -> Option<i64> {
        None
    }

    /// Whether it must not expire as it is now, because it has rows that are yet to be emitted.
    fn outlives_ttl(&self) -> bool {
        false
    }

    /// Asks the processor for the memory that it points to.
    fn prefetch(&self) {}

    /// Asks for what that memory points to, before the value is encoded.
    fn prefetch_rows(&self) {}

    /// Moves its wide rows to the row log, before it is encoded. Rows that are replaced before that never get there.
    fn log_rows(&mut self, _log: &mut GroupRows<'_>) {}

    /// Visits all its references. The row log drops every other row.
    fn visit_logged(&self, _visit: &mut dyn FnMut(RowRef)) {}

    /// Replaces its references by their rows; an error if `read` fails.
    fn inline_rows(&mut self, _read: ReadRow<'_>) -> Result<(), StateError> {
        Ok(())
    }

    /// Appends it, in the form that checkpoints keep for ever.
    fn encode(&self, out: &mut StateWriter);

    /// The reverse, also for the forms of earlier releases; an error if the bytes are corrupt.
    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError>;

    /// Itself, if values of its type can be stored as change sets once they are large.
    fn incremental(&mut self) -> Option<&mut dyn Incremental> {
        None
    }
}

/// The index of a key's value, valid from its loading until the end of the batch.
pub type EntryIndex = u32;

/// The keyed state of one operator subtask.
pub struct StateTable<V: StateValue> {
    encoded: EncodedTable,
    working: WorkingSet<V>,
    /// With `hashmap`; see [`WORKING_SET_BYTES`].
    working_bytes_max: usize,
    /// The operator holds slots, so no value may be evicted.
    is_in_batch: bool,
    /// By the worker's clock, the last search for unused values.
    shrunk_ms: Option<u64>,
    /// By the table's clock, the last search for expired values in the spill store.
    swept_ms: i64,
}

impl<V: StateValue> StateTable<V> {
    /// An empty table, whose values expire `ttl_ms` after their last change. Checkpoints know it by its name.
    ///
    /// # Errors
    /// If the backend fails; so for all others.
    pub fn new(name: &'static str, backend: &StateBackend, ttl_ms: Option<i64>) -> Result<Self, StateError> {
        let formerly_expired_ms = backend.history.expired_ms.iter().min().copied().flatten();
        let kind = TableKind {
            name,
            ttl_ms,
            ttl_from_ms: backend.history.ttl_from_ms,
            formerly_expired_ms: formerly_expired_ms.unwrap_or(i64::MIN),
            due_of: due_of::<V>,
            logs_rows: V::LOGS_ROWS,
        };
        let mut encoded = EncodedTable::new(kind, backend)?;
        encoded.store.may_outlive = V::MAY_OUTLIVE_TTL;
        Ok(Self {
            encoded,
            working: WorkingSet::default(),
            working_bytes_max: match backend.is_batch {
                true => WORKING_SET_BYTES.1,
                false => WORKING_SET_BYTES.0,
            },
            is_in_batch: false,
            shrunk_ms: None,
            swept_ms: 0,
        })
    }

    /// The same for an operator whose aggregates or columns an update may have changed. `convert` brings a value from the layout
    /// of a version to the current one.
    pub fn converting(
        mut self,
        convert: impl Fn(&mut V, usize) -> Result<(), StateError> + Send + Sync + 'static,
    ) -> Result<Self, StateError> {
        self.working.layouts = Layouts {
            version: layouts::current_version(&self.encoded.backend.history)?,
            convert: Some(Arc::new(convert)),
        };
        Ok(self)
    }

    #[must_use]
    pub fn clock_ms(&self) -> i64 {
        self.encoded.clock_ms
    }

    /// Bytes that it keeps in memory, if it has a spill store for the rest.
    #[must_use]
    pub fn memory_bytes_max(&self) -> Option<usize> {
        self.encoded.store.memory_bytes_max()
    }

    #[must_use]
    pub fn expires(&self) -> bool {
        self.encoded.kind.ttl_ms.is_some()
    }

    fn may_shrink(&self) -> bool {
        self.working.bytes > WORKING_SET_IDLE_BYTES && self.encoded.store.memory_bytes_max().is_none()
    }

    /// Drops the values that are unused, or that the worker has no memory for, and reports the table's size.
    fn shrink(&mut self, now_ms: u64) -> Result<(), StateError> {
        let waited_ms = now_ms.saturating_sub(*self.shrunk_ms.get_or_insert(now_ms));
        if self.may_shrink() && waited_ms >= millis(UNUSED_AFTER) {
            self.shrunk_ms = Some(now_ms);
            if self.working.unused_bytes() > self.working.bytes / 2 {
                self.evict(self.working_bytes_max)?;
            }
            self.working.forget_hits();
        }
        let large_value_bytes = self.working.hot.bytes_in_use();
        let bytes_max = self.encoded.backend.memory.working_set_bytes_max();
        if self.working.bytes.saturating_sub(large_value_bytes) > bytes_max {
            self.evict(bytes_max / 2)?;
        }
        let memory = &self.encoded.backend.memory;
        memory.set_bytes(self.working.bytes + self.encoded.store.bytes());
        memory.set_large_value_bytes(large_value_bytes);
        Ok(())
    }

    /// The slot of each key. Keys that the table does not have get the default value.
    pub fn load(&mut self, keys: &KeyBatch) -> Result<Vec<EntryIndex>, StateError> {
        let mut slots = Vec::with_capacity(keys.hashes.len());
        self.load_rows(keys, 0..keys.hashes.len(), &mut slots)?;
        Ok(slots)
    }

    /// As [`Self::load`], bit by bit: `slots` has those of the first keys, and afterwards at least `wanted` or all. Entries that
    /// are used right after their loading are still in the processor's cache; a spill store is asked for all keys at once.
    #[inline]
    pub fn load_ahead(
        &mut self,
        keys: &KeyBatch,
        wanted: usize,
        slots: &mut Vec<EntryIndex>,
    ) -> Result<(), StateError> {
        let (loaded, all) = (slots.len(), keys.hashes.len());
        if loaded >= wanted.min(all) {
            return Ok(());
        }
        let end = match self.encoded.store.is_slow() {
            true => all,
            false => all.min(wanted.max(loaded + FETCHED_AHEAD)),
        };
        self.load_rows(keys, loaded..end, slots)
    }

    fn load_rows(
        &mut self,
        keys: &KeyBatch,
        rows: Range<usize>,
        slots: &mut Vec<EntryIndex>,
    ) -> Result<(), StateError> {
        self.is_in_batch = true;
        let working = &mut self.working;
        let (known, first_slot) = (working.open.len(), slots.len());
        for first in rows.clone().step_by(FETCHED_AHEAD) {
            let (hashes, at) = (
                &keys.hashes[first..rows.end.min(first + FETCHED_AHEAD)],
                slots.len(),
            );
            let next_hashes = keys.hashes[first + hashes.len()..].iter().take(FETCHED_AHEAD);
            next_hashes.for_each(|hash| working.index.prefetch(*hash));
            // An entry arrives while the next ones are looked up.
            slots.resize(at + hashes.len(), NO_SLOT);
            for (hash, slot) in hashes.iter().zip(&mut slots[at..]) {
                if let Some(likely) = working.likely(*hash) {
                    working.entries.get(likely).prefetch();
                    *slot = likely;
                }
            }
            for ((row, hash), slot) in (first..).zip(hashes).zip(&mut slots[at..]) {
                let key = keys.key(row);
                if *slot == NO_SLOT || !same(&working.entries.get(*slot).key, key) {
                    let Some(found) = working.find(*hash, key) else {
                        *slot = working.add(*hash, key);
                        continue;
                    };
                    *slot = found;
                }
                let hits = &mut working.entries.get_mut(*slot).hits;
                *hits = hits.saturating_add(1);
            }
        }
        working.hot.advance(rows.len());
        if !working.has_all_keys && working.open.len() > known {
            working.read(known, &mut self.encoded)?;
        }
        if self.expires() || self.encoded.kind.formerly_expired_ms != i64::MIN {
            slots[first_slot..].iter().for_each(|slot| self.expire(*slot));
        }
        Ok(())
    }

    fn expire(&mut self, slot: EntryIndex) {
        let entry = self.working.entries.get(slot);
        if entry.changed_ms <= self.encoded.expired_ms() && !entry.value.is_empty() {
            self.take(slot);
        }
    }

    #[must_use]
    #[inline]
    pub fn get(&self, slot: EntryIndex) -> &V {
        &self.working.entries.get(slot).value
    }

    /// Has the processor fetch the next few values, if `row` begins such a stretch of `slots`, and lets `prefetch` ask for what
    /// they point to. These waits overlap; in an operator's loop they would follow each other.
    #[inline]
    pub fn fetch_ahead(&self, slots: &[EntryIndex], row: usize, prefetch: impl Fn(&V)) {
        if row.is_multiple_of(FETCHED_AHEAD) {
            let next = || {
                slots[row..]
                    .iter()
                    .take(FETCHED_AHEAD)
                    .map(|slot| self.working.entries.get(*slot))
            };
            next().for_each(CachedEntry::prefetch);
            next().for_each(|entry| prefetch(&entry.value));
        }
    }

    /// The canonical key of a loaded value.
    #[must_use]
    pub fn key(&self, slot: EntryIndex) -> &[u8] {
        &self.working.entries.get(slot).key
    }

    /// A loaded value, to change it.
    #[inline]
    pub fn get_mut(&mut self, slot: EntryIndex) -> &mut V {
        debug_assert!(self.is_in_batch, "a slot is used after its batch");
        let entry = self.working.entries.get_mut(slot);
        if !entry.is_open {
            self.working.open.push(slot);
        }
        (entry.is_open, entry.is_dirty, entry.changed_ms) = (true, true, self.encoded.clock_ms);
        &mut entry.value
    }

    /// The key group of a loaded value.
    #[must_use]
    #[inline]
    pub fn key_group(&self, slot: EntryIndex) -> u32 {
        self.group_of(self.working.entries.get(slot).hash)
    }

    /// The key group of a key's hash.
    #[must_use]
    #[inline]
    pub fn group_of(&self, hash: u64) -> u32 {
        key_group(hash, self.encoded.backend.groups)
    }

    /// A loaded value to change it, with the log of its rows.
    #[inline]
    pub fn get_with_rows(&mut self, slot: EntryIndex) -> (&mut V, GroupRows<'_>) {
        self.get_mut(slot);
        let log = GroupRows {
            group: self.key_group(slot),
            row_bytes_min: self.encoded.backend.chunk_sizes.logged_row_bytes_min,
            store: &mut self.encoded.store,
        };
        (&mut self.working.entries.get_mut(slot).value, log)
    }

    /// Replaces a loaded value by the default, and releases its rows.
    pub fn take(&mut self, slot: EntryIndex) -> V {
        let (value, mut log) = self.get_with_rows(slot);
        value.visit_logged(&mut |row| log.release(StateRow::Logged(row)));
        std::mem::take(value)
    }

    /// A loaded value with all its rows inline.
    pub fn get_inlined(&mut self, slot: EntryIndex) -> Result<Cow<'_, V>, StateError> {
        if !V::LOGS_ROWS {
            return Ok(Cow::Borrowed(self.get(slot)));
        }
        let (mut value, group) = (self.get(slot).clone(), self.key_group(slot));
        value.inline_rows(&mut |row| Ok(self.encoded.store.logged_row(group, row)?.to_vec()))?;
        Ok(Cow::Owned(value))
    }

    /// Whether logged rows may still be in snapshot storage, so that [`Self::fetch_rows`] saves a request for each.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.encoded.store.is_loading()
    }

    /// Fetches those logged rows of loaded values from snapshot storage that `is_wanted` accepts, all at once.
    pub fn fetch_rows(
        &mut self,
        slots: &[EntryIndex],
        is_wanted: impl Fn(RowRef) -> bool,
    ) -> Result<(), StateError> {
        let mut wanted = Vec::new();
        for slot in slots.iter().collect::<BTreeSet<_>>() {
            let group = self.key_group(*slot);
            self.get(*slot)
                .visit_logged(&mut |row| wanted.extend(is_wanted(row).then_some((group, row))));
        }
        self.encoded.store.fetch_pages(wanted.into_iter())
    }

    pub(super) fn store_mut(&mut self) -> &mut RecordStore {
        &mut self.encoded.store
    }

    /// Ends a batch: slots are void afterwards.
    pub fn end_batch(&mut self) -> Result<(), StateError> {
        self.is_in_batch = false;
        if self.expires() {
            // Faster than keys come, or expired ones would pile up in the spill store.
            self.encoded.store.sweep(2 * self.working.open.len())?;
        }
        if V::LOGS_ROWS {
            self.encoded.store.spill_pages()?;
        }
        // With a spill store, the store's segments and pages have the other half.
        let budget = self.encoded.store.memory_bytes_max().map(|bytes| bytes / 2);
        let measures_all = budget.is_some() || self.encoded.backend.memory.measures_batch();
        self.working.close(&mut self.encoded.store, measures_all);
        let bytes_max = budget.unwrap_or(self.working_bytes_max);
        if self.working.bytes.saturating_sub(self.working.hot.bytes_in_use()) <= bytes_max {
            return Ok(());
        }
        if budget.is_none()
            && bytes_max < WORKING_SET_BYTES.1
            && self.working.reloaded_bytes >= self.working.bytes / RELOADED_PART
        {
            self.working_bytes_max *= 2;
            return Ok(());
        }
        self.evict(bytes_max / 2)
    }

    fn evict(&mut self, kept_bytes_max: usize) -> Result<(), StateError> {
        self.working.evict(&mut self.encoded, kept_bytes_max)
    }

    /// Loads some of the chunked or split values that have expired. That empties them, so the next flush deletes their records.
    fn expire_chunked(&mut self) -> Result<(), StateError> {
        for expired in self.encoded.store.expired_heads()?.chunks(BATCH_ROWS) {
            let mut keys = KeyBatch::default();
            expired.iter().for_each(|key| keys.push(key));
            self.load(&keys)?;
            self.end_batch()?;
        }
        Ok(())
    }

    /// The earliest time at which a value may be due.
    #[must_use]
    pub fn next_due_ms(&self) -> Option<i64> {
        self.encoded.store.next_due_ms()
    }

    /// Whether [`Self::load_due`] has work.
    #[must_use]
    pub fn is_due(&self, time_ms: i64) -> bool {
        self.next_due_ms().is_some_and(|due_ms| due_ms <= time_ms)
    }

    /// Loads some of the values that are due by `time_ms`, the earliest first. One that is still due at the end of the batch
    /// is loaded again.
    pub fn load_due(&mut self, time_ms: i64) -> Result<Vec<EntryIndex>, StateError> {
        let (mut keys, mut times) = (KeyBatch::default(), Vec::new());
        while times.len() < BATCH_ROWS / 4
            && let Some((due_ms, key)) = self.encoded.store.pop_timer(time_ms)?
        {
            keys.push(&key);
            times.push(due_ms);
        }
        let mut due = Vec::with_capacity(times.len());
        for (slot, due_ms) in self.load(&keys)?.into_iter().zip(times) {
            let entry = self.working.entries.get_mut(slot);
            // Else the value has set another timer since.
            if entry.timer_ms == due_ms {
                entry.timer_ms = NEVER;
                if !std::mem::replace(&mut entry.is_open, true) {
                    self.working.open.push(slot);
                }
                due.push(slot);
            }
        }
        Ok(due)
    }

    /// Begins to read all values as they are now, between batches.
    pub fn scan(&mut self) -> Result<TableScan, StateError> {
        self.working.flush(&mut self.encoded)?;
        let store = self.encoded.store.share()?;
        Ok(TableScan::new(self.encoded.capture_of(store)))
    }

    /// The next key of a scan with its value.
    pub fn next_scanned<'a>(&self, scan: &'a mut TableScan) -> Result<Option<(&'a [u8], V)>, StateError> {
        scan.next_value(&self.working.layouts)
    }
}

impl<V: StateValue> KeyedState for StateTable<V> {
    fn on_clock_step(&mut self) {
        self.encoded.skip_to_next_tick();
    }

    fn maintain(&mut self, now_ms: u64) -> Result<Option<Duration>, StateError> {
        let before_ms = self.encoded.clock_ms;
        self.encoded.tick(now_ms);
        if V::LOGS_ROWS {
            collect::queue_expiring(&mut self.encoded, before_ms);
        }
        if !self.is_in_batch {
            let table = &mut self.encoded;
            table.store.expire(table.expired_ms());
            table.maintain(now_ms)?;
            if table.kind.ttl_ms.is_some()
                && table.clock_ms - self.swept_ms >= millis_or(SWEEP_EVERY, i64::MAX)
            {
                self.swept_ms = table.clock_ms;
                table.store.sweep(BATCH_ROWS)?;
                self.expire_chunked()?;
            }
            if V::LOGS_ROWS {
                collect::collect_due(&self.working, &mut self.encoded)?;
            }
            self.shrink(now_ms)?;
        }
        let store = &self.encoded.store;
        Ok(if store.needs_maintenance() || store.rows.has_due() {
            Some(MAINTAIN_EVERY)
        } else if self.expires() {
            Some(SWEEP_EVERY)
        } else {
            self.may_shrink().then_some(UNUSED_AFTER)
        })
    }

    fn capture(&mut self) -> Result<KeyedCapture, StateError> {
        debug_assert!(!self.is_in_batch, "a barrier passes inside a batch");
        let table = &mut self.encoded;
        // Their copies are about to be resident, and must not count twice.
        table.backend.memory.set_large_value_bytes(0);
        table.settle_last_capture();
        self.working.close(&mut table.store, false);
        self.working.flush(table)?;
        table.capture(table.expired_ms()).map(KeyedCapture::Table)
    }

    fn restore(&mut self, state: RestoredState<'_>) -> Result<(), StateError> {
        debug_assert_eq!(self.working.bytes, 0, "only an empty table is restored");
        self.working.has_all_keys = false;
        self.encoded.clock_ms = restore::restore(&mut self.encoded, state)?;
        Ok(())
    }
}

/// Freeing millions of values would hold up the job's next attempt.
impl<V: StateValue> Drop for StateTable<V> {
    fn drop(&mut self) {
        let working = std::mem::take(&mut self.working);
        let bytes = working.bytes;
        free_in_background(Box::new(DiscardedSet(working)), bytes);
    }
}

#[cfg(test)]
mod tests;
