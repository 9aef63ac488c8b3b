//! The pages of a row log that memory does not hold. They are appended to a file beside the spill store, which so never sees
//! their rows. Rows that were read from there are cached, since a join may read a few of them all the time.

use super::page::{self, LogPage, RowRef, SpilledPageFile};
use crate::state::StateError;
use crate::state::store::overflow::Overflow;
use hashbrown::HashTable;
use std::sync::Arc;

/// A file is replaced once it has this much garbage, and half as much as its pages take.
const GARBAGE_BYTES_MIN: u64 = if cfg!(test) { 1 << 10 } else { 16 << 20 };

struct CachedRow {
    group: u32,
    row: RowRef,
    /// In the cache's bytes.
    start: usize,
}

/// The hash of a row's place. Equal rows have equal hashes of their own.
fn place_hash(group: u32, row: RowRef) -> u64 {
    let mixed = (row.place ^ u64::from(group) << 48).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ mixed >> 32
}

/// The files of one row log, and the cache of their rows.
#[derive(Default)]
pub struct PageSpill {
    file: Option<Arc<SpilledPageFile>>,
    file_bytes: u64,
    /// Of the former file, while its pages are being moved.
    former_bytes: u64,
    /// The cache is emptied when it is full. Rows that are read often so cost one more read for each filling.
    cached: HashTable<CachedRow>,
    cached_bytes: Vec<u8>,
    cache_bytes_max: usize,
    /// The key group and the number of the page that was read last. Its second row in a row brings all its bytes.
    last_page: Option<(u32, u64)>,
    last_page_bytes: Vec<u8>,
}

impl PageSpill {
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes + self.former_bytes
    }

    pub fn cache_bytes(&self) -> usize {
        self.cached_bytes.len() + 2 * self.cached.len() * size_of::<CachedRow>()
    }

    pub fn set_cache_bytes_max(&mut self, bytes: usize) {
        self.cache_bytes_max = bytes;
    }

    /// Makes the file, unless there is one.
    pub fn open(&mut self, files: &Overflow) -> Result<(), StateError> {
        if self.file.is_none() {
            self.replace_file(files)?;
        }
        Ok(())
    }

    /// Further pages go to a new file.
    pub fn replace_file(&mut self, files: &Overflow) -> Result<(), StateError> {
        self.file = Some(Arc::new(SpilledPageFile(files.new_file()?)));
        self.former_bytes = std::mem::take(&mut self.file_bytes);
        Ok(())
    }

    /// All pages are in the current file.
    pub fn forget_former_file(&mut self) {
        self.former_bytes = 0;
    }

    /// Whether the file should be replaced, of which pages take so many bytes.
    pub fn is_sparse(&self, page_bytes: usize) -> bool {
        let page_bytes = page_bytes as u64;
        self.file_bytes.saturating_sub(page_bytes) > GARBAGE_BYTES_MIN.max(page_bytes / 2)
    }

    /// Whether a page is in the current file.
    pub fn has(&self, page: &LogPage) -> bool {
        self.file.as_ref().is_some_and(|file| page.is_in(file))
    }

    /// Copies a page to the current file.
    pub fn write(&mut self, page: &LogPage) -> Result<LogPage, StateError> {
        let unopened = || StateError::Internal("a page is spilled before its file is open".to_owned());
        let written = page.written_to(self.file.as_ref().ok_or_else(unopened)?)?;
        self.file_bytes += written.bytes() as u64;
        Ok(written)
    }

    /// A row of a spilled page.
    pub fn row(&mut self, group: u32, page: &LogPage, row: RowRef) -> Result<&[u8], StateError> {
        let hash = place_hash(group, row);
        let found = self
            .cached
            .find(hash, |known| (known.group, known.row) == (group, row));
        let start = match found {
            Some(known) => known.start,
            None => {
                if self.cache_bytes() > self.cache_bytes_max {
                    self.cached.clear();
                    self.cached_bytes.clear();
                    self.cached_bytes.shrink_to(2 * self.cache_bytes_max);
                }
                let start = self.cached_bytes.len();
                self.read(group, page, row)?;
                let rehash = |known: &CachedRow| place_hash(known.group, known.row);
                self.cached
                    .insert_unique(hash, CachedRow { group, row, start }, rehash);
                start
            }
        };
        Ok(&self.cached_bytes[start..][..row.len as usize])
    }

    /// Appends a row to the cache's bytes.
    fn read(&mut self, group: u32, page: &LogPage, row: RowRef) -> Result<(), StateError> {
        let is_repeated = self.last_page.replace((group, page.number())) == Some((group, page.number()));
        if !is_repeated {
            self.last_page_bytes = Vec::new();
            self.cached_bytes.append(&mut page.read_row(row)?);
            return Ok(());
        }
        // After a rollback, the page may have rows that its compacted copy has not.
        if page::row_in(&self.last_page_bytes, row).is_none() {
            self.last_page_bytes = page.read()?.into_owned();
        }
        let bytes = page::row_in(&self.last_page_bytes, row).ok_or_else(page::missing_row)?;
        self.cached_bytes.extend_from_slice(bytes);
        Ok(())
    }
}
