//! JSON in strings. A document is checked once, and then parsed only along the requested path. Numbers keep
//! their digits, and objects are written with sorted keys, as in Flink.
//!
//! `index` or serde_json checks the document. Its parts are found here, because the library cannot list them without allocating.

use super::write;
use crate::FunctionError;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::ops::Range;

/// Levels of a document that are written or searched: each is a call on a worker's stack, and reads all below it again.
const DEPTH_MAX: usize = 200;

pub(super) fn deeper(depth: usize) -> Result<usize, FunctionError> {
    if depth >= DEPTH_MAX {
        return Err(FunctionError::LimitExceeded(format!(
            "the JSON is nested more than {DEPTH_MAX} levels deep"
        )));
    }
    Ok(depth + 1)
}

/// The text of one valid value, without surrounding whitespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Json<'a>(pub &'a str);

impl<'a> Json<'a> {
    /// The value with which a text begins. Flink ignores what follows an object, an array, a string or whitespace.
    pub(super) fn parse(text: &'a str) -> Result<Self, FunctionError> {
        let raw = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(text));
        let value = raw?.get();
        let rest = text.trim_start().get(value.len()..).unwrap_or_default();
        if !value.ends_with(['}', ']', '"']) && rest.starts_with(|c: char| !c.is_whitespace()) {
            return Err(FunctionError::InvalidArgument(
                "invalid JSON: unexpected characters after the value".into(),
            ));
        }
        Ok(Json(value))
    }

    pub(super) fn is_null(self) -> bool {
        self.0 == "null"
    }

    pub(super) fn is_array(self) -> bool {
        self.0.starts_with('[')
    }

    pub(super) fn is_object(self) -> bool {
        self.0.starts_with('{')
    }

    pub(super) fn is_scalar(self) -> bool {
        !self.is_array() && !self.is_object()
    }

    /// The elements of an array, or the keys and values of an object in turn.
    pub(super) fn parts(self) -> impl Iterator<Item = Json<'a>> {
        let mut rest = if self.is_scalar() {
            ""
        } else {
            &self.0[1..self.0.len() - 1]
        };
        std::iter::from_fn(move || {
            rest = &rest[rest.bytes().position(|byte| !is_separator(byte))?..];
            let (part, after) = rest.split_at(value_length(rest.as_bytes())?);
            rest = after;
            Some(Json(part))
        })
    }

    /// The keys and values of an object, in the order of the text.
    fn members(self) -> impl Iterator<Item = (Cow<'a, str>, Json<'a>)> {
        let mut parts = self.parts();
        std::iter::from_fn(move || Some((parts.next()?.content(), parts.next()?)))
    }

    /// A member of an object; of equal keys the last.
    pub(super) fn member(self, name: &str) -> Option<Json<'a>> {
        let members = self.is_object().then(|| self.members())?;
        members
            .filter(|(key, _)| key == name)
            .last()
            .map(|(_, value)| value)
    }

    pub(super) fn is_string(self) -> bool {
        self.0.starts_with('"')
    }

    /// The content of a string, for comparisons. With half of a surrogate pair, it keeps its escapes.
    pub(super) fn content(self) -> Cow<'a, str> {
        let raw = &self.0[1..self.0.len() - 1];
        let mut text = String::new();
        match raw.contains('\\') && unescape(raw, &mut text).is_some() {
            true => text.into(),
            false => raw.into(),
        }
    }

    /// Appends the content of a string.
    fn write_content(self, out: &mut String) -> Result<(), FunctionError> {
        unescape(&self.0[1..self.0.len() - 1], out).ok_or_else(|| {
            FunctionError::InvalidArgument("invalid JSON: a string has half of a surrogate pair".into())
        })
    }
}

fn is_separator(byte: u8) -> bool {
    matches!(byte, b',' | b':' | ..=b' ')
}

/// The length of the valid value with which a text begins.
fn value_length(text: &[u8]) -> Option<usize> {
    if !matches!(text.first()?, b'"' | b'[' | b'{') {
        return Some(text.iter().take_while(|byte| !is_separator(**byte)).count());
    }
    let mut depth = 0usize;
    let mut at = 0;
    loop {
        match text.get(at)? {
            b'"' => loop {
                at += 1 + memchr::memchr2(b'"', b'\\', text.get(at + 1..)?)?;
                if text[at] == b'"' {
                    break;
                }
                at += 1;
            },
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
        if depth == 0 {
            return Some(at);
        }
    }
}

/// Appends a text with its escapes resolved; `None` if one of them is invalid.
pub(super) fn unescape(mut text: &str, out: &mut String) -> Option<()> {
    fn unit(text: &mut &str) -> Option<u16> {
        let (digits, rest) = text.split_at_checked(4)?;
        *text = rest;
        u16::from_str_radix(digits, 16)
            .ok()
            .filter(|_| !digits.starts_with('+'))
    }
    while let Some((plain, escape)) = text.split_once('\\') {
        out.push_str(plain);
        text = escape.get(1..)?;
        out.push(match escape.as_bytes()[0] {
            byte @ (b'"' | b'\\' | b'/') => byte.into(),
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'b' => '\x08',
            b'f' => '\x0c',
            b'u' => match unit(&mut text)? {
                high @ 0xD800..0xDC00 => {
                    text = text.strip_prefix("\\u")?;
                    char::decode_utf16([high, unit(&mut text)?]).next()?.ok()?
                }
                single => char::from_u32(single.into())?,
            },
            _ => return None,
        });
    }
    out.push_str(text);
    Some(())
}

/// The memory for sorting members and resolving escapes, which the rows of a batch share.
#[derive(Default)]
pub(super) struct JsonBuffers<'a> {
    /// A stack, with the members of each open object.
    members: Vec<(Cow<'a, str>, Json<'a>)>,
    content: String,
}

