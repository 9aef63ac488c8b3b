//! A table of byte strings that the operator encodes and assigns to key groups itself, for state that is kept in columns. It
//! has the store of a [`StateTable`](super::table::StateTable), and so its checkpoints, rollbacks and lazy restores, but no
//! working set.
//!
//! A blob expires at a time that is part of its identity, and so needs no tombstone. The operator also does the compaction:
//! [`BlobTable::next_to_compact`] names a key group whose blobs it may merge, and the next checkpoint rewrites that key group.

use super::capture::{OwnState, TableCapture};
use super::encoded::{EncodedTable, MAINTAIN_EVERY, SWEEP_EVERY};
use super::restore::{self, TableKind};
use super::runs::listing::RunListing;
use super::spill::LookupVisitor;
use super::store::record::{self, StateRecord};
use super::store::segment::Segment;
use super::{KeyedCapture, RestoredState, StateBackend, StateError};
use holdfast_common::CheckpointId;
use holdfast_common::clock::millis;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// Bytes that compaction writes for each byte that was added, as for a table's runs.
const COMPACTION_FACTOR: i64 = 2;
/// Bytes of the spill store that one search for expired blobs reads.
const SWEEP_BYTES: usize = 4 << 20;
/// Bytes that count as one value in that search.
const SWEPT_VALUE_BYTES: usize = 4096;

/// A mark, the hash, the expiry and the number.
type BlobKey = [u8; 21];

/// Identifies a blob within its key group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlobId {
    /// It is dropped once [`BlobTable::expire`] has reached this time.
    pub expires_ms: i64,
    /// Distinguishes blobs with the same expiry time.
    pub number: u32,
}

impl BlobId {
    fn key(self, group: u32, groups: u32) -> (u64, BlobKey) {
        let mut key: BlobKey = [record::HASH_FOLLOWS; _];
        key[9..17].copy_from_slice(&self.expires_ms.to_le_bytes());
        key[17..].copy_from_slice(&self.number.to_le_bytes());
        let hash = record::hash_in_group(&key[9..], group, groups);
        key[1..9].copy_from_slice(&hash.to_le_bytes());
        (hash, key)
    }

    fn of(key: &[u8]) -> Option<Self> {
        Some(Self {
            expires_ms: i64::from_le_bytes(*key.get(9..)?.first_chunk()?),
            number: u32::from_le_bytes(*key.last_chunk()?),
        })
    }
}

/// A blob's new content; `None` deletes it.
pub type BlobChange = (BlobId, Option<Vec<u8>>);

fn content(value: &[u8]) -> &[u8] {
    value.get(size_of::<i64>()..).unwrap_or_default()
}

/// Which key groups are compacted when: one after the other, as far as additions have paid for them.
#[derive(Default)]
struct Compaction {
    /// Counted from the first.
    next: u32,
    credit: i64,
    /// What the last one has cost.
    group_bytes: i64,
    /// How many were compacted since the last addition.
    in_a_row: u32,
    /// About how many bytes of expired blobs the checkpoints still hold.
    expired_bytes: u64,
    /// Those since the last barrier.
    done: BTreeSet<u32>,
    /// Those that the checkpoint of the last barrier rewrites.
    captured: (CheckpointId, BTreeSet<u32>),
}

/// The blobs of one operator subtask.
pub struct BlobTable {
    encoded: EncodedTable,
    expired_ms: i64,
    /// The times at which the blobs of the restored checkpoint expire. No other blob is looked for in snapshot storage.
    pub restored_times: BTreeSet<i64>,
    compaction: Compaction,
    /// Bytes of the spill store that are yet to be searched for expired blobs.
    unswept_bytes: u64,
    /// By the worker's clock, the last search.
    swept_ms: u64,
}

impl BlobTable {
    /// An empty table. Checkpoints know it by its name.
    ///
    /// # Errors
    /// If the state backend or snapshot storage fails; so for all others.
    pub fn new(name: &'static str, backend: &StateBackend) -> Result<Self, StateError> {
        let kind = TableKind {
            name,
            ttl_ms: None,
            ttl_from_ms: None,
            formerly_expired_ms: i64::MIN,
            due_of: |_| Ok(None),
            logs_rows: false,
        };
        Ok(Self {
            encoded: EncodedTable::new(kind, backend)?,
            expired_ms: i64::MIN,
            restored_times: BTreeSet::new(),
            compaction: Compaction::default(),
            unswept_bytes: 0,
            swept_ms: 0,
        })
    }

    #[must_use]
    pub fn key_groups(&self) -> Range<u32> {
        self.encoded.backend.owner.groups.clone()
    }

