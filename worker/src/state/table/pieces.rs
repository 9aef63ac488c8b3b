//! Split values: the encoding of a value of medium size is stored in *pieces*, so that a write adds only its new bytes.
//! docs/internals/adr/0089 has the reasons. This is a stored format:
//!
//! ```text
//! head      = HEAD_MARK  time of the last change  due time  SPLIT_TAG  CRC-32C of the encoding  part*
//! part      = IN_HEAD (u8)  length  bytes  |  number of a piece + flags (u8)  [length]  [offset in the piece]  |  repeat (u8)
//! piece     = CHUNK_MARK  bytes
//! piece key = HASH_FOLLOWS  a hash at the value's position  PIECE_BIT + number (u32)  the value's key
//! ```
//!
//! The head is the key's own record. Its parts add up to the encoding, with the tag of its layout. A piece never changes, and
//! is deleted with the last part that names it. A part without a length or an offset has that of the last but one part in a
//! piece: rows are often alike, and each may have two parts. A repeat stands for up to 15 such parts, whose numbers go on in the
//! same steps. Lengths and offsets are LEB128.
//!
//! None of these records expires in the store; the table deletes them together.

use super::chunks::{FetchedChunks, head_times};
use super::diff::shared_stretches;
use super::records::RecordBuffer;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::store::RecordStore;
use crate::state::store::record::{self, CHUNK_MARK, HASH_FOLLOWS, HEAD_MARK, PIECE_BIT};
use holdfast_common::keygroup::key_hash;
use std::iter::zip;
use std::ops::Range;

/// Stands where the head of a chunked value has its layout, which is never so large.
const SPLIT_TAG: u32 = u32::MAX;
/// Begins a part whose bytes are in the head. No piece has this number.
const IN_HEAD: u8 = 0x3f;
/// Stand for one to fifteen parts that follow from the earlier ones. No piece has these numbers either.
const REPEATS: Range<u8> = PIECES_MAX as u8..IN_HEAD;
/// The flags beside the number of a piece.
const HAS_LENGTH: u8 = 0x40;
const HAS_OFFSET: u8 = 0x80;
/// A larger encoding is not split: the working set has a copy of it, and a lookup in a run reads all its pieces as one block.
pub(super) const SPLIT_BYTES_MAX: usize = 1 << 20;
/// Each piece lengthens the head. At this number, the smaller half of them become one. All numbers of pieces are below it.
const PIECES_MAX: usize = 48;
/// Every write repeats the head, so a value that is scattered over more extents than these becomes one piece.
const EXTENTS_MAX: usize = 128;
/// Once the pieces have so many times the size of the encoding, those that are mostly unused are replaced.
const STORED_FACTOR_MAX: usize = 2;

/// A stretch of the encoding that is in a piece.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct PieceExtent {
    /// In the encoding.
    start: usize,
    len: usize,
    piece: usize,
    offset: usize,
}

impl PieceExtent {
    fn end(&self) -> usize {
        self.start + self.len
    }

    /// Appends its piece, and its length and offset unless they are as predicted.
    fn encode(&self, predicted: &Self, out: &mut StateWriter) {
        let has_length = self.len != predicted.len;
        let has_offset = self.offset != predicted.offset;
        let flags = (u8::from(has_length) * HAS_LENGTH) | (u8::from(has_offset) * HAS_OFFSET);
        out.u8(self.piece as u8 | flags);
        if has_length {
            out.leb128(self.len);
        }
        if has_offset {
            out.leb128(self.offset);
        }
    }
}

/// A value as the store has it.
#[derive(Default)]
pub(super) struct SplitValue {
    pub changed_ms: i64,
    checksum: u32,
    /// The next write is compared with it. It is empty if the value had expired, since its pieces were not read then.
    encoding: Vec<u8>,
    /// In the order of the encoding. The bytes between them are in the head.
    extents: Vec<PieceExtent>,
    /// The size of each piece by its number; 0 for a number that is free.
    piece_bytes: Vec<usize>,
    /// A bit for each piece that the encoding still lacks.
    unread: u64,
}

/// A stretch of the encoding, as a head describes it.
enum HeadPart<'a> {
    InHead { start: usize, bytes: &'a [u8] },
    InPiece(PieceExtent),
}

#[cold]
fn mismatch() -> StateError {
    StateError::Corrupt("the pieces of a stored value are missing, or do not match its head".to_owned())
}

