//! Rewrites the parts of Flink's `MATCH_RECOGNIZE` that the parser lacks into forms that it has.
//!
//! | Flink | becomes |
//! |---|---|
//! | `(query) MATCH_RECOGNIZE` | `$match_input((SELECT * FROM (query))) MATCH_RECOGNIZE` |
//! | `WITHIN interval DEFINE …` | `DEFINE $within AS interval, …` |
//! | `SKIP TO variable` | `SKIP TO LAST variable` |
//! | `FINAL f(…)`, `RUNNING f(…)` | `f(…)`: with one row per match they are the same |

use super::position::pos_of;
use crate::error::{PlanError, Result};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::collections::BTreeMap;

/// The table function that stands for an input in brackets. No unquoted name begins like this.
pub(crate) const MATCH_INPUT: &str = "$match_input";
/// The variable whose definition is the interval of WITHIN.
pub(crate) const WITHIN: &str = "$within";

fn word(text: &str) -> Token {
    Token::make_word(text, None)
}

/// The tokens of a script without its blanks, and what is to replace some of them.
struct PatternRewrite<'a> {
    tokens: Vec<(usize, &'a TokenWithSpan)>,
    /// By the index among all tokens.
    replacements: BTreeMap<usize, Vec<Token>>,
}

impl PatternRewrite<'_> {
    fn token(&self, at: usize) -> &Token {
        self.tokens.get(at).map_or(&Token::EOF, |(_, token)| &token.token)
    }

    fn is(&self, at: usize, text: &str) -> bool {
        matches!(self.token(at), Token::Word(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(text))
    }

    /// What a token becomes; at first the token itself.
    fn edit(&mut self, at: usize) -> &mut Vec<Token> {
        let (index, token) = self.tokens[at];
        self.replacements
            .entry(index)
            .or_insert_with(|| vec![token.token.clone()])
    }

    /// Wraps the subquery or `TABLE(…)` between two brackets.
    fn wrap_input(&mut self, open: usize, close: usize) {
        let before = open.checked_sub(1);
        let is_table_function = before.is_some_and(|before| self.is(before, "TABLE"));
        let begins_table = before.is_some_and(|before| {
            matches!(self.token(before), Token::Comma | Token::LParen)
                || self.is(before, "FROM")
                || self.is(before, "JOIN")
        });
        if is_table_function || begins_table {
            let opening = [
                word(MATCH_INPUT),
                Token::LParen,
                Token::LParen,
                word("SELECT"),
                Token::Mul,
                word("FROM"),
            ];
            self.edit(open - usize::from(is_table_function))
                .splice(0..0, opening);
            self.edit(close).extend([Token::RParen, Token::RParen]);
        }
    }

    /// A token directly between the brackets of a clause. Returns whether it is a WITHIN.
    fn clause_token(&mut self, at: usize, has_within: bool) -> Result<bool> {
        let follows_bracket = *self.token(at - 1) == Token::RParen;
        if follows_bracket && self.is(at, "SUBSET") && *self.token(at + 2) == Token::Eq {
            return Err(PlanError::unsupported(
                pos_of(self.tokens[at].1.span.start),
                "SUBSET in MATCH_RECOGNIZE",
                "name each pattern variable, or leave the variable out to read all rows of the match",
            ));
        }
        if follows_bracket && self.is(at, "WITHIN") && !self.is(at + 1, "GROUP") {
            *self.edit(at) = vec![word("DEFINE"), word(WITHIN), word("AS")];
            return Ok(true);
        }
        if has_within && self.is(at, "DEFINE") {
            *self.edit(at) = vec![Token::Comma];
        } else if self.is(at - 1, "SKIP") && self.is(at, "TO") && self.is(at + 2, "PATTERN") {
            self.edit(at).push(word("LAST"));
        }
        Ok(false)
    }

    /// Whether a token is FINAL or RUNNING before a call or a variable's column, and not a name.
    fn is_semantics(&self, at: usize) -> bool {
        use Keyword::{AND, BETWEEN, ELSE, IN, LIKE, NOT, OR, PATTERN, THEN, WHEN};
        let is_operand = matches!(self.token(at + 1), Token::Word(next)
            if ![AND, BETWEEN, ELSE, IN, LIKE, NOT, OR, PATTERN, THEN, WHEN].contains(&next.keyword)
                && !self.is(at + 1, "AS")
                && !self.is(at + 1, "MEASURES"));
        (self.is(at, "FINAL") || self.is(at, "RUNNING"))
            && is_operand
            && *self.token(at - 1) != Token::Period
            && matches!(self.token(at + 2), Token::LParen | Token::Period)
    }

    fn find(&mut self) -> Result<()> {
        let mut open = Vec::new();
        // The last pair of brackets that has closed.
        let mut closed = None;
        // Inside a clause: how many brackets are open directly in it, and whether it has had its WITHIN.
        let mut clause: Option<(usize, bool)> = None;
        for at in 0..self.tokens.len() {
            match self.token(at) {
                Token::LParen => open.push(at),
                Token::RParen => {
                    clause = clause.filter(|(depth, _)| open.len() > *depth);
                    closed = open.pop().map(|first| (first, at));
                }
                Token::SemiColon => (open, closed, clause) = (Vec::new(), None, None),
                _ if self.is(at, "MATCH_RECOGNIZE") && *self.token(at + 1) == Token::LParen => {
                    let is_alias = |close: usize| match at - close {
                        1 => true,
                        2 => matches!(self.token(at - 1), Token::Word(_)) && !self.is(at - 1, "JOIN"),
                        3 => self.is(close + 1, "AS"),
                        _ => false,
                    };
                    if let Some((first, last)) = closed.filter(|(_, last)| is_alias(*last)) {
                        self.wrap_input(first, last);
                    }
                    // A table or a view may have this name too.
                    let begins = ["PARTITION", "ORDER", "MEASURES", "ONE", "ALL", "AFTER", "PATTERN"];
                    clause = begins
                        .iter()
                        .any(|word| self.is(at + 2, word))
                        .then_some((open.len() + 1, false));
                }
                _ => match clause {
                    Some(_) if self.is_semantics(at) => self.edit(at).clear(),
                    Some((depth, has_within)) if depth == open.len() => {
                        clause = Some((depth, self.clause_token(at, has_within)? || has_within));
                    }
                    _ => {}
                },
            }
        }
        Ok(())
    }
}

/// Rewrites all clauses of a script. New tokens get the position of the one that they replace or stand beside.
pub(super) fn rewrite(tokens: &mut Vec<TokenWithSpan>) -> Result<()> {
    let significant = tokens.iter().enumerate();
    let mut rewrite = PatternRewrite {
        tokens: significant
            .filter(|(_, token)| !matches!(token.token, Token::Whitespace(_)))
            .collect(),
        replacements: BTreeMap::new(),
    };
    rewrite.find()?;
    let mut replacements = rewrite.replacements;
    if replacements.is_empty() {
        return Ok(());
    }
    for (index, token) in std::mem::take(tokens).into_iter().enumerate() {
        match replacements.remove(&index) {
            Some(new) => tokens.extend(new.into_iter().map(|new| TokenWithSpan::new(new, token.span))),
            None => tokens.push(token),
        }
    }
    Ok(())
}
