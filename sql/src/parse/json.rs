//! The syntax of the JSON functions. Each becomes a plain call in which all its clauses are arguments:
//!
//! - `JSON_VALUE`, `JSON_QUERY`, `JSON_EXISTS`: document, path, a NULL of the result's type, the wrapper's word, and what
//!   is returned for an empty result and for an error: each a word, and the value of DEFAULT.
//! - `JSON_OBJECT`, `JSON_ARRAY` and their aggregates: keys and values, then `'NULL'` or `'ABSENT'`.
//! - `IS JSON`: the text, and the kind's word.

use super::data_type;
use super::dialect::{call, cast_of, take_word, word_at};
use sqlparser::ast::{CastKind, DataType, Expr, UnaryOperator, Value};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Span, Token};

fn word(word: &str) -> Expr {
    Expr::value(Value::SingleQuotedString(word.to_owned()))
}

fn one_of(parser: &mut Parser, words: &[&'static str]) -> Option<&'static str> {
    words.iter().copied().find(|word| take_word(parser, word))
}

/// `JSON_VALUE(…)`, `JSON_QUERY(…)` or `JSON_EXISTS(…)`
pub(super) fn query(parser: &mut Parser, name: &str) -> Result<Expr, ParserError> {
    let null = || Expr::value(Value::Null);
    let span = parser.next_token().span;
    parser.expect_token(&Token::LParen)?;
    let document = parser.parse_expr()?;
    parser.expect_token(&Token::Comma)?;
    let path = parser.parse_expr()?;
    let ty = match name {
        "JSON_EXISTS" => DataType::Boolean,
        _ if take_word(parser, "RETURNING") => data_type::read(parser)?,
        _ => DataType::String(None),
    };
    let mut wrapper = "WITHOUT";
    if name == "JSON_QUERY"
        && let Some(with) = one_of(
            parser,
            &["WITHOUT", "WITH CONDITIONAL", "WITH UNCONDITIONAL", "WITH"],
        )
    {
        wrapper = with;
        if one_of(parser, &["ARRAY WRAPPER", "WRAPPER"]).is_none() {
            return parser.expected_ref("ARRAY WRAPPER", parser.peek_token_ref());
        }
    }
    let behaviours: &[&str] = match name {
        "JSON_VALUE" => &["NULL", "ERROR", "DEFAULT"],
        "JSON_QUERY" => &["NULL", "ERROR", "EMPTY ARRAY", "EMPTY OBJECT"],
        _ => &["FALSE", "TRUE", "UNKNOWN", "ERROR"],
    };
    let mut on_empty = [word(behaviours[0]), null()];
    let mut on_error = on_empty.clone();
    while let Some(behaviour) = one_of(parser, behaviours) {
        let value = if behaviour == "DEFAULT" {
            parser.parse_expr()?
        } else {
            null()
        };
        if take_word(parser, "ON ERROR") {
            on_error = [word(behaviour), value];
        } else if name != "JSON_EXISTS" && take_word(parser, "ON EMPTY") {
            on_empty = [word(behaviour), value];
        } else {
            let wanted = if name == "JSON_EXISTS" {
                "ON ERROR"
            } else {
                "ON EMPTY or ON ERROR"
            };
            return parser.expected_ref(wanted, parser.peek_token_ref());
        }
    }
    parser.expect_token(&Token::RParen)?;
    let args = [document, path, cast_of(CastKind::Cast, null(), ty), word(wrapper)];
    Ok(call(
        name,
        span,
        args.into_iter().chain(on_empty).chain(on_error).collect(),
    ))
}

/// `JSON_OBJECT([KEY] k VALUE v, … [ABSENT ON NULL])` or `JSON_ARRAY(v, … [NULL ON NULL])`
pub(super) fn constructor(parser: &mut Parser, name: &str) -> Result<Expr, ParserError> {
    let is_object = name.starts_with("JSON_OBJECT");
    let span = parser.next_token().span;
    parser.expect_token(&Token::LParen)?;
    let mut args = Vec::new();
    let mut more = parser.peek_token_ref().token != Token::RParen && word_at(parser, 1) != "ON";
    while more {
        if is_object {
            take_word(parser, "KEY");
            // The parser would read a colon as an operator.
            let has_colon = parser.peek_nth_token_ref(1).token == Token::Colon;
            args.push(if has_colon {
                parser.parse_prefix()?
            } else {
                parser.parse_expr()?
            });
            if !take_word(parser, "VALUE")
                && !parser.consume_token(&Token::Colon)
                && !parser.consume_token(&Token::Comma)
            {
                return parser.expected_ref("VALUE", parser.peek_token_ref());
            }
        }
        args.push(parser.parse_expr()?);
        more = parser.consume_token(&Token::Comma);
    }
    let keeps_null = take_word(parser, "NULL ON NULL") || (!take_word(parser, "ABSENT ON NULL") && is_object);
    args.push(word(if keeps_null { "NULL" } else { "ABSENT" }));
    parser.expect_token(&Token::RParen)?;
    Ok(call(name, span, args))
}

/// `JSON_OBJECTAGG(…)` or `JSON_ARRAYAGG(…)`, and `FILTER (WHERE …)` after it.
pub(super) fn aggregate(parser: &mut Parser, name: &str) -> Result<Expr, ParserError> {
    let mut aggregate = constructor(parser, name)?;
    if let Expr::Function(call) = &mut aggregate
        && parser.peek_nth_token_ref(1).token == Token::LParen
        && take_word(parser, "FILTER")
    {
        parser.expect_token(&Token::LParen)?;
        parser.expect_keyword(Keyword::WHERE)?;
        call.filter = Some(Box::new(parser.parse_expr()?));
        parser.expect_token(&Token::RParen)?;
    }
    Ok(aggregate)
}

/// `text IS [NOT] JSON [kind]`, if that comes next.
pub(super) fn is_json(parser: &mut Parser, text: &Expr) -> Option<Expr> {
    let negated = one_of(parser, &["IS JSON", "IS NOT JSON"])? != "IS JSON";
    let kind = one_of(parser, &["VALUE", "SCALAR", "ARRAY", "OBJECT"]).unwrap_or("VALUE");
    let test = call("IS JSON", Span::empty(), vec![text.clone(), word(kind)]);
    Some(if negated {
        Expr::UnaryOp {
            op: UnaryOperator::Not,
            expr: Box::new(test),
        }
    } else {
        test
    })
}
