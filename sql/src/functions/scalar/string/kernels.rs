//! The kernels of the string functions. Positions count characters, not bytes.

use crate::functions::nested::Lists;
use crate::functions::{FunctionError, Invocation, KernelResult, collect_text, int_at, long_at, string_at};
use arrow::array::{Array, ArrayRef, BooleanArray, Int32Array};
use arrow::datatypes::DataType;
use std::borrow::Cow;
use std::sync::Arc;

pub(crate) fn map(call: &Invocation<'_>, f: impl Fn(&str) -> String) -> KernelResult {
    collect_text(call, |i| string_at(&call.args[0], i).map(&f))
}

pub(super) fn compare(call: &Invocation<'_>, f: impl Fn(&str, &str) -> bool) -> KernelResult {
    let values: BooleanArray = (0..call.rows)
        .map(|i| Some(f(string_at(&call.args[0], i)?, string_at(&call.args[1], i)?)))
        .collect();
    Ok(Arc::new(values))
}

fn numbers(call: &Invocation<'_>, f: impl FnMut(usize) -> Option<usize>) -> KernelResult {
    let values: Int32Array = (0..call.rows)
        .map(f)
        .map(|n| n.map(|n| i32::try_from(n).unwrap_or(i32::MAX)))
        .collect();
    Ok(Arc::new(values))
}

/// Only ASCII letters count, as in Flink: `Grüße` becomes `GrüßE`.
pub(super) fn initcap(text: &str) -> String {
    let mut inside = false;
    let capital = |c: char| {
        let written = if inside {
            c.to_ascii_lowercase()
        } else {
            c.to_ascii_uppercase()
        };
        inside = c.is_ascii_alphanumeric();
        written
    };
    text.chars().map(capital).collect()
}

/// Where a string is trimmed or padded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Start,
    End,
    Both,
}

/// Removes the characters of the second argument, or else spaces.
pub(super) fn trim(call: &Invocation<'_>, side: Side) -> KernelResult {
    collect_text(call, |i| {
        let mut text = string_at(&call.args[0], i)?;
        let cut = match call.args.get(1) {
            Some(chars) => string_at(chars, i)?,
            None => " ",
        };
        if side != Side::End {
            text = text.trim_start_matches(|c| cut.contains(c));
        }
        if side != Side::Start {
            text = text.trim_end_matches(|c| cut.contains(c));
        }
        Some(text.to_owned())
    })
}

pub(super) fn substring(call: &Invocation<'_>) -> KernelResult {
    collect_text(call, |i| {
        let text = string_at(&call.args[0], i)?;
        let from = i64::from(int_at(&call.args[1], i)?);
        let length = match call.args.get(2) {
            Some(length) => i64::from(int_at(length, i)?),
            None => i64::from(i32::MAX),
        };
        if length < 0 {
            return None;
        }
        let count = i64::try_from(text.chars().count()).unwrap_or(i64::MAX);
        let start = match from {
            1.. => from - 1,
            0 => 0,
            _ => count + from,
        };
        if start < 0 || start >= count {
            return Some(String::new());
        }
        let (skip, take) = (usize::try_from(start).ok()?, usize::try_from(length).ok()?);
        Some(text.chars().skip(skip).take(take).collect())
    })
}

pub(super) fn left(call: &Invocation<'_>) -> KernelResult {
    collect_text(call, |i| {
        let text = string_at(&call.args[0], i)?;
        let n = usize::try_from(int_at(&call.args[1], i)?).unwrap_or(0);
        Some(text.chars().take(n).collect())
    })
}

pub(super) fn right(call: &Invocation<'_>) -> KernelResult {
    collect_text(call, |i| {
        let text = string_at(&call.args[0], i)?;
        let n = usize::try_from(int_at(&call.args[1], i)?).unwrap_or(0);
        let skip = text.chars().count().saturating_sub(n);
        Some(text.chars().skip(skip).collect())
    })
}

/// Longest string that REPEAT, LPAD and RPAD make, so that one row cannot exhaust memory.
const RESULT_LENGTH_MAX: usize = 1 << 20;

pub(super) fn repeat(call: &Invocation<'_>) -> KernelResult {
    for i in 0..call.rows {
        let size = string_at(&call.args[0], i).map_or(0, str::len);
        let n = int_at(&call.args[1], i).map_or(0, |n| usize::try_from(n).unwrap_or(0));
        if size.saturating_mul(n) > RESULT_LENGTH_MAX {
            return Err(FunctionError::LimitExceeded(format!(
                "the result of REPEAT exceeds the limit of {RESULT_LENGTH_MAX} bytes"
            )));
        }
    }
    collect_text(call, |i| {
        let n = usize::try_from(int_at(&call.args[1], i)?).unwrap_or(0);
        Some(string_at(&call.args[0], i)?.repeat(n))
    })
}

