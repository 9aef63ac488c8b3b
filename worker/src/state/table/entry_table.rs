//! The hash index of a working set: open addressing with linear probing. Pure.
//!
//! Unlike `hashbrown`, it can prefetch a key's bucket, and it grows without reading the entries. Each of those reads is a
//! cache miss in a large table.

use super::EntryIndex;
use prefetch_index::prefetch_index;

const BUCKETS_MIN: usize = 16;

#[derive(Clone, Copy, Default)]
struct EntryBucket {
    /// 0 if the bucket is empty.
    tag: u32,
    entry: EntryIndex,
}

/// Finds entries by the hashes of their keys. At most half of its buckets are used.
pub(super) struct EntryTable {
    /// A power of two.
    buckets: Vec<EntryBucket>,
    len: usize,
}

/// The lowest bits of a hash are its key group, and stored records are sorted by the highest. Either would cluster.
#[inline]
fn tag_of(hash: u64) -> u32 {
    (hash >> 16) as u32 | 1 << 31
}

impl EntryTable {
    /// The mean memory for one entry.
    pub const BYTES_PER_ENTRY: usize = 3 * size_of::<EntryBucket>();

    pub fn with_capacity(entries: usize) -> Self {
        Self {
            buckets: vec![EntryBucket::default(); (2 * entries).next_power_of_two().max(BUCKETS_MIN)],
            len: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    fn wrap(&self, position: usize) -> usize {
        position & (self.buckets.len() - 1)
    }

    #[inline]
    pub fn prefetch(&self, hash: u64) {
        prefetch_index(&self.buckets, self.wrap(tag_of(hash) as usize));
    }

    #[inline]
    fn position(&self, hash: u64, is_match: impl Fn(EntryIndex) -> bool) -> Option<usize> {
        let tag = tag_of(hash);
        let mut at = self.wrap(tag as usize);
        loop {
            let bucket = self.buckets[at];
            if bucket.tag == tag && is_match(bucket.entry) {
                return Some(at);
            }
            if bucket.tag == 0 {
                return None;
            }
            at = self.wrap(at + 1);
        }
    }

    /// The first entry that may have this hash and that `is_match` accepts.
    #[inline]
    pub fn find(&self, hash: u64, is_match: impl Fn(EntryIndex) -> bool) -> Option<EntryIndex> {
        self.position(hash, is_match).map(|at| self.buckets[at].entry)
    }

    /// Adds an entry that the table does not have.
    #[inline]
    pub fn insert(&mut self, hash: u64, entry: EntryIndex) {
        self.len += 1;
        if 2 * self.len > self.buckets.len() {
            self.grow();
        }
        let tag = tag_of(hash);
        self.put(EntryBucket { tag, entry });
    }

    #[inline]
    fn put(&mut self, bucket: EntryBucket) {
        let mut at = self.wrap(bucket.tag as usize);
        while self.buckets[at].tag != 0 {
            at = self.wrap(at + 1);
        }
        self.buckets[at] = bucket;
    }

    #[cold]
    fn grow(&mut self) {
        let larger = vec![EntryBucket::default(); 2 * self.buckets.len()];
        for bucket in std::mem::replace(&mut self.buckets, larger) {
            if bucket.tag != 0 {
                self.put(bucket);
            }
        }
    }

    /// Later buckets of the cluster move up, so that no tombstone is needed.
    pub fn remove(&mut self, hash: u64, entry: EntryIndex) {
        let Some(mut gap) = self.position(hash, |known| known == entry) else {
            return;
        };
        let mut at = self.wrap(gap + 1);
        while self.buckets[at].tag != 0 {
            let displacement = self.wrap(at.wrapping_sub(self.buckets[at].tag as usize));
            if displacement >= self.wrap(at.wrapping_sub(gap)) {
                self.buckets[gap] = self.buckets[at];
                gap = at;
            }
            at = self.wrap(at + 1);
        }
        self.buckets[gap] = EntryBucket::default();
        self.len -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn it_finds_what_a_set_has(toggled in prop::collection::vec(0u32..40, 0..200), tags in 1u64..30) {
            // Few tags around the table's end: clusters are long, and wrap.
            let hash = |entry: u32| (u64::from(entry) % tags).wrapping_sub(5) << 16;
            let mut table = EntryTable::with_capacity(0);
            let mut model = BTreeSet::new();
            for entry in toggled {
                if model.remove(&entry) {
                    table.remove(hash(entry), entry);
                } else {
                    model.insert(entry);
                    table.insert(hash(entry), entry);
                }
                let found = (0..40).filter_map(|entry| table.find(hash(entry), |known| known == entry));
                prop_assert!(found.eq(model.iter().copied()));
                prop_assert_eq!(table.len(), model.len());
            }
        }
    }
}
