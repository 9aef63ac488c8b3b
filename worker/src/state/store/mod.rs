//! A table's state as encoded records: what its working set loads from and writes back to.
//!
//! A key's newest record is in the first of these that has one: the key group's segments ([`Layers`]), the state backend's
//! spill store ([`Overflow`]), the restored checkpoint while it is being loaded ([`StateLoader`]). With `hashmap` there is no
//! spill store.

mod follow;
mod heads;
pub mod layers;
mod load;
pub mod overflow;
pub mod record;
mod rows;
pub mod segment;
pub mod timers;

use super::StateError;
use super::crash_points;
use super::row_log::{FrozenRowLog, StateRowLog};
use super::runs::listing::RunListings;
use super::runs::loader::{LoadedGroup, StateLoader};
use super::runs::read::RunSet;
use super::spill::LookupVisitor;
use holdfast_common::CheckpointId;
use holdfast_common::inject::{self, bugs, points};
use holdfast_common::keygroup::key_group;
use layers::Layers;
use overflow::{FrozenOverflow, Overflow};
use parking_lot::Mutex;
use record::FoundRecord;
use segment::Segment;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use timers::{Timer, Timers};

/// Segments of a key group beyond which they are merged at once, because idle time has not sufficed.
const SEGMENTS_MAX: usize = 16;
/// Keys whose records are prefetched together.
const PREFETCHED: usize = 32;
/// Bytes that one call merges, unless one key group has more: a task does not pause for long.
const MERGED_BYTES_MAX: usize = 4 << 20;
/// When segments exceed their memory, one part in so many of it is freed. A task waits for that.
const FREED_PART: usize = 64;

/// A barrier that the store has seen.
#[derive(Debug, Clone, Copy)]
pub struct BarrierMark {
    pub checkpoint: CheckpointId,
    /// What had expired by then.
    pub expired_ms: i64,
}

/// What a capture takes from the store.
pub struct FrozenStore {
    pub first_group: u32,
    pub layers: Vec<Layers>,
    pub spill: Option<FrozenOverflow>,
    pub rows: FrozenRowLog,
    /// See [`RecordStore::memory_bytes_max`].
    pub memory_bytes_max: Option<usize>,
    /// The restored checkpoint, while it is being loaded.
    pub stored: Option<Arc<RunSet>>,
    /// Bytes of the records that have expired since the last capture, and a share of the logged rows that were dropped.
    pub expired_bytes: u64,
    /// Bytes of the changes since the last complete checkpoint, pages included. A key that changed several times may count
    /// several times.
    pub changed_bytes: u64,
    /// Bytes of the records that those changes replace or delete, and of their tombstones.
    pub obsolete_bytes: u64,
    /// See [`RecordStore::may_outlive`].
    pub may_outlive: bool,
}

/// The encoded records of one table.
pub struct RecordStore {
    /// The job's number of key groups.
    groups: u32,
    first_group: u32,
    layers: Vec<Layers>,
    /// Of all segments.
    bytes: usize,
    /// Key groups, counted from the first, whose segments may be due to be merged.
    unmerged: BTreeSet<usize>,
    /// The wide rows that its values refer to.
    pub rows: StateRowLog,
    spill: Option<Overflow>,
    loader: Option<StateLoader>,
    /// Loaded key groups on their way to the spill store, and how many bytes of the first are there.
    arriving: VecDeque<LoadedGroup>,
    arrived_bytes: usize,
    /// Key groups that are not loaded yet.
    groups_in_storage: usize,
    /// Keys that were looked up in the checkpoint since loaded records were last written.
    storage_lookups: usize,
    /// All keys that were looked up since the table last reset this.
    pub lookups: usize,
    timers: Timers,
    /// The last complete checkpoint, which the confirmed segments show.
    confirmed: Option<BarrierMark>,
    /// The last barrier, while its checkpoint is not known to be complete.
    sealed: Option<BarrierMark>,
    /// What has expired by now.
    expired_now_ms: i64,
    /// The key group, counted from the first, in which [`Self::expired_heads`] has looked last.
    searched_group: usize,
    /// Whether values may outlive their TTL. An expired record must then go on hiding the older records of its key.
    pub may_outlive: bool,
    /// Shared with the captures that are being written.
    pub listings: Arc<Mutex<RunListings>>,
    /// See [`FrozenStore::expired_bytes`].
    pub expired_bytes: u64,
    /// A change failed or panicked halfway, so the store must not be used by another attempt.
    is_broken: bool,
}

