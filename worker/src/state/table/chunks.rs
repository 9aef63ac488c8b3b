//! Chunked values: a large value is stored as a series of [change sets](crate::state::values::changes), so that writing it
//! costs what has changed. docs/internals/adr/0046 has the reasons. This is a stored format:
//!
//! ```text
//! head      = HEAD_MARK  time of the last change  due time  layout  chunks  whole bytes  change bytes  change set*
//! chunk     = CHUNK_MARK  change set+
//! chunk key = HASH_FOLLOWS  a hash in the value's key group  number (u32)  the value's key
//! ```
//!
//! The head is the key's own record. Chunk 0 has the whole value, and the other chunks and then the head have the later
//! changes. None of these records expires in the store; the table deletes them together.

use super::{Splitting, StateValue};
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::store::RecordStore;
use crate::state::store::record::{self, CHUNK_MARK, HASH_FOLLOWS, HEAD_MARK, StateRecord};
use crate::state::store::segment::Segment;
use crate::state::values::changes::{ChangeWriter, Incremental, changes_mismatch};
use holdfast_common::keygroup::{key_group, key_hash};
use std::collections::BTreeMap;

/// A value is written whole again once chunk 0 has so many times its memory: removals take few bytes, and free none.
const SHRINK_FACTOR: usize = 4;
/// Where values are split, one below so many times [`ChunkSizes::value_bytes_min`] is chunked only if its encoding is that large.
const SPARE_MEMORY_FACTOR: usize = 4;
/// The bytes of a chunk's key before its name.
const HASH_BYTES: usize = 1 + size_of::<u64>();

/// Which values a table stores in chunks, which in pieces (`pieces.rs`), and which rows in its row log. It reads them whatever
/// this says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkSizes {
    /// The memory from which on a value is chunked. It stays chunked down to half of that.
    pub value_bytes_min: usize,
    /// The size at which the changes in a head become a chunk.
    pub chunk_bytes_min: usize,
    /// The size at which the new bytes in a head become a piece; `usize::MAX` if no value is split.
    pub piece_bytes_min: usize,
    /// The size from which on a row is appended to the row log; `usize::MAX` if none is. A reference takes 16 bytes.
    pub logged_row_bytes_min: usize,
}

impl ChunkSizes {
    /// A smaller value costs less than 100 KB for each checkpoint, with the compaction that it pays for.
    pub const USUAL: Self = Self {
        value_bytes_min: 32 << 10,
        chunk_bytes_min: 2 << 10,
        piece_bytes_min: 256,
        logged_row_bytes_min: 64,
    };
    /// For tests: every value is one record, as release 0.3.0 stored it.
    #[cfg(feature = "testing")]
    pub const WHOLE: Self = Self {
        value_bytes_min: usize::MAX,
        piece_bytes_min: usize::MAX,
        logged_row_bytes_min: usize::MAX,
        ..Self::USUAL
    };
    /// For tests: a few rows make a value large, and nearly all rows are logged.
    #[cfg(feature = "testing")]
    pub const TINY: Self = Self {
        value_bytes_min: 200,
        chunk_bytes_min: 100,
        piece_bytes_min: usize::MAX,
        logged_row_bytes_min: 9,
    };
    /// For tests: a value with a few rows is split, and one with some more is large. Some rows are logged.
    #[cfg(feature = "testing")]
    pub const TINY_PIECES: Self = Self {
        value_bytes_min: 800,
        chunk_bytes_min: 100,
        piece_bytes_min: 16,
        logged_row_bytes_min: 24,
    };

    /// The size from which on an encoding is split. That costs one more record, and one more lookup for each load.
    pub(super) fn split_bytes_min(self, splitting: Splitting) -> usize {
        self.piece_bytes_min.saturating_mul(match splitting {
            Splitting::Early => 2,
            Splitting::Usual => 8,
            Splitting::Never => usize::MAX,
        })
    }

    /// The memory from which on a value is chunked whatever its encoding takes. Buffers may have much spare capacity, and
    /// pieces cost fewer bytes than change sets.
    pub(super) fn always_chunked_bytes_min(self, splitting: Splitting) -> usize {
        match self.split_bytes_min(splitting) {
            usize::MAX => self.value_bytes_min,
            _ => self.value_bytes_min.saturating_mul(SPARE_MEMORY_FACTOR),
        }
    }
}

/// Reads the time of the last change and the due time, which follow [`HEAD_MARK`] in every head.
pub(super) fn head_times(from: &mut StateReader<'_>) -> Result<(i64, Option<i64>), StateError> {
    Ok((from.i64()?, from.time()?))
}

