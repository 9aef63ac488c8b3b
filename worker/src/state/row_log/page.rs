//! The pages of a row log, and references to their rows. In a checkpoint a page is a record of its key group. This is a stored
//! format; numbers are little-endian:
//!
//! ```text
//! key       = HASH_FOLLOWS  a hash in the key group, whose upper 48 bits are the page's number
//! page      = CHUNK_MARK  stretches (u16)  stretch*  row*
//! stretch   = offset at which its first row was appended (u16)  its offset now (u16)
//! reference = number of the page << 16 | offset at which the row was appended (u64)  length (u32)  hash (u32)
//! ```
//!
//! A page without stretches has all its rows. A *compacted* one has only some, which keep their references. A delta only adds
//! pages: a key group that has lost rows gets a new base.

use crate::state::StateError;
use crate::state::capture::VisitRecord;
use crate::state::spill::{SpillFile, checksum_mismatch};
use crate::state::store::record::{CHUNK_MARK, HASH_FOLLOWS, StateRecord};
use bytes::Bytes;
use holdfast_common::keygroup::key_hash;
use prefetch_index::prefetch_index;
use std::borrow::Cow;
use std::iter::Peekable;
use std::ops::Range;
use std::sync::Arc;

/// Only a page with one row exceeds this size, which is one that the allocator has. A lazy restore reads whole pages, and a
/// spilled one takes 40 bytes of memory.
pub const PAGE_BYTES: usize = 8 << 10;
/// A page with more unused room moves to a buffer of its own size.
const UNUSED_BYTES_MAX: usize = PAGE_BYTES / 8;
/// So many bytes after a new row are prefetched for the next. Rows of other key groups come between the two.
const PREFETCHED_BYTES: usize = 256;
const HEADER_BYTES: usize = CHUNK_MARK.len() + size_of::<u16>();
const STRETCH_BYTES: usize = 2 * size_of::<u16>();

/// The keys of blobs, chunks and pieces are longer.
pub type PageKey = [u8; 9];

/// The hash in a row's reference.
#[inline]
#[must_use]
pub fn row_hash(row: &[u8]) -> u32 {
    key_hash(row) as u32
}

#[cold]
pub fn missing_row() -> StateError {
    StateError::Corrupt("corrupt state: a stored value refers to a row that is missing".to_owned())
}

/// Names a row in the log of its key group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowRef {
    /// The number of its page, and its offset there.
    pub place: u64,
    /// Of the row, in bytes.
    pub len: u32,
    /// See [`row_hash`].
    pub hash: u32,
}

impl RowRef {
    /// The size of its encoding.
    pub const BYTES: usize = 16;

    #[inline]
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        (u128::from(self.hash) << 96 | u128::from(self.len) << 64 | u128::from(self.place)).to_le_bytes()
    }

    #[inline]
    #[must_use]
    pub fn from_bytes(bytes: &[u8; Self::BYTES]) -> Self {
        let bits = u128::from_le_bytes(*bytes);
        Self {
            place: bits as u64,
            len: (bits >> 64) as u32,
            hash: (bits >> 96) as u32,
        }
    }

    #[inline]
    pub(in crate::state) fn page(self) -> u64 {
        self.place >> 16
    }

    #[inline]
    fn offset(self) -> usize {
        usize::from(self.place as u16)
    }

    /// Where the row is in a page that is not compacted.
    #[inline]
    fn range(self) -> Range<usize> {
        let start = HEADER_BYTES + self.offset();
        start..start + self.len as usize
    }
}

/// A row as a value keeps it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateRow<'a> {
    /// The value has its bytes.
    Inline(&'a [u8]),
    /// The row log has them.
    Logged(RowRef),
}

impl<'a> StateRow<'a> {
    /// The length of the row.
    #[inline]
    #[must_use]
    pub fn row_bytes(self) -> usize {
        match self {
            Self::Inline(row) => row.len(),
            Self::Logged(row) => row.len as usize,
        }
    }

