//! Finds two spellings of a key that the database stores as one value, such as a `uuid` in upper and in lower case. The database
//! keeps no spelling, so the writers remember those of their recent keys. Pure.

use super::plan::StatementPlanner;
use crate::DeclaredType;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The keys of one generation, which take 7 MB. Two generations are kept.
const GENERATION_KEYS_MAX: usize = 200_000;

/// A hash of a key as the database stores it.
type StoredKey = [u64; 2];

/// A change whose key has other spellings.
pub(super) struct SpelledKey {
    pub row: usize,
    /// The first key column that normalises its value.
    pub column: usize,
    stored: StoredKey,
    /// A hash of the key as the job has it.
    spelling: u64,
    is_delete: bool,
}

impl SpelledKey {
    pub(super) fn of(planner: &StatementPlanner<'_>, row: usize) -> Option<Self> {
        let table = planner.table;
        let mut stored = DefaultHasher::new();
        let mut spelling = DefaultHasher::new();
        let mut first_normalized = None;
        for column in table.key.iter().copied() {
            let value = planner.changes.rows.value(row, column).unwrap_or_default();
            // Values of the other declared types have one text each.
            let normalized = match table.columns[column].kind {
                DeclaredType::Text => planner.target.columns[column].data_type.normalize(value),
                _ => None,
            };
            first_normalized = first_normalized.or(normalized.as_ref().map(|_| column));
            normalized
                .as_ref()
                .map_or(value, String::as_bytes)
                .hash(&mut stored);
            value.hash(&mut spelling);
        }
        let column = first_normalized?;
        let first_half = stored.finish();
        stored.write_u8(0);
        Some(Self {
            row,
            column,
            stored: [first_half, stored.finish()],
            spelling: spelling.finish(),
            is_delete: planner.changes.deletes[row],
        })
    }
}

#[derive(Default)]
struct SpellingGenerations {
    current: HashMap<StoredKey, u64>,
    previous: HashMap<StoredKey, u64>,
}

impl SpellingGenerations {
    fn remove(&mut self, key: &StoredKey) -> Option<u64> {
        self.current.remove(key).or_else(|| self.previous.remove(key))
    }

    fn insert(&mut self, key: StoredKey, spelling: u64) {
        if self.current.len() >= GENERATION_KEYS_MAX {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert(key, spelling);
    }
}

/// The spellings of the keys that were written last. The writers of a table can share it.
#[derive(Default)]
pub struct KeySpellings(Mutex<SpellingGenerations>);

impl KeySpellings {
    fn lock(&self) -> MutexGuard<'_, SpellingGenerations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves `keys` for their spellings before a transaction, up to the first that is known in another spelling. Returns for
    /// each reserved key whether it was unknown.
    pub(super) fn reserve(&self, keys: &[SpelledKey]) -> Vec<bool> {
        let mut spellings = self.lock();
        let reserve = |key: &SpelledKey| {
            let known = spellings.remove(&key.stored);
            spellings.insert(key.stored, known.unwrap_or(key.spelling));
            let is_free = known.is_none_or(|known| known == key.spelling);
            is_free.then_some(known.is_none())
        };
        keys.iter().map_while(reserve).collect()
    }

    /// Ends the reservation of `keys`, of which the rows before `committed_end` are committed.
    pub(super) fn settle(&self, keys: &[SpelledKey], were_unknown: &[bool], committed_end: usize) {
        let mut spellings = self.lock();
        for (key, was_unknown) in keys.iter().zip(were_unknown) {
            let is_committed = key.row < committed_end;
            if is_committed || *was_unknown {
                spellings.remove(&key.stored);
            }
            if is_committed && !key.is_delete {
                spellings.insert(key.stored, key.spelling);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Changes of one stored key: a spelling, and whether it is deleted.
    fn changes(changes: &[(u64, bool)]) -> Vec<SpelledKey> {
        let key = |(row, &(spelling, is_delete)): (usize, &(u64, bool))| SpelledKey {
            row,
            column: 0,
            stored: [0, 0],
            spelling,
            is_delete,
        };
        changes.iter().enumerate().map(key).collect()
    }

    #[test]
    fn a_key_is_free_for_another_spelling_only_after_a_committed_delete_or_a_rollback() {
        let spellings = KeySpellings::default();
        let other = changes(&[(2, false)]);
        let keys = changes(&[(1, false), (1, true), (2, false)]);
        let reserved = spellings.reserve(&keys);
        assert_eq!(reserved, [true, false]);
        assert!(spellings.reserve(&other).is_empty());
        spellings.settle(&keys, &reserved, 0);
        assert_eq!(spellings.reserve(&keys), [true, false]);
        spellings.settle(&keys, &reserved, 1);
        assert!(spellings.reserve(&other).is_empty());
        let reserved = spellings.reserve(&keys);
        spellings.settle(&keys, &reserved, 2);
        assert_eq!(spellings.reserve(&other), [true]);
    }
}
