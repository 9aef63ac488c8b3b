//! The row log of a table: wide rows are appended once to the pages of their key group, and values keep references to them.
//! docs/internals/adr/0124 has the reasons.
//!
//! A reference never changes. Garbage is found by reading the references of a key group's values (`table/collect.rs`); the count
//! of released rows only decides when.
//!
//! | file | job |
//! |---|---|
//! | `page.rs` | references and pages, and their stored format |
//! | `layers.rs` | the pages of one key group, and which of them a checkpoint has covered |
//! | `summary.rs` | what a checkpoint holds beside the pages |
//! | `spill.rs` | pages on a local disk, and the cache of their rows |
//! | `access.rs` | what an operator does with the rows of one key |
//! | `gather.rs` | turns many rows into columns |

mod access;
mod gather;
mod layers;
pub(super) mod page;
mod spill;
mod summary;

use super::StateError;
use super::store::overflow::Overflow;
use layers::PageLayers;
use page::{LogPage, OpenPage};
use spill::PageSpill;
use std::collections::VecDeque;
use std::ops::Range;

#[cfg(test)]
pub use access::TestRowLog;
pub use access::{GroupRows, SoughtRow};
pub use gather::RowGatherer;
pub use page::{RowRef, StateRow, row_hash};
pub use summary::RowLogSummary;

/// Key groups are collected in turn while this share of all rows is released. Each then has a third of garbage.
const COLLECTED_PERCENT: usize = 20;
/// A key group with less garbage stays as it is, since a checkpoint would have to write all of it.
const COMPACTED_PERCENT_MIN: usize = 15;
/// A page is copied unless it has this share of live rows.
const KEPT_PERCENT_MIN: usize = 88;
/// When pages exceed their memory, one part in so many of it is freed.
const FREED_PART: usize = 16;

#[derive(Default)]
struct GroupLog {
    layers: PageLayers,
    open: OpenPage,
    /// Of the rows that were released since the last collection.
    garbage_bytes: usize,
    /// It is queued for a collection out of turn.
    is_due: bool,
}

impl GroupLog {
    fn row_bytes(&self) -> usize {
        self.layers.row_bytes() + self.open.row_bytes()
    }
}

/// What a capture takes from a row log.
#[derive(Default)]
pub struct FrozenRowLog {
    first_group: u32,
    groups: Vec<PageLayers>,
    pub summary: RowLogSummary,
}

impl FrozenRowLog {
    fn layers(&self, group: u32) -> Option<&PageLayers> {
        self.groups.get(group.checked_sub(self.first_group)? as usize)
    }

    /// All pages of a key group, with those of `stored` that are not loaded yet.
    pub fn pages(&self, group: u32, stored: &[LogPage]) -> Vec<LogPage> {
        let loaded = self.layers(group).into_iter().flat_map(PageLayers::pages);
        let mut pages: Vec<LogPage> = loaded.chain(stored).cloned().collect();
        pages.sort_by_key(LogPage::number);
        pages.dedup_by_key(|page| page.number());
        pages
    }

    /// The pages of a key group that the last complete checkpoint does not have.
    pub fn new_pages(&self, group: u32) -> Vec<LogPage> {
        let layers = self.layers(group).into_iter();
        layers.flat_map(PageLayers::new_pages).cloned().collect()
    }

    pub fn has_new_pages(&self, group: u32) -> bool {
        self.layers(group).is_some_and(|layers| layers.new_bytes() > 0)
    }

    pub fn new_bytes(&self) -> u64 {
        self.groups.iter().map(PageLayers::new_bytes).sum::<usize>() as u64
    }

    /// Whether a key group has lost pages or rows since the last complete checkpoint.
    pub fn is_compacted(&self, group: u32) -> bool {
        self.layers(group).is_some_and(PageLayers::is_compacted)
    }

    pub fn release(&mut self, group: u32) {
        if let Some(layers) = self.groups.get_mut((group - self.first_group) as usize) {
            *layers = PageLayers::default();
        }
    }
}

/// The pages of one table.
pub struct StateRowLog {
    own: Range<u32>,
    /// Empty until the first page, since most tables have none.
    groups: Vec<GroupLog>,
    /// The least number of a new page.
    first_page: u64,
    /// Of the restored checkpoint, until its pages are loaded.
    restored: Option<RowLogSummary>,
    /// Of all key groups.
    row_bytes: usize,
    garbage_bytes: usize,
    /// The key group, counted from the first, whose turn is next.
    next_collected: usize,
    /// Key groups that may have garbage which was not released.
    due: VecDeque<u32>,
    /// Of the pages in memory, and of those in files.
    memory_bytes: usize,
    spilled_bytes: usize,
    spill: PageSpill,
    /// The key group, counted from the first, whose pages are spilled next.
    next_spilled: usize,
    /// The key groups, counted from the first, that may have pages in the former file.
    unmoved: Range<usize>,
}