    /// The same for both forms of a row.
    #[inline]
    #[must_use]
    pub fn hash(self) -> u32 {
        match self {
            Self::Inline(row) => row_hash(row),
            Self::Logged(row) => row.hash,
        }
    }

    #[inline]
    #[must_use]
    pub fn logged(self) -> Option<RowRef> {
        match self {
            Self::Inline(_) => None,
            Self::Logged(row) => Some(row),
        }
    }

    /// The bytes of a row whose value was scanned or is being converted, and so has no references.
    ///
    /// # Errors
    /// If it is a reference.
    pub fn inlined(self) -> Result<&'a [u8], StateError> {
        match self {
            Self::Inline(row) => Ok(row),
            Self::Logged(_) => Err(StateError::Internal(
                "a row was not read from the row log".to_owned(),
            )),
        }
    }
}

fn stretch_count(page: &[u8]) -> usize {
    let count = page.get(CHUNK_MARK.len()..).and_then(<[u8]>::first_chunk);
    count.map_or(0, |count| usize::from(u16::from_le_bytes(*count)))
}

/// A row in the bytes of a page.
pub(super) fn row_in(page: &[u8], row: RowRef) -> Option<&[u8]> {
    let count = stretch_count(page);
    if count == 0 {
        return page.get(row.range());
    }
    let (stretches, rows) = page
        .get(HEADER_BYTES..)?
        .split_at_checked(count * STRETCH_BYTES)?;
    let (stretches, _) = stretches.as_chunks::<STRETCH_BYTES>();
    let former = |stretch: &[u8; STRETCH_BYTES]| usize::from(u16::from_le_bytes([stretch[0], stretch[1]]));
    let now = |stretch: &[u8; STRETCH_BYTES]| usize::from(u16::from_le_bytes([stretch[2], stretch[3]]));
    let next = stretches.partition_point(|stretch| former(stretch) <= row.offset());
    let stretch = &stretches[next.checked_sub(1)?];
    let start = now(stretch) + row.offset() - former(stretch);
    let end = stretches.get(next).map_or(rows.len(), now);
    rows.get(..end)?.get(start..start + row.len as usize)
}

/// The page to which a key group's rows are appended.
#[derive(Default)]
pub(super) struct OpenPage {
    number: u64,
    /// Empty, or a page.
    bytes: Vec<u8>,
}

impl OpenPage {
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The numbers before this one are taken.
    pub fn skip_to(&mut self, number: u64) {
        debug_assert!(
            self.bytes.is_empty() || number <= self.number,
            "a page's number is used twice"
        );
        self.number = self.number.max(number);
    }

    #[inline]
    pub fn row_bytes(&self) -> usize {
        self.bytes.len().saturating_sub(HEADER_BYTES)
    }

    /// Whether the page must end before this row.
    #[inline]
    pub fn is_full(&self, row: &[u8]) -> bool {
        !self.bytes.is_empty() && self.bytes.len() + row.len() > PAGE_BYTES
    }

    #[inline(always)]
    pub fn append(&mut self, row: &[u8]) -> RowRef {
        debug_assert!(!self.is_full(row) && !row.is_empty());
        if self.bytes.is_empty() {
            self.begin(row);
        }
        let place = self.number << 16 | self.row_bytes() as u64;
        self.bytes.extend_from_slice(row);
        for ahead in (64..=PREFETCHED_BYTES).step_by(64) {
            prefetch_index(&self.bytes, self.bytes.len() + ahead);
        }
        RowRef {
            place,
            len: row.len() as u32,
            hash: row_hash(row),
        }
    }

    #[cold]
    fn begin(&mut self, row: &[u8]) {
        self.bytes.reserve_exact(PAGE_BYTES.max(HEADER_BYTES + row.len()));
        self.bytes.extend_from_slice(&CHUNK_MARK);
        self.bytes.extend_from_slice(&0_u16.to_le_bytes());
    }

