//! The grammar of `CREATE FUNCTION` and `ALTER FUNCTION`: Flink's for a class, and for a body in SQL the spellings of the SQL
//! standard, PostgreSQL, Snowflake and BigQuery.

use super::dialect::FlinkDialect;
use super::name::QualifiedName;
use super::script::ScriptParser;
use crate::error::{PlanError, Pos, Result};
use crate::parse::position::pos_of;
use crate::types::SqlType;
use holdfast_dataflow::udf::Language;
use sqlparser::ast::{Expr, Ident, SelectItem, SetExpr};
use sqlparser::tokenizer::{Location, Span, Token, TokenWithSpan, Tokenizer};

/// How long a function lasts, and whether it belongs to a database. A name is looked up in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FunctionLifetime {
    TemporarySystem,
    Temporary,
    Permanent,
}

/// What a statement expects of the function's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FunctionChange {
    Create,
    CreateIfNotExists,
    Alter,
    AlterIfExists,
}

#[derive(Debug)]
pub(crate) struct CreateFunction {
    pub name: QualifiedName,
    pub lifetime: FunctionLifetime,
    pub change: FunctionChange,
    pub implementation: FunctionImplementation,
}

#[derive(Debug)]
pub(crate) enum FunctionImplementation {
    Sql(Box<SqlFunctionBody>),
    Class(FunctionClass),
}

/// `AS 'class' [LANGUAGE …] [USING JAR …] [WITH (…)]`
#[derive(Debug)]
pub(crate) struct FunctionClass {
    pub class: String,
    pub language: Language,
    pub jars: Vec<String>,
    pub has_options: bool,
}

#[derive(Debug)]
pub(crate) struct SqlFunctionBody {
    /// One without a name is called `$1`, `$2` and so on.
    pub parameters: Vec<(Ident, SqlType)>,
    pub returns: Option<SqlType>,
    /// `RETURNS NULL ON NULL INPUT`
    pub is_strict: bool,
    pub body: Expr,
}

/// Clauses that say what the planner finds out by itself, or what is so anyway.
const IGNORED_CLAUSES: &[&[&str]] = &[
    &["DETERMINISTIC"],
    &["NOT", "DETERMINISTIC"],
    &["IMMUTABLE"],
    &["STABLE"],
    &["VOLATILE"],
    &["CONTAINS", "SQL"],
    &["CALLED", "ON", "NULL", "INPUT"],
    &["PARALLEL", "SAFE"],
];

/// The name of a parameter by its position, counted from 0.
pub(crate) fn positional_name(index: usize) -> String {
    format!("${}", index + 1)
}

fn foreign_language(pos: Pos, name: &QualifiedName, language: &str) -> PlanError {
    PlanError::unsupported(
        pos,
        &format!("a function body in {language}"),
        &format!(
            "name a class with CREATE FUNCTION {name} AS 'class' LANGUAGE JAVA or PYTHON, or write it in SQL: CREATE FUNCTION \
             {name}(x DOUBLE) RETURNS DOUBLE RETURN x * 2"
        ),
    )
}

