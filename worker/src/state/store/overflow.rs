//! Spills a table's segments to disk when the state backend has a spill store and memory is low.
//!
//! Each record is an entry of the spill store, except that the records of a split value share a [`bundle`]. A tombstone is
//! stored as an empty value while older records are still in snapshot storage. Spilled changes ([`Spilled`]) are copied to a file
//! for each checkpoint.

use super::layers::{Layers, Spilled};
use super::record::{
    self, FoundRecord, RecordIter, StateRecord, changed_ms, first_position, is_expired_head, position,
};
use super::segment::{Segment, merged};
use crate::state::StateError;
use crate::state::capture::VisitRecord;
use crate::state::runs::listing::ChangeSize;
use crate::state::spill::bundle::{self, Unbundler, owner_in, owner_of};
use crate::state::spill::{SpillFile, SpillSnapshot, SpillStore, SpilledCopy};
use crate::state::table::{SmallBytes, named_pieces};
use holdfast_common::limits::BATCH_ROWS;
use std::ops::Range;
use std::sync::Arc;

/// Bytes of a live record that count as one more in the search for expired ones. Else every batch would read a hot key's.
const SWEPT_BYTES: usize = 4096;
/// Bytes of a restored record that take as long to write as one more record.
const RESTORED_RECORD_BYTES: usize = 512;
/// Bytes of keys and bundles that are collected for one write. They stay in the processor's cache.
const BUNDLED_BYTES_MAX: usize = 256 << 10;

/// Keys of the spill store, each with a value or none, in one buffer.
#[derive(Default)]
struct SpillEntries<'a> {
    bytes: Vec<u8>,
    entries: Vec<(Range<usize>, SpillValue<'a>)>,
}

enum SpillValue<'a> {
    Absent,
    Plain(&'a [u8]),
    /// A bundle in the buffer.
    Bundled(Range<usize>),
}

impl<'a> SpillEntries<'a> {
    fn put_key(&mut self, position: u64, owner: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&position.to_be_bytes());
        self.bytes.extend_from_slice(owner);
        start..self.bytes.len()
    }

    fn push(&mut self, position: u64, owner: &[u8], value: Option<&'a [u8]>) {
        let key = self.put_key(position, owner);
        self.entries
            .push((key, value.map_or(SpillValue::Absent, SpillValue::Plain)));
    }

    fn push_bundle<'r>(
        &mut self,
        position: u64,
        owner: &[u8],
        records: impl Iterator<Item = (&'r [u8], &'r [u8])>,
    ) {
        let key = self.put_key(position, owner);
        bundle::append(records, &mut self.bytes);
        let value = SpillValue::Bundled(key.end..self.bytes.len());
        self.entries.push((key, value));
    }

    fn list(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.entries.iter().map(|(key, value)| {
            let value: Option<&[u8]> = match value {
                SpillValue::Absent => None,
                SpillValue::Plain(value) => Some(*value),
                SpillValue::Bundled(range) => Some(&self.bytes[range.clone()]),
            };
            (&self.bytes[key.clone()], value)
        })
    }
}

/// Changes on their way to the spill store. Each list is sorted.
#[derive(Default)]
struct SpillChanges<'a> {
    replaced: SpillEntries<'a>,
    merged: SpillEntries<'a>,
}

impl SpillChanges<'_> {
    fn is_full(&self) -> bool {
        let (replaced, merged) = (&self.replaced, &self.merged);
        replaced.entries.len() + merged.entries.len() >= BATCH_ROWS
            || replaced.bytes.len() + merged.bytes.len() >= BUNDLED_BYTES_MAX
    }

    /// Applies them, and is empty afterwards.
    fn apply(&mut self, spill: &mut dyn SpillStore) -> Result<(), StateError> {
        spill.write(&self.replaced.list().collect::<Vec<_>>())?;
        if !self.merged.entries.is_empty() {
            let bundles = self.merged.list().filter_map(|(key, value)| Some((key, value?)));
            spill.merge(&bundles.collect::<Vec<_>>())?;
        }
        for list in [&mut self.replaced, &mut self.merged] {
            list.bytes.clear();
            list.entries.clear();
        }
        Ok(())
    }
}