    #[inline]
    pub fn row(&self, row: RowRef) -> Option<&[u8]> {
        self.bytes.get(row.range()).filter(|_| row.page() == self.number)
    }

    /// Ends the page, if it has a row, and begins the next.
    pub fn finish(&mut self) -> Option<LogPage> {
        if self.bytes.is_empty() {
            return None;
        }
        let bytes = match self.bytes.capacity() - self.bytes.len() > UNUSED_BYTES_MAX {
            true => Bytes::copy_from_slice(&self.bytes),
            false => std::mem::take(&mut self.bytes).into(),
        };
        let page = LogPage::owning(self.number, bytes);
        self.number += 1;
        self.bytes.clear();
        Some(page)
    }
}

/// A file with pages. Its pointer is half as large as one to the trait.
#[derive(Debug)]
pub(super) struct SpilledPageFile(pub Arc<dyn SpillFile>);

#[derive(Debug, Clone)]
enum PageContent {
    Memory(Bytes),
    Spilled {
        file: Arc<SpilledPageFile>,
        offset: u64,
        len: u32,
        crc32c: u32,
    },
}

/// A page that has ended. It never changes, so captures share it.
#[derive(Debug, Clone)]
pub struct LogPage {
    /// Its number, then a bit for whether it is compacted. Reading that from the page would cost each row a cache miss.
    tag: u64,
    content: PageContent,
}

impl LogPage {
    /// A copy of a page's bytes.
    pub fn new(number: u64, bytes: &[u8]) -> Self {
        Self::owning(number, Bytes::copy_from_slice(bytes))
    }

    fn owning(number: u64, bytes: Bytes) -> Self {
        Self {
            tag: number << 1 | u64::from(stretch_count(&bytes) > 0),
            content: PageContent::Memory(bytes),
        }
    }

    /// The page that a record is, if it is one.
    #[inline]
    pub fn of_record(record: &StateRecord<'_>) -> Option<Self> {
        let is_page = record.key.len() == size_of::<PageKey>()
            && record.key[0] == HASH_FOLLOWS
            && record.value.starts_with(&CHUNK_MARK);
        is_page.then(|| Self::new(record.hash >> 16, record.value))
    }

    #[inline]
    pub fn number(&self) -> u64 {
        self.tag >> 1
    }

    #[inline]
    pub(super) fn is_compacted(&self) -> bool {
        self.tag & 1 != 0
    }

    #[inline]
    pub(super) fn is_spilled(&self) -> bool {
        matches!(self.content, PageContent::Spilled { .. })
    }

    pub(super) fn is_in(&self, other: &Arc<SpilledPageFile>) -> bool {
        matches!(&self.content, PageContent::Spilled { file, .. } if Arc::ptr_eq(file, other))
    }

    /// Its size.
    pub(super) fn bytes(&self) -> usize {
        match &self.content {
            PageContent::Memory(bytes) => bytes.len(),
            PageContent::Spilled { len, .. } => *len as usize,
        }
    }

    /// About the size of its rows.
    pub(super) fn row_bytes(&self) -> usize {
        let overhead = HEADER_BYTES + usize::from(self.is_compacted()) * STRETCH_BYTES;
        self.bytes().saturating_sub(overhead)
    }

