//! The values of one argument in one group, shared by all `DISTINCT` calls over that argument. Each call has a *lane*: a bit of
//! each value, or a count if rows may be retracted. Pure.
//!
//! A set is a journal of its changes, and a hash table that is derived from it. Only the journal is stored, so a checkpoint
//! copies bytes that are already encoded, and those of earlier checkpoints stay as they are. This is a stored format:
//!
//! ```text
//! set        = form (u8)  number of lanes  the call of each lane  buckets  journal
//! change set = 0 (u8)  set  |  1 (u8)  length of the journal so far  journal
//! journal    = length  record*
//! record     = 2 * lanes + whether a step follows  [step]  value
//! value      = trimmed word  |  length  canonical bytes
//! ```
//!
//! Numbers are LEB128. Words and steps are in zigzag form, and a missing step is 1.

use super::word::{integer_of_word, word_bytes, word_of, word_of_integer};
use super::word_counts::fold;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::values::changes::{ChangeWriter, Incremental, changes_mismatch};
use holdfast_common::keygroup::key_hash;
use holdfast_common::short_copy::append;
use prefetch_index::prefetch_index;
use smallvec::SmallVec;
use std::ops::Range;
use std::slice::from_ref;

/// A bit for each lane of a set.
pub(super) type Lanes = u16;
/// Further calls over the same argument get another set.
pub(super) const LANES_MAX: usize = Lanes::BITS as usize;

const BUCKETS_MIN: usize = 4;
/// What a compacted record is taken to need beside its value. No record needs more than twice as much.
const RECORD_BYTES: usize = 5;
/// A journal with counts is compacted once it has twice the bytes that it needs, and so many more.
const SPARE_JOURNAL_BYTES: usize = 64;
/// The bits of the stored form.
const HAS_WORDS: u8 = 1;
const HAS_COUNTS: u8 = 2;

/// What a set keeps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SetForm {
    /// Whether all values are numbers or times of 64 bits. Otherwise they are canonical bytes.
    pub has_words: bool,
    /// Whether rows may be retracted.
    pub has_counts: bool,
}

/// A value in the form of its set.
#[derive(Clone, Copy)]
pub(super) struct SetValue<'a> {
    /// The value itself, or the hash of its bytes.
    pub word: u64,
    /// Empty in a set of words.
    pub bytes: &'a [u8],
}

impl SetForm {
    /// `None` if a set of this form cannot have the value.
    #[inline]
    pub(super) fn value_of(self, canonical: &[u8]) -> Option<SetValue<'_>> {
        if self.has_words {
            let word = integer_of_word(word_of(canonical)?).cast_unsigned();
            return Some(SetValue { word, bytes: &[] });
        }
        Some(SetValue {
            word: key_hash(canonical),
            bytes: canonical,
        })
    }

    /// The word of a bucket with the count of the first lane.
    #[inline(always)]
    fn first_count(self) -> usize {
        if self.has_words { 1 } else { 2 }
    }
}

/// The distinct values of up to [`LANES_MAX`] calls. The fields that every row needs come first, and take 64 bytes.
#[derive(Debug, Clone, Default)]
#[repr(C)]
pub(super) struct DistinctSet {
    /// Open addressing with linear probing, so that a lookup reads one cache line, which can be prefetched. A bucket begins
    /// with [`SetValue::word`]. The low bits of its second word are the value's lanes, and zero if the bucket is empty. The
    /// high bits of the second and later words are the offset of the value's bytes in the journal, and then its counts.
    buckets: Box<[u64]>,
    journal: StateWriter,
    /// The number of buckets: zero, or a power of two. At most three quarters of them are used.
    capacity: usize,
    /// The number of values.
    len: usize,
    /// The words of one bucket.
    stride: u8,
    form: SetForm,
    /// With counts: about the size of a compacted journal.
    live_bytes: usize,
    /// With counts: their sum in each lane.
    totals: SmallVec<i64, 1>,
    /// How much of the journal earlier change sets have; `None` if the next one must have all of it.
    stored_bytes: Option<usize>,
    /// For each lane, the index of its call among the group's aggregates.
    pub(super) calls: SmallVec<u32, 4>,
}

#[inline(always)]
fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}

