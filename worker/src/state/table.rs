//! A table of state: a value for each key, used in batches. An operator loads the keys of a batch, changes their values in
//! place, and settles the table.
//!
//! With `hashmap` memory holds all values. Over a [`Disk`] it holds those that were used lately: missing ones are loaded
//! together, and changed ones are written together when memory runs short or a barrier comes.
//!
//! A few large values stay in memory for as long as they are in use ([`HotValues`]).
//!
//! Values expire by the table's own clock, which runs with the worker's. A capture records it and a restore goes on from
//! there, so the time for which a job stands still forgets nothing.

use super::bytes::{Reader, Writer};
use super::disk::Disk;
use super::hot::HotValues;
use super::pages::Pages;
use super::{Home, KeyedCapture, Restored, StateError, WritePiece};
use crate::keys::canonical::KeyBatch;
use hashbrown::HashTable;
use holdfast_common::inject::{self, bugs};
use holdfast_common::keygroup::{key_group, key_hash};
use holdfast_common::limits::BATCH_ROWS;
use holdfast_proto::snapshot::KeyGroupState;
use prefetch_index::prefetch_index;
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::slice::from_ref;
use std::time::Duration;

/// Version of a piece: the clock, then for each key its bytes and those of its record. A record is the time of the last
/// change, then the value.
const VERSION: u8 = 1;
/// Bytes from which on a key group goes on in another piece.
const PIECE_BYTES: usize = 1 << 20;
/// How often a table without input looks for expired values.
const SWEEP_EVERY: Duration = Duration::from_millis(200);
/// Bytes of a live record on the disk that count as one more value in the search for expired ones. Else every batch would
/// read a hot key's record.
const SWEPT_BYTES: usize = 4096;
/// Values that are fetched together; they fit the first cache.
const FETCHED_AHEAD: usize = 64;
/// No timer.
const NEVER: i64 = i64::MAX;
const NO_SLOT: Slot = Slot::MAX;

/// Short byte strings need no allocation.
pub type Short = SmallVec<[u8; 24]>;

/// What a table keeps for a key. A key that was never seen has the default.
pub trait Stored: Default + Clone + Send + Sync + 'static {
    /// Whether the key can be forgotten.
    fn is_empty(&self) -> bool;

    /// About how much memory it takes beside its own size. Over a disk it is asked after each batch that changes it.
    fn heap_bytes(&self) -> usize;

    /// When [`Table::load_due`] is to bring it.
    fn due_ms(&self) -> Option<i64> {
        None
    }

    /// Appends it, in the form that checkpoints keep for ever.
    fn encode(&self, out: &mut Writer);

    /// The reverse; an error if the bytes are damaged.
    fn decode(from: &mut Reader<'_>) -> Result<Self, StateError>;
}

/// Where a key's value lies, from its loading until the table is settled.
pub type Slot = u32;

/// The order of the fields is for [`Entry::prefetch`].
#[derive(Clone, Default)]
#[repr(C)]
struct Entry<V> {
    key: Short,
    value: V,
    hash: u64,
    changed_ms: i64,
    /// The one of its timers that counts.
    timer_ms: i64,
    /// What it adds to the table's bytes.
    bytes: u32,
    /// It waits to be settled.
    is_open: bool,
    /// The disk has another value.
    is_dirty: bool,
    is_on_disk: bool,
}

/// See the module.
pub struct Table<V> {
    name: &'static str,
    groups: u32,
    entries: Pages<Entry<V>>,
    index: HashTable<Slot>,
    free: Vec<Slot>,
    open: Vec<Slot>,
    /// Counted only over a disk.
    bytes: usize,
    disk: Option<Box<dyn Disk>>,
    hot: HotValues,
    /// Keys by the times at which they are due, also those on the disk.
    timers: BinaryHeap<Reverse<(i64, Short)>>,
    ttl_ms: Option<i64>,
    clock_ms: i64,
    /// The worker's time at the last tick.
    ticked_ms: Option<u64>,
    sweep: Sweep,
}

/// How far the search for expired values has come.
#[derive(Default)]
struct Sweep {
    at_ms: i64,
    slot: Slot,
    disk_key: Vec<u8>,
    /// By how many values large records have put the search on the disk ahead of its pace.
    ahead: usize,
}

