//! DISTINCT, which passes each value once to another aggregate.

use super::changes::DISTINCT;
use super::distinct_values::DistinctValues;
use super::family::{ArgumentRow, ColumnarState, Direction, KeyMapping, RetractableState, RowsByKey};
use super::list::lists_of_keys;
use super::registry::unknown_tag;
use super::value_lists::ValueLists;
use super::{AggregateCall, ResultBuilder, RetractableAccumulator};
use crate::keys::column::PhysicalSlice;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::values::changes::{ChangeWriter, Incremental};
use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use prefetch_index::prefetch_index;
use std::slice::from_ref;

/// The distinct values of each key. They are aggregated only when the result is needed.
#[derive(Debug, Clone, Default)]
pub struct DistinctColumn(ValueLists);

impl ColumnarState for DistinctColumn {
    fn resize(&mut self, len: usize) {
        self.0.resize(len);
    }

    fn bytes(&self) -> usize {
        self.0.bytes()
    }

    fn accumulate(&mut self, call: &AggregateCall, rows: &RowsByKey<'_>) -> Result<(), StateError> {
        rows.for_each_canonical(call, |key, value| self.0.add(key, value))
    }

    fn merge(&mut self, _call: &AggregateCall, later: &Self, keys: KeyMapping<'_>) {
        keys.for_each(|source, target| {
            later
                .0
                .in_order(source)
                .for_each(|value| self.0.add(target, value))
        });
    }

    fn encode(&self, key: usize, out: &mut StateWriter) {
        self.0.encode(key, out);
    }

    fn decode(&mut self, key: usize, from: &mut StateReader<'_>) -> Result<(), StateError> {
        for _ in 0..from.u32()? {
            self.0.add(key, from.bytes()?);
        }
        Ok(())
    }

    fn finish(&self, call: &AggregateCall, keys: &[u32]) -> Result<ArrayRef, StateError> {
        if let DataType::List(element) = &call.spec.result {
            return lists_of_keys(&self.0, keys, element);
        }
        let mut inner = call.family().columnar(call);
        inner.resize(keys.len());
        for (index, key) in keys.iter().enumerate() {
            for value in self.0.newest_first(*key as usize) {
                inner.accumulate_value(call, index, value)?;
            }
        }
        inner.finish(call, &(0..keys.len() as u32).collect::<Vec<_>>())
    }
}

/// The values of one group with their multiplicities, and the aggregate of the distinct ones.
#[derive(Debug, Clone)]
#[repr(C)] // For `prefetch`.
pub struct DistinctGroup {
    pub(super) inner: RetractableAccumulator,
    pub(super) seen: DistinctValues,
}

const TAG: u8 = 10;

impl DistinctGroup {
    pub(super) fn new(inner: RetractableAccumulator) -> Self {
        Self {
            seen: DistinctValues::default(),
            inner,
        }
    }
}

/// Reads an encoded [`DistinctGroup`] without building it, and calls `visit` with each value and its multiplicity.
pub(super) fn for_each_stored_value(
    from: &mut StateReader<'_>,
    mut visit: impl FnMut(&[u8], i64) -> Result<(), StateError>,
) -> Result<(), StateError> {
    match from.u8()? {
        TAG => {}
        tag => return Err(unknown_tag(tag)),
    }
    for _ in 0..from.u32()? {
        visit(from.bytes()?, from.i64()?)?;
    }
    RetractableAccumulator::decode(from).map(drop)
}

/// Not inlined, so that `COUNT(DISTINCT)` can be.
#[inline(never)]
fn apply_other(
    inner: &mut RetractableAccumulator,
    call: &AggregateCall,
    row: ArgumentRow<'_>,
    direction: Direction,
    scratch: &mut Vec<u8>,
) -> Result<(), StateError> {
    inner.apply_row(call, row, direction, scratch)
}

/// Not inlined, so that the result of `COUNT(DISTINCT)` can be.
#[inline(never)]
fn push_other_result(
    inner: &RetractableAccumulator,
    results: &mut ResultBuilder<'_>,
) -> Result<(), StateError> {
    inner.push_result(results)
}

