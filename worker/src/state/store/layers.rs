//! The segments of one key group, oldest first, and which of them a checkpoint has covered. Pure.
//!
//! ```text
//! | confirmed                           | sealed                       | open
//! | as of the last complete checkpoint  | up to the last barrier       | since then
//! ```
//!
//! Segments are merged only within one of these parts. A rollback drops the last two, and a checkpoint writes them.

use super::record::StateRecord;
use super::segment::Segment;
use crate::state::StateError;
use crate::state::spill::SpilledCopy;
use holdfast_common::inject::{self, bugs};
use std::ops::Range;
use std::sync::Arc;

/// All segments of a part are merged once so many bytes of them have one obsolete byte.
const BYTES_PER_OBSOLETE: usize = 5;
/// A merge of small segments includes each older one that has at most so many times the size of the newer ones.
const GROWTH: usize = 2;
/// Segments of a part, which a lookup may have to ask, beyond which the small ones are merged. State that only grows is not
/// merged before: asking a segment costs less than copying it.
const PART_SEGMENTS_MAX: usize = 8;

/// Changes that went to the state backend's spill store before a checkpoint covered them.
#[derive(Debug, Clone)]
pub struct Spilled {
    /// Their copy for the checkpoint. Without one, the checkpoint rewrites the key group.
    pub copy: Option<SpilledCopy>,
    pub bytes: usize,
    /// See [`Layers::obsolete_bytes`].
    pub obsolete_bytes: usize,
    pub is_sealed: bool,
}

/// The segments of one key group.
#[derive(Debug, Clone, Default)]
pub struct Layers {
    segments: Vec<Arc<Segment>>,
    /// Where the confirmed ones end.
    confirmed: usize,
    /// Where the sealed ones end.
    sealed: usize,
    /// Oldest first; all are older than the segments.
    pub spilled: Vec<Spilled>,
    /// The spill store has records of this key group, which are older than the segments.
    pub is_spilled: bool,
    /// The restored checkpoint has records that are older than all those, and they are not loaded yet.
    pub is_in_storage: bool,
}

impl Layers {
    pub fn all(&self) -> &[Arc<Segment>] {
        &self.segments
    }

    pub fn confirmed(&self) -> &[Arc<Segment>] {
        &self.segments[..self.confirmed]
    }

    pub fn sealed(&self) -> &[Arc<Segment>] {
        &self.segments[self.confirmed..self.sealed]
    }

    pub fn open(&self) -> &[Arc<Segment>] {
        &self.segments[self.sealed..]
    }

    /// The sealed and the open ones.
    pub fn changes(&self) -> &[Arc<Segment>] {
        &self.segments[self.confirmed..]
    }

    /// Bytes of the records of all changes, spilled ones included.
    pub fn changed_bytes(&self) -> usize {
        let in_memory = self.changes().iter().map(|segment| segment.data().len());
        in_memory
            .chain(self.spilled.iter().map(|spilled| spilled.bytes))
            .sum()
    }

    /// Bytes of the records that all changes replace or delete, and of their tombstones.
    pub fn obsolete_bytes(&self) -> usize {
        let in_memory = self.changes().iter().map(|segment| segment.obsolete_bytes());
        in_memory
            .chain(self.spilled.iter().map(|spilled| spilled.obsolete_bytes))
            .sum()
    }

    /// Whether some of its changes are in the spill store without a copy.
    pub fn must_be_rewritten(&self) -> bool {
        self.spilled.iter().any(|spilled| spilled.copy.is_none())
    }

    /// The memory that the segments take.
    pub fn bytes(&self) -> usize {
        self.segments.iter().map(|segment| segment.bytes()).sum()
    }

    /// The part of it in confirmed ones.
    pub fn confirmed_bytes(&self) -> usize {
        self.confirmed().iter().map(|segment| segment.bytes()).sum()
    }

    /// Adds the newest changes.
    pub fn push_open(&mut self, segment: Segment) {
        self.segments.push(Arc::new(segment));
    }

    /// Adds the changes of a complete checkpoint, where there are no others.
    pub fn push_confirmed(&mut self, segment: Segment) {
        debug_assert!(self.changes().is_empty(), "a standby has no changes of its own");
        self.segments.push(Arc::new(segment));
        self.confirmed += 1;
        self.sealed += 1;
    }

    /// Adds restored records, as the oldest.
    pub fn push_restored(&mut self, segment: Segment) {
        self.segments.insert(0, Arc::new(segment));
        self.confirmed += 1;
        self.sealed += 1;
    }