/// Appends the key of a piece, and returns its hash. Pieces have their head's position, so that runs and the spill store keep
/// them side by side. The other bits differ, so that a run's filter tells the pieces apart.
fn put_piece_key(key: &[u8], key_hash: u64, number: usize, groups: u32, out: &mut Vec<u8>) -> u64 {
    let groups = u64::from(groups);
    let low = key_hash & 0xffff;
    let choices = (0xffff - low % groups) / groups + 1;
    let hash = key_hash - low + low % groups + (low / groups + 1 + number as u64) % choices * groups;
    out.push(HASH_FOLLOWS);
    out.extend_from_slice(&hash.to_le_bytes());
    out.extend_from_slice(&(PIECE_BIT + number as u32).to_le_bytes());
    out.extend_from_slice(key);
    hash
}

/// The stretches of an encoding of `len` bytes that are in none of its extents.
fn gaps(extents: &[PieceExtent], len: usize) -> impl Iterator<Item = Range<usize>> {
    let starts = std::iter::once(0).chain(extents.iter().map(PieceExtent::end));
    let ends = extents.iter().map(|extent| extent.start).chain([len]);
    zip(starts, ends).map(|(start, end)| start..end)
}

/// Predicts the next extent of a head from the earlier ones.
#[derive(Default)]
struct ExtentPattern {
    /// The last two, the older first.
    earlier: [PieceExtent; 2],
    /// The number of the last one's piece minus that of the extent two before it.
    step: usize,
}

impl ExtentPattern {
    fn predict(&self, start: usize) -> PieceExtent {
        PieceExtent {
            start,
            piece: self.earlier[0].piece.wrapping_add(self.step),
            ..self.earlier[0]
        }
    }

    fn push(&mut self, extent: PieceExtent) {
        self.step = extent.piece.wrapping_sub(self.earlier[0].piece);
        self.earlier = [self.earlier[1], extent];
    }
}

/// Visits the parts of a head, and returns the length of the encoding.
fn read_parts<'a>(
    mut from: StateReader<'a>,
    mut visit: impl FnMut(HeadPart<'a>),
) -> Result<usize, StateError> {
    let mut pattern = ExtentPattern::default();
    let mut start = 0;
    while from.remaining() > 0 {
        let first = from.u8()?;
        if first == IN_HEAD {
            let len = from.leb128()?;
            let bytes = from.take(len)?;
            visit(HeadPart::InHead { start, bytes });
            start += len;
            continue;
        }
        let is_repeat = REPEATS.contains(&first);
        let count = if is_repeat { 1 + first - REPEATS.start } else { 1 };
        for _ in 0..count {
            let mut extent = pattern.predict(start);
            if !is_repeat {
                extent.piece = usize::from(first & !(HAS_LENGTH | HAS_OFFSET));
            }
            if first & HAS_LENGTH != 0 {
                extent.len = from.leb128()?;
            }
            if first & HAS_OFFSET != 0 {
                extent.offset = from.leb128()?;
            }
            let lens = 1..=SPLIT_BYTES_MAX.saturating_sub(start);
            if extent.piece >= PIECES_MAX || extent.offset > SPLIT_BYTES_MAX || !lens.contains(&extent.len) {
                return Err(mismatch());
            }
            visit(HeadPart::InPiece(extent));
            pattern.push(extent);
            start += extent.len;
        }
    }
    Ok(start)
}

/// A bit for each piece that a key's own record needs; `None` if the record is corrupt.
pub(in crate::state) fn named_pieces(record: &[u8]) -> Option<u64> {
    let Some(head) = record.strip_prefix(&HEAD_MARK) else {
        return Some(0);
    };
    let mut from = StateReader::new(head);
    head_times(&mut from).ok()?;
    if from.u32().ok()? != SPLIT_TAG {
        return Some(0);
    }
    let _checksum = from.u32().ok()?;
    let mut pieces = 0;
    let read = read_parts(from, |part| {
        if let HeadPart::InPiece(extent) = part {
            pieces |= 1 << extent.piece;
        }
    });
    read.ok().map(|_| pieces)
}

