//! Flink's lexical rules and its syntax of expressions, as a dialect of sqlparser. Knows nothing of tables.

use super::{data_type, json};
use sqlparser::ast::{
    BinaryOperator, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList,
    FunctionArguments, Ident, ObjectName,
};
use sqlparser::dialect::{Dialect, Precedence};
use sqlparser::keywords::{Keyword, RESERVED_FOR_IDENTIFIER};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Span, Token};
use std::cell::Cell;

/// Marks `TABLE name` in an argument list: the parsed form is `Expr::Prefixed` with this prefix.
pub(crate) const TABLE_ARGUMENT: &str = "TABLE";
/// Marks `table PARTITION BY keys` likewise: the value is a tuple of the table and the keys.
pub(crate) const PARTITIONED_ARGUMENT: &str = "PARTITION BY";

/// Custom operators, whose right side is `low AND high`.
pub(crate) const BETWEEN_SYMMETRIC: &str = "BETWEEN SYMMETRIC";
pub(crate) const NOT_BETWEEN_SYMMETRIC: &str = "NOT BETWEEN SYMMETRIC";

/// Identifiers are quoted with backticks, strings with single quotes, without escapes but the doubled quote.
#[derive(Debug, Default)]
pub(crate) struct FlinkDialect {
    /// How many expressions the parser may still begin.
    left: Cell<usize>,
    /// Whether a `CASE` or a `NOT` with a mistake is an error. Otherwise the parser takes the word for a column.
    is_strict: bool,
}

impl FlinkDialect {
    /// The dialect with which a statement is read again to find its mistake.
    pub(super) fn strict() -> Self {
        Self {
            is_strict: true,
            ..Self::default()
        }
    }

    /// Lets the parser begin so many expressions: it reads one again wherever it has guessed wrong, and after a mistake
    /// inside nested ones it would do so forever.
    pub(crate) fn allow(&self, expressions: usize) {
        self.left.set(expressions);
    }

    /// Whether the parser has begun them all.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.left.get() == 0
    }
}

impl Dialect for FlinkDialect {
    fn is_delimited_identifier_start(&self, ch: char) -> bool {
        ch == '`'
    }

    fn is_identifier_start(&self, ch: char) -> bool {
        ch.is_alphabetic() || ch == '_'
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        ch.is_alphanumeric() || ch == '_' || ch == '$'
    }

    fn is_reserved_for_identifier(&self, keyword: Keyword) -> bool {
        RESERVED_FOR_IDENTIFIER.contains(&keyword)
            || self.is_strict && matches!(keyword, Keyword::CASE | Keyword::NOT)
    }

    fn supports_filter_during_aggregation(&self) -> bool {
        true
    }

    /// `U&'\0001'`; see [`plain_string`].
    fn supports_unicode_string_literal(&self) -> bool {
        true
    }

    fn supports_string_literal_concatenation_with_newline(&self) -> bool {
        true
    }

    /// The parser's own reading of `a IS DISTINCT FROM b AND c` takes `b AND c` for the right side, and it does not know
    /// `BETWEEN SYMMETRIC`.
    fn parse_infix(&self, parser: &mut Parser, left: &Expr, _: u8) -> Option<Result<Expr, ParserError>> {
        use Keyword::{DISTINCT, FROM, IS, NOT};
        if take_word(parser, PARTITIONED_ARGUMENT) {
            return Some(partitioned(parser, left));
        }
        if let Some(between) = between_symmetric(self, parser, left) {
            return Some(between);
        }
        if let Some(test) = pattern_test(self, parser, left) {
            return Some(test);
        }
        if let Some(test) = json::is_json(parser, left) {
            return Some(Ok(test));
        }
        let negated = parser.parse_keywords(&[IS, NOT, DISTINCT, FROM]);
        if !negated && !parser.parse_keywords(&[IS, DISTINCT, FROM]) {
            return None;
        }
        let right = parser.parse_subexpr(self.prec_value(Precedence::Eq));
        Some(right.map(|right| {
            let left = Box::new(left.clone());
            let right = Box::new(right);
            match negated {
                true => Expr::IsNotDistinctFrom(left, right),
                false => Expr::IsDistinctFrom(left, right),
            }
        }))
    }

    fn get_next_precedence(&self, parser: &Parser) -> Option<Result<u8, ParserError>> {
        let is = |n, keyword| matches!(&parser.peek_nth_token_ref(n).token, Token::Word(word) if word.keyword == keyword);
        // SQLite's operator is an ordinary alias here.
        if is(0, Keyword::GLOB) {
            return Some(Ok(0));
        }
        (is(0, Keyword::PARTITION) && is(1, Keyword::BY)).then_some(Ok(1))
    }