/// The low bits of a hash are its key group, and a subtask has only some of them.
#[inline]
fn spread(hash: u64) -> u64 {
    hash.rotate_right(16)
}

/// The usual keys are compared without a call.
#[inline]
fn same(a: &[u8], b: &[u8]) -> bool {
    match a.len() {
        8..=16 if a.len() == b.len() => {
            a.first_chunk::<8>() == b.first_chunk() && a.last_chunk::<8>() == b.last_chunk()
        }
        _ => a == b,
    }
}

fn disk_key(group: u32, key: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&(group as u16).to_be_bytes());
    out.extend_from_slice(key);
}

fn changed_ms(record: &[u8]) -> Result<i64, StateError> {
    Reader::new(record).i64()
}

impl<V: Stored> Entry<V> {
    /// Asks for each of its cache lines, if the value is no larger than one.
    #[inline]
    fn prefetch(&self) {
        prefetch_index(from_ref(&self.key), 0);
        prefetch_index(from_ref(&self.value), 0);
        prefetch_index(from_ref(&self.hash), 0);
        prefetch_index(from_ref(&self.is_on_disk), 0);
    }

    /// What is due at the end of time is due when the input ends.
    fn due_ms(&self) -> i64 {
        self.value.due_ms().map_or(NEVER, |due_ms| due_ms.min(NEVER - 1))
    }

    fn write_record(&self, out: &mut Writer) {
        out.i64(self.changed_ms);
        self.value.encode(out);
    }

    fn read_record(&mut self, record: &[u8]) -> Result<(), StateError> {
        let mut from = Reader::new(record);
        (self.changed_ms, self.value) = (from.i64()?, V::decode(&mut from)?);
        from.finish()
    }
}

impl<V: Stored> Table<V> {
    /// An empty table, whose values expire `ttl_ms` after their last change. Checkpoints know it by its name.
    ///
    /// # Errors
    /// If the backend fails; so for all others.
    pub fn new(name: &'static str, home: &Home, ttl_ms: Option<i64>) -> Result<Self, StateError> {
        Ok(Self {
            name,
            groups: home.groups,
            entries: Pages::default(),
            index: HashTable::new(),
            free: Vec::new(),
            open: Vec::new(),
            bytes: 0,
            disk: home.disk()?,
            hot: HotValues::default(),
            timers: BinaryHeap::new(),
            ttl_ms,
            clock_ms: 0,
            ticked_ms: None,
            sweep: Sweep::default(),
        })
    }

    /// The table's clock.
    #[must_use]
    pub fn clock_ms(&self) -> i64 {
        self.clock_ms
    }

    /// Whether its values expire.
    #[must_use]
    pub fn expires(&self) -> bool {
        self.ttl_ms.is_some()
    }

    /// What was last changed at this time or before has expired.
    fn expired_ms(&self) -> i64 {
        self.ttl_ms
            .map_or(i64::MIN, |ttl_ms| self.clock_ms.saturating_sub(ttl_ms))
    }

    /// Moves the clock on, which stands still in a table whose values never expire. The answer is when the table
    /// wants its next tick.
    pub fn tick(&mut self, now_ms: u64) -> Option<Duration> {
        self.ttl_ms?;
        let before_ms = self.ticked_ms.replace(now_ms).unwrap_or(now_ms);
        self.clock_ms = self
            .clock_ms
            .saturating_add_unsigned(now_ms.saturating_sub(before_ms));
        Some(SWEEP_EVERY)
    }

    /// Between batches: gives back the room of some expired values, if it is time for that.
    pub fn tidy(&mut self) -> Result<(), StateError> {
        if self.ttl_ms.is_none() || self.clock_ms - self.sweep.at_ms < SWEEP_EVERY.as_millis() as i64 {
            return Ok(());
        }
        self.sweep.at_ms = self.clock_ms;
        self.sweep(BATCH_ROWS)?;
        self.close();
        Ok(())
    }

    /// The slot of each key. Keys that the table does not have get the default value.
    pub fn load(&mut self, keys: &KeyBatch) -> Result<Vec<Slot>, StateError> {
        let mut slots = Vec::with_capacity(keys.hashes.len());
        self.load_rows(keys, 0..keys.hashes.len(), &mut slots)?;
        Ok(slots)
    }

