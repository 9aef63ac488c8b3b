//! Decimals as text. Pure.

/// Why a text was not parsed. A cast fails on the first, and returns NULL for the second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecimalError {
    /// The text is not a number.
    #[error("invalid decimal")]
    Invalid,
    /// The number needs more digits than the precision.
    #[error("decimal out of range")]
    OutOfRange,
}

/// [`try_parse_decimal`] for callers that treat both errors alike.
#[inline]
#[must_use]
pub fn parse_decimal(text: &[u8], precision: u8, scale: u32) -> Option<i128> {
    try_parse_decimal(text, precision, scale.into()).ok()
}

/// The unscaled value of `[+-]digits[.digits][e[+-]digits]`, rounded half away from zero to `scale` digits.
pub fn try_parse_decimal(text: &[u8], precision: u8, scale: i64) -> Result<i128, DecimalError> {
    let (negative, text) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    let (mantissa, exponent): (&[u8], i32) = match text.iter().position(|b| matches!(b, b'e' | b'E')) {
        Some(at) => {
            let exponent = lexical_core::parse(&text[at + 1..]).map_err(|_| DecimalError::Invalid)?;
            (&text[..at], exponent)
        }
        None => (text, 0),
    };
    let (whole, fraction) = match mantissa.iter().position(|b| *b == b'.') {
        Some(at) => (&mantissa[..at], &mantissa[at + 1..]),
        None => (mantissa, &mantissa[..0]),
    };
    let digits = || whole.iter().chain(fraction);
    if digits().next().is_none() || !digits().all(u8::is_ascii_digit) {
        return Err(DecimalError::Invalid);
    }
    let kept_digits = whole.len() as i64 + i64::from(exponent) + scale;
    let limit = 10i128.checked_pow(u32::from(precision));
    match unscaled(digits(), kept_digits).zip(limit) {
        Some((value, limit)) if value < limit => Ok(if negative { -value } else { value }),
        _ => Err(DecimalError::OutOfRange),
    }
}

/// The first `kept_digits` digits, padded with zeros and rounded by the next digit. `None` on overflow.
#[inline]
fn unscaled<'t>(digits: impl Iterator<Item = &'t u8>, mut kept_digits: i64) -> Option<i128> {
    let mut value: i128 = 0;
    for digit in digits {
        let digit = i128::from(digit - b'0');
        if kept_digits <= 0 {
            return value.checked_add(i128::from(kept_digits == 0 && digit >= 5));
        }
        value = value.checked_mul(10)?.checked_add(digit)?;
        kept_digits -= 1;
    }
    while kept_digits > 0 && value != 0 {
        value = value.checked_mul(10)?;
        kept_digits -= 1;
    }
    Some(value)
}

/// Appends a decimal with exactly `scale` digits after the point.
#[inline]
pub fn write_decimal(out: &mut Vec<u8>, unscaled: i128, scale: u32) {
    let mut buffer = [0u8; lexical_core::BUFFER_SIZE];
    write_scaled(out, lexical_core::write(unscaled, &mut buffer), scale as usize);
}

/// [`write_decimal`] for an unscaled value of any size, given as an optional `-` and digits.
#[inline]
pub fn write_scaled(out: &mut Vec<u8>, unscaled: &[u8], scale: usize) {
    let (sign, digits) = unscaled.split_at(usize::from(unscaled.starts_with(b"-")));
    let (whole, fraction) = digits.split_at(digits.len().saturating_sub(scale));
    out.extend_from_slice(sign);
    out.extend_from_slice(if whole.is_empty() { b"0" } else { whole });
    if scale > 0 {
        out.push(b'.');
        out.resize(out.len() + scale - fraction.len(), b'0');
        out.extend_from_slice(fraction);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_text_differs_from_a_number_that_is_out_of_range() {
        let parse = |text: &str| try_parse_decimal(text.as_bytes(), 5, 2);
        assert_eq!(parse("1.255"), Ok(126));
        assert_eq!(parse("-0.005"), Ok(-1));
        assert_eq!(parse("0.001"), Ok(0));
        assert_eq!(parse("12e1"), Ok(12000));
        assert_eq!(parse("12e2"), Err(DecimalError::OutOfRange));
        for text in ["abc", "", "99999999999999999999999999999999999999999x"] {
            assert_eq!(parse(text), Err(DecimalError::Invalid), "{text}");
        }
    }

    #[test]
    fn decimals_are_rounded_half_up_and_bounded() {
        let parse = |text: &str| parse_decimal(text.as_bytes(), 5, 2);
        assert_eq!(parse("1.005"), Some(101));
        assert_eq!(parse("-1.004"), Some(-100));
        assert_eq!(parse(".5"), Some(50));
        assert_eq!(parse("1e2"), Some(10_000));
        assert_eq!(parse("12345e-3"), Some(1235));
        assert_eq!(parse("999.994"), Some(99_999));
        assert_eq!(parse("999.995"), None);
        assert_eq!(parse("0e400000"), Some(0));
        for wrong in ["", ".", "1.2.3", "1e", "x", "--1", "1e400000"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
