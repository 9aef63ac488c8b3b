//! Functions over strings. Positions count characters, not bytes.

use super::nested::Lists;
use super::{Arg, Call, Def, Evaluated, Ret, cast, collect_text, def, int_at, long_at, printf, string_at};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int32Array};
use arrow::datatypes::DataType;
use std::borrow::Cow;
use std::sync::Arc;

use Arg::{Int, Text};

/// The functions of this file.
pub(crate) const DEFS: &[Def] = &[
    def("UPPER", &[Text], 0, Ret::Text, |c| map(c, str::to_uppercase)),
    def("LOWER", &[Text], 0, Ret::Text, |c| map(c, str::to_lowercase)),
    def("INITCAP", &[Text], 0, Ret::Text, |c| map(c, initcap)),
    def("REVERSE", &[Text], 0, Ret::Text, |c| {
        map(c, |s| s.chars().rev().collect())
    }),
    def("LTRIM", &[Text, Text], 1, Ret::Text, |c| trim(c, true, false)),
    def("RTRIM", &[Text, Text], 1, Ret::Text, |c| trim(c, false, true)),
    def("BTRIM", &[Text, Text], 1, Ret::Text, |c| trim(c, true, true)),
    def("TRIM", &[Text, Text], 1, Ret::Text, |c| trim(c, true, true)),
    def("SUBSTRING", &[Text, Int, Int], 1, Ret::Text, substring),
    def("SUBSTR", &[Text, Int, Int], 1, Ret::Text, substring),
    def("LEFT", &[Text, Int], 0, Ret::Text, left),
    def("RIGHT", &[Text, Int], 0, Ret::Text, right),
    def("REPEAT", &[Text, Int], 0, Ret::Text, repeat),
    def("LPAD", &[Text, Int, Text], 0, Ret::Text, |c| pad(c, true)),
    def("RPAD", &[Text, Int, Text], 0, Ret::Text, |c| pad(c, false)),
    def("REPLACE", &[Text, Text, Text], 0, Ret::Text, replace),
    def(
        "SPLIT_INDEX",
        &[Text, Arg::TextOrCode, Int],
        0,
        Ret::Text,
        split_index,
    ),
    def("CHR", &[Arg::Long], 0, Ret::Text, chr),
    def("ASCII", &[Text], 0, Ret::Int, ascii),
    def("CHAR_LENGTH", &[Text], 0, Ret::Int, length),
    def("CHARACTER_LENGTH", &[Text], 0, Ret::Int, length),
    def("LOCATE", &[Text, Text, Int], 1, Ret::Int, locate),
    def("INSTR", &[Text, Text, Int, Int], 2, Ret::Int, instr),
    def("STARTSWITH", &[Text, Text], 0, Ret::Bool, |c| {
        test(c, |s, t| s.starts_with(t))
    }),
    def("ENDSWITH", &[Text, Text], 0, Ret::Bool, |c| {
        test(c, |s, t| s.ends_with(t))
    }),
    Def {
        repeats: true,
        ..def("CONCAT", &[Text], 0, Ret::Text, concat)
    },
    Def {
        repeats: true,
        ..def("CONCAT_WS", &[Text, Text], 1, Ret::Text, concat_ws)
    },
    def(
        "OVERLAY",
        &[Text, Text, Arg::Long, Arg::Long],
        1,
        Ret::Text,
        overlay,
    ),
    def("TRANSLATE", &[Text, Text, Text], 0, Ret::Text, translate),
    def("SPLIT", &[Text, Text], 0, Ret::Texts, split),
    def("IS_DIGIT", &[Text], 0, Ret::Bool, |c| {
        is(c, |s| s.bytes().all(|b| b.is_ascii_digit()))
    }),
    def("IS_ALPHA", &[Text], 0, Ret::Bool, |c| {
        is(c, |s| s.chars().all(char::is_alphabetic))
    }),
    def("IS_DECIMAL", &[Text], 0, Ret::Bool, |c| {
        is(c, |s| cast::parse_float::<f64>(s.trim()).is_some())
    }),
    Def {
        repeats: true,
        ..def("ELT", &[Arg::Long, Text], 0, Ret::Text, elt)
    },
    Def {
        repeats: true,
        ..def("PRINTF", &[Arg::OnlyText, Arg::Any], 1, Ret::Text, printf::printf).failing()
    },
];

