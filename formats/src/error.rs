//! The errors of formats. Connectors add the table, and the position in a file or partition.

/// A metadata column that a format cannot fill. The text follows the column's name.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    /// The format has no metadata at all.
    #[error(
        "asks its format for the metadata '{key}'; only debezium-json and the other JSON changelog formats have metadata"
    )]
    NotSupported {
        /// The metadata key of the column.
        key: String,
    },
    /// The format has other metadata.
    #[error("asks for the metadata '{key}'; {format} has {}", known.join(", "))]
    UnknownKey {
        /// The metadata key of the column.
        key: String,
        /// The format's identifier.
        format: &'static str,
        /// The format's metadata keys.
        known: Vec<&'static str>,
    },
    /// The column has another type than the metadata.
    #[error("has a type that does not fit the metadata '{key}'; declare it as {expected}")]
    TypeMismatch {
        /// The metadata key of the column.
        key: String,
        /// The metadata's SQL type.
        expected: &'static str,
    },
}