impl StateRowLog {
    /// An empty one for some key groups.
    pub fn new(own: &Range<u32>) -> Self {
        Self {
            own: own.clone(),
            groups: Vec::new(),
            first_page: 0,
            restored: None,
            row_bytes: 0,
            garbage_bytes: 0,
            next_collected: 0,
            due: VecDeque::new(),
            memory_bytes: 0,
            spilled_bytes: 0,
            spill: PageSpill::default(),
            next_spilled: 0,
            unmoved: 0..0,
        }
    }

    #[inline]
    fn group(&self, group: u32) -> Option<&GroupLog> {
        self.groups.get(group.wrapping_sub(self.own.start) as usize)
    }

    #[inline]
    fn index_of(&mut self, group: u32) -> usize {
        debug_assert!(
            self.own.contains(&group),
            "the key group belongs to another subtask"
        );
        if self.groups.is_empty() {
            self.create_groups();
        }
        (group - self.own.start) as usize
    }

    #[cold]
    fn create_groups(&mut self) {
        self.groups.resize_with(self.own.len(), GroupLog::default);
        self.skip_to(self.first_page);
    }

    fn skip_to(&mut self, page: u64) {
        self.first_page = self.first_page.max(page);
        self.groups.iter_mut().for_each(|log| log.open.skip_to(page));
    }

    /// Changes one key group's pages, and counts their bytes anew.
    fn change<T>(&mut self, index: usize, change: impl FnOnce(&mut PageLayers, &mut PageSpill) -> T) -> T {
        let layers = &mut self.groups[index].layers;
        self.row_bytes -= layers.row_bytes();
        self.memory_bytes -= layers.memory_bytes();
        self.spilled_bytes -= layers.spilled_bytes();
        let changed = change(layers, &mut self.spill);
        self.row_bytes += layers.row_bytes();
        self.memory_bytes += layers.memory_bytes();
        self.spilled_bytes += layers.spilled_bytes();
        changed
    }

    fn change_all(&mut self, change: impl Fn(&mut PageLayers)) {
        for index in 0..self.groups.len() {
            self.change(index, |layers, _| change(layers));
        }
    }

    /// The memory that can be freed by spilling.
    pub fn spillable_bytes(&self) -> usize {
        self.memory_bytes + self.spill.cache_bytes()
    }

    /// About the memory that it takes.
    pub fn bytes(&self) -> usize {
        let directory_bytes = self.spilled_bytes / page::PAGE_BYTES * size_of::<LogPage>();
        self.spillable_bytes() + directory_bytes
    }

    pub fn disk_bytes(&self) -> u64 {
        self.spill.file_bytes()
    }

    /// Inlined, since a reference that is returned in memory waits for the row's copy.
    #[inline(always)]
    pub fn append(&mut self, group: u32, row: &[u8]) -> RowRef {
        let index = self.index_of(group);
        if self.groups[index].open.is_full(row) {
            self.end_page(index);
        }
        self.row_bytes += row.len();
        let appended = self.groups[index].open.append(row);
        // Only pages that have ended can be spilled.
        if row.len() > page::PAGE_BYTES {
            self.end_page(index);
        }
        appended
    }

    #[inline(never)]
    fn end_page(&mut self, index: usize) {
        if let Some(page) = self.groups[index].open.finish() {
            self.row_bytes -= page.row_bytes();
            self.change(index, |layers, _| layers.push(page));
        }
    }

    /// A value no longer has this row. It can be read until the next collection.
    #[inline]
    pub fn release(&mut self, group: u32, row: RowRef) {
        let index = self.index_of(group);
        self.set_garbage(index, self.groups[index].garbage_bytes + row.len as usize);
    }

    #[inline]
    fn set_garbage(&mut self, index: usize, bytes: usize) {
        self.garbage_bytes += bytes;
        self.garbage_bytes -= std::mem::replace(&mut self.groups[index].garbage_bytes, bytes);
    }

    /// Queues a key group for a collection out of turn, if it has rows.
    pub fn make_due(&mut self, group: u32) {
        let log = self.groups.get_mut((group - self.own.start) as usize);
        if let Some(log) = log.filter(|log| !log.is_due && log.row_bytes() > 0) {
            log.is_due = true;
            self.due.push_back(group);
        }
    }

    /// Whether [`Self::take_due`] may return a key group.
    pub fn has_due(&self) -> bool {
        !self.due.is_empty() || self.restored.is_some() || self.is_wasteful(0)
    }