    /// As [`Self::load`], bit by bit: `slots` has those of the first keys, and afterwards at least `wanted` or all. Entries that
    /// are used right after their loading are still in the processor's cache; a disk is asked for all keys at once.
    #[inline]
    pub fn load_ahead(
        &mut self,
        keys: &KeyBatch,
        wanted: usize,
        slots: &mut Vec<Slot>,
    ) -> Result<(), StateError> {
        let (loaded, all) = (slots.len(), keys.hashes.len());
        if loaded >= wanted.min(all) {
            return Ok(());
        }
        let end = if self.disk.is_some() {
            all
        } else {
            all.min(wanted.max(loaded + FETCHED_AHEAD))
        };
        self.load_rows(keys, loaded..end, slots)
    }

    fn load_rows(
        &mut self,
        keys: &KeyBatch,
        rows: Range<usize>,
        slots: &mut Vec<Slot>,
    ) -> Result<(), StateError> {
        let (known, first_slot) = (self.open.len(), slots.len());
        for first in rows.clone().step_by(FETCHED_AHEAD) {
            let (hashes, at) = (
                &keys.hashes[first..rows.end.min(first + FETCHED_AHEAD)],
                slots.len(),
            );
            // The first slot with the hash's tag is nearly always the key's. Its entry arrives while the next ones are looked up.
            let likely = |hash: &u64| {
                let slot = self.index.find(spread(*hash), |_| true);
                slot.map_or(NO_SLOT, |slot| {
                    self.entries.get(*slot).prefetch();
                    *slot
                })
            };
            slots.extend(hashes.iter().map(likely));
            for ((row, hash), slot) in (first..).zip(hashes).zip(&mut slots[at..]) {
                let key = keys.key(row);
                if *slot == NO_SLOT || !same(&self.entries.get(*slot).key, key) {
                    *slot = self.find(*hash, key).unwrap_or_else(|| self.add(*hash, key));
                }
            }
        }
        if self.disk.is_some() {
            self.hot.advance(rows.len());
            let missing = self.open[known..].to_vec();
            self.read(&missing)?;
        }
        if self.ttl_ms.is_some() {
            slots[first_slot..].iter().for_each(|slot| self.expire(*slot));
        }
        Ok(())
    }

    fn find(&self, hash: u64, key: &[u8]) -> Option<Slot> {
        let is_it = |slot: &Slot| same(&self.entries.get(*slot).key, key);
        self.index.find(spread(hash), is_it).copied()
    }

    fn add(&mut self, hash: u64, key: &[u8]) -> Slot {
        let entry = Entry {
            key: Short::from_slice(key),
            hash,
            timer_ms: NEVER,
            is_open: true,
            ..Entry::default()
        };
        let slot = match self.free.pop() {
            Some(slot) => {
                *self.entries.get_mut(slot) = entry;
                slot
            }
            None => self.entries.push(entry),
        };
        let entries = &self.entries;
        self.index
            .insert_unique(spread(hash), slot, |slot| spread(entries.get(*slot).hash));
        self.open.push(slot);
        slot
    }

    /// The keys of some slots as the disk has them, sorted: their bytes, and where each lies in them.
    fn disk_keys(&self, slots: &[Slot]) -> (Vec<u8>, Vec<(Slot, Range<usize>)>) {
        let (mut bytes, mut keys) = (Vec::new(), Vec::with_capacity(slots.len()));
        for slot in slots {
            let (entry, first) = (self.entries.get(*slot), bytes.len());
            disk_key(key_group(entry.hash, self.groups), &entry.key, &mut bytes);
            keys.push((*slot, first..bytes.len()));
        }
        keys.sort_unstable_by(|a, b| bytes[a.1.clone()].cmp(&bytes[b.1.clone()]));
        (bytes, keys)
    }

    fn read(&mut self, slots: &[Slot]) -> Result<(), StateError> {
        let (bytes, sorted) = self.disk_keys(slots);
        let Some(disk) = self.disk.as_mut().filter(|_| !slots.is_empty()) else {
            return Ok(());
        };
        let keys: Vec<&[u8]> = sorted.iter().map(|(_, key)| &bytes[key.clone()]).collect();
        disk.get(&keys, &mut |at, record| {
            let entry = self.entries.get_mut(sorted[at].0);
            entry.read_record(record)?;
            (entry.is_on_disk, entry.timer_ms) = (true, entry.due_ms());
            Ok(())
        })
    }