/// The owner's own record among the changed records of a bundle, if those are all that its value needs.
fn self_contained<'a>(owner: &[u8], changed: &[StateRecord<'a>]) -> Option<StateRecord<'a>> {
    let own = changed.iter().find(|record| record.key == owner)?;
    let pieces = changed
        .iter()
        .filter(|record| record.key != owner && !record.is_tombstone());
    let bits = pieces.filter_map(|piece| 1_u64.checked_shl(record::piece_of(piece.key)?.0 as u32));
    (named_pieces(own.value)? == bits.sum::<u64>()).then_some(*own)
}

/// The spilled part of one table.
pub struct Overflow {
    spill: Box<dyn SpillStore>,
    groups: u32,
    /// Whether it has ever written a piece or the tombstone of one.
    has_pieces: bool,
    /// Takes the copies of changes until the next barrier.
    spill_file: Option<Arc<dyn SpillFile>>,
    /// Where the search for expired values goes on.
    sweep_key: Vec<u8>,
    /// By how many values large records have put that search ahead of its pace.
    sweep_ahead: usize,
    /// The keys of the expired heads that it has found.
    pub expired_heads: Vec<SmallBytes>,
}

impl Overflow {
    pub fn new(spill: Box<dyn SpillStore>, groups: u32) -> Self {
        Self {
            spill,
            groups,
            has_pieces: false,
            spill_file: None,
            sweep_key: Vec::new(),
            sweep_ahead: 0,
            expired_heads: Vec::new(),
        }
    }

    /// The first segments may come soon.
    pub fn prepare(&mut self) -> Result<(), StateError> {
        self.spill.prepare()
    }

    /// Whether further writes would soon have to wait.
    pub fn is_behind(&self) -> bool {
        self.spill.is_behind()
    }

    pub fn disk_bytes(&self) -> u64 {
        self.spill.file_bytes()
    }

    /// An empty file beside the spill store.
    pub fn new_file(&self) -> Result<Arc<dyn SpillFile>, StateError> {
        self.spill.spill_file()
    }

    /// Bytes that the table may keep in memory.
    pub fn memory_bytes_max(&self) -> usize {
        self.spill.memory_bytes_max()
    }

