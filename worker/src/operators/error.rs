//! Why an operator fails its attempt, and whether a restart can help.

use crate::state::StateError;
use arrow::array::ArrayRef;
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use holdfast_common::JobId;
use holdfast_common::loss::LossId;
use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind};
use holdfast_dataflow::dead_letter::DEAD_LETTER_TABLE;
use holdfast_dataflow::expr::ExprError;
use holdfast_dataflow::udf::{RowFailure, UdfCall, UdfError, UdfErrorKind};
use std::error::Error;
use std::fmt;
use std::sync::Arc;

/// Characters of a function's argument in a message.
const ARGUMENT_CHARS_MAX: usize = 100;

/// Whether a restart can help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// It may: a disk, a server or another worker has failed.
    Retriable,
    /// The same input fails in the same way.
    Permanent,
}

/// What made an operator fail.
#[derive(Debug, thiserror::Error)]
pub enum OperatorFailure {
    /// The operator's specification contradicts itself or its input schema.
    #[error("{0}")]
    InvalidPlan(String),
    /// An input row cannot be processed.
    #[error("{0}")]
    InvalidRow(String),
    /// An expression fails on a row.
    #[error(transparent)]
    Expression(#[from] ExprError),
    /// An expression fails only on deletions, which may lack their non-key columns.
    #[error(
        "{0}; the row is a deletion, whose 'before' may hold only the source's key: \
         with PostgreSQL run ALTER TABLE … REPLICA IDENTITY FULL"
    )]
    PartialDelete(#[source] ExprError),
    /// A retraction finds no row in state that is outdated ([`holdfast_dataflow::outdated_state`]).
    #[error(
        "a retraction matches no row in the state, which lacks a correction of a later release; to compute the state again \
         from the start of the sources, run `holdfast update {0} FILE.sql --reset-state --allow-non-restored-state` with \
         the job's script"
    )]
    OutdatedState(JobId),
    /// A table would be wrong if the operator went on ([`holdfast_dataflow::loss`]).
    #[error(transparent)]
    Loss(ConnectorError),
    /// A user-defined function has thrown an exception for a row.
    #[error("function '{name}' failed for the arguments ({arguments}): {exception}")]
    FunctionException {
        /// The function's name in SQL.
        name: String,
        /// The row's arguments as text.
        arguments: String,
        /// The exception with its stack trace.
        exception: String,
    },
    /// A user-defined function cannot be opened, or its runner has failed.
    #[error(transparent)]
    Function(#[from] UdfError),
    /// Arrow cannot build a batch.
    #[error(transparent)]
    Arrow(#[from] ArrowError),
    #[error(transparent)]
    State(#[from] StateError),
    /// A source, a sink or a lookup failed.
    #[error("{action}: {source}")]
    Connector {
        /// What failed, such as `the source failed`.
        action: &'static str,
        source: ConnectorError,
    },
    /// Rows cannot be sent to another worker, or read from it.
    #[error(transparent)]
    Exchange(Box<dyn Error + Send + Sync>),
    /// The task has exceeded a limit of the worker, such as its memory.
    #[error("{0}")]
    LimitExceeded(String),
    /// Another thread of the worker has failed the task, for example after a lost connection.
    #[error("{0}")]
    Aborted(String),
    /// The worker's clock was set far behind the operator's processing time.
    #[error(
        "the clock was set back by more than a minute; the job restarts, so that its processing time follows"
    )]
    ClockSetBack,
    #[error("panic: {0}")]
    Panic(String),
    /// A crash point was armed to fail.
    #[error(transparent)]
    Injected(std::io::Error),
    /// An invariant of the worker does not hold.
    #[error("{0}")]
    Internal(String),
}

impl OperatorFailure {
    fn kind(&self) -> ErrorKind {
        match self {
            Self::InvalidPlan(_)
            | Self::InvalidRow(_)
            | Self::Expression(_)
            | Self::PartialDelete(_)
            | Self::OutdatedState(_)
            | Self::Loss(_)
            | Self::FunctionException { .. }
            | Self::Arrow(_) => ErrorKind::Permanent,
            Self::Function(error) => match error.kind {
                UdfErrorKind::Disabled
                | UdfErrorKind::MissingRuntime
                | UdfErrorKind::MissingArtifact
                | UdfErrorKind::NotFound
                | UdfErrorKind::Invalid => ErrorKind::Permanent,
                // A function's `open` usually fails because of a server that it connects to.
                UdfErrorKind::Exception
                | UdfErrorKind::Crashed
                | UdfErrorKind::Timeout
                | UdfErrorKind::Unavailable => ErrorKind::Retriable,
            },
            Self::Connector { source, .. } => match source.kind {
                ConnectorErrorKind::Data
                | ConnectorErrorKind::Loss
                | ConnectorErrorKind::Definition
                | ConnectorErrorKind::Conflict => ErrorKind::Permanent,
                ConnectorErrorKind::Io
                | ConnectorErrorKind::Sync
                | ConnectorErrorKind::Postponed
                | ConnectorErrorKind::Replaying
                | ConnectorErrorKind::TransactionLost { .. } => ErrorKind::Retriable,
            },
            Self::State(_)
            | Self::Exchange(_)
            | Self::LimitExceeded(_)
            | Self::Aborted(_)
            | Self::ClockSetBack
            | Self::Panic(_)
            | Self::Injected(_)
            | Self::Internal(_) => ErrorKind::Retriable,
        }
    }
}

