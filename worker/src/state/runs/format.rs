//! The bytes of a run. This is a stored format; numbers are little-endian.
//!
//! ```text
//! run    = record block*  timer block*  index
//! timer  = due (i64)  length key              sorted by due
//! index  = version (u8)  record blocks (u32)  timer blocks (u32)  block*  filter
//! block  = first (u64)  end offset (u64)  crc32c (u32)
//! ```
//!
//! `first` is the position of a block's first record, or the time of its first timer. Records of one position stay in one
//! block. The filter is a Bloom filter in words of 64 bits; a base may have none, since nothing is looked for beneath it. The
//! checkpoint holds the index's offset and checksum, so every byte that is read is checked.

use crate::state::store::record::{self, StateRecord};
use crate::state::store::timers::Timer;
use crate::state::table::SmallBytes;
use bytes::Bytes;
use std::ops::Range;

const VERSION: u8 = 1;
/// A lookup reads one block, and a restore reads 20 bytes of index for each.
const BLOCK_BYTES: usize = 4 << 10;
const HEADER_BYTES: usize = 9;
const BLOCK_ENTRY_BYTES: usize = 20;
/// A lookup asks dozens of deltas: with 16 bits a key, one in 200 is read in vain.
const KEYS_PER_FILTER_WORD: usize = 4;

/// The word of a filter and the bits in it that represent a key. A run's keys share the low bits of their hashes and, in a
/// large key group, the high ones, so the hash is mixed again.
#[inline]
fn filter_bits(hash: u64, words: usize) -> (usize, u64) {
    let mixed = (hash ^ hash >> 29).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let word = ((mixed >> 32) * words as u64) >> 32;
    let bits = (0..5).fold(0, |bits, nth| bits | 1 << (mixed >> (2 + 6 * nth) & 63));
    (word as usize, bits)
}

/// Where a block is, and its checksum.
#[derive(Debug, Clone, Copy)]
pub struct BlockHandle {
    pub first: u64,
    pub start: u64,
    pub end: u64,
    pub crc32c: u32,
}

/// Makes one run from records in their order.
#[derive(Default)]
pub struct RunBuilder {
    body: Vec<u8>,
    blocks: Vec<BlockHandle>,
    /// `first` of the block that is being filled.
    open: Option<u64>,
    last_position: u64,
    hashes: Vec<u64>,
    timers: Vec<Timer>,
}

pub struct BuiltRun {
    pub body: Bytes,
    pub index_offset: u64,
    pub index_crc32c: u32,
}

impl RunBuilder {
    pub fn bytes(&self) -> usize {
        self.body.len()
    }

    /// Reserves space for so many bytes of records and their index: a buffer that grows touches twice the memory.
    pub fn reserve(&mut self, bytes: usize) {
        self.body.reserve(bytes + bytes / 8);
    }

    /// Whether a block or the run may end before a record at this position.
    pub fn may_end_before(&self, position: u64) -> bool {
        position != self.last_position
    }

    fn block_start(&self) -> u64 {
        self.blocks.last().map_or(0, |block| block.end)
    }

    fn is_block_full(&self) -> bool {
        self.body.len() - self.block_start() as usize >= BLOCK_BYTES
    }

    fn end_block(&mut self) {
        if let Some(first) = self.open.take() {
            let start = self.block_start();
            self.blocks.push(BlockHandle {
                first,
                start,
                end: self.body.len() as u64,
                crc32c: crc32c::crc32c(&self.body[start as usize..]),
            });
        }
    }

    pub fn push(&mut self, position: u64, record: &StateRecord<'_>, due_ms: Option<i64>) {
        if self.is_block_full() && self.may_end_before(position) {
            self.end_block();
        }
        self.open.get_or_insert(position);
        self.last_position = position;
        record.append_to(&mut self.body);
        self.hashes.push(record.hash);
        self.timers
            .extend(due_ms.map(|due_ms| (due_ms, SmallBytes::from_slice(record.key))));
    }

