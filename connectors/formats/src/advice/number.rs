//! Advice for a text that is not a valid number of its column's type. Pure.

use super::{ValueSyntax, convert, declare, literal};
use crate::builder::column::sql_name;
use arrow::datatypes::DataType;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Units that can be removed without changing a number. Factors, as in `1.5k` or `3m`, are not included.
const UNITS: [&str; 40] = [
    "$", "€", "£", "¥", "₹", "₽", "₩", "R$", "US$", "zł", "kr", "Fr.", "EUR", "USD", "GBP", "CHF", "JPY",
    "CNY", "INR", "CAD", "AUD", "BRL", "SEK", "NOK", "DKK", "PLN", "kg", "g", "km", "cm", "mm", "ms", "s",
    "h", "l", "ml", "kWh", "°", "°C", "°F",
];
const MINUS_SIGNS: [char; 4] = ['−', '–', '—', '－'];
const DECIMAL_DIGITS_MAX: usize = 38;
/// Digits that every `DOUBLE` keeps.
const DOUBLE_DIGITS_MAX: usize = 15;

/// The bytes of a text that may be a number as Kafka Connect writes decimals: base64 of the shortest two's complement.
pub(crate) fn base64_number(text: &[u8]) -> Option<Vec<u8>> {
    let is_word = |word: &&str| text.eq_ignore_ascii_case(word.as_bytes());
    if !text.len().is_multiple_of(4) || ["null", "none", "true", "infinity"].iter().any(is_word) {
        return None;
    }
    let bytes = STANDARD.decode(text).ok()?;
    let is_padded = matches!(bytes[..], [] | [0, 0..0x80, ..] | [0xff, 0x80..=0xff, ..]);
    (!is_padded).then_some(bytes)
}

pub(super) fn of_number(syntax: ValueSyntax, column: &str, data_type: &DataType, text: &str) -> String {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    if matches!(unsigned, "NaN" | "Infinity") {
        return format!("only floating-point types have this value: {}", declare("DOUBLE"));
    }
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    let has_digits = text.contains(|c: char| c.is_ascii_digit());
    let may_mark_thousands = data_type.is_integer() && groups_thousands(unsigned, '.');
    if has_digits && is_digits(whole) && is_digits(fraction) && !may_mark_thousands {
        let fitting = fitting_type(data_type, whole.trim_start_matches('0').len(), fraction.len());
        return format!("it has more digits than the type allows: {}", declare(&fitting));
    }
    if data_type.is_integer() && has_digits && text.contains(['e', 'E']) && text.parse::<f64>().is_ok() {
        return format!(
            "a spreadsheet may have dropped digits: export the file with plain integers, or {}",
            declare("DOUBLE")
        );
    }
    if let Some(advice) = Spelling::of(column, text).and_then(|spelling| spelling.advice(data_type)) {
        return advice;
    }
    match base64_number(text.as_bytes()).filter(|_| syntax == ValueSyntax::Json) {
        Some(_) => format!(
            "it may be a decimal in base64, which Debezium writes unless it runs with decimal.handling.mode=string \
             or the message has its schema; to get the text, {}",
            declare("STRING")
        ),
        None if has_digits => format!(
            "REGEXP_EXTRACT can extract the number from a string: {}",
            declare("STRING")
        ),
        None => format!(
            "remove the line from the file if it is not a data row, or {}",
            declare("STRING")
        ),
    }
}

/// A type that holds a number with so many digits before and after the point; `declared` if that does.
fn fitting_type(declared: &DataType, whole: usize, fraction: usize) -> String {
    let decimal = |scale: usize| match whole + scale <= DECIMAL_DIGITS_MAX {
        true => format!("DECIMAL({DECIMAL_DIGITS_MAX}, {scale})"),
        false => "STRING".to_owned(),
    };
    match declared {
        DataType::Float32 | DataType::Float64 => sql_name(declared),
        DataType::Decimal128(precision, scale) => {
            let scale = usize::from(scale.unsigned_abs());
            // Rounding may carry into one more digit.
            match whole + scale + usize::from(fraction > scale) <= usize::from(*precision) {
                true => sql_name(declared),
                false => decimal(scale),
            }
        }
        _ if fraction > 0 && whole + fraction <= DOUBLE_DIGITS_MAX => "DOUBLE".to_owned(),
        DataType::Int64 if whole >= 19 => decimal(fraction),
        _ if fraction > 0 || whole >= 19 => decimal(fraction),
        _ => "BIGINT".to_owned(),
    }
}

/// Whether `mark` divides digits as in `1,234,567`, or as India's `12,34,567`.
fn groups_thousands(digits: &str, mark: char) -> bool {
    let groups: Vec<&str> = digits.split(mark).collect();
    let [first, middle @ .., last] = &groups[..] else {
        return false;
    };
    groups
        .iter()
        .all(|group| group.bytes().all(|byte| byte.is_ascii_digit()))
        && (1..=3).contains(&first.len())
        && !first.starts_with('0')
        && middle.iter().all(|group| matches!(group.len(), 2 | 3))
        && last.len() == 3
}