    fn expire(&mut self, slot: Slot) {
        let entry = self.entries.get(slot);
        if entry.changed_ms <= self.expired_ms() && !entry.value.is_empty() {
            *self.get_mut(slot) = V::default();
        }
    }

    /// A loaded value.
    #[must_use]
    #[inline]
    pub fn get(&self, slot: Slot) -> &V {
        &self.entries.get(slot).value
    }

    /// Has the processor fetch the next few values, if `row` begins such a stretch of `slots`, and lets `prefetch` ask for what
    /// they point to. These waits overlap; in an operator's loop they would follow each other.
    #[inline]
    pub fn fetch_ahead(&self, slots: &[Slot], row: usize, prefetch: impl Fn(&V)) {
        if row.is_multiple_of(FETCHED_AHEAD) {
            let next = || {
                slots[row..]
                    .iter()
                    .take(FETCHED_AHEAD)
                    .map(|slot| self.entries.get(*slot))
            };
            next().for_each(Entry::prefetch);
            next().for_each(|entry| prefetch(&entry.value));
        }
    }

    /// The canonical key of a loaded value.
    #[must_use]
    pub fn key(&self, slot: Slot) -> &[u8] {
        &self.entries.get(slot).key
    }

    /// A loaded value, to change it.
    #[inline]
    pub fn get_mut(&mut self, slot: Slot) -> &mut V {
        let entry = self.entries.get_mut(slot);
        if !entry.is_open {
            self.open.push(slot);
        }
        (entry.is_open, entry.is_dirty, entry.changed_ms) = (true, true, self.clock_ms);
        &mut entry.value
    }

    /// Ends a batch: slots are void afterwards.
    pub fn settle(&mut self) -> Result<(), StateError> {
        if self.ttl_ms.is_some() {
            // Faster than keys come, or expired ones would pile up.
            self.sweep(2 * self.open.len())?;
        }
        self.close();
        let Some(bytes_max) = self.disk.as_ref().map(|disk| disk.memory_bytes_max()) else {
            return Ok(());
        };
        if self.bytes.saturating_sub(self.hot.bytes_in_use()) > bytes_max {
            self.evict()?;
        }
        Ok(())
    }

    /// Moves all values but the hot ones from memory to the disk.
    fn evict(&mut self) -> Result<(), StateError> {
        let take = |slot: &mut Slot| std::mem::take(self.entries.get_mut(*slot));
        let hot: Vec<Entry<V>> = self.hot.slots_mut().map(take).collect();
        self.flush()?;
        (self.entries, self.bytes) = (Pages::default(), 0);
        self.index.clear();
        self.free.clear();
        for (slot, entry) in self.hot.slots_mut().zip(hot) {
            let hash = spread(entry.hash);
            self.bytes += entry.bytes as usize;
            *slot = self.entries.push(entry);
            let entries = &self.entries;
            self.index
                .insert_unique(hash, *slot, |slot| spread(entries.get(*slot).hash));
        }
        Ok(())
    }

    /// Forgets open entries that are empty, and notes the size and the timer of the others.
    fn close(&mut self) {
        for slot in self.open.drain(..) {
            let entry = self.entries.get_mut(slot);
            entry.is_open = false;
            self.bytes -= entry.bytes as usize;
            self.hot.forget(slot, entry.bytes as usize);
            // One that the disk still has stays, to be deleted there.
            if entry.value.is_empty() && !entry.is_on_disk {
                if let Ok(place) = self.index.find_entry(spread(entry.hash), |known| *known == slot) {
                    place.remove();
                }
                *entry = Entry::default();
                self.free.push(slot);
                continue;
            }
            if self.disk.is_some() {
                let key_bytes = if entry.key.spilled() { entry.key.len() } else { 0 };
                let bytes =
                    size_of::<Entry<V>>() + 2 * size_of::<Slot>() + key_bytes + entry.value.heap_bytes();
                entry.bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
                self.bytes += entry.bytes as usize;
                self.hot.note_use(slot, entry.bytes as usize);
            }
            let due_ms = entry.due_ms();
            if std::mem::replace(&mut entry.timer_ms, due_ms) != due_ms && due_ms != NEVER {
                self.timers.push(Reverse((due_ms, entry.key.clone())));
            }
        }
    }