    /// Whether it has too much garbage, even without so many bytes of it.
    fn is_wasteful(&self, freed_bytes: usize) -> bool {
        100 * (self.garbage_bytes - freed_bytes)
            > COLLECTED_PERCENT * self.row_bytes.saturating_sub(freed_bytes)
    }

    /// The restored checkpoint is loaded, so the shares of its garbage are bytes now. The turns go on with the greatest share.
    fn count_restored_garbage(&mut self, summary: &RowLogSummary) {
        let mut percent_max = 0;
        for (index, group) in (0..self.groups.len()).zip(self.own.clone()) {
            let percent = summary.garbage_percent(group);
            let log = &self.groups[index];
            self.set_garbage(index, log.garbage_bytes + log.row_bytes() * percent / 100);
            if percent > percent_max {
                (percent_max, self.next_collected) = (percent, index);
            }
        }
    }

    /// Takes distinct key groups to collect until they have so many bytes. All pages must be loaded.
    pub fn take_due(&mut self, bytes: usize) -> Vec<u32> {
        if let Some(summary) = self.restored.take() {
            self.count_restored_garbage(&summary);
        }
        let (mut taken, mut taken_bytes, mut freed_bytes) = (Vec::new(), 0, 0);
        while taken_bytes < bytes
            && let Some(group) = self.due.pop_front()
        {
            let log = &mut self.groups[(group - self.own.start) as usize];
            log.is_due = false;
            taken_bytes += log.row_bytes();
            taken.push(group);
        }
        if !taken.is_empty() {
            return taken;
        }
        for _ in 0..self.groups.len() {
            if taken_bytes >= bytes || !self.is_wasteful(freed_bytes) {
                break;
            }
            let log = &self.groups[self.next_collected];
            if 100 * log.garbage_bytes > COMPACTED_PERCENT_MIN * log.row_bytes() {
                taken_bytes += log.row_bytes();
                freed_bytes += log.garbage_bytes;
                taken.push(self.own.start + self.next_collected as u32);
            }
            self.next_collected = (self.next_collected + 1) % self.groups.len();
        }
        taken
    }

    /// Drops the rows of a key group that are not among the `live` ones, if they are many. Returns their bytes.
    pub fn collect(&mut self, group: u32, mut live: Vec<RowRef>) -> Result<usize, StateError> {
        let index = self.index_of(group);
        let row_bytes = self.groups[index].row_bytes();
        let live_bytes = |rows: &[RowRef]| rows.iter().map(|row| row.len as usize).sum::<usize>();
        let garbage_bytes = row_bytes.saturating_sub(live_bytes(&live));
        if 100 * garbage_bytes <= COMPACTED_PERCENT_MIN * row_bytes {
            self.set_garbage(index, garbage_bytes);
            return Ok(0);
        }
        self.set_garbage(index, 0);
        self.end_page(index);
        live.sort_unstable_by_key(|row| row.place);
        self.change(index, |layers, spill| {
            let mut kept = Vec::new();
            for rows in live.chunk_by(|a, b| a.page() == b.page()) {
                let page = layers.find(rows[0].page()).ok_or_else(page::missing_row)?;
                if 100 * live_bytes(rows) >= KEPT_PERCENT_MIN * page.row_bytes() {
                    kept.push(page.clone());
                } else if page.is_spilled() {
                    kept.push(spill.write(&page.compacted(rows)?)?);
                } else {
                    kept.push(page.compacted(rows)?);
                }
            }
            layers.replace_all(kept);
            Ok(garbage_bytes)
        })
    }

    /// Whether a row's page is here, and need not be fetched from a checkpoint.
    pub fn has_page(&self, group: u32, row: RowRef) -> bool {
        let log = self.group(group);
        log.is_some_and(|log| log.open.row(row).is_some() || log.layers.find(row.page()).is_some())
    }

    /// A row, if its page is in memory.
    #[inline]
    pub fn row_in_memory(&self, group: u32, row: RowRef) -> Option<&[u8]> {
        let log = self.group(group)?;
        log.open
            .row(row)
            .or_else(|| log.layers.find(row.page())?.row_in_memory(row))
    }

    /// A row whose page is in memory or in a file.
    pub fn row(&mut self, group: u32, row: RowRef) -> Result<&[u8], StateError> {
        let index = self.index_of(group);
        let log = &self.groups[index];
        match log.layers.find(row.page()) {
            Some(page) if page.is_spilled() => self.spill.row(group, page, row),
            Some(page) => page.row_in_memory(row).ok_or_else(page::missing_row),
            None => log.open.row(row).ok_or_else(page::missing_row),
        }
    }

    /// Adds sorted pages of a complete checkpoint, unless it has them.
    pub fn add_confirmed(&mut self, group: u32, pages: Vec<LogPage>) {
        if let Some(last) = pages.last() {
            let index = self.index_of(group);
            self.groups[index].open.skip_to(last.number() + 1);
            self.change(index, |layers, _| layers.add_confirmed(pages));
        }
    }