impl RecordStore {
    /// An empty one for some of a job's `groups` key groups.
    pub fn new(groups: u32, own: &Range<u32>, spill: Option<Overflow>) -> Self {
        Self {
            groups,
            first_group: own.start,
            layers: vec![Layers::default(); own.len()],
            bytes: 0,
            unmerged: BTreeSet::new(),
            rows: StateRowLog::new(own),
            spill,
            loader: None,
            arriving: VecDeque::new(),
            arrived_bytes: 0,
            groups_in_storage: 0,
            storage_lookups: 0,
            lookups: 0,
            timers: Timers::default(),
            confirmed: None,
            sealed: None,
            expired_now_ms: i64::MIN,
            searched_group: 0,
            may_outlive: false,
            listings: Arc::default(),
            expired_bytes: 0,
            is_broken: false,
        }
    }

    /// The memory that it takes.
    pub fn bytes(&self) -> usize {
        self.bytes + self.rows.bytes() + self.timers.bytes()
    }

    /// The size of the state backend's files.
    pub fn disk_bytes(&self) -> u64 {
        self.spill.as_ref().map_or(0, Overflow::disk_bytes) + self.rows.disk_bytes()
    }

    /// Its memory and its files together: freeing either takes time.
    pub fn freed_on_drop_bytes(&self) -> usize {
        self.bytes()
            .saturating_add(usize::try_from(self.disk_bytes()).unwrap_or(usize::MAX))
    }

    /// Bytes that the table may keep in memory, if there is a spill store for the rest.
    pub fn memory_bytes_max(&self) -> Option<usize> {
        self.spill.as_ref().map(Overflow::memory_bytes_max)
    }

    pub fn is_loading(&self) -> bool {
        self.loader.is_some()
    }

    /// Whether lookups wait for remote storage until it is loaded.
    pub fn is_loading_remotely(&self) -> bool {
        self.loader.as_ref().is_some_and(StateLoader::is_remote)
    }

    /// Whether the rest of the checkpoint is to be loaded before the next rows.
    pub fn is_loading_eagerly(&self) -> bool {
        self.loader.as_ref().is_some_and(|loader| !loader.is_lazy())
    }

    pub fn has_failed_to_load(&self) -> bool {
        self.is_broken
            && self
                .loader
                .as_ref()
                .is_some_and(|loader| loader.runs.has_found_damage())
    }

    /// Whether a lookup may have to wait for a spill store or for snapshot storage, so that keys are best asked for together.
    pub fn is_slow(&self) -> bool {
        self.spill.is_some() || self.is_loading()
    }

    fn index_of(&self, group: u32) -> Result<usize, StateError> {
        let index = group.checked_sub(self.first_group).map(|index| index as usize);
        let index = index.filter(|index| *index < self.layers.len());
        index.ok_or_else(|| StateError::Internal(format!("key group {group} belongs to another subtask")))
    }

    /// Asserts that the store's totals agree with its key groups. It reads them all, so it is not for each change.
    fn assert_invariants(&self) {
        let groups = || self.layers.iter();
        debug_assert_eq!(self.bytes, groups().map(Layers::bytes).sum::<usize>());
        debug_assert_eq!(
            self.groups_in_storage,
            groups().filter(|group| group.is_in_storage).count()
        );
        debug_assert_eq!(self.is_loading(), self.groups_in_storage > 0);
        debug_assert!(self.arriving.len() <= self.groups_in_storage);
        debug_assert!(self.spill.is_some() || !groups().any(|group| group.is_spilled));
        debug_assert!(self.sealed.is_some() || groups().all(|group| group.sealed().is_empty()));
    }

