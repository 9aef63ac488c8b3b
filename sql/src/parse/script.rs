//! Splits a script into statements, and reads those that make jobs. `client` and `ddl` read the others.

use super::dialect::FlinkDialect;
use super::hints::Hints;
use super::name::{self, QualifiedName};
use super::position::{Locate, parser_error, pos_of};
use super::statement::{Insert, OnConflict, Statement, StatementKind};
use super::{characters, hidden_errors, nesting, timestamp_ltz, unsupported};
use crate::error::{PlanError, Pos, Result};
use holdfast_common::limits::SQL_RETRIES_MAX;
use sqlparser::ast::{Expr, Ident, Query};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer, Whitespace};

/// A parser over the whole script, which also keeps its text.
pub(crate) struct ScriptParser<'a> {
    text: &'a str,
    offsets: ByteOffsets,
    end: Pos,
    dialect: &'a FlinkDialect,
    pub(crate) parser: Parser<'a>,
}

/// All statements of a script up to the first that cannot be read, and why that one cannot.
pub(crate) fn parse(text: &str) -> (Vec<Statement>, Result<()>) {
    let mut statements = Vec::new();
    let end = read(text, 0, &mut statements);
    (statements, end)
}

/// All statements of a text, with the positions that they would have after so many empty lines.
pub(crate) fn parse_after(lines_before: u32, text: &str) -> Result<Vec<Statement>> {
    let mut statements = Vec::new();
    read(text, lines_before, &mut statements).map(|()| statements)
}

fn read(text: &str, lines_before: u32, statements: &mut Vec<Statement>) -> Result<()> {
    let dialect = FlinkDialect::default();
    let text = &*characters::read(text)?;
    let mut tokens = Tokenizer::new(&dialect, text)
        .tokenize_with_location()
        .map_err(|e| PlanError::syntax(pos_of(e.location), format!("syntax error: {}", e.message)))?;
    for token in &mut tokens {
        token.span.start.line += u64::from(lines_before);
        token.span.end.line += u64::from(lines_before);
    }
    let mut tokens = super::function::unquote_bodies(tokens)?;
    super::match_recognize::rewrite(&mut tokens)?;
    super::short_forms::apply_unicode_escapes(&mut tokens);
    tokens
        .iter_mut()
        .for_each(|token| super::dialect::plain_string(&mut token.token));
    reject_foreign_tokens(&tokens)?;
    super::data_type::drop_character_sets(&mut tokens);
    nesting::check(&tokens)?;
    timestamp_ltz::rewrite(&mut tokens);
    let tokens = super::time_difference::rewrite(super::short_forms::rewrite(tokens));
    dialect.allow(tokens.len() + SQL_RETRIES_MAX);
    let end = tokens
        .iter()
        .rev()
        .find(|t| !matches!(t.token, Token::Whitespace(_) | Token::EOF))
        .map_or(Pos::default(), |t| pos_of(t.span.end));
    let parser = Parser::new(&dialect)
        .with_recursion_limit(nesting::PARSER_LEVELS_MAX)
        .with_tokens_with_locations(tokens);
    let mut script = ScriptParser {
        text,
        offsets: ByteOffsets {
            lines_before,
            ..ByteOffsets::of(text)
        },
        end,
        dialect: &dialect,
        parser,
    };
    loop {
        while script.parser.consume_token(&Token::SemiColon) {}
        if script.parser.peek_token_ref().token == Token::EOF {
            return Ok(());
        }
        let start = script.pos();
        let first_token = script.parser.index();
        let statement = script.statement().map_err(|error| {
            let error = hidden_errors::furthest(&script.parser, first_token, end, error);
            unsupported::before(text, start, error)
        })?;
        let quits = matches!(statement.kind, StatementKind::Quit);
        statements.push(statement);
        if quits {
            return Ok(());
        }
    }
}

