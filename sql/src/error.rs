//! Positions in a script, and the error that planning returns.

use crate::invisible::hidden;
use datafusion_common::DataFusionError;
use holdfast_common::config::ConfigError;
use holdfast_common::limits::SQL_NESTING_MAX;
use holdfast_common::secrets;
use sqlparser::ast::{Ident, Spanned};
use sqlparser::parser::ParserError;
use sqlparser::tokenizer::{Location, Span};
use std::error::Error;
use std::fmt;
use std::sync::Arc;

/// A position in the script, counted from 1; 0 if there is none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pos {
    /// Line, from 1.
    pub line: u32,
    /// Character in the line, from 1.
    pub column: u32,
}

impl Pos {
    /// As a column keeps it.
    pub(crate) fn spans(self) -> datafusion_common::Spans {
        let line = self.line.into();
        let column = self.column.into();
        let position = datafusion_common::Location { line, column };
        datafusion_common::Spans(vec![datafusion_common::Span::new(position, position)])
    }

    /// The position of an AST node, or `self` if the parser kept none for it.
    pub(crate) fn at(self, node: &impl Spanned) -> Pos {
        self.or_span(node.span())
    }

    /// The position of an identifier, or `self`.
    pub(crate) fn ident(self, ident: &Ident) -> Pos {
        self.or_span(ident.span)
    }

    /// The start of a span, or `self` if the span is empty.
    pub(crate) fn or_span(self, span: Span) -> Pos {
        if span.start.line == 0 {
            self
        } else {
            span.start.into()
        }
    }
}

impl From<Location> for Pos {
    fn from(location: Location) -> Self {
        let clamp = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
        Pos {
            line: clamp(location.line),
            column: clamp(location.column),
        }
    }
}

/// The class of a [`PlanError`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlanErrorKind {
    /// The text is not SQL in Flink's dialect.
    Syntax,
    /// The script parses, but breaks a rule: an unknown name, a wrong type, an exceeded limit.
    Validation,
    /// The script uses a feature that is not supported yet.
    Unsupported,
    /// A configuration option is invalid.
    Configuration,
    /// A table's connector cannot read it.
    InvalidSource {
        /// The table's name.
        table: String,
    },
    /// A table's connector cannot write it.
    InvalidSink {
        /// The table's name.
        table: String,
    },
    /// The system lacks a resource that planning needs.
    System,
}

/// Why a script cannot become a job.
#[derive(Debug, Clone)]
pub struct PlanError {
    /// What is wrong and what to do. It includes the text of the underlying error.
    pub message: String,
    /// Line, from 1; 0 if the error has no position.
    pub line: u32,
    /// Character in the line, from 1; 0 if the error has no position.
    pub column: u32,
    kind: PlanErrorKind,
    underlying: Option<Arc<dyn Error + Send + Sync>>,
}

impl PartialEq for PlanError {
    fn eq(&self, other: &Self) -> bool {
        (&self.kind, &self.message, self.line, self.column)
            == (&other.kind, &other.message, other.line, other.column)
    }
}

impl Eq for PlanError {}

impl fmt::Display for PlanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.line > 0 {
            write!(f, "line {}, column {}: ", self.line, self.column)?;
        }
        f.write_str(&self.message)
    }
}

impl Error for PlanError {}

/// The result of a planning step.
pub(crate) type Result<T> = std::result::Result<T, PlanError>;

/// The result of a call into DataFusion. [`at`] gives its error a position.
pub(crate) type DataFusionResult<T> = std::result::Result<T, DataFusionError>;

impl PlanError {
    /// The class of the error.
    #[must_use]
    pub fn kind(&self) -> &PlanErrorKind {
        &self.kind
    }

    /// The error of a connector, the configuration or DataFusion that caused this one. It is not the error's `source`, because
    /// the message contains its text already. It is absent if that text shows a secret of the script.
    #[must_use]
    pub fn underlying(&self) -> Option<&(dyn Error + Send + Sync + 'static)> {
        self.underlying.as_deref()
    }

    /// A [`PlanErrorKind::Validation`] error.
    pub(crate) fn new(pos: Pos, message: impl Into<String>) -> Self {
        Self::of_kind(PlanErrorKind::Validation, pos, message)
    }

    /// A [`PlanErrorKind::Syntax`] error.
    pub(crate) fn syntax(pos: Pos, message: impl Into<String>) -> Self {
        Self::of_kind(PlanErrorKind::Syntax, pos, message)
    }