impl<'a> JsonBuffers<'a> {
    /// Pushes the members of an object, sorted by their keys; of equal keys the last.
    fn push_members(&mut self, object: Json<'a>) -> Range<usize> {
        let start = self.members.len();
        self.members.extend(object.members());
        let pushed = &mut self.members[start..];
        pushed.sort_unstable_by(|(a, first), (b, second)| {
            a.cmp(b).then(second.0.as_ptr().cmp(&first.0.as_ptr()))
        });
        let mut kept = 0;
        for i in 0..pushed.len() {
            if kept == 0 || pushed[kept - 1].0 != pushed[i].0 {
                pushed.swap(kept, i);
                kept += 1;
            }
        }
        self.members.truncate(start + kept);
        start..start + kept
    }

    /// Appends elements, or the values of members, in the order of the text. Returns where they are in `out`.
    pub(super) fn children(&mut self, value: Json<'a>, out: &mut Vec<Json<'a>>) -> Range<usize> {
        let start = out.len();
        if value.is_object() {
            let members = self.push_members(value);
            out.extend(self.members.drain(members).map(|(_, child)| child));
            out[start..].sort_unstable_by_key(|child| child.0.as_ptr());
        } else {
            out.extend(value.parts());
        }
        start..out.len()
    }

    /// Appends the content of a string, and any other value as JSON.
    pub(super) fn write_text(&mut self, value: Json<'a>, out: &mut String) -> Result<(), FunctionError> {
        match value.is_string() {
            true => value.write_content(out),
            false => self.write(value, 0, out),
        }
    }

    /// Appends a value as Flink writes it.
    pub(super) fn write(
        &mut self,
        value: Json<'a>,
        depth: usize,
        out: &mut String,
    ) -> Result<(), FunctionError> {
        match value.0.as_bytes().first() {
            Some(b'{') => {
                let members = self.push_members(value);
                out.push('{');
                for i in members.clone() {
                    write::quoted(&self.members[i].0, out);
                    out.push(':');
                    self.write(self.members[i].1, deeper(depth)?, out)?;
                    out.push(',');
                }
                write::close('}', out);
                self.members.truncate(members.start);
            }
            Some(b'[') => self.write_array(value.parts(), depth, out)?,
            Some(b'"') if value.0.contains('\\') => {
                self.content.clear();
                value.write_content(&mut self.content)?;
                write::quoted(&self.content, out);
            }
            Some(b'-' | b'0'..=b'9') => write::number(value.0, out),
            _ => out.push_str(value.0),
        }
        Ok(())
    }

    /// Appends an array of such values.
    pub(super) fn write_array(
        &mut self,
        elements: impl Iterator<Item = Json<'a>>,
        depth: usize,
        out: &mut String,
    ) -> Result<(), FunctionError> {
        out.push('[');
        for element in elements {
            self.write(element, deeper(depth)?, out)?;
            out.push(',');
        }
        write::close(']', out);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;
    use serde_json::Value;

    const STRING: &str = r#""([a,:\]}ä ]|\\["\\/n]|\\u0061|\\ud83d\\ude00){0,2}""#;

    fn documents() -> impl Strategy<Value = String> {
        prop_oneof![STRING, "null|true|-?[1-9](\\.5)?"].prop_recursive(3, 30, 6, |inner| {
            let member =
                (STRING, " ?:\n?", inner.clone()).prop_map(|(key, colon, value)| key + &colon + &value);
            prop_oneof![
                prop::collection::vec(inner, 0..6).prop_map(|all| format!("[{} ]", all.join(","))),
                prop::collection::vec(member, 0..6).prop_map(|all| format!("{{\t{}}}", all.join(" , "))),
            ]
        })
    }

    proptest! {
        #[test]
        fn agrees_with_the_library(text in documents()) {
            let mut expected: Value = serde_json::from_str(&text).unwrap();
            expected.sort_all_objects();
            let document = Json::parse(&text).unwrap();
            let mut written = String::new();
            JsonBuffers::default().write(document, 0, &mut written).unwrap();
            prop_assert_eq!(written, expected.to_string());
            let member = document.member("a").map(|found| serde_json::from_str(found.0).unwrap());
            prop_assert_eq!(member.as_ref(), expected.get("a"));
        }
    }
}