impl SplitValue {
    /// Reads what follows [`HEAD_MARK`]; `None` if the value is chunked. The encoding is complete once the pieces are added.
    pub fn of_head(head: &[u8]) -> Result<Option<Self>, StateError> {
        let mut from = StateReader::new(head);
        let (changed_ms, _) = head_times(&mut from)?;
        if from.u32()? != SPLIT_TAG {
            return Ok(None);
        }
        let mut value = Self {
            changed_ms,
            checksum: from.u32()?,
            ..Self::default()
        };
        let mut in_head = Vec::new();
        let len = read_parts(from, |part| match part {
            HeadPart::InHead { start, bytes } => in_head.push((start, bytes)),
            HeadPart::InPiece(extent) => {
                value.unread |= 1 << extent.piece;
                value.add_extent(extent);
            }
        })?;
        value.encoding = vec![0; len];
        for (start, bytes) in in_head {
            value.encoding[start..][..bytes.len()].copy_from_slice(bytes);
        }
        Ok(Some(value))
    }

    fn add_extent(&mut self, extent: PieceExtent) {
        if self.piece_bytes.len() <= extent.piece {
            self.piece_bytes.resize(extent.piece + 1, 0);
        }
        let bytes = &mut self.piece_bytes[extent.piece];
        *bytes = (extent.offset + extent.len).max(*bytes);
        self.extents.push(extent);
    }

    fn pieces(&self) -> impl Iterator<Item = usize> {
        (0..self.piece_bytes.len()).filter(|number| self.has_piece(*number))
    }

    fn has_piece(&self, number: usize) -> bool {
        self.piece_bytes.get(number).is_some_and(|bytes| *bytes > 0)
    }

    /// Copies a piece's record into the encoding.
    fn add_piece(&mut self, number: usize, record: &[u8]) -> Result<(), StateError> {
        let piece = record.strip_prefix(&CHUNK_MARK).ok_or_else(mismatch)?;
        for extent in self.extents.iter().filter(|extent| extent.piece == number) {
            let bytes = piece.get(extent.offset..extent.offset + extent.len);
            self.encoding[extent.start..extent.end()].copy_from_slice(bytes.ok_or_else(mismatch)?);
        }
        self.piece_bytes[number] = piece.len();
        self.unread &= !(1 << number);
        Ok(())
    }

    /// Whether all its pieces were added.
    pub fn is_complete(&self) -> bool {
        self.unread == 0
    }

    fn lacks(&self, number: usize) -> bool {
        number < PIECES_MAX && self.unread & (1 << number) != 0
    }

    /// Adds those of its pieces that are among the [neighbours](record::FoundRecord) of its head.
    pub fn add_pieces_among(&mut self, key: &[u8], neighbours: &[u8]) -> Result<(), StateError> {
        for (piece_key, piece) in record::keys_and_values(neighbours) {
            if let Some((number, head_key)) = record::piece_of(piece_key)
                && head_key == key
                && self.lacks(number)
            {
                self.add_piece(number, piece)?;
            }
        }
        Ok(())
    }

    /// Reads the missing pieces of some values, each given with its key, together: the store may have to ask snapshot storage.
    pub fn fetch_pieces(
        values: &mut [(&[u8], &mut Self)],
        store: &mut RecordStore,
        groups: u32,
    ) -> Result<(), StateError> {
        let mut keys = RecordBuffer::default();
        let mut owners = Vec::new();
        for (owner, (key, value)) in values.iter().enumerate() {
            let key_hash = key_hash(key);
            for number in value.pieces().filter(|number| value.lacks(*number)) {
                let hash = put_piece_key(key, key_hash, number, groups, &mut keys.bytes.out);
                keys.end_record(hash, keys.bytes.out.len());
                owners.push((owner, number));
            }
        }
        let wanted: Vec<(u64, &[u8])> = keys.records().map(|record| (record.hash, record.key)).collect();
        store.get(&wanted, &mut |at, record| {
            let (owner, number) = owners[at];
            values[owner].1.add_piece(number, record)
        })
    }

    /// Whether the pieces of a key group include this value's.
    pub fn has_pieces_in(&self, chunks: &FetchedChunks, key: &[u8]) -> bool {
        self.pieces()
            .all(|number| chunks.contains(key, PIECE_BIT + number as u32))
    }

    /// Takes its pieces out of those of its key group.
    pub fn take_pieces(&mut self, chunks: &mut FetchedChunks, key: &[u8]) -> Result<(), StateError> {
        let numbers: Vec<usize> = self.pieces().collect();
        numbers
            .into_iter()
            .try_for_each(|number| self.add_piece(number, &chunks.take(key, PIECE_BIT + number as u32)))
    }

    /// The encoding, after all pieces were added.
    pub fn checked_encoding(&self) -> Result<&[u8], StateError> {
        match crc32c::crc32c(&self.encoding) == self.checksum {
            true => Ok(&self.encoding),
            false => Err(mismatch()),
        }
    }

