//! `${var:NAME}` in a script. A value becomes part of exactly one token, so no quote in it can change the statement.
//!
//! Each reference is first masked as a word of its length. The parser's own tokenizer then says what encloses it.
//!
//! ```
//! let values = [("who".to_owned(), "O'Neil".to_owned())].into();
//! let script = holdfast_sql::substitute("SELECT 'Dr. ${var:who}' -- ${var:other}", &values).unwrap();
//! assert_eq!(script.text, "SELECT 'Dr. O''Neil' -- ${var:other}");
//! ```

use super::dialect::FlinkDialect;
use super::position::pos_of;
use super::script::ByteOffsets;
use super::{characters, function};
use crate::error::{PlanError, Pos, Result, did_you_mean};
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer, Whitespace};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const REFERENCE_START: &str = "${var:";

/// The keywords that a name follows.
const BEFORE_NAMES: [&str; 9] = [
    "CATALOG", "DATABASE", "EXISTS", "FROM", "INTO", "JOIN", "TABLE", "USE", "VIEW",
];

/// A script with the values of its variables. Every line keeps its number.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SubstitutedScript {
    pub text: String,
    /// The variables that the script uses.
    pub used: BTreeSet<String>,
    pub columns: ColumnShifts,
}

/// How the values have moved the columns of a script.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ColumnShifts(Vec<ColumnShift>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct ColumnShift {
    /// Where the replaced text begins, as the user has written it.
    at: Pos,
    written_chars: usize,
    substituted_chars: usize,
}

impl ColumnShifts {
    /// The column in the user's text of a position in the substituted one. For a value it is that of the reference.
    #[must_use]
    pub fn written_column(&self, line: u32, mut column: usize) -> usize {
        for shift in self.0.iter().filter(|shift| shift.at.line == line) {
            let start = shift.at.column as usize;
            if column < start + shift.substituted_chars {
                return column.min(start);
            }
            column = column - shift.substituted_chars + shift.written_chars;
        }
        column
    }
}

/// Whether a variable may have this name.
#[must_use]
pub fn is_variable_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(is_in_name)
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-')
}

/// Text that begins like a reference.
struct VariableReference {
    /// Indexes of characters.
    range: Range<usize>,
    form: ReferenceForm,
}

enum ReferenceForm {
    Named(String),
    /// `$${var:`, which is the text `${var:`.
    Escaped,
    Malformed,
}

fn references(chars: &[char]) -> Vec<VariableReference> {
    let start: Vec<char> = REFERENCE_START.chars().collect();
    let starts = (0..chars.len()).filter(|at| chars[*at..].starts_with(&start));
    let reference = |at: usize| {
        let name_at = at + start.len();
        let name: String = chars[name_at..].iter().take_while(|c| is_in_name(**c)).collect();
        let end = name_at + name.len();
        let (range, form) = if chars[..at].ends_with(&['$']) {
            (at - 1..name_at, ReferenceForm::Escaped)
        } else if !name.is_empty() && chars.get(end) == Some(&'}') {
            (at..end + 1, ReferenceForm::Named(name))
        } else {
            (at..name_at, ReferenceForm::Malformed)
        };
        VariableReference { range, form }
    };
    starts.map(reference).collect()
}

/// Puts the `values` of variables into a script. Comments stay as they are.
///
/// # Errors
/// With the position of a variable that has no value, or of a reference where no value can stand.
pub fn substitute(
    text: &str,
    values: &BTreeMap<String, String>,
) -> std::result::Result<SubstitutedScript, PlanError> {
    if !text.contains(REFERENCE_START) {
        return Ok(SubstitutedScript {
            text: text.to_owned(),
            ..SubstitutedScript::default()
        });
    }
    let chars: Vec<char> = text.chars().collect();
    let references = references(&chars);
    let mut masked = chars.clone();
    for reference in &references {
        masked[reference.range.clone()].fill('_');
    }
    let masked = String::from_iter(masked);
    let plain = characters::read(&masked)?;
    let tokens = Tokenizer::new(&FlinkDialect::default(), &plain)
        .tokenize_with_location()
        .map_err(|e| PlanError::syntax(pos_of(e.location), format!("syntax error: {}", e.message)))?;
    let mut writer = VariableWriter {
        chars,
        positions: positions(&plain),
        values,
        copied: 0,
        script: SubstitutedScript::default(),
    };
    let offsets = ByteOffsets::of(&plain);
    let mut references = references.as_slice();
    for statement in tokens.split_inclusive(|token| token.token == Token::SemiColon) {
        let body = function::quoted_body(statement).flatten();
        for (index, token) in statement.iter().enumerate() {
            let range =
                offsets.character(pos_of(token.span.start))..offsets.character(pos_of(token.span.end));
            let (inside, later) =
                references.split_at(references.partition_point(|r| r.range.start < range.end));
            references = later;
            let Some(first) = inside.first() else { continue };
            let pos = writer.positions[first.range.start];
            if body == Some(token.span.start) {
                let advice = "a function's body in quotes cannot have variables; write it after RETURN, without quotes";
                return Err(PlanError::new(pos, advice));
            }
            if is_unquoted_set(statement) && !matches!(token.token, Token::Whitespace(_)) {
                return Err(PlanError::new(
                    pos,
                    "a SET with variables needs quotes; write SET 'key' = 'value'",
                ));
            }
            writer.token(statement, index, range, inside)?;
        }
    }
    writer.copy_to(writer.chars.len());
    Ok(writer.script)
}