    /// Runs a change, and marks the store broken if it does not finish.
    fn guarded<T>(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<T, StateError>,
    ) -> Result<T, StateError> {
        let was_broken = std::mem::replace(&mut self.is_broken, true);
        let changed = change(self)?;
        self.is_broken = was_broken;
        Ok(changed)
    }

    /// Changes one key group's segments, and counts their bytes anew.
    fn change<T>(&mut self, index: usize, change: impl FnOnce(&mut Layers, Option<&mut Overflow>) -> T) -> T {
        let layers = &mut self.layers[index];
        self.bytes -= layers.bytes();
        let changed = change(layers, self.spill.as_mut());
        self.bytes += layers.bytes();
        changed
    }

    /// Reports the values of those keys, each given with its hash, that have one.
    ///
    /// # Errors
    /// If the state backend or snapshot storage fails; so for all others.
    pub fn get(&mut self, keys: &[(u64, &[u8])], found: LookupVisitor<'_>) -> Result<(), StateError> {
        self.get_where(keys, &|_| true, &mut |at, value, _| found(at, value))
    }

    /// As [`Self::get`] with each value's neighbours, for a caller who may know by a key's index that the restored checkpoint
    /// does not have it.
    pub fn get_where(
        &mut self,
        keys: &[(u64, &[u8])],
        may_be_restored: &dyn Fn(usize) -> bool,
        found: FoundRecord<'_>,
    ) -> Result<(), StateError> {
        self.lookups = self.lookups.saturating_add(keys.len());
        let (mut spilled, mut in_storage) = (Vec::new(), Vec::new());
        for (first, some) in (0..).step_by(PREFETCHED).zip(keys.chunks(PREFETCHED)) {
            let mut indexes = [0; PREFETCHED];
            for ((hash, _), index) in some.iter().zip(&mut indexes) {
                *index = self.index_of(key_group(*hash, self.groups))?;
                self.layers[*index]
                    .all()
                    .iter()
                    .for_each(|segment| segment.prefetch_bucket(*hash));
            }
            for ((hash, _), index) in some.iter().zip(indexes) {
                let _newest = self.layers[index]
                    .all()
                    .iter()
                    .rfind(|segment| segment.prefetch_records(*hash));
            }
            for ((at, (hash, key)), index) in (first..).zip(some).zip(indexes) {
                let layers = &self.layers[index];
                let newest = layers.all().iter().rev().find_map(|segment| {
                    let neighbours = segment.candidates(*hash);
                    Some((record::find(neighbours, key)?, neighbours))
                });
                match newest {
                    Some(([], _)) => {}
                    Some((value, neighbours)) => found(at, value, neighbours)?,
                    None if layers.is_spilled => spilled.push((at, layers.is_in_storage)),
                    None if layers.is_in_storage => in_storage.push(at),
                    None => {}
                }
            }
        }
        if let Some(spill) = self.spill.as_mut().filter(|_| !spilled.is_empty()) {
            let wanted: Vec<_> = spilled.iter().map(|(at, _)| keys[*at]).collect();
            let was_broken = std::mem::replace(&mut self.is_broken, true);
            spill.get(&wanted, &mut |nth, value, neighbours| {
                let (at, is_in_storage) = &mut spilled[nth];
                *is_in_storage = false;
                if value.is_empty() {
                    Ok(())
                } else {
                    found(*at, value, neighbours)
                }
            })?;
            self.is_broken = was_broken;
            in_storage.extend(
                spilled
                    .iter()
                    .filter(|(_, is_in_storage)| *is_in_storage)
                    .map(|(at, _)| at),
            );
        }
        in_storage.retain(|at| may_be_restored(*at));
        if in_storage.is_empty() || inject::bug(bugs::LAZY_LOOKUP_MISSES) {
            return Ok(());
        }
        crash_points::pass_often(points::STATE_LOAD_LOOKUP)?;
        self.storage_lookups += in_storage.len();
        let wanted: Vec<_> = in_storage.iter().map(|at| keys[*at]).collect();
        self.guarded(|store| match &mut store.loader {
            Some(loader) => loader.get(&wanted, &mut |nth, value, neighbours| {
                found(in_storage[nth], value, neighbours)
            }),
            None => Ok(()),
        })
    }