    /// The value has expired, so its pieces are not read, and the next write deletes them.
    pub fn set_expired(&mut self) {
        self.encoding = Vec::new();
    }

    /// The memory that it takes; never 0.
    pub fn bytes(&self) -> u32 {
        let lists = size_of_val(self.extents.as_slice()) + size_of_val(self.piece_bytes.as_slice());
        (2 * size_of::<Self>() + self.encoding.capacity() + lists) as u32
    }

    /// The stretches of a new encoding that its pieces have.
    fn extents_in(&self, encoding: &[u8], len_min: usize) -> Vec<PieceExtent> {
        let mut found = Vec::new();
        for shared in shared_stretches(&self.encoding, encoding, len_min) {
            let old_end = shared.old_start + shared.len;
            let first = self.extents.partition_point(|old| old.end() <= shared.old_start);
            for old in self.extents[first..].iter().take_while(|old| old.start < old_end) {
                let start = old.start.max(shared.old_start);
                found.push(PieceExtent {
                    start: shared.new_start + (start - shared.old_start),
                    len: old.end().min(old_end) - start,
                    piece: old.piece,
                    offset: old.offset + (start - old.start),
                });
            }
        }
        found
    }

    /// Drops the extents in those pieces that are not worth keeping for an encoding of `len` bytes.
    fn retain_worthwhile(&self, extents: &mut Vec<PieceExtent>, len: usize) {
        let mut used_bytes = vec![0; self.piece_bytes.len()];
        for extent in extents.iter() {
            used_bytes[extent.piece] += extent.len;
        }
        let mut kept: Vec<usize> = self.pieces().filter(|number| used_bytes[*number] > 0).collect();
        let stored_bytes: usize = kept.iter().map(|number| self.piece_bytes[*number]).sum();
        if stored_bytes > STORED_FACTOR_MAX * len {
            kept.retain(|number| STORED_FACTOR_MAX * used_bytes[*number] >= self.piece_bytes[*number]);
        }
        if kept.len() >= PIECES_MAX {
            kept.sort_by_key(|number| std::cmp::Reverse(used_bytes[*number]));
            kept.truncate(PIECES_MAX / 2);
        }
        extents.retain(|extent| kept.contains(&extent.piece));
        if extents.len() > EXTENTS_MAX {
            extents.clear();
        }
    }

    /// Keeps the encoding that it was written from, for the next write.
    pub fn keep_encoding(&mut self, encoding: &[u8]) {
        self.encoding = encoding.to_vec();
    }

    /// Appends its head, given the encoding that it was written from.
    pub fn encode_head(&self, encoding: &[u8], due_ms: Option<i64>, out: &mut StateWriter) {
        out.out.extend_from_slice(&HEAD_MARK);
        out.i64(self.changed_ms);
        out.time(due_ms);
        out.u32(SPLIT_TAG);
        out.u32(self.checksum);
        let mut pattern = ExtentPattern::default();
        let mut ends_with_repeat = false;
        for (nth, gap) in gaps(&self.extents, encoding.len()).enumerate() {
            if !gap.is_empty() {
                out.u8(IN_HEAD);
                out.leb128(gap.len());
                out.out.extend_from_slice(&encoding[gap]);
                ends_with_repeat = false;
            }
            let Some(extent) = self.extents.get(nth) else {
                break;
            };
            let predicted = pattern.predict(extent.start);
            let is_repeat = *extent == predicted;
            let last = out.out.len() - 1;
            if !is_repeat {
                extent.encode(&predicted, out);
            } else if ends_with_repeat && REPEATS.contains(&(out.out[last] + 1)) {
                out.out[last] += 1;
            } else {
                out.u8(REPEATS.start);
            }
            ends_with_repeat = is_repeat;
            pattern.push(*extent);
        }
    }
}

/// The new and the deleted pieces of one key group, on their way into a segment.
pub(super) struct PieceChanges {
    pub records: RecordBuffer,
    groups: u32,
    /// See [`super::ChunkSizes::piece_bytes_min`].
    piece_bytes_min: usize,
    /// Bytes of the records that were added, and of those that were deleted or replaced, since the caller last took these.
    pub added_bytes: usize,
    pub removed_bytes: usize,
}

impl PieceChanges {
    pub fn new(piece_bytes_min: usize, groups: u32) -> Self {
        Self {
            records: RecordBuffer::default(),
            groups,
            piece_bytes_min,
            added_bytes: 0,
            removed_bytes: 0,
        }
    }

