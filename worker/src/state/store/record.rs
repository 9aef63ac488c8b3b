//! A key with its encoded value, as segments in memory and runs in snapshot storage hold it, and the order of keys.
//!
//! ```text
//! record = length key length value      lengths are LEB128; a value of length 0 is a tombstone
//! value  = time of the last change (8 bytes), then the operator's own encoding
//! ```
//!
//! Records are sorted by [`position`], then by key. A large value is a head and chunks, see `table/chunks.rs`, and a medium one
//! a head and pieces, see `table/pieces.rs`. Wide rows are in pages, see `row_log/page.rs`. This is a stored format.

use crate::keys::compare::same;
use crate::state::StateError;
use holdfast_common::keygroup::{key_group, key_hash};
use holdfast_common::short_copy::append;
use holdfast_common::varint;
use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

/// Begins the key of a blob, a chunk or a page, whose next eight bytes are its hash. No canonical key begins so.
pub const HASH_FOLLOWS: u8 = 0xff;

/// The time of a record that never expires.
pub const NEVER_EXPIRES: i64 = i64::MAX;
/// Begin the head and the chunks of a large value: [`NEVER_EXPIRES`], then bytes with which no operator's encoding begins, as
/// in the tag of a layout. The time of the value's last change follows in a head.
pub const HEAD_MARK: [u8; 16] = *b"\xff\xff\xff\xff\xff\xff\xff\x7f\xff\xff\xff\xff\x00\x00\x01\x80";
pub const CHUNK_MARK: [u8; 16] = *b"\xff\xff\xff\xff\xff\xff\xff\x7f\xff\xff\xff\xff\x00\x00\x02\x80";

/// Distinguishes the numbers of pieces from those of chunks.
pub const PIECE_BIT: u32 = 1 << 31;

const READ_AHEAD_BYTES: usize = 1024;

/// Accepts the index of a requested key, its value, and its *neighbours*: some records that were read with it, of the same age.
/// A piece is never written without its head, so the pieces among a head's neighbours are the current ones.
pub type FoundRecord<'a> = &'a mut dyn FnMut(usize, &[u8], &[u8]) -> Result<(), StateError>;

#[inline]
pub fn hash_of(key: &[u8]) -> u64 {
    match key.first_chunk::<9>() {
        Some([HASH_FOLLOWS, hash @ ..]) => u64::from_le_bytes(*hash),
        _ => key_hash(key),
    }
}

/// The number of a piece and the key of its head, if a key has the form of a piece's.
#[inline]
pub fn piece_of(key: &[u8]) -> Option<(usize, &[u8])> {
    let name = key.strip_prefix(&[HASH_FOLLOWS])?.get(size_of::<u64>()..)?;
    let (number, head_key) = name.split_first_chunk()?;
    let number = u32::from_le_bytes(*number).checked_sub(PIECE_BIT)?;
    Some((number as usize, head_key))
}

/// A hash of some bytes that belongs to a key group, for a key that begins with [`HASH_FOLLOWS`].
pub fn hash_in_group(bytes: &[u8], group: u32, groups: u32) -> u64 {
    let below = key_hash(bytes).saturating_sub(u64::from(groups));
    below - below % u64::from(groups) + u64::from(group)
}

/// Where a key is in the order of a table: its key group, then 48 bits of its hash.
#[inline]
pub fn position(hash: u64, groups: u32) -> u64 {
    first_position(key_group(hash, groups)) | hash >> 16
}

/// The least position of a key group.
#[inline]
pub fn first_position(group: u32) -> u64 {
    u64::from(group) << 48
}

/// The key group of a position.
#[inline]
pub fn group_at(position: u64) -> u32 {
    (position >> 48) as u32
}

/// A key with its value, borrowed from a segment or a run.
#[derive(Debug, Clone, Copy)]
pub struct StateRecord<'a> {
    pub hash: u64,
    pub key: &'a [u8],
    /// Empty for a tombstone.
    pub value: &'a [u8],
}