pub(super) fn pad(call: &Invocation<'_>, side: Side) -> KernelResult {
    let at_start = side == Side::Start;
    for i in 0..call.rows {
        if int_at(&call.args[1], i).is_some_and(|n| n > RESULT_LENGTH_MAX as i32) {
            return Err(FunctionError::LimitExceeded(format!(
                "the result of {} exceeds the limit of {RESULT_LENGTH_MAX} characters",
                if at_start { "LPAD" } else { "RPAD" }
            )));
        }
    }
    collect_text(call, |i| {
        let text = string_at(&call.args[0], i)?;
        let length = usize::try_from(int_at(&call.args[1], i)?).ok()?;
        let fill = string_at(&call.args[2], i)?;
        if fill.is_empty() {
            return None;
        }
        // Java counts UTF-16 units, of which an emoji has two, and writes '?' for half of one.
        let missing = length.saturating_sub(text.encode_utf16().count());
        let filling = fill.encode_utf16().cycle().take(missing);
        let body = text.encode_utf16().take(length);
        let units: Vec<u16> = if at_start {
            filling.chain(body).collect()
        } else {
            body.chain(filling).collect()
        };
        let padded = char::decode_utf16(units).map(|c| c.unwrap_or('?'));
        Some(padded.collect())
    })
}

pub(super) fn replace(call: &Invocation<'_>) -> KernelResult {
    collect_text(call, |i| {
        let text = string_at(&call.args[0], i)?;
        let (what, with) = (string_at(&call.args[1], i)?, string_at(&call.args[2], i)?);
        // An empty text is found between all characters, as in Java.
        Some(text.replace(what, with))
    })
}

/// A string, or the character of a code from 1 to 255.
fn separator_at(array: &ArrayRef, i: usize) -> Option<Cow<'_, str>> {
    if *array.data_type() == DataType::Int32 {
        let code = u8::try_from(int_at(array, i)?).ok().filter(|code| *code > 0)?;
        return Some(char::from(code).to_string().into());
    }
    string_at(array, i).map(Cow::from)
}

pub(super) fn split_index(call: &Invocation<'_>) -> KernelResult {
    collect_text(call, |i| {
        let text = string_at(&call.args[0], i)?;
        let separator = separator_at(&call.args[1], i)?;
        let n = usize::try_from(int_at(&call.args[2], i)?).ok()?;
        if text.is_empty() {
            return None;
        }
        let part = if separator.is_empty() {
            text.split(char::is_whitespace).nth(n)
        } else {
            text.split(&*separator).nth(n)
        };
        part.map(str::to_owned)
    })
}

pub(super) fn chr(call: &Invocation<'_>) -> KernelResult {
    collect_text(call, |i| {
        let n = long_at(&call.args[0], i)?;
        Some(if n < 0 {
            String::new()
        } else {
            char::from((n & 0xff) as u8).to_string()
        })
    })
}

/// The first byte, signed as in Java.
pub(super) fn ascii(call: &Invocation<'_>) -> KernelResult {
    let first = |text: &str| {
        text.bytes()
            .next()
            .map_or(0, |byte| i32::from(byte.cast_signed()))
    };
    let values: Int32Array = (0..call.rows)
        .map(|i| string_at(&call.args[0], i).map(first))
        .collect();
    Ok(Arc::new(values))
}

pub(super) fn length(call: &Invocation<'_>) -> KernelResult {
    numbers(call, |i| string_at(&call.args[0], i).map(|s| s.chars().count()))
}

/// Position of `what` in `text` from character `from` (1-based) on; 0 if it is not there. A start before the text counts
/// as 1, as in Java.
fn find(what: &str, text: &str, from: i32) -> usize {
    // The empty string is found at position 1, wherever the search begins.
    if what.is_empty() {
        return 1;
    }
    let from = usize::try_from(from).unwrap_or(0).max(1);
    let Some(start) = text
        .char_indices()
        .map(|(at, _)| at)
        .chain([text.len()])
        .nth(from - 1)
    else {
        return 0;
    };
    text[start..]
        .find(what)
        .map_or(0, |at| text[..start + at].chars().count() + 1)
}

pub(super) fn locate(call: &Invocation<'_>) -> KernelResult {
    numbers(call, |i| {
        let from = match call.args.get(2) {
            Some(from) => int_at(from, i)?,
            None => 1,
        };
        Some(find(
            string_at(&call.args[0], i)?,
            string_at(&call.args[1], i)?,
            from,
        ))
    })
}

