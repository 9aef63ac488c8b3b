//! Why work on an Iceberg table fails.

use super::options::IcebergOptions;
use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind};

/// A connector's error whose message does not name the table yet.
#[derive(Debug, Clone, thiserror::Error)]
#[error(transparent)]
pub(super) struct IcebergError(ConnectorError);

pub(super) type Result<T> = std::result::Result<T, IcebergError>;

impl IcebergError {
    /// A catalog or a store has not answered, or refuses for a reason that an operator can remove while the job waits.
    pub(super) fn unavailable(message: String) -> Self {
        Self(ConnectorError::io(message))
    }

    /// The table or its metadata does not allow the work.
    pub(super) fn refused(message: String) -> Self {
        Self(ConnectorError::conflict(message))
    }

    /// A row does not fit the table.
    pub(super) fn row(message: String) -> Self {
        Self(ConnectorError::data(message))
    }

    pub(super) fn caused_by(self, cause: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self(self.0.caused_by(cause))
    }

    pub(super) fn is_unavailable(&self) -> bool {
        self.0.kind == ConnectorErrorKind::Io
    }

    pub(super) fn about(mut self, table: &IcebergOptions) -> ConnectorError {
        self.0.message = format!("Iceberg '{}': {self}", table.spec.name);
        self.0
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
        Self::row(format!("cannot encode a Parquet file: {error}")).caused_by(error)
    }
}