/// Why an operator fails its attempt: the cause, and where it happened.
#[derive(Debug, Clone)]
pub struct OperatorError {
    kind: ErrorKind,
    cause: Arc<OperatorFailure>,
    /// The operator with its script lines.
    operator: Option<Box<str>>,
    /// The input record at fault.
    origin: Option<String>,
    /// The same, if the cause's text names it already.
    undecoded_record: Option<Box<str>>,
    /// The row at fault, in the last batch that the operator was given.
    row: Option<u32>,
    /// A dead-letter table would have taken that record.
    is_skippable: bool,
    /// How its source gets past it.
    record_remedy: Option<&'static str>,
}

impl OperatorError {
    /// See [`OperatorFailure::InvalidPlan`].
    pub fn invalid_plan(message: impl Into<String>) -> Self {
        OperatorFailure::InvalidPlan(message.into()).into()
    }

    /// See [`OperatorFailure::InvalidRow`].
    pub fn invalid_row(message: impl Into<String>) -> Self {
        OperatorFailure::InvalidRow(message.into()).into()
    }

    /// See [`OperatorFailure::Internal`].
    pub fn internal(message: impl Into<String>) -> Self {
        OperatorFailure::Internal(message.into()).into()
    }

    /// See [`OperatorFailure::Exchange`].
    pub fn exchange(source: impl Error + Send + Sync + 'static) -> Self {
        OperatorFailure::Exchange(Box::new(source)).into()
    }

    /// A connector's error; `action` names what failed.
    #[must_use]
    pub fn connector(action: &'static str, source: ConnectorError) -> Self {
        OperatorFailure::Connector { action, source }.into()
    }

    /// The error of [`holdfast_dataflow::warnings::Warnings::block_unless_accepted`].
    #[must_use]
    pub fn loss(error: ConnectorError) -> Self {
        OperatorFailure::Loss(error).into()
    }

    /// The bad record that an exception of a user-defined function makes. `arguments` are those of the request that has failed.
    #[must_use]
    pub fn function_exception(call: &UdfCall, arguments: &[ArrayRef], failure: &RowFailure) -> Self {
        let options = FormatOptions::default().with_null("NULL");
        let text = |column: &ArrayRef| {
            let formatter = ArrayFormatter::try_new(column.as_ref(), &options).ok();
            let formatter = formatter.filter(|_| failure.row < column.len());
            let value = formatter.and_then(|formatter| formatter.value(failure.row).try_to_string().ok());
            let mut value = value.unwrap_or_else(|| "?".to_owned());
            if let Some((end, _)) = value.char_indices().nth(ARGUMENT_CHARS_MAX) {
                value.truncate(end);
                value.push('…');
            }
            value
        };
        OperatorFailure::FunctionException {
            name: call.function.name.clone(),
            arguments: arguments.iter().map(text).collect::<Vec<_>>().join(", "),
            exception: failure.message.trim_end().to_owned(),
        }
        .into()
    }

    /// What made the operator fail.
    #[must_use]
    pub fn failure_cause(&self) -> &OperatorFailure {
        &self.cause
    }

    /// Whether a restart can help.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Whether the values of a row are at fault, so that the operator could process the other rows.
    pub(super) fn is_of_row(&self) -> bool {
        use OperatorFailure::{Arrow, Expression, FunctionException, InvalidRow, PartialDelete};
        // Arrow refuses a NULL in a column that is NOT NULL.
        matches!(
            *self.cause,
            InvalidRow(_) | Expression(_) | PartialDelete(_) | FunctionException { .. } | Arrow(_)
        )
    }

    /// The same error with another kind.
    #[must_use]
    pub fn with_kind(self, kind: ErrorKind) -> Self {
        Self { kind, ..self }
    }

    /// Names the operator. An error passes through the operators that called this one, so the first name stays.
    #[must_use]
    pub fn in_operator(mut self, label: &str) -> Self {
        self.operator.get_or_insert_with(|| label.into());
        self
    }

    /// Advises a dead-letter table, which would have taken the record at fault.
    #[must_use]
    pub fn skippable(self, is_skippable: bool) -> Self {
        Self { is_skippable, ..self }
    }

