//! `PRINTF`: the conversions `s`, `d`, `x`, `f`, `b`, `n` and `%` of Java's formats, with the flags `-`, `0`, `+` and `,`.

use crate::functions::scalar::math;
use crate::functions::{FunctionError, Invocation, KernelResult, cast, string_at, try_text};
use crate::types;
use arrow::datatypes::DataType;
use regex::{Captures, Regex};
use std::sync::LazyLock;

/// A conversion, or else a lone `%`. Widths of four digits at most keep a result small.
static CONVERSION: LazyLock<Result<Regex, regex::Error>> = LazyLock::new(|| {
    Regex::new(r"%(?:(?:([0-9]{1,4})\$)?([-0+,]*)([0-9]{1,4})?(?:\.([0-9]{1,2}))?([sSdxXfbn%]))?")
});

/// The conversions of a format.
pub(super) fn conversions(format: &str) -> Result<Vec<Captures<'_>>, FunctionError> {
    let all: Vec<_> = CONVERSION
        .as_ref()
        .map_err(|error| FunctionError::Internal(error.to_string()))?
        .captures_iter(format)
        .collect();
    if all.iter().any(|conversion| conversion.get(5).is_none()) {
        return Err(FunctionError::InvalidPattern(format!(
            "the format '{format}' is not supported; PRINTF supports %s, %d, %x, %f, %b, %n and %%"
        )));
    }
    Ok(all)
}

/// NULL where an argument is missing or does not fit its conversion, as in Flink.
pub(super) fn printf(call: &Invocation<'_>) -> KernelResult {
    let texts = call
        .args
        .iter()
        .map(|arg| cast::convert(arg, &DataType::Utf8, false, call.zone))
        .collect::<Result<Vec<_>, _>>()?;
    try_text(call, |row| {
        let format = string_at(&texts[0], row)?;
        let written = conversions(format).map(|conversions| {
            let (mut out, mut copied, mut next) = (String::new(), 0, 1..);
            for conversion in conversions {
                let whole = conversion.get(0)?;
                out += &format[copied..whole.start()];
                copied = whole.end();
                match &conversion[5] {
                    "%" => out.push('%'),
                    "n" => out.push('\n'),
                    _ => {
                        let n = number(&conversion, 1)
                            .or_else(|| next.next())
                            .filter(|n| *n > 0)?;
                        out += &convert(
                            &conversion,
                            string_at(texts.get(n)?, row),
                            call.args[n].data_type(),
                        )?;
                    }
                }
            }
            Some(out + &format[copied..])
        });
        written.transpose()
    })
}

fn number(conversion: &Captures<'_>, group: usize) -> Option<usize> {
    conversion.get(group)?.as_str().parse().ok()
}

fn convert(conversion: &Captures<'_>, value: Option<&str>, ty: &DataType) -> Option<String> {
    let (flags, letter) = (&conversion[2], &conversion[5]);
    let (width, precision) = (number(conversion, 3).unwrap_or(0), number(conversion, 4));
    let text = match (letter, value) {
        ("b" | "s" | "S", Some(truth)) if *ty == DataType::Boolean => truth.to_lowercase(),
        ("b", _) => value.is_some().to_string(),
        (_, None) => "null".to_owned(),
        ("s" | "S", Some(text)) => text.chars().take(precision.unwrap_or(usize::MAX)).collect(),
        ("d", Some(digits)) if types::is_integer(ty) => flagged(digits, flags, width),
        ("x" | "X", Some(digits)) if types::is_integer(ty) => {
            let bits = digits.parse::<i64>().ok()? as u64 & (u64::MAX >> (64 - 8 * ty.primitive_width()?));
            flagged(&format!("{bits:x}"), flags, width)
        }
        ("f", Some(digits)) if types::is_numeric(ty) && !types::is_integer(ty) => {
            let places = precision.unwrap_or(6);
            flagged(
                &format!(
                    "{:.places$}",
                    math::round_double(digits.parse().ok()?, places as i32, false)
                ),
                flags,
                width,
            )
        }
        _ => return None,
    };
    let text = if matches!(letter, "S" | "X") {
        text.to_uppercase()
    } else {
        text
    };
    Some(if flags.contains('-') {
        format!("{text:<width$}")
    } else {
        format!("{text:>width$}")
    })
}

/// A number with its sign, its commas and its zeros.
fn flagged(number: &str, flags: &str, width: usize) -> String {
    let (sign, mut digits) = match number.strip_prefix('-') {
        Some(digits) => ("-", digits.to_owned()),
        None => (if flags.contains('+') { "+" } else { "" }, number.to_owned()),
    };
    let mut whole = digits.find('.').unwrap_or(digits.len());
    while flags.contains(',') && whole > 3 {
        whole -= 3;
        digits.insert(whole, ',');
    }
    let width = if flags.contains('0') {
        width.saturating_sub(sign.len())
    } else {
        0
    };
    format!("{sign}{digits:0>width$}")
}
