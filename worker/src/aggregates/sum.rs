//! SUM and AVG. Both keep a sum and a count. Integers and decimals are summed in 128 bits, so that the result does not depend
//! on the order of the rows. Floats are summed exactly where rows may be retracted (`floats.rs`).

use super::cells::{CellColumn, CellKind, CellValue, FixedState};
use super::exact_floats::ExactFloats;
use super::family::{
    AggregateFamily, ArgumentRow, ColumnarState, Direction, KeyMapping, RetractableState, RowsByKey,
    capacity_bytes, extend_both, float_value, map_keys,
};
use super::floats::{FloatState, GroupFloats};
use super::non_finite::NonFiniteCounts;
use super::superaccumulator::Superaccumulator;
use super::{Accumulator, AggregateCall, ResultBuilder, RetractableAccumulator};
use crate::keys::canonical::KeyField;
use crate::keys::column::{PhysicalSlice, PhysicalType, PhysicalValues};
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, i256};
use holdfast_dataflow::operator::AggregateFunction;

pub(super) struct SumFamily;

impl AggregateFamily for SumFamily {
    fn accepts(&self, ty: PhysicalType) -> bool {
        matches!(ty, PhysicalType::I64 | PhysicalType::F64 | PhysicalType::I128)
    }

    fn columnar(&self, call: &AggregateCall) -> Accumulator {
        match call.argument_type {
            Some(PhysicalType::F64) => Accumulator::FloatSum(FloatSumColumn::default()),
            _ => Accumulator::ExactSum(ExactSumColumn::default()),
        }
    }

    fn per_group(&self, call: &AggregateCall, _retracts: bool) -> RetractableAccumulator {
        match call.argument_type {
            Some(PhysicalType::F64) => {
                RetractableAccumulator::FloatSum(GroupFloats::Plain(FloatSum::default()))
            }
            _ => RetractableAccumulator::ExactSum(ExactSum::default()),
        }
    }
}

/// What a sum is divided by: the count for AVG, and 1 for SUM.
#[inline]
fn divisor(call: &AggregateCall, count: i64) -> i64 {
    if call.spec.function == AggregateFunction::Avg && has_sum(count) {
        count
    } else {
        1
    }
}

fn result_column(
    call: &AggregateCall,
    values: PhysicalValues,
    valid: Vec<bool>,
) -> Result<ArrayRef, StateError> {
    let result = &call.spec.result;
    let column = values.into_array(valid, result);
    column.map_err(|error| error.context(format!("{} overflows its type {result}", call.text)))
}

/// The count of a sum that does not fit 128 bits. Its result is NULL, because one large window must not fail a job forever.
const OVERFLOWED: i64 = i64::MIN;

/// Adds `addend`, the sum of `addend_count` values.
#[inline]
fn add_exact(sum: &mut i128, count: &mut i64, addend: i128, addend_count: i64) {
    match sum.checked_add(addend) {
        Some(total) if *count != OVERFLOWED && addend_count != OVERFLOWED => {
            *sum = total;
            *count += addend_count;
        }
        _ => *count = OVERFLOWED,
    }
}

/// Whether so many values have a sum. A window of processing time may have more retractions than values.
fn has_sum(count: i64) -> bool {
    count != 0 && count != OVERFLOWED
}

/// Decodes a canonical value that must be an integer or a decimal.
fn exact_value(call: &AggregateCall, value: &[u8]) -> Result<i128, StateError> {
    match call.decode_value(value)? {
        Some(KeyField::I64(value)) => Ok(value.into()),
        Some(KeyField::I128(value)) => Ok(value),
        _ => Err(call.state_mismatch()),
    }
}

