//! Sums of integers and decimals, and their means. Pure.

use arrow::datatypes::{DataType, i256};

/// An integer sum beyond its type wraps around, as in Flink: a job must not fail for ever at one large window.
pub(super) fn wrap(sum: i128, result: &DataType) -> i128 {
    match result {
        DataType::Int8 => i128::from(sum as i8),
        DataType::Int16 => i128::from(sum as i16),
        DataType::Int32 => i128::from(sum as i32),
        DataType::Int64 => i128::from(sum as i64),
        _ => sum,
    }
}

/// The quotient of `sum * 10^shift` and `divisor`: rounded half up for decimals, else towards zero.
pub(super) fn divide(sum: i128, shift: i32, divisor: i64, round: bool) -> Option<i128> {
    if shift == 0 && divisor == 1 {
        return Some(sum);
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
        return Some(quotient + numerator.signum());
    }
    Some(quotient)
}

/// The same for a positive shift, where what is divided does not fit 128 bits but the quotient may.
fn divide_wide(sum: i128, power: i128, divisor: i64, round: bool) -> Option<i128> {
    let numerator = i256::from_i128(sum).checked_mul(i256::from_i128(power))?;
    let denominator = i256::from_i128(i128::from(divisor));
    let quotient = numerator.checked_div(denominator)?.to_i128()?;
    let rest = numerator.checked_rem(denominator)?.to_i128()?.unsigned_abs();
    let rounds = round && rest >= u128::from(divisor.unsigned_abs()) - rest;
    Some(if rounds { quotient + sum.signum() } else { quotient })
}

/// Count of a sum that does not fit 128 bits.
pub(super) const OVERFLOWN: i64 = i64::MIN;

/// Adds a sum of `count` values.
#[inline]
pub(super) fn add_exact((sum, n): (&mut i128, &mut i64), value: i128, count: i64) {
    match sum.checked_add(value) {
        Some(more) if *n != OVERFLOWN && count != OVERFLOWN => (*sum, *n) = (more, *n + count),
        _ => *n = OVERFLOWN,
    }
}

/// Whether a value has no more digits than its type.
pub(super) fn fits(value: i128, result: &DataType) -> bool {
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

    /// The mean of ten thousand large amounts was NULL, as its sum has no room for six more digits.
    #[test]
    fn a_mean_that_fits_is_there_whatever_its_sum_needs() {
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
