//! COUNT.

use super::cells::{CellColumn, CellKind, CellValue, FixedState};
use super::family::{
    AggregateFamily, ArgumentRow, ColumnarState, Direction, KeyMapping, RetractableState, RowsByKey,
    capacity_bytes, map_keys,
};
use super::{Accumulator, AggregateCall, ResultBuilder, RetractableAccumulator};
use crate::keys::column::{PhysicalSlice, PhysicalValues};
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use arrow::array::ArrayRef;

pub(super) struct CountFamily;

impl AggregateFamily for CountFamily {
    fn reads_values(&self) -> bool {
        false
    }

    fn columnar(&self, _call: &AggregateCall) -> Accumulator {
        Accumulator::Count(CountColumn::default())
    }

    fn per_group(&self, _call: &AggregateCall, _retracts: bool) -> RetractableAccumulator {
        RetractableAccumulator::Count(GroupCount::default())
    }
}

/// The count of each key.
#[derive(Debug, Clone, Default)]
pub struct CountColumn(pub(super) Vec<i64>);

impl CountColumn {
    /// The results of all keys, without a copy.
    pub(super) fn into_results(self, call: &AggregateCall) -> Result<ArrayRef, StateError> {
        let valid = vec![true; self.0.len()];
        call.result_column(PhysicalValues::I64(self.0), valid)
    }
}

impl ColumnarState for CountColumn {
    fn resize(&mut self, len: usize) {
        self.0.resize(len, 0);
    }

    fn reserve(&mut self, additional: usize) {
        self.0.reserve(additional);
    }

    fn bytes(&self) -> usize {
        capacity_bytes(&self.0)
    }

    fn accumulate(&mut self, _call: &AggregateCall, rows: &RowsByKey<'_>) -> Result<(), StateError> {
        rows.for_each(|_, key| self.0[key] += 1);
        Ok(())
    }

    fn accumulate_value(
        &mut self,
        _call: &AggregateCall,
        key: usize,
        _value: &[u8],
    ) -> Result<(), StateError> {
        self.0[key] += 1;
        Ok(())
    }

    fn merge(&mut self, _call: &AggregateCall, later: &Self, keys: KeyMapping<'_>) {
        keys.for_each(|source, target| self.0[target] += later.0[source]);
    }

    fn finish(&self, call: &AggregateCall, keys: &[u32]) -> Result<ArrayRef, StateError> {
        let counts = map_keys(keys, |key| self.0[key]);
        call.result_column(PhysicalValues::I64(counts), vec![true; keys.len()])
    }

    fn encode(&self, key: usize, out: &mut StateWriter) {
        out.i64(self.0[key]);
    }

    fn decode(&mut self, key: usize, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.0[key] = from.i64()?;
        Ok(())
    }
}

#[derive(Debug, Clone, Default)]
pub struct GroupCount(pub(super) i64);

const TAG: u8 = 1;

impl FixedState for GroupCount {
    const KIND: CellKind = CellKind::Count;
    const WORDS: usize = 1;

    #[inline(always)]
    fn to_cell(&self) -> CellValue {
        [self.0, 0, 0].into()
    }

    #[inline(always)]
    fn of_cell(cell: CellValue) -> Self {
        Self(cell.words[0])
    }

    fn apply_column(
        _call: &AggregateCall,
        _values: Option<&PhysicalSlice>,
        column: CellColumn<'_, '_>,
    ) -> Result<bool, StateError> {
        let steps = column.steps;
        column.apply(steps, |count: &mut Self, _, step| count.0 += step)
    }

    #[inline(always)]
    fn is_possible(&self, rows: i64) -> bool {
        (0..=rows).contains(&self.0)
    }

    #[inline(always)]
    fn push_all(
        states: impl Iterator<Item = Self>,
        results: &mut ResultBuilder<'_>,
    ) -> Result<(), StateError> {
        let Accumulator::Count(column) = &mut results.numbers else {
            return Err(results.call.state_mismatch());
        };
        column.0.extend(states.map(|count| count.0));
        Ok(())
    }
}

impl RetractableState for GroupCount {
    #[inline(always)]
    fn apply(
        &mut self,
        _call: &AggregateCall,
        _row: ArgumentRow<'_>,
        direction: Direction,
        _scratch: &mut Vec<u8>,
    ) -> Result<(), StateError> {
        self.0 += direction.step();
        Ok(())
    }

    fn accumulate_value(&mut self, _call: &AggregateCall, _value: &[u8]) -> Result<(), StateError> {
        self.0 += 1;
        Ok(())
    }

    fn value_count(&self) -> Option<i64> {
        Some(self.0)
    }

    fn merge(&mut self, _call: &AggregateCall, later: Self) -> Result<(), StateError> {
        self.0 += later.0;
        Ok(())
    }

    #[inline(always)]
    fn push_result(&self, results: &mut ResultBuilder<'_>) -> Result<(), StateError> {
        let Accumulator::Count(column) = &mut results.numbers else {
            return Err(results.call.state_mismatch());
        };
        column.0.push(self.0);
        Ok(())
    }

    #[inline(always)]
    fn counted(&self) -> Option<i64> {
        Some(self.0)
    }

    fn encode(&self, out: &mut StateWriter) {
        out.u8(TAG);
        out.i64(self.0);
    }

    fn decode(tag: u8, from: &mut StateReader<'_>) -> Result<Option<Self>, StateError> {
        Ok(match tag {
            TAG => Some(Self(from.i64()?)),
            _ => None,
        })
    }
}
