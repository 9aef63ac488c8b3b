//! Look-alike and invisible characters, which scripts pick up from chats, web pages, PDFs and word processors. Outside of quotes
//! they are replaced where their meaning is certain, and reported with their position otherwise. Quoted text and comments are
//! left unchanged, but for `//` comments: the tokenizer lacks them, so they become blanks.

use crate::error::{PlanError, Pos, Result};
use crate::invisible::{hidden, invisible};
use std::borrow::Cow;

/// What the scanner is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Inside {
    Nothing,
    /// A string or quoted name that ends with this character.
    Quotes(char),
    /// A string between typographic quotes.
    Typographic,
    /// A comment to the end of the line.
    Line,
    /// The same after `//`.
    Slashes,
    /// A comment to `*/`, whose opening star is still to come or not.
    Block(bool),
}

/// How a character outside of quotes is read.
enum Replacement {
    /// This character, anywhere.
    Certain(char),
    /// Nothing, at the border of a word. In the middle of one it is ambiguous: it may separate two words.
    Nothing(&'static str),
    /// One of several things: the character's name, and what to do.
    Ambiguous(&'static str, &'static str),
}

const QUOTES: &str = "strings are written 'text' and quoted names `name`";
const DASHES: &str = "write - for a minus and -- for a comment";

/// Ends a line for Unicode, and so for the author of a comment before it. The tokenizer knows `\n` alone.
pub(super) fn ends_line(c: char) -> bool {
    matches!(
        c,
        '\n' | '\r' | '\u{b}' | '\u{c}' | '\u{85}' | '\u{2028}' | '\u{2029}'
    )
}

fn replacement(c: char) -> Replacement {
    match c {
        '\n' | '\t' | ' '..='~' => Replacement::Certain(c),
        '\0' => Replacement::Ambiguous("a NUL character", "save the script as UTF-8, not as UTF-16"),
        c if ends_line(c) => Replacement::Certain('\n'),
        c if c.is_whitespace() => Replacement::Certain(' '),
        '\u{2212}' => Replacement::Certain('-'),
        // In a PDF it may be a hyphen that counts, or one that parts a word at the end of a line.
        '\u{ad}' => Replacement::Ambiguous("an invisible soft hyphen", DASHES),
        '“' | '”' | '„' | '‟' | '«' | '»' | '´' | '′' | '‵' | '‚' | '‛' | '‹' | '›' => {
            Replacement::Ambiguous("a typographic quotation mark", QUOTES)
        }
        '‐' | '‑' | '‒' | '–' | '—' | '―' => Replacement::Ambiguous("a typographic dash", DASHES),
        '\u{ff01}'..='\u{ff5e}' if !c.is_alphanumeric() => {
            Replacement::Ambiguous("a full-width character", "use its ASCII form")
        }
        c => invisible(c).map_or(Replacement::Certain(c), Replacement::Nothing),
    }
}

fn is_word(c: Option<char>) -> bool {
    c.is_some_and(|c| c.is_alphanumeric() || matches!(c, '_' | '$'))
}

fn ambiguous(c: char, name: &str, advice: &str, pos: Pos) -> PlanError {
    let code = u32::from(c);
    let shown = if hidden(c) { String::new() } else { format!(" {c}") };
    PlanError::syntax(
        pos,
        format!("syntax error: found {name}{shown} (U+{code:04X}); {advice}"),
    )
}

/// What a character outside of quotes becomes.
fn outside(c: char, before: Option<char>, next: Option<char>, pos: Pos) -> Result<char> {
    match replacement(c) {
        // Windows ends a line with both.
        Replacement::Certain(_) if c == '\r' && next == Some('\n') => Ok(' '),
        Replacement::Certain(same) => Ok(same),
        Replacement::Nothing(_) if !(is_word(before) && is_word(next)) => Ok(' '),
        Replacement::Nothing(name) => Err(ambiguous(
            c,
            name,
            "retype the word, with a space if it is two words",
            pos,
        )),
        Replacement::Ambiguous(name, advice) => Err(ambiguous(c, name, advice, pos)),
    }
}

/// Reads a script character by character.
struct CharacterScanner {
    inside: Inside,
    /// The start of the statement in capitals, without blanks and comments.
    head: String,
    before: Option<char>,
    pos: Pos,
}

/// The script with the tokenizer's own characters. Every character becomes one, so that positions are preserved.
pub(super) fn read(text: &str) -> Result<Cow<'_, str>> {
    if !text.contains("//")
        && text
            .bytes()
            .all(|byte| matches!(byte, b'\n' | b'\t' | b' '..=b'~'))
    {
        return Ok(Cow::Borrowed(text));
    }
    let mut scanner = CharacterScanner {
        inside: Inside::Nothing,
        head: String::new(),
        before: None,
        pos: Pos { line: 1, column: 1 },
    };
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        out.push(scanner.next(c, chars.peek().copied())?);
    }
    Ok(Cow::Owned(out))
}