#[inline(always)]
fn unzigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}

/// The numbers of the lanes whose bits are set.
#[inline(always)]
fn lane_numbers(mut lanes: Lanes) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lane = (lanes != 0).then_some(lanes.trailing_zeros() as usize);
        lanes &= lanes.wrapping_sub(1);
        lane
    })
}

#[cold]
fn corrupt() -> StateError {
    StateError::Corrupt("corrupt state: the values of DISTINCT are invalid".to_owned())
}

impl DistinctSet {
    /// An empty set with a lane for each call.
    pub(super) fn new(form: SetForm, calls: &[u32]) -> Self {
        debug_assert!((1..=LANES_MAX).contains(&calls.len()));
        let counts = if form.has_counts { calls.len() } else { 0 };
        Self {
            stride: (form.first_count() + counts).max(2) as u8,
            form,
            totals: std::iter::repeat_n(0, counts).collect(),
            calls: calls.iter().copied().collect(),
            ..Self::default()
        }
    }

    pub(super) fn form(&self) -> SetForm {
        self.form
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of_val(&*self.buckets) + self.journal.out.capacity()
    }

    /// Asks the processor for the fields that every row needs.
    #[inline(always)]
    pub(super) fn prefetch(&self) {
        prefetch_index(from_ref(&self.buckets), 0);
        prefetch_index(from_ref(&self.stride), 0);
    }

    /// Asks the processor for the memory that a change of this [`SetValue::word`] needs.
    #[inline(always)]
    pub(super) fn prefetch_value(&self, word: u64) {
        let bucket = self.home(word);
        prefetch_index(&self.buckets, self.start(bucket));
        prefetch_index(&self.buckets, self.start(self.wrap(bucket + 2)));
        prefetch_index(&self.journal.out, self.journal.out.len());
    }

    #[inline(always)]
    fn wrap(&self, bucket: usize) -> usize {
        bucket & self.capacity.saturating_sub(1)
    }

    /// The first bucket in which a word is searched. Other tables of values use the low bits of this hash: filling a growing
    /// table in the order of its own hash takes quadratic time.
    #[inline(always)]
    fn home(&self, word: u64) -> usize {
        self.wrap(fold(fold(word)).rotate_left(32) as usize)
    }

    /// The index of a bucket's first word.
    #[inline(always)]
    fn start(&self, bucket: usize) -> usize {
        bucket * usize::from(self.stride)
    }

    #[inline(always)]
    fn lanes_in(&self, bucket: usize) -> Lanes {
        self.buckets[self.start(bucket) + 1] as Lanes
    }

    /// How many rows of a lane have the bucket's value. It is 1 in a set without counts.
    fn count_in(&self, bucket: usize, lane: usize) -> i64 {
        if !self.form.has_counts {
            return 1;
        }
        (self.buckets[self.start(bucket) + self.form.first_count() + lane] >> Lanes::BITS).cast_signed()
    }

