//! Finds the ends of JSON values, and their syntax errors. One pass, no tree, no copies. Pure.
//!
//! It accepts what `serde_json` accepts, and control characters in strings as Flink does. Unread values are validated too, so
//! invalid JSON fails whichever columns the query reads.

/// Nesting that Flink's parser takes, too.
const DEPTH_MAX: usize = 1000;

/// A syntax error. Its offset is the input's length if the input ends too early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JsonSyntaxError {
    pub(crate) at: usize,
    /// What should be there, or should not.
    pub(crate) why: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StringToken {
    /// Offset of the closing quote.
    pub(crate) end: usize,
    /// There is a backslash in it.
    pub(crate) escaped: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NumberToken {
    /// Offset after its last character.
    pub(crate) end: usize,
    /// Its value, if it is a whole one of at most 18 digits.
    pub(crate) whole: Option<i64>,
}

/// The first offset from `at` on that is not white space.
#[inline]
pub(crate) fn blanks(json: &[u8], mut at: usize) -> usize {
    while matches!(json.get(at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
        at += 1;
    }
    at
}

const ONES: u64 = 0x0101_0101_0101_0101;
const HIGH: u64 = 0x8080_8080_8080_8080;

/// The high bit of each byte that is zero. Bits above the lowest one may be wrong.
#[inline]
fn zeros(word: u64) -> u64 {
    word.wrapping_sub(ONES) & !word & HIGH
}

/// The text that begins at `at`, after its opening quote.
#[inline(always)]
pub(crate) fn text(json: &[u8], begin: usize) -> Result<StringToken, JsonSyntaxError> {
    let (mut at, mut escaped, mut high) = (begin, false, 0);
    loop {
        // Eight bytes at a time: strings are mostly short, so that wider steps gain nothing.
        while let Some(bytes) = json.get(at..).and_then(|rest| rest.first_chunk::<8>()) {
            let word = u64::from_le_bytes(*bytes);
            let ends = zeros(word ^ (ONES * u64::from(b'"'))) | zeros(word ^ (ONES * u64::from(b'\\')));
            if ends != 0 {
                let before = ends.trailing_zeros() / 8;
                high |= word & HIGH & ((1u64 << (8 * before)) - 1);
                at += before as usize;
                break;
            }
            high |= word & HIGH;
            at += 8;
        }
        match json.get(at) {
            Some(b'"') => break,
            Some(b'\\') => {
                escaped = true;
                at = escape(json, at)?;
            }
            Some(byte) => {
                high |= u64::from(byte & 0x80);
                at += 1;
            }
            None => {
                return Err(JsonSyntaxError {
                    at: json.len(),
                    why: "the closing quote is missing",
                });
            }
        }
    }
    if high != 0
        && let Err(e) = std::str::from_utf8(&json[begin..at])
    {
        return Err(JsonSyntaxError {
            at: begin + e.valid_up_to(),
            why: "invalid UTF-8",
        });
    }
    Ok(StringToken { end: at, escaped })
}

/// The offset after the escape sequence at `at`.
fn escape(json: &[u8], at: usize) -> Result<usize, JsonSyntaxError> {
    let unknown = JsonSyntaxError {
        at,
        why: "invalid escape sequence",
    };
    match json.get(at + 1) {
        Some(b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't') => Ok(at + 2),
        Some(b'u') => match json.get(at + 2..at + 6) {
            Some(digits) if digits.iter().all(u8::is_ascii_hexdigit) => Ok(at + 6),
            Some(_) => Err(unknown),
            None => Err(ended(json)),
        },
        Some(_) => Err(unknown),
        None => Err(ended(json)),
    }
}

fn ended(json: &[u8]) -> JsonSyntaxError {
    JsonSyntaxError {
        at: json.len(),
        why: "the input ends within a value",
    }
}

/// The number that begins at `at`.
#[inline(always)]
pub(crate) fn number(json: &[u8], at: usize) -> Result<NumberToken, JsonSyntaxError> {
    let negative = json.get(at) == Some(&b'-');
    let begin = at + usize::from(negative);
    match short_integer(json, begin) {
        Some((value, end)) if !(negative && value == 0) => {
            let whole = Some(if negative { -value } else { value });
            Ok(NumberToken { end, whole })
        }
        _ => any_number(json, begin, negative),
    }
}

/// The value and the end of the usual number: at most sixteen digits, followed by the next field or the object's end.
#[inline(always)]
pub(super) fn short_integer(json: &[u8], begin: usize) -> Option<(i64, usize)> {
    let (mut count, mut value) = digits(json, begin);
    if count == 8 {
        let (more, rest) = digits(json, begin + 8);
        (count, value) = (8 + more, value * TENS[more] + rest);
    }
    let end = begin + count;
    let is_short =
        count > 0 && matches!(json.get(end), Some(b',' | b'}')) && (json[begin] != b'0' || count == 1);
    is_short.then_some((value, end))
}

#[inline(never)]
fn any_number(json: &[u8], begin: usize, negative: bool) -> Result<NumberToken, JsonSyntaxError> {
    let (mut end, mut value) = (begin, 0i64);
    loop {
        let (count, digits) = digits(json, end);
        value = value.wrapping_mul(TENS[count]).wrapping_add(digits);
        end += count;
        if count < 8 {
            break;
        }
    }
    let length = end - begin;
    if length == 0 || (length > 1 && json[begin] == b'0') {
        let why = match length {
            0 => "a digit is missing in this number",
            _ => "a number must not begin with 0",
        };
        return Err(JsonSyntaxError { at: begin, why });
    }
    if matches!(json.get(end), Some(b'.' | b'e' | b'E')) {
        let end = fraction(json, end)?;
        return Ok(NumberToken { end, whole: None });
    }
    // "-0" is less than 0 as a DOUBLE.
    let is_plain = length <= 18 && !(negative && value == 0);
    let whole = is_plain.then_some(if negative { value.wrapping_neg() } else { value });
    Ok(NumberToken { end, whole })
}

const TENS: [i64; 9] = [
    1,
    10,
    100,
    1000,
    10_000,
    100_000,
    1_000_000,
    10_000_000,
    100_000_000,
];

/// The number of digits at `at`, at most eight, and their value. All lengths take the same branch, which the processor can
/// predict.
#[inline(always)]
fn digits(json: &[u8], at: usize) -> (usize, i64) {
    let word = crate::builder::digits::word(json, at).unwrap_or_else(|| {
        let rest = json.iter().skip(at).rev();
        rest.fold(0, |word, byte| word << 8 | u64::from(*byte))
    });
    let word = word ^ (ONES * u64::from(b'0'));
    // The high bit of each byte that is more than nine; those above the lowest one may be wrong.
    let others = (word.wrapping_add(ONES * (0x80 - 10)) | word) & HIGH;
    let count = (others.trailing_zeros() / 8) as usize;
    if count == 0 {
        return (0, 0);
    }
    // Zeros before the digits make eight of them; then pairs, fours and all are added up.
    let pairs = (word << (64 - 8 * count))
        .wrapping_mul(10)
        .wrapping_add(word << (64 - 8 * count) >> 8);
    const LOW: u64 = 0x0000_00ff_0000_00ff;
    let ones = (pairs & LOW).wrapping_mul(100 + (1_000_000 << 32));
    let hundreds = (pairs >> 16 & LOW).wrapping_mul(1 + (10_000 << 32));
    (count, (ones.wrapping_add(hundreds) >> 32).cast_signed())
}

fn fraction(json: &[u8], mut at: usize) -> Result<usize, JsonSyntaxError> {
    let digits = |mut at: usize| {
        let begin = at;
        while json.get(at).is_some_and(u8::is_ascii_digit) {
            at += 1;
        }
        let why = "a digit is missing in this number";
        (at > begin).then_some(at).ok_or(JsonSyntaxError { at, why })
    };
    if json.get(at) == Some(&b'.') {
        at = digits(at + 1)?;
    }
    if matches!(json.get(at), Some(b'e' | b'E')) {
        let signed = matches!(json.get(at + 1), Some(b'+' | b'-'));
        at = digits(at + 1 + usize::from(signed))?;
    }
    Ok(at)
}

/// The offset after the `true`, `false` or `null` at `at`.
pub(crate) fn word(json: &[u8], at: usize) -> Result<usize, JsonSyntaxError> {
    let rest = json.get(at..).unwrap_or_default();
    for word in [&b"null"[..], b"true", b"false"] {
        if rest.starts_with(word) {
            return Ok(at + word.len());
        }
        if word.starts_with(rest) {
            return Err(ended(json));
        }
    }
    let why = if rest.starts_with(b"NaN") || rest.starts_with(b"Infinity") {
        "NaN and Infinity are not JSON numbers; a DOUBLE column accepts them in double quotes"
    } else {
        "expected a value; strings need double quotes"
    };
    Err(JsonSyntaxError { at, why })
}

/// The offset after the value of any kind that begins at `at`.
pub(crate) fn value(json: &[u8], at: usize) -> Result<usize, JsonSyntaxError> {
    nested(json, at, DEPTH_MAX)
}

fn nested(json: &[u8], at: usize, depth: usize) -> Result<usize, JsonSyntaxError> {
    let is_object = match json.get(at) {
        Some(b'"') => return text(json, at + 1).map(|text| text.end + 1),
        Some(b'-' | b'0'..=b'9') => return number(json, at).map(|number| number.end),
        Some(b'{') => true,
        Some(b'[') => false,
        _ => return word(json, at),
    };
    if depth == 0 {
        let why = "the value is nested too deeply";
        return Err(JsonSyntaxError { at, why });
    }
    let close = if is_object { b'}' } else { b']' };
    let mut at = blanks(json, at + 1);
    if json.get(at) == Some(&close) {
        return Ok(at + 1);
    }
    loop {
        if is_object {
            at = name(json, at)?.1;
        }
        at = blanks(json, nested(json, at, depth - 1)?);
        match json.get(at) {
            Some(b',') => at = blanks(json, at + 1),
            Some(byte) if *byte == close => return Ok(at + 1),
            Some(_) if is_object => return Err(between_fields(at)),
            Some(_) => {
                let why = "expected a comma or ']'";
                return Err(JsonSyntaxError { at, why });
            }
            None => return Err(ended(json)),
        }
    }
}

pub(crate) fn between_fields(at: usize) -> JsonSyntaxError {
    let why = "expected a comma or '}'";
    JsonSyntaxError { at, why }
}

/// The field name at `at`: the text in it, and where its value begins.
pub(crate) fn name(json: &[u8], at: usize) -> Result<(StringToken, usize), JsonSyntaxError> {
    match json.get(at) {
        Some(b'"') => {}
        Some(_) => {
            let why = "expected a field name in double quotes";
            return Err(JsonSyntaxError { at, why });
        }
        None => return Err(ended(json)),
    }
    let name = text(json, at + 1)?;
    let colon = blanks(json, name.end + 1);
    match json.get(colon) {
        Some(b':') => Ok((name, blanks(json, colon + 1))),
        Some(_) => {
            let why = "expected a colon";
            Err(JsonSyntaxError { at: colon, why })
        }
        None => Err(ended(json)),
    }
}

/// Appends the unescaped content of a string that [`text`] has accepted. An unpaired surrogate becomes `?`, as in Flink.
/// Returns their number.
pub(crate) fn unescape(raw: &[u8], out: &mut Vec<u8>) -> u64 {
    let unit = |at: usize| {
        let digits = raw.get(at..at + 6).filter(|escape| escape.starts_with(b"\\u"))?;
        u32::from_str_radix(std::str::from_utf8(&digits[2..]).ok()?, 16).ok()
    };
    let (mut at, mut lone_surrogates) = (0, 0);
    while let Some(length) = raw[at..].iter().position(|byte| *byte == b'\\') {
        out.extend_from_slice(&raw[at..at + length]);
        at += length;
        let Some(first) = unit(at) else {
            out.push(match raw.get(at + 1) {
                Some(b'b') => 8,
                Some(b'f') => 12,
                Some(b'n') => b'\n',
                Some(b'r') => b'\r',
                Some(b't') => b'\t',
                Some(other) => *other,
                None => b'\\',
            });
            at = raw.len().min(at + 2);
            continue;
        };
        at += 6;
        let second = (0xd800..0xdc00).contains(&first).then(|| unit(at)).flatten();
        let code = match second.filter(|second| (0xdc00..0xe000).contains(second)) {
            Some(second) => {
                at += 6;
                0x1_0000 + ((first - 0xd800) << 10) + (second - 0xdc00)
            }
            None => first,
        };
        let character = char::from_u32(code).unwrap_or_else(|| {
            lone_surrogates += 1;
            '?'
        });
        out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    }
    out.extend_from_slice(&raw[at..]);
    lone_surrogates
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_least_bigint_is_left_to_the_slow_path() {
        let token = super::number(b"-9223372036854775808}", 0).ok();
        assert_eq!(token.map(|token| (token.end, token.whole)), Some((20, None)));
    }
}