    /// A barrier has come.
    pub fn seal(&mut self) {
        self.sealed = self.segments.len();
        self.spilled
            .iter_mut()
            .for_each(|spilled| spilled.is_sealed = true);
    }

    /// The last barrier's checkpoint is complete.
    pub fn confirm(&mut self) {
        self.confirmed = self.sealed;
        self.spilled.retain(|spilled| !spilled.is_sealed);
    }

    /// Goes back to the last complete checkpoint.
    pub fn roll_back(&mut self) {
        debug_assert!(self.spilled.is_empty(), "spilled changes cannot be rolled back");
        if inject::bug(bugs::ROLLBACK_KEEPS_CHANGES) {
            self.confirmed = self.sealed;
        }
        self.segments.truncate(self.confirmed);
        self.sealed = self.confirmed;
    }

    /// The oldest segments have been written to the spill store.
    pub fn moved_to_spill_store(&mut self, count: usize) {
        self.segments.drain(..count);
        self.confirmed = self.confirmed.saturating_sub(count);
        self.sealed = self.sealed.saturating_sub(count);
        self.is_spilled = true;
    }

    /// The segments of one part that are due to be merged, or to lose their expired values.
    fn due_in(&self, part: Range<usize>, expired_ms: i64) -> Option<Range<usize>> {
        let (mut newer_bytes, mut obsolete_bytes, mut first) = (0, 0, None);
        for at in part.clone().rev() {
            let segment = &self.segments[at];
            let bytes = segment.data().len();
            let is_surplus =
                part.len() > PART_SEGMENTS_MAX && (at + 2 == part.end || bytes <= newer_bytes * GROWTH);
            let frees_much = at == part.start && obsolete_bytes * BYTES_PER_OBSOLETE > bytes + newer_bytes;
            if is_surplus || frees_much || segment.is_half_expired(expired_ms) {
                first = Some(at);
            }
            newer_bytes += bytes;
            obsolete_bytes += segment.obsolete_bytes();
        }
        first.map(|first| first..part.end)
    }

    /// The newest first.
    fn parts(&self) -> impl Iterator<Item = Range<usize>> {
        [
            self.sealed..self.segments.len(),
            self.confirmed..self.sealed,
            0..self.confirmed,
        ]
        .into_iter()
    }

    /// Segments that are due to be merged.
    pub fn due(&self, expired_ms: i64) -> Option<Range<usize>> {
        self.parts().find_map(|part| self.due_in(part, expired_ms))
    }

    /// The two segments that are cheapest to merge.
    pub fn smallest_pair(&self) -> Option<Range<usize>> {
        let pairs = self
            .parts()
            .flat_map(|part| part.skip(1).map(|second| second - 1..second + 1));
        pairs.min_by_key(|pair| {
            let segments = self.segments[pair.clone()].iter();
            segments.map(|segment| segment.data().len()).sum::<usize>()
        })
    }

    /// Merges some segments of one part. Returns the bytes of the values that had expired. If values `may_outlive` their TTL,
    /// an expired one leaves a tombstone.
    ///
    /// # Errors
    /// If the key group is too large.
    pub fn merge(
        &mut self,
        due: Range<usize>,
        expired_ms: i64,
        may_outlive: bool,
    ) -> Result<u64, StateError> {
        debug_assert!(
            self.parts()
                .any(|part| part.start <= due.start && due.end <= part.end),
            "a merge crosses a barrier"
        );
        // A tombstone stays while there may be an older record. The confirmed segments show the last checkpoint, so one that
        // the next checkpoint needs stays too.
        let older = &self.segments[..due.start];
        let hides_record = |tombstone: &StateRecord<'_>| {
            let has_key = |segment: &Arc<Segment>| segment.get(tombstone.hash, tombstone.key).is_some();
            self.is_spilled || self.is_in_storage || older.iter().any(has_key)
        };
        let mut expired_bytes = 0;
        let merged = Segment::merge(&self.segments[due.clone()], |record| {
            if record.is_expired(expired_ms) {
                expired_bytes += (record.key.len() + record.value.len()) as u64;
                return (may_outlive && hides_record(&record)).then(|| record.tombstone());
            }
            (!record.is_tombstone() || hides_record(&record)).then_some(record)
        })?;
        let merged = (!merged.data().is_empty()).then(|| Arc::new(merged));
        let removed = due.len() - usize::from(merged.is_some());
        for end in [&mut self.confirmed, &mut self.sealed] {
            if *end >= due.end {
                *end -= removed;
            }
        }
        self.segments.splice(due, merged);
        Ok(expired_bytes)
    }
}
