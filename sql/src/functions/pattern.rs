//! LIKE and the regular expressions. A pattern that does not compile fails the evaluation with the reason.

use super::nested::Lists;
use super::{Arg, Call, Def, Evaluated, Ret, case_folding, def, int_at, string_at};
use Arg::{Int, Text};
use arrow::array::{BooleanArray, Int32Array, StringArray};
use regex::Regex;
use std::sync::Arc;

/// The functions of this file.
pub(crate) const DEFS: &[Def] = &[
    Def {
        fallible: true,
        ..def("REGEXP_REPLACE", &[Text, Text, Text], 0, Ret::Text, replace)
    },
    Def {
        fallible: true,
        ..def("REGEXP_EXTRACT", &[Text, Text, Int], 1, Ret::Text, extract)
    },
    Def {
        fallible: true,
        ..def("REGEXP", &[Text, Text], 0, Ret::Bool, matches)
    },
    def("REGEXP_COUNT", &[Text, Text], 0, Ret::Int, count).failing(),
    def("REGEXP_INSTR", &[Text, Text], 0, Ret::Int, position).failing(),
    def("REGEXP_SUBSTR", &[Text, Text], 0, Ret::Text, extract).failing(),
    def(
        "REGEXP_EXTRACT_ALL",
        &[Text, Text, Int],
        1,
        Ret::Texts,
        extract_all,
    )
    .failing(),
    def("STR_TO_MAP", &[Text, Text, Text], 2, Ret::TextMap, str_to_map).failing(),
];

/// The last pattern compiled: patterns are constant over a batch as good as always.
#[derive(Default)]
struct Compiled {
    text: String,
    regex: Option<Regex>,
}

impl Compiled {
    fn get(&mut self, pattern: &str) -> Result<&Regex, String> {
        if self.regex.is_none() || self.text != pattern {
            self.regex = Some(compile(pattern)?);
            self.text = pattern.to_owned();
        }
        self.regex.as_ref().ok_or_else(String::new)
    }
}

/// Java's names for classes of ASCII characters, and the library's, where Java's mean all of Unicode.
const POSIX: [(&str, &str); 13] = [
    ("Lower", "lower"),
    ("Upper", "upper"),
    ("ASCII", "ascii"),
    ("Alpha", "alpha"),
    ("Digit", "digit"),
    ("Alnum", "alnum"),
    ("Punct", "punct"),
    ("Graph", "graph"),
    ("Print", "print"),
    ("Blank", "blank"),
    ("Cntrl", "cntrl"),
    ("XDigit", "xdigit"),
    ("Space", "space"),
];

/// What Java means by an escape that the library reads otherwise, and how long that is behind its backslash.
fn escape(escaped: &str) -> Option<(String, usize)> {
    let written = match escaped.chars().next()? {
        'w' => "[0-9A-Za-z_]",
        'W' => "[^0-9A-Za-z_]",
        'd' => "[0-9]",
        'D' => "[^0-9]",
        's' => r"[\x20\t\n\x0B\f\r]",
        'S' => r"[^\x20\t\n\x0B\f\r]",
        'v' => r"[\n\x0B\f\r\x{85}\x{2028}\x{2029}]",
        // The beginning and the end of a word in the library.
        '<' => "<",
        '>' => ">",
        'p' | 'P' => {
            let (name, _) = escaped[1..].strip_prefix('{')?.split_once('}')?;
            let (_, own) = POSIX.iter().find(|(java, _)| *java == name)?;
            let not = if escaped.starts_with('P') { "^" } else { "" };
            return Some((format!("[[:{not}{own}:]]"), name.len() + 3));
        }
        _ => return None,
    };
    Some((written.to_owned(), 1))
}

/// Whether text without escapes sets the flag `U`: all of Unicode in Java, lazy instead of greedy in the library.
fn sets_u(text: &str) -> bool {
    let is_other = |c: char| c.is_ascii_lowercase() || c == '-';
    let mut flags = text.split("(?").skip(1);
    flags.any(|flags| flags.trim_start_matches(is_other).starts_with('U'))
}

/// Writes a pattern of Java's as the library reads it. `\w`, `\p{Alpha}` and their like are ASCII in Java, and all of Unicode
/// in the library.
fn from_java(pattern: &str) -> Result<String, &'static str> {
    let mut out = String::with_capacity(pattern.len());
    let mut rest = pattern;
    loop {
        let (text, escaped) = rest.split_once('\\').map_or((rest, None), |(a, b)| (a, Some(b)));
        if sets_u(text) {
            return Err("the flag U is not supported");
        }
        out += text;
        let Some(escaped) = escaped else {
            return Ok(out);
        };
        let length = match escape(escaped) {
            Some((written, length)) => {
                out += &written;
                length
            }
            None => {
                let length = escaped.chars().next().map_or(0, char::len_utf8);
                out.push('\\');
                out += &escaped[..length];
                length
            }
        };
        rest = &escaped[length..];
    }
}

