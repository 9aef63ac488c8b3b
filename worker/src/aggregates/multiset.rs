//! Canonical values with their multiplicities, sorted: the state of MIN and MAX with retractions.

use crate::keys::compare::compare;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::sorted::CountedTree;
use crate::state::table::SmallBytes;

/// A sorted multiset of canonical values.
#[derive(Debug, Clone, Default)]
pub(super) struct Multiset {
    pub(super) values: CountedTree<(SmallBytes, i64)>,
    /// The sum of the multiplicities.
    pub(super) total: i64,
    bytes: usize,
}

impl Multiset {
    fn index_of(&self, value: &[u8]) -> usize {
        self.values
            .partition_point(|(known, _)| compare(known, value).is_lt())
    }

    pub(super) fn contains(&self, value: &[u8]) -> bool {
        let found = self.values.get(self.index_of(value));
        found.is_some_and(|(known, _)| known[..] == *value)
    }

    /// Changes the multiplicity of a value by `step`. True if the value is new, or was removed.
    pub(super) fn change(&mut self, value: &[u8], step: i64) -> bool {
        let index = self.index_of(value);
        match self
            .values
            .get_mut(index)
            .filter(|(known, _)| known[..] == *value)
        {
            Some((_, count)) => {
                *count += step;
                self.total += step;
                if *count > 0 {
                    return false;
                }
                self.values.remove(index);
                self.bytes -= value.len();
            }
            None if step > 0 => {
                self.values.insert(index, (SmallBytes::from_slice(value), step));
                self.total += step;
                self.bytes += value.len();
            }
            None => return false,
        }
        true
    }

    /// Adds the values of another multiset, at the cost of the smaller one.
    pub(super) fn merge(&mut self, mut other: Self) {
        if other.values.len() > self.values.len() {
            std::mem::swap(self, &mut other);
        }
        for (value, count) in other.values.iter() {
            self.change(value, *count);
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.bytes + self.values.len() * size_of::<(SmallBytes, i64)>()
    }

    pub(super) fn encode(&self, out: &mut StateWriter) {
        out.u32(self.values.len() as u32);
        for (value, count) in self.values.iter() {
            out.bytes(value);
            out.i64(*count);
        }
    }

    pub(super) fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let mut multiset = Self::default();
        for _ in 0..from.u32()? {
            let (value, count) = (from.bytes()?, from.i64()?);
            multiset.bytes += value.len();
            multiset.total = multiset.total.saturating_add(count);
            multiset.values.push((SmallBytes::from_slice(value), count));
        }
        Ok(multiset)
    }
}
