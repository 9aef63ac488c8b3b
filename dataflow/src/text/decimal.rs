//! Decimals as text. Pure.

/// `[+-]digits[.digits][e[+-]digits]` rounded half up to `scale` digits; `None` if it needs more than `precision` digits.
pub fn parse_decimal(text: &[u8], precision: u8, scale: u32) -> Option<i128> {
    let (negative, text) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    let (mantissa, exponent): (&[u8], i32) = match text.iter().position(|b| matches!(b, b'e' | b'E')) {
        Some(at) => (&text[..at], lexical_core::parse(&text[at + 1..]).ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = match mantissa.iter().position(|b| *b == b'.') {
        Some(at) => (&mantissa[..at], &mantissa[at + 1..]),
        None => (mantissa, &mantissa[..0]),
    };
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let mut value: i128 = 0;
    // Digits after the last one that counts: only the first decides the rounding.
    let mut wanted = i64::try_from(whole.len()).ok()? + i64::from(exponent) + i64::from(scale);
    for digit in whole.iter().chain(fraction) {
        if !digit.is_ascii_digit() {
            return None;
        }
        let digit = i128::from(digit - b'0');
        if wanted > 0 {
            value = value.checked_mul(10)?.checked_add(digit)?;
        } else if wanted == 0 && digit >= 5 {
            value += 1;
        }
        wanted -= 1;
    }
    while wanted > 0 && value != 0 {
        value = value.checked_mul(10)?;
        wanted -= 1;
    }
    let limit = 10i128.checked_pow(u32::from(precision))?;
    (value < limit).then_some(if negative { -value } else { value })
}

#[cfg(test)]
mod tests {
    use super::parse_decimal;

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
