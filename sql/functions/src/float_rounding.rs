//! Rounds the shortest decimal form of a double without writing that form as text.
//!
//! A decimal of up to 15 digits is the shortest form of its nearest double, and larger decimals have larger doubles. So a
//! shortest form is at or above such a decimal exactly if its double is at or above the decimal's double.

/// The powers of ten that are doubles. Dividing a whole number by one gives the double that is nearest to the quotient.
const POWERS: [f64; 23] = [
    1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18,
    1e19, 1e20, 1e21, 1e22,
];
/// Below it, the tie between two results has at most 15 digits.
const UNSCALED_MAX: f64 = 1e14;

/// `value` in units of 10^-`scale`, rounded half away from zero or truncated. `None` if that has more than 14 digits, or if the
/// scale is not from 0 to 22.
#[inline]
pub(crate) fn unscaled(value: f64, scale: i32, truncates: bool) -> Option<i64> {
    let power = *POWERS.get(usize::try_from(scale).ok()?)?;
    let scaled = Some(value.abs() * power).filter(|scaled| *scaled < UNSCALED_MAX)?;
    // The product is rounded, so it only tells which two results to choose from.
    let magnitude = if truncates {
        let nearest = (scaled + 0.5) as i64;
        nearest - i64::from(value.abs() < nearest as f64 / power)
    } else {
        let lower = scaled as i64;
        lower + i64::from(value.abs() >= (lower as f64 + 0.5) / power)
    };
    Some(if value < 0.0 { -magnitude } else { magnitude })
}

/// The double that is nearest to the result of [`unscaled`].
#[inline]
pub(crate) fn rounded(value: f64, scale: i32, truncates: bool) -> Option<f64> {
    Some(unscaled(value, scale, truncates)? as f64 / POWERS[scale as usize])
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use holdfast_dataflow::text::decimal::parse_decimal;
    use proptest::prelude::*;

    /// Doubles with a scale: the results and ties of that scale, their neighbours, and any others.
    pub(crate) fn doubles_with_scales() -> impl Strategy<Value = (f64, i32)> {
        let near_tie =
            (any::<i64>(), 0..62u32, 0..24i32, -2..=2i64).prop_map(|(bits, shift, scale, ulps)| {
                let text = format!("{}e-{}", (bits >> shift) / 5 * 5, scale + 1);
                let value: f64 = text.parse().expect("a number");
                (f64::from_bits(value.to_bits().saturating_add_signed(ulps)), scale)
            });
        prop_oneof![
            8 => near_tie,
            2 => (-1e6..1e6f64, -2..12i32),
            1 => (prop::num::f64::ANY, -2..30i32),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]
        #[test]
        fn agrees_with_the_text((value, scale) in doubles_with_scales()) {
            if let Some(found) = unscaled(value, scale, false) {
                let expected = parse_decimal(format!("{value:e}").as_bytes(), 38, scale.unsigned_abs());
                prop_assert_eq!(Some(i128::from(found)), expected);
            }
        }
    }

    #[test]
    fn usual_values_need_no_text() {
        assert_eq!(unscaled(1.005, 2, false), Some(101));
        assert_eq!(unscaled(-2.675, 2, false), Some(-268));
        assert_eq!(unscaled(0.29, 2, true), Some(29));
        assert_eq!(unscaled(999_999_999_999.989, 2, false), Some(99_999_999_999_999));
        for (value, scale) in [(1e12, 2), (1.0, -1), (0.0, 23), (f64::NAN, 0), (f64::INFINITY, 0)] {
            assert_eq!(unscaled(value, scale, false), None, "{value} {scale}");
        }
    }
}
