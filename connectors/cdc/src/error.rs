//! Why capturing changes fails.

use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind};

/// What a user can do when the log no longer has what the job needs.
pub(super) const START_AGAIN: &str = "to take a new snapshot and keep the job's state, run `holdfast resnapshot JOB TABLE` (or --all), which says what it \
     cannot repair";

pub(super) type CdcResult<T> = Result<T, CdcError>;

/// A connector's error whose message does not name the table yet.
#[derive(Debug, Clone, thiserror::Error)]
#[error(transparent)]
pub(super) struct CdcError(ConnectorError);

impl CdcError {
    /// Another connection may succeed.
    pub(super) fn transient(message: String) -> Self {
        Self(ConnectorError::io(message))
    }

    /// It fails until the database or the script changes.
    pub(super) fn permanent(message: String) -> Self {
        Self(ConnectorError::data(message))
    }

    pub(super) fn malformed(what: &str) -> Self {
        Self::permanent(format!("the server sent a malformed {what}"))
    }

    pub(super) fn is_transient(&self) -> bool {
        self.0.kind == ConnectorErrorKind::Io
    }

    pub(super) fn about(mut self, subject: &str) -> ConnectorError {
        self.0.message = format!("{subject}: {self}");
        self.0
    }
}

impl From<holdfast_sql_client::Error> for CdcError {
    fn from(cause: holdfast_sql_client::Error) -> Self {
        let Self(error) = match cause.kind.is_permanent() {
            true => Self::permanent(cause.to_string()),
            false => Self::transient(cause.to_string()),
        };
        Self(error.caused_by(cause))
    }
}

/// Adds advice to a permanent error of the server.
pub(super) fn with_advice(cause: holdfast_sql_client::Error, advice: &str) -> CdcError {
    let mut error = CdcError::from(cause);
    if !error.is_transient() {
        error.0.message = format!("{error}; {advice}");
    }
    error
}