    /// Its bytes.
    pub(super) fn read(&self) -> Result<Cow<'_, [u8]>, StateError> {
        match &self.content {
            PageContent::Memory(bytes) => Ok(Cow::Borrowed(bytes)),
            PageContent::Spilled {
                file,
                offset,
                len,
                crc32c,
            } => {
                let bytes = file.0.read(*offset, *len as usize)?;
                match crc32c::crc32c(&bytes) == *crc32c {
                    true => Ok(Cow::Owned(bytes)),
                    false => Err(checksum_mismatch()),
                }
            }
        }
    }

    #[inline]
    pub(super) fn row_in_memory(&self, row: RowRef) -> Option<&[u8]> {
        match &self.content {
            PageContent::Memory(bytes) if self.is_compacted() => row_in(bytes, row),
            PageContent::Memory(bytes) => bytes.get(row.range()),
            PageContent::Spilled { .. } => None,
        }
    }

    /// A copy of one row. The rest of the page is read only if it is compacted.
    pub fn read_row(&self, row: RowRef) -> Result<Vec<u8>, StateError> {
        match &self.content {
            PageContent::Spilled { file, offset, .. }
                if !self.is_compacted() && row.range().end <= self.bytes() =>
            {
                let bytes = file.0.read(offset + row.range().start as u64, row.len as usize)?;
                match row_hash(&bytes) == row.hash {
                    true => Ok(bytes),
                    false => Err(checksum_mismatch()),
                }
            }
            _ => Ok(row_in(&self.read()?, row).ok_or_else(missing_row)?.to_vec()),
        }
    }

    /// The same page at the end of a file.
    pub(super) fn written_to(&self, file: &Arc<SpilledPageFile>) -> Result<Self, StateError> {
        let bytes = self.read()?;
        let content = PageContent::Spilled {
            file: Arc::clone(file),
            offset: file.0.append(&bytes)?,
            len: bytes.len() as u32,
            crc32c: crc32c::crc32c(&bytes),
        };
        Ok(Self {
            tag: self.tag,
            content,
        })
    }

    /// The page with only these rows, which are sorted and distinct.
    pub(super) fn compacted(&self, rows: &[RowRef]) -> Result<Self, StateError> {
        let page = self.read()?;
        let stretches = || rows.chunk_by(|row, next| row.range().end == next.range().start);
        let mut bytes = Vec::with_capacity(page.len());
        bytes.extend_from_slice(&CHUNK_MARK);
        bytes.extend_from_slice(&(stretches().count() as u16).to_le_bytes());
        let mut offset = 0;
        for stretch in stretches() {
            bytes.extend_from_slice(&(stretch[0].offset() as u16).to_le_bytes());
            bytes.extend_from_slice(&(offset as u16).to_le_bytes());
            offset += stretch.iter().map(|row| row.len).sum::<u32>();
        }
        for row in rows {
            bytes.extend_from_slice(row_in(&page, *row).ok_or_else(missing_row)?);
        }
        Ok(Self::new(self.number(), &bytes))
    }
}

/// The page with a number among sorted ones.
#[inline]
pub fn find_page(pages: &[LogPage], number: u64) -> Option<&LogPage> {
    // Most numbers follow each other, at least since the last restore.
    let from_end = usize::try_from(pages.last()?.number().checked_sub(number)?).ok()?;
    let likely = pages.len().saturating_sub(from_end.saturating_add(1));
    if pages[likely].number() >= number {
        return Some(&pages[likely]).filter(|page| page.number() == number);
    }
    let found = pages[likely..].binary_search_by_key(&number, LogPage::number);
    Some(&pages[likely + found.ok()?])
}

/// The hash and the key of a page's record.
pub fn page_key(number: u64, group: u32, groups: u32) -> (u64, PageKey) {
    let (first, groups) = (number << 16, u64::from(groups));
    let hash = first + (u64::from(group) + groups - first % groups) % groups;
    let mut key: PageKey = [HASH_FOLLOWS; _];
    key[1..].copy_from_slice(&hash.to_le_bytes());
    (hash, key)
}