    /// Stores the bytes of an encoding that the `stored` value's pieces do not have, and deletes the pieces that it no longer
    /// needs. Returns the value, without its time and its encoding.
    pub fn write(&mut self, key: &[u8], encoding: &[u8], stored: &SplitValue) -> SplitValue {
        // Every later head repeats an extent, so a short stretch is cheaper to write again.
        let mut extents = stored.extents_in(encoding, self.piece_bytes_min / 2);
        stored.retain_worthwhile(&mut extents, encoding.len());
        let mut value = SplitValue {
            changed_ms: 0,
            checksum: crc32c::crc32c(encoding),
            encoding: Vec::new(),
            extents: Vec::with_capacity(extents.len() + 2),
            piece_bytes: vec![0; stored.piece_bytes.len()],
            unread: 0,
        };
        for extent in extents {
            value.piece_bytes[extent.piece] = stored.piece_bytes[extent.piece];
            value.extents.push(extent);
        }
        let mut unused: Vec<usize> = stored
            .pieces()
            .filter(|number| !value.has_piece(*number))
            .collect();
        self.removed_bytes += unused
            .iter()
            .map(|number| record_bytes(key, stored, *number))
            .sum::<usize>();
        let new: Vec<Range<usize>> = gaps(&value.extents, encoding.len()).collect();
        if new.iter().map(Range::len).sum::<usize>() >= self.piece_bytes_min {
            // A piece that replaces an unused one spares its tombstone.
            let first_free = || value.piece_bytes.iter().take_while(|bytes| **bytes > 0).count();
            let number = unused.pop().unwrap_or_else(first_free);
            self.put_piece(key, number, encoding, &new, &mut value);
        }
        unused
            .into_iter()
            .for_each(|number| self.put_tombstone(key, number));
        value
    }

    /// Deletes all pieces of a value.
    pub fn delete(&mut self, key: &[u8], stored: &SplitValue) {
        for number in stored.pieces() {
            self.removed_bytes += record_bytes(key, stored, number);
            self.put_tombstone(key, number);
        }
    }

    /// Moves some stretches of a value from its head into a new piece.
    fn put_piece(
        &mut self,
        key: &[u8],
        number: usize,
        encoding: &[u8],
        stretches: &[Range<usize>],
        value: &mut SplitValue,
    ) {
        debug_assert!(number < PIECES_MAX && !value.has_piece(number));
        let out = &mut self.records.bytes.out;
        let hash = put_piece_key(key, key_hash(key), number, self.groups, out);
        let key_end = out.len();
        out.extend_from_slice(&CHUNK_MARK);
        let piece_start = out.len();
        for stretch in stretches.iter().filter(|stretch| stretch.start < stretch.end) {
            value.add_extent(PieceExtent {
                start: stretch.start,
                len: stretch.len(),
                piece: number,
                offset: out.len() - piece_start,
            });
            out.extend_from_slice(&encoding[stretch.clone()]);
        }
        value.extents.sort_by_key(|extent| extent.start);
        self.added_bytes += self.records.end_record(hash, key_end);
    }

    fn put_tombstone(&mut self, key: &[u8], number: usize) {
        let out = &mut self.records.bytes.out;
        let hash = put_piece_key(key, key_hash(key), number, self.groups, out);
        let key_end = out.len();
        self.added_bytes += self.records.end_record(hash, key_end);
    }
}

