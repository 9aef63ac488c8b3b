//! A vector that is captured in no time: it shares its pages, and copies one when it changes while a capture still has it.

use std::sync::Arc;

/// Items of a page. A change after a capture copies this many.
const PAGE: usize = 256;

/// See the module.
pub struct Pages<T> {
    pages: Vec<Page<T>>,
}

/// Has its items in one of the two places. `Arc::make_mut` would cost an atomic operation for every change.
struct Page<T> {
    own: Vec<T>,
    shared: Option<Arc<Vec<T>>>,
}

/// The items at one moment.
pub struct Shared<T>(Vec<Arc<Vec<T>>>);

impl<T> Default for Pages<T> {
    fn default() -> Self {
        Self { pages: Vec::new() }
    }
}

impl<T: Clone> Page<T> {
    #[inline]
    fn items(&self) -> &[T] {
        self.shared.as_deref().unwrap_or(&self.own)
    }

    #[inline]
    fn items_mut(&mut self) -> &mut Vec<T> {
        if self.shared.is_some() {
            self.take_back();
        }
        &mut self.own
    }

    #[cold]
    fn take_back(&mut self) {
        self.own = self.shared.take().map(Arc::unwrap_or_clone).unwrap_or_default();
    }
}

impl<T: Clone> Pages<T> {
    pub fn len(&self) -> u32 {
        let last = self.pages.last();
        last.map_or(0, |last| (self.pages.len() - 1) * PAGE + last.items().len()) as u32
    }

    #[inline]
    pub fn get(&self, at: u32) -> &T {
        &self.pages[at as usize / PAGE].items()[at as usize % PAGE]
    }

    #[inline]
    pub fn get_mut(&mut self, at: u32) -> &mut T {
        &mut self.pages[at as usize / PAGE].items_mut()[at as usize % PAGE]
    }

    /// Appends an item; the answer is its place.
    pub fn push(&mut self, item: T) -> u32 {
        let at = self.len();
        if (at as usize).is_multiple_of(PAGE) {
            let own = Vec::with_capacity(PAGE);
            self.pages.push(Page { own, shared: None });
        }
        self.pages[at as usize / PAGE].items_mut().push(item);
        at
    }

    pub fn share(&mut self) -> Shared<T> {
        let share = |Page { own, shared }: &mut Page<T>| {
            shared
                .get_or_insert_with(|| Arc::new(std::mem::take(own)))
                .clone()
        };
        Shared(self.pages.iter_mut().map(share).collect())
    }
}

impl<T> Shared<T> {
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().flat_map(|page| page.iter())
    }
}