/// Visits the sorted `pages` of a key group in their places among the records that `records` visits.
pub fn visit_with_pages(
    pages: &[LogPage],
    (group, groups): (u32, u32),
    visit: VisitRecord<'_>,
    records: impl FnOnce(VisitRecord<'_>) -> Result<(), StateError>,
) -> Result<(), StateError> {
    if pages.is_empty() {
        return records(visit);
    }
    let keyed = pages
        .iter()
        .map(|page| (page, page_key(page.number(), group, groups)));
    let mut unvisited = keyed.peekable();
    records(&mut |record| {
        visit_before(&mut unvisited, Some(record), visit)?;
        visit(record)
    })?;
    visit_before(&mut unvisited, None, visit)
}

fn visit_before<'a>(
    pages: &mut Peekable<impl Iterator<Item = (&'a LogPage, (u64, PageKey))>>,
    next: Option<&StateRecord<'_>>,
    visit: VisitRecord<'_>,
) -> Result<(), StateError> {
    let is_before = |(_, (hash, key)): &(&LogPage, (u64, PageKey))| {
        next.is_none_or(|next| (hash >> 16, &key[..]) < (next.hash >> 16, next.key))
    };
    while let Some((page, (hash, key))) = pages.next_if(is_before) {
        visit(&StateRecord {
            hash,
            key: &key,
            value: &page.read()?,
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::store::record::hash_of;
    use holdfast_common::keygroup::key_group;
    use proptest::prelude::*;

    #[test]
    fn the_stored_bytes_are_those_of_the_format() {
        let mut open = OpenPage::default();
        open.skip_to(0x0105);
        let rows = [&b"ab"[..], b"c", b"de", b"f"].map(|row| open.append(row));
        assert_eq!(rows[2].to_bytes()[..12], *b"\x03\0\x05\x01\0\0\0\0\x02\0\0\0");
        assert_eq!(rows[2].to_bytes()[12..], key_hash(b"de").to_le_bytes()[..4]);
        let page = open.finish().unwrap();
        assert_eq!(page.read().unwrap(), [&CHUNK_MARK[..], b"\0\0abcdef"].concat());
        let compacted = page.compacted(&[rows[0], rows[2], rows[3]]).unwrap();
        let stretches = b"\x02\0\0\0\0\0\x03\0\x02\0";
        assert_eq!(
            compacted.read().unwrap(),
            [&CHUNK_MARK[..], stretches, b"abdef"].concat()
        );
        assert_eq!(page_key(0x0105, 7, 128).1, *b"\xff\x07\0\x05\x01\0\0\0\0");
        assert_eq!(size_of::<LogPage>(), 40);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_key_has_its_key_group_and_its_number(number in 0..1_u64 << 48, groups in 1..=32_768_u32, group: u32) {
            let (hash, key) = page_key(number, group % groups, groups);
            prop_assert_eq!((hash_of(&key), hash >> 16, key_group(hash, groups)), (hash, number, group % groups));
        }

        #[test]
        fn pages_are_found_across_gaps(numbers in prop::collection::btree_set(0..40_u64, 0..30)) {
            let pages: Vec<LogPage> = numbers.iter().map(|number| LogPage::new(*number, &[])).collect();
            for number in 0..41 {
                prop_assert_eq!(find_page(&pages, number).map(LogPage::number), numbers.get(&number).copied());
            }
        }

        #[test]
        fn references_outlive_every_compaction(rows in prop::collection::vec((1..200_usize, 0..4_u8), 1..40)) {
            let mut open = OpenPage::default();
            let row = |at: usize| vec![at as u8; rows[at].0];
            let references: Vec<RowRef> = (0..rows.len()).map(|at| open.append(&row(at))).collect();
            let mut page = open.finish().unwrap();
            for round in 1..=rows.iter().map(|(_, rounds)| *rounds).max().unwrap() {
                let is_live = |at: &usize| rows[*at].1 >= round;
                let live: Vec<RowRef> = (0..rows.len()).filter(is_live).map(|at| references[at]).collect();
                page = page.compacted(&live).unwrap();
                for (at, reference) in references.iter().enumerate() {
                    prop_assert_eq!(page.read_row(*reference).ok(), is_live(&at).then(|| row(at)));
                }
            }
        }
    }
}
