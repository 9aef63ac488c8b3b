//! The decoded values of the keys that a table has used lately, with a hash index, and which of them have changed.

use super::chunks::{ChunkChanges, ChunkSizes, FetchedChunks, ValueHead, head_times};
use super::entry_table::EntryTable;
use super::hot::HotValues;
use super::key_map::KeyMap;
use super::pages::Pages;
use super::pieces::{PieceChanges, SPLIT_BYTES_MAX, SplitValue};
use super::records::RecordBuffer;
use super::{EntryIndex, SmallBytes, StateValue};
use crate::keys::compare::same;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::encoded::EncodedTable;
use crate::state::layouts::{self, Layouts};
use crate::state::row_log::GroupRows;
use crate::state::store::RecordStore;
use crate::state::store::record::{
    self, CHUNK_MARK, HEAD_MARK, NEVER_EXPIRES, StateRecord, group_at, position,
};
use crate::state::store::segment::Segment;
use holdfast_common::keygroup::{key_group, key_hash};
use holdfast_common::short_copy::append;
use prefetch_index::prefetch_index;
use std::slice::from_ref;

pub(super) const NEVER: i64 = i64::MAX;
/// Entries that are prefetched together. A prefetch waits for the page table, and only waits that are close together overlap.
const FETCHED_TOGETHER: usize = 32;
/// The search for changed values prefetches the entry this many slots ahead: new keys have consecutive ones.
const SCANNED_AHEAD: EntryIndex = 32;

/// [`CachedEntry::prefetch`] needs a byte as the first field.
#[derive(Default)]
#[repr(C)]
pub(super) struct CachedEntry<V> {
    /// How often it was found here lately.
    pub hits: u8,
    /// It waits for the end of the batch.
    pub is_open: bool,
    /// The store has another value.
    pub is_dirty: bool,
    /// Its record in the store is the head of chunks, which the working set has too.
    is_chunked: bool,
    /// What it adds to the working set's bytes.
    bytes: u32,
    /// Of its record in the store; 0 if the store has no value.
    stored_bytes: u32,
    /// The memory of its [`SplitValue`], if the store has it in pieces; else 0.
    split_bytes: u32,
    pub hash: u64,
    pub key: SmallBytes,
    pub changed_ms: i64,
    /// The one of its timers that counts.
    pub timer_ms: i64,
    pub value: V,
}

impl<V: StateValue> CachedEntry<V> {
    /// Asks for each of its cache lines.
    #[inline(always)]
    pub fn prefetch(&self) {
        for line in 0..size_of::<Self>().div_ceil(64) {
            prefetch_index(from_ref(&self.hits), 64 * line);
        }
        prefetch_index(from_ref(&self.hits), size_of::<Self>() - 1);
    }

    /// What is due at the end of time is due when the input ends.
    fn due_ms(&self) -> i64 {
        self.value.due_ms().map_or(NEVER, |due_ms| due_ms.min(NEVER - 1))
    }

    /// Takes the store's value, whose timer is set already. Returns the version of its layout.
    fn decode(&mut self, value: &[u8]) -> Result<u16, StateError> {
        let (changed_ms, version, from) = layouts::split(value)?;
        self.changed_ms = changed_ms;
        self.stored_bytes = record_bytes(&self.key, value);
        self.decode_value(from).map(|()| version)
    }

    /// The same for a value whose pieces are all read.
    fn decode_split(&mut self, split: &SplitValue) -> Result<u16, StateError> {
        let (version, encoding) = layouts::take_version(split.checked_encoding()?);
        self.set_split(split);
        self.decode_value(StateReader::new(encoding)).map(|()| version)
    }

    fn set_split(&mut self, split: &SplitValue) {
        self.changed_ms = split.changed_ms;
        self.split_bytes = split.bytes();
    }

    fn decode_value(&mut self, mut from: StateReader<'_>) -> Result<(), StateError> {
        self.value = V::decode(&mut from)?;
        self.timer_ms = self.due_ms();
        from.finish()
    }
}

fn record_bytes(key: &[u8], value: &[u8]) -> u32 {
    u32::try_from(record::encoded_len(key, value)).unwrap_or(u32::MAX)
}