    /// Reports the values of those keys, each given with its hash, that the spill store has; an empty one for a tombstone.
    pub fn get(&mut self, keys: &[(u64, &[u8])], found: FoundRecord<'_>) -> Result<(), StateError> {
        let mut order: Vec<(u64, &[u8], usize)> = Vec::with_capacity(keys.len());
        for (at, (hash, key)) in keys.iter().enumerate() {
            order.push((position(*hash, self.groups), owner_of(*hash, key), at));
        }
        order.sort_unstable();
        let by_entry: Vec<_> = order.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)).collect();
        let mut wanted = SpillEntries::default();
        for same in &by_entry {
            wanted.push(same[0].0, same[0].1, None);
        }
        let wanted: Vec<&[u8]> = wanted.list().map(|(key, _)| key).collect();
        self.spill.get(&wanted, &mut |nth, entry| {
            let records = bundle::records_in(entry);
            for &(_, owner, at) in by_entry[nth] {
                let key = keys[at].1;
                let value = match records {
                    Some(records) => record::find(records, key),
                    None => (key.len() == owner.len()).then_some(entry),
                };
                if let Some(value) = value {
                    found(at, value, records.unwrap_or_default())?;
                }
            }
            Ok(())
        })
    }

    /// Writes sorted records of one key group.
    fn write<'a>(
        &mut self,
        records: impl Iterator<Item = StateRecord<'a>>,
        keeps_tombstones: bool,
    ) -> Result<(), StateError> {
        let mut records = records.peekable();
        let mut changes = SpillChanges::default();
        let mut same_position = Vec::new();
        let owner = |record: &StateRecord<'a>| owner_of(record.hash, record.key);
        while let Some(first) = records.next() {
            same_position.clear();
            same_position.push(first);
            while let Some(next) = records.next_if(|next| next.hash >> 16 == first.hash >> 16) {
                same_position.push(next);
            }
            same_position.sort_by_key(owner);
            for changed in same_position.chunk_by(|a, b| owner(a) == owner(b)) {
                self.add_change(changed, keeps_tombstones, &mut changes);
            }
            if changes.is_full() {
                changes.apply(self.spill.as_mut())?;
            }
        }
        changes.apply(self.spill.as_mut())
    }

    /// Decides how the changed records of one owner reach its entry. Replacing the entry is better than merging into it, since a
    /// lookup then ends there.
    fn add_change<'a>(
        &mut self,
        changed: &[StateRecord<'a>],
        keeps_tombstones: bool,
        to: &mut SpillChanges<'a>,
    ) {
        let owner = owner_of(changed[0].hash, changed[0].key);
        let position = position(changed[0].hash, self.groups);
        self.has_pieces |= changed.iter().any(|record| record.key.len() != owner.len());
        // The entry may have tombstones that hide restored pieces.
        let may_replace = !(keeps_tombstones && self.has_pieces);
        let Some(own) = self_contained(owner, changed).filter(|_| may_replace) else {
            let records = changed
                .iter()
                .map(|record| match record.is_tombstone() && !keeps_tombstones {
                    true => (record.key, bundle::DELETED),
                    false => (record.key, record.value),
                });
            to.merged.push_bundle(position, owner, records);
            return;
        };
        let live = changed.iter().filter(|record| !record.is_tombstone());
        if live.clone().count() > 1 {
            let records = live.map(|record| (record.key, record.value));
            to.replaced.push_bundle(position, owner, records);
        } else {
            let value = (keeps_tombstones || !own.is_tombstone()).then_some(own.value);
            to.replaced.push(position, owner, value);
        }
    }

    /// Moves a key group's confirmed segments to the spill store.
    pub fn take_confirmed(&mut self, layers: &mut Layers) -> Result<(), StateError> {
        self.take(layers, layers.confirmed().len())
    }

    /// Moves all of a key group's segments to the spill store. It cannot be rolled back until a checkpoint has covered them.
    ///
    /// The spill store keeps a copy of the changes for that checkpoint, until it is cheaper to rewrite the key group, which
    /// has about `group_bytes` in storage. Else keys that change again and again would fill the disk.
    pub fn take_all(&mut self, layers: &mut Layers, group_bytes: u64) -> Result<(), StateError> {
        let size = ChangeSize::new(layers.changed_bytes() as u64, layers.obsolete_bytes() as u64);
        let has_no_copy = layers
            .spilled
            .last()
            .is_some_and(|last| last.copy.is_none() && !last.is_sealed);
        if has_no_copy || layers.changes().is_empty() {
            // The next checkpoint needs no more than it has.
        } else if size.outweighs(group_bytes) {
            layers.spilled.push(Spilled {
                copy: None,
                bytes: layers.changes().iter().map(|segment| segment.data().len()).sum(),
                obsolete_bytes: layers
                    .changes()
                    .iter()
                    .map(|segment| segment.obsolete_bytes())
                    .sum(),
                is_sealed: false,
            });
        } else {
            let sealed = self.spill(layers.sealed(), true)?;
            let open = self.spill(layers.open(), false)?;
            layers.spilled.extend(sealed.into_iter().chain(open));
        }
        self.take(layers, layers.all().len())
    }

    fn take(&mut self, layers: &mut Layers, count: usize) -> Result<(), StateError> {
        if count == 0 {
            return Ok(());
        }
        self.write(merged(&layers.all()[..count]), layers.is_in_storage)?;
        layers.moved_to_spill_store(count);
        Ok(())
    }

    fn spill(&mut self, segments: &[Arc<Segment>], is_sealed: bool) -> Result<Option<Spilled>, StateError> {
        if segments.is_empty() {
            return Ok(None);
        }
        let merged;
        let segment: &Segment = match segments {
            [only] => only,
            _ => {
                merged = Segment::merge(segments, Some)?;
                &merged
            }
        };
        let file = match &self.spill_file {
            Some(file) => file,
            None => self.spill_file.insert(self.spill.spill_file()?),
        };
        Ok(Some(Spilled {
            copy: Some(SpilledCopy::write(file, segment.data())?),
            bytes: segment.data().len(),
            obsolete_bytes: segment.obsolete_bytes(),
            is_sealed,
        }))
    }

    /// Adds the first `count` of a key group's restored records at most, beneath newer ones if it `has_newer`. Returns their
    /// bytes.
    pub fn add_restored(&mut self, data: &[u8], count: usize, has_newer: bool) -> Result<usize, StateError> {
        let (mut records, mut batch) = (RecordIter(data), Vec::new());
        while batch.len() < count
            && data.len() - records.0.len() < count * RESTORED_RECORD_BYTES
            && let Some(record) = records.next()
        {
            batch.push(record);
        }
        if has_newer {
            let keys: Vec<_> = batch.iter().map(|record| (record.hash, record.key)).collect();
            let mut is_replaced = vec![false; batch.len()];
            self.get(&keys, &mut |at, _, _| {
                is_replaced[at] = true;
                Ok(())
            })?;
            let mut is_replaced = is_replaced.into_iter();
            batch.retain(|_| is_replaced.next() == Some(false));
        }
        self.write(batch.into_iter(), false)?;
        Ok(data.len() - records.0.len())
    }

    /// Makes a key group hold exactly these records. Only those that differ are written, since a new base repeats most.
    pub fn replace_group(&mut self, group: u32, data: &[u8]) -> Result<(), StateError> {
        let end = first_position(group + 1).to_be_bytes();
        let (mut records, mut changed, mut deleted) = (RecordIter(data).peekable(), Vec::new(), Vec::new());
        let mut compare = |stored: &StateRecord<'_>| {
            while let Some(added) = records.next_if(|record| record.order(stored).is_lt()) {
                changed.push(added);
            }
            match records.next_if(|record| record.key == stored.key) {
                Some(record) if record.value == stored.value => {}
                Some(record) => changed.push(record),
                None => stored.tombstone().append_to(&mut deleted),
            }
            Ok(())
        };
        let mut unbundler = Unbundler::default();
        self.spill
            .scan(&first_position(group).to_be_bytes(), &mut |key, entry| {
                if key >= &end[..] {
                    return Ok(false);
                }
                unbundler.push(key, entry, &mut compare).map(|()| true)
            })?;
        unbundler.flush(&mut compare)?;
        self.write(RecordIter(&deleted), false)?;
        self.write(changed.into_iter().chain(records), false)
    }

    /// Looks at the next `count` entries, and deletes the values that expired by `expired_ms`. Returns their bytes.
    pub fn sweep(&mut self, count: usize, expired_ms: i64) -> Result<u64, StateError> {
        let (mut left, mut bytes) = (count.saturating_sub(self.sweep_ahead), 0);
        self.sweep_ahead = self.sweep_ahead.saturating_sub(count);
        if left == 0 {
            return Ok(0);
        }
        let mut expired = SpillChanges::default();
        self.spill
            .scan(&std::mem::take(&mut self.sweep_key), &mut |key, entry| {
                let owner = owner_in(key);
                let position = key.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
                let records = bundle::records_in(entry);
                let value = records.map_or(Some(entry), |records| record::find(records, owner));
                let value = value.unwrap_or_default();
                let mut cost = 1 + entry.len() / SWEPT_BYTES;
                if changed_ms(value).is_some_and(|changed_ms| changed_ms <= expired_ms) {
                    // The tombstones of its former pieces stay.
                    if records.is_some_and(|records| records.len() > record::encoded_len(owner, value)) {
                        let deleted = std::iter::once((owner, bundle::DELETED));
                        expired.merged.push_bundle(position, owner, deleted);
                    } else {
                        expired.replaced.push(position, owner, None);
                    }
                    bytes += (key.len() + value.len()) as u64;
                    cost = 1;
                } else if is_expired_head(value, expired_ms) {
                    self.expired_heads.push(SmallBytes::from_slice(owner));
                } else if records.is_some_and(<[u8]>::is_empty) {
                    expired.replaced.push(position, owner, None);
                }
                self.sweep_ahead = cost.saturating_sub(left);
                left = left.saturating_sub(cost);
                if left == 0 {
                    // The least key after this one.
                    self.sweep_key = [key, &[0]].concat();
                }
                Ok(left > 0)
            })?;
        expired.apply(self.spill.as_mut())?;
        Ok(bytes)
    }

    /// Keeps the content as it is now.
    pub fn freeze(&mut self) -> Result<FrozenOverflow, StateError> {
        self.spill_file = None;
        self.spill.freeze().map(FrozenOverflow)
    }
}

/// The spill store's content at a barrier.
pub struct FrozenOverflow(SpillSnapshot);

impl FrozenOverflow {
    /// Visits the records of a key group in their order.
    pub fn visit_group(&mut self, group: u32, visit: VisitRecord<'_>) -> Result<(), StateError> {
        let (first, end) = (
            first_position(group).to_be_bytes(),
            first_position(group + 1).to_be_bytes(),
        );
        let mut unbundler = Unbundler::default();
        (self.0)(&first, Some(&end), &mut |key, entry| {
            unbundler.push(key, entry, visit).map(|()| true)
        })?;
        unbundler.flush(visit)
    }
}
