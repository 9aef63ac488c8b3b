//! A join whose input is exhausted ([`holdfast_dataflow::ended_inputs`]). No row will look for the later rows of the other side,
//! so those are not stored. If the join knows all keys of the exhausted input, most rows without a partner skip the table too.

use super::probe::ProbeBatch;
use super::{Join, LEFT, OuterEmission, RIGHT};
use crate::operators::OperatorError;
use arrow::array::BooleanArray;
use arrow::buffer::BooleanBuffer;
use holdfast_dataflow::rows::RowBatch;

/// A filter of 1 MiB passes one in twenty absent keys if it has a million keys.
const FILTER_WORD_BITS: u32 = 17;
/// With so many, about one in 200 other keys passes.
const SET_BITS_PER_WORD_MAX: usize = 4;
/// After a batch from which the filter drops less than a quarter, so many batches are not filtered.
const UNFILTERED_BATCHES: u32 = 32;

/// A Bloom filter of key hashes, with two bits of one word for each.
#[derive(Default)]
struct KeyFilter {
    /// Empty until the first key.
    words: Vec<u64>,
    /// How often it has been halved.
    folds: u32,
}

impl KeyFilter {
    /// The keys of one subtask agree in the bits that choose their key group, so the hash is mixed again.
    #[inline]
    fn place(hash: u64) -> (usize, u64) {
        let mixed = hash.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let word = mixed >> (u64::BITS - FILTER_WORD_BITS);
        (
            word as usize,
            (1 << ((mixed >> 40) & 63)) | (1 << ((mixed >> 34) & 63)),
        )
    }

    fn add(&mut self, hashes: &[u64]) {
        if self.words.is_empty() {
            self.words = vec![0; 1 << FILTER_WORD_BITS];
        }
        for (word, bits) in hashes.iter().copied().map(Self::place) {
            self.words[word >> self.folds] |= bits;
        }
    }

    #[inline]
    fn may_contain(&self, hash: u64) -> bool {
        let (word, bits) = Self::place(hash);
        self.words
            .get(word >> self.folds)
            .is_some_and(|word| word & bits == bits)
    }

    /// Halves it while it stays sparse, so that a filter of few keys fits the processor's cache.
    fn fold(&mut self) {
        let set_bits: usize = self.words.iter().map(|word| word.count_ones() as usize).sum();
        while self.words.len() > 1 && set_bits <= SET_BITS_PER_WORD_MAX * self.words.len() / 2 {
            self.words = self
                .words
                .as_chunks()
                .0
                .iter()
                .map(|[first, second]| first | second)
                .collect();
            self.folds += 1;
        }
    }
}

/// What a join knows of the end of its inputs.
#[derive(Default)]
pub(super) struct JoinEnds {
    /// For each side, whether the other one is exhausted and closing.
    is_unstored: [bool; 2],
    /// The keys of each closing input. A restored join does not know them.
    filters: [Option<KeyFilter>; 2],
    unfiltered_batches: u32,
}

impl JoinEnds {
    /// See [`holdfast_dataflow::graph::JobGraph::closing_inputs`].
    pub fn new(closing_inputs: &[usize]) -> Self {
        Self {
            filters: [LEFT, RIGHT].map(|side| closing_inputs.contains(&side).then(KeyFilter::default)),
            ..Self::default()
        }
    }

    pub fn on_restore(&mut self) {
        self.filters = [None, None];
    }

    pub fn on_closed(&mut self, input: usize) {
        self.is_unstored[1 - input] = true;
        self.filters[1 - input] = None;
        self.filters[input].iter_mut().for_each(KeyFilter::fold);
    }
}

impl Join {
    /// Fills [`Self::keys`] with those of a batch. Returns the batch, perhaps without some rows that can have no effect.
    pub(super) fn keyed(&mut self, side: usize, rows: RowBatch) -> Result<RowBatch, OperatorError> {
        let key_columns = &self.spec.sides[side].keys;
        self.keys.fill(&rows.batch, key_columns)?;
        let ends = &mut self.ends;
        if let Some(filter) = &mut ends.filters[side] {
            filter.add(&self.keys.hashes);
        }
        // The rows of a join by time have times of their own, which would have to be filtered too.
        let needs_partner =
            self.spec.time.is_none() && OuterEmission::of(self.spec.kind, side) != OuterEmission::Unpaired;
        let Some(filter) = ends.filters[1 - side]
            .as_ref()
            .filter(|_| ends.is_unstored[side] && needs_partner)
        else {
            return Ok(rows);
        };
        if ends.unfiltered_batches > 0 {
            ends.unfiltered_batches -= 1;
            return Ok(rows);
        }
        let hashes = &self.keys.hashes;
        let passes = BooleanBuffer::collect_bool(rows.len(), |row| filter.may_contain(hashes[row]));
        if 4 * passes.count_set_bits() > 3 * rows.len() {
            ends.unfiltered_batches = UNFILTERED_BATCHES;
            return Ok(rows);
        }
        let rows = rows.filter(&BooleanArray::new(passes, None))?;
        self.keys.fill(&rows.batch, key_columns)?;
        Ok(rows)
    }

    /// Whether a later row can need this one.
    #[inline]
    pub(super) fn is_needed(&self, probe: &ProbeBatch, row: usize) -> bool {
        if !self.ends.is_unstored[probe.side] {
            return true;
        }
        // A key's first right row spares the next ones a pass over its left rows.
        probe.side == RIGHT && self.tests_existence() && {
            let sides = &self.table.get(probe.slots[row]).sides;
            sides[LEFT].len() > 0 && sides[RIGHT].len() == 0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_common::keygroup::key_hash;

    #[test]
    fn a_folded_filter_has_its_keys_and_few_others() {
        let hashes =
            |keys: std::ops::Range<u32>| Vec::from_iter(keys.map(|key| key_hash(&key.to_le_bytes())));
        let mut filter = KeyFilter::default();
        filter.add(&hashes(0..1000));
        filter.fold();
        assert_eq!(filter.words.len(), 512);
        assert!(hashes(0..1000).into_iter().all(|hash| filter.may_contain(hash)));
        let passed = hashes(1000..11_000)
            .into_iter()
            .filter(|hash| filter.may_contain(*hash));
        assert!(passed.count() < 200);
    }
}
