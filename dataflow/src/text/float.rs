//! `FLOAT` and `DOUBLE` as Java prints them: the shortest digits that parse to the same value. Pure.

use std::fmt::{Display, LowerExp};
use std::io::Write as _;

/// `f32` or `f64`.
pub trait Float: lexical_core::ToLexical + Display + LowerExp + Into<f64> {}

impl Float for f32 {}
impl Float for f64 {}

/// Which last digit is printed when two shortest forms are equally close to the value, as for 14.8418121337890625.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TieRounding {
    /// The choice of the Dragonbox algorithm, which is usually the even digit. Formats print this.
    Dragonbox,
    /// The one that is further from zero. `CAST` prints this.
    AwayFromZero,
}

/// Appends plain digits from 1e-3 up to 1e7, and the form `1.0E7` outside that range.
#[inline]
pub fn write_float(out: &mut Vec<u8>, value: impl Float, ties: TieRounding) {
    let wide: f64 = value.into();
    if (1e-3..1e7).contains(&wide.abs()) {
        if ties == TieRounding::AwayFromZero && wide.fract() != 0.0 {
            // Writing to memory does not fail.
            let _ = write!(out, "{value}");
            return;
        }
        let mut buffer = [0u8; lexical_core::BUFFER_SIZE];
        return out.extend_from_slice(lexical_core::write(value, &mut buffer));
    }
    if wide.is_nan() {
        return out.extend_from_slice(b"NaN");
    }
    if wide == 0.0 || wide.is_infinite() {
        if wide.is_sign_negative() {
            out.push(b'-');
        }
        return out.extend_from_slice(if wide == 0.0 { b"0.0" } else { b"Infinity" });
    }
    let scientific = format!("{value:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let fraction = if mantissa.contains('.') { "" } else { ".0" };
    let _ = write!(out, "{mantissa}{fraction}E{exponent}");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(value: impl Float, ties: TieRounding) -> String {
        let mut out = Vec::new();
        write_float(&mut out, value, ties);
        String::from_utf8_lossy(&out).into_owned()
    }

    #[test]
    fn doubles_are_printed_as_in_java() {
        for (value, expected) in [
            (0.1, "0.1"),
            (100.0, "100.0"),
            (-0.001, "-0.001"),
            (1e7, "1.0E7"),
            (1.5e-5, "1.5E-5"),
            (123_456.789, "123456.789"),
            (0.0, "0.0"),
            (f64::NAN, "NaN"),
            (f64::NEG_INFINITY, "-Infinity"),
        ] {
            assert_eq!(printed(value, TieRounding::Dragonbox), expected);
            assert_eq!(printed(value, TieRounding::AwayFromZero), expected);
        }
    }

    #[test]
    fn a_tie_is_rounded_as_requested() {
        let tie = 14.0f64 + 55_169.0 / 65_536.0;
        assert_eq!(printed(tie, TieRounding::Dragonbox), "14.841812133789062");
        assert_eq!(printed(tie, TieRounding::AwayFromZero), "14.841812133789063");
    }
}