/// The results of some sums of integers or decimals, each with its count.
fn exact_results(
    call: &AggregateCall,
    states: impl Iterator<Item = (i128, i64)> + Clone,
) -> Result<ArrayRef, StateError> {
    let result = &call.spec.result;
    let is_sum = call.spec.function == AggregateFunction::Sum;
    let has_values: Vec<bool> = states.clone().map(|(_, count)| has_sum(count)).collect();
    if let DataType::Float32 | DataType::Float64 = result {
        let unit = 10f64.powi(i32::from(call.scale));
        let values = states.map(|(sum, count)| sum as f64 / unit / divisor(call, count) as f64);
        return result_column(call, PhysicalValues::F64(values.collect()), has_values);
    }
    // The common case: there is nothing to divide, and the sum wraps around.
    if is_sum && call.scale == 0 && result.is_signed_integer() {
        let unused_bits = 64 - 8 * result.primitive_width().unwrap_or(8);
        let values = states.map(|(sum, _)| ((sum as i64) << unused_bits) >> unused_bits);
        return result_column(call, PhysicalValues::I64(values.collect()), has_values);
    }
    // An average, with the processor's division where the sums fit it.
    let is_narrow = |(sum, count): (i128, i64)| i64::try_from(sum).is_ok() && count >= 0;
    if call.scale == 0 && *result == DataType::Int64 && states.clone().all(is_narrow) {
        let values = states.map(|(sum, count)| sum as i64 / count.max(1));
        return result_column(call, PhysicalValues::I64(values.collect()), has_values);
    }
    let result_scale = match result {
        DataType::Decimal128(_, s) | DataType::Decimal64(_, s) | DataType::Decimal32(_, s) => Some(*s),
        _ => None,
    };
    let shift = i32::from(result_scale.unwrap_or(0)) - i32::from(call.scale);
    let values = states.map(|(sum, count)| {
        let value = divide(sum, shift, divisor(call, count), result_scale.is_some())?;
        let value = if is_sum { wrap(value, result) } else { value };
        (has_sum(count) && fits(value, result)).then_some(value)
    });
    let (values, valid) = values
        .map(|value| (value.unwrap_or_default(), value.is_some()))
        .unzip();
    result_column(call, PhysicalValues::I128(values), valid)
}

/// The sum and the count of each key's integers or decimals.
#[derive(Debug, Clone, Default)]
pub struct ExactSumColumn {
    sums: Vec<i128>,
    counts: Vec<i64>,
}

impl ExactSumColumn {
    /// The results of all keys.
    pub(super) fn into_results(self, call: &AggregateCall) -> Result<ArrayRef, StateError> {
        exact_results(call, self.sums.iter().copied().zip(self.counts.iter().copied()))
    }

    #[inline]
    fn add(&mut self, key: usize, addend: i128, addend_count: i64) {
        add_exact(&mut self.sums[key], &mut self.counts[key], addend, addend_count);
    }
}

impl ColumnarState for ExactSumColumn {
    fn resize(&mut self, len: usize) {
        self.sums.resize(len, 0);
        self.counts.resize(len, 0);
    }

    fn reserve(&mut self, additional: usize) {
        self.sums.reserve(additional);
        self.counts.reserve(additional);
    }

    fn bytes(&self) -> usize {
        capacity_bytes(&self.sums) + capacity_bytes(&self.counts)
    }

    fn accumulate(&mut self, call: &AggregateCall, rows: &RowsByKey<'_>) -> Result<(), StateError> {
        match rows.values() {
            Some(PhysicalSlice::I64(values)) => rows.for_each(|row, key| {
                // 2^63 additions of 64-bit values fit 127 bits: no check is needed.
                self.sums[key] += i128::from(values[row]);
                self.counts[key] += 1;
            }),
            Some(PhysicalSlice::I128(values)) => rows.for_each(|row, key| self.add(key, values[row], 1)),
            _ => return Err(call.argument_mismatch()),
        }
        Ok(())
    }

    fn accumulate_value(&mut self, call: &AggregateCall, key: usize, value: &[u8]) -> Result<(), StateError> {
        self.add(key, exact_value(call, value)?, 1);
        Ok(())
    }

    fn merge(&mut self, _call: &AggregateCall, later: &Self, keys: KeyMapping<'_>) {
        keys.for_each(|source, target| self.add(target, later.sums[source], later.counts[source]));
    }

    fn finish(&self, call: &AggregateCall, keys: &[u32]) -> Result<ArrayRef, StateError> {
        let state = |key: &u32| (self.sums[*key as usize], self.counts[*key as usize]);
        exact_results(call, keys.iter().map(state))
    }

    fn encode(&self, key: usize, out: &mut StateWriter) {
        out.i128(self.sums[key]);
        out.i64(self.counts[key]);
    }

    fn decode(&mut self, key: usize, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.sums[key] = from.i128()?;
        self.counts[key] = from.i64()?;
        Ok(())
    }
}

/// The sum and the count of one group's integers or decimals.
// The natural alignment of 16 would grow every `RetractableAccumulator` from 32 to 48 bytes.
#[derive(Debug, Clone, Copy, Default)]
#[repr(C, packed(8))]
pub struct ExactSum {
    sum: i128,
    count: i64,
}

