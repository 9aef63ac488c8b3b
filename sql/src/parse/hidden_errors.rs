//! Finds the syntax error that the parser has hidden.
//!
//! When the parser cannot read a subquery, a `CASE` or a `NOT`, it drops that error and tries another reading: `SELECT` as a
//! table's name, or `CASE` as a column. That fails within a few tokens, far before the mistake. So the constructs that begin
//! just before a reported error are read again on their own, and the error that is furthest in the text counts.

use super::dialect::FlinkDialect;
use super::nesting::PARSER_LEVELS_MAX;
use super::position::{parser_error, pos_of};
use crate::error::{PlanError, PlanErrorKind, Pos};
use holdfast_common::limits::{SQL_NESTING_MAX, SQL_RETRIES_MAX};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// How many constructs before an error are read again.
const CONSTRUCTS_MAX: usize = 8;

fn position(error: &PlanError) -> Pos {
    Pos {
        line: error.line,
        column: error.column,
    }
}

/// The error of the statement that begins at the token `first`, for which `parser` has reported `error`.
/// The script ends at `end`.
pub(super) fn furthest(parser: &Parser<'_>, first: usize, end: Pos, mut error: PlanError) -> PlanError {
    if *error.kind() != PlanErrorKind::Syntax {
        return error;
    }
    let mut tokens: Vec<TokenWithSpan> = Vec::new();
    for token in (first..).map(|at| parser.token_at(at)) {
        match token.token {
            Token::EOF => break,
            Token::Whitespace(_) => continue,
            _ => tokens.push(token.clone()),
        }
        if token.token == Token::SemiColon && pos_of(token.span.start) >= position(&error) {
            break;
        }
    }
    for _ in 0..SQL_NESTING_MAX {
        let reported = position(&error);
        let read = tokens
            .iter()
            .take_while(|token| pos_of(token.span.start) < reported)
            .count();
        let starts = (0..read).rev().filter(|at| begins_construct(&tokens[*at..]));
        let errors = starts
            .take(CONSTRUCTS_MAX)
            .filter_map(|at| error_of(&tokens[at..], end));
        match errors
            .max_by_key(position)
            .filter(|hidden| position(hidden) > reported)
        {
            Some(hidden) => error = hidden,
            None => break,
        }
    }
    error
}

fn is_one_of(token: &TokenWithSpan, keywords: &[Keyword]) -> bool {
    matches!(&token.token, Token::Word(word) if keywords.contains(&word.keyword))
}

fn begins_construct(tokens: &[TokenWithSpan]) -> bool {
    match tokens {
        [bracket, word, ..] if bracket.token == Token::LParen => {
            is_one_of(word, &[Keyword::SELECT, Keyword::WITH, Keyword::VALUES])
        }
        [word, ..] => is_one_of(word, &[Keyword::CASE, Keyword::NOT]),
        [] => false,
    }
}

/// Why the construct at the start of these tokens cannot be read, if it has a mistake.
fn error_of(tokens: &[TokenWithSpan], end: Pos) -> Option<PlanError> {
    let dialect = FlinkDialect::strict();
    dialect.allow(tokens.len() + SQL_RETRIES_MAX);
    let mut parser = Parser::new(&dialect)
        .with_recursion_limit(PARSER_LEVELS_MAX)
        .with_tokens_with_locations(tokens.to_vec());
    let read = match parser.consume_token(&Token::LParen) {
        true => parser
            .parse_query()
            .and_then(|_| parser.expect_token(&Token::RParen))
            // The parser also drops the error of a subquery's alias.
            .and_then(|_| match parser.peek_keyword(Keyword::AS) {
                true => parser.maybe_parse_table_alias().map(drop),
                false => Ok(()),
            }),
        false => parser.parse_prefix().map(drop),
    };
    // That error has no position.
    let error = read
        .err()
        .filter(|error| !matches!(error, ParserError::RecursionLimitExceeded))?;
    Some(parser_error(error, end))
}