    #[inline]
    fn value_in(&self, bucket: usize) -> SetValue<'_> {
        let start = self.start(bucket);
        let word = self.buckets[start];
        if self.form.has_words {
            return SetValue { word, bytes: &[] };
        }
        let offset = (self.buckets[start + 1] >> Lanes::BITS) as usize;
        let mut from = StateReader::new(&self.journal.out[offset..]);
        let bytes = from.leb128().and_then(|len| from.take(len));
        debug_assert!(bytes.is_ok(), "a bucket names a value of the journal");
        SetValue {
            word,
            bytes: bytes.unwrap_or_default(),
        }
    }

    /// The value's bucket, or the empty one that it would get. There must be buckets.
    #[inline(always)]
    fn find(&self, value: SetValue<'_>) -> usize {
        let mut bucket = self.home(value.word);
        loop {
            let is_empty = self.lanes_in(bucket) == 0;
            let is_candidate = is_empty | (self.buckets[self.start(bucket)] == value.word);
            if is_candidate && (self.form.has_words || is_empty || self.value_in(bucket).bytes == value.bytes)
            {
                return bucket;
            }
            bucket = self.wrap(bucket + 1);
        }
    }

    /// As [`Self::find`], with room for one more value.
    #[inline(always)]
    fn find_with_room(&mut self, value: SetValue<'_>) -> usize {
        if 4 * self.len >= 3 * self.capacity {
            self.resize(2 * self.capacity);
        }
        self.find(value)
    }

    #[inline(never)]
    fn resize(&mut self, capacity_min: usize) {
        let stride = usize::from(self.stride);
        self.capacity = capacity_min.max(BUCKETS_MIN).next_power_of_two();
        let old = std::mem::replace(&mut self.buckets, vec![0; self.capacity * stride].into());
        // A bit for each used bucket: a branch for each could not be predicted.
        for some in old.chunks(LANES_MAX * stride) {
            let buckets = some.chunks_exact(stride).rev();
            let used = buckets.fold(0, |used: Lanes, words| {
                (used << 1) | Lanes::from(words[1] as Lanes != 0)
            });
            for nth in lane_numbers(used) {
                let words = &some[nth * stride..][..stride];
                let mut bucket = self.home(words[0]);
                while self.lanes_in(bucket) != 0 {
                    bucket = self.wrap(bucket + 1);
                }
                let target = &mut self.buckets[bucket * stride..][..stride];
                target[..2].copy_from_slice(&words[..2]);
                if stride > 2 {
                    target[2..].copy_from_slice(&words[2..]);
                }
            }
        }
    }

    /// Empties a bucket. Later buckets of its cluster move up, so that no tombstone is needed.
    fn remove(&mut self, mut gap: usize) {
        let mut bucket = self.wrap(gap + 1);
        while self.lanes_in(bucket) != 0 {
            let home = self.home(self.buckets[self.start(bucket)]);
            if self.wrap(bucket.wrapping_sub(home)) >= self.wrap(bucket.wrapping_sub(gap)) {
                let (words, target) = (self.start(bucket)..self.start(bucket + 1), self.start(gap));
                self.buckets.copy_within(words, target);
                gap = bucket;
            }
            bucket = self.wrap(bucket + 1);
        }
        let words = self.start(gap)..self.start(gap + 1);
        self.buckets[words].fill(0);
        self.len -= 1;
    }

    /// Whether a row with this value in these lanes may be one of a group's `rows` rows.
    #[inline]
    pub(super) fn can_retract(&self, value: SetValue<'_>, lanes: Lanes, rows: i64) -> bool {
        // The group must have a row that each other lane has skipped.
        let mut totals = self.totals.iter().enumerate();
        self.form.has_counts
            && totals.all(|(lane, total)| lanes & (1 << lane) != 0 || *total != rows)
            && (lanes == 0 || self.len > 0 && self.lanes_in(self.find(value)) & lanes == lanes)
    }

    /// Adds `step` rows with a value to some lanes, or retracts one row that [`Self::can_retract`] allows. Returns the lanes
    /// in which the value is new, or from which it is gone.
    #[inline(always)]
    pub(super) fn change(&mut self, value: SetValue<'_>, lanes: Lanes, step: i64) -> Lanes {
        let changed = self.record(value, lanes, step);
        if self.form.has_counts && self.journal.out.len() > 2 * self.live_bytes + SPARE_JOURNAL_BYTES {
            self.compact();
        }
        changed
    }

    /// Appends a change to the journal, unless it changes nothing, and applies it.
    #[inline(always)]
    fn record(&mut self, value: SetValue<'_>, lanes: Lanes, step: i64) -> Lanes {
        let bucket = self.find_with_room(value);
        let (lanes, step) = match self.form.has_counts {
            true => (lanes, step),
            false => (lanes & !self.lanes_in(bucket), 1),
        };
        if lanes == 0 {
            return 0;
        }
        let journal = &mut self.journal;
        // One allocation is enough for the first few values.
        journal.out.reserve(24);
        journal.leb128(2 * usize::from(lanes) + usize::from(step != 1));
        if step != 1 {
            journal.leb128(zigzag(step) as usize);
        }
        let offset = journal.out.len();
        if self.form.has_words {
            journal.trimmed(zigzag(value.word.cast_signed()));
        } else {
            journal.leb128(value.bytes.len());
            append(&mut journal.out, value.bytes);
        }
        let in_journal = offset..journal.out.len();
        self.apply(bucket, value.word, in_journal, lanes, step)
    }

    /// Applies a record to the bucket of its value.
    #[inline(always)]
    fn apply(
        &mut self,
        bucket: usize,
        word: u64,
        in_journal: Range<usize>,
        lanes: Lanes,
        step: i64,
    ) -> Lanes {
        let start = self.start(bucket);
        let before = self.lanes_in(bucket);
        self.buckets[start] = word;
        self.len += usize::from(before == 0);
        if !self.form.has_words && before == 0 {
            self.buckets[start + 1] = (in_journal.start as u64) << Lanes::BITS;
        }
        if !self.form.has_counts {
            self.buckets[start + 1] |= u64::from(lanes);
            return lanes & !before;
        }
        self.count(bucket, in_journal.len(), lanes, step)
    }

    /// The part of [`Self::apply`] for a set with counts.
    #[inline]
    fn count(&mut self, bucket: usize, value_bytes: usize, lanes: Lanes, step: i64) -> Lanes {
        let start = self.start(bucket);
        let before = self.lanes_in(bucket);
        debug_assert!(
            step > 0 || before & lanes == lanes,
            "only a known value is retracted"
        );
        let first_count = start + self.form.first_count();
        let mut after = before & !lanes;
        for lane in lane_numbers(lanes) {
            let count = &mut self.buckets[first_count + lane];
            *count = count.wrapping_add_signed(step << Lanes::BITS);
            after |= Lanes::from(*count >> Lanes::BITS != 0) << lane;
            self.totals[lane] = self.totals[lane].wrapping_add(step);
        }
        self.buckets[start + 1] ^= u64::from(before ^ after);
        let record_bytes = value_bytes + RECORD_BYTES;
        self.live_bytes = (self.live_bytes + after.count_ones() as usize * record_bytes)
            .saturating_sub(before.count_ones() as usize * record_bytes);
        if after == 0 {
            self.remove(bucket);
        }
        before ^ after
    }

    /// Replaces the journal by one record for each value and count, and gives the memory of retracted values back.
    #[inline(never)]
    fn compact(&mut self) {
        let empty = Self::new(self.form, &self.calls);
        let old = std::mem::replace(self, empty);
        self.resize(4 * old.len / 3 + 2);
        self.journal.out.reserve(old.live_bytes + SPARE_JOURNAL_BYTES);
        for bucket in 0..old.capacity {
            let mut lanes = old.lanes_in(bucket);
            while let Some(first) = lane_numbers(lanes).next() {
                let count = old.count_in(bucket, first);
                let alike = lane_numbers(lanes).filter(|lane| old.count_in(bucket, *lane) == count);
                let alike = alike.fold(0, |alike: Lanes, lane| alike | (1 << lane));
                self.record(old.value_in(bucket), alike, count);
                lanes &= !alike;
            }
        }
    }

    /// Calls `visit` with each canonical value of a lane and its count, in no order.
    pub(super) fn for_each(&self, lane: usize, mut visit: impl FnMut(&[u8], i64)) {
        for bucket in (0..self.capacity).filter(|bucket| self.lanes_in(*bucket) & (1 << lane) != 0) {
            let (value, count) = (self.value_in(bucket), self.count_in(bucket, lane));
            match self.form.has_words {
                true => visit(&word_bytes(word_of_integer(value.word.cast_signed())), count),
                false => visit(value.bytes, count),
            }
        }
    }

    /// Appends stored records to the journal, and applies them.
    fn replay(&mut self, records: &[u8]) -> Result<(), StateError> {
        self.journal.out.extend_from_slice(records);
        let end = self.journal.out.len();
        let mut from = StateReader::new(records);
        while from.remaining() > 0 {
            let head = from.leb128()?;
            let step = match head % 2 {
                0 => 1,
                _ => unzigzag(from.leb128()? as u64),
            };
            let offset = end - from.remaining();
            let value = if self.form.has_words {
                let word = unzigzag(from.trimmed()?).cast_unsigned();
                SetValue { word, bytes: &[] }
            } else {
                let len = from.leb128()?;
                self.form.value_of(from.take(len)?).ok_or_else(corrupt)?
            };
            let lanes = (head / 2) as Lanes;
            let bucket = self.find_with_room(value);
            let is_valid_step = match step {
                1 => true,
                -1 => self.form.has_counts && self.lanes_in(bucket) & lanes == lanes,
                _ => self.form.has_counts && step > 0,
            };
            if !is_valid_step || !(1..1 << self.calls.len()).contains(&(head / 2)) {
                return Err(corrupt());
            }
            self.apply(bucket, value.word, offset..end - from.remaining(), lanes, step);
        }
        Ok(())
    }

    fn encode_journal(&self, start: usize, out: &mut StateWriter) {
        out.leb128(self.journal.out.len() - start);
        append(&mut out.out, &self.journal.out[start..]);
    }

    pub(super) fn encode(&self, out: &mut StateWriter) {
        out.u8((u8::from(self.form.has_words) * HAS_WORDS) | (u8::from(self.form.has_counts) * HAS_COUNTS));
        out.leb128(self.calls.len());
        self.calls.iter().for_each(|call| out.leb128(*call as usize));
        out.leb128(self.capacity);
        self.encode_journal(0, out);
    }

    pub(super) fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let bits = from.u8()?;
        let lanes = from.leb128()?;
        if bits > (HAS_WORDS | HAS_COUNTS) || !(1..=LANES_MAX).contains(&lanes) {
            return Err(corrupt());
        }
        let mut calls = [0; LANES_MAX];
        for call in &mut calls[..lanes] {
            *call = u32::try_from(from.leb128()?).map_err(|_| corrupt())?;
        }
        let form = SetForm {
            has_words: bits & HAS_WORDS != 0,
            has_counts: bits & HAS_COUNTS != 0,
        };
        let mut set = Self::new(form, &calls[..lanes]);
        let capacity = from.leb128()?;
        let records = take_journal(from)?;
        if !records.is_empty() {
            // A compacted journal has the order of the hash, so the table must not grow while it is filled.
            set.resize(capacity.min(records.len()));
        }
        set.replay(records)?;
        Ok(set)
    }
}