pub(super) fn map(call: &Call<'_>, f: impl Fn(&str) -> String) -> Evaluated {
    collect_text(call, |i| string_at(&call.args[0], i).map(&f))
}

fn test(call: &Call<'_>, f: impl Fn(&str, &str) -> bool) -> Evaluated {
    let values: BooleanArray = (0..call.rows)
        .map(|i| Some(f(string_at(&call.args[0], i)?, string_at(&call.args[1], i)?)))
        .collect();
    Ok(Arc::new(values))
}

fn numbers(call: &Call<'_>, f: impl FnMut(usize) -> Option<usize>) -> Evaluated {
    let values: Int32Array = (0..call.rows)
        .map(f)
        .map(|n| n.map(|n| i32::try_from(n).unwrap_or(i32::MAX)))
        .collect();
    Ok(Arc::new(values))
}

/// Knows the letters of ASCII alone, as Flink's: `Grüße` becomes `GrüßE`.
fn initcap(text: &str) -> String {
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

/// Characters to cut are the second argument's, a blank without it.
fn trim(call: &Call<'_>, start: bool, end: bool) -> Evaluated {
    collect_text(call, |i| {
        let mut text = string_at(&call.args[0], i)?;
        let cut = match call.args.get(1) {
            Some(chars) => string_at(chars, i)?,
            None => " ",
        };
        if start {
            text = text.trim_start_matches(|c| cut.contains(c));
        }
        if end {
            text = text.trim_end_matches(|c| cut.contains(c));
        }
        Some(text.to_owned())
    })
}

fn substring(call: &Call<'_>) -> Evaluated {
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

fn left(call: &Call<'_>) -> Evaluated {
    collect_text(call, |i| {
        let text = string_at(&call.args[0], i)?;
        let n = usize::try_from(int_at(&call.args[1], i)?).unwrap_or(0);
        Some(text.chars().take(n).collect())
    })
}

fn right(call: &Call<'_>) -> Evaluated {
    collect_text(call, |i| {
        let text = string_at(&call.args[0], i)?;
        let n = usize::try_from(int_at(&call.args[1], i)?).unwrap_or(0);
        let skip = text.chars().count().saturating_sub(n);
        Some(text.chars().skip(skip).collect())
    })
}

/// Longest string that REPEAT, LPAD and RPAD make, so that one row cannot exhaust memory.
const MADE_MAX: usize = 1 << 20;

fn repeat(call: &Call<'_>) -> Evaluated {
    for i in 0..call.rows {
        let size = string_at(&call.args[0], i).map_or(0, str::len);
        let n = int_at(&call.args[1], i).map_or(0, |n| usize::try_from(n).unwrap_or(0));
        if size.saturating_mul(n) > MADE_MAX {
            return Err(format!("REPEAT would make a string of over {MADE_MAX} bytes"));
        }
    }
    collect_text(call, |i| {
        let n = usize::try_from(int_at(&call.args[1], i)?).unwrap_or(0);
        Some(string_at(&call.args[0], i)?.repeat(n))
    })
}

fn pad(call: &Call<'_>, at_start: bool) -> Evaluated {
    for i in 0..call.rows {
        if int_at(&call.args[1], i).is_some_and(|n| n > MADE_MAX as i32) {
            return Err(format!(
                "{} would make a string of over {MADE_MAX} characters",
                if at_start { "LPAD" } else { "RPAD" }
            ));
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

fn replace(call: &Call<'_>) -> Evaluated {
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

fn split_index(call: &Call<'_>) -> Evaluated {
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

fn chr(call: &Call<'_>) -> Evaluated {
    collect_text(call, |i| {
        let n = super::long_at(&call.args[0], i)?;
        Some(if n < 0 {
            String::new()
        } else {
            char::from((n & 0xff) as u8).to_string()
        })
    })
}

/// The first byte, signed as in Java.
fn ascii(call: &Call<'_>) -> Evaluated {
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

fn length(call: &Call<'_>) -> Evaluated {
    numbers(call, |i| string_at(&call.args[0], i).map(|s| s.chars().count()))
}

/// Position of `what` in `text` from character `from` (1-based) on; 0 if it is not there. What begins before the text begins
/// with it, as in Java.
fn find(what: &str, text: &str, from: i32) -> usize {
    // Nothing is found at the very beginning, wherever the search begins.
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

fn locate(call: &Call<'_>) -> Evaluated {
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
fn instr(call: &Call<'_>) -> Evaluated {
    numbers(call, |i| {
        let (text, part) = (string_at(&call.args[0], i)?, string_at(&call.args[1], i)?);
        let Some(start) = call.args.get(2) else {
            return Some(find(part, text, 1));
        };
        let start = int_at(start, i)?;
        let skipped = usize::try_from(call.args.get(3).map_or(Some(1), |nth| int_at(nth, i))?)
            .ok()?
            .checked_sub(1)?;
        let places = text
            .char_indices()
            .zip(1..)
            .filter(|((at, _), _)| text[*at..].starts_with(part));
        let places: Vec<usize> = places.map(|(_, place)| place).collect();
        let away = start.unsigned_abs() as usize;
        let last = (text.chars().count() + 2).saturating_sub(away + part.chars().count());
        let found = match start {
            0 => None,
            1.. => places.into_iter().filter(|place| *place >= away).nth(skipped),
            _ => places
                .into_iter()
                .filter(|place| *place <= last)
                .nth_back(skipped),
        };
        Some(found.unwrap_or(0))
    })
}

fn concat(call: &Call<'_>) -> Evaluated {
    collect_text(call, |i| {
        let mut out = String::new();
        for arg in call.args {
            out += string_at(arg, i)?;
        }
        Some(out)
    })
}

fn concat_ws(call: &Call<'_>) -> Evaluated {
    collect_text(call, |i| {
        let separator = string_at(&call.args[0], i)?;
        let parts: Vec<&str> = call.args[1..].iter().filter_map(|a| string_at(a, i)).collect();
        Some(parts.join(separator))
    })
}

/// `a || b`
pub(crate) const CONCAT: super::Eval = concat;

/// Cuts to `params[1]` characters; with `params[0]` = 1, fills with blanks.
pub(super) fn fit(array: &ArrayRef, fixed: bool, length: usize) -> ArrayRef {
    let fitted: arrow::array::StringArray = array
        .as_string::<i32>()
        .iter()
        .map(|text| {
            text.map(|text| {
                let mut out: String = text.chars().take(length).collect();
                if fixed {
                    let missing = length.saturating_sub(out.chars().count());
                    out.extend(std::iter::repeat_n(' ', missing));
                }
                out
            })
        })
        .collect();
    Arc::new(fitted)
}

/// As in Flink, a start outside of the text changes nothing, and a length below 1 cuts the rest off.
fn overlay(call: &Call<'_>) -> Evaluated {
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

fn translate(call: &Call<'_>) -> Evaluated {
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
fn split(call: &Call<'_>) -> Evaluated {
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

/// A test that NULL and the empty text fail.
fn is(call: &Call<'_>, holds: fn(&str) -> bool) -> Evaluated {
    let row = |i| Some(string_at(&call.args[0], i).is_some_and(|text| !text.is_empty() && holds(text)));
    Ok(Arc::new((0..call.rows).map(row).collect::<BooleanArray>()))
}

fn elt(call: &Call<'_>) -> Evaluated {
    collect_text(call, |i| {
        let n = usize::try_from(long_at(&call.args[0], i)?)
            .ok()
            .filter(|n| *n > 0)?;
        string_at(call.args.get(n)?, i).map(str::to_owned)
    })
}
