//! Collects the results of [`RetractableAccumulator`]s into a column.

use super::family::{Direction, RetractableState};
use super::list::list_array;
use super::{Accumulator, AggregateArgument, AggregateCall, RetractableAccumulator};
use crate::keys::canonical::KeyDecoder;
use crate::keys::column::PhysicalType;
use crate::state::StateError;
use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use holdfast_common::keys::put_null;
use holdfast_common::short_copy::append;
use holdfast_dataflow::operator::AggregateFunction;

/// A state is prefetched twice this many rows ahead, and what it points to this many.
const ROWS_AHEAD: usize = 12;
/// Rows of a count whose values are prefetched together, so that the waits for their pages overlap.
const COUNTED_TOGETHER: usize = 32;

/// Builds a column with one result for each call of [`Self::push`].
pub struct ResultBuilder<'a> {
    pub(super) call: &'a AggregateCall,
    pub(super) len: u32,
    /// Numeric states, as the keys of a columnar accumulator: their results are computed exactly as those of windows.
    pub(super) numbers: Accumulator,
    /// Other results as canonical values, one after the other.
    values: Vec<u8>,
    /// Where each of these values ends.
    ends: Vec<usize>,
    /// How many of these values each list has.
    list_lengths: Vec<usize>,
}

impl<'a> ResultBuilder<'a> {
    #[must_use]
    pub fn new(call: &'a AggregateCall) -> Self {
        Self {
            call,
            len: 0,
            numbers: call.family().columnar(call),
            values: Vec::new(),
            ends: Vec::new(),
            list_lengths: Vec::new(),
        }
    }

    /// Reserves memory for more numeric results.
    pub fn reserve(&mut self, additional: usize) {
        self.numbers.reserve(additional);
    }

    /// The size of the results that are not numbers.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.values.len()
    }

    /// Appends the accumulator's current result.
    ///
    /// # Errors
    /// If the state belongs to another aggregate.
    #[inline(always)]
    pub fn push(&mut self, accumulator: &RetractableAccumulator) -> Result<(), StateError> {
        self.len += 1;
        accumulator.push_result(self)
    }

    /// [`RetractableAccumulator::accumulate_rows`] for states of one type, so that the loop decides nothing.
    #[inline(never)]
    pub(super) fn push_running<S: RetractableState>(
        &mut self,
        states: &mut [&mut S],
        groups: &[u32],
        argument: &AggregateArgument,
    ) -> Result<(), StateError> {
        let call = self.call;
        let mut scratch = Vec::new();
        self.len += groups.len() as u32;
        if let Accumulator::Count(column) = &mut self.numbers
            && let Some(mut counts) = states
                .iter()
                .map(|state| state.counted())
                .collect::<Option<Vec<_>>>()
        {
            // What each row adds, and then the running sums: no branch depends on a FILTER, and a skipped row reads no state.
            let first = column.0.len();
            column.0.resize(first + groups.len(), 0);
            let results = &mut column.0[first..];
            for rows in argument.selected_rows(groups.len()).chunks(COUNTED_TOGETHER) {
                for &row in rows {
                    states[groups[row] as usize].prefetch_value(argument.unfiltered_row(row));
                }
                for &row in rows {
                    let state = &mut *states[groups[row] as usize];
                    let before = state.counted().unwrap_or(0);
                    state.apply(
                        call,
                        argument.unfiltered_row(row),
                        Direction::Accumulate,
                        &mut scratch,
                    )?;
                    results[row] = state.counted().unwrap_or(0) - before;
                }
            }
            for (result, group) in results.iter_mut().zip(groups) {
                let count = &mut counts[*group as usize];
                *count += *result;
                *result = *count;
            }
            return Ok(());
        }
        let state_at = |row: usize| groups.get(row).map(|group| *group as usize);
        for (row, group) in groups.iter().enumerate() {
            if let Some(later) = state_at(row + 2 * ROWS_AHEAD).and_then(|group| states.get(group)) {
                later.prefetch();
            }
            if let Some(later) = state_at(row + ROWS_AHEAD).and_then(|group| states.get(group)) {
                later.prefetch_value(argument.unfiltered_row(row + ROWS_AHEAD));
            }
            let state = &mut *states[*group as usize];
            if let Some(row) = argument.row(row) {
                state.apply(call, row, Direction::Accumulate, &mut scratch)?;
            }
            state.push_result(self)?;
        }
        Ok(())
    }

    /// Appends a canonical value, or NULL.
    #[inline]
    pub(super) fn push_value(&mut self, value: Option<&[u8]>) {
        match value {
            Some(value) => append(&mut self.values, value),
            None => put_null(&mut self.values),
        }
        self.ends.push(self.values.len());
    }

    /// Makes a list of the last `length` values.
    pub(super) fn end_list(&mut self, length: usize) {
        self.list_lengths.push(length);
    }

    /// The column.
    ///
    /// # Errors
    /// If a result does not fit its type.
    pub fn finish(self) -> Result<ArrayRef, StateError> {
        let starts = std::iter::once(&0).chain(&self.ends);
        let values = starts
            .zip(&self.ends)
            .map(|(start, end)| &self.values[*start..*end]);
        match (&self.call.spec.result, self.call.spec.function) {
            (DataType::List(element), AggregateFunction::List) => {
                list_array(element, values, &self.list_lengths)
            }
            (ty, _) if !self.ends.is_empty() => Ok(KeyDecoder::new([ty.clone()])?.decode(values)?.remove(0)),
            _ => match self.numbers {
                Accumulator::Count(counts) => counts.into_results(self.call),
                Accumulator::ExactSum(sums) => sums.into_results(self.call),
                Accumulator::PickedI64(picked) if self.call.argument_type == Some(PhysicalType::I64) => {
                    picked.into_results(self.call)
                }
                numbers => numbers.finish(self.call, &(0..self.len).collect::<Vec<_>>()),
            },
        }
    }
}
