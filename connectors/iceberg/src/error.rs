//! Why work on an Iceberg table fails.

use super::options::IcebergOptions;
use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind};

/// A failure, by what the caller can do about it. The text does not name the table yet.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum IcebergError {
    /// A catalog or a store has not answered, or refuses for a reason that an operator can remove while the job waits.
    #[error("{0}")]
    Unavailable(String),
    /// The table or its metadata does not allow the work.
    #[error("{0}")]
    Refused(String),
    /// A row does not fit the table.
    #[error("{0}")]
    Row(String),
}

pub(super) type Result<T> = std::result::Result<T, IcebergError>;

impl IcebergError {
    pub(super) fn about(self, table: &IcebergOptions) -> ConnectorError {
        let text = format!("Iceberg '{}': {self}", table.spec.name);
        let kind = match self {
            Self::Unavailable(_) => ConnectorErrorKind::Io,
            Self::Refused(_) => ConnectorErrorKind::Conflict,
            Self::Row(_) => ConnectorErrorKind::Data,
        };
        ConnectorError::new(kind, text).caused_by(self)
    }
}

/// The library is given bytes in memory, so none of its errors is one of IO.
impl From<iceberg::Error> for IcebergError {
    fn from(error: iceberg::Error) -> Self {
        Self::Refused(format!("invalid metadata: {error}"))
    }
}

impl From<serde_json::Error> for IcebergError {
    fn from(error: serde_json::Error) -> Self {
        Self::Refused(format!("invalid metadata: {error}"))
    }
}

impl From<arrow::error::ArrowError> for IcebergError {
    fn from(error: arrow::error::ArrowError) -> Self {
        Self::Row(error.to_string())
    }
}

impl From<parquet::errors::ParquetError> for IcebergError {
    fn from(error: parquet::errors::ParquetError) -> Self {
        Self::Row(format!("cannot encode a Parquet file: {error}"))
    }
}
