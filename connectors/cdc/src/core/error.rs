//! Why capturing changes fails.

use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind};

/// What a user can do when the log no longer has what the job needs.
pub(crate) const START_AGAIN: &str = "to take a new snapshot and keep the job's state, run `holdfast resnapshot JOB TABLE` (or --all), which says what it \
     cannot repair";

pub(crate) type CdcResult<T> = Result<T, CdcError>;

/// A connector's error whose message does not name the table yet.
#[derive(Debug, Clone, thiserror::Error)]
#[error(transparent)]
pub(crate) struct CdcError(pub ConnectorError);

impl CdcError {
    /// Another connection may succeed.
    pub(crate) fn transient(message: String) -> Self {
        Self(ConnectorError::io(message))
    }

    /// It fails until the database or the script changes.
    pub(crate) fn permanent(message: String) -> Self {
        Self(ConnectorError::data(message))
    }

    pub(crate) fn malformed(what: &str) -> Self {
        Self::permanent(format!("the server sent a malformed {what}"))
    }

    pub(crate) fn is_transient(&self) -> bool {
        self.0.kind == ConnectorErrorKind::Io
    }

    pub(crate) fn is_loss(&self) -> bool {
        self.0.kind == ConnectorErrorKind::Loss
    }

    pub(crate) fn about(mut self, subject: &str) -> ConnectorError {
        self.0.message = format!("{subject}: {self}");
        self.0
    }
}