    /// The memory that it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.encoded.store.bytes()
    }

    /// Bytes that the operator may keep in memory beside it, if there is a spill store for the rest.
    #[must_use]
    pub fn working_bytes_max(&self) -> Option<usize> {
        self.encoded.store.memory_bytes_max().map(|bytes| bytes / 2)
    }

    /// Whether it still reads from the checkpoint that it was restored from.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.encoded.store.is_loading()
    }

    /// Reports those of a key group's blobs that exist, in any order. Expired ones must not be asked for.
    pub fn get(&mut self, group: u32, ids: &[BlobId], found: LookupVisitor<'_>) -> Result<(), StateError> {
        let keys: Vec<(u64, BlobKey)> = ids
            .iter()
            .map(|id| id.key(group, self.encoded.backend.groups))
            .collect();
        let keys: Vec<(u64, &[u8])> = keys.iter().map(|(hash, key)| (*hash, &key[..])).collect();
        let may_be_restored = |at: usize| self.restored_times.contains(&ids[at].expires_ms);
        self.encoded
            .store
            .get_where(&keys, &may_be_restored, &mut |at, value, _| {
                found(at, content(value))
            })
    }

    /// Changes distinct blobs of a key group, which replace about so many bytes. Returns the bytes of their records.
    fn put(
        &mut self,
        group: u32,
        changes: Vec<BlobChange>,
        replaced_bytes: usize,
    ) -> Result<usize, StateError> {
        let encode = |(id, content): BlobChange| {
            let value = content.map(|content| [&id.expires_ms.to_le_bytes()[..], &content].concat());
            (
                id.key(group, self.encoded.backend.groups),
                value.unwrap_or_default(),
            )
        };
        let encoded: Vec<((u64, BlobKey), Vec<u8>)> = changes.into_iter().map(encode).collect();
        let records = encoded.iter().map(|((hash, key), value)| StateRecord {
            hash: *hash,
            key,
            value,
        });
        let mut records: Vec<StateRecord<'_>> = records.collect();
        if records.is_empty() {
            return Ok(0);
        }
        records.sort_unstable_by(StateRecord::order);
        let bytes = records
            .iter()
            .map(|record| 4 + record.key.len() + record.value.len())
            .sum();
        let segment = Segment::build(records.iter().copied(), records.len(), bytes)?;
        self.encoded
            .store
            .push(group, segment.with_obsolete_bytes(replaced_bytes))?;
        Ok(bytes)
    }

    /// Adds or replaces distinct blobs of a key group, which pays for compaction.
    pub fn add(&mut self, group: u32, changes: Vec<BlobChange>) -> Result<(), StateError> {
        let count = changes.len();
        let bytes = self.put(group, changes, 0)?;
        self.compaction.credit += COMPACTION_FACTOR * bytes as i64;
        self.compaction.in_a_row = 0;
        if self.unswept_bytes == 0 {
            return Ok(());
        }
        // Faster than blobs come, or expired ones would pile up in the spill store.
        self.sweep(2 * (bytes + count * SWEPT_VALUE_BYTES))
    }

    fn sweep(&mut self, bytes: usize) -> Result<(), StateError> {
        self.encoded.store.sweep(bytes / SWEPT_VALUE_BYTES)
    }

    fn listed_bytes(&self) -> u64 {
        self.encoded.store.listings.lock().confirmed.bytes()
    }

    /// The key group whose compaction is due. [`Self::compacted`] answers.
    pub fn next_to_compact(&mut self) -> Option<u32> {
        let listed_bytes = self.listed_bytes();
        let (groups, compaction) = (self.key_groups(), &mut self.compaction);
        compaction.expired_bytes += std::mem::take(&mut self.encoded.store.expired_bytes);
        if compaction.in_a_row as usize >= groups.len() {
            (compaction.credit, compaction.expired_bytes, compaction.in_a_row) = (0, 0, 0);
        } else if compaction.expired_bytes > listed_bytes / 3 * 2 {
            // Storage must shrink even if nothing is added.
            compaction.credit += std::mem::take(&mut compaction.expired_bytes).cast_signed();
        }
        let is_due = compaction.credit > compaction.group_bytes && !self.encoded.store.is_loading();
        is_due.then_some(groups.start + compaction.next)
    }

    /// That key group is compacted by these changes, which replace about `replaced_bytes`. It has `kept_bytes` in other blobs.
    pub fn compacted(
        &mut self,
        changes: Vec<BlobChange>,
        replaced_bytes: usize,
        kept_bytes: usize,
    ) -> Result<(), StateError> {
        let groups = self.key_groups();
        let group = groups.start + self.compaction.next;
        let bytes = kept_bytes + self.put(group, changes, replaced_bytes)?;
        let compaction = &mut self.compaction;
        compaction.group_bytes = bytes as i64;
        compaction.credit -= compaction.group_bytes;
        compaction.expired_bytes -= compaction.expired_bytes / groups.len() as u64;
        compaction.next = (compaction.next + 1) % groups.len() as u32;
        compaction.in_a_row += 1;
        compaction.done.insert(group);
        Ok(())
    }

    /// Blobs of this time or before are no longer needed, and there are some.
    pub fn expire(&mut self, time_ms: i64) {
        self.expired_ms = self.expired_ms.max(time_ms);
        self.encoded.store.expire(self.expired_ms);
        if self.working_bytes_max().is_some() {
            self.unswept_bytes = 2 * self.listed_bytes() + 8 * SWEEP_BYTES as u64;
        }
    }

    /// Does some background maintenance. Returns when it wants the next call.
    pub fn maintain(&mut self, now_ms: u64) -> Result<Option<Duration>, StateError> {
        self.encoded.tick(now_ms);
        self.encoded.maintain(now_ms)?;
        if self.unswept_bytes > 0 && now_ms.abs_diff(self.swept_ms) >= millis(SWEEP_EVERY) {
            self.swept_ms = now_ms;
            self.unswept_bytes = self.unswept_bytes.saturating_sub(SWEEP_BYTES as u64);
            self.sweep(SWEEP_BYTES)?;
        }
        Ok(match self.encoded.store.needs_maintenance() {
            true => Some(MAINTAIN_EVERY),
            false => (self.unswept_bytes > 0).then_some(SWEEP_EVERY),
        })
    }

    /// Captures it, with a `directory` that lists the blobs.
    pub fn capture(&mut self, directory: Vec<u8>) -> Result<BlobCapture, StateError> {
        let checkpoints = &self.encoded.backend.checkpoints;
        let (checkpoint, completed) = (checkpoints.capturing(), checkpoints.completed());
        self.encoded.settle_last_capture();
        let mut compacted = std::mem::take(&mut self.compaction.done);
        if self.compaction.captured.0 != completed {
            compacted.append(&mut self.compaction.captured.1);
        }
        self.compaction.captured = (checkpoint, compacted.clone());
        self.compaction.expired_bytes += std::mem::take(&mut self.encoded.store.expired_bytes);
        let mut capture = self.encoded.capture(self.expired_ms)?;
        let store = &mut capture.store;
        if !capture.listings.confirmed.runs.is_empty() {
            // What compaction has written is not a change of the state.
            let layers = |group: &u32| &store.layers[(group - store.first_group) as usize];
            let bytes: usize = compacted.iter().map(|group| layers(group).changed_bytes()).sum();
            store.changed_bytes = store.changed_bytes.saturating_sub(bytes as u64);
        }
        capture.own = Some(OwnState { directory, compacted });
        Ok(BlobCapture(capture))
    }

    /// Restores the runs of a checkpoint, and leaves its chunks. Returns the directories of the former subtasks, from which
    /// the caller fills [`Self::restored_times`].
    pub fn restore(&mut self, state: &mut RestoredState<'_>) -> Result<Vec<Vec<u8>>, StateError> {
        let tables = state.stored.iter().flat_map(|stored| &stored.tables);
        let directories = tables.map(|table| table.directory.to_vec()).collect();
        let runs = RestoredState {
            checkpoint: state.checkpoint,
            stored: state.stored.take(),
            check_cancelled: state.check_cancelled,
            keyed: &mut std::iter::empty(),
            groups: state.groups.clone(),
            watermark_ms: state.watermark_ms,
            reached: state.reached.clone(),
        };
        restore::restore(&mut self.encoded, runs)?;
        let (groups, listings) = (self.key_groups(), self.encoded.store.listings.lock());
        let oldest = listings.confirmed.bases().oldest_first().first().copied();
        self.compaction.next = oldest.map_or(0, |group| group - groups.start);
        self.compaction.group_bytes = (listings.confirmed.base_bytes() / groups.len() as u64).cast_signed();
        Ok(directories)
    }
}

/// A [`BlobTable`] at a barrier.
pub struct BlobCapture(Box<TableCapture>);

impl BlobCapture {
    /// The checkpoint stores the blobs, as runs.
    #[must_use]
    pub fn into_runs(self) -> KeyedCapture {
        KeyedCapture::Table(self.0)
    }

    /// The checkpoint stores the state in another form, and so names no runs.
    #[must_use]
    pub fn without_runs(self) -> Self {
        let listings = &self.0.table_listings;
        listings.lock().written(self.0.checkpoint, RunListing::default());
        self
    }

    /// Takes out the blobs of a key group, in their order.
    ///
    /// # Errors
    /// If the state backend fails.
    pub fn take_group(&mut self, group: u32) -> Result<Vec<(BlobId, Vec<u8>)>, StateError> {
        let mut blobs = Vec::new();
        self.0.visit_state(group, &mut |record| {
            let id =
                BlobId::of(record.key).ok_or_else(|| StateError::Corrupt("invalid blob key".to_owned()))?;
            blobs.push((id, content(record.value).to_vec()));
            Ok(())
        })?;
        self.0.release(group);
        blobs.sort_unstable_by_key(|(id, _)| *id);
        Ok(blobs)
    }
}
