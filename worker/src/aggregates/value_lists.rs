//! Byte strings per key, in flat columns: a clone copies a few vectors, however many keys there are.

use crate::keys::interner::Interner;
use crate::state::bytes::StateWriter;
use holdfast_common::keygroup::key_hash;

/// Sets or lists of byte strings by dense key number.
#[derive(Debug, Clone, Default)]
pub(super) struct ValueLists {
    /// Entries of all keys: four bytes of key number, then the value.
    entries: Interner,
    /// By entry: the entry of the same key that came before it, plus one; 0 ends the list.
    before: Vec<u32>,
    /// By key: its newest entry plus one, and how many it has.
    newest: Vec<(u32, u32)>,
    /// Reused from value to value.
    entry: Vec<u8>,
}

impl ValueLists {
    /// Grows to `len` keys.
    pub fn resize(&mut self, len: usize) {
        self.newest.resize(len, (0, 0));
    }

    /// Adds a value to a key, if the key does not have it.
    pub fn add(&mut self, key: usize, value: &[u8]) {
        self.insert(key, key as u32, value);
    }

    /// Adds a value to a key in any case: its entry begins with a number of its own. Not to be mixed with [`Self::add`].
    pub fn push(&mut self, key: usize, value: &[u8]) {
        self.insert(key, self.before.len() as u32, value);
    }

    fn insert(&mut self, key: usize, prefix: u32, value: &[u8]) {
        self.entry.clear();
        self.entry.extend_from_slice(&prefix.to_be_bytes());
        self.entry.extend_from_slice(value);
        if let (number, true) = self.entries.intern(key_hash(&self.entry), &self.entry) {
            let (newest, count) = self.newest[key];
            self.before.push(newest);
            self.newest[key] = (number + 1, count + 1);
        }
    }

    /// How much memory it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.entries.bytes() + 4 * self.before.capacity() + 8 * self.newest.capacity()
    }

    /// How many values a key has.
    #[must_use]
    pub fn count(&self, key: usize) -> u32 {
        self.newest[key].1
    }

    /// Appends the values of one key.
    pub fn encode(&self, key: usize, out: &mut StateWriter) {
        out.u32(self.count(key));
        self.in_order(key).for_each(|value| out.bytes(value));
    }

    /// A key's values in the order of their arrival.
    pub fn in_order(&self, key: usize) -> impl Iterator<Item = &[u8]> {
        self.newest_first(key).collect::<Vec<_>>().into_iter().rev()
    }

    /// A key's values, the newest first.
    pub fn newest_first(&self, key: usize) -> impl Iterator<Item = &[u8]> {
        let mut next = self.newest[key].0;
        std::iter::from_fn(move || {
            let number = next.checked_sub(1)?;
            next = self.before[number as usize];
            Some(&self.entries.get(number)[4..])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_separate_and_duplicates_are_dropped() {
        let mut values = ValueLists::default();
        values.resize(3);
        for (key, value) in [(0, "a"), (2, "a"), (0, "b"), (0, "a"), (2, "")] {
            values.add(key, value.as_bytes());
        }
        let of = |key| values.newest_first(key).map(<[u8]>::to_vec).collect::<Vec<_>>();
        assert_eq!(of(0), [b"b".to_vec(), b"a".to_vec()]);
        assert_eq!(of(1), Vec::<Vec<u8>>::new());
        assert_eq!(of(2), [b"".to_vec(), b"a".to_vec()]);
        assert_eq!([0, 1, 2].map(|k| values.count(k)), [2, 0, 2]);
    }
}