/// The size of a piece's record.
fn record_bytes(key: &[u8], value: &SplitValue, number: usize) -> usize {
    let key_bytes = 1 + size_of::<u64>() + size_of::<u32>() + key.len();
    record::len_with_length(key_bytes) + record::len_with_length(CHUNK_MARK.len() + value.piece_bytes[number])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_common::keygroup::key_group;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    const KEY: &[u8] = b"key";

    fn noise(seed: usize, len: usize) -> Vec<u8> {
        let byte = |at: usize| key_hash(&((seed << 16) + at).to_le_bytes()) as u8;
        (0..len).map(byte).collect()
    }

    /// Writes an encoding over a value, applies its changes to `pieces`, and reads it from there.
    fn write_and_read(
        stored: &SplitValue,
        encoding: &[u8],
        pieces: &mut BTreeMap<usize, Vec<u8>>,
    ) -> SplitValue {
        let mut changes = PieceChanges::new(32, 128);
        let mut head = StateWriter::default();
        changes
            .write(KEY, encoding, stored)
            .encode_head(encoding, None, &mut head);
        for record in changes.records.records() {
            let number = usize::from(record.key[9]);
            match record.is_tombstone() {
                true => assert!(pieces.remove(&number).is_some()),
                false => drop(pieces.insert(number, record.value.to_vec())),
            }
        }
        let mut read = SplitValue::of_head(&head.out[HEAD_MARK.len()..])
            .unwrap()
            .unwrap();
        assert!(read.pieces().eq(pieces.keys().copied()));
        assert_eq!(named_pieces(&head.out), Some(read.unread));
        for (number, record) in pieces.iter() {
            read.add_piece(*number, record).unwrap();
        }
        assert_eq!(read.checked_encoding().unwrap(), encoding);
        read
    }

    #[test]
    fn the_stored_bytes_are_those_of_the_format() {
        let stored = write_and_read(&SplitValue::default(), &noise(1, 200), &mut BTreeMap::new());
        let encoding = [&b"new"[..], &noise(1, 200)[50..]].concat();
        let mut changes = PieceChanges::new(32, 128);
        let mut head = StateWriter::default();
        changes
            .write(KEY, &encoding, &stored)
            .encode_head(&encoding, None, &mut head);
        let checksum = crc32c::crc32c(&encoding).to_le_bytes();
        let parts = b"\x3f\x03new\xc0\x96\x01\x32";
        assert_eq!(
            head.out,
            [&HEAD_MARK[..], &[0; 9], &[0xff; 4], &checksum, parts].concat()
        );
        assert_eq!(changes.added_bytes + changes.removed_bytes, 0);
        let mut key = Vec::new();
        put_piece_key(KEY, 0x0807_0605_0403_ff85, 1, 128, &mut key);
        assert_eq!(key, b"\xff\x85\x00\x03\x04\x05\x06\x07\x08\x01\x00\x00\x80key");
    }

    #[test]
    fn a_row_like_the_others_adds_less_than_a_byte_to_the_head() {
        let (mut value, mut pieces) = (SplitValue::default(), BTreeMap::new());
        let mut encoding = Vec::new();
        for rows in 1..=20 {
            encoding.extend(noise(rows, 200));
            value = write_and_read(&value, &encoding, &mut pieces);
        }
        let mut head = StateWriter::default();
        value.encode_head(&encoding, None, &mut head);
        let parts = [0x40_u8, 0xc8, 1, 0x41, 0xc8, 1, 2, 62, 49];
        assert_eq!(head.out[HEAD_MARK.len() + 17..], parts);
    }

    #[test]
    fn a_value_whose_piece_is_missing_or_wrong_is_corrupt() {
        let mut value = write_and_read(&SplitValue::default(), &noise(1, 100), &mut BTreeMap::new());
        assert!(value.take_pieces(&mut FetchedChunks::default(), KEY).is_err());
        assert!(
            value
                .add_piece(0, &[&CHUNK_MARK[..], &noise(1, 99)].concat())
                .is_err()
        );
        value
            .add_piece(0, &[&CHUNK_MARK[..], &noise(2, 100)].concat())
            .unwrap();
        assert!(value.checked_encoding().is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn a_piece_has_the_position_of_its_head(hash in any::<u64>(), groups in 1..=32_768_u32, number in 0..PIECES_MAX) {
            let mut key = Vec::new();
            let of_piece = put_piece_key(KEY, hash, number, groups, &mut key);
            prop_assert_eq!(record::hash_of(&key), of_piece);
            prop_assert_eq!(key_group(of_piece, groups), key_group(hash, groups));
            prop_assert_eq!(record::position(of_piece, groups), record::position(hash, groups));
        }

        #[test]
        fn pieces_follow_any_edits_and_stay_few_and_small(
            edits in prop::collection::vec((any::<usize>(), 0..100_usize, 0..120_usize, any::<bool>()), 0..250),
            removed_max in prop::sample::select(vec![0_usize, 60, 100]),
        ) {
            let mut encoding = noise(0, 2000);
            let mut pieces = BTreeMap::new();
            let mut value = SplitValue::default();
            for (nth, (place, removed, added, appends)) in edits.into_iter().enumerate() {
                let start = if appends { encoding.len() } else { place % (encoding.len() + 1) };
                let end = encoding.len().min(start + removed.min(removed_max));
                encoding.splice(start..end, noise(nth + 1, added));
                value = write_and_read(&value, &encoding, &mut pieces);
                let stored_bytes: usize = value.piece_bytes.iter().sum();
                prop_assert!(stored_bytes <= (STORED_FACTOR_MAX + 1) * encoding.len());
            }
        }
    }
}