/// The changed values of one key group on their way into a segment. The buffers serve all key groups of a flush, so that they
/// stay in the processor's cache.
struct EncodedChanges {
    /// The keys' own records, in their order.
    values: RecordBuffer,
    /// The head of a split value, until it replaces the encoding in `values`.
    head: StateWriter,
    pieces: PieceChanges,
    chunks: ChunkChanges,
    obsolete_bytes: usize,
    has_ttl: bool,
    /// The entries without hits are dropped next, so they need no copy of their encoding.
    is_evicting: bool,
}

impl EncodedChanges {
    fn new(table: &EncodedTable, version: u16, is_evicting: bool) -> Self {
        let backend = &table.backend;
        let sizes = backend.chunk_sizes;
        Self {
            values: RecordBuffer::default(),
            head: StateWriter::default(),
            pieces: PieceChanges::new(sizes.piece_bytes_min, backend.groups),
            chunks: ChunkChanges::new(sizes, backend.groups, version),
            obsolete_bytes: 0,
            has_ttl: table.kind.ttl_ms.is_some(),
            is_evicting,
        }
    }

    fn build_segment(&self) -> Result<Segment, StateError> {
        let values = self.values.records();
        let pieces = self.pieces.records.records();
        let count = values.len() + pieces.len();
        let bytes = self.values.segment_bytes + self.pieces.records.segment_bytes;
        if count == values.len() {
            return Segment::build(values, count, bytes);
        }
        let mut records: Vec<StateRecord<'_>> = values.chain(pieces).collect();
        records.sort_unstable_by(StateRecord::order);
        Segment::build(records.into_iter(), count, bytes)
    }

    fn take_segment(&mut self) -> Result<Segment, StateError> {
        let segment = self.build_segment()?;
        self.values.clear();
        self.pieces.records.clear();
        Ok(segment.with_obsolete_bytes(std::mem::take(&mut self.obsolete_bytes)))
    }
}

/// Sorts slots with their positions into the order of records. It is not generic, because each copy of a sort is large.
fn sort_changed<'a>(order: &mut [(u64, EntryIndex)], key_of: &dyn Fn(EntryIndex) -> &'a SmallBytes) {
    order.sort_unstable_by_key(|(position, _)| *position);
    for same in order
        .chunk_by_mut(|a, b| a.0 == b.0)
        .filter(|same| same.len() > 1)
    {
        same.sort_unstable_by_key(|(_, slot)| key_of(*slot));
    }
}

/// When an encoded value is due.
pub(super) fn due_of<V: StateValue>(value: &[u8]) -> Result<Option<i64>, StateError> {
    if value.starts_with(&CHUNK_MARK) {
        return Ok(None);
    }
    if let Some(head) = value.strip_prefix(&HEAD_MARK) {
        return head_times(&mut StateReader::new(head)).map(|(_, due_ms)| due_ms);
    }
    let mut entry = CachedEntry::<V>::default();
    entry.decode(value)?;
    Ok(Some(entry.timer_ms).filter(|due_ms| *due_ms != NEVER))
}

/// The entries that were read in an earlier layout, each with its version.
struct OutdatedEntries {
    current: u16,
    entries: Vec<(EntryIndex, u16)>,
}

impl OutdatedEntries {
    #[inline]
    fn check(&mut self, slot: EntryIndex, version: u16) {
        if version != self.current {
            self.entries.push((slot, version));
        }
    }
}

/// The cache of one table's decoded values.
pub(super) struct WorkingSet<V> {
    pub entries: Pages<CachedEntry<V>>,
    pub index: EntryTable,
    free: Vec<EntryIndex>,
    /// The entries that wait for the end of the batch.
    pub open: Vec<EntryIndex>,
    /// A bit for each slot that may be dirty.
    dirty: Vec<u64>,
    pub bytes: usize,
    /// Of the values that it has loaded from the store since the last eviction.
    pub reloaded_bytes: usize,
    /// It has every key of the store, so a key that is missing here is new.
    pub has_all_keys: bool,
    pub hot: HotValues,
    pub layouts: Layouts<V>,
    /// Of the chunked entries, by key. An entry has no room for one, so that small values stay small.
    heads: KeyMap<ValueHead>,
    /// The same for the split entries.
    splits: KeyMap<SplitValue>,
}