impl StateRecord<'_> {
    /// The order within one key group.
    #[inline]
    pub fn order(&self, other: &Self) -> Ordering {
        let by_hash = (self.hash >> 16).cmp(&(other.hash >> 16));
        by_hash.then_with(|| self.key.cmp(other.key))
    }

    #[inline]
    pub fn is_tombstone(&self) -> bool {
        self.value.is_empty()
    }

    /// `None` for a tombstone.
    #[inline]
    pub fn changed_ms(&self) -> Option<i64> {
        changed_ms(self.value)
    }

    /// Whether it has a value that was last changed at `expired_ms` or before. Older values of its key have expired too, so
    /// it can be dropped without a tombstone, unless the table's values may outlive their TTL.
    #[inline]
    pub fn is_expired(&self, expired_ms: i64) -> bool {
        self.changed_ms()
            .is_some_and(|changed_ms| changed_ms <= expired_ms)
    }

    /// The record that deletes its key.
    #[inline]
    pub fn tombstone(self) -> Self {
        Self { value: &[], ..self }
    }

    #[inline]
    pub fn append_to(&self, out: &mut Vec<u8>) {
        append_bytes(out, self.key);
        append_bytes(out, self.value);
    }
}

/// When a value was last changed; `None` for a tombstone.
#[inline]
pub fn changed_ms(value: &[u8]) -> Option<i64> {
    value.first_chunk().map(|bytes| i64::from_le_bytes(*bytes))
}

/// When the value was last changed whose head this is, if it is a head.
#[inline]
pub fn head_changed_ms(value: &[u8]) -> Option<i64> {
    value.strip_prefix(&HEAD_MARK).and_then(changed_ms)
}

/// Whether a value is the head of a large one that was last changed at `expired_ms` or before.
#[inline]
pub fn is_expired_head(value: &[u8], expired_ms: i64) -> bool {
    head_changed_ms(value).is_some_and(|changed_ms| changed_ms <= expired_ms)
}

/// Bytes of a record.
#[inline]
pub fn encoded_len(key: &[u8], value: &[u8]) -> usize {
    len_with_length(key.len()) + len_with_length(value.len())
}

/// Bytes that a key or a value of this length takes in a record.
#[inline]
pub fn len_with_length(len: usize) -> usize {
    varint::len(len as u64) + len
}

/// Appends a length and the bytes.
#[inline(always)]
pub fn append_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    varint::put(out, bytes.len() as u64);
    append(out, bytes);
}

/// Takes what [`append_bytes`] wrote off the front. `None` at the end.
#[inline(always)]
pub fn take_bytes<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, rest) = match *from {
        [len @ 0..=0x7f, rest @ ..] => (usize::from(*len), rest),
        long => take_length(long)?,
    };
    let (bytes, rest) = rest.split_at_checked(len)?;
    *from = rest;
    Some(bytes)
}

/// A length, and what follows it.
fn take_length(mut from: &[u8]) -> Option<(usize, &[u8])> {
    let len = varint::take(&mut from)?;
    Some((len as usize, from))
}

/// The records in some bytes, without their hashes.
#[inline]
pub fn keys_and_values(mut records: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || Some((take_bytes(&mut records)?, take_bytes(&mut records)?)))
}

/// The value of a key among a few records; empty for a tombstone.
#[inline]
pub fn find<'a>(mut records: &'a [u8], key: &[u8]) -> Option<&'a [u8]> {
    loop {
        let found = take_bytes(&mut records)?;
        let value = take_bytes(&mut records)?;
        if same(found, key) {
            return Some(value);
        }
    }
}

/// The records in some bytes, which this process wrote or whose checksum is right.
#[derive(Debug, Clone)]
pub struct RecordIter<'a>(pub &'a [u8]);

impl<'a> Iterator for RecordIter<'a> {
    type Item = StateRecord<'a>;

    #[inline]
    fn next(&mut self) -> Option<StateRecord<'a>> {
        // The processor does not read ahead beyond the end of a page.
        prefetch_index::prefetch_index(self.0, READ_AHEAD_BYTES);
        let key = take_bytes(&mut self.0)?;
        let value = take_bytes(&mut self.0)?;
        let hash = hash_of(key);
        Some(StateRecord { hash, key, value })
    }
}

/// The place of an input's next record in a merge: the bits of its hash that order it, the input's age, and the other bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MergeRank(u128);

