//! Whether a group can hold a row that is retracted. Aggregates do not keep their rows, so this is a necessary condition: it
//! rejects every retraction that would leave a state which no rows could have produced.

use super::accumulator::AggregateArgument;
use super::exact::OVERFLOWN;
use super::running::RetractableAccumulator;
use crate::keys::canonical::put_value;
use crate::keys::column::{PhysicalColumn, PhysicalSlice};

/// Whether `row` of a batch may be one of the `rows` rows of a group with these aggregates. `scratch` is any buffer.
#[inline]
pub fn can_retract(
    rows: i64,
    running: &mut [RetractableAccumulator],
    arguments: &[AggregateArgument],
    row: usize,
    scratch: &mut Vec<u8>,
) -> bool {
    let mut aggregates = running.iter_mut().zip(arguments);
    rows > 0
        && aggregates.all(|(running, argument)| {
            if argument.counts.as_ref().is_some_and(|counts| !counts.value(row)) {
                // The group must have a row that this aggregate skipped.
                return running.value_count().is_none_or(|count| count != rows);
            }
            running.can_retract(argument.column.as_ref(), row, scratch)
        })
}

impl RetractableAccumulator {
    /// How many rows have contributed, if that is known.
    fn value_count(&self) -> Option<i64> {
        match self {
            Self::Exact(_, OVERFLOWN) | Self::Number(_) | Self::One(_) => None,
            Self::Count(count) | Self::Exact(_, count) | Self::Float(_, count) => Some(*count),
            Self::Moments(moments) => Some(moments.count),
            Self::Ordered(bag) => Some(bag.total),
            Self::Arrivals(all) => Some(all.len() as i64),
            Self::Distinct(both) => Some(both.0.total),
            Self::NonFinite(both) => Some(both.0.total() + both.1.value_count()?),
        }
    }

    /// Whether a sum or a variance is NaN or infinite in itself.
    fn has_absorbed_non_finite(&self) -> bool {
        match self {
            Self::Float(sum, _) => !sum.is_finite(),
            Self::Moments(moments) => !moments.mean.is_finite(),
            _ => false,
        }
    }

    #[inline]
    fn can_retract(&mut self, column: Option<&PhysicalColumn>, row: usize, value: &mut Vec<u8>) -> bool {
        let Some(column) = column else {
            return self.value_count().is_none_or(|count| count > 0);
        };
        if matches!(self, Self::Ordered(_) | Self::Arrivals(_) | Self::Distinct(_)) {
            value.clear();
            put_value(value, column, row);
        }
        match (self, &column.lane) {
            (Self::Ordered(bag), _) => bag.contains(value),
            (Self::Distinct(both), _) => both.0.contains(value),
            (Self::Arrivals(all), _) => all.find(&[], value).is_some(),
            (Self::Exact(sum, 1), PhysicalSlice::I64(values)) => *sum == i128::from(values[row]),
            (Self::Exact(sum, 1), PhysicalSlice::I128(values)) => *sum == values[row],
            (Self::NonFinite(both), PhysicalSlice::F64(values)) => {
                let is_counted = !values[row].is_finite() && *both.0.count_of(values[row]) > 0;
                is_counted || both.1.can_retract(Some(column), row, value)
            }
            (running, PhysicalSlice::F64(values)) if !values[row].is_finite() => {
                running.has_absorbed_non_finite()
            }
            (running, _) => running.value_count().is_none_or(|count| count > 0),
        }
    }
}