impl<V> Default for WorkingSet<V> {
    fn default() -> Self {
        Self {
            entries: Pages::default(),
            index: EntryTable::with_capacity(0),
            free: Vec::new(),
            open: Vec::new(),
            dirty: Vec::new(),
            bytes: 0,
            reloaded_bytes: 0,
            has_all_keys: true,
            hot: HotValues::default(),
            layouts: Layouts::default(),
            heads: KeyMap::default(),
            splits: KeyMap::default(),
        }
    }
}

impl<V: StateValue> WorkingSet<V> {
    /// The first slot with the hash's tag, which is nearly always the key's.
    #[inline]
    pub fn likely(&self, hash: u64) -> Option<EntryIndex> {
        self.index.find(hash, |_| true)
    }

    pub fn find(&self, hash: u64, key: &[u8]) -> Option<EntryIndex> {
        let is_it = |slot| same(&self.entries.get(slot).key, key);
        self.index.find(hash, is_it)
    }

    /// Adds an open entry with the default value.
    pub fn add(&mut self, hash: u64, key: &[u8]) -> EntryIndex {
        let slot = self.insert(CachedEntry {
            hash,
            timer_ms: NEVER,
            is_open: true,
            ..CachedEntry::default()
        });
        self.entries.get_mut(slot).key.set(key, &[]);
        self.open.push(slot);
        slot
    }

    #[inline(always)]
    fn insert(&mut self, entry: CachedEntry<V>) -> EntryIndex {
        let hash = entry.hash;
        let slot = match self.free.pop() {
            Some(slot) => {
                *self.entries.get_mut(slot) = entry;
                slot
            }
            None => self.entries.push(entry),
        };
        if slot as usize / 64 == self.dirty.len() {
            self.dirty.push(0);
        }
        self.index.insert(hash, slot);
        slot
    }

    fn remove(&mut self, slot: EntryIndex) {
        let entry = std::mem::take(self.entries.get_mut(slot));
        self.bytes -= entry.bytes as usize;
        self.hot.forget(slot, entry.bytes as usize);
        self.index.remove(entry.hash, slot);
        self.free.push(slot);
    }

    /// Gives the entries that were opened from the `first` on their values from the store.
    pub fn read(&mut self, first: usize, table: &mut EncodedTable) -> Result<(), StateError> {
        let slots = &self.open[first..];
        let mut keys = Vec::new();
        slots
            .iter()
            .for_each(|slot| record::append_bytes(&mut keys, &self.entries.get(*slot).key));
        let mut rest = keys.as_slice();
        let with_hash = |slot: &EntryIndex| {
            (
                self.entries.get(*slot).hash,
                record::take_bytes(&mut rest).unwrap_or_default(),
            )
        };
        let wanted: Vec<(u64, &[u8])> = slots.iter().map(with_hash).collect();
        let mut heads = Vec::new();
        let mut splits = Vec::new();
        let mut outdated = OutdatedEntries {
            current: self.layouts.version,
            entries: Vec::new(),
        };
        let expired_ms = table.expired_ms();
        table
            .store
            .get_where(&wanted, &|_| true, &mut |at, value, neighbours| {
                let entry = self.entries.get_mut(slots[at]);
                if let Some(head) = value.strip_prefix(&HEAD_MARK) {
                    entry.stored_bytes = record_bytes(&entry.key, value);
                    match SplitValue::of_head(head)? {
                        Some(mut split) => {
                            if split.changed_ms > expired_ms {
                                split.add_pieces_among(&entry.key, neighbours)?;
                            }
                            // Its bytes are in the processor's cache now.
                            if split.changed_ms > expired_ms && split.is_complete() {
                                outdated.check(slots[at], entry.decode_split(&split)?);
                                self.splits.insert(&entry.key, split);
                                return Ok(());
                            }
                            splits.push((slots[at], split));
                        }
                        None => heads.push((slots[at], ValueHead::decode(head)?)),
                    }
                    return Ok(());
                }
                outdated.check(slots[at], entry.decode(value)?);
                Ok(())
            })?;
        if !splits.is_empty() {
            self.read_split(splits, table, &mut outdated)?;
        }
        if !heads.is_empty() {
            self.read_chunked(heads, table, &mut outdated)?;
        }
        if outdated.entries.is_empty() {
            return Ok(());
        }
        self.upgrade(&outdated.entries, table)
    }