impl ScriptParser<'_> {
    /// `[SYSTEM] FUNCTION` after `CREATE [TEMPORARY]` or `DROP [TEMPORARY]`, if it is there.
    pub(super) fn function_keyword(&mut self, temporary: bool) -> Option<FunctionLifetime> {
        if self.take_words(&["SYSTEM", "FUNCTION"]) {
            return Some(FunctionLifetime::TemporarySystem);
        }
        self.take_words(&["FUNCTION"]).then_some(match temporary {
            true => FunctionLifetime::Temporary,
            false => FunctionLifetime::Permanent,
        })
    }

    /// Everything after `FUNCTION` of the statement at `pos`.
    pub(super) fn create_function(&mut self, lifetime: FunctionLifetime, pos: Pos) -> Result<CreateFunction> {
        let change = match self.if_not_exists() {
            true => FunctionChange::CreateIfNotExists,
            false => FunctionChange::Create,
        };
        let name = self.name()?;
        let implementation = match self.at_class() {
            true => FunctionImplementation::Class(self.function_class()?),
            false => FunctionImplementation::Sql(Box::new(self.sql_body(&name, pos)?)),
        };
        Ok(CreateFunction {
            name,
            lifetime,
            change,
            implementation,
        })
    }

    /// Everything after `FUNCTION` of an `ALTER`.
    pub(super) fn alter_function(&mut self, lifetime: FunctionLifetime) -> Result<CreateFunction> {
        let change = match self.take_words(&["IF", "EXISTS"]) {
            true => FunctionChange::AlterIfExists,
            false => FunctionChange::Alter,
        };
        let name = self.name()?;
        Ok(CreateFunction {
            name,
            lifetime,
            change,
            implementation: FunctionImplementation::Class(self.function_class()?),
        })
    }

    /// Whether a class comes next. In `AS 'text' RETURNS STRING`, the string is a body.
    fn at_class(&self) -> bool {
        let is_last = matches!(
            self.parser.peek_nth_token_ref(2).token,
            Token::EOF | Token::SemiColon
        );
        let has_class_clause = match self.peek_word(2).as_deref() {
            Some("LANGUAGE") => self.peek_word(3).is_some_and(|language| language != "SQL"),
            word => matches!(word, Some("USING" | "WITH")),
        };
        self.peek_word(0).as_deref() == Some("AS")
            && matches!(
                self.parser.peek_nth_token_ref(1).token,
                Token::SingleQuotedString(_)
            )
            && (is_last || has_class_clause)
    }

    fn function_class(&mut self) -> Result<FunctionClass> {
        self.expect_words(&["AS"])?;
        let class = self
            .string("the name of a class in single quotes")?
            .trim()
            .to_owned();
        let mut language = Language::Java;
        if self.take_words(&["LANGUAGE"]) {
            if self.take_words(&["PYTHON"]) {
                language = Language::Python;
            } else if !self.take_words(&["JAVA"]) && !self.take_words(&["SCALA"]) {
                return Err(self.unexpected("JAVA, SCALA or PYTHON"));
            }
        }
        let using_pos = self.pos();
        let mut jars = Vec::new();
        let mut has_jar = self.take_words(&["USING"]);
        if has_jar && language == Language::Python {
            let text = "USING is only for functions in Java and Scala: name a Python function's file with SET 'python.files'";
            return Err(PlanError::new(using_pos, text));
        }
        while has_jar {
            self.expect_words(&["JAR"])?;
            jars.push(self.string("the jar's path in single quotes")?);
            has_jar = self.parser.consume_token(&Token::Comma);
        }
        Ok(FunctionClass {
            class,
            language,
            jars,
            has_options: !super::ddl::with_options(self)?.is_empty(),
        })
    }

    fn sql_body(&mut self, name: &QualifiedName, pos: Pos) -> Result<SqlFunctionBody> {
        let mut parameters = Vec::new();
        let has_list = self.parser.peek_token_ref().token == Token::LParen;
        if has_list && !self.parser.consume_tokens(&[Token::LParen, Token::RParen]) {
            let mut index = 0;
            parameters = self.list(|script| {
                index += 1;
                script.parameter(index - 1)
            })?;
        }
        let (mut returns, mut body, mut is_strict, mut is_sql) = (None, None, false, has_list);
        while !self.at_end() {
            let clause_pos = self.pos();
            if self.take_words(&["RETURNS", "NULL", "ON", "NULL", "INPUT"]) || self.take_words(&["STRICT"]) {
                is_strict = true;
            } else if self.take_words(&["RETURNS", "TABLE"]) || self.take_words(&["RETURNS", "SETOF"]) {
                return Err(PlanError::unsupported(
                    clause_pos,
                    "a table function in SQL",
                    "return an ARRAY, and expand it with UNNEST",
                ));
            } else if returns.is_none() && self.take_words(&["RETURNS"]) {
                (returns, is_sql) = (Some(self.declared_type()?), true);
            } else if self.take_words(&["LANGUAGE"]) {
                let language = self.ident()?.value.to_uppercase();
                if language != "SQL" {
                    return Err(foreign_language(pos, name, &language));
                }
            } else if body.is_none() && (self.take_words(&["RETURN"]) || self.take_words(&["AS"])) {
                self.take_words(&["SELECT"]);
                body = Some(selected(self.expression()?.0));
            } else if !IGNORED_CLAUSES.iter().any(|words| self.take_words(words)) && self.comment()?.is_none()
            {
                break;
            }
        }
        match body {
            // Flink's form names a class, whose default language is Java.
            Some(_) if !is_sql => Err(foreign_language(pos, name, "JAVA")),
            Some(body) => Ok(SqlFunctionBody {
                parameters,
                returns,
                is_strict,
                body,
            }),
            None => Err(self.unexpected("RETURN and an expression")),
        }
    }

    fn parameter(&mut self, index: usize) -> Result<(Ident, SqlType)> {
        let is_named = matches!(self.parser.peek_nth_token_ref(1).token, Token::Word(_))
            && self.peek_word(1).as_deref() != Some("PRECISION");
        let name = match is_named {
            true => self.ident()?,
            false => Ident::new(positional_name(index)),
        };
        Ok((name, self.declared_type()?))
    }

    fn declared_type(&mut self) -> Result<SqlType> {
        let ty = super::ddl::data_type(self)?;
        self.take_words(&["NOT", "NULL"]);
        Ok(ty)
    }
}

