//! Collects the results of [`RetractableAccumulator`]s into a column.

use super::list::list_array;
use super::{Accumulator, AggregateCall, RetractableAccumulator};
use crate::keys::canonical::KeyDecoder;
use crate::state::StateError;
use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use holdfast_common::keys::put_null;
use holdfast_dataflow::operator::AggregateFunction;

/// Builds a column with one result for each call of [`Self::push`].
pub struct ResultBuilder<'a> {
    pub(super) call: &'a AggregateCall,
    len: u32,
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
    /// An empty column.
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

    /// Appends a canonical value, or NULL.
    pub(super) fn push_value(&mut self, value: Option<&[u8]>) {
        match value {
            Some(value) => self.values.extend_from_slice(value),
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
            _ => self.numbers.finish(self.call, &(0..self.len).collect::<Vec<_>>()),
        }
    }
}