    /// Converts values to the current layout. Their logged rows have an earlier layout too, so the values take them back.
    #[cold]
    fn upgrade(
        &mut self,
        outdated: &[(EntryIndex, u16)],
        table: &mut EncodedTable,
    ) -> Result<(), StateError> {
        let mut logged = Vec::new();
        for (slot, _) in outdated.iter().filter(|_| V::LOGS_ROWS) {
            let entry = self.entries.get_mut(*slot);
            // The rows of an expired value may be gone.
            if entry.changed_ms <= table.expired_ms() {
                (entry.value, entry.is_dirty) = (V::default(), true);
            }
            let group = key_group(entry.hash, table.backend.groups);
            entry.value.visit_logged(&mut |row| logged.push((group, row)));
        }
        table.store.fetch_pages(logged.into_iter())?;
        for (slot, version) in outdated {
            let entry = self.entries.get_mut(*slot);
            let group = key_group(entry.hash, table.backend.groups);
            entry.value.inline_rows(&mut |row| {
                table.store.rows.release(group, row);
                Ok(table.store.logged_row(group, row)?.to_vec())
            })?;
            self.layouts.upgrade(&mut entry.value, *version)?;
        }
        Ok(())
    }

    /// Gives entries the values of their pieces. One that has expired stays empty, and the next flush deletes its pieces.
    #[inline(never)]
    fn read_split(
        &mut self,
        mut splits: Vec<(EntryIndex, SplitValue)>,
        table: &mut EncodedTable,
        outdated: &mut OutdatedEntries,
    ) -> Result<(), StateError> {
        let expired_ms = table.expired_ms();
        let live = splits
            .iter_mut()
            .filter(|(_, split)| split.changed_ms > expired_ms);
        let mut live: Vec<(&[u8], &mut SplitValue)> = live
            .map(|(slot, split)| (&self.entries.get(*slot).key[..], split))
            .collect();
        SplitValue::fetch_pieces(&mut live, &mut table.store, table.backend.groups)?;
        for (slot, mut split) in splits {
            let entry = self.entries.get_mut(slot);
            if split.changed_ms <= expired_ms {
                split.set_expired();
                entry.is_dirty = true;
                entry.set_split(&split);
            } else {
                outdated.check(slot, entry.decode_split(&split)?);
            }
            self.splits.insert(&entry.key, split);
        }
        Ok(())
    }

    /// Gives entries the values of their heads. One that has expired stays empty, and the next flush deletes its chunks.
    #[cold]
    fn read_chunked(
        &mut self,
        heads: Vec<(EntryIndex, ValueHead)>,
        table: &mut EncodedTable,
        outdated: &mut OutdatedEntries,
    ) -> Result<(), StateError> {
        let expired_ms = table.expired_ms();
        let live = heads.iter().filter(|(_, head)| head.changed_ms > expired_ms);
        let live = live.map(|(slot, head)| (&self.entries.get(*slot).key[..], head));
        let mut chunks = FetchedChunks::fetch(&mut table.store, table.backend.groups, live)?;
        for (slot, mut head) in heads {
            let entry = self.entries.get_mut(slot);
            head.is_expired = head.changed_ms <= expired_ms;
            if head.is_expired {
                entry.is_dirty = true;
            } else {
                entry.value = chunks.take_value(&entry.key, &head)?;
                entry.timer_ms = entry.due_ms();
                outdated.check(slot, head.version);
            }
            entry.changed_ms = head.changed_ms;
            entry.is_chunked = true;
            self.heads.insert(&entry.key, head);
        }
        Ok(())
    }

    /// Counts an entry's memory anew. Returns the part of it that its value points to.
    fn measure(&mut self, slot: EntryIndex) -> usize {
        let entry = self.entries.get_mut(slot);
        let value_bytes = entry.value.heap_bytes();
        let head_bytes = usize::from(entry.is_chunked) * ChunkSizes::USUAL.chunk_bytes_min;
        let own_bytes = size_of::<CachedEntry<V>>() + EntryTable::BYTES_PER_ENTRY + entry.key.heap_bytes();
        let bytes = own_bytes + head_bytes + entry.split_bytes as usize + value_bytes;
        let before = std::mem::replace(&mut entry.bytes, u32::try_from(bytes).unwrap_or(u32::MAX)) as usize;
        self.bytes = self.bytes - before + entry.bytes as usize;
        self.hot.forget(slot, before);
        self.hot.record_use(slot, entry.bytes as usize);
        value_bytes
    }