/// The expression of `(SELECT expression)`, or else the body itself.
fn selected(body: Expr) -> Expr {
    if let Expr::Nested(inner) = body {
        return selected(*inner);
    }
    if let Expr::Subquery(query) = &body
        && let SetExpr::Select(select) = query.body.as_ref()
        && let [item @ (SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. })] = &select.projection[..]
        // It has no other clause.
        && query.to_string() == format!("SELECT {item}")
    {
        return expr.clone();
    }
    body
}

fn is_word(token: Option<&&TokenWithSpan>, text: &str) -> bool {
    matches!(token.map(|token| &token.token), Some(Token::Word(word))
        if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(text))
}

/// For a statement that creates a function in SQL: where its body is, if that is a string. `None` for any other statement.
pub(super) fn quoted_body(statement: &[TokenWithSpan]) -> Option<Option<Location>> {
    let significant = statement
        .iter()
        .filter(|token| !matches!(token.token, Token::Whitespace(_)));
    let tokens: Vec<&TokenWithSpan> = significant.collect();
    let is = |at: usize, text: &str| is_word(tokens.get(at), text);
    let modifiers = ["OR", "REPLACE", "TEMPORARY", "SYSTEM"];
    let keyword = (1..tokens.len()).find(|at| !modifiers.iter().any(|word| is(*at, word)))?;
    if !is(0, "CREATE") || !is(keyword, "FUNCTION") {
        return None;
    }
    let (mut depth, mut has_signature, mut body) = (0_i64, false, None);
    for (at, token) in tokens.iter().enumerate() {
        match token.token {
            Token::LParen => (depth, has_signature) = (depth + 1, true),
            Token::RParen => depth -= 1,
            _ if depth != 0 => {}
            _ if is(at, "RETURN") => break,
            _ if is(at, "RETURNS") => has_signature = true,
            _ if is(at, "LANGUAGE") && !is(at + 1, "SQL") => return None,
            Token::SingleQuotedString(_) | Token::DollarQuotedString(_)
                if has_signature && is(at - 1, "AS") =>
            {
                body = Some(token.span.start);
            }
            _ => {}
        }
    }
    Some(body)
}

/// The tokens of a body in quotes, in brackets and with their positions in the script.
fn body_tokens(string: &TokenWithSpan) -> Result<Vec<TokenWithSpan>> {
    let (text, quote_length) = match &string.token {
        Token::SingleQuotedString(text) => (text, 1),
        Token::DollarQuotedString(quoted) => (&quoted.value, 2 + quoted.tag.as_ref().map_or(0, String::len)),
        _ => return Ok(vec![string.clone()]),
    };
    let start = string.span.start;
    let moved = |inner: Location| match inner.line {
        0 | 1 => Location::new(
            start.line,
            start.column + quote_length as u64 + inner.column.saturating_sub(1),
        ),
        line => Location::new(start.line + line - 1, inner.column),
    };
    let tokens = Tokenizer::new(&FlinkDialect::default(), text).tokenize_with_location();
    let mut tokens = tokens
        .map_err(|e| PlanError::syntax(pos_of(moved(e.location)), format!("syntax error: {}", e.message)))?;
    while tokens
        .pop_if(|last| matches!(last.token, Token::Whitespace(_) | Token::SemiColon))
        .is_some()
    {}
    for token in &mut tokens {
        token.span = Span::new(moved(token.span.start), moved(token.span.end));
    }
    tokens.insert(0, TokenWithSpan::new(Token::LParen, string.span));
    tokens.push(TokenWithSpan::new(Token::RParen, string.span));
    Ok(tokens)
}

/// Replaces each function body that is written as a string by its tokens, so that it is checked and parsed like any other
/// expression. `$1` becomes a name.
pub(super) fn unquote_bodies(tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>> {
    let mut all = Vec::with_capacity(tokens.len());
    for statement in tokens.split_inclusive(|token| token.token == Token::SemiColon) {
        let Some(body) = quoted_body(statement) else {
            all.extend_from_slice(statement);
            continue;
        };
        let first = all.len();
        for token in statement {
            match Some(token.span.start) == body {
                true => all.extend(body_tokens(token)?),
                false => all.push(token.clone()),
            }
        }
        for token in &mut all[first..] {
            if let Token::Placeholder(name) = &token.token
                && name.starts_with('$')
            {
                token.token = Token::make_word(name, None);
            }
        }
    }
    Ok(all)
}
