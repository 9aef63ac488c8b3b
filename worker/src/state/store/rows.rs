//! The store's part in its row log: pages come from the restored checkpoint while it is being loaded, and share the memory
//! with the segments.

use super::{MERGED_BYTES_MAX, RecordStore};
use crate::state::StateError;
use crate::state::crash_points;
use crate::state::row_log::RowRef;
use crate::state::row_log::page::{LogPage, PageKey, page_key};
use holdfast_common::inject::points;

impl RecordStore {
    /// Reads the pages of some rows, each given with its key group, that are only in snapshot storage.
    #[inline]
    pub fn fetch_pages(&mut self, rows: impl Iterator<Item = (u32, RowRef)>) -> Result<(), StateError> {
        if !self.is_loading() {
            return Ok(());
        }
        let missing = rows.filter(|(group, row)| !self.rows.has_page(*group, *row));
        self.fetch_missing(missing.map(|(group, row)| (group, row.page())).collect())
    }

    fn fetch_missing(&mut self, mut pages: Vec<(u32, u64)>) -> Result<(), StateError> {
        if pages.is_empty() {
            return Ok(());
        }
        pages.sort_unstable();
        pages.dedup();
        crash_points::pass_often(points::STATE_LOAD_LOOKUP)?;
        self.storage_lookups += pages.len();
        let key_of = |(group, number): &(u32, u64)| page_key(*number, *group, self.groups);
        let keys: Vec<(u64, PageKey)> = pages.iter().map(key_of).collect();
        let wanted: Vec<(u64, &[u8])> = keys.iter().map(|(hash, key)| (*hash, &key[..])).collect();
        self.guarded(|Self { loader, rows, .. }| match loader {
            Some(loader) => loader.get(&wanted, &mut |at, page, _| {
                let (group, number) = pages[at];
                rows.add_confirmed(group, vec![LogPage::new(number, page)]);
                Ok(())
            }),
            None => Ok(()),
        })
    }

    /// The bytes of a row, wherever its page is.
    #[inline]
    pub fn logged_row(&mut self, group: u32, row: RowRef) -> Result<&[u8], StateError> {
        self.fetch_pages(std::iter::once((group, row)))?;
        let found = self.rows.row(group, row);
        self.is_broken |= found.is_err();
        found
    }

    /// Drops the rows of a key group that are not among the `live` ones, if they are many.
    pub fn collect_rows(&mut self, group: u32, live: Vec<RowRef>) -> Result<(), StateError> {
        let dropped_bytes = self.guarded(|store| store.rows.collect(group, live))?;
        // Other key groups would otherwise keep the runs of a log that shrinks. Half suffices, since the changes of the values
        // that had these rows have earned rewrites too.
        self.expired_bytes += dropped_bytes as u64 / 2;
        self.spill_pages()
    }

    /// Moves pages to the disk until they fit. They may take what the segments leave of their memory, and at least half of it.
    pub fn spill_pages(&mut self) -> Result<(), StateError> {
        let Some(shared_bytes) = self.shared_bytes_max() else {
            return Ok(());
        };
        let bytes_max = shared_bytes - self.bytes.min(shared_bytes / 2);
        self.guarded(|Self { rows, spill, .. }| match spill {
            Some(files) => rows.free_memory(bytes_max, files),
            None => Ok(()),
        })
    }

    /// Moves some pages out of a file that has much garbage.
    pub(super) fn move_pages(&mut self) -> Result<(), StateError> {
        match &self.spill {
            Some(files) => self.rows.move_pages(MERGED_BYTES_MAX, files),
            None => Ok(()),
        }
    }
}
