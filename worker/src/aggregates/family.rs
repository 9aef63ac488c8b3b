//! The traits that a family of aggregates implements, and the rows that it is given.

use super::{Accumulator, AggregateCall, ResultBuilder, RetractableAccumulator};
use crate::keys::canonical::{KeyField, put_value};
use crate::keys::column::{PhysicalColumn, PhysicalSlice, PhysicalType};
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use arrow::array::ArrayRef;
use arrow::buffer::BooleanBuffer;

/// Aggregate functions that share their state, such as SUM and AVG.
pub(super) trait AggregateFamily {
    /// Whether the argument may have this type.
    fn accepts(&self, _ty: PhysicalType) -> bool {
        true
    }

    /// Whether the result depends on the argument's values, not only on which of them are NULL.
    fn reads_values(&self) -> bool {
        true
    }

    /// Whether rows with a NULL argument are accumulated too.
    fn keeps_nulls(&self) -> bool {
        false
    }

    /// Whether DISTINCT is dropped, because duplicates do not matter.
    fn ignores_distinct(&self) -> bool {
        false
    }

    /// The empty state of many keys, without DISTINCT.
    fn columnar(&self, call: &AggregateCall) -> Accumulator;

    /// The empty state of one group, without DISTINCT. `retracts` says whether the input has retractions.
    fn per_group(&self, call: &AggregateCall, retracts: bool) -> RetractableAccumulator;
}

/// The state of one aggregate for many keys, indexed by the keys' dense numbers.
///
/// The bytes of `encode` are in checkpoints and must never change.
pub(super) trait ColumnarState {
    /// Grows to `len` keys.
    fn resize(&mut self, len: usize);

    /// Reserves memory for results that a [`ResultBuilder`] appends.
    fn reserve(&mut self, _additional: usize) {}

    /// The approximate size in memory.
    fn bytes(&self) -> usize;

