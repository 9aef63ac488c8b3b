//! Rejects scripts that are nested too deeply, by their tokens alone. The parser recurses for every nested construct, and turns a
//! chain of operators into a tree as deep as the chain is long; walking or dropping that tree recurses too. This check does
//! not, so it is safe even if the whole script is one chain.

use super::position::{parser_error, pos_of};
use crate::error::{PlanError, Result};
use holdfast_common::limits::{SQL_CHAIN_MAX, SQL_NESTING_MAX};
use sqlparser::keywords::Keyword;
use sqlparser::parser::ParserError;
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// Levels that the operators of a condition may take. Inside a CASE they must be left over: the parser takes a CASE
/// that it cannot follow for the name of a column, and then complains about what comes next.
const CONDITION_LEVELS: usize = 8;

/// The recursion limit of the parser, which counts a subquery or an operator's bracket as two levels.
pub(super) const PARSER_LEVELS_MAX: usize = 2 * SQL_NESTING_MAX;

/// The tokens directly between two brackets, or outside of all.
#[derive(Debug, Default)]
struct NestingLevel {
    /// Operators and brackets since the last comma, AND or OR: each can be a level of the tree.
    chain: usize,
    /// ANDs and ORs since the last comma: each is a level above everything between two of them.
    logic: usize,
    /// Words like UNION: a comma does not end their chain.
    unions: usize,
    /// Depth of the deepest brackets since the last comma, AND or OR.
    inner: usize,
    /// Depth of the deepest thing between two ANDs or ORs since the last comma.
    beside: usize,
    /// Depth of the deepest thing before the last comma.
    before: usize,
}

impl NestingLevel {
    fn depth(&self) -> usize {
        self.unions + self.before.max(self.since_comma())
    }

    fn since_comma(&self) -> usize {
        self.logic + self.beside.max(self.chain + self.inner)
    }

    /// Operators so far around what comes next.
    fn over(&self) -> usize {
        self.unions + self.logic + self.chain
    }

    fn comma(&mut self) {
        *self = NestingLevel {
            unions: self.unions,
            before: self.before.max(self.since_comma()),
            ..NestingLevel::default()
        };
    }

    fn and_or(&mut self) {
        self.beside = self.beside.max(self.chain + self.inner);
        self.logic += 1;
        (self.chain, self.inner) = (0, 0);
    }
}

/// How deep a statement is at one of its tokens.
#[derive(Debug, Default)]
struct Depth {
    /// What is open around the innermost brackets or CASE.
    around: Vec<NestingLevel>,
    /// Operators so far around these.
    outside: usize,
    level: NestingLevel,
    cases: usize,
    /// Signs and NOTs directly before the next token.
    signs: usize,
}

impl Depth {
    fn add(&mut self, token: &Token) {
        let sign = matches!(token, Token::Minus | Token::Plus | Token::Tilde) || is(token, Keyword::NOT);
        self.signs = if sign { self.signs + 1 } else { 0 };
        match token {
            Token::SemiColon => *self = Depth::default(),
            Token::Comma => self.level.comma(),
            Token::LParen | Token::LBracket | Token::LBrace => self.open(),
            Token::RParen | Token::RBracket | Token::RBrace => self.close(),
            Token::Word(word) => match word.keyword {
                Keyword::UNION | Keyword::EXCEPT | Keyword::INTERSECT | Keyword::MINUS => {
                    self.level.unions += 1;
                }
                Keyword::AND | Keyword::OR => self.level.and_or(),
                Keyword::CASE => {
                    self.cases += 1;
                    self.open();
                }
                Keyword::END if self.cases > 0 => {
                    self.cases -= 1;
                    self.close();
                }
                // The branches of a CASE are siblings.
                Keyword::WHEN | Keyword::THEN | Keyword::ELSE => self.level.comma(),
                // These make no level. Any other keyword might.
                Keyword::NoKeyword | Keyword::END | Keyword::NULL | Keyword::TRUE | Keyword::FALSE => {}
                _ => self.level.chain += 1,
            },
            Token::Number(..) | Token::SingleQuotedString(_) | Token::Period | Token::EOF => {}
            _ => self.level.chain += 1,
        }
    }

    fn open(&mut self) {
        self.level.chain += 1;
        self.outside += self.level.over();
        self.around.push(std::mem::take(&mut self.level));
    }

    fn close(&mut self) {
        if let Some(mut outer) = self.around.pop() {
            self.outside -= outer.over();
            outer.inner = outer.inner.max(self.level.depth());
            self.level = outer;
        }
    }

