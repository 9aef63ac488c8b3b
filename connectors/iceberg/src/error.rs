//! Why work on an Iceberg table fails.

use super::options::{IcebergOptions, SKIP_LOST};
use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind};

/// Decides whether a writer or a commit tries again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IcebergErrorKind {
    /// A catalog or a store has not answered. A change may have been applied.
    Unavailable,
    /// A change has certainly not been applied, and may succeed later.
    Unapplied,
    /// The catalog has answered that the table is missing or forbidden, which an operator can change while the job waits.
    Denied,
    /// The table or its metadata does not allow the work, as it is now.
    Refused,
    /// The table or the files that a checkpoint has written are gone.
    Lost,
    /// A row does not fit the table.
    Row,
    /// A [`holdfast_dataflow::loss::Loss`] that no user has accepted.
    Unaccepted,
}

/// A connector's error whose message does not name the table yet.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{error}")]
pub(super) struct IcebergError {
    pub kind: IcebergErrorKind,
    error: ConnectorError,
}

pub(super) type Result<T> = std::result::Result<T, IcebergError>;

impl IcebergError {
    fn new(kind: IcebergErrorKind, error: ConnectorError) -> Self {
        Self { kind, error }
    }

    pub(super) fn unavailable(message: String) -> Self {
        Self::new(IcebergErrorKind::Unavailable, ConnectorError::io(message))
    }

    pub(super) fn denied(message: String) -> Self {
        Self::new(IcebergErrorKind::Denied, ConnectorError::io(message))
    }

    pub(super) fn refused(message: String) -> Self {
        Self::new(IcebergErrorKind::Refused, ConnectorError::conflict(message))
    }

    pub(super) fn lost(message: String) -> Self {
        Self::new(IcebergErrorKind::Lost, ConnectorError::conflict(message))
    }

    pub(super) fn row(message: String) -> Self {
        Self::new(IcebergErrorKind::Row, ConnectorError::data(message))
    }

    pub(super) fn unaccepted(loss: ConnectorError) -> Self {
        Self::new(IcebergErrorKind::Unaccepted, loss)
    }

    /// The table of this name is not the one that a checkpoint has written.
    pub(super) fn replaced(checkpoint: u64) -> Self {
        Self::lost(format!(
            "the table was dropped and created again, or replaced by another one, after checkpoint {checkpoint} wrote to it: \
             restore the former table, or submit the job again. To write only the later rows to the new table, update the job \
             with the option '{SKIP_LOST}' = '{checkpoint}'"
        ))
    }

    pub(super) fn missing_global_spec() -> Self {
        Self::unavailable("the catalog has not kept the partition spec for deletes".to_owned())
    }

    pub(super) fn caused_by(self, cause: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::new(self.kind, self.error.caused_by(cause))
    }

    /// The same error, of a change that the catalog has certainly not applied.
    pub(super) fn unapplied(self) -> Self {
        match self.kind {
            IcebergErrorKind::Unavailable => Self::new(IcebergErrorKind::Unapplied, self.error),
            _ => self,
        }
    }

    /// Whether the catalog may have the change that has failed, so that its files must stay.
    pub(super) fn may_be_applied(&self) -> bool {
        self.kind == IcebergErrorKind::Unavailable
    }

    /// Whether waiting may help a writer.
    pub(super) fn is_transient(&self) -> bool {
        self.error.kind == ConnectorErrorKind::Io
    }

    pub(super) fn about(mut self, table: &IcebergOptions) -> ConnectorError {
        self.error.message = format!("Iceberg '{}': {self}", table.spec.name);
        self.error
    }

    /// As [`Self::about`], of a commit. The leader retries it against the table as it is then, unless its output is lost.
    pub(super) fn about_commit(self, table: &IcebergOptions) -> ConnectorError {
        match self.kind {
            IcebergErrorKind::Lost => self.about(table),
            _ => self.about(table).with_kind(ConnectorErrorKind::Io),
        }
    }
}

/// The library is given bytes in memory, so none of its errors is one of IO.
impl From<iceberg::Error> for IcebergError {
    fn from(error: iceberg::Error) -> Self {
        Self::refused(format!("invalid metadata: {error}")).caused_by(error)
    }
}

impl From<serde_json::Error> for IcebergError {
    fn from(error: serde_json::Error) -> Self {
        Self::refused(format!("invalid metadata: {error}")).caused_by(error)
    }
}

impl From<arrow::error::ArrowError> for IcebergError {
    fn from(error: arrow::error::ArrowError) -> Self {
        Self::row(error.to_string()).caused_by(error)
    }
}

impl From<parquet::errors::ParquetError> for IcebergError {
    fn from(error: parquet::errors::ParquetError) -> Self {
        Self::row(format!("cannot encode or decode a Parquet file: {error}")).caused_by(error)
    }
}