    /// Takes the newest changes of a key group.
    pub fn push(&mut self, group: u32, segment: Segment) -> Result<(), StateError> {
        let index = self.index_of(group)?;
        self.change(index, |layers, _| layers.push_open(segment));
        self.added(index)
    }

    /// Takes records of the checkpoint that is being restored, which were stored as chunks.
    pub fn push_restored(&mut self, group: u32, mut segment: Segment) -> Result<(), StateError> {
        let index = self.index_of(group)?;
        self.rows.add_confirmed(group, std::mem::take(&mut segment.pages));
        self.change(index, |layers, _| layers.push_restored(segment));
        self.added(index)
    }

    fn added(&mut self, index: usize) -> Result<(), StateError> {
        self.unmerged.insert(index);
        self.guarded(|store| {
            // All key groups get here at the same barrier, so large merges are left to the maintenance.
            while store.layers[index].all().len() > SEGMENTS_MAX
                && store.merge(index, Layers::smallest_pair)?
            {}
            store.free_memory()?;
            store.spill_pages()
        })
    }

    /// Values that were last changed at this time or before have expired.
    pub fn expire(&mut self, expired_ms: i64) {
        self.expired_now_ms = expired_ms;
    }

    /// A rollback must find what had not expired at the last complete checkpoint, and at the last barrier.
    fn expired_ms(&self) -> i64 {
        self.confirmed
            .or(self.sealed)
            .map_or(self.expired_now_ms, |mark| mark.expired_ms)
    }

    /// Merges the segments of a key group that `choose` names. Returns whether it has named any.
    fn merge(
        &mut self,
        index: usize,
        choose: impl FnOnce(&Layers) -> Option<Range<usize>>,
    ) -> Result<bool, StateError> {
        let Some(chosen) = choose(&self.layers[index]) else {
            return Ok(false);
        };
        let (expired_ms, may_outlive) = (self.expired_ms(), self.may_outlive);
        self.expired_bytes +=
            self.change(index, |layers, _| layers.merge(chosen, expired_ms, may_outlive))?;
        Ok(true)
    }

    /// The memory for segments and pages, if there is a spill store for the rest. The working set has the other half of the
    /// table's.
    fn shared_bytes_max(&self) -> Option<usize> {
        self.memory_bytes_max().map(|bytes| bytes / 2)
    }

    /// Segments may take what the pages leave of it, and at least half.
    fn segment_bytes_max(&self) -> Option<usize> {
        let page_bytes = self.rows.spillable_bytes();
        self.shared_bytes_max()
            .map(|bytes| bytes - page_bytes.min(bytes / 2))
    }