    pub fn finish(mut self, has_filter: bool) -> BuiltRun {
        self.end_block();
        let record_blocks = self.blocks.len();
        let mut timers = std::mem::take(&mut self.timers);
        timers.sort_unstable();
        for (due_ms, key) in timers {
            if self.is_block_full() {
                self.end_block();
            }
            self.open.get_or_insert(due_ms.cast_unsigned());
            self.body.extend_from_slice(&due_ms.to_le_bytes());
            record::append_bytes(&mut self.body, &key);
        }
        self.end_block();
        let Self {
            mut body,
            blocks,
            hashes,
            ..
        } = self;
        let index_offset = body.len();
        body.push(VERSION);
        body.extend_from_slice(&(record_blocks as u32).to_le_bytes());
        body.extend_from_slice(&((blocks.len() - record_blocks) as u32).to_le_bytes());
        for block in blocks {
            body.extend_from_slice(&block.first.to_le_bytes());
            body.extend_from_slice(&block.end.to_le_bytes());
            body.extend_from_slice(&block.crc32c.to_le_bytes());
        }
        if has_filter {
            let mut words = vec![0_u64; hashes.len() / KEYS_PER_FILTER_WORD + 1];
            for hash in hashes {
                let (word, bits) = filter_bits(hash, words.len());
                words[word] |= bits;
            }
            body.extend(words.iter().flat_map(|word| word.to_le_bytes()));
        }
        BuiltRun {
            index_offset: index_offset as u64,
            index_crc32c: crc32c::crc32c(&body[index_offset..]),
            body: body.into(),
        }
    }
}

#[derive(Debug)]
pub struct RunIndex {
    pub records: Vec<BlockHandle>,
    pub timers: Vec<BlockHandle>,
    filter: Bytes,
}

impl RunIndex {
    /// Of bytes whose checksum is right. `None` if a later version wrote them.
    pub fn parse(bytes: &Bytes) -> Option<Self> {
        let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
        let count = |at: usize| {
            header[at..]
                .first_chunk()
                .map(|bytes| u32::from_le_bytes(*bytes) as usize)
        };
        let (record_blocks, timer_blocks) = (count(1)?, count(5)?);
        let entries = rest.get(..(record_blocks + timer_blocks) * BLOCK_ENTRY_BYTES)?;
        let mut start = 0;
        let blocks = entries.as_chunks::<BLOCK_ENTRY_BYTES>().0.iter().map(|entry| {
            let end = u64::from_le_bytes(*entry[8..].first_chunk()?);
            Some(BlockHandle {
                first: u64::from_le_bytes(*entry.first_chunk()?),
                start: std::mem::replace(&mut start, end),
                end,
                crc32c: u32::from_le_bytes(*entry.last_chunk()?),
            })
        });
        let mut records: Vec<BlockHandle> = blocks.collect::<Option<_>>()?;
        (header[0] == VERSION).then(|| Self {
            timers: records.split_off(record_blocks),
            records,
            filter: bytes.slice(HEADER_BYTES + entries.len()..),
        })
    }

    /// The record block that has a key, if the run may have it.
    #[inline]
    pub fn block_of(&self, position: u64, hash: u64) -> Option<usize> {
        let (words, _) = self.filter.as_chunks::<8>();
        if !words.is_empty() {
            let (word, bits) = filter_bits(hash, words.len());
            if u64::from_le_bytes(words[word]) & bits != bits {
                return None;
            }
        }
        let after = self.records.partition_point(|block| block.first <= position);
        after.checked_sub(1)
    }

    /// The record blocks that may have positions in this range.
    pub fn blocks_within(&self, positions: &Range<u64>) -> Range<usize> {
        let first = self
            .records
            .partition_point(|block| block.first <= positions.start);
        let end = self.records.partition_point(|block| block.first < positions.end);
        first.saturating_sub(1)..end
    }
}

pub fn timers(mut block: &[u8]) -> impl Iterator<Item = (i64, &[u8])> {
    std::iter::from_fn(move || {
        let (due, rest) = block.split_first_chunk()?;
        block = rest;
        Some((i64::from_le_bytes(*due), record::take_bytes(&mut block)?))
    })
}