/// The content of a chunked value's head.
#[derive(Default)]
pub(super) struct ValueHead {
    pub changed_ms: i64,
    pub due_ms: Option<i64>,
    /// Of the value's layout.
    pub version: u16,
    chunks: u32,
    /// Of the change set in chunk 0, and of the growth that later ones have declared.
    whole_bytes: usize,
    /// The rest of all later change sets, those in `tail` included.
    change_bytes: usize,
    /// The change sets that do not fill a chunk yet.
    tail: Vec<u8>,
    /// The value had expired, so its chunks were not read. Not stored.
    pub is_expired: bool,
}

impl ValueHead {
    pub fn encode(&self, out: &mut StateWriter) {
        out.out.extend_from_slice(&HEAD_MARK);
        out.i64(self.changed_ms);
        out.time(self.due_ms);
        out.u32(self.version.into());
        out.u32(self.chunks);
        out.size(self.whole_bytes);
        out.size(self.change_bytes);
        out.bytes(&self.tail);
    }

    /// Reads what follows [`HEAD_MARK`].
    pub fn decode(bytes: &[u8]) -> Result<Self, StateError> {
        let mut from = StateReader::new(bytes);
        let (changed_ms, due_ms) = head_times(&mut from)?;
        let head = Self {
            changed_ms,
            due_ms,
            version: u16::try_from(from.u32()?).map_err(|_| changes_mismatch())?,
            chunks: from.u32()?,
            whole_bytes: from.size()?,
            change_bytes: from.size()?,
            tail: from.bytes()?.to_vec(),
            is_expired: false,
        };
        from.finish().map(|()| head)
    }

    /// Of all its chunks.
    fn chunk_bytes(&self) -> usize {
        (self.whole_bytes + self.change_bytes).saturating_sub(self.tail.len())
    }
}

/// What identifies a chunk: the end of its key.
fn chunk_name(key: &[u8], number: u32) -> Vec<u8> {
    [&number.to_le_bytes()[..], key].concat()
}

/// Each chunk has a hash of its own, because a lookup passes all records that have the same one.
fn chunk_key(key: &[u8], number: u32, groups: u32) -> Vec<u8> {
    let name = chunk_name(key, number);
    let hash = record::hash_in_group(&name, key_group(key_hash(key), groups), groups);
    [&[HASH_FOLLOWS][..], &hash.to_le_bytes()[..], &name[..]].concat()
}

/// The new and the deleted chunks of one key group, on their way into a segment.
pub(super) struct ChunkChanges {
    pub sizes: ChunkSizes,
    groups: u32,
    /// Of the table's layout.
    version: u16,
    /// Keys with their values.
    records: Vec<(Vec<u8>, Vec<u8>)>,
    obsolete_bytes: usize,
}

impl ChunkChanges {
    pub fn new(sizes: ChunkSizes, groups: u32, version: u16) -> Self {
        Self {
            sizes,
            groups,
            version,
            records: Vec::new(),
            obsolete_bytes: 0,
        }
    }

    /// Writes the chunks of a changed value that takes `heap_bytes`, and deletes those of the `stored` head that it no longer
    /// needs. `value` is `None` if it is empty or cannot be chunked. Returns the new head, without its times, if there is one.
    pub fn write(
        &mut self,
        key: &[u8],
        value: Option<&mut dyn Incremental>,
        heap_bytes: usize,
        mut stored: Option<ValueHead>,
    ) -> Option<ValueHead> {
        let bytes_min = self.sizes.value_bytes_min / if stored.is_some() { 2 } else { 1 };
        let Some(value) = value.filter(|_| heap_bytes >= bytes_min) else {
            self.delete_chunks(key, stored.as_ref(), &ValueHead::default());
            return None;
        };
        let may_append = stored.as_ref().is_some_and(|head| {
            !head.is_expired && head.version == self.version && head.whole_bytes <= SHRINK_FACTOR * heap_bytes
        });
        let mut changes = ChangeWriter::of(&mut *value, &CHUNK_MARK, may_append);
        if changes.is_partial() {
            let change_set = &changes.out[CHUNK_MARK.len()..];
            // The changes pay for the next whole copy, and bound what a load has to replay.
            let change_bytes = change_set.len() - changes.growth_bytes();
            let fits = |head: &mut ValueHead| {
                let stored_bytes = head.whole_bytes + head.change_bytes + change_set.len();
                head.change_bytes + change_bytes <= head.whole_bytes
                    && changes.whole_bytes.is_none_or(|bytes| stored_bytes <= 2 * bytes)
            };
            if let Some(mut head) = stored.take_if(fits) {
                head.whole_bytes += changes.growth_bytes();
                head.change_bytes += change_bytes;
                self.append(key, &mut head, change_set);
                return Some(head);
            }
            changes = ChangeWriter::of(value, &CHUNK_MARK, false);
        }
        let chunk = changes.into_bytes();
        let head = ValueHead {
            version: self.version,
            chunks: 1,
            whole_bytes: chunk.len() - CHUNK_MARK.len(),
            ..ValueHead::default()
        };
        self.put(key, 0, chunk);
        self.delete_chunks(key, stored.as_ref(), &head);
        Some(head)
    }

