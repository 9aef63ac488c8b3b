//! The pages of one key group, in the same three parts as its segments (`store/layers.rs`): confirmed, sealed and open. Pure.
//!
//! A part adds pages to the older parts, or replaces them after a compaction. The replaced ones stay for a rollback.

use super::page::{LogPage, find_page};
use crate::state::StateError;
use std::sync::Arc;

const CONFIRMED: usize = 0;
const SEALED: usize = 1;
const OPEN: usize = 2;

#[derive(Debug, Clone, Copy, Default)]
struct PageTotals {
    row_bytes: usize,
    memory_bytes: usize,
    spilled_bytes: usize,
}

impl PageTotals {
    fn add(&mut self, page: &LogPage) {
        self.row_bytes += page.row_bytes();
        match page.is_spilled() {
            true => self.spilled_bytes += page.bytes(),
            false => self.memory_bytes += page.bytes(),
        }
    }
}

#[derive(Debug, Clone, Default)]
struct PagePart {
    /// By number. A capture shares the list until it has written the key group.
    pages: Arc<Vec<LogPage>>,
    totals: PageTotals,
    replaces_older: bool,
}

impl PagePart {
    fn extend(&mut self, pages: impl IntoIterator<Item = LogPage>) {
        let known = Arc::make_mut(&mut self.pages);
        for page in pages {
            let is_last = known.last().is_none_or(|last| last.number() < page.number());
            let place = match is_last {
                true => Err(known.len()),
                false => known.binary_search_by_key(&page.number(), LogPage::number),
            };
            if let Err(at) = place {
                self.totals.add(&page);
                known.insert(at, page);
            }
        }
    }

    fn absorb(&mut self, newer: &mut Self) {
        if newer.replaces_older {
            *self = std::mem::take(newer);
        } else if !newer.pages.is_empty() {
            self.extend(Arc::unwrap_or_clone(std::mem::take(newer).pages));
        }
    }
}

/// The pages of one key group that have ended.
#[derive(Debug, Clone, Default)]
pub struct PageLayers {
    parts: [PagePart; 3],
}

impl PageLayers {
    /// The parts that no compaction has replaced, oldest first.
    #[inline]
    fn current(&self) -> &[PagePart] {
        let first = self.parts.iter().rposition(|part| part.replaces_older);
        &self.parts[first.unwrap_or(CONFIRMED)..]
    }

    #[inline]
    pub fn find(&self, number: u64) -> Option<&LogPage> {
        self.current()
            .iter()
            .find_map(|part| find_page(&part.pages, number))
    }

    /// All of them, by number.
    pub fn pages(&self) -> impl Iterator<Item = &LogPage> {
        self.current().iter().flat_map(|part| part.pages.iter())
    }

    /// Those since the last complete checkpoint, by number, unless it [is compacted](Self::is_compacted).
    pub fn new_pages(&self) -> impl Iterator<Item = &LogPage> {
        self.parts[SEALED..].iter().flat_map(|part| part.pages.iter())
    }

    /// About their size.
    pub fn new_bytes(&self) -> usize {
        let totals = self.parts[SEALED..].iter().map(|part| part.totals);
        totals
            .map(|totals| totals.memory_bytes + totals.spilled_bytes)
            .sum()
    }

    /// Whether it was compacted since the last complete checkpoint.
    pub fn is_compacted(&self) -> bool {
        self.parts[SEALED..].iter().any(|part| part.replaces_older)
    }

    #[inline]
    pub fn row_bytes(&self) -> usize {
        self.current().iter().map(|part| part.totals.row_bytes).sum()
    }

    /// A page that a compaction has kept counts twice until the next checkpoint.
    pub fn memory_bytes(&self) -> usize {
        self.parts.iter().map(|part| part.totals.memory_bytes).sum()
    }

    pub fn spilled_bytes(&self) -> usize {
        self.parts.iter().map(|part| part.totals.spilled_bytes).sum()
    }

    /// Adds the newest page.
    pub fn push(&mut self, page: LogPage) {
        self.parts[OPEN].extend([page]);
    }

    /// Adds pages of a complete checkpoint, unless it has them.
    pub fn add_confirmed(&mut self, pages: Vec<LogPage>) {
        debug_assert!(
            !self.is_compacted(),
            "a key group is compacted before it is loaded"
        );
        self.parts[CONFIRMED].extend(pages);
    }

    /// Only these pages are left.
    pub fn replace_all(&mut self, pages: Vec<LogPage>) {
        let open = &mut self.parts[OPEN];
        *open = PagePart {
            replaces_older: true,
            ..PagePart::default()
        };
        open.extend(pages);
    }

    /// A barrier has come.
    pub fn seal(&mut self) {
        let [_, sealed, open] = &mut self.parts;
        sealed.absorb(open);
    }

    /// The last barrier's checkpoint is complete.
    pub fn confirm(&mut self) {
        let [confirmed, sealed, _] = &mut self.parts;
        confirmed.absorb(sealed);
    }

    /// Goes back to the last complete checkpoint.
    pub fn roll_back(&mut self) {
        self.parts[SEALED..].fill(PagePart::default());
    }

    /// Replaces the confirmed pages in memory by their spilled copies, and the others too if it `takes_new` ones.
    pub fn spill(
        &mut self,
        takes_new: bool,
        mut write: impl FnMut(&LogPage) -> Result<LogPage, StateError>,
    ) -> Result<(), StateError> {
        let last = if takes_new { OPEN } else { CONFIRMED };
        for part in self.parts[..=last]
            .iter_mut()
            .filter(|part| part.totals.memory_bytes > 0)
        {
            // The pages in memory are mostly the last ones.
            let pages = Arc::make_mut(&mut part.pages).iter_mut().rev();
            for page in pages.filter(|page| !page.is_spilled()) {
                *page = write(page)?;
                part.totals.memory_bytes -= page.bytes();
                part.totals.spilled_bytes += page.bytes();
                if part.totals.memory_bytes == 0 {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Replaces those spilled pages for which `copy` returns a spilled copy.
    pub fn replace_spilled(
        &mut self,
        mut copy: impl FnMut(&LogPage) -> Result<Option<LogPage>, StateError>,
    ) -> Result<(), StateError> {
        for part in self.parts.iter_mut().filter(|part| part.totals.spilled_bytes > 0) {
            for page in Arc::make_mut(&mut part.pages)
                .iter_mut()
                .filter(|page| page.is_spilled())
            {
                if let Some(copied) = copy(page)? {
                    *page = copied;
                }
            }
        }
        Ok(())
    }
}
