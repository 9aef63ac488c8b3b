//! Java's flags for case in a regular expression. `(?i)` ignores the case of ASCII letters alone, and `(?iu)` that of all
//! letters. The library's `(?i)` is Java's `(?iu)`, so under Java's `(?i)` each ASCII letter is written out in both cases.

use regex_syntax::ast::{
    self, Ast, ClassAsciiKind, ClassSetItem, ClassUnicode, ClassUnicodeKind, Flag, Flags, FlagsItemKind,
    GroupKind, Span, Visitor,
};
use std::convert::Infallible;
use std::ops::Range;

/// The pattern with Java's meaning of the flags `i` and `u`. One that does not parse is left for the library to reject.
pub(super) fn from_java(pattern: String) -> String {
    if !pattern.contains("(?") {
        return pattern;
    }
    let parse = |pattern: &str| ast::parse::Parser::new().parse(pattern).ok();
    let Some(parsed) = parse(&pattern).or_else(|| parse(&with_plain_groups(&pattern))) else {
        return pattern;
    };
    let Ok(edits) = ast::visit(&parsed, Folder::default());
    let mut written = pattern;
    for (range, text) in edits.into_iter().rev() {
        written.replace_range(range, &text);
    }
    written
}

/// The parser knows neither look-around nor atomic groups, so it gets plain groups of the same length in their place.
fn with_plain_groups(pattern: &str) -> String {
    let openings = ["(?=", "(?!", "(?>", "(?<=", "(?<!"];
    openings.iter().fold(pattern.to_owned(), |plain, opening| {
        plain.replace(opening, &"(^^^"[..opening.len()])
    })
}

/// Java's flags at one point of the pattern.
#[derive(Debug, Clone, Copy, Default)]
struct Case {
    is_ignored: bool,
    is_unicode: bool,
}

#[derive(Debug, Default)]
struct Folder {
    case: Case,
    /// The flags before each group that is open: they apply again after it.
    outer: Vec<Case>,
    /// Replacements, in the order of the pattern.
    edits: Vec<(Range<usize>, String)>,
}

impl Folder {
    fn replace(&mut self, span: &Span, text: String) {
        self.edits.push((span.start.offset..span.end.offset, text));
    }

    fn folds_ascii(&self) -> bool {
        self.case.is_ignored && !self.case.is_unicode
    }

    /// Applies flags, and writes them for the library.
    fn set(&mut self, flags: &Flags) {
        self.case = Case {
            is_ignored: flags
                .flag_state(Flag::CaseInsensitive)
                .unwrap_or(self.case.is_ignored),
            is_unicode: flags.flag_state(Flag::Unicode).unwrap_or(self.case.is_unicode),
        };
        let (mut on, mut off) = (String::new(), String::new());
        let mut is_negated = false;
        for item in &flags.items {
            let letter = match item.kind {
                FlagsItemKind::Negation => {
                    is_negated = true;
                    continue;
                }
                FlagsItemKind::Flag(Flag::CaseInsensitive | Flag::Unicode) => continue,
                FlagsItemKind::Flag(Flag::MultiLine) => 'm',
                FlagsItemKind::Flag(Flag::DotMatchesNewLine) => 's',
                FlagsItemKind::Flag(Flag::SwapGreed) => 'U',
                FlagsItemKind::Flag(Flag::CRLF) => 'R',
                FlagsItemKind::Flag(Flag::IgnoreWhitespace) => 'x',
            };
            if is_negated {
                off.push(letter)
            } else {
                on.push(letter)
            }
        }
        if self.case.is_ignored && self.case.is_unicode {
            on.push('i')
        } else {
            off.push('i')
        }
        self.replace(
            &flags.span,
            if off.is_empty() { on } else { format!("{on}-{off}") },
        );
    }

