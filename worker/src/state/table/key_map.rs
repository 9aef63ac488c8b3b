//! A hash map from canonical keys, for what only some entries of a working set have. It has no iterator, so its order decides
//! nothing.

use super::SmallBytes;
use hashbrown::HashTable;
use holdfast_common::keygroup::key_hash;

#[derive(Default)]
pub(super) struct KeyMap<T>(HashTable<(SmallBytes, T)>);

/// The keys of a subtask share the low bits of their hashes, by which the table would choose a bucket.
fn hash_of(key: &[u8]) -> u64 {
    key_hash(key).rotate_right(32)
}

impl<T> KeyMap<T> {
    /// Adds a key that the map does not have.
    pub fn insert(&mut self, key: &SmallBytes, value: T) {
        let hash = hash_of(key);
        debug_assert!(self.0.find(hash, |(known, _)| known == key).is_none());
        self.0
            .insert_unique(hash, (key.clone(), value), |(known, _)| hash_of(known));
    }

    pub fn remove(&mut self, key: &SmallBytes) -> Option<T> {
        let found = self.0.find_entry(hash_of(key), |(known, _)| known == key);
        let ((_, value), _) = found.ok()?.remove();
        Some(value)
    }

    /// Drops the other keys, and frees their memory.
    pub fn retain(&mut self, keeps: impl Fn(&[u8]) -> bool) {
        self.0.retain(|(key, _)| keeps(key));
        self.0.shrink_to_fit(|(known, _)| hash_of(known));
    }
}