    /// Writes changed values to the disk.
    fn flush(&mut self) -> Result<(), StateError> {
        let dirty: Vec<Slot> = (0..self.entries.len())
            .filter(|slot| self.entries.get(*slot).is_dirty)
            .collect();
        let (bytes, sorted) = self.disk_keys(&dirty);
        let Some(disk) = &mut self.disk else {
            return Ok(());
        };
        for some in sorted.chunks(BATCH_ROWS) {
            let (mut records, mut places) = (Writer::default(), Vec::with_capacity(some.len()));
            for (slot, key) in some {
                let (entry, first) = (self.entries.get_mut(*slot), records.out.len());
                (entry.is_dirty, entry.is_on_disk) = (false, !entry.value.is_empty());
                if entry.is_on_disk {
                    entry.write_record(&mut records);
                }
                places.push((
                    &bytes[key.clone()],
                    entry.is_on_disk.then_some(first..records.out.len()),
                ));
            }
            let changes = places
                .into_iter()
                .map(|(key, record)| (key, record.map(|at| &records.out[at])));
            disk.write(&changes.collect::<Vec<_>>())?;
        }
        Ok(())
    }

    /// Looks at the next `count` values in memory and on the disk, and empties those that have expired.
    fn sweep(&mut self, count: usize) -> Result<(), StateError> {
        let len = self.entries.len();
        for _ in 0..count.min(len as usize) {
            self.sweep.slot = (self.sweep.slot + 1) % len;
            self.expire(self.sweep.slot);
        }
        let expired_ms = self.expired_ms();
        let Some(disk) = &mut self.disk else {
            return Ok(());
        };
        let (mut left, mut expired) = (count.saturating_sub(self.sweep.ahead), Vec::new());
        self.sweep.ahead = self.sweep.ahead.saturating_sub(count);
        if left == 0 {
            return Ok(());
        }
        disk.scan(&std::mem::take(&mut self.sweep.disk_key), &mut |key, record| {
            if changed_ms(record)? <= expired_ms {
                expired.push(key.to_vec());
                left -= 1;
            } else {
                let cost = 1 + record.len() / SWEPT_BYTES;
                self.sweep.ahead = cost.saturating_sub(left);
                left = left.saturating_sub(cost);
            }
            if left == 0 {
                // The least key after this one.
                self.sweep.disk_key = [key, &[0]].concat();
            }
            Ok(left > 0)
        })?;
        // A newer value in memory is dirty, and will be written again.
        disk.write(&expired.iter().map(|key| (&key[..], None)).collect::<Vec<_>>())
    }

    /// The earliest time at which a value may be due.
    #[must_use]
    pub fn next_due_ms(&self) -> Option<i64> {
        self.timers.peek().map(|Reverse((due_ms, _))| *due_ms)
    }

    /// Whether [`Self::load_due`] has work.
    #[must_use]
    pub fn is_due(&self, time_ms: i64) -> bool {
        self.next_due_ms().is_some_and(|due_ms| due_ms <= time_ms)
    }

    /// Loads some of the values that are due by `time_ms`, the earliest first. One that is still due when the table is
    /// settled comes again.
    pub fn load_due(&mut self, time_ms: i64) -> Result<Vec<Slot>, StateError> {
        let (mut keys, mut times) = (KeyBatch::default(), Vec::new());
        while times.len() < BATCH_ROWS / 4 && self.is_due(time_ms) {
            if let Some(Reverse((due_ms, key))) = self.timers.pop() {
                keys.push(&key);
                times.push(due_ms);
            }
        }
        let mut due = Vec::with_capacity(times.len());
        for (slot, due_ms) in self.load(&keys)?.into_iter().zip(times) {
            let entry = self.entries.get_mut(slot);
            // Else the value has set another timer since.
            if entry.timer_ms == due_ms {
                entry.timer_ms = NEVER;
                if !std::mem::replace(&mut entry.is_open, true) {
                    self.open.push(slot);
                }
                due.push(slot);
            }
        }
        Ok(due)
    }

