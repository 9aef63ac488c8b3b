//! Changed values of a few key groups, encoded in any order, on their way into one sorted segment for each key group. Pure.

use super::StateError;
use super::bytes::StateWriter;
use super::record::{self, StateRecord, group_at};
use super::segment::Segment;
use prefetch_index::prefetch_index;

/// A record is prefetched this many records ahead, and its description twice as early.
const RECORDS_AHEAD: usize = 8;

/// Where a record's key and value are in [`EncodedChanges::bytes`].
pub(super) struct EncodedChange {
    pub hash: u64,
    pub start: usize,
    pub key_end: usize,
    pub end: usize,
    /// Of the record that it replaces, and its own if it is a tombstone.
    pub obsolete_bytes: usize,
}

/// The buffers serve all passes of a flush, so that they stay in the processor's cache.
#[derive(Default)]
pub(super) struct EncodedChanges {
    /// Each key, followed by its value.
    pub bytes: StateWriter,
    changes: Vec<EncodedChange>,
    /// The position and the index of each change.
    order: Vec<(u64, usize)>,
}

impl EncodedChanges {
    #[inline]
    pub fn push(&mut self, position: u64, change: EncodedChange) {
        self.order.push((position, self.changes.len()));
        self.changes.push(change);
    }

    #[inline(always)]
    fn record(&self, index: usize) -> StateRecord<'_> {
        let change = &self.changes[index];
        StateRecord {
            hash: change.hash,
            key: &self.bytes.out[change.start..change.key_end],
            value: &self.bytes.out[change.key_end..change.end],
        }
    }

    /// Hands each key group's segment to `take`, in the order of the key groups. Nothing is left.
    pub fn drain(
        &mut self,
        mut take: impl FnMut(u32, Segment) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let mut order = std::mem::take(&mut self.order);
        order.sort_unstable_by_key(|(position, _)| *position);
        for same in order
            .chunk_by_mut(|a, b| a.0 == b.0)
            .filter(|same| same.len() > 1)
        {
            same.sort_unstable_by_key(|(_, index)| self.record(*index).key);
        }
        for group in order.chunk_by(|a, b| group_at(a.0) == group_at(b.0)) {
            take(group_at(group[0].0), self.segment(group)?)?;
        }
        order.clear();
        self.order = order;
        self.changes.clear();
        self.bytes.out.clear();
        Ok(())
    }

    fn segment(&self, sorted: &[(u64, usize)]) -> Result<Segment, StateError> {
        let (mut bytes, mut obsolete_bytes) = (0, 0);
        for (nth, (_, index)) in sorted.iter().enumerate() {
            if let Some((_, later)) = sorted.get(nth + 2 * RECORDS_AHEAD) {
                prefetch_index(&self.changes, *later);
            }
            let record = self.record(*index);
            bytes += record::encoded_len(record.key, record.value);
            obsolete_bytes += self.changes[*index].obsolete_bytes;
        }
        let records = sorted.iter().enumerate().map(|(nth, (_, index))| {
            if let Some((_, later)) = sorted.get(nth + RECORDS_AHEAD) {
                prefetch_index(&self.bytes.out, self.changes[*later].start);
                prefetch_index(&self.bytes.out, self.changes[*later].end);
            }
            self.record(*index)
        });
        Ok(Segment::build(records, sorted.len(), bytes)?.with_obsolete_bytes(obsolete_bytes))
    }
}
