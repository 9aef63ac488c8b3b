//! A vector that grows by pages, so that growing never copies its items or holds them twice.

/// Items of a page.
const PAGE: usize = 256;

/// An append-only vector in pages of fixed size.
pub struct Pages<T> {
    pages: Vec<Vec<T>>,
}

impl<T> Default for Pages<T> {
    fn default() -> Self {
        Self { pages: Vec::new() }
    }
}

impl<T> Pages<T> {
    pub fn len(&self) -> u32 {
        let last = self.pages.last();
        last.map_or(0, |last| (self.pages.len() - 1) * PAGE + last.len()) as u32
    }

    #[inline]
    pub fn get(&self, at: u32) -> &T {
        &self.pages[at as usize / PAGE][at as usize % PAGE]
    }

    #[inline]
    pub fn get_mut(&mut self, at: u32) -> &mut T {
        &mut self.pages[at as usize / PAGE][at as usize % PAGE]
    }

    /// Appends an item and returns its index.
    #[inline(always)]
    pub fn push(&mut self, item: T) -> u32 {
        let at = self.len();
        if (at as usize).is_multiple_of(PAGE) {
            self.pages.push(Vec::with_capacity(PAGE));
        }
        self.pages[at as usize / PAGE].push(item);
        at
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.pages.iter_mut().flatten()
    }

    pub fn into_pages(self) -> impl Iterator<Item = Vec<T>> {
        self.pages.into_iter()
    }

    /// All items. Each page is freed once its items are taken.
    pub fn into_items(self) -> impl Iterator<Item = T> {
        self.into_pages().flatten()
    }
}
