//! A *bundle* is the one entry of a spill store that has a split value's head and all its pieces, so that a load costs one
//! lookup. A write merges only the changed records into it. Pure.
//!
//! ```text
//! key    = position (u64, big-endian)  the key of the owner
//! value  = the owner's value  |  MARK  record*                 records are sorted by key
//! ```
//!
//! The *owner* of a piece is its head's key, and every other record is its own owner. The newest record of a key wins, so
//! merging the same records twice does no harm. A spill store does not outlive its process, so this is no stored format.

use crate::keys::compare::{compare, same};
use crate::state::StateError;
use crate::state::capture::VisitRecord;
use crate::state::store::record::{self, RecordIter, StateRecord, hash_of};
use holdfast_common::keygroup::key_hash;

/// Begins a bundle: a time at which every record has expired, then bytes with which no operator's encoding begins.
const MARK: [u8; 16] = *b"\x00\x00\x00\x00\x00\x00\x00\x80\xff\xff\xff\xff\x00\x00\x03\x80";
/// As a record's value, removes the record from its bundle. A tombstone would stay there. No real value is so short.
pub const DELETED: &[u8] = &[0];
const POSITION_BYTES: usize = size_of::<u64>();

/// The key under which a spill store has a record.
#[inline]
pub fn owner_of(hash: u64, key: &[u8]) -> &[u8] {
    match record::piece_of(key) {
        // The key of a blob may look like that of a piece, but does not have the position of what would be its head.
        Some((_, head_key)) if key_hash(head_key) >> 16 == hash >> 16 => head_key,
        _ => key,
    }
}

/// The owner in a spill store's key.
#[inline]
pub fn owner_in(spill_key: &[u8]) -> &[u8] {
    spill_key.get(POSITION_BYTES..).unwrap_or_default()
}

/// The records of an entry, if it is a bundle.
#[inline]
pub fn records_in(entry: &[u8]) -> Option<&[u8]> {
    entry.strip_prefix(&MARK)
}

/// Appends a bundle of keys with their values, which are sorted by key.
pub fn append<'a>(records: impl Iterator<Item = (&'a [u8], &'a [u8])>, out: &mut Vec<u8>) {
    out.extend_from_slice(&MARK);
    for (key, value) in records {
        record::append_bytes(out, key);
        record::append_bytes(out, value);
    }
}

/// The newest records of some versions of an entry, which come oldest first. If `has_oldest`, no earlier version exists.
pub fn merge<'a>(spill_key: &'a [u8], versions: impl Iterator<Item = &'a [u8]>, has_oldest: bool) -> Vec<u8> {
    let mut records: Vec<(&[u8], &[u8])> = Vec::with_capacity(32);
    for version in versions {
        match records_in(version) {
            Some(bundled) => records.extend(record::keys_and_values(bundled)),
            None => records.push((owner_in(spill_key), version)),
        }
    }
    // The sort is stable, so the newest record of each key comes first.
    records.reverse();
    records.sort_by(|a, b| compare(a.0, b.0));
    records.dedup_by(|a, b| same(a.0, b.0));
    records.retain(|(_, value)| !has_oldest || *value != DELETED);
    let record_bytes = records.iter().map(|(key, value)| record::encoded_len(key, value));
    let mut merged = Vec::with_capacity(MARK.len() + record_bytes.sum::<usize>());
    append(records.into_iter(), &mut merged);
    merged
}

/// Turns a spill store's entries, in their order, into records in theirs.
#[derive(Default)]
pub struct Unbundler {
    /// The records of the last position, from its first bundle on. Pieces follow the records of all owners at their position.
    waiting: Vec<u8>,
    position: Vec<u8>,
}

impl Unbundler {
    /// Accepts the next entry, and visits the records that no later entry can precede.
    #[inline]
    pub fn push(&mut self, spill_key: &[u8], entry: &[u8], visit: VisitRecord<'_>) -> Result<(), StateError> {
        if !self.waiting.is_empty() && !spill_key.starts_with(&self.position) {
            self.flush(visit)?;
        }
        let key = owner_in(spill_key);
        if let Some(records) = records_in(entry) {
            self.position.clear();
            self.position
                .extend_from_slice(&spill_key[..spill_key.len() - key.len()]);
            self.waiting.extend_from_slice(records);
            return Ok(());
        }
        let record = StateRecord {
            hash: hash_of(key),
            key,
            value: entry,
        };
        if self.waiting.is_empty() {
            return visit(&record);
        }
        record.append_to(&mut self.waiting);
        Ok(())
    }

    /// Visits the records that wait. It must follow the last entry.
    pub fn flush(&mut self, visit: VisitRecord<'_>) -> Result<(), StateError> {
        let mut records: Vec<StateRecord<'_>> = RecordIter(&self.waiting).collect();
        records.sort_unstable_by_key(|record| record.key);
        for record in records {
            visit(&record)?;
        }
        self.waiting.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    const SPILL_KEY: &[u8] = b"position\x00";

    fn bundle<K: AsRef<[u8]>, V: AsRef<[u8]>>(records: impl IntoIterator<Item = (K, V)>) -> Vec<u8> {
        let records: Vec<(K, V)> = records.into_iter().collect();
        let mut out = Vec::new();
        append(
            records.iter().map(|(key, value)| (key.as_ref(), value.as_ref())),
            &mut out,
        );
        out
    }

    #[test]
    fn the_pieces_of_owners_at_one_position_follow_all_of_them() {
        let entries = [
            ("positionA", b"plain".to_vec()),
            ("positionB", bundle([("B", "head"), ("y", "piece")])),
            ("positionC", b"plain".to_vec()),
            (
                "positionD",
                bundle([("D", "head"), ("x", "piece"), ("z", "piece")]),
            ),
            ("positivea", b"plain".to_vec()),
            ("positiveb", bundle([("b", "head")])),
        ];
        let mut keys = Vec::new();
        let mut visit = |record: &StateRecord<'_>| {
            keys.extend_from_slice(record.key);
            Ok(())
        };
        let mut unbundler = Unbundler::default();
        for (key, entry) in entries {
            unbundler.push(key.as_bytes(), &entry, &mut visit).unwrap();
        }
        unbundler.flush(&mut visit).unwrap();
        assert_eq!(keys, b"ABCDxyzab");
    }

    proptest! {
        #[test]
        fn the_newest_record_wins_whichever_versions_are_merged_first(
            versions in prop::collection::vec(
                prop::collection::btree_map(
                    (0..6_u8).prop_map(|key| vec![key]),
                    prop::sample::select(vec![DELETED.to_vec(), Vec::new(), vec![1; 8], vec![2; 200]]),
                    0..4,
                ),
                2..8,
            ),
            first in 0..8_usize,
            count in 1..8_usize,
        ) {
            let plain = vec![9_u8; 8];
            let mut expected = BTreeMap::from([(vec![0_u8], plain.clone())]);
            expected.extend(versions.iter().flatten().map(|(key, value)| (key.clone(), value.clone())));
            expected.retain(|_, value| value.as_slice() != DELETED);
            let mut bundles: Vec<Vec<u8>> = versions.into_iter().map(bundle).collect();
            let first = first % bundles.len();
            let some = first..bundles.len().min(first + count);
            let partial = merge(SPILL_KEY, bundles[some.clone()].iter().map(Vec::as_slice), false);
            bundles.splice(some, [partial]);
            bundles.insert(0, plain);
            prop_assert_eq!(merge(SPILL_KEY, bundles.iter().map(Vec::as_slice), true), bundle(expected));
        }
    }
}
