//! Positions in a script, and the error that planning returns.

use crate::invisible::hidden;
use datafusion_common::DataFusionError;
use holdfast_common::config::ConfigError;
use holdfast_common::secrets;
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
    pub fn spans(self) -> datafusion_common::Spans {
        let line = self.line.into();
        let column = self.column.into();
        let position = datafusion_common::Location { line, column };
        datafusion_common::Spans(vec![datafusion_common::Span::new(position, position)])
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
    InvalidSource { table: String },
    /// A table's connector cannot write it.
    InvalidSink { table: String },
    /// The script queries the state of a job whose tables the caller has yet to supply. `job` is the value of
    /// `state.query.job`.
    UnresolvedJob { job: String },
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
pub type Result<T> = std::result::Result<T, PlanError>;

/// The result of a call into DataFusion. [`at`] gives its error a position.
pub type DataFusionResult<T> = std::result::Result<T, DataFusionError>;

impl PlanError {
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
    pub fn new(pos: Pos, message: impl Into<String>) -> Self {
        Self::of_kind(PlanErrorKind::Validation, pos, message)
    }

    /// A [`PlanErrorKind::Syntax`] error.
    pub fn syntax(pos: Pos, message: impl Into<String>) -> Self {
        Self::of_kind(PlanErrorKind::Syntax, pos, message)
    }

    /// An invalid configuration option that has no position in the script.
    pub fn config(error: ConfigError) -> Self {
        Self::config_at(Pos::default(), error)
    }

    /// An invalid SET or RESET.
    pub fn config_at(pos: Pos, error: ConfigError) -> Self {
        Self::of_kind(PlanErrorKind::Configuration, pos, error.to_string()).caused_by(error)
    }

    /// Records the error whose text the message includes.
    pub fn caused_by(mut self, error: impl Error + Send + Sync + 'static) -> Self {
        self.underlying = Some(Arc::new(error));
        self
    }

    /// The error with the secrets of the script `sql` masked.
    pub fn without_secrets(mut self, sql: &str) -> Self {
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
    pub fn of_kind(kind: PlanErrorKind, pos: Pos, message: impl Into<String>) -> Self {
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
    pub fn unsupported(pos: Pos, feature: &str, advice: &str) -> Self {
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
}

/// Gives an error of DataFusion a position.
pub fn at(pos: Pos) -> impl Fn(DataFusionError) -> PlanError {
    move |error| PlanError::new(pos, error.strip_backtrace()).caused_by(error)
}

/// `; did you mean 'x'?` for the candidate that is most like `name`, or nothing.
pub fn did_you_mean<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> String {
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
pub fn hint<'a>(name: &str, what: &str, candidates: impl Iterator<Item = &'a str> + Clone) -> String {
    let near = did_you_mean(name, candidates.clone());
    let all: Vec<&str> = candidates.collect();
    if near.is_empty() && !all.is_empty() {
        format!("; the {what} are {}", all.join(", "))
    } else {
        near
    }
}

/// A number with its noun, in the plural unless it is 1.
pub fn plural(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_name_is_proposed() {
        assert_eq!(
            did_you_mean("Carier", ["carrier", "dest"].into_iter()),
            "; did you mean 'carrier'?"
        );
        assert_eq!(did_you_mean("xyz", ["carrier"].into_iter()), "");
    }
}