const EXACT_TAG: u8 = 2;

impl ExactSum {
    #[inline]
    fn add(&mut self, addend: i128, addend_count: i64) {
        let Self { mut sum, mut count } = *self;
        add_exact(&mut sum, &mut count, addend, addend_count);
        *self = Self { sum, count };
    }

    /// Adds a value `step` times. 2^63 additions of 64-bit values fit 127 bits: no check is needed.
    #[inline(always)]
    fn add_integer(&mut self, value: i64, step: i64) {
        self.sum += i128::from(value) * i128::from(step);
        self.count += step;
    }

    /// Adds a value `step` times.
    #[inline(always)]
    fn add_decimal(&mut self, value: i128, step: i64) {
        self.add(value.wrapping_mul(i128::from(step)), step);
    }
}

impl FixedState for ExactSum {
    const KIND: CellKind = CellKind::ExactSum;
    const WORDS: usize = 3;

    #[inline(always)]
    fn to_cell(&self) -> CellValue {
        let Self { sum, count } = *self;
        [sum as i64, (sum >> 64) as i64, count].into()
    }

    #[inline(always)]
    fn of_cell(cell: CellValue) -> Self {
        let [low, high, count] = cell.words;
        Self {
            sum: (i128::from(high) << 64) | i128::from(low.cast_unsigned()),
            count,
        }
    }

    fn apply_column(
        call: &AggregateCall,
        values: Option<&PhysicalSlice>,
        column: CellColumn<'_, '_>,
    ) -> Result<bool, StateError> {
        match values {
            Some(PhysicalSlice::I64(values)) => column.apply(&values[..], Self::add_integer),
            Some(PhysicalSlice::I128(values)) => column.apply(&values[..], Self::add_decimal),
            _ => Err(call.state_mismatch()),
        }
    }

    #[inline(always)]
    fn is_possible(&self, rows: i64) -> bool {
        let Self { sum, count } = *self;
        (0..=rows).contains(&count) && (count > 0 || sum == 0)
    }

    #[inline(always)]
    fn push_all(
        states: impl Iterator<Item = Self>,
        results: &mut ResultBuilder<'_>,
    ) -> Result<(), StateError> {
        let Accumulator::ExactSum(column) = &mut results.numbers else {
            return Err(results.call.state_mismatch());
        };
        let pairs = states.map(|Self { sum, count }| (sum, count));
        extend_both(&mut column.sums, &mut column.counts, pairs);
        Ok(())
    }
}

impl RetractableState for ExactSum {
    #[inline(always)]
    fn apply(
        &mut self,
        call: &AggregateCall,
        row: ArgumentRow<'_>,
        direction: Direction,
        _scratch: &mut Vec<u8>,
    ) -> Result<(), StateError> {
        let step = direction.step();
        match row.values() {
            Some(PhysicalSlice::I64(values)) => self.add_integer(values[row.index], step),
            Some(PhysicalSlice::I128(values)) => self.add_decimal(values[row.index], step),
            _ => return Err(call.state_mismatch()),
        }
        Ok(())
    }

    fn accumulate_value(&mut self, call: &AggregateCall, value: &[u8]) -> Result<(), StateError> {
        self.add(exact_value(call, value)?, 1);
        Ok(())
    }

    fn value_count(&self) -> Option<i64> {
        Some(self.count).filter(|count| *count != OVERFLOWED)
    }

    #[inline]
    fn can_retract(&mut self, row: ArgumentRow<'_>, _scratch: &mut Vec<u8>) -> bool {
        let Self { sum, count } = *self;
        match row.values() {
            Some(PhysicalSlice::I64(values)) if count == 1 => sum == i128::from(values[row.index]),
            Some(PhysicalSlice::I128(values)) if count == 1 => sum == values[row.index],
            _ => count > 0 || count == OVERFLOWED,
        }
    }

    fn merge(&mut self, _call: &AggregateCall, later: Self) -> Result<(), StateError> {
        self.add(later.sum, later.count);
        Ok(())
    }

    #[inline(always)]
    fn push_result(&self, results: &mut ResultBuilder<'_>) -> Result<(), StateError> {
        let Accumulator::ExactSum(column) = &mut results.numbers else {
            return Err(results.call.state_mismatch());
        };
        column.sums.push(self.sum);
        column.counts.push(self.count);
        Ok(())
    }

    fn encode(&self, out: &mut StateWriter) {
        out.u8(EXACT_TAG);
        out.i128(self.sum);
        out.i64(self.count);
    }

