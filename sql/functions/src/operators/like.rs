//! LIKE and SIMILAR TO.

use crate::needle::Needle;
use crate::prepared::PreparedArgument;
use crate::scalar::regex::cache::{CachedRegex, compiled};
use crate::text_column::value_at;
use crate::{BoundFunction, FunctionError, Invocation, KernelResult, strings};
use arrow::array::BooleanArray;
use arrow::datatypes::DataType;
use std::rc::Rc;
use std::sync::Arc;

/// The regular expression of a pattern of SIMILAR TO. As in Flink, a point is any character.
pub fn similar_regex(pattern: &str, escape: Option<char>) -> Result<String, FunctionError> {
    let (mut regex, mut chars, mut classes) = (String::new(), pattern.chars(), 0usize);
    while let Some(c) = chars.next() {
        match c {
            _ if Some(c) == escape => {
                let next = chars.next().ok_or_else(|| {
                    FunctionError::InvalidPattern(format!(
                        "invalid SIMILAR TO pattern '{pattern}': it ends with its escape character"
                    ))
                })?;
                regex += &regex::escape(&next.to_string());
            }
            '%' if classes == 0 => regex += "(?s:.*)",
            '_' if classes == 0 => regex.push('.'),
            '\\' | '$' => regex.extend(['\\', c]),
            _ => {
                classes = (classes + usize::from(c == '[')).saturating_sub(usize::from(c == ']'));
                // The name of a class, as in `[[:DIGIT:]]`.
                regex.push(if classes > 1 { c.to_ascii_lowercase() } else { c });
            }
        }
    }
    Ok(format!("^(?:{regex})$"))
}

/// The regular expression of a LIKE pattern.
pub fn like_regex(pattern: &str, escape: Option<char>) -> Result<String, FunctionError> {
    let mut regex = String::from("(?s)^");
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        if Some(c) == escape {
            match chars.next() {
                Some(next) if next == '%' || next == '_' || Some(next) == escape => {
                    regex += &regex::escape(&next.to_string());
                }
                _ => {
                    return Err(FunctionError::InvalidPattern(format!(
                        "invalid LIKE pattern '{pattern}': the escape character must be followed by %, _ or itself"
                    )));
                }
            }
        } else {
            match c {
                '%' => regex += ".*",
                '_' => regex.push('.'),
                c => regex += &regex::escape(&c.to_string()),
            }
        }
    }
    Ok(regex + "$")
}

/// A compiled LIKE pattern. Most have `%` only at their ends and need no regular expression, which costs more to compile than
/// a batch of comparisons.
enum LikeMatcher<'p> {
    Equal(&'p str),
    Start(&'p str),
    End(&'p str),
    Inside(Box<Needle>),
    Regex(Rc<CachedRegex>),
}

impl<'p> LikeMatcher<'p> {
    fn new(pattern: &'p str, escape: Option<char>) -> Result<Self, FunctionError> {
        let text = pattern.trim_matches('%');
        if text.contains(['%', '_']) || escape.is_some() {
            return Ok(LikeMatcher::Regex(compiled(&like_regex(pattern, escape)?)?));
        }
        Ok(match (pattern.starts_with('%'), pattern.ends_with('%')) {
            (false, false) => LikeMatcher::Equal(text),
            (false, true) => LikeMatcher::Start(text),
            (true, false) => LikeMatcher::End(text),
            (true, true) => LikeMatcher::Inside(Box::new(Needle::new(text))),
        })
    }

    fn is_match(&self, text: &str) -> bool {
        match self {
            LikeMatcher::Equal(whole) => text == *whole,
            LikeMatcher::Start(start) => text.starts_with(start),
            LikeMatcher::End(end) => text.ends_with(end),
            LikeMatcher::Inside(part) => part.find(text).is_some(),
            LikeMatcher::Regex(pattern) => pattern.regex.is_match(text),
        }
    }
}

/// `a LIKE b [ESCAPE escape]`
pub fn function(escape: Option<char>) -> BoundFunction {
    BoundFunction::with_parameters("LIKE", DataType::Boolean, escape, |call, escape| {
        like(call, *escape)
    })
    .text(escape.map(String::from).unwrap_or_default())
    .fallible(escape.is_some())
}

fn like(call: &Invocation<'_>, escape: Option<char>) -> KernelResult {
    let (texts, mut patterns) = (strings(&call.args[0]), PreparedArgument::new(&call.args[1]));
    let mut row = |i| {
        let text = value_at(texts, i)?;
        let like = patterns.try_get(i, |pattern| LikeMatcher::new(pattern, escape))?;
        Some(like.map(|like| like.is_match(text)))
    };
    let mut values = Vec::with_capacity(call.rows);
    for i in 0..call.rows {
        values.push(row(i).transpose()?);
    }
    Ok(Arc::new(BooleanArray::from(values)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::scalar::regex::java::compile;

    #[test]
    fn like_patterns() {
        for (pattern, escape, text, expected) in [
            ("a%", None, "abc", true),
            ("a_c", None, "abc", true),
            ("a_c", None, "abbc", false),
            ("a.c", None, "abc", false),
            ("10\\%", Some('\\'), "10%", true),
            ("%", None, "two\nlines", true),
            ("%", None, "", true),
            ("", None, "", true),
            ("", None, "a", false),
            ("abc", None, "abcd", false),
            ("%bc", None, "abc", true),
            ("%bc", None, "abcd", false),
            ("%b%", None, "abc", true),
            ("%%b", None, "ab", true),
            ("a%c", None, "a.c", true),
        ] {
            let regex = compile(&like_regex(pattern, escape).unwrap()).unwrap();
            assert_eq!(regex.is_match(text), expected, "{text} LIKE {pattern}");
            let like = LikeMatcher::new(pattern, escape).unwrap();
            assert_eq!(like.is_match(text), expected, "{text} LIKE {pattern}");
        }
        assert!(like_regex("a\\b", Some('\\')).is_err());
    }
}