impl RetractableState for Box<DistinctGroup> {
    #[inline(always)]
    fn apply(
        &mut self,
        call: &AggregateCall,
        row: ArgumentRow<'_>,
        direction: Direction,
        scratch: &mut Vec<u8>,
    ) -> Result<(), StateError> {
        let is_changed = match row
            .column
            .filter(|column| !column.is_null(row.index))
            .map(|column| &column.lane)
        {
            Some(PhysicalSlice::I64(values)) => self.seen.change_integer(values[row.index], direction.step()),
            _ => {
                let value = row.canonical(scratch).ok_or_else(|| call.state_mismatch())?;
                self.seen.change(value, direction.step())
            }
        };
        match &mut self.inner {
            RetractableAccumulator::Count(count) => {
                count.0 += i64::from(is_changed) * direction.step();
                Ok(())
            }
            _ if !is_changed => Ok(()),
            inner => apply_other(inner, call, row, direction, scratch),
        }
    }

    #[inline(always)]
    fn prefetch(&self) {
        prefetch_index(from_ref(&self.seen.total), 0);
        prefetch_index(from_ref(&self.inner), 0);
    }

    #[inline(always)]
    fn prefetch_value(&self, row: ArgumentRow<'_>) {
        if let Some(PhysicalSlice::I64(values)) = row.values() {
            self.seen.prefetch_integer(values[row.index]);
        }
    }

    fn value_count(&self) -> Option<i64> {
        Some(self.seen.total)
    }

    fn can_retract(&mut self, row: ArgumentRow<'_>, scratch: &mut Vec<u8>) -> bool {
        row.canonical(scratch)
            .is_some_and(|value| self.seen.contains(value))
    }

    /// Costs as much as the smaller state: small sessions may be merged into a large one many times.
    fn merge(&mut self, call: &AggregateCall, mut other: Self) -> Result<(), StateError> {
        let other_is_earlier = other.seen.len() > self.seen.len();
        if other_is_earlier {
            std::mem::swap(self, &mut other);
        }
        let DistinctGroup { seen, inner } = &mut **self;
        match (inner, &other.inner) {
            (RetractableAccumulator::List(list), RetractableAccumulator::List(earlier))
                if other_is_earlier =>
            {
                earlier.iter().for_each(|value| list.remove(value));
                list.prepend(earlier);
            }
            (RetractableAccumulator::List(list), RetractableAccumulator::List(later)) => {
                later
                    .iter()
                    .filter(|value| !seen.contains(value))
                    .for_each(|value| list.push(value));
            }
            (inner, _) => {
                let mut result = Ok(());
                other.seen.for_each_sorted(|value, _| {
                    if result.is_ok() && !seen.contains(value) {
                        result = inner.accumulate_value(call, value);
                    }
                });
                result?;
            }
        }
        other.seen.for_each_sorted(|value, count| {
            seen.change(value, count);
        });
        Ok(())
    }

    #[inline(always)]
    fn push_result(&self, results: &mut ResultBuilder<'_>) -> Result<(), StateError> {
        match &self.inner {
            RetractableAccumulator::Count(count) => count.push_result(results),
            inner => push_other_result(inner, results),
        }
    }

    #[inline(always)]
    fn counted(&self) -> Option<i64> {
        match &self.inner {
            RetractableAccumulator::Count(count) => Some(count.0),
            _ => None,
        }
    }

    fn heap_bytes(&self) -> usize {
        size_of::<DistinctGroup>() + self.seen.heap_bytes() + self.inner.heap_bytes()
    }

    fn list_len(&self) -> usize {
        self.inner.list_len()
    }

    fn encode(&self, out: &mut StateWriter) {
        out.u8(TAG);
        self.seen.encode(out);
        self.inner.encode(out);
    }

    fn decode(tag: u8, from: &mut StateReader<'_>) -> Result<Option<Self>, StateError> {
        if tag != TAG {
            return Ok(None);
        }
        let seen = DistinctValues::decode(from)?;
        let inner = match from.u8()? {
            // Corrupt bytes must not recurse without bound.
            TAG => return Err(unknown_tag(TAG)),
            inner_tag => RetractableAccumulator::decode_tagged(inner_tag, from)?,
        };
        Ok(Some(Box::new(DistinctGroup { seen, inner })))
    }
}

impl Incremental for DistinctGroup {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        self.seen.encode_changes(out);
        self.inner.encode_changes(out);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.seen.apply_changes(from)?;
        match from.u8()? {
            // Corrupt bytes must not recurse without bound.
            DISTINCT => Err(unknown_tag(DISTINCT)),
            inner_tag => self.inner.apply_tagged_changes(inner_tag, from),
        }
    }
}