    /// Moves segments to the spill store until the others fit, the largest key group's first. Confirmed ones go before the
    /// others, since those are what a rollback drops.
    fn free_memory(&mut self) -> Result<(), StateError> {
        let Some(bytes_max) = self.segment_bytes_max().filter(|max| self.bytes > *max / 4) else {
            return Ok(());
        };
        self.spill.iter_mut().try_for_each(Overflow::prepare)?;
        if self.bytes <= bytes_max {
            return Ok(());
        }
        let group_bytes = self.listings.lock().confirmed.bytes() / self.layers.len() as u64;
        // Each search for the largest key groups frees enough to pay for itself.
        let target_bytes = bytes_max - bytes_max / FREED_PART;
        for takes_all in [false, true] {
            let bytes_of = if takes_all {
                Layers::bytes
            } else {
                Layers::confirmed_bytes
            };
            let mut largest_first: Vec<usize> = (0..self.layers.len()).collect();
            largest_first.sort_by_cached_key(|index| std::cmp::Reverse(bytes_of(&self.layers[*index])));
            for index in largest_first {
                if self.bytes <= target_bytes {
                    return Ok(());
                }
                self.change(index, |layers, spill| match spill {
                    Some(spill) if takes_all => spill.take_all(layers, group_bytes),
                    Some(spill) => spill.take_confirmed(layers),
                    None => Ok(()),
                })?;
            }
        }
        Ok(())
    }

    /// Whether [`Self::maintain`] has work.
    pub fn needs_maintenance(&self) -> bool {
        self.is_loading() || !self.unmerged.is_empty() || self.rows.has_sparse_file()
    }

    /// Does a little of the work that can wait: takes a loaded key group in, moves spilled pages, or merges segments.
    pub fn maintain(&mut self) -> Result<(), StateError> {
        if !self.needs_maintenance() {
            return Ok(());
        }
        self.guarded(|store| {
            if !store.arriving.is_empty() {
                return store.write_arriving();
            }
            let loaded = store.loader.as_mut().map(StateLoader::poll).transpose()?;
            if let Some(loaded) = loaded.filter(|loaded| !loaded.is_empty()) {
                return loaded.into_iter().try_for_each(|group| store.add_loaded(group));
            }
            store.move_pages()?;
            let (expired_ms, mut merged_bytes) = (store.expired_ms(), 0);
            while let Some(index) = store
                .unmerged
                .first()
                .copied()
                .filter(|_| merged_bytes < MERGED_BYTES_MAX)
            {
                match store.merge(index, |layers| layers.due(expired_ms))? {
                    true => {
                        merged_bytes += store.layers[index]
                            .all()
                            .last()
                            .map_or(0, |segment| segment.bytes())
                    }
                    false => drop(store.unmerged.pop_first()),
                }
            }
            Ok(())
        })
    }

    /// Deletes expired values among the next `count` in the spill store.
    pub fn sweep(&mut self, count: usize) -> Result<(), StateError> {
        if self.may_outlive && self.is_loading() {
            return Ok(());
        }
        let expired_ms = self.expired_ms();
        self.expired_bytes += self.guarded(|store| {
            store
                .spill
                .as_mut()
                .map_or(Ok(0), |spill| spill.sweep(count, expired_ms))
        })?;
        Ok(())
    }

    pub fn add_timer(&mut self, timer: Timer) {
        self.timers.push(timer);
    }

    pub fn add_restored_timer(&mut self, timer: Timer) {
        self.timers.push_restored(timer);
    }

    /// The earliest time at which a key may be due.
    pub fn next_due_ms(&self) -> Option<i64> {
        let stored = self
            .loader
            .as_ref()
            .and_then(|loader| loader.timers.next_due_ms());
        stored.into_iter().chain(self.timers.next_due_ms()).min()
    }

    /// Fires the earliest timer, if it is due by `time_ms`.
    pub fn pop_timer(&mut self, time_ms: i64) -> Result<Option<Timer>, StateError> {
        while let Some(due_ms) = self.next_due_ms().filter(|due_ms| *due_ms <= time_ms) {
            let unread_ms = self
                .loader
                .as_ref()
                .and_then(|loader| loader.timers.next_due_ms());
            if unread_ms != Some(due_ms) {
                return Ok(self.timers.pop());
            }
            self.guarded(|Self { loader, timers, .. }| match loader {
                Some(loader) => loader
                    .timers
                    .read(&loader.runs, due_ms, |timer| timers.push_restored(timer)),
                None => Ok(()),
            })?;
        }
        Ok(None)
    }