    /// Drops the pages of a key group, on a standby.
    pub fn clear(&mut self, group: u32) {
        if self.group(group).is_some() {
            let index = self.index_of(group);
            self.change(index, |layers, _| *layers = PageLayers::default());
        }
    }

    /// It shows a restored checkpoint.
    pub fn restored(&mut self, summary: RowLogSummary) {
        self.skip_to(summary.next_page);
        self.restored = Some(summary);
    }

    fn end_pages(&mut self) {
        (0..self.groups.len()).for_each(|index| self.end_page(index));
    }

    /// A barrier has come.
    pub fn seal(&mut self) {
        self.end_pages();
        self.change_all(PageLayers::seal);
    }

    /// The last barrier's checkpoint is complete.
    pub fn confirm(&mut self) {
        self.change_all(PageLayers::confirm);
    }

    /// Goes back to the last complete checkpoint. The numbers of the dropped pages are not used again.
    pub fn roll_back(&mut self) {
        self.end_pages();
        for (index, group) in (0..self.groups.len()).zip(self.own.clone()) {
            let was_compacted = self.groups[index].layers.is_compacted();
            self.change(index, |layers, _| layers.roll_back());
            if was_compacted {
                self.make_due(group);
            }
        }
    }

    /// Its pages as they are now.
    pub fn share(&mut self) -> FrozenRowLog {
        self.end_pages();
        debug_assert_eq!(
            self.row_bytes,
            self.groups.iter().map(GroupLog::row_bytes).sum::<usize>()
        );
        let next_page = self
            .groups
            .iter()
            .map(|log| log.open.number())
            .fold(self.first_page, u64::max);
        let percent_of = |group: u32| {
            let restored = self
                .restored
                .as_ref()
                .map(|summary| summary.garbage_percent(group));
            let released = self
                .group(group)
                .map(|log| 100 * log.garbage_bytes / log.row_bytes().max(1));
            restored.unwrap_or(0) + released.unwrap_or(0)
        };
        FrozenRowLog {
            first_group: self.own.start,
            groups: self.groups.iter().map(|log| log.layers.clone()).collect(),
            summary: RowLogSummary::new(next_page, self.own.clone(), percent_of),
        }
    }

    /// Moves pages to a file until the others and the cache fit. Those that the next checkpoint writes go last.
    pub fn free_memory(&mut self, bytes_max: usize, files: &Overflow) -> Result<(), StateError> {
        let cache_bytes_max = if self.spilled_bytes > 0 { bytes_max / 2 } else { 0 };
        self.spill.set_cache_bytes_max(cache_bytes_max);
        let page_bytes_max = bytes_max - self.spill.cache_bytes().min(cache_bytes_max);
        if self.memory_bytes <= page_bytes_max {
            return Ok(());
        }
        self.spill.open(files)?;
        let (before_bytes, target_bytes) = (self.memory_bytes, page_bytes_max - page_bytes_max / FREED_PART);
        for takes_new in [false, true] {
            for _ in 0..self.groups.len() {
                if self.memory_bytes <= target_bytes {
                    break;
                }
                self.next_spilled = (self.next_spilled + 1) % self.groups.len();
                self.change(self.next_spilled, |layers, spill| {
                    layers.spill(takes_new, |page| spill.write(page))
                })?;
            }
        }
        // Faster than pages come, or the former file would never end.
        self.move_pages(4 * (before_bytes - self.memory_bytes), files)
    }

    /// Whether [`Self::move_pages`] has work.
    pub fn has_sparse_file(&self) -> bool {
        !self.unmoved.is_empty() || self.spill.is_sparse(self.spilled_bytes)
    }

    /// Copies about so many bytes of pages out of a file that has much garbage. The file ends with its last page.
    pub fn move_pages(&mut self, mut bytes: usize, files: &Overflow) -> Result<(), StateError> {
        if self.unmoved.is_empty() && self.spill.is_sparse(self.spilled_bytes) {
            self.spill.replace_file(files)?;
            self.unmoved = 0..self.groups.len();
        }
        while bytes > 0 && !self.unmoved.is_empty() {
            self.change(self.unmoved.start, |layers, spill| {
                layers.replace_spilled(|page| {
                    if bytes == 0 || spill.has(page) {
                        return Ok(None);
                    }
                    bytes = bytes.saturating_sub(page.bytes());
                    spill.write(page).map(Some)
                })
            })?;
            self.unmoved.start += usize::from(bytes > 0);
        }
        if self.unmoved.is_empty() {
            self.spill.forget_former_file();
        }
        Ok(())
    }
}
