//! Recognises Flink syntax that the parser lacks, so that the error names the unsupported feature instead of a later token.

use super::dialect::FlinkDialect;
use super::position::pos_of;
use crate::error::{PlanError, Pos};
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

/// Words by which a feature is known, its name, and what to do instead.
const FEATURES: &[(&[&str], &str, &str)] = &[(&["WITHIN", "GROUP"], "WITHIN GROUP", "")];

fn is(token: &Token, word: &str) -> bool {
    match token {
        Token::Word(found) => found.quote_style.is_none() && found.value.eq_ignore_ascii_case(word),
        other => other.to_string() == word,
    }
}

/// The error for the first such feature between the start of a statement and the position where the parser gave up on it.
pub(super) fn before(text: &str, start: Pos, error: PlanError) -> PlanError {
    let dialect = FlinkDialect::default();
    let Ok(tokens) = Tokenizer::new(&dialect, text).tokenize_with_location() else {
        return error;
    };
    let end = Pos {
        line: error.line,
        column: error.column,
    };
    let pos = |token: &TokenWithSpan| pos_of(token.span.start);
    let tokens: Vec<&TokenWithSpan> = tokens
        .iter()
        .filter(|token| !matches!(token.token, Token::Whitespace(_)) && pos(token) >= start)
        .collect();
    for (at, token) in tokens
        .iter()
        .enumerate()
        .take_while(|(_, token)| pos(token) <= end)
    {
        let begins = |words: &[&str]| {
            let rest = &tokens[at..];
            rest.len() >= words.len() && rest.iter().zip(words).all(|(token, word)| is(&token.token, word))
        };
        if let Some((_, name, advice)) = FEATURES.iter().find(|(words, ..)| begins(words)) {
            return PlanError::unsupported(pos(token), name, advice);
        }
    }
    error
}