/// `INSTR(text, part [, start [, nth]])`; from a negative start backwards.
pub(super) fn instr(call: &Invocation<'_>) -> KernelResult {
    numbers(call, |i| {
        let (text, part) = (string_at(&call.args[0], i)?, string_at(&call.args[1], i)?);
        let Some(start) = call.args.get(2) else {
            return Some(find(part, text, 1));
        };
        let start = int_at(start, i)?;
        let skipped = usize::try_from(call.args.get(3).map_or(Some(1), |nth| int_at(nth, i))?)
            .ok()?
            .checked_sub(1)?;
        let positions = text
            .char_indices()
            .zip(1..)
            .filter(|((at, _), _)| text[*at..].starts_with(part));
        let positions: Vec<usize> = positions.map(|(_, position)| position).collect();
        let away = start.unsigned_abs() as usize;
        let last = (text.chars().count() + 2).saturating_sub(away + part.chars().count());
        let found = match start {
            0 => None,
            1.. => positions
                .into_iter()
                .filter(|position| *position >= away)
                .nth(skipped),
            _ => positions
                .into_iter()
                .filter(|position| *position <= last)
                .nth_back(skipped),
        };
        Some(found.unwrap_or(0))
    })
}

pub(crate) fn concat(call: &Invocation<'_>) -> KernelResult {
    collect_text(call, |i| {
        let mut out = String::new();
        for arg in call.args {
            out += string_at(arg, i)?;
        }
        Some(out)
    })
}

pub(super) fn concat_ws(call: &Invocation<'_>) -> KernelResult {
    collect_text(call, |i| {
        let separator = string_at(&call.args[0], i)?;
        let parts: Vec<&str> = call.args[1..].iter().filter_map(|a| string_at(a, i)).collect();
        Some(parts.join(separator))
    })
}

/// As in Flink, a start outside of the text changes nothing, and a length below 1 cuts the rest off.
pub(super) fn overlay(call: &Invocation<'_>) -> KernelResult {
    collect_text(call, |i| {
        let (text, with) = (string_at(&call.args[0], i)?, string_at(&call.args[1], i)?);
        let count = |array| Some(usize::try_from(long_at(array, i)?).unwrap_or(0));
        let (start, length) = (
            count(&call.args[2])?,
            call.args.get(3).map_or(Some(with.chars().count()), count)?,
        );
        if start == 0 || start > text.chars().count() {
            return Some(text.to_owned());
        }
        let rest = text.chars().skip(start - 1 + length).filter(|_| length > 0);
        Some(
            text.chars()
                .take(start - 1)
                .chain(with.chars())
                .chain(rest)
                .collect(),
        )
    })
}

pub(super) fn translate(call: &Invocation<'_>) -> KernelResult {
    collect_text(call, |i| {
        let [from, to] = [1, 2].map(|n| string_at(&call.args[n], i).unwrap_or_default());
        let other = |c| {
            from.chars()
                .position(|known| known == c)
                .map_or(Some(c), |n| to.chars().nth(n))
        };
        Some(string_at(&call.args[0], i)?.chars().filter_map(other).collect())
    })
}

/// An empty delimiter gives the characters.
pub(super) fn split(call: &Invocation<'_>) -> KernelResult {
    let row = |i| {
        let (text, delimiter) = (string_at(&call.args[0], i)?, string_at(&call.args[1], i)?);
        let keeps_empty = !text.is_empty() && !delimiter.is_empty();
        Some(
            text.split(delimiter)
                .filter(|part| keeps_empty || !part.is_empty())
                .map(Some)
                .collect(),
        )
    };
    Lists::of_texts(&(0..call.rows).map(row).collect::<Vec<_>>()).arrays(call.result)
}

/// FALSE for NULL and for the empty string.
pub(super) fn classify(call: &Invocation<'_>, predicate: fn(&str) -> bool) -> KernelResult {
    let row = |i| Some(string_at(&call.args[0], i).is_some_and(|text| !text.is_empty() && predicate(text)));
    Ok(Arc::new((0..call.rows).map(row).collect::<BooleanArray>()))
}

pub(super) fn elt(call: &Invocation<'_>) -> KernelResult {
    collect_text(call, |i| {
        let n = usize::try_from(long_at(&call.args[0], i)?)
            .ok()
            .filter(|n| *n > 0)?;
        string_at(call.args.get(n)?, i).map(str::to_owned)
    })
}
