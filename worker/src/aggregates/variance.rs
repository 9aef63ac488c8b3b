//! The sum of squared deviations, from which variances and standard deviations are computed. It uses Welford's method, merged
//! as by Chan, Golub and LeVeque: a sum of squares would lose all digits of large numbers that are close together.
//! Where rows may be retracted, it comes from exact sums instead (`floats.rs`).

use super::cells::CellKind;
use super::exact_floats::ExactFloats;
use super::family::{
    AggregateFamily, ColumnarState, Direction, KeyMapping, RowsByKey, capacity_bytes, float_value, map_keys,
};
use super::floats::{FloatState, GroupFloats};
use super::non_finite::NonFiniteCounts;
use super::superaccumulator::Superaccumulator;
use super::{Accumulator, AggregateCall, ResultBuilder, RetractableAccumulator};
use crate::keys::column::{PhysicalSlice, PhysicalValues};
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use arrow::array::ArrayRef;

pub(super) struct VarianceFamily;

impl AggregateFamily for VarianceFamily {
    fn columnar(&self, _call: &AggregateCall) -> Accumulator {
        Accumulator::Variance(VarianceColumn::default())
    }

    fn per_group(&self, _call: &AggregateCall, _retracts: bool) -> RetractableAccumulator {
        RetractableAccumulator::Variance(GroupFloats::Plain(VarianceMoments::default()))
    }
}

/// The state of one key or group.
#[derive(Debug, Clone, Copy, Default)]
pub struct VarianceMoments {
    count: i64,
    mean: f64,
    /// The sum of the squared distances from the mean.
    squares: f64,
}

impl VarianceMoments {
    fn add(&mut self, value: f64) {
        self.merge(Self {
            count: 1,
            mean: value,
            squares: 0.0,
        });
    }

    fn retract(&mut self, value: f64) {
        if self.count <= 1 {
            *self = Self::default();
            return;
        }
        self.merge(Self {
            count: -1,
            mean: value,
            squares: 0.0,
        });
        // Rounding must not leave a variance for a single value, nor a negative one, which has no square root.
        if self.count == 1 || self.squares < 0.0 {
            self.squares = 0.0;
        }
    }
}

impl FloatState for VarianceMoments {
    const TAG: u8 = 4;
    const EXACT_TAG: u8 = 21;
    const CELL_KIND: CellKind = CellKind::Variance;
    const CELL_WORDS: usize = 3;

    #[inline(always)]
    fn to_words(&self) -> [i64; 3] {
        let [mean, squares] = [self.mean, self.squares].map(|number| number.to_bits().cast_signed());
        [self.count, mean, squares]
    }

    #[inline(always)]
    fn of_words([count, mean, squares]: [i64; 3]) -> Self {
        Self {
            count,
            mean: f64::from_bits(mean.cast_unsigned()),
            squares: f64::from_bits(squares.cast_unsigned()),
        }
    }

    #[inline]
    fn apply(&mut self, value: f64, direction: Direction) {
        match direction {
            Direction::Accumulate => self.add(value),
            Direction::Retract => self.retract(value),
        }
    }

    fn applies_exactly(&self, _value: f64, direction: Direction) -> bool {
        self.count == 0 && direction == Direction::Accumulate
    }

    fn merge(&mut self, later: Self) {
        if later.count == 0 {
            return;
        }
        let share = later.count as f64 / (self.count + later.count) as f64;
        let distance = later.mean - self.mean;
        self.squares += later.squares + self.count as f64 * share * distance * distance;
        self.mean += distance * share;
        self.count += later.count;
    }

    fn count(&self) -> i64 {
        self.count
    }

    fn is_finite(&self) -> bool {
        self.mean.is_finite()
    }

    fn exact(&self) -> Option<ExactFloats> {
        if !self.mean.is_finite() || !self.squares.is_finite() {
            return None;
        }
        let mean = Superaccumulator::of_float(self.mean);
        let mut sum = Superaccumulator::default();
        sum.add_product(1, &Superaccumulator::of_integer(self.count), &mean);
        let mut squares = Superaccumulator::of_float(self.squares);
        squares.add_product(1, &sum, &mean);
        Some(ExactFloats {
            non_finite: NonFiniteCounts::default(),
            count: self.count,
            sum,
            squares: Some(Box::new(squares)),
        })
    }

    fn of_exact(exact: &ExactFloats) -> Self {
        Self {
            count: exact.count,
            mean: exact.sum.divided_by(exact.count.max(1)),
            squares: exact.squared_deviations(),
        }
    }

    fn of_non_finite(counts: &NonFiniteCounts) -> Self {
        Self {
            count: counts.total(),
            mean: f64::NAN,
            squares: f64::NAN,
        }
    }

    #[inline]
    fn push_result(&self, results: &mut ResultBuilder<'_>) -> Result<(), StateError> {
        let Accumulator::Variance(column) = &mut results.numbers else {
            return Err(results.call.state_mismatch());
        };
        column.0.push(*self);
        Ok(())
    }

    fn encode(&self, out: &mut StateWriter) {
        out.i64(self.count);
        out.f64(self.mean);
        out.f64(self.squares);
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        Ok(Self {
            count: from.i64()?,
            mean: from.f64()?,
            squares: from.f64()?,
        })
    }
}

/// The moments of each key.
#[derive(Debug, Clone, Default)]
pub struct VarianceColumn(Vec<VarianceMoments>);

impl ColumnarState for VarianceColumn {
    fn resize(&mut self, len: usize) {
        self.0.resize(len, VarianceMoments::default());
    }

    fn bytes(&self) -> usize {
        capacity_bytes(&self.0)
    }

    fn accumulate(&mut self, call: &AggregateCall, rows: &RowsByKey<'_>) -> Result<(), StateError> {
        let Some(PhysicalSlice::F64(values)) = rows.values() else {
            return Err(call.argument_mismatch());
        };
        rows.for_each(|row, key| self.0[key].add(values[row]));
        Ok(())
    }

    fn accumulate_value(&mut self, call: &AggregateCall, key: usize, value: &[u8]) -> Result<(), StateError> {
        self.0[key].add(float_value(call, value)?);
        Ok(())
    }

    fn merge(&mut self, _call: &AggregateCall, later: &Self, keys: KeyMapping<'_>) {
        keys.for_each(|source, target| self.0[target].merge(later.0[source]));
    }

    fn finish(&self, call: &AggregateCall, keys: &[u32]) -> Result<ArrayRef, StateError> {
        let squares = map_keys(keys, |key| self.0[key].squares);
        call.result_column(
            PhysicalValues::F64(squares),
            map_keys(keys, |key| self.0[key].count > 0),
        )
    }

    fn encode(&self, key: usize, out: &mut StateWriter) {
        self.0[key].encode(out);
    }

    fn decode(&mut self, key: usize, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.0[key] = VarianceMoments::decode(from)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_numbers_keep_their_variance_however_they_are_partitioned() {
        let values = [4.0, 7.0, 13.0, 16.0].map(|value| value + 1e10);
        for cut in 0..=values.len() {
            let (mut left, mut right) = (VarianceMoments::default(), VarianceMoments::default());
            values[..cut].iter().for_each(|value| left.add(*value));
            values[cut..].iter().for_each(|value| right.add(*value));
            left.merge(right);
            assert!((left.squares - 90.0).abs() < 1e-4, "{left:?}");
        }
    }
}