    /// Captures a settled table, without what has expired.
    pub fn capture(&mut self) -> Result<KeyedCapture, StateError> {
        let (name, groups, clock_ms, expired_ms) = (self.name, self.groups, self.clock_ms, self.expired_ms());
        if self.disk.is_some() {
            self.flush()?;
        }
        if let Some(disk) = &mut self.disk {
            let frozen = disk.freeze()?;
            return Ok(Box::new(move |write| {
                let mut pieces = Pieces::new(name, clock_ms, write);
                frozen(&mut |key, record| {
                    let damaged = || StateError("a key on the disk has no key group".to_owned());
                    let (group, key) = key.split_first_chunk().ok_or_else(damaged)?;
                    if changed_ms(record)? > expired_ms {
                        let group = u32::from(u16::from_be_bytes(*group));
                        pieces.add(group, key, |out| out.out.extend_from_slice(record))?;
                    }
                    Ok(true)
                })?;
                pieces.end()
            }));
        }
        let entries = self.entries.share();
        Ok(Box::new(move |write| {
            let mut by_group = vec![Vec::new(); groups as usize];
            for entry in entries
                .iter()
                .filter(|e| !e.value.is_empty() && e.changed_ms > expired_ms)
            {
                by_group[key_group(entry.hash, groups) as usize].push(entry);
            }
            let mut pieces = Pieces::new(name, clock_ms, write);
            for (group, entries) in (0..).zip(by_group) {
                for entry in entries {
                    pieces.add(group, &entry.key, |out| entry.write_record(out))?;
                }
            }
            pieces.end()
        }))
    }

    /// Takes over what a table of the same name has captured, with either backend.
    pub fn restore(&mut self, state: Restored<'_>) -> Result<(), StateError> {
        let lost = usize::from(inject::bug(bugs::STATE_LOST_ON_RESTORE));
        for piece in state.keyed.skip(lost) {
            let piece = piece?;
            self.restore_piece(&piece).map_err(|error| {
                StateError(format!(
                    "table '{}', key group {}: {error}",
                    piece.table, piece.key_group
                ))
            })?;
        }
        Ok(())
    }

    fn restore_piece(&mut self, piece: &KeyGroupState) -> Result<(), StateError> {
        let mut from = Reader::new(&piece.data);
        let version = from.u8()?;
        if piece.table != self.name || version != VERSION {
            let name = self.name;
            return Err(StateError(format!(
                "version {version} is not version {VERSION} of table '{name}'"
            )));
        }
        self.clock_ms = self.clock_ms.max(from.i64()?);
        while from.remaining() > 0 {
            let (key, record) = (from.bytes()?, from.bytes()?);
            let hash = key_hash(key);
            if key_group(hash, self.groups) != piece.key_group || self.find(hash, key).is_some() {
                return Err(StateError(
                    "a key is in another key group, or there twice".to_owned(),
                ));
            }
            let slot = self.add(hash, key);
            let entry = self.entries.get_mut(slot);
            entry.read_record(record)?;
            entry.is_dirty = true;
        }
        self.settle()
    }
}

/// Cuts entries, which come by key group, into pieces.
struct Pieces<'a> {
    name: &'static str,
    clock_ms: i64,
    write: WritePiece<'a>,
    group: u32,
    data: Writer,
}

impl<'a> Pieces<'a> {
    fn new(name: &'static str, clock_ms: i64, write: WritePiece<'a>) -> Self {
        Self {
            name,
            clock_ms,
            write,
            group: 0,
            data: Writer::default(),
        }
    }

    fn add(&mut self, group: u32, key: &[u8], record: impl FnOnce(&mut Writer)) -> Result<(), StateError> {
        if group != self.group || self.data.out.len() >= PIECE_BYTES {
            self.end()?;
            self.group = group;
        }
        let data = &mut self.data;
        if data.out.is_empty() {
            data.u8(VERSION);
            data.i64(self.clock_ms);
        }
        data.bytes(key);
        data.u32(0);
        let first = data.out.len();
        record(data);
        let len = u32::try_from(data.out.len() - first);
        let len =
            len.map_err(|_| StateError("the state of one key exceeds 4 GiB; choose a finer key".to_owned()))?;
        data.out[first - 4..first].copy_from_slice(&len.to_le_bytes());
        Ok(())
    }

    fn end(&mut self) -> Result<(), StateError> {
        if self.data.out.is_empty() {
            return Ok(());
        }
        // The next piece is likely as long.
        let next = Vec::with_capacity(self.data.out.len().min(PIECE_BYTES) * 9 / 8);
        (self.write)(KeyGroupState {
            table: self.name.to_owned(),
            key_group: self.group,
            data: std::mem::replace(&mut self.data.out, next).into(),
        })
    }
}