/// Compiles a regular expression.
pub(crate) fn compile(pattern: &str) -> Result<Regex, String> {
    let told = |reason: &str| {
        format!(
            "the regular expression '{pattern}' is not possible ({reason}); look-around and back-references are not \
             supported"
        )
    };
    let written = case_folding::from_java(from_java(pattern).map_err(told)?);
    Regex::new(&written).map_err(|e| told(e.to_string().lines().last().unwrap_or_default()))
}

/// All matches as Java finds them: also an empty one right behind another.
fn find_all<'t>(regex: &Regex, text: &'t str) -> impl Iterator<Item = regex::Match<'t>> {
    std::iter::successors(regex.find(text), move |last| {
        let skipped = if last.is_empty() {
            text[last.end()..].chars().next()?.len_utf8()
        } else {
            0
        };
        regex.find_at(text, last.end() + skipped)
    })
}

fn replace_all(regex: &Regex, text: &str, with: &str) -> String {
    let (mut out, mut copied) = (String::with_capacity(text.len()), 0);
    for found in find_all(regex, text) {
        out.extend([&text[copied..found.start()], with]);
        copied = found.end();
    }
    out + &text[copied..]
}

/// Of each row what `f` makes of its pattern, its text and its number.
fn each<'a, T>(
    call: &Call<'a>,
    f: impl Fn(&Regex, &'a str, usize) -> Option<T>,
) -> Result<Vec<Option<T>>, String> {
    let mut compiled = Compiled::default();
    let row = |i| match string_at(&call.args[0], i).zip(string_at(&call.args[1], i)) {
        Some((text, pattern)) => Ok(f(compiled.get(pattern)?, text, i)),
        None => Ok(None),
    };
    (0..call.rows).map(row).collect()
}

fn replace(call: &Call<'_>) -> Evaluated {
    let texts = each(call, |regex, text, i| {
        Some(replace_all(regex, text, string_at(&call.args[2], i)?))
    })?;
    Ok(Arc::new(StringArray::from(texts)))
}

/// The group that the third argument names.
fn group(call: &Call<'_>, i: usize, default: usize) -> Option<usize> {
    call.args
        .get(2)
        .map_or(Some(default), |group| int_at(group, i)?.try_into().ok())
}

fn extract(call: &Call<'_>) -> Evaluated {
    let texts = each(call, |regex, text, i| {
        Some(regex.captures(text)?.get(group(call, i, 0)?)?.as_str())
    })?;
    Ok(Arc::new(StringArray::from(texts)))
}

fn extract_all(call: &Call<'_>) -> Evaluated {
    let rows = each(call, |regex, text, i| {
        let group = group(call, i, 1).filter(|group| *group < regex.captures_len())?;
        Some(
            find_all(regex, text)
                .map(|found| Some(regex.captures_at(text, found.start())?.get(group)?.as_str()))
                .collect(),
        )
    })?;
    Lists::of_texts(&rows).arrays(call.result)
}

fn matches(call: &Call<'_>) -> Evaluated {
    Ok(Arc::new(BooleanArray::from(each(call, |regex, text, _| {
        Some(regex.is_match(text))
    })?)))
}

fn count(call: &Call<'_>) -> Evaluated {
    Ok(Arc::new(Int32Array::from(each(call, |regex, text, _| {
        Some(find_all(regex, text).count() as i32)
    })?)))
}

fn position(call: &Call<'_>) -> Evaluated {
    let places = each(call, |regex, text, _| {
        Some(
            regex
                .find(text)
                .map_or(0, |found| text[..found.start()].chars().count() as i32 + 1),
        )
    })?;
    Ok(Arc::new(Int32Array::from(places)))
}

/// `STR_TO_MAP(text [, between pairs, inside of a pair])`: both delimiters are regular expressions.
fn str_to_map(call: &Call<'_>) -> Evaluated {
    let (mut between, mut inside) = (Compiled::default(), Compiled::default());
    let (mut keys, mut values) = (vec![None; call.rows], vec![None; call.rows]);
    for i in 0..call.rows {
        let arg = |n: usize, default| call.args.get(n).map_or(Some(default), |arg| string_at(arg, i));
        let (Some(text), Some(first), Some(second)) = (arg(0, ""), arg(1, ","), arg(2, "=")) else {
            continue;
        };
        let mut pairs: Vec<&str> = between.get(first)?.split(text).collect();
        while pairs.pop_if(|pair| pair.is_empty()).is_some() {}
        let inside = inside.get(second)?;
        let side = |n| Some(pairs.iter().map(|pair| inside.splitn(pair, 2).nth(n)).collect());
        (keys[i], values[i]) = (side(0), side(1));
    }
    Lists::of_texts(&keys).maps(&Lists::of_texts(&values).values, call.result)
}

