//! Why an operator fails its attempt, and whether a restart can help.

use crate::state::StateError;
use holdfast_dataflow::connector::ConnectorError;
use std::fmt;

/// Whether a restart can help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// It may: a disk, a server or another worker has failed.
    Retriable,
    /// The same input fails in the same way.
    Permanent,
}

/// Why an operator fails its attempt.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct OperatorError {
    kind: ErrorKind,
    reason: String,
    /// The operator with its script lines.
    operator: Option<String>,
    /// The input record at fault.
    origin: Option<String>,
}

impl OperatorError {
    fn new(kind: ErrorKind, reason: String) -> Self {
        Self {
            kind,
            reason,
            operator: None,
            origin: None,
        }
    }

    /// An error that the same input causes again.
    pub fn permanent(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::Permanent, reason.into())
    }

    /// An error that a restart may cure.
    pub fn retriable(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::Retriable, reason.into())
    }

    /// A connector's error, after the words that say what failed.
    #[must_use]
    pub fn of_connector(what: &str, error: &ConnectorError) -> Self {
        let kind = match error {
            ConnectorError::Data(_) | ConnectorError::Definition(_) | ConnectorError::Conflict(_) => {
                ErrorKind::Permanent
            }
            ConnectorError::Io(_) | ConnectorError::Sync(_) | ConnectorError::Postponed(_) => {
                ErrorKind::Retriable
            }
        };
        Self::new(kind, format!("{what}: {error}"))
    }

    /// Whether a restart can help.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The same error with another kind.
    #[must_use]
    pub fn with_kind(self, kind: ErrorKind) -> Self {
        Self { kind, ..self }
    }

    /// Names the operator. An error passes through the operators that called this one, so the first name stays.
    #[must_use]
    pub fn in_operator(mut self, label: &str) -> Self {
        self.operator.get_or_insert_with(|| label.to_owned());
        self
    }

    /// Names the input record at fault, if it is known.
    #[must_use]
    pub fn caused_by(mut self, origin: Option<String>) -> Self {
        self.origin = self.origin.or(origin);
        self
    }
}

impl fmt::Display for OperatorError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(operator) = &self.operator {
            write!(f, "{operator}: ")?;
        }
        f.write_str(&self.reason)?;
        match &self.origin {
            Some(origin) => write!(f, " (input: {origin})"),
            None => Ok(()),
        }
    }
}

impl From<StateError> for OperatorError {
    fn from(error: StateError) -> Self {
        Self::retriable(error.0)
    }
}

impl From<arrow::error::ArrowError> for OperatorError {
    fn from(error: arrow::error::ArrowError) -> Self {
        Self::permanent(error.to_string())
    }
}

/// How errors name an operator: `operator 'Calc' (script line 3)`.
#[must_use]
pub fn operator_label(name: &str, lines: &[u32]) -> String {
    let numbers: Vec<String> = lines.iter().map(u32::to_string).collect();
    match numbers.as_slice() {
        [] => format!("operator '{name}'"),
        [line] => format!("operator '{name}' (script line {line})"),
        _ => format!("operator '{name}' (script lines {})", numbers.join(", ")),
    }
}