    fn put(&mut self, key: &[u8], number: u32, chunk: Vec<u8>) {
        self.records.push((chunk_key(key, number, self.groups), chunk));
    }

    fn append(&mut self, key: &[u8], head: &mut ValueHead, change_set: &[u8]) {
        if head.tail.len() + change_set.len() < self.sizes.chunk_bytes_min {
            head.tail.extend_from_slice(change_set);
            return;
        }
        let tail = std::mem::take(&mut head.tail);
        self.put(
            key,
            head.chunks,
            [&CHUNK_MARK[..], &tail[..], change_set].concat(),
        );
        head.chunks += 1;
    }

    /// Deletes those chunks of the `stored` head that the chunks of the `new` one do not replace.
    fn delete_chunks(&mut self, key: &[u8], stored: Option<&ValueHead>, new: &ValueHead) {
        let Some(stored) = stored else {
            return;
        };
        for number in new.chunks..stored.chunks {
            self.put(key, number, Vec::new());
        }
        self.obsolete_bytes += stored.chunk_bytes();
    }

    /// Moves them into the store.
    pub fn push_to(&mut self, store: &mut RecordStore, group: u32) -> Result<(), StateError> {
        if self.records.is_empty() {
            return Ok(());
        }
        let owned = std::mem::take(&mut self.records);
        let records = owned.iter().map(|(key, value)| StateRecord {
            hash: record::hash_of(key),
            key,
            value,
        });
        let mut records: Vec<StateRecord<'_>> = records.collect();
        records.sort_unstable_by(StateRecord::order);
        let bytes: usize = owned
            .iter()
            .map(|(key, value)| record::encoded_len(key, value))
            .sum();
        let segment = Segment::build(records.into_iter(), owned.len(), bytes)?;
        drop(owned);
        store.push(
            group,
            segment.with_obsolete_bytes(std::mem::take(&mut self.obsolete_bytes)),
        )
    }
}

/// Chunks and pieces that were read, by their names.
#[derive(Default)]
pub(super) struct FetchedChunks(BTreeMap<Vec<u8>, Vec<u8>>);

impl FetchedChunks {
    /// Reads the chunks of some keys together, since the store may have to ask snapshot storage.
    pub fn fetch<'a>(
        store: &mut RecordStore,
        groups: u32,
        heads: impl Iterator<Item = (&'a [u8], &'a ValueHead)>,
    ) -> Result<Self, StateError> {
        let mut keys: Vec<Vec<u8>> = Vec::new();
        for (key, head) in heads {
            keys.extend((0..head.chunks).map(|number| chunk_key(key, number, groups)));
        }
        let wanted: Vec<(u64, &[u8])> = keys.iter().map(|key| (record::hash_of(key), &key[..])).collect();
        let mut chunks = Self::default();
        store.get(&wanted, &mut |at, value| {
            chunks.insert(&keys[at], value);
            Ok(())
        })?;
        Ok(chunks)
    }

    /// Takes the record of a chunk.
    pub fn insert(&mut self, chunk_key: &[u8], value: &[u8]) {
        let name = chunk_key.get(HASH_BYTES..).unwrap_or_default();
        self.0.insert(name.to_vec(), value.to_vec());
    }

    /// Whether it has a chunk of a key.
    pub fn contains(&self, key: &[u8], number: u32) -> bool {
        self.0.contains_key(&chunk_name(key, number))
    }

    /// Takes the record of a key's chunk out. It is empty if there is none.
    pub fn take(&mut self, key: &[u8], number: u32) -> Vec<u8> {
        self.0.remove(&chunk_name(key, number)).unwrap_or_default()
    }

    /// Builds a key's value, in the layout of its head, and frees its chunks.
    pub fn take_value<V: StateValue>(&mut self, key: &[u8], head: &ValueHead) -> Result<V, StateError> {
        let mut value = V::default();
        self.replay(key, head, value.incremental().ok_or_else(changes_mismatch)?)?;
        Ok(value)
    }

    fn replay(
        &mut self,
        key: &[u8],
        head: &ValueHead,
        value: &mut dyn Incremental,
    ) -> Result<(), StateError> {
        let mut apply = |change_sets: &[u8]| -> Result<(), StateError> {
            let mut from = StateReader::new(change_sets);
            while from.remaining() > 0 {
                value.apply_changes(&mut from)?;
            }
            Ok(())
        };
        for number in 0..head.chunks {
            let chunk = self.take(key, number);
            let missing = || StateError::Corrupt(format!("chunk {number} of a large value is missing"));
            apply(chunk.strip_prefix(&CHUNK_MARK).ok_or_else(missing)?)?;
        }
        apply(&head.tail)
    }
}