    /// Ends a batch: forgets open entries that are empty, and sets the timers of the others. Their memory is counted if they
    /// are new or `measures_all`; else that waits until they are written.
    pub fn close(&mut self, store: &mut RecordStore, measures_all: bool) {
        let mut open = std::mem::take(&mut self.open);
        for (nth, &slot) in open.iter().enumerate() {
            if nth.is_multiple_of(FETCHED_TOGETHER) {
                for later in open[nth..].iter().take(FETCHED_TOGETHER) {
                    self.entries.get(*later).prefetch();
                }
            }
            let entry = self.entries.get_mut(slot);
            entry.is_open = false;
            // One that the store still has stays, to be deleted there.
            if entry.value.is_empty() && entry.stored_bytes == 0 {
                self.remove(slot);
                continue;
            }
            if entry.value.outlives_ttl() {
                debug_assert!(
                    store.may_outlive,
                    "the value's type does not declare that it may outlive its TTL"
                );
                entry.changed_ms = NEVER_EXPIRES;
            }
            self.dirty[slot as usize / 64] |= u64::from(entry.is_dirty) << (slot % 64);
            let due_ms = entry.due_ms();
            if std::mem::replace(&mut entry.timer_ms, due_ms) != due_ms && due_ms != NEVER {
                store.add_timer((due_ms, entry.key.clone()));
            }
            let is_reloaded = entry.bytes == 0 && entry.stored_bytes > 0;
            if measures_all || entry.bytes == 0 {
                self.measure(slot);
            }
            if is_reloaded {
                self.reloaded_bytes += self.entries.get(slot).bytes as usize;
            }
        }
        open.clear();
        self.open = open;
    }

    /// Writes the changed values to the store, between batches.
    pub fn flush(&mut self, table: &mut EncodedTable) -> Result<(), StateError> {
        self.write_changed(table, false)
    }

    fn write_changed(&mut self, table: &mut EncodedTable, is_evicting: bool) -> Result<(), StateError> {
        debug_assert!(self.open.is_empty(), "changes are written inside a batch");
        let order = self.take_dirty(table.backend.groups);
        let mut encoded = EncodedChanges::new(table, self.layouts.version, is_evicting);
        let row_bytes_min = table.backend.chunk_sizes.logged_row_bytes_min;
        let store = &mut table.store;
        for same in order.chunk_by(|a, b| group_at(a.0) == group_at(b.0)) {
            for some in same.chunks(FETCHED_TOGETHER) {
                let entries = some.iter().map(|(_, slot)| self.entries.get(*slot));
                entries.clone().for_each(CachedEntry::prefetch);
                entries.clone().for_each(|entry| entry.value.prefetch());
                entries.for_each(|entry| entry.value.prefetch_rows());
                for (_, slot) in some {
                    let entry = self.entries.get_mut(*slot);
                    // Moving the rows of a chunked value would cost its size, and it writes only its changes anyway.
                    if V::LOGS_ROWS && !entry.is_chunked {
                        entry.value.log_rows(&mut GroupRows {
                            store,
                            group: group_at(same[0].0),
                            row_bytes_min,
                        });
                    }
                    self.encode(*slot, &mut encoded);
                }
            }
            encoded.chunks.push_to(store, group_at(same[0].0))?;
            store.push(group_at(same[0].0), encoded.take_segment()?)?;
        }
        Ok(())
    }

    /// The entries whose values the store does not have, between batches.
    pub fn dirty_entries(&self) -> impl Iterator<Item = &CachedEntry<V>> {
        debug_assert!(self.open.is_empty(), "changes are read inside a batch");
        let words = (0..).step_by(64).zip(&self.dirty).filter(|(_, word)| **word != 0);
        let slots = words.flat_map(|(first, word): (EntryIndex, &u64)| {
            (0..64)
                .filter(move |bit| word >> bit & 1 != 0)
                .map(move |bit| first + bit)
        });
        slots
            .map(|slot| self.entries.get(slot))
            .filter(|entry| entry.is_dirty)
    }