fn take_journal<'a>(from: &mut StateReader<'a>) -> Result<&'a [u8], StateError> {
    let len = from.leb128()?;
    from.take(len)
}

impl Incremental for DistinctSet {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        let stored = self.stored_bytes.replace(self.journal.out.len());
        let is_partial = out.omits_stored(stored.is_some());
        out.u8(u8::from(is_partial));
        let Some(stored_bytes) = stored.filter(|_| is_partial) else {
            return self.encode(out);
        };
        out.leb128(stored_bytes);
        self.encode_journal(stored_bytes, out);
        out.count_growth(self.journal.out.len() - stored_bytes);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        if from.u8()? == 0 {
            *self = Self::decode(from)?;
        } else if Some(from.leb128()?) == self.stored_bytes {
            self.replay(take_journal(from)?)?;
        } else {
            return Err(changes_mismatch());
        }
        self.stored_bytes = Some(self.journal.out.len());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::aggregates::tests::hex;
    use crate::state::values::changes::replicate;
    use holdfast_common::keys::i64_field;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn set_of(has_words: bool, has_counts: bool, calls: &[u32]) -> DistinctSet {
        let form = SetForm {
            has_words,
            has_counts,
        };
        DistinctSet::new(form, calls)
    }

    fn change(set: &mut DistinctSet, value: i64, lanes: Lanes, step: i64) -> Lanes {
        let canonical = i64_field(value);
        set.change(set.form.value_of(&canonical).unwrap(), lanes, step)
    }