    /// Accumulates rows of a batch.
    fn accumulate(&mut self, call: &AggregateCall, rows: &RowsByKey<'_>) -> Result<(), StateError>;

    /// Accumulates one canonical value. DISTINCT calls it.
    fn accumulate_value(
        &mut self,
        call: &AggregateCall,
        _key: usize,
        _value: &[u8],
    ) -> Result<(), StateError> {
        Err(call.state_mismatch())
    }

    /// Merges keys of `later`, whose rows came after these.
    fn merge(&mut self, call: &AggregateCall, later: &Self, keys: KeyMapping<'_>);

    fn finish(&self, call: &AggregateCall, keys: &[u32]) -> Result<ArrayRef, StateError>;

    /// Appends the state of one key.
    fn encode(&self, key: usize, out: &mut StateWriter);

    /// Reads the state of one key, which is empty.
    fn decode(&mut self, key: usize, from: &mut StateReader<'_>) -> Result<(), StateError>;
}

/// The state of one aggregate for one group. Values are kept as canonical bytes, whose order is that of the values.
///
/// The bytes of `encode` are in checkpoints and must never change.
pub(super) trait RetractableState: Sized {
    /// Accumulates or retracts a row. `scratch` is any buffer.
    fn apply(
        &mut self,
        call: &AggregateCall,
        row: ArgumentRow<'_>,
        direction: Direction,
        scratch: &mut Vec<u8>,
    ) -> Result<(), StateError>;

    /// Accumulates one canonical value. DISTINCT calls it.
    fn accumulate_value(&mut self, call: &AggregateCall, _value: &[u8]) -> Result<(), StateError> {
        Err(call.state_mismatch())
    }

    /// How many rows have contributed, if that is known.
    fn value_count(&self) -> Option<i64>;

    /// False if the state shows that the row was never accumulated. It may build an index, and changes no value.
    fn can_retract(&mut self, _row: ArgumentRow<'_>, _scratch: &mut Vec<u8>) -> bool {
        self.value_count().is_none_or(|count| count > 0)
    }

    /// Merges a group whose rows came after these.
    fn merge(&mut self, call: &AggregateCall, later: Self) -> Result<(), StateError>;

    /// Appends the current result.
    fn push_result(&self, results: &mut ResultBuilder<'_>) -> Result<(), StateError>;

    /// The current result, if it is a count.
    #[inline(always)]
    fn counted(&self) -> Option<i64> {
        None
    }

    /// The approximate size in memory, beside `size_of`.
    fn heap_bytes(&self) -> usize {
        0
    }

    /// Asks the processor for the memory that it points to.
    #[inline(always)]
    fn prefetch(&self) {}

    /// Asks the processor for the memory that [`Self::apply`] will need for this row.
    #[inline(always)]
    fn prefetch_value(&self, _row: ArgumentRow<'_>) {}

    /// How many values are kept in the order of their arrival.
    fn list_len(&self) -> usize {
        0
    }

    /// Appends a tag that no other state uses, and then the state.
    fn encode(&self, out: &mut StateWriter);

    /// Reads what follows `tag`. `None`, with nothing read, if the tag belongs to another state.
    fn decode(tag: u8, from: &mut StateReader<'_>) -> Result<Option<Self>, StateError>;
}

/// Whether a row is added to an aggregate or removed from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// An insertion, or the new row of an update.
    Accumulate,
    /// A deletion, or the old row of an update.
    Retract,
}

impl Direction {
    /// The direction of a row that accumulates, or else retracts.
    #[inline]
    #[must_use]
    pub fn of(accumulates: bool) -> Self {
        if accumulates {
            Self::Accumulate
        } else {
            Self::Retract
        }
    }

    /// The change of a count.
    #[inline]
    pub(super) fn step(self) -> i64 {
        match self {
            Self::Accumulate => 1,
            Self::Retract => -1,
        }
    }
}

/// An aggregate's argument in one row.
#[derive(Clone, Copy)]
pub(super) struct ArgumentRow<'a> {
    /// `None` if the aggregate reads no values.
    pub column: Option<&'a PhysicalColumn>,
    pub index: usize,
}

impl<'a> ArgumentRow<'a> {
    #[inline(always)]
    pub(super) fn values(self) -> Option<&'a PhysicalSlice> {
        self.column.map(|column| &column.lane)
    }

    /// The canonical bytes of the value, written to `scratch`.
    #[inline]
    pub(super) fn canonical(self, scratch: &mut Vec<u8>) -> Option<&[u8]> {
        scratch.clear();
        put_value(scratch, self.column?, self.index);
        Some(scratch)
    }
}

/// Rows of a batch with their keys: row `rows[i]` belongs to key `keys[i]`.
pub(super) struct RowsByKey<'a> {
    /// `None` if the aggregate reads no values.
    pub column: Option<&'a PhysicalColumn>,
    /// The rows that the aggregate does not skip; `None` is all.
    pub mask: Option<&'a BooleanBuffer>,
    pub rows: &'a [u32],
    pub keys: &'a [u32],
}

impl RowsByKey<'_> {
    /// The values of all rows of the batch.
    #[inline]
    pub(super) fn values(&self) -> Option<&PhysicalSlice> {
        self.column.map(|column| &column.lane)
    }

    /// Calls `f` with the row and the key of each row that is not skipped.
    #[inline]
    pub(super) fn for_each(&self, mut f: impl FnMut(usize, usize)) {
        let pairs = self.rows.iter().zip(self.keys);
        match self.mask {
            None => pairs.for_each(|(row, key)| f(*row as usize, *key as usize)),
            Some(mask) => pairs
                .filter(|(row, _)| mask.value(**row as usize))
                .for_each(|(row, key)| f(*row as usize, *key as usize)),
        }
    }

    /// Calls `f` with the key and the canonical value of each row that is not skipped.
    pub(super) fn for_each_canonical(
        &self,
        call: &AggregateCall,
        mut f: impl FnMut(usize, &[u8]),
    ) -> Result<(), StateError> {
        let column = self.column.ok_or_else(|| call.argument_mismatch())?;
        let mut value = Vec::new();
        self.for_each(|row, key| {
            value.clear();
            put_value(&mut value, column, row);
            f(key, &value);
        });
        Ok(())
    }
}

/// Which keys are merged: key `first + i` of the source into key `targets[i]`.
#[derive(Clone, Copy)]
pub(super) struct KeyMapping<'a> {
    pub first: usize,
    pub targets: &'a [u32],
}

impl KeyMapping<'_> {
    /// Calls `f` with each source key and its target key.
    #[inline]
    pub(super) fn for_each(self, mut f: impl FnMut(usize, usize)) {
        (self.first..)
            .zip(self.targets)
            .for_each(|(source, target)| f(source, *target as usize));
    }
}

/// `f` of each key.
#[inline]
pub(super) fn map_keys<T>(keys: &[u32], mut f: impl FnMut(usize) -> T) -> Vec<T> {
    keys.iter().map(|key| f(*key as usize)).collect()
}

/// Appends the halves of each pair to two columns, with one check of their capacity.
#[inline(always)]
pub(super) fn extend_both<A, B>(
    first: &mut Vec<A>,
    second: &mut Vec<B>,
    pairs: impl Iterator<Item = (A, B)>,
) {
    let mut both = (std::mem::take(first), std::mem::take(second));
    both.extend(pairs);
    (*first, *second) = both;
}

/// The memory that a column has allocated.
pub(super) fn capacity_bytes<T>(column: &Vec<T>) -> usize {
    column.capacity() * size_of::<T>()
}

/// Decodes a canonical value that must be a float.
pub(super) fn float_value(call: &AggregateCall, value: &[u8]) -> Result<f64, StateError> {
    match call.decode_value(value)? {
        Some(KeyField::F64(value)) => Ok(value),
        _ => Err(call.state_mismatch()),
    }
}