    /// Advises how the source gets past the record at fault, if one is.
    #[must_use]
    pub fn with_record_remedy(self, remedy: Option<&'static str>) -> Self {
        let record_remedy =
            remedy.filter(|_| self.kind == ErrorKind::Permanent && self.failed_record().is_some());
        Self {
            record_remedy,
            ..self
        }
    }

    /// Names the row at fault, in the last batch that the operator was given.
    #[must_use]
    pub(super) fn at_row(self, row: usize) -> Self {
        let row = u32::try_from(row).ok();
        Self { row, ..self }
    }

    /// That row, if the operator has this label.
    pub(super) fn row_in(&self, label: &str) -> Option<usize> {
        let row = self.row.filter(|_| self.operator.as_deref() == Some(label))?;
        Some(row as usize)
    }

    /// Names the input record at fault, if it is known.
    #[must_use]
    pub fn caused_by(mut self, origin: Option<String>) -> Self {
        self.origin = self.origin.or(origin);
        self
    }

    /// The source has rejected the record with this origin.
    #[must_use]
    pub(crate) fn of_undecoded_record(mut self, origin: String) -> Self {
        self.undecoded_record = Some(origin.into());
        self
    }

    /// The origin of the input record at fault, if it is known.
    #[must_use]
    pub fn failed_record(&self) -> Option<&str> {
        self.origin.as_deref().or(self.undecoded_record.as_deref())
    }
}

impl fmt::Display for OperatorError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(operator) = &self.operator {
            write!(f, "{operator}: ")?;
        }
        // The error of a bad record quotes it, and the leader finds a loss by its code.
        let is_of_data = matches!(
            &*self.cause,
            OperatorFailure::Connector { source, .. } if source.kind == ConnectorErrorKind::Data
        );
        match self.is_of_row() || (is_of_data && self.undecoded_record.is_some()) {
            true => f.write_str(&LossId::escaped_in(&self.cause.to_string()))?,
            false => write!(f, "{}", self.cause)?,
        }
        if let Some(origin) = &self.origin {
            write!(f, " (input: {origin})")?;
        }
        if let Some(remedy) = self.record_remedy {
            write!(f, "; {remedy}")?;
        }
        match self.is_skippable {
            true => write!(
                f,
                "; to skip such records, use the table option '{DEAD_LETTER_TABLE}'"
            ),
            false => Ok(()),
        }
    }
}

impl Error for OperatorError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&*self.cause)
    }
}

impl From<OperatorFailure> for OperatorError {
    #[cold]
    fn from(cause: OperatorFailure) -> Self {
        Self {
            kind: cause.kind(),
            cause: Arc::new(cause),
            operator: None,
            origin: None,
            undecoded_record: None,
            row: None,
            is_skippable: false,
            record_remedy: None,
        }
    }
}

impl From<StateError> for OperatorError {
    fn from(error: StateError) -> Self {
        OperatorFailure::from(error).into()
    }
}

impl From<ArrowError> for OperatorError {
    fn from(error: ArrowError) -> Self {
        OperatorFailure::from(error).into()
    }
}

impl From<ExprError> for OperatorError {
    fn from(mut error: ExprError) -> Self {
        match error.runner_failure.take() {
            Some(failure) => failure.into(),
            None => OperatorFailure::from(error).into(),
        }
    }
}

impl From<UdfError> for OperatorError {
    fn from(error: UdfError) -> Self {
        OperatorFailure::from(error).into()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_record_names_no_loss() {
        let code = LossId::of("kind", "occurrence").code();
        let of_source = OperatorError::connector("the source failed", ConnectorError::data(code.clone()));
        assert!(LossId::named_in(&of_source.to_string()).is_some());
        for error in [
            of_source.of_undecoded_record("line 2".to_owned()),
            OperatorError::invalid_row(code),
        ] {
            assert_eq!(LossId::named_in(&error.to_string()), None);
        }
    }

    #[test]
    fn only_the_error_of_one_record_has_the_remedy_of_its_source() {
        let advised = |error: OperatorError| error.with_record_remedy(Some("correct the record")).to_string();
        let of_source =
            |text: &str| OperatorError::connector("the source failed", ConnectorError::data(text.to_owned()));
        assert_eq!(
            advised(of_source("line 2 is bad").of_undecoded_record("line 2".to_owned())),
            "the source failed: line 2 is bad; correct the record"
        );
        assert_eq!(
            advised(of_source("the slot is in use")),
            "the source failed: the slot is in use"
        );
    }

    #[test]
    fn the_cause_decides_whether_a_restart_can_help() {
        let of_state = OperatorError::from(StateError::Cancelled).in_operator("operator 'Join'");
        assert_eq!(of_state.kind(), ErrorKind::Retriable);
        assert!(matches!(
            of_state.failure_cause(),
            OperatorFailure::State(StateError::Cancelled)
        ));
        assert_eq!(of_state.to_string(), "operator 'Join': the attempt was cancelled");
        assert_eq!(OperatorError::invalid_row("bad").kind(), ErrorKind::Permanent);
    }
}