fn replace(expression: &str, from: &str, to: &str) -> String {
    format!("REPLACE({expression}, {}, {})", literal(from), literal(to))
}

/// A formatted number, with a sign, a unit and separators.
struct Spelling<'t> {
    /// From the first digit or mark to the last digit, without an exponent.
    digits: &'t str,
    /// An expression for the column's text without its unit, and with an ASCII sign.
    bare: String,
    is_percent: bool,
    has_exponent: bool,
}

impl<'t> Spelling<'t> {
    /// `None` if something around the digits may be part of the value.
    fn of(column: &str, text: &'t str) -> Option<Self> {
        let first_digit = text.find(|c: char| c.is_ascii_digit())?;
        let start =
            first_digit - usize::from(text[..first_digit].ends_with(['.', ',']) && !text.starts_with("Fr."));
        let end = text.rfind(|c: char| c.is_ascii_digit())? + 1;
        let (before, number, after) = (&text[..start], &text[start..end], &text[end..]);
        let is_sign = |c: char| MINUS_SIGNS.contains(&c) || "+-()".contains(c);
        let mut bare = column.to_owned();
        let mut is_percent = false;
        for side in [before, after] {
            let unit = side.trim_matches(|c: char| is_sign(c) || c.is_whitespace());
            is_percent |= unit == "%";
            if !unit.is_empty() {
                (unit == "%" || UNITS.contains(&unit)).then_some(())?;
                bare = replace(&bare, unit, "");
            }
            if let Some(blank) = side.chars().find(|c| c.is_whitespace()) {
                bare = replace(&bare, &blank.to_string(), "");
            }
        }
        let signs = |side: &str| -> String { side.chars().filter(|c| is_sign(*c)).collect() };
        bare = match (signs(before).as_str(), signs(after).as_str()) {
            ("" | "+" | "-", "") => bare,
            // Accountants put negative amounts in brackets.
            ("(", ")") => replace(&replace(&bare, "(", "-"), ")", ""),
            ("", "-") => format!(
                "CASE WHEN {bare} LIKE '%-' THEN '-' || {} ELSE {bare} END",
                replace(&bare, "-", "")
            ),
            (minus, "") if minus.strip_prefix(MINUS_SIGNS) == Some("") => replace(&bare, minus, "-"),
            _ => return None,
        };
        let exponent = number
            .split_once(['e', 'E'])
            .filter(|(_, exponent)| exponent.parse::<i16>().is_ok());
        Some(Self {
            digits: exponent.map_or(number, |(digits, _)| digits),
            bare,
            is_percent,
            has_exponent: exponent.is_some(),
        })
    }

    /// One clause for each way to read the marks.
    fn advice(&self, data_type: &DataType) -> Option<String> {
        let (point, comma) = (self.expression('.', data_type), self.expression(',', data_type));
        let convert = |expression: String| convert("STRING", &expression);
        match (point, comma) {
            (Some(point), Some(comma)) if self.digits.contains(['.', ',']) => {
                let (mark, fraction, thousands) = match self.digits.contains('.') {
                    true => ('.', point, comma),
                    false => (',', comma, point),
                };
                Some(format!(
                    "if the '{mark}' is the decimal separator, {}; if it separates thousands, {}",
                    convert(fraction),
                    convert(thousands)
                ))
            }
            (point, comma) => point.or(comma).map(convert),
        }
    }

    /// The conversion if `decimal_mark` begins the fraction; `None` if the digits cannot be read so.
    fn expression(&self, decimal_mark: char, data_type: &DataType) -> Option<String> {
        let (whole, fraction) = self.digits.split_once(decimal_mark).unwrap_or((self.digits, ""));
        fraction.bytes().all(|byte| byte.is_ascii_digit()).then_some(())?;
        let mut expression = self.bare.clone();
        if let Some(mark) = whole.chars().find(|c| !c.is_ascii_digit()) {
            let is_mark = mark.is_whitespace() || ".,'’_".contains(mark);
            (is_mark && groups_thousands(whole, mark)).then_some(())?;
            expression = replace(&expression, &mark.to_string(), "");
        }
        if decimal_mark == ',' {
            expression = replace(&expression, ",", ".");
        }
        if self.is_percent {
            return Some(format!("CAST({expression} AS DOUBLE) / 100"));
        }
        let whole_digits = whole.bytes().filter(u8::is_ascii_digit).count();
        let sql_type = match self.has_exponent {
            true => "DOUBLE".to_owned(),
            false => fitting_type(data_type, whole_digits, fraction.len()),
        };
        Some(format!("CAST({expression} AS {sql_type})"))
    }
}