    /// A barrier has come, and all changes before it are here.
    pub fn freeze(&mut self, mark: BarrierMark) -> Result<FrozenStore, StateError> {
        self.assert_invariants();
        self.layers.iter_mut().for_each(Layers::seal);
        self.rows.seal();
        self.timers.seal();
        self.sealed = Some(mark);
        Ok(FrozenStore {
            expired_bytes: std::mem::take(&mut self.expired_bytes),
            ..self.share()?
        })
    }

    /// Its records and pages as they are now, without a barrier.
    pub fn share(&mut self) -> Result<FrozenStore, StateError> {
        let (rows, records) = (self.rows.share(), self.share_records()?);
        Ok(FrozenStore {
            changed_bytes: records.changed_bytes + rows.new_bytes(),
            rows,
            ..records
        })
    }

    /// The same without the pages, which so need not end.
    pub fn share_records(&mut self) -> Result<FrozenStore, StateError> {
        let has_spilled = self.layers.iter().any(|layers| layers.is_spilled);
        Ok(FrozenStore {
            first_group: self.first_group,
            memory_bytes_max: self.memory_bytes_max(),
            layers: self.layers.clone(),
            spill: self
                .spill
                .as_mut()
                .filter(|_| has_spilled)
                .map(Overflow::freeze)
                .transpose()?,
            rows: FrozenRowLog::default(),
            stored: self.loader.as_ref().map(|loader| Arc::clone(&loader.runs)),
            changed_bytes: self.layers.iter().map(Layers::changed_bytes).sum::<usize>() as u64,
            obsolete_bytes: self.layers.iter().map(Layers::obsolete_bytes).sum::<usize>() as u64,
            expired_bytes: 0,
            may_outlive: self.may_outlive,
        })
    }

    /// A checkpoint is complete. One before the last barrier changes nothing: its changes are written once more.
    pub fn confirm(&mut self, checkpoint: CheckpointId) {
        let Some(mark) = self.sealed.take_if(|mark| mark.checkpoint == checkpoint) else {
            return;
        };
        self.confirmed = Some(mark);
        self.listings.lock().confirm(checkpoint);
        self.timers.confirm();
        self.rows.confirm();
        self.layers.iter_mut().for_each(Layers::confirm);
        self.unmerged
            .extend((0..self.layers.len()).filter(|index| !self.layers[*index].all().is_empty()));
    }

    /// The store shows this restored checkpoint, of which `loader` has the runs if there are any.
    pub fn restored(&mut self, mark: BarrierMark, loader: Option<StateLoader>) -> Result<(), StateError> {
        self.confirmed = Some(mark);
        for group in loader.iter().flat_map(|loader| loader.runs.groups()) {
            let index = self.index_of(group)?;
            self.layers[index].is_in_storage = true;
            self.groups_in_storage += 1;
        }
        self.loader = loader.filter(|_| self.groups_in_storage > 0);
        self.assert_invariants();
        Ok(())
    }

    /// Goes back to a complete checkpoint, if it is the last or the one of the last barrier, and no later change has gone to
    /// the spill store.
    pub fn rolled_back(mut self, checkpoint: CheckpointId) -> Result<Self, Box<Self>> {
        self.confirm(checkpoint);
        let is_possible = !self.is_broken
            && self.confirmed.is_some_and(|mark| mark.checkpoint == checkpoint)
            && self.layers.iter().all(|layers| layers.spilled.is_empty());
        if !is_possible {
            return Err(Box::new(self));
        }
        for index in 0..self.layers.len() {
            self.change(index, |layers, _| layers.roll_back());
        }
        self.timers.roll_back();
        self.rows.roll_back();
        self.sealed = None;
        self.assert_invariants();
        Ok(self)
    }
}