    /// The position and slot of each changed value, in the order of records.
    fn take_dirty(&mut self, groups: u32) -> Vec<(u64, EntryIndex)> {
        let count: u32 = self.dirty.iter().map(|word| word.count_ones()).sum();
        let mut order = Vec::with_capacity(count as usize);
        let slots = self.entries.len();
        for (first, word) in (0..).step_by(64).zip(&mut self.dirty) {
            let mut bits = std::mem::take(word);
            while bits != 0 {
                let slot: EntryIndex = first + bits.trailing_zeros();
                bits &= bits - 1;
                if slot + SCANNED_AHEAD < slots {
                    prefetch_index(from_ref(&self.entries.get(slot + SCANNED_AHEAD).hits), 0);
                }
                let entry = self.entries.get_mut(slot);
                if std::mem::take(&mut entry.is_dirty) {
                    order.push((position(entry.hash, groups), slot));
                }
            }
        }
        sort_changed(&mut order, &|slot| &self.entries.get(slot).key);
        order
    }

    /// Encodes a changed value, or the tombstone of an empty one.
    #[inline]
    fn encode(&mut self, slot: EntryIndex, to: &mut EncodedChanges) {
        let value_bytes = self.measure(slot);
        let entry = self.entries.get(slot);
        let splitting = entry.value.splitting(to.has_ttl);
        let split_bytes_min = to.chunks.sizes.split_bytes_min(splitting);
        let out = &mut to.values.bytes;
        append(&mut out.out, &entry.key);
        let key_end = out.out.len();
        if entry.is_chunked || value_bytes >= to.chunks.sizes.always_chunked_bytes_min(splitting) {
            self.encode_chunked(slot, value_bytes, out, &mut to.chunks);
        }
        let entry = self.entries.get(slot);
        let is_deleted = entry.value.is_empty();
        if !is_deleted && !entry.is_chunked {
            out.i64(entry.changed_ms);
            layouts::put_version(self.layouts.version, out);
            entry.value.encode(out);
        }
        let record_len = out.out.len() - key_end;
        let is_evicted = (entry.split_bytes > 0 || record_len >= split_bytes_min)
            && self.encode_split(slot, value_bytes, split_bytes_min, key_end, to);
        let entry = self.entries.get_mut(slot);
        let own_bytes = to.values.end_record(entry.hash, key_end);
        let own_bytes_before = std::mem::replace(
            &mut entry.stored_bytes,
            u32::try_from(own_bytes).unwrap_or(u32::MAX),
        );
        let bytes = own_bytes + std::mem::take(&mut to.pieces.added_bytes);
        let replaced_bytes = own_bytes_before as usize + std::mem::take(&mut to.pieces.removed_bytes);
        to.obsolete_bytes += replaced_bytes;
        if is_deleted {
            to.obsolete_bytes += bytes;
            self.remove(slot);
        } else if is_evicted {
            self.has_all_keys = false;
            self.remove(slot);
        }
    }

    /// Decides whether a value is split from now on, and changes its pieces. Its record follows `key_end`, and gives way to a
    /// head if the encoding is large enough.
    ///
    /// Returns whether the entry must be evicted, because its encoding is not kept for the next write. That holds for a value
    /// that is split for the first time: many keys get their rows within a short time, and are then never used again.
    #[inline(never)]
    fn encode_split(
        &mut self,
        slot: EntryIndex,
        value_bytes: usize,
        split_bytes_min: usize,
        key_end: usize,
        to: &mut EncodedChanges,
    ) -> bool {
        let out = &mut to.values.bytes;
        let record_len = out.out.len() - key_end;
        let entry = self.entries.get_mut(slot);
        let is_large = value_bytes.min(record_len) >= to.chunks.sizes.value_bytes_min;
        if is_large && !entry.is_chunked && entry.value.incremental().is_some() {
            out.out.truncate(key_end);
            self.encode_chunked(slot, value_bytes, out, &mut to.chunks);
            debug_assert!(self.entries.get(slot).is_chunked, "a large value has no record");
        }
        let entry = self.entries.get_mut(slot);
        let stored = self.splits.remove(&entry.key).unwrap_or_default();
        if entry.is_chunked || !(split_bytes_min..=SPLIT_BYTES_MAX).contains(&record_len) {
            to.pieces.delete(&entry.key, &stored);
            entry.split_bytes = 0;
        } else {
            let encoding = &out.out[key_end + size_of::<i64>()..];
            let mut split = to.pieces.write(&entry.key, encoding, &stored);
            split.changed_ms = entry.changed_ms;
            let due_ms = Some(entry.due_ms()).filter(|due_ms| *due_ms != NEVER);
            split.encode_head(encoding, due_ms, &mut to.head);
            let is_evicted = entry.split_bytes == 0 || to.is_evicting && entry.hits == 0;
            if !is_evicted {
                split.keep_encoding(encoding);
            }
            out.out.truncate(key_end);
            out.out.append(&mut to.head.out);
            if is_evicted {
                return true;
            }
            entry.split_bytes = split.bytes();
            self.splits.insert(&entry.key, split);
        }
        self.measure(slot);
        false
    }

