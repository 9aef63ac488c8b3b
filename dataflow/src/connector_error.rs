//! Why a connector rejects a table or fails.

use std::error::Error;
use std::sync::Arc;

/// A connector's error. Two are equal if their kinds and messages are.
#[derive(Debug, Clone)]
pub struct ConnectorError {
    pub kind: ConnectorErrorKind,
    /// It includes the text of the cause, because only the message is sent to the leader and compared between attempts.
    pub message: String,
    source: Option<Arc<dyn Error + Send + Sync>>,
}

/// Decides what the job does after a [`ConnectorError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectorErrorKind {
    /// The table's definition is wrong: unknown connector or option, missing option, bad value, unsupported type. The
    /// text names the table, the option and what is possible.
    Definition,
    /// A permanent error: the same input fails in the same way. The text names the position (file and line, or topic,
    /// partition and offset) and the remedy, and has nothing that varies between attempts.
    Data,
    /// A [`crate::loss::Loss`] that no user has accepted. It is never a dead letter, and never retried.
    Loss,
    /// IO failed; trying again may help. The text names the object.
    Io,
    /// A sync failed: what it was to make durable may be gone, and a second sync of a file would not tell. So the attempt fails,
    /// and the next one writes the rows to a new file. A commit only renames, and is retried. The text names the object.
    Sync,
    /// Output could not be finished now, and nothing is lost: the writer hands it over with the next checkpoint.
    Postponed,
    /// As [`Self::Postponed`], because rows wait for the rest of a replay. The checkpoint does not count as failed.
    Replaying,
    /// What was prepared or recorded does not match what is there; trying again will not help.
    Conflict,
    /// A commit has found that the server aborted a prepared transaction, or that a store lost an upload.
    TransactionLost {
        /// The call has committed output that the sink cannot retract, or may have.
        is_partial: bool,
    },
}

impl ConnectorError {
    /// An error without a cause.
    pub fn new(kind: ConnectorErrorKind, message: String) -> Self {
        Self {
            kind,
            message,
            source: None,
        }
    }

    /// An error of [`ConnectorErrorKind::Definition`].
    pub fn definition(message: String) -> Self {
        Self::new(ConnectorErrorKind::Definition, message)
    }

    /// An error of [`ConnectorErrorKind::Data`].
    pub fn data(message: String) -> Self {
        Self::new(ConnectorErrorKind::Data, message)
    }

    /// An error of [`ConnectorErrorKind::Io`].
    pub fn io(message: String) -> Self {
        Self::new(ConnectorErrorKind::Io, message)
    }

    /// An error of [`ConnectorErrorKind::Sync`].
    pub fn sync(message: String) -> Self {
        Self::new(ConnectorErrorKind::Sync, message)
    }

    /// An error of [`ConnectorErrorKind::Postponed`].
    pub fn postponed(message: String) -> Self {
        Self::new(ConnectorErrorKind::Postponed, message)
    }

    /// An error of [`ConnectorErrorKind::Conflict`].
    pub fn conflict(message: String) -> Self {
        Self::new(ConnectorErrorKind::Conflict, message)
    }

    /// Keeps the cause as [`Error::source`]. The message stays.
    #[must_use]
    pub fn caused_by(mut self, source: impl Error + Send + Sync + 'static) -> Self {
        self.source = Some(Arc::new(source));
        self
    }

    /// The same message and cause with another kind.
    #[must_use]
    pub fn with_kind(self, kind: ConnectorErrorKind) -> Self {
        Self { kind, ..self }
    }
}

impl std::fmt::Display for ConnectorError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

/// Derived code would return the `Arc`, which hides the cause's type.
impl Error for ConnectorError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(self.source.as_deref()?)
    }
}

impl PartialEq for ConnectorError {
    fn eq(&self, other: &Self) -> bool {
        self.kind == other.kind && self.message == other.message
    }
}

impl Eq for ConnectorError {}