impl MergeRank {
    /// `None` at the end of the input.
    #[inline(always)]
    fn of(mut input: &[u8], age: usize) -> Option<Self> {
        // The processor does not read ahead beyond the end of a page.
        prefetch_index::prefetch_index(input, READ_AHEAD_BYTES);
        let hash = hash_of(take_bytes(&mut input)?);
        let low = (age as u64) << 16 | hash & 0xffff;
        Some(Self(u128::from(hash >> 16) << 64 | u128::from(low)))
    }

    #[inline]
    fn age(self) -> usize {
        (self.0 as u64 >> 16) as usize
    }

    #[inline]
    fn hash(self) -> u64 {
        ((self.0 >> 64) as u64) << 16 | self.0 as u64 & 0xffff
    }
}

/// The newest record of each key in several sorted inputs of one key group, tombstones included.
pub struct MergedRecords<'a> {
    /// What is left of each input, the newest first.
    inputs: Vec<&'a [u8]>,
    ranks: BinaryHeap<Reverse<MergeRank>>,
    /// The next records, the last first, where several have the same position. Only those are compared by key.
    tied: Vec<StateRecord<'a>>,
}

impl<'a> MergedRecords<'a> {
    /// The inputs come oldest first.
    pub fn new(inputs: impl DoubleEndedIterator<Item = &'a [u8]>) -> Self {
        let inputs: Vec<&[u8]> = inputs.rev().collect();
        let ranks = inputs.iter().enumerate();
        let ranks = ranks.filter_map(|(age, input)| MergeRank::of(input, age).map(Reverse));
        Self {
            ranks: ranks.collect(),
            inputs,
            tied: Vec::new(),
        }
    }

    /// The first record of the newest input among those at the least position.
    #[inline(always)]
    fn take_least(&mut self) -> Option<StateRecord<'a>> {
        let mut least = self.ranks.peek_mut()?;
        let rank = least.0;
        let mut input = self.inputs[rank.age()];
        let key = take_bytes(&mut input)?;
        let value = take_bytes(&mut input)?;
        self.inputs[rank.age()] = input;
        match MergeRank::of(input, rank.age()) {
            Some(next) => least.0 = next,
            None => _ = PeekMut::pop(least),
        }
        let hash = rank.hash();
        Some(StateRecord { hash, key, value })
    }

    #[inline]
    fn is_at_position_of(&self, hash: u64) -> bool {
        self.ranks
            .peek()
            .is_some_and(|next| next.0.hash() >> 16 == hash >> 16)
    }

    /// Collects the records at the position of `first`, and returns the first of the newest ones.
    fn untie(&mut self, first: StateRecord<'a>) -> Option<StateRecord<'a>> {
        self.tied.push(first);
        while self.is_at_position_of(first.hash) {
            let record = self.take_least()?;
            if !same(record.key, first.key) {
                self.tied.push(record);
            }
        }
        // The sort is stable, so the newest record of each key comes first.
        self.tied.sort_by_key(|record| Reverse(record.key));
        self.tied.dedup_by_key(|record| record.key);
        self.tied.pop()
    }
}

impl<'a> Iterator for MergedRecords<'a> {
    type Item = StateRecord<'a>;

    #[inline]
    fn next(&mut self) -> Option<StateRecord<'a>> {
        if let Some(record) = self.tied.pop() {
            return Some(record);
        }
        let record = self.take_least()?;
        match self.is_at_position_of(record.hash) {
            true => self.untie(record),
            false => Some(record),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn a_merge_has_the_newest_record_of_each_key_also_where_keys_share_a_position(
            inputs in prop::collection::vec(prop::collection::btree_set((0..5_u64, 0..4_u8), 0..12), 0..7),
        ) {
            let hash = |(position, low): (u64, u8)| position << 61 | u64::from(low);
            let mut expected = BTreeMap::new();
            let mut encoded = vec![Vec::new(); inputs.len()];
            for (age, input) in inputs.iter().enumerate() {
                for name in input {
                    append_bytes(&mut encoded[age], &[&[HASH_FOLLOWS][..], &hash(*name).to_le_bytes()[..]].concat());
                    append_bytes(&mut encoded[age], &[age as u8]);
                    expected.insert(hash(*name), age as u8);
                }
            }
            let merged = MergedRecords::new(encoded.iter().map(Vec::as_slice));
            let merged: Vec<(u64, u8)> = merged.map(|record| (record.hash, record.value[0])).collect();
            prop_assert_eq!(merged, Vec::from_iter(expected));
        }
    }
}