impl CharacterScanner {
    fn next(&mut self, c: char, next: Option<char>) -> Result<char> {
        // The star of `/*` does not end the comment, too.
        let opening = self.inside == Inside::Block(true);
        let written = match self.inside {
            Inside::Nothing => self.open(c, next)?,
            Inside::Quotes(end) => {
                // A doubled quote ends one string and begins the next, which comes to the same.
                if c == end {
                    self.inside = Inside::Nothing;
                }
                c
            }
            Inside::Typographic => self.typographic(c, next)?,
            Inside::Line | Inside::Slashes if ends_line(c) && !(c == '\r' && next == Some('\n')) => {
                self.inside = Inside::Nothing;
                '\n'
            }
            Inside::Line => c,
            Inside::Slashes => ' ',
            Inside::Block(_) => {
                let ends = c == '/' && self.before == Some('*');
                self.inside = if ends {
                    Inside::Nothing
                } else {
                    Inside::Block(false)
                };
                c
            }
        };
        self.before = (!opening).then_some(c);
        self.pos = match written {
            '\n' => Pos {
                line: self.pos.line + 1,
                column: 1,
            },
            _ => Pos {
                column: self.pos.column + 1,
                ..self.pos
            },
        };
        Ok(written)
    }

    fn open(&mut self, c: char, next: Option<char>) -> Result<char> {
        self.inside = match (c, next) {
            ('\'' | '`' | '"', _) => Inside::Quotes(c),
            // After a letter or '=' a word processor makes the first one a closing one.
            ('‘' | '’', _) => {
                self.inside = Inside::Typographic;
                self.extend_head('\'');
                return Ok('\'');
            }
            ('-', Some('-')) => Inside::Line,
            ('/', Some('/')) if !self.is_in_unquoted_set() => {
                self.inside = Inside::Slashes;
                return Ok(' ');
            }
            ('/', Some('*')) => Inside::Block(true),
            _ => Inside::Nothing,
        };
        let written = outside(c, self.before, next, self.pos)?;
        if matches!(self.inside, Inside::Nothing | Inside::Quotes(_)) {
            self.extend_head(written);
        }
        Ok(written)
    }

    fn extend_head(&mut self, c: char) {
        if c == ';' {
            self.head.clear();
        } else if !c.is_whitespace() && self.head.len() <= "SET".len() {
            self.head.push(c.to_ascii_uppercase());
        }
    }

    /// The value of `SET key = s3://bucket` is all text up to the semicolon.
    fn is_in_unquoted_set(&self) -> bool {
        self.head
            .strip_prefix("SET")
            .is_some_and(|key| !matches!(key, "" | "'"))
    }

    fn typographic(&mut self, c: char, next: Option<char>) -> Result<char> {
        match c {
            // An apostrophe looks the same.
            '’' if !is_word(next) => {
                self.inside = Inside::Nothing;
                Ok('\'')
            }
            '’' | '‘' | '\'' => Err(ambiguous(
                c,
                "a quotation mark within typographic ones",
                QUOTES,
                self.pos,
            )),
            c if ends_line(c) => Err(PlanError::syntax(
                self.pos,
                format!(
                    "syntax error: a string in typographic quotation marks is not closed on the same line; \
                     {QUOTES}"
                ),
            )),
            c => Ok(c),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn certain_lookalikes_are_replaced() {
        for (script, read_as) in [
            ("\u{feff}SELECT\u{a0}a,\u{3000}b", " SELECT a, b"),
            ("SELECT \u{200b}a \u{2212} 1\u{2060}", "SELECT  a - 1 "),
            ("-- über\r\nSELECT 1\r\n", "-- über\r\nSELECT 1 \n"),
            (
                "-- one\rSELECT 1 -- two\u{2028}+ 2\u{b}",
                "-- one\nSELECT 1 -- two\n+ 2\n",
            ),
            ("‘a’=’b c’ ‘’", "'a'='b c' ''"),
            ("1 -// it's;\n2", "1 -        \n2"),
            ("SET 'a' = 'b' //c", "SET 'a' = 'b'    "),
            ("/**/ set a = s3://b; //c", "/**/ set a = s3://b;    "),
            ("SELECT grün, 価格", "SELECT grün, 価格"),
        ] {
            assert_eq!(read(script).unwrap(), read_as, "{script:?}");
        }
    }

    #[test]
    fn quotes_and_comments_stay() {
        for script in [
            "'it’s\u{a0}–\u{200b}' `„x“\u{ad}`",
            "'a''\u{a0}b' || 'ü'",
            "/*/ „ * – */ 'ü' /* ü **/ 'ü'",
            "'a://b' `//` /*//*//**/ -- //",
            "-- don’t – ever\n'ü'",
        ] {
            assert_eq!(read(script).unwrap(), script, "{script:?}");
        }
    }

    #[test]
    fn ambiguous_lookalikes_are_reported_with_their_position() {
        for (script, column, name) in [
            ("SELECT \u{ad}x", 8, "an invisible soft hyphen (U+00AD)"),
            ("SELECT or\u{200b}ders", 10, "a zero-width space (U+200B)"),
            ("SELECT “x”", 8, "a typographic quotation mark “ (U+201C)"),
            ("ts – 5", 4, "a typographic dash – (U+2013)"),
            ("‘it’s’", 4, "a quotation mark within typographic ones ’ (U+2019)"),
            ("(a，b)", 3, "a full-width character ， (U+FF0C)"),
            ("S\0E\0", 2, "a NUL character (U+0000)"),
            ("‘a\n’", 3, "is not closed on the same line"),
        ] {
            let error = read(&format!("\r\n{script}")).unwrap_err();
            assert!(error.message.contains(name), "{error}");
            assert_eq!((error.line, error.column), (2, column), "{error}");
        }
    }
}