    fn supports_window_function_null_treatment_arg(&self) -> bool {
        true
    }

    fn supports_group_by_expr(&self) -> bool {
        true
    }

    fn supports_match_recognize(&self) -> bool {
        true
    }

    fn supports_table_versioning(&self) -> bool {
        true
    }

    /// `TABLE t` inside an expression is only allowed in the arguments of window table functions.
    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        let Some(left) = self.left.get().checked_sub(1) else {
            // The one error after which the parser does not try something else.
            return Some(Err(ParserError::RecursionLimitExceeded));
        };
        self.left.set(left);
        match (word_at(parser, 0).as_str(), &parser.peek_nth_token_ref(1).token) {
            ("TABLE", Token::Word(_)) => Some(table_argument(parser)),
            ("CAST", Token::LParen) => Some(cast(parser, CastKind::Cast)),
            ("TRY_CAST", Token::LParen) => Some(cast(parser, CastKind::TryCast)),
            ("POSITION", Token::LParen) => Some(position(self, parser)),
            (name @ ("JSON_VALUE" | "JSON_QUERY" | "JSON_EXISTS"), Token::LParen) => {
                Some(json::query(parser, name))
            }
            (name @ ("JSON_OBJECT" | "JSON_ARRAY"), Token::LParen) => Some(json::constructor(parser, name)),
            (name @ ("JSON_OBJECTAGG" | "JSON_ARRAYAGG"), Token::LParen) => {
                Some(json::aggregate(parser, name))
            }
            (name @ ("ARRAY" | "MAP"), Token::LBracket) => Some(constructor(parser, name)),
            _ => None,
        }
    }
}

/// `[NOT] LIKE` and `[NOT] SIMILAR TO`. The parser's own reading of `ESCAPE '!' = b` takes `'!' = b` for the escape character.
fn pattern_test(
    dialect: &FlinkDialect,
    parser: &mut Parser,
    value: &Expr,
) -> Option<Result<Expr, ParserError>> {
    let operators = ["LIKE", "NOT LIKE", "SIMILAR TO", "NOT SIMILAR TO"];
    let operator = operators.into_iter().find(|words| take_word(parser, words))?;
    let negated = operator.starts_with("NOT");
    let is_like = operator.ends_with("LIKE");
    let any = is_like && parser.parse_keyword(Keyword::ANY);
    let pattern = parser.parse_subexpr(dialect.prec_value(Precedence::Like));
    Some(pattern.and_then(|pattern| {
        let escape_char = match parser.parse_keyword(Keyword::ESCAPE) {
            true => Some(Box::new(Expr::Value(parser.parse_value()?))),
            false => None,
        };
        let expr = Box::new(value.clone());
        let pattern = Box::new(pattern);
        Ok(match is_like {
            true => Expr::Like {
                negated,
                any,
                expr,
                pattern,
                escape_char,
            },
            false => Expr::SimilarTo {
                negated,
                expr,
                pattern,
                escape_char,
            },
        })
    }))
}

/// Makes a string with Unicode escapes an ordinary one, so that it is allowed wherever a string is.
pub(super) fn plain_string(token: &mut Token) {
    if let Token::UnicodeStringLiteral(text) = token {
        *token = Token::SingleQuotedString(std::mem::take(text));
    }
}

/// The word so many tokens ahead, in capitals; empty if that token is quoted or no word.
pub(super) fn word_at(parser: &Parser, n: usize) -> String {
    match &parser.peek_nth_token_ref(n).token {
        Token::Word(word) if word.quote_style.is_none() => word.value.to_uppercase(),
        _ => String::new(),
    }
}

/// Consumes a word, or several with blanks between them, if they come next.
pub(super) fn take_word(parser: &mut Parser, words: &str) -> bool {
    let is_next = words
        .split(' ')
        .enumerate()
        .all(|(n, word)| word_at(parser, n) == word);
    if is_next {
        words.split(' ').for_each(|_| parser.advance_token());
    }
    is_next
}