    fn encoded(set: &DistinctSet) -> Vec<u8> {
        let mut out = StateWriter::default();
        set.encode(&mut out);
        out.out
    }

    /// The count of each lane and canonical value.
    fn content(set: &DistinctSet) -> BTreeMap<(usize, Vec<u8>), i64> {
        let mut counts = BTreeMap::new();
        for lane in 0..set.calls.len() {
            set.for_each(lane, |value, count| {
                assert_eq!(counts.insert((lane, value.to_vec()), count), None);
            });
        }
        counts
    }

    proptest! {
        #[test]
        fn behaves_as_a_multiset_for_each_lane(
            has_words: bool,
            has_counts: bool,
            lane_count in prop::sample::select(vec![1, 3, LANES_MAX]),
            values in prop::collection::vec(prop_oneof![-40i64..40, any::<i64>()], 1..60),
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<Lanes>(), any::<bool>()), 0..400),
        ) {
            let calls: Vec<u32> = (0..lane_count as u32).collect();
            let (mut set, mut replica) = (set_of(has_words, has_counts, &calls), DistinctSet::default());
            let mut model = BTreeMap::new();
            for (nth, (value, lanes, retracts)) in changes.into_iter().enumerate() {
                // The test goes on with what the change sets have built.
                if nth % 7 == 0 {
                    replicate(&mut set, &mut replica);
                    std::mem::swap(&mut set, &mut replica);
                }
                let value = *value.get(&values);
                let canonical = i64_field(value);
                let lanes = lanes >> (LANES_MAX - lane_count);
                let is_known = lane_numbers(lanes).all(|lane| model.contains_key(&(lane, canonical.to_vec())));
                let can_retract = set.can_retract(set.form.value_of(&canonical).unwrap(), lanes, i64::MAX);
                prop_assert_eq!(can_retract, has_counts && is_known);
                let step = if retracts && can_retract { -1 } else { 1 };
                let mut changed: Lanes = 0;
                for lane in lane_numbers(lanes) {
                    let key = (lane, canonical.to_vec());
                    let before = model.remove(&key).unwrap_or(0);
                    let after = if has_counts { before + step } else { 1 };
                    model.extend((after > 0).then_some((key, after)));
                    changed |= Lanes::from(before == 0 || after == 0) << lane;
                }
                prop_assert_eq!(change(&mut set, value, lanes, step), changed);
            }
            let decoded = DistinctSet::decode(&mut StateReader::new(&encoded(&set))).unwrap();
            prop_assert_eq!(&decoded.totals[..], &set.totals[..]);
            prop_assert_eq!((decoded.len, decoded.live_bytes), (set.len, set.live_bytes));
            prop_assert_eq!(&content(&decoded), &model);
            prop_assert_eq!(&content(&set), &model);
        }

        #[test]
        fn any_bytes_are_a_usable_set_or_an_error(form in 0u8..4, journal in prop::collection::vec(0u8..9, 0..40)) {
            let stored = [&[form, 2, 0, 1, 4, journal.len() as u8][..], &journal[..]].concat();
            if let Ok(mut set) = DistinctSet::decode(&mut StateReader::new(&stored)) {
                prop_assert_eq!(change(&mut set, i64::MAX, 3, 1), 3);
                prop_assert_eq!(content(&set).get(&(1, i64_field(i64::MAX).to_vec())).copied(), Some(1));
            }
        }
    }

    #[test]
    fn the_stored_bytes_are_those_of_the_format() {
        let mut bits = set_of(true, false, &[2, 5]);
        for (value, lanes) in [(300, 1), (300, 1), (-1, 3), (300, 3)] {
            change(&mut bits, value, lanes, 1);
        }
        assert_eq!(hex(&encoded(&bits)), "01020205040b0202580206010104025802");
        let mut counts = set_of(false, true, &[0]);
        change(&mut counts, 7, 1, 2);
        change(&mut counts, 7, 1, -1);
        let stored = "0201000418030409018000000000000007030109018000000000000007";
        assert_eq!(hex(&encoded(&counts)), stored);
    }

    #[test]
    fn a_change_set_has_only_the_new_values() {
        let (mut set, mut replica) = (set_of(true, false, &[0, 1]), DistinctSet::default());
        for (values, bytes_max) in [(0..10_000, 41_000), (0..10_000, 8), (9_990..10_010, 50)] {
            for value in values {
                change(&mut set, value, 3, 1);
            }
            let bytes = replicate(&mut set, &mut replica);
            assert!(bytes <= bytes_max, "{bytes} bytes");
        }
        assert_eq!(content(&replica).len(), 2 * 10_010);
    }

    #[test]
    fn retracted_values_give_their_memory_back() {
        for has_words in [false, true] {
            let mut set = set_of(has_words, true, &[0, 1]);
            for step in [1, -1] {
                (0..10_000).for_each(|value| assert_eq!(change(&mut set, value, 3, step), 3));
            }
            assert!(set.heap_bytes() < 1500, "{}", set.heap_bytes());
        }
    }
}
