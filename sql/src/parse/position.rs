//! The positions that the parser keeps in its nodes and its errors.

use crate::error::{PlanError, Pos};
use holdfast_common::limits::SQL_NESTING_MAX;
use sqlparser::ast::{Ident, Spanned};
use sqlparser::parser::ParserError;
use sqlparser::tokenizer::{Location, Span};

/// Narrows a position down to a part of the syntax.
pub(crate) trait Locate: Into<Pos> {
    /// The position of an AST node, or `self` if the parser kept none for it.
    fn at(self, node: &impl Spanned) -> Pos {
        self.or_span(node.span())
    }

    /// The position of an identifier, or `self`.
    fn ident(self, ident: &Ident) -> Pos {
        self.or_span(ident.span)
    }

    /// The start of a span, or `self` if the span is empty.
    fn or_span(self, span: Span) -> Pos {
        match span.start.line {
            0 => self.into(),
            _ => pos_of(span.start),
        }
    }
}

impl Locate for Pos {}

pub(crate) fn pos_of(location: Location) -> Pos {
    let clamp = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
    Pos {
        line: clamp(location.line),
        column: clamp(location.column),
    }
}

/// The parser's error. Its position is at the end of its text.
pub(crate) fn parser_error(error: ParserError, fallback: Pos) -> PlanError {
    let text = match error {
        ParserError::TokenizerError(text) | ParserError::ParserError(text) => text,
        ParserError::RecursionLimitExceeded => {
            format!("the statement is nested too deeply (the limit is {SQL_NESTING_MAX} levels)")
        }
    };
    let (message, position) = split_position(&text);
    PlanError::syntax(position.unwrap_or(fallback), format!("syntax error: {message}"))
}

/// Cuts ` at Line: 3, Column: 17` off a parser's message.
fn split_position(text: &str) -> (&str, Option<Pos>) {
    let cut = || {
        let start = text.rfind(" at Line: ")?;
        let mut numbers = text[start..]
            .split(|c: char| !c.is_ascii_digit())
            .filter(|part| !part.is_empty());
        let line = numbers.next()?.parse().ok()?;
        let column = numbers.next()?.parse().ok()?;
        Some((&text[..start], Pos { line, column }))
    };
    match cut() {
        Some((message, pos)) => (message, (pos.line > 0).then_some(pos)),
        None => (text, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parsers_position_is_taken_from_its_text() {
        let error = parser_error(
            ParserError::ParserError("Expected: ), found: EOF at Line: 3, Column: 17".into()),
            Pos::default(),
        );
        assert_eq!(
            error.to_string(),
            "line 3, column 17: syntax error: Expected: ), found: EOF"
        );
    }
}