fn reject_foreign_tokens(tokens: &[TokenWithSpan]) -> Result<()> {
    for token in tokens {
        let pos = pos_of(token.span.start);
        match &token.token {
            Token::DoubleQuotedString(text) => {
                return Err(PlanError::syntax(
                    pos,
                    format!("syntax error: strings are written '{text}' and quoted identifiers `{text}`"),
                ));
            }
            Token::Char(c) => {
                return Err(PlanError::syntax(
                    pos,
                    format!("syntax error: unexpected character '{c}'"),
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

impl<'a> ScriptParser<'a> {
    /// The position of the next token; after the last one, its end.
    pub(crate) fn pos(&self) -> Pos {
        self.end.or_span(self.parser.peek_token_ref().span)
    }

    /// Wraps a parser's error.
    pub(crate) fn lift<T>(&self, result: std::result::Result<T, ParserError>) -> Result<T> {
        result.map_err(|e| match e {
            ParserError::RecursionLimitExceeded if self.dialect.is_exhausted() => PlanError::syntax(
                self.pos(),
                "syntax error: this expression has an error in a deeply nested part; rewrite it with less nesting",
            ),
            e => parser_error(e, self.pos()),
        })
    }

    /// The next word in upper case, if the next token is an unquoted word.
    pub(crate) fn peek_word(&self, n: usize) -> Option<String> {
        match &self.parser.peek_nth_token_ref(n).token {
            Token::Word(word) if word.quote_style.is_none() => Some(word.value.to_uppercase()),
            _ => None,
        }
    }

    /// Consumes these words if they come next.
    pub(crate) fn take_words(&mut self, words: &[&str]) -> bool {
        let all = words
            .iter()
            .enumerate()
            .all(|(n, word)| self.peek_word(n).as_deref() == Some(*word));
        if all {
            for _ in words {
                self.parser.next_token();
            }
        }
        all
    }

    pub(crate) fn expect_words(&mut self, words: &[&str]) -> Result<()> {
        for word in words {
            if !self.take_words(&[word]) {
                return Err(self.unexpected(word));
            }
        }
        Ok(())
    }

    /// `syntax error: expected X, found Y` at the next token.
    pub(crate) fn unexpected(&self, expected: &str) -> PlanError {
        let found = self.parser.peek_token_ref();
        let found = match &found.token {
            Token::EOF => "the end of the script".to_owned(),
            token => token.to_string(),
        };
        PlanError::syntax(
            self.pos(),
            format!("syntax error: expected {expected}, found {found}"),
        )
    }

    pub(super) fn expect(&mut self, token: &Token) -> Result<()> {
        match self.parser.consume_token(token) {
            true => Ok(()),
            false => Err(self.unexpected(&format!("'{token}'"))),
        }
    }

    pub(super) fn name(&mut self) -> Result<QualifiedName> {
        let pos = self.pos();
        let name = self.parser.parse_object_name(false);
        QualifiedName::of(&name::parts(&self.lift(name)?), pos)
    }

    pub(super) fn ident(&mut self) -> Result<Ident> {
        let ident = self.parser.parse_identifier();
        self.lift(ident)
    }

    pub(super) fn string(&mut self, expected: &str) -> Result<String> {
        let Token::SingleQuotedString(text) = self.parser.peek_token_ref().token.clone() else {
            return Err(self.unexpected(expected));
        };
        self.parser.next_token();
        Ok(text)
    }

    /// An expression and its text.
    pub(super) fn expression(&mut self) -> Result<(Expr, String)> {
        let start = self.pos();
        let expression = self.parser.parse_expr();
        Ok((self.lift(expression)?, self.text_since(start).to_owned()))
    }

    pub(super) fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.expect(&Token::LParen)?;
        let mut items = vec![item(self)?];
        while self.parser.consume_token(&Token::Comma) {
            items.push(item(self)?);
        }
        self.expect(&Token::RParen)?;
        Ok(items)
    }

    /// The text from `start` to the end of the last token that has been read.
    pub(super) fn text_since(&self, start: Pos) -> &'a str {
        let mut read = (0..self.parser.index()).rev().map(|at| self.parser.token_at(at));
        let last = read.find(|t| !matches!(t.token, Token::Whitespace(_) | Token::EOF));
        let end = last.map_or(start, |token| pos_of(token.span.end));
        self.text
            .get(self.offsets.byte(start)..self.offsets.byte(end))
            .unwrap_or_default()
    }

    /// As [`Self::text_since`], with the hints that follow the last token.
    pub(super) fn hinted_text_since(&self, start: Pos) -> &'a str {
        let is_blank =
            |at: &usize| matches!(self.parser.token_at(*at).token, Token::Whitespace(_) | Token::EOF);
        let last = (0..self.parser.index()).rfind(|at| !is_blank(at)).unwrap_or(0);
        let following = (last + 1..).map(|at| self.parser.token_at(at));
        let hint = following
            .take_while(|t| matches!(t.token, Token::Whitespace(_)))
            .filter(|t| matches!(&t.token, Token::Whitespace(Whitespace::MultiLineComment(text)) if text.starts_with('+')))
            .last();
        hint.and_then(|hint| {
            self.text
                .get(self.offsets.byte(start)..self.offsets.byte(pos_of(hint.span.end)))
        })
        .unwrap_or_else(|| self.text_since(start))
    }

    /// Takes the text up to the statement's end.
    pub(super) fn rest(&mut self) -> &'a str {
        let start = self.offsets.byte(self.pos());
        while !self.at_end() {
            self.parser.next_token();
        }
        match self.parser.peek_token_ref().token {
            Token::EOF => &self.text[start..],
            _ => &self.text[start..self.offsets.byte(self.pos())],
        }
    }

    pub(super) fn at_end(&self) -> bool {
        matches!(self.parser.peek_token_ref().token, Token::EOF | Token::SemiColon)
    }

    fn end_of_statement(&mut self) -> Result<()> {
        if self.parser.peek_token_ref().token == Token::EOF || self.parser.consume_token(&Token::SemiColon) {
            Ok(())
        } else {
            Err(self.unexpected("';' or the end of the statement"))
        }
    }

    fn statement(&mut self) -> Result<Statement> {
        let first = self.parser.index();
        let explained = self.take_words(&["EXPLAIN"]);
        if explained && !self.take_words(&["PLAN", "FOR"]) {
            // The plan has one form, whatever details are asked for.
            let details = [
                "ESTIMATED_COST",
                "CHANGELOG_MODE",
                "JSON_EXECUTION_PLAN",
                "PLAN_ADVICE",
            ];
            while details.iter().any(|word| self.take_words(&[word]))
                && self.parser.consume_token(&Token::Comma)
            {}
        }
        let pos = self.pos();
        let executed = self.take_words(&["EXECUTE"]);
        let kind = match self.peek_word(0).as_deref() {
            Some("INSERT") => StatementKind::Inserts(vec![self.insert()?]),
            Some("STATEMENT" | "BEGIN") => self.statement_set(pos)?,
            _ if self.at_query() => StatementKind::Query(Box::new(self.query()?)),
            _ if explained || executed => {
                return Err(self.unexpected("SELECT, INSERT INTO or STATEMENT SET BEGIN"));
            }
            Some(word) => {
                self.parser.next_token();
                self.client_statement(word, pos)?
            }
            None => return Err(self.unexpected("a statement")),
        };
        let is_last = self.parser.peek_token_ref().token == Token::EOF;
        self.end_of_statement()?;
        // A hint may be the last thing in the script.
        let end = if is_last { usize::MAX } else { self.parser.index() };
        let tokens = (first..end).map(|at| self.parser.token_at(at));
        let hints = Hints::among(tokens.take_while(|token| token.token != Token::EOF))?;
        let text = match is_last {
            true => format!("{}\n;", self.text[self.offsets.byte(pos)..].trim_end()),
            false => self.text_since(pos).to_owned(),
        };
        Ok(Statement {
            pos,
            text,
            explained,
            hints,
            kind,
        })
    }

    /// `COMMENT 'text'`, if it is there.
    pub(crate) fn comment(&mut self) -> Result<Option<String>> {
        if !self.take_words(&["COMMENT"]) {
            return Ok(None);
        }
        let text = self.parser.parse_literal_string();
        self.lift(text).map(Some)
    }

    /// `(a, b, c)`, if it is there. A parenthesis that opens a query is left alone.
    pub(super) fn column_list(&mut self) -> Result<Vec<Ident>> {
        if self.parser.peek_token_ref().token != Token::LParen
            || self.parser.peek_nth_token_ref(1).token == Token::LParen
            || matches!(self.peek_word(1).as_deref(), Some("SELECT" | "WITH" | "VALUES"))
        {
            return Ok(Vec::new());
        }
        self.list(Self::ident)
    }

    fn at_query(&self) -> bool {
        matches!(
            self.peek_word(0).as_deref(),
            Some("SELECT" | "WITH" | "TABLE" | "VALUES")
        ) || self.parser.peek_token_ref().token == Token::LParen
    }

    pub(super) fn query(&mut self) -> Result<Query> {
        if !self.at_query() {
            return Err(self.unexpected("SELECT"));
        }
        let is_table = self.peek_word(0).as_deref() == Some("TABLE");
        let query = if is_table && self.parser.peek_nth_token_ref(2).token != Token::Period {
            // After `TABLE t` the parser would swallow two more tokens.
            let tokens = vec![self.parser.next_token(), self.parser.next_token()];
            Parser::new(self.dialect)
                .with_tokens_with_locations(tokens)
                .parse_query()
        } else {
            self.parser.parse_query()
        };
        self.lift(query).map(|q| *q)
    }

    fn insert(&mut self) -> Result<Insert> {
        let pos = self.pos();
        self.parser.next_token();
        if self.peek_word(0).as_deref() == Some("OVERWRITE") {
            return Err(PlanError::unsupported(
                self.pos(),
                "INSERT OVERWRITE",
                "write INSERT INTO",
            ));
        }
        self.expect_words(&["INTO"])?;
        let table = self.name()?;
        let mut partition = Vec::new();
        if self.take_words(&["PARTITION"]) {
            partition = self.list(|script| {
                let column = script.ident()?;
                script.expect(&Token::Eq)?;
                Ok((column, script.expression()?.0))
            })?;
        }
        let columns = self.column_list()?;
        let query = self.query()?;
        let on_conflict = match self.take_words(&["ON", "CONFLICT", "DO"]) {
            true if self.take_words(&["NOTHING"]) => OnConflict::Nothing,
            true if self.take_words(&["ERROR"]) => OnConflict::Error,
            true if !self.take_words(&["DEDUPLICATE"]) => {
                return Err(self.unexpected("DEDUPLICATE, NOTHING or ERROR"));
            }
            _ => OnConflict::Deduplicate,
        };
        Ok(Insert {
            pos,
            table,
            partition,
            columns,
            query,
            on_conflict,
        })
    }

    /// `EXECUTE STATEMENT SET BEGIN ... END` and the older `BEGIN STATEMENT SET; ... END`.
    fn statement_set(&mut self, pos: Pos) -> Result<StatementKind> {
        if self.take_words(&["STATEMENT"]) {
            self.expect_words(&["SET", "BEGIN"])?;
        } else {
            self.expect_words(&["BEGIN", "STATEMENT", "SET"])?;
            let semicolon = self.parser.expect_token(&Token::SemiColon);
            self.lift(semicolon)?;
        }
        let mut inserts = Vec::new();
        loop {
            while self.parser.consume_token(&Token::SemiColon) {}
            match self.peek_word(0).as_deref() {
                Some("END") => {
                    self.parser.next_token();
                    break;
                }
                Some("INSERT") => {
                    inserts.push(self.insert()?);
                    self.end_of_statement()?;
                }
                _ => return Err(self.unexpected("INSERT INTO or END")),
            }
        }
        if inserts.is_empty() {
            return Err(PlanError::syntax(pos, "the statement set has no INSERT"));
        }
        Ok(StatementKind::Inserts(inserts))
    }
}

/// The offsets of positions in a text.
pub(super) struct ByteOffsets {
    /// What positions count before the first line.
    lines_before: u32,
    /// Characters before each line.
    lines: Vec<usize>,
    /// Bytes before each character, and before the end.
    characters: Vec<usize>,
}

impl ByteOffsets {
    pub(super) fn of(text: &str) -> Self {
        let line_ends = text.chars().zip(1..).filter(|(c, _)| *c == '\n');
        ByteOffsets {
            lines_before: 0,
            lines: std::iter::once(0)
                .chain(line_ends.map(|(_, count)| count))
                .collect(),
            characters: text
                .char_indices()
                .map(|(at, _)| at)
                .chain([text.len()])
                .collect(),
        }
    }

    /// Characters before a position; all of them if it is not in the text.
    pub(super) fn character(&self, pos: Pos) -> usize {
        let all = self.characters.len() - 1;
        let line = pos
            .line
            .checked_sub(1 + self.lines_before)
            .and_then(|line| self.lines.get(line as usize));
        line.map_or(all, |before| {
            all.min(before + pos.column.saturating_sub(1) as usize)
        })
    }

    fn byte(&self, pos: Pos) -> usize {
        self.characters[self.character(pos)]
    }
}