/// The position of each character.
fn positions(text: &str) -> Vec<Pos> {
    let lines = text.split_inclusive('\n').zip(1..);
    lines
        .flat_map(|(text, line)| text.chars().zip(1..).map(move |(_, column)| Pos { line, column }))
        .collect()
}

fn significant(tokens: &[TokenWithSpan]) -> impl DoubleEndedIterator<Item = &Token> {
    let tokens = tokens.iter().map(|token| &token.token);
    tokens.filter(|token| !matches!(token, Token::Whitespace(_)))
}

fn is_keyword(token: Option<&Token>, keyword: &str) -> bool {
    matches!(token, Some(Token::Word(word)) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(keyword))
}

/// Such a statement takes the text up to its semicolon, with any quotes in it.
fn is_unquoted_set(statement: &[TokenWithSpan]) -> bool {
    let mut tokens = significant(statement);
    is_keyword(tokens.next(), "SET") && !matches!(tokens.next(), Some(Token::SingleQuotedString(_)))
}

/// Whether SQL writes this number in the same way. `007` is a string.
fn is_number(value: &str) -> bool {
    let unsigned = value.strip_prefix('-').unwrap_or(value);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, "0"));
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_digits(whole) && is_digits(fraction) && (whole == "0" || !whole.starts_with('0'))
}

fn escaped(value: &str, quote: char) -> String {
    value.replace(quote, &String::from_iter([quote, quote]))
}

fn quoted(value: &str, quote: char) -> String {
    format!("{quote}{}{quote}", escaped(value, quote))
}

/// Whether the innermost open parenthesis is that of a function with FROM between its arguments.
fn is_in_function_with_from(before: &[TokenWithSpan]) -> bool {
    let mut tokens = significant(before).rev();
    let mut depth = 0;
    let function = tokens
        .find(|token| {
            depth += i32::from(**token == Token::RParen) - i32::from(**token == Token::LParen);
            depth < 0
        })
        .and_then(|_| tokens.next());
    ["EXTRACT", "OVERLAY", "SUBSTRING", "TRIM"]
        .iter()
        .any(|name| is_keyword(function, name))
}

/// The token that a value becomes where its reference stands alone, at `index` of a statement.
fn lone_token(statement: &[TokenWithSpan], index: usize, value: &str) -> String {
    let mut before = significant(&statement[..index]).rev();
    let (previous, earlier) = (before.next(), before.next());
    let next = significant(&statement[index + 1..]).next();
    let is_qualified = previous == Some(&Token::Period) || next == Some(&Token::Period);
    let is_option = previous == Some(&Token::Eq) && matches!(earlier, Some(Token::SingleQuotedString(_)));
    let is_literal = is_number(value)
        || ["true", "false"]
            .iter()
            .any(|word| value.eq_ignore_ascii_case(word));
    let is_name = BEFORE_NAMES.iter().any(|word| is_keyword(previous, word))
        && !is_keyword(earlier, "DISTINCT")
        && !is_in_function_with_from(&statement[..index]);
    if is_qualified || (is_name && !is_literal) {
        quoted(value, '`')
    } else if is_literal && !is_option && !is_keyword(previous, "INTERVAL") {
        value.to_owned()
    } else {
        quoted(value, '\'')
    }
}

/// Writes the substituted script from its beginning to its end.
struct VariableWriter<'a> {
    /// The script as the user has written it.
    chars: Vec<char>,
    positions: Vec<Pos>,
    values: &'a BTreeMap<String, String>,
    /// So many characters are written or replaced.
    copied: usize,
    script: SubstitutedScript,
}