    fn decode(tag: u8, from: &mut StateReader<'_>) -> Result<Option<Self>, StateError> {
        Ok(match tag {
            EXACT_TAG => Some(Self {
                sum: from.i128()?,
                count: from.i64()?,
            }),
            _ => None,
        })
    }
}

/// The sum and the count of each key's floats.
#[derive(Debug, Clone, Default)]
pub struct FloatSumColumn {
    sums: Vec<f64>,
    counts: Vec<i64>,
}

impl FloatSumColumn {
    #[inline]
    fn add(&mut self, key: usize, addend: f64, addend_count: i64) {
        self.sums[key] += addend;
        self.counts[key] += addend_count;
    }
}

impl ColumnarState for FloatSumColumn {
    fn resize(&mut self, len: usize) {
        self.sums.resize(len, 0.0);
        self.counts.resize(len, 0);
    }

    fn reserve(&mut self, additional: usize) {
        self.sums.reserve(additional);
        self.counts.reserve(additional);
    }

    fn bytes(&self) -> usize {
        capacity_bytes(&self.sums) + capacity_bytes(&self.counts)
    }

    fn accumulate(&mut self, call: &AggregateCall, rows: &RowsByKey<'_>) -> Result<(), StateError> {
        let Some(PhysicalSlice::F64(values)) = rows.values() else {
            return Err(call.argument_mismatch());
        };
        rows.for_each(|row, key| self.add(key, values[row], 1));
        Ok(())
    }

    fn accumulate_value(&mut self, call: &AggregateCall, key: usize, value: &[u8]) -> Result<(), StateError> {
        self.add(key, float_value(call, value)?, 1);
        Ok(())
    }

    fn merge(&mut self, _call: &AggregateCall, later: &Self, keys: KeyMapping<'_>) {
        keys.for_each(|source, target| self.add(target, later.sums[source], later.counts[source]));
    }

    fn finish(&self, call: &AggregateCall, keys: &[u32]) -> Result<ArrayRef, StateError> {
        let values = map_keys(keys, |key| {
            self.sums[key] / divisor(call, self.counts[key]) as f64
        });
        result_column(
            call,
            PhysicalValues::F64(values),
            map_keys(keys, |key| has_sum(self.counts[key])),
        )
    }

    fn encode(&self, key: usize, out: &mut StateWriter) {
        out.f64(self.sums[key]);
        out.i64(self.counts[key]);
    }

    fn decode(&mut self, key: usize, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.sums[key] = from.f64()?;
        self.counts[key] = from.i64()?;
        Ok(())
    }
}

/// The sum and the count of one group's floats.
#[derive(Debug, Clone, Copy, Default)]
pub struct FloatSum {
    sum: f64,
    count: i64,
}

impl FloatState for FloatSum {
    const TAG: u8 = 3;
    const EXACT_TAG: u8 = 20;
    const CELL_KIND: CellKind = CellKind::FloatSum;
    const CELL_WORDS: usize = 2;

    #[inline(always)]
    fn to_words(&self) -> [i64; 3] {
        [self.sum.to_bits().cast_signed(), self.count, 0]
    }

    #[inline(always)]
    fn of_words([sum, count, _]: [i64; 3]) -> Self {
        Self {
            sum: f64::from_bits(sum.cast_unsigned()),
            count,
        }
    }

    #[inline(always)]
    fn apply(&mut self, value: f64, direction: Direction) {
        let step = direction.step();
        self.count += step;
        // The rounding error is dropped with the last value.
        self.sum = if self.count == 0 {
            0.0
        } else {
            self.sum + value * step as f64
        };
    }

    fn apply_signed(&mut self, value: f64, direction: Direction) {
        self.count += direction.step();
        self.sum += value * direction.step() as f64;
    }

    /// Subtracting the larger operand from a rounded sum is exact (Dekker), so it gives the other one only if the sum is exact.
    #[inline]
    fn applies_exactly(&self, value: f64, direction: Direction) -> bool {
        let addend = value * direction.step() as f64;
        let total = self.sum + addend;
        total - self.sum == addend && total - addend == self.sum
    }

    fn merge(&mut self, later: Self) {
        self.sum += later.sum;
        self.count += later.count;
    }

    fn count(&self) -> i64 {
        self.count
    }

    fn is_finite(&self) -> bool {
        self.sum.is_finite()
    }

