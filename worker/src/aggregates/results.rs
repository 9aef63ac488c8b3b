//! The results that a running aggregate has at some moments, collected into a column.

use super::accumulator::{Accumulator, AggregateCall};
use super::moments::Moments;
use super::running::{RetractableAccumulator, is_nan, misfit};
use crate::keys::canonical::KeyDecoder;
use crate::state::StateError;
use arrow::array::{ArrayRef, ListArray};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::DataType;
use holdfast_common::keys::put_null;
use holdfast_dataflow::operator::AggregateFunction;
use std::sync::Arc;

/// See the module.
pub struct ResultBuilder<'a> {
    plan: &'a AggregateCall,
    len: u32,
    /// Numbers get their types as those of windows do.
    numbers: Accumulator,
    /// Other values, canonical and one after the other, and where each ends.
    values: Vec<u8>,
    ends: Vec<usize>,
    /// How many of them each list has.
    lengths: Vec<usize>,
}

impl<'a> ResultBuilder<'a> {
    /// None yet.
    #[must_use]
    pub fn new(plan: &'a AggregateCall) -> Self {
        Self {
            plan,
            len: 0,
            numbers: plan.plain(),
            values: Vec::new(),
            ends: Vec::new(),
            lengths: Vec::new(),
        }
    }

    /// Makes room for so many more numbers.
    pub fn reserve(&mut self, more: usize) {
        match &mut self.numbers {
            Accumulator::Count(counts) => counts.reserve(more),
            Accumulator::SumExact(sums, counts) => {
                sums.reserve(more);
                counts.reserve(more);
            }
            Accumulator::SumFloat(sums, counts) => {
                sums.reserve(more);
                counts.reserve(more);
            }
            Accumulator::I64(values, seen) => {
                values.reserve(more);
                seen.reserve(more);
            }
            _ => {}
        }
    }

    /// Bytes of the values so far, without numbers.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.values.len()
    }

    /// Adds the result as it is now.
    ///
    /// # Errors
    /// If the state is of another kind than the plan.
    #[inline(always)]
    pub fn push(&mut self, running: &RetractableAccumulator) -> Result<(), StateError> {
        self.len += 1;
        let running = match running {
            RetractableAccumulator::Distinct(both) => &both.1,
            plain => plain,
        };
        match (running, &mut self.numbers) {
            (RetractableAccumulator::Count(count), Accumulator::Count(counts)) => counts.push(*count),
            (RetractableAccumulator::Exact(sum, count), Accumulator::SumExact(sums, counts)) => {
                sums.push(*sum);
                counts.push(*count);
            }
            (RetractableAccumulator::Float(sum, count), Accumulator::SumFloat(sums, counts)) => {
                sums.push(*sum);
                counts.push(*count);
            }
            (RetractableAccumulator::Moments(moments), Accumulator::Moments(all)) => all.push(*moments),
            (RetractableAccumulator::Number(value), Accumulator::I64(values, seen)) => {
                values.push(value.unwrap_or_default());
                seen.push(value.is_some());
            }
            (RetractableAccumulator::NonFinite(both), Accumulator::SumFloat(sums, counts)) => {
                sums.push(both.0.sum());
                counts.push(both.0.total());
            }
            (RetractableAccumulator::NonFinite(both), Accumulator::Moments(all)) => all.push(Moments {
                count: both.0.total(),
                mean: f64::NAN,
                squares: f64::NAN,
            }),
            _ => return self.push_values(running),
        }
        Ok(())
    }

    fn push_values(&mut self, running: &RetractableAccumulator) -> Result<(), StateError> {
        use AggregateFunction as F;
        let one = match (running, self.plan.spec.function) {
            (RetractableAccumulator::One(value), _) => Some(&value[..]).filter(|value| !value.is_empty()),
            (RetractableAccumulator::Ordered(bag), F::Min) => bag.values.get(0).map(|(value, _)| &value[..]),
            (RetractableAccumulator::Ordered(bag), F::Max) => {
                // NaN sorts last, but is the MAX only where there is nothing else.
                let greatest = match bag.values.last() {
                    Some((last, _)) if is_nan(self.plan, last) => {
                        bag.values.get(bag.values.len().saturating_sub(2))
                    }
                    last => last,
                };
                greatest.map(|(value, _)| &value[..])
            }
            (RetractableAccumulator::Arrivals(all), F::First) => all.get(0).map(|value| &value[..]),
            (RetractableAccumulator::Arrivals(all), F::Last) => all.last().map(|value| &value[..]),
            (RetractableAccumulator::Arrivals(all), F::List) => {
                all.iter().for_each(|value| self.put(Some(value)));
                self.lengths.push(all.len());
                return Ok(());
            }
            _ => return Err(misfit(self.plan)),
        };
        self.put(one);
        Ok(())
    }

    fn put(&mut self, value: Option<&[u8]>) {
        match value {
            Some(value) => self.values.extend_from_slice(value),
            None => put_null(&mut self.values),
        }
        self.ends.push(self.values.len());
    }

    /// The column.
    ///
    /// # Errors
    /// If a result does not fit its type.
    pub fn finish(self) -> Result<ArrayRef, StateError> {
        let values = |ty: &DataType| {
            let firsts = std::iter::once(&0).chain(&self.ends);
            let values = firsts
                .zip(&self.ends)
                .map(|(first, end)| &self.values[*first..*end]);
            Ok::<_, StateError>(KeyDecoder::new([ty.clone()])?.decode(values)?.remove(0))
        };
        match (&self.plan.spec.result, self.plan.spec.function) {
            (DataType::List(element), AggregateFunction::List) => {
                let valid = self.lengths.iter().map(|length| *length > 0).collect();
                let offsets = OffsetBuffer::from_lengths(self.lengths.iter().copied());
                let elements = values(element.data_type())?;
                Ok(Arc::new(ListArray::try_new(
                    element.clone(),
                    offsets,
                    elements,
                    Some(valid),
                )?))
            }
            (ty, _) if !self.ends.is_empty() => values(ty),
            _ => self
                .plan
                .finish(&self.numbers, &(0..self.len).collect::<Vec<_>>()),
        }
    }
}
