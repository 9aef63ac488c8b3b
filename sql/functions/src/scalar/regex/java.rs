//! Compiles Java's regular expressions with the `regex` crate, whose syntax differs in its classes and flags.

use super::case_folding;
use crate::FunctionError;
use regex::Regex;
use regex_syntax::ast::{self, Ast, ErrorKind, RepetitionKind};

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

/// What Java means by an escape that the library reads otherwise, and how long that is after its backslash.
fn escape(escaped: &str) -> Option<(String, usize)> {
    let written = match escaped.chars().next()? {
        'w' => "[0-9A-Za-z_]",
        'W' => "[^0-9A-Za-z_]",
        'd' => "[0-9]",
        'D' => "[^0-9]",
        's' => r"[\x20\t\n\x0B\f\r]",
        'S' => r"[^\x20\t\n\x0B\f\r]",
        'v' => r"[\n\x0B\f\r\x{85}\x{2028}\x{2029}]",
        'h' => r"[\x20\t\xA0\x{1680}\x{180E}\x{2000}-\x{200A}\x{202F}\x{205F}\x{3000}]",
        'H' => r"[^\x20\t\xA0\x{1680}\x{180E}\x{2000}-\x{200A}\x{202F}\x{205F}\x{3000}]",
        'R' => r"(?:\r\n|[\n\x0B\f\r\x{85}\x{2028}\x{2029}])",
        'Z' => r"(?=(?:\r\n|[\n\r\x{85}\x{2028}\x{2029}])?\z)",
        'e' => r"\x1B",
        'Q' => {
            let (quoted, rest) = escaped[1..].split_once(r"\E").unwrap_or((&escaped[1..], ""));
            return Some((regex::escape(quoted), escaped.len() - rest.len()));
        }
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

/// Translates a Java pattern for the library. `\w`, `\p{Alpha}` and similar classes are ASCII in Java, and all of Unicode
/// in the library.
fn from_java(pattern: &str) -> Result<String, FunctionError> {
    let mut out = String::with_capacity(pattern.len());
    let mut rest = pattern;
    loop {
        let (text, escaped) = rest.split_once('\\').map_or((rest, None), |(a, b)| (a, Some(b)));
        if sets_u(text) {
            return Err(FunctionError::InvalidPattern(format!(
                "invalid regular expression '{pattern}': the flag U is not supported"
            )));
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

/// A Java pattern in the syntax of the libraries.
pub(super) fn translate(pattern: &str) -> Result<String, FunctionError> {
    Ok(case_folding::from_java(from_java(pattern)?))
}

/// Whether a translated pattern has a mistake that Java rejects too.
pub(super) fn is_malformed(written: &str) -> bool {
    ast::parse::Parser::new().parse(written).is_err_and(|error| {
        matches!(
            error.kind(),
            ErrorKind::GroupUnopened | ErrorKind::RepetitionMissing | ErrorKind::ClassRangeInvalid
        )
    })
}

/// Finds `a*+` and its like, which the library would read as `(a*)+`.
struct PossessiveFinder;

impl ast::Visitor for PossessiveFinder {
    type Output = ();
    type Err = regex::Error;

    fn finish(self) -> Result<(), regex::Error> {
        Ok(())
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), regex::Error> {
        match node {
            Ast::Repetition(outer)
                if outer.op.kind == RepetitionKind::OneOrMore && matches!(*outer.ast, Ast::Repetition(_)) =>
            {
                Err(regex::Error::Syntax(
                    "a possessive quantifier needs backtracking".into(),
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Compiles a regular expression that runs in linear time. Any other one gives [`FunctionError::InvalidRegex`].
pub(crate) fn compile(pattern: &str) -> Result<Regex, FunctionError> {
    let written = translate(pattern)?;
    let parsed = ast::parse::Parser::new().parse(&written);
    let checked = parsed.map_or(Ok(()), |parsed| ast::visit(&parsed, PossessiveFinder));
    checked
        .and_then(|()| Regex::new(&written))
        .map_err(|source| FunctionError::InvalidRegex {
            pattern: pattern.to_owned(),
            source,
        })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn classes_are_ascii_only_as_in_java() {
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
}