/// The regular expression of a pattern of SIMILAR TO. As in Flink, a point is any character.
pub(crate) fn similar_regex(pattern: &str, escape: Option<char>) -> Result<String, String> {
    let (mut regex, mut chars, mut classes) = (String::new(), pattern.chars(), 0usize);
    while let Some(c) = chars.next() {
        match c {
            _ if Some(c) == escape => {
                let next = chars
                    .next()
                    .ok_or_else(|| format!("the pattern '{pattern}' ends with its escape character"))?;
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
pub(crate) fn like_regex(pattern: &str, escape: Option<char>) -> Result<String, String> {
    let mut regex = String::from("(?s)^");
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        if Some(c) == escape {
            match chars.next() {
                Some(next) if next == '%' || next == '_' || Some(next) == escape => {
                    regex += &regex::escape(&next.to_string());
                }
                _ => return Err(format!("the LIKE pattern '{pattern}' escapes neither % nor _")),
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

/// A LIKE pattern that is ready to be compared. Most have `%` at their ends alone and need no regular expression, whose
/// making costs more than a batch of comparisons.
enum Like<'p> {
    Equal(&'p str),
    Start(&'p str),
    End(&'p str),
    Inside(&'p str),
    Regex(Regex),
}

impl<'p> Like<'p> {
    fn new(pattern: &'p str, escape: Option<char>) -> Result<Self, String> {
        let text = pattern.trim_matches('%');
        if text.contains(['%', '_']) || escape.is_some() {
            return Ok(Like::Regex(compile(&like_regex(pattern, escape)?)?));
        }
        Ok(match (pattern.starts_with('%'), pattern.ends_with('%')) {
            (false, false) => Like::Equal(text),
            (false, true) => Like::Start(text),
            (true, false) => Like::End(text),
            (true, true) => Like::Inside(text),
        })
    }

    fn is_match(&self, text: &str) -> bool {
        match self {
            Like::Equal(whole) => text == *whole,
            Like::Start(start) => text.starts_with(start),
            Like::End(end) => text.ends_with(end),
            Like::Inside(part) => text.contains(part),
            Like::Regex(regex) => regex.is_match(text),
        }
    }
}

/// `a LIKE b`; `text` is the escape character, if there is one.
pub(crate) fn like(call: &Call<'_>) -> Evaluated {
    let escape = call.text.chars().next();
    let mut last: Option<(&str, Like<'_>)> = None;
    let mut values = Vec::with_capacity(call.rows);
    for i in 0..call.rows {
        let (Some(text), Some(pattern)) = (string_at(&call.args[0], i), string_at(&call.args[1], i)) else {
            values.push(None);
            continue;
        };
        if last.as_ref().is_none_or(|(known, _)| *known != pattern) {
            last = Some((pattern, Like::new(pattern, escape)?));
        }
        values.push(last.as_ref().map(|(_, like)| like.is_match(text)));
    }
    Ok(Arc::new(BooleanArray::from(values)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn classes_know_ascii_alone_as_in_java() {
        for (pattern, text, expected) in [
            (r"\W", "Zürich", "Zrich"),
            (r"[\W\d]", "Zürich 8", "Zrich"),
            (r"[^\w]", "Zürich", "Zrich"),
            (r"\d", "a٣3", "a٣"),
            (r"\S", "a\u{2003}b c", " "),
            (r"(?x) \s", "a\u{2003}b c", "a\u{2003}bc"),
            (r"\\w", r"a\w", "a"),
            (r"[\w-]", "ü-a", "ü"),
            (r"\p{Punct}", "C++ = $5", "C  5"),
            (r"[^\p{Alpha}]", "Zürich 8", "Zrich"),
            (r"[\P{Alpha}]", "Zürich 8", "Zrich"),
            (r"\p{Lu}", "Ünä", "nä"),
            (r"\<b\>", "<b>x</b>", "x</b>"),
            (r"\(?U", "(U U", " "),
        ] {
            let regex = compile(pattern).unwrap();
            assert_eq!(regex.replace_all(text, ""), expected, "{pattern}");
        }
        assert!(compile(r"(?U)\w+").is_err() && compile("(?i-sU:a)").is_err());
        assert!(compile("(?<U>a)").is_ok());
    }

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
            let like = Like::new(pattern, escape).unwrap();
            assert_eq!(like.is_match(text), expected, "{text} LIKE {pattern}");
        }
        assert!(like_regex("a\\b", Some('\\')).is_err());
    }
}