    /// Adds the other case of the ASCII letters between two characters.
    fn fold_range(&mut self, span: &Span, first: char, last: char) {
        let letters = ('A'..='Z')
            .chain('a'..='z')
            .filter(|letter| (first..=last).contains(letter));
        let others: String = letters.map(|letter| char::from(letter as u8 ^ 0x20)).collect();
        if !others.is_empty() {
            self.replace(
                span,
                format!(
                    r"[\x{{{:X}}}-\x{{{:X}}}{others}]",
                    u32::from(first),
                    u32::from(last)
                ),
            );
        }
    }

    /// In Java a class of letters of one case has those of every case once case is ignored.
    fn fold_category(&mut self, class: &ClassUnicode) {
        if matches!(&class.kind, ClassUnicodeKind::Named(name) if ["Lu", "Ll", "Lt"].contains(&name.as_str()))
        {
            self.replace(
                &class.span,
                if class.negated { r"\P{LC}" } else { r"\p{LC}" }.to_owned(),
            );
        }
    }
}

impl Visitor for Folder {
    type Output = Vec<(Range<usize>, String)>;
    type Err = Infallible;

    fn finish(self) -> Result<Self::Output, Infallible> {
        Ok(self.edits)
    }

    fn visit_pre(&mut self, part: &Ast) -> Result<(), Infallible> {
        match part {
            Ast::Flags(flags) => self.set(&flags.flags),
            Ast::Group(group) => {
                self.outer.push(self.case);
                if let GroupKind::NonCapturing(flags) = &group.kind {
                    self.set(flags);
                }
            }
            Ast::Literal(literal) if self.folds_ascii() => {
                self.fold_range(&literal.span, literal.c, literal.c)
            }
            Ast::ClassUnicode(class) if self.folds_ascii() => self.fold_category(class),
            _ => {}
        }
        Ok(())
    }

    fn visit_post(&mut self, part: &Ast) -> Result<(), Infallible> {
        if matches!(part, Ast::Group(_)) {
            self.case = self.outer.pop().unwrap_or_default();
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        match item {
            _ if !self.folds_ascii() => {}
            ClassSetItem::Literal(literal) => self.fold_range(&literal.span, literal.c, literal.c),
            ClassSetItem::Range(range) => self.fold_range(&range.span, range.start.c, range.end.c),
            ClassSetItem::Unicode(class) => self.fold_category(class),
            ClassSetItem::Ascii(class)
                if matches!(class.kind, ClassAsciiKind::Lower | ClassAsciiKind::Upper) =>
            {
                self.replace(
                    &class.span,
                    if class.negated { "[:^alpha:]" } else { "[:alpha:]" }.to_owned(),
                );
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::java::compile;

    #[test]
    fn case_is_ignored_as_in_java() {
        for (pattern, text, expected) in [
            ("(?i)GRÜ", "Grüße", "Grüße"),
            ("(?i)GRü", "Grüße", "_ße"),
            ("(?iu)GRÜ", "Grüße", "_ße"),
            ("(?u)(?i)Ü", "Grüße", "Gr_ße"),
            ("(?i)[Ä-Ü]", "Grüße Ü", "Grüße _"),
            ("(?i)[^a-z]", "Grüße aus Köln", "Gr__e_aus_K_ln"),
            (r"(?i)\p{Lu}", "Grüße aus", "_____ ___"),
            (r"(?i)\p{Upper}", "Grüße aus", "__üß_ ___"),
            ("(?i)k", "kK\u{212A}", "__\u{212A}"),
            ("(?i:a+)b", "aAb AB", "_ AB"),
            ("((?i)a)b|(?:c)", "Ab AB C", "_ AB C"),
            ("(?is)a.(?-i)b", "A\nb A\nB", "_ A\nB"),
            ("(?i)(?<word>a)|b", "AB", "__"),
        ] {
            assert_eq!(
                compile(pattern).unwrap().replace_all(text, "_"),
                expected,
                "{pattern}"
            );
        }
    }
}
