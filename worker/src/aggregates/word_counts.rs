//! Multiplicities of 64-bit words: open addressing with linear probing. Pure.
//!
//! Unlike in `hashbrown`, a lookup reads one cache line, and that line can be prefetched. With many groups, each row of
//! `COUNT(DISTINCT)` meets a table that is in no cache.

use prefetch_index::prefetch_index;

const BUCKETS_MIN: usize = 4;

/// The two halves of a product.
#[inline(always)]
pub(super) fn fold(word: u64) -> u64 {
    let product = u128::from(word) * 0x9e37_79b9_7f4a_7c15;
    (product >> 64) as u64 ^ product as u64
}

/// A multiset of words. At most three quarters of its buckets are used.
#[derive(Debug, Clone, Default)]
pub(super) struct WordCounts {
    /// None, or a power of two. An empty one has the count 0.
    buckets: Box<[(u64, i64)]>,
    len: usize,
}

impl WordCounts {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn heap_bytes(&self) -> usize {
        size_of_val(&*self.buckets)
    }

    #[inline(always)]
    fn wrap(&self, position: usize) -> usize {
        position & self.buckets.len().saturating_sub(1)
    }

    #[inline(always)]
    fn first_position(&self, word: u64) -> usize {
        self.wrap(fold(fold(word)) as usize)
    }

    #[inline(always)]
    pub fn prefetch(&self, word: u64) {
        let at = self.first_position(word);
        prefetch_index(&self.buckets, at);
        prefetch_index(&self.buckets, self.wrap(at + 2));
    }

    /// The word's bucket, or the empty one that it would get. There must be buckets.
    #[inline(always)]
    fn position(&self, word: u64) -> usize {
        let mut at = self.first_position(word);
        while (self.buckets[at].0 != word) & (self.buckets[at].1 != 0) {
            at = self.wrap(at + 1);
        }
        at
    }

    pub fn contains(&self, word: u64) -> bool {
        self.len > 0 && self.buckets[self.position(word)].1 != 0
    }

    /// Changes a multiplicity. Returns by how much it has changed, and the number of words.
    #[inline(always)]
    pub fn change(&mut self, word: u64, step: i64) -> (i64, isize) {
        if step <= 0 {
            return self.retract(word, step);
        }
        if 4 * self.len >= 3 * self.buckets.len() {
            self.resize(2 * self.buckets.len());
        }
        let at = self.position(word);
        let count = self.buckets[at].1;
        self.buckets[at] = (word, count + step);
        self.len += usize::from(count == 0);
        (step, isize::from(count == 0))
    }

    fn retract(&mut self, word: u64, step: i64) -> (i64, isize) {
        if !self.contains(word) {
            return (0, 0);
        }
        let mut gap = self.position(word);
        self.buckets[gap].1 += step;
        if self.buckets[gap].1 > 0 {
            return (step, 0);
        }
        // Later buckets of the cluster move up, so that no tombstone is needed.
        let mut at = self.wrap(gap + 1);
        while self.buckets[at].1 != 0 {
            let displacement = self.wrap(at.wrapping_sub(self.first_position(self.buckets[at].0)));
            if displacement >= self.wrap(at.wrapping_sub(gap)) {
                self.buckets[gap] = self.buckets[at];
                gap = at;
            }
            at = self.wrap(at + 1);
        }
        self.buckets[gap] = (0, 0);
        self.len -= 1;
        if self.buckets.len() > 8 * self.len.max(BUCKETS_MIN) {
            self.resize(self.buckets.len() / 4);
        }
        (step, -1)
    }

    #[inline(never)]
    fn resize(&mut self, buckets: usize) {
        let empty = vec![(0, 0); buckets.max(BUCKETS_MIN)].into();
        for (word, count) in used(std::mem::replace(&mut self.buckets, empty).into()) {
            let at = self.position(word);
            self.buckets[at] = (word, count);
        }
    }

    /// The words in ascending order, with their multiplicities.
    pub fn sorted(&self) -> Vec<(u64, i64)> {
        let mut words = used(self.buckets.to_vec());
        words.sort_unstable_by_key(|(word, _)| *word);
        words
    }
}

/// Drops the empty buckets without a branch, which could not be predicted.
fn used(mut buckets: Vec<(u64, i64)>) -> Vec<(u64, i64)> {
    let mut len = 0;
    for at in 0..buckets.len() {
        let bucket = buckets[at];
        buckets[len] = bucket;
        len += usize::from(bucket.1 != 0);
    }
    buckets.truncate(len);
    buckets
}