    /// Levels in which the parser counts.
    fn nesting(&self) -> usize {
        let condition = if self.cases > 0 { CONDITION_LEVELS } else { 0 };
        1 + self.around.len() + condition + self.signs
    }

    /// Levels that the tree can have so far.
    fn tree(&self) -> usize {
        self.outside + self.level.depth()
    }
}

fn is(token: &Token, keyword: Keyword) -> bool {
    matches!(token, Token::Word(word) if word.keyword == keyword)
}

/// Rejects a script in which something is nested too deeply for the parser, or for the code that walks its result.
pub(super) fn check(tokens: &[TokenWithSpan]) -> Result<()> {
    let tokens: Vec<&TokenWithSpan> = tokens
        .iter()
        .filter(|token| !matches!(token.token, Token::Whitespace(_)))
        .collect();
    reject_uncounted(&tokens)?;
    let mut depth = Depth::default();
    for token in tokens {
        let pos = pos_of(token.span.start);
        depth.add(&token.token);
        if depth.nesting() > SQL_NESTING_MAX {
            return Err(parser_error(ParserError::RecursionLimitExceeded, pos));
        }
        if depth.tree() > SQL_CHAIN_MAX {
            return Err(PlanError::syntax(
                pos,
                format!(
                    "over {SQL_CHAIN_MAX} operators and brackets follow each other without a comma: write IN (...) for \
                     many comparisons, CONCAT(...) for many strings, and views for many queries"
                ),
            ));
        }
    }
    Ok(())
}

/// Two things that the parser follows without counting how deep it is.
fn reject_uncounted(tokens: &[&TokenWithSpan]) -> Result<()> {
    let mut arrays = 0;
    for three in tokens.windows(3) {
        let [first, second, third] = three else {
            continue;
        };
        if is(&first.token, Keyword::INTERVAL) && is(&second.token, Keyword::INTERVAL) {
            return Err(PlanError::syntax(
                pos_of(second.span.start),
                "syntax error: expected a value after INTERVAL, found INTERVAL",
            ));
        }
        if is(&first.token, Keyword::ARRAY) && second.token == Token::Lt {
            arrays = if is(&third.token, Keyword::ARRAY) {
                arrays + 1
            } else {
                0
            };
        }
        if arrays > SQL_NESTING_MAX {
            return Err(parser_error(
                ParserError::RecursionLimitExceeded,
                pos_of(first.span.start),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::dialect::FlinkDialect;
    use super::*;
    use sqlparser::tokenizer::Tokenizer;

    fn depth(sql: &str) -> (usize, usize) {
        let dialect = FlinkDialect::default();
        let mut depth = Depth::default();
        let mut nesting = 0;
        let mut tree = 0;
        for token in Tokenizer::new(&dialect, sql).tokenize().unwrap() {
            if !matches!(token, Token::Whitespace(_)) {
                depth.add(&token);
                nesting = nesting.max(depth.nesting());
                tree = tree.max(depth.tree());
            }
        }
        (nesting, tree)
    }

    #[test]
    fn chains_brackets_and_signs_are_counted() {
        assert_eq!(depth("a + b + c"), (2, 2));
        assert_eq!(depth("a, b, c"), (1, 0));
        assert_eq!(depth("a - - - b"), (4, 3));
        // A chain goes on after the brackets in it, and they hang from its first operator.
        assert_eq!(depth("(a + b) + c + d"), (3, 4));
        assert_eq!(depth("f(a + b, c + d, e) + g"), (3, 3));
        // Commas end expressions, but no chain of queries.
        assert_eq!(depth("a + b, c UNION a + b, c UNION a, b"), (2, 3));
        assert_eq!(depth("((a)); (b)"), (3, 2));
        assert_eq!(depth(")) a + b"), (2, 1));
        // Conditions hang below the ANDs and ORs between them.
        assert_eq!(depth("a LIKE b + c OR d OR e AND f = (g + h)"), (3, 6));
    }

    #[test]
    fn the_branches_of_a_case_do_not_add_levels() {
        let branches = "WHEN 1 THEN 'x' ".repeat(100);
        let (nesting, tree) = depth(&format!("CASE a {branches} END + CASE a {branches} END"));
        assert_eq!((nesting, tree), (2 + CONDITION_LEVELS, 3));
        assert_eq!(depth("CASE WHEN a = b AND c THEN d + e ELSE f END").1, 3);
    }
}