    /// An invalid configuration option that has no position in the script.
    pub(crate) fn config(error: ConfigError) -> Self {
        Self::config_at(Pos::default(), error)
    }

    /// An invalid SET or RESET.
    pub(crate) fn config_at(pos: Pos, error: ConfigError) -> Self {
        Self::of_kind(PlanErrorKind::Configuration, pos, error.to_string()).caused_by(error)
    }

    /// Records the error whose text the message includes.
    pub(crate) fn caused_by(mut self, error: impl Error + Send + Sync + 'static) -> Self {
        self.underlying = Some(Arc::new(error));
        self
    }

    /// The error with the secrets of the script `sql` masked.
    pub(crate) fn without_secrets(mut self, sql: &str) -> Self {
        self.message = secrets::hide_in_error(sql, &self.message);
        self.underlying.take_if(|error| {
            let texts = [error.to_string(), format!("{error:?}")];
            texts
                .iter()
                .any(|text| secrets::hide_in_error(sql, text) != *text)
        });
        self
    }

    /// An error at a position. The message shows invisible characters by their code points.
    pub(crate) fn of_kind(kind: PlanErrorKind, pos: Pos, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.contains(hidden) {
            let shown = |c: char| match hidden(c) {
                true => format!("<U+{:04X}>", u32::from(c)),
                false => c.to_string(),
            };
            message = message.chars().map(shown).collect();
        }
        PlanError {
            message,
            line: pos.line,
            column: pos.column,
            kind,
            underlying: None,
        }
    }

    /// A feature that is rejected by its name. `advice` says what to write instead; it may be empty.
    pub(crate) fn unsupported(pos: Pos, feature: &str, advice: &str) -> Self {
        let advice = if advice.is_empty() {
            String::new()
        } else {
            format!("; {advice}")
        };
        PlanError::of_kind(
            PlanErrorKind::Unsupported,
            pos,
            format!("{feature} is not supported yet{advice}"),
        )
    }

    /// The parser's error. Its position is at the end of its text.
    pub(crate) fn parser(error: ParserError, fallback: Pos) -> Self {
        let text = match error {
            ParserError::TokenizerError(text) | ParserError::ParserError(text) => text,
            ParserError::RecursionLimitExceeded => {
                format!("the statement is nested too deeply (the limit is {SQL_NESTING_MAX} levels)")
            }
        };
        let (message, position) = split_position(&text);
        PlanError::syntax(position.unwrap_or(fallback), format!("syntax error: {message}"))
    }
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

/// Gives an error of DataFusion a position.
pub(crate) fn at(pos: Pos) -> impl Fn(DataFusionError) -> PlanError {
    move |error| PlanError::new(pos, error.strip_backtrace()).caused_by(error)
}

/// `; did you mean 'x'?` for the candidate that is most like `name`, or nothing.
pub(crate) fn did_you_mean<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> String {
    let wanted = name.to_lowercase();
    candidates
        .map(|c| {
            (
                strsim::normalized_damerau_levenshtein(&wanted, &c.to_lowercase()),
                c,
            )
        })
        .filter(|(likeness, _)| *likeness >= 0.5)
        .max_by(|a, b| a.0.total_cmp(&b.0).then_with(|| b.1.cmp(a.1)))
        .map(|(_, c)| format!("; did you mean '{c}'?"))
        .unwrap_or_default()
}

/// The nearest name, or all names if none is near: `; the columns are a, b, c`.
pub(crate) fn hint<'a>(name: &str, what: &str, candidates: impl Iterator<Item = &'a str> + Clone) -> String {
    let near = did_you_mean(name, candidates.clone());
    let all: Vec<&str> = candidates.collect();
    if near.is_empty() && !all.is_empty() {
        format!("; the {what} are {}", all.join(", "))
    } else {
        near
    }
}

/// A number with its noun, in the plural unless it is 1.
pub(crate) fn plural(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parsers_position_is_taken_from_its_text() {
        let error = PlanError::parser(
            ParserError::ParserError("Expected: ), found: EOF at Line: 3, Column: 17".into()),
            Pos::default(),
        );
        assert_eq!(
            error.to_string(),
            "line 3, column 17: syntax error: Expected: ), found: EOF"
        );
    }

    #[test]
    fn the_nearest_name_is_proposed() {
        assert_eq!(
            did_you_mean("Carier", ["carrier", "dest"].into_iter()),
            "; did you mean 'carrier'?"
        );
        assert_eq!(did_you_mean("xyz", ["carrier"].into_iter()), "");
    }
}