impl VariableWriter<'_> {
    fn copy_to(&mut self, end: usize) {
        self.script.text.extend(&self.chars[self.copied..end]);
        self.copied = end;
    }

    fn replace(&mut self, range: Range<usize>, text: &str) {
        self.copy_to(range.start);
        self.script.text.push_str(text);
        self.script.columns.0.push(ColumnShift {
            at: self.positions[range.start],
            written_chars: range.len(),
            substituted_chars: text.chars().count(),
        });
        self.copied = range.end;
    }

    fn error(&self, reference: &VariableReference, message: impl Into<String>) -> PlanError {
        PlanError::new(self.positions[reference.range.start], message)
    }

    fn value(&mut self, reference: &VariableReference) -> Result<String> {
        let name = match &reference.form {
            ReferenceForm::Named(name) => name,
            ReferenceForm::Escaped => return Ok(REFERENCE_START.to_owned()),
            ReferenceForm::Malformed => {
                let advice = "invalid variable; expected ${var:NAME}, with letters, digits and _ . - in the name; write \
                              $${var: for the text ${var:";
                return Err(self.error(reference, advice));
            }
        };
        let Some(value) = self.values.get(name) else {
            let nearest = did_you_mean(name, self.values.keys().map(String::as_str));
            let message = format!("variable '{name}' has no value; pass --var {name}=VALUE{nearest}");
            return Err(self.error(reference, message));
        };
        // Comments on lines of their own carry a script's stored definitions, and errors at run time name its lines.
        if value.chars().any(characters::ends_line) {
            let message = format!(
                "the value of variable '{name}' has a line break; remove it, or have the option read a file with ${{file:…}}"
            );
            return Err(self.error(reference, message));
        }
        self.script.used.insert(name.clone());
        Ok(value.clone())
    }

    /// Replaces the `references` in the token at `index` of a statement, which has the characters in `range`.
    fn token(
        &mut self,
        statement: &[TokenWithSpan],
        index: usize,
        range: Range<usize>,
        references: &[VariableReference],
    ) -> Result<()> {
        match &statement[index].token {
            Token::Whitespace(Whitespace::MultiLineComment(text)) if text.starts_with('+') => {
                self.hint(range.start, references)
            }
            Token::Whitespace(_) => Ok(()),
            Token::SingleQuotedString(_) => {
                // Typographic quotes have no escape.
                self.chars[range.start] = '\'';
                self.chars[range.end - 1] = '\'';
                self.within_quotes('\'', references)
            }
            Token::Word(word) if word.quote_style.is_some() => self.within_quotes('`', references),
            Token::Word(_) => self.word(statement, index, range, references),
            _ => Err(self.error(
                &references[0],
                "a variable cannot stand in this kind of literal; use a string in plain single quotes",
            )),
        }
    }

    fn within_quotes(&mut self, quote: char, references: &[VariableReference]) -> Result<()> {
        for reference in references {
            let value = self.value(reference)?;
            self.replace(reference.range.clone(), &escaped(&value, quote));
        }
        Ok(())
    }

    /// The tokenizer takes a hint for a comment, which ends at any `*/`.
    fn hint(&mut self, start: usize, references: &[VariableReference]) -> Result<()> {
        for reference in references {
            let quotes = self.chars[start..reference.range.start]
                .iter()
                .filter(|c| **c == '\'');
            if quotes.count().is_multiple_of(2) {
                return Err(self.error(reference, "a variable in a hint must be in single quotes"));
            }
            let value = escaped(&self.value(reference)?, '\'');
            self.copy_to(reference.range.start);
            let before = self.script.text.chars().next_back().unwrap_or_default();
            let after = self.chars[reference.range.end];
            if format!("{before}{value}{after}").contains("*/") {
                return Err(self.error(reference, "the value of a variable in a hint cannot contain */"));
            }
            self.replace(reference.range.clone(), &value);
        }
        Ok(())
    }

    /// A reference without quotes. With other characters of a word, it is part of a name.
    fn word(
        &mut self,
        statement: &[TokenWithSpan],
        index: usize,
        range: Range<usize>,
        references: &[VariableReference],
    ) -> Result<()> {
        let mut word = String::new();
        let mut at = range.start;
        for reference in references {
            if matches!(reference.form, ReferenceForm::Escaped) {
                return Err(self.error(reference, "$${var: is the text ${var:, which needs quotes"));
            }
            word.extend(&self.chars[at..reference.range.start]);
            word.push_str(&self.value(reference)?);
            at = reference.range.end;
        }
        word.extend(&self.chars[at..range.end]);
        let token = match references[0].range == range {
            true => lone_token(statement, index, &word),
            false => quoted(&word, '`'),
        };
        // A blank keeps `-` and `-1` from becoming a comment, and two quoted tokens from becoming one.
        let gap = |neighbour: Option<&char>| match neighbour {
            Some(c)
                if !c.is_whitespace() && !"(),;".contains(*c) && !(*c == '.' && token.starts_with('`')) =>
            {
                " "
            }
            _ => "",
        };
        let before = gap(self.chars[..range.start].last());
        let after = gap(self.chars.get(range.end));
        self.replace(range, &format!("{before}{token}{after}"));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
