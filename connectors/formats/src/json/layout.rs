//! How a file's JSON objects are arranged: one per line, over several lines, or in one array. Pure.

use super::scanner::{JsonSyntaxError, blanks, value};
use memchr::memchr;

/// How the objects of one file are arranged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum JsonLayout {
    /// A line is a record: an object, or an array of some.
    #[default]
    Lines,
    /// Line ends mean nothing.
    Objects,
    /// The same, and the file is an array.
    Array,
}

impl JsonLayout {
    /// Of a file that begins with `head`; `None` if more of it must be seen. `is_all`: there is no more, or it would not help.
    pub(crate) fn of(head: &[u8], is_all: bool) -> Option<Self> {
        let begin = blanks(head, 0);
        match head.get(begin) {
            Some(b'[') => return Some(Self::Array),
            Some(b'{') => {}
            Some(_) => return Some(Self::Lines),
            None => return is_all.then_some(Self::Lines),
        }
        let line_end = memchr(b'\n', &head[begin..]).map(|length| begin + length);
        match (value(head, begin), line_end) {
            (Ok(end), Some(line_end)) if end > line_end => Some(Self::Objects),
            (Ok(_), Some(_)) => Some(Self::Lines),
            (Err(fault), _) if fault.at < head.len() => Some(Self::Lines),
            (Ok(_), None) | (Err(_), _) => is_all.then_some(Self::Objects),
        }
    }
}

/// What comes next in a text in which line ends mean nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JsonItem {
    /// An object from `begin` to `end`. `total` bytes are done with it, the end of its array included if it is the last.
    Object {
        begin: usize,
        end: usize,
        total: usize,
        /// More of its array follows.
        array_continues: bool,
    },
    /// Only white space and array punctuation.
    Nothing { total: usize },
}

/// The next object. `in_array`: what begins with a comma is the rest of an array, which must have an end. A fault at the
/// text's end may vanish when more of it is seen.
pub(crate) fn next(json: &[u8], in_array: bool) -> Result<JsonItem, JsonSyntaxError> {
    let mut at = blanks(json, 0);
    let mut is_open = false;
    if json.get(at) == Some(&b',') {
        (at, is_open) = (blanks(json, at + 1), in_array);
    }
    if json.get(at) == Some(&b'[') && !is_open {
        (at, is_open) = (blanks(json, at + 1), true);
    }
    let fault = |at: usize, why| Err(JsonSyntaxError { at, why });
    match json.get(at) {
        Some(b'{') => {}
        Some(b']') if is_open => {
            let total = blanks(json, at + 1);
            return Ok(JsonItem::Nothing { total });
        }
        Some(_) => return fault(at, "expected an object"),
        None if is_open => return fault(at, "the array is not closed"),
        None => return Ok(JsonItem::Nothing { total: at }),
    }
    let end = value(json, at)?;
    let following = blanks(json, end);
    let (total, array_continues) = match json.get(following) {
        _ if !is_open => (following, false),
        // The comma is not consumed: it shows the next call that the array continues.
        Some(b',') => (following, true),
        Some(b']') => (blanks(json, following + 1), false),
        Some(_) => return fault(following, "expected a comma or ']'"),
        None => return fault(following, "the array is not closed"),
    };
    Ok(JsonItem::Object {
        begin: at,
        end,
        total,
        array_continues,
    })
}