    fn exact(&self) -> Option<ExactFloats> {
        self.is_finite().then(|| ExactFloats {
            count: self.count,
            sum: Superaccumulator::of_float(self.sum),
            ..ExactFloats::default()
        })
    }

    fn of_exact(exact: &ExactFloats) -> Self {
        Self {
            sum: exact.sum.divided_by(1),
            count: exact.count,
        }
    }

    fn of_non_finite(counts: &NonFiniteCounts) -> Self {
        Self {
            sum: counts.sum(),
            count: counts.total(),
        }
    }

    #[inline(always)]
    fn push_result(&self, results: &mut ResultBuilder<'_>) -> Result<(), StateError> {
        let Accumulator::FloatSum(column) = &mut results.numbers else {
            return Err(results.call.state_mismatch());
        };
        column.sums.push(self.sum);
        column.counts.push(self.count);
        Ok(())
    }

    fn encode(&self, out: &mut StateWriter) {
        out.f64(self.sum);
        out.i64(self.count);
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        Ok(Self {
            sum: from.f64()?,
            count: from.i64()?,
        })
    }
}

/// An integer sum beyond its type wraps around, as in Flink: one large window must not fail a job forever.
fn wrap(sum: i128, result: &DataType) -> i128 {
    match result {
        DataType::Int8 => i128::from(sum as i8),
        DataType::Int16 => i128::from(sum as i16),
        DataType::Int32 => i128::from(sum as i32),
        DataType::Int64 => i128::from(sum as i64),
        _ => sum,
    }
}

/// The quotient of `sum * 10^shift` and `divisor`: rounded half up for decimals, else towards zero.
fn divide(sum: i128, shift: i32, divisor: i64, round: bool) -> Option<i128> {
    if shift == 0 && divisor == 1 {
        return Some(sum);
    }
    // The AVG of integers: a division of 128 bits is a call.
    if shift == 0
        && !round
        && divisor > 0
        && let Ok(sum) = i64::try_from(sum)
    {
        return Some(i128::from(sum / divisor));
    }
    let power = 10i128.checked_pow(shift.unsigned_abs())?;
    let (numerator, denominator) = if shift >= 0 {
        let Some(numerator) = sum.checked_mul(power) else {
            return divide_wide(sum, power, divisor, round);
        };
        (numerator, i128::from(divisor))
    } else {
        (sum, power.checked_mul(i128::from(divisor))?)
    };
    let (quotient, rest) = (numerator / denominator, numerator % denominator);
    if round && rest.unsigned_abs() >= denominator.unsigned_abs() - rest.unsigned_abs() {
        return Some(quotient + numerator.signum() * denominator.signum());
    }
    Some(quotient)
}

/// [`divide`] for a positive shift, where the dividend does not fit 128 bits but the quotient may.
fn divide_wide(sum: i128, power: i128, divisor: i64, round: bool) -> Option<i128> {
    let numerator = i256::from_i128(sum).checked_mul(i256::from_i128(power))?;
    let denominator = i256::from_i128(i128::from(divisor));
    let quotient = numerator.checked_div(denominator)?.to_i128()?;
    let rest = numerator.checked_rem(denominator)?.to_i128()?.unsigned_abs();
    let rounds = round && rest >= u128::from(divisor.unsigned_abs()) - rest;
    let sign = sum.signum() * i128::from(divisor.signum());
    Some(if rounds { quotient + sign } else { quotient })
}

/// Whether a value has no more digits than its type.
fn fits(value: i128, result: &DataType) -> bool {
    match result {
        DataType::Decimal128(precision, _) => 10u128
            .checked_pow(u32::from(*precision))
            .is_none_or(|end| value.unsigned_abs() < end),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sum of ten thousand large amounts overflows when it is scaled by six more digits, but their mean fits.
    #[test]
    fn a_mean_that_fits_is_computed_even_if_its_scaled_sum_overflows() {
        let amount = 10i128.pow(29);
        let sum = amount * 10_000;
        assert_eq!(divide(sum, 6, 10_000, true), Some(amount * 1_000_000));
        for (sum, count) in [(7i128, 2i64), (-7, 2), (5, 3), (-5, 3), (4, 3), (0, 3)] {
            for round in [false, true] {
                let wide = divide_wide(sum, 100, count, round);
                assert_eq!(wide, divide(sum, 2, count, round), "{sum} / {count}");
            }
        }
        assert_eq!(divide(i128::MAX, 6, 1, true), None);
    }
}