    /// Decides whether a value is chunked from now on, changes its chunks, and appends its head if it has one.
    #[cold]
    fn encode_chunked(
        &mut self,
        slot: EntryIndex,
        value_bytes: usize,
        out: &mut StateWriter,
        chunks: &mut ChunkChanges,
    ) {
        let entry = self.entries.get_mut(slot);
        let stored = self.heads.remove(&entry.key);
        let value = match entry.value.is_empty() {
            true => None,
            false => entry.value.incremental(),
        };
        let head = chunks.write(&entry.key, value, value_bytes, stored);
        entry.is_chunked = head.is_some();
        if let Some(mut head) = head {
            head.changed_ms = entry.changed_ms;
            head.due_ms = Some(entry.due_ms()).filter(|due_ms| *due_ms != NEVER);
            head.encode(out);
            self.heads.insert(&entry.key, head);
            // Its logs are empty now.
            self.measure(slot);
        }
    }

    /// Writes the changed values to the store, and keeps only the hot ones and, up to `bytes_max`, those that were found again
    /// lately. Hot values are not written: one that is not chunked would cost its whole size each time.
    pub fn evict(&mut self, table: &mut EncodedTable, bytes_max: usize) -> Result<(), StateError> {
        let mut hot = std::mem::take(&mut self.hot);
        let take = |slot: &mut EntryIndex| std::mem::take(self.entries.get_mut(*slot));
        let hot_entries: Vec<CachedEntry<V>> = hot.slots_mut().map(take).collect();
        self.write_changed(table, true)?;
        let mut bytes_by_hits = [0; 256];
        self.entries
            .iter_mut()
            .for_each(|entry| bytes_by_hits[entry.hits as usize] += entry.bytes as usize);
        let mut kept_bytes = 0;
        let fits = |hits: &usize| {
            kept_bytes += bytes_by_hits[*hits];
            kept_bytes <= bytes_max
        };
        let hits_min = (1..256).rev().take_while(fits).last().unwrap_or(256);
        let before = std::mem::take(self);
        self.has_all_keys = false;
        self.layouts = before.layouts;
        self.index = EntryTable::with_capacity(before.index.len() / 2);
        for entry in before
            .entries
            .into_items()
            .filter(|entry| entry.hits as usize >= hits_min)
        {
            self.keep(entry);
        }
        for (slot, entry) in hot.slots_mut().zip(hot_entries) {
            *slot = self.keep(entry);
        }
        self.hot = hot;
        let mut heads = before.heads;
        heads.retain(|key| self.find(key_hash(key), key).is_some());
        self.heads = heads;
        let mut splits = before.splits;
        splits.retain(|key| self.find(key_hash(key), key).is_some());
        self.splits = splits;
        Ok(())
    }

    fn keep(&mut self, mut entry: CachedEntry<V>) -> EntryIndex {
        entry.hits /= 2;
        self.bytes += entry.bytes as usize;
        let is_dirty = entry.is_dirty;
        let slot = self.insert(entry);
        self.dirty[slot as usize / 64] |= u64::from(is_dirty) << (slot % 64);
        slot
    }

    /// Bytes of the entries that were not found again since the last call.
    pub fn unused_bytes(&mut self) -> usize {
        let unused = self.entries.iter_mut().filter(|entry| entry.hits == 0);
        unused.map(|entry| entry.bytes as usize).sum()
    }

    /// Begins to count hits anew.
    pub fn forget_hits(&mut self) {
        self.entries.iter_mut().for_each(|entry| entry.hits = 0);
    }
}

/// A working set that is only dropped. Freeing a value writes to its memory, so the next ones are prefetched.
pub(super) struct DiscardedSet<V: StateValue>(pub WorkingSet<V>);

impl<V: StateValue> Drop for DiscardedSet<V> {
    fn drop(&mut self) {
        for page in std::mem::take(&mut self.0.entries).into_pages() {
            page.iter().for_each(|entry| entry.value.prefetch());
        }
    }
}