/// The call that a special syntax is rewritten to.
pub(super) fn call(name: &str, span: Span, args: Vec<Expr>) -> Expr {
    let args = args
        .into_iter()
        .map(|arg| FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)));
    Expr::Function(Function {
        name: ObjectName::from(vec![Ident::with_span(span, name)]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args: args.collect(),
            clauses: Vec::new(),
        }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}

pub(super) fn cast_of(kind: CastKind, value: Expr, data_type: DataType) -> Expr {
    Expr::Cast {
        kind,
        expr: Box::new(value),
        data_type,
        format: None,
    }
}

/// `CAST(value AS type)` with Flink's grammar of types.
fn cast(parser: &mut Parser, kind: CastKind) -> Result<Expr, ParserError> {
    parser.advance_token();
    parser.expect_token(&Token::LParen)?;
    let value = parser.parse_expr()?;
    parser.expect_keyword(Keyword::AS)?;
    let ty = data_type::read(parser)?;
    data_type::nullability(parser);
    parser.expect_token(&Token::RParen)?;
    Ok(cast_of(kind, value, ty))
}

/// `POSITION(part IN text [FROM start])`
fn position(dialect: &FlinkDialect, parser: &mut Parser) -> Result<Expr, ParserError> {
    let span = parser.next_token().span;
    parser.expect_token(&Token::LParen)?;
    let mut args = vec![parser.parse_subexpr(dialect.prec_value(Precedence::Between))?];
    parser.expect_keyword(Keyword::IN)?;
    args.push(parser.parse_expr()?);
    if parser.parse_keyword(Keyword::FROM) {
        args.push(parser.parse_expr()?);
    }
    parser.expect_token(&Token::RParen)?;
    Ok(call("LOCATE", span, args))
}

/// `ARRAY[…]` and `MAP[…]`
fn constructor(parser: &mut Parser, name: &str) -> Result<Expr, ParserError> {
    let span = parser.next_token().span;
    parser.expect_token(&Token::LBracket)?;
    let args = parser.parse_comma_separated0(Parser::parse_expr, Token::RBracket)?;
    parser.expect_token(&Token::RBracket)?;
    Ok(call(name, span, args))
}

/// `x [NOT] BETWEEN SYMMETRIC a AND b`: the bounds may come in either order. ASYMMETRIC is what BETWEEN means anyway.
fn between_symmetric(
    dialect: &FlinkDialect,
    parser: &mut Parser,
    value: &Expr,
) -> Option<Result<Expr, ParserError>> {
    let word = |n: usize| word_at(parser, n);
    let negated = word(0) == "NOT";
    let first = usize::from(negated);
    let symmetric = match (word(first).as_str(), word(first + 1).as_str()) {
        ("BETWEEN", "SYMMETRIC") => true,
        ("BETWEEN", "ASYMMETRIC") => false,
        _ => return None,
    };
    for _ in 0..first + 2 {
        parser.next_token();
    }
    let precedence = dialect.prec_value(Precedence::Between);
    let mut bounds = || {
        let low = parser.parse_subexpr(precedence)?;
        parser.expect_keyword(Keyword::AND)?;
        Ok((low, parser.parse_subexpr(precedence)?))
    };
    let (low, high) = match bounds() {
        Ok(bounds) => bounds,
        Err(error) => return Some(Err(error)),
    };
    let (value, low, high) = (Box::new(value.clone()), Box::new(low), Box::new(high));
    if !symmetric {
        return Some(Ok(Expr::Between {
            expr: value,
            negated,
            low,
            high,
        }));
    }
    let name = if negated {
        NOT_BETWEEN_SYMMETRIC
    } else {
        BETWEEN_SYMMETRIC
    };
    Some(Ok(Expr::BinaryOp {
        left: value,
        op: BinaryOperator::Custom(name.to_owned()),
        right: Box::new(Expr::BinaryOp {
            left: low,
            op: BinaryOperator::And,
            right: high,
        }),
    }))
}

/// What follows `PARTITION BY` after a table or a subquery: one column, or several in brackets.
fn partitioned(parser: &mut Parser, table: &Expr) -> Result<Expr, ParserError> {
    let span = parser.get_current_token().span;
    let keys = if parser.peek_token_ref().token == Token::LParen {
        parser.parse_parenthesized_column_list(sqlparser::parser::IsOptional::Mandatory, true)?
    } else {
        vec![parser.parse_identifier()?]
    };
    let parts = std::iter::once(table.clone()).chain(keys.into_iter().map(Expr::Identifier));
    Ok(Expr::Prefixed {
        prefix: Ident::with_span(span, PARTITIONED_ARGUMENT),
        value: Box::new(Expr::Tuple(parts.collect())),
    })
}

fn table_argument(parser: &mut Parser) -> Result<Expr, ParserError> {
    let keyword = parser.next_token();
    let name = parser.parse_object_name(false)?;
    let mut parts = Vec::with_capacity(name.0.len());
    for part in name.0 {
        match part.as_ident() {
            Some(ident) => parts.push(ident.clone()),
            None => return parser.expected("a table's name", parser.peek_token()),
        }
    }
    Ok(Expr::Prefixed {
        prefix: Ident::with_span(keyword.span, TABLE_ARGUMENT),
        value: Box::new(Expr::CompoundIdentifier(parts)),
    })
}
