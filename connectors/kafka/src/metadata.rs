//! METADATA columns: what a record has beside its key and value, and the casts to and from the declared types. Pure.

use arrow::array::ArrayRef;
use arrow::compute::{CastOptions, can_cast_types, cast_with_options};
use arrow::datatypes::{DataType, TimeUnit};
use arrow::error::ArrowError;
use arrow::util::display::FormatOptions;
use holdfast_dataflow::nested;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KafkaMetadata {
    Topic,
    Partition,
    Headers,
    HeaderList,
    LeaderEpoch,
    Offset,
    Timestamp,
    TimestampType,
}

/// Name, meaning, type in SQL, and whether it can be written.
const ALL: [(&str, KafkaMetadata, &str, bool); 8] = [
    ("topic", KafkaMetadata::Topic, "STRING", true),
    ("partition", KafkaMetadata::Partition, "INT", false),
    ("headers", KafkaMetadata::Headers, "MAP<STRING, BYTES>", true),
    (
        "header-list",
        KafkaMetadata::HeaderList,
        "ARRAY<ROW<key STRING, value BYTES>>",
        true,
    ),
    ("leader-epoch", KafkaMetadata::LeaderEpoch, "INT", false),
    ("offset", KafkaMetadata::Offset, "BIGINT", false),
    ("timestamp", KafkaMetadata::Timestamp, "TIMESTAMP_LTZ(3)", true),
    ("timestamp-type", KafkaMetadata::TimestampType, "STRING", false),
];

/// Why a METADATA column is invalid. The text continues a sentence whose subject is the column.
#[derive(Debug, thiserror::Error)]
pub(super) enum MetadataColumnError {
    #[error("uses the unknown metadata '{0}'; Kafka has {known}", known = ALL.map(|known| known.0).join(", "))]
    Unknown(String),
    #[error("has the metadata '{0}', which cannot be written; declare it VIRTUAL")]
    ReadOnly(String),
    #[error("has a type that does not fit the metadata '{name}'; declare it as {sql_type}")]
    WrongType { name: String, sql_type: &'static str },
}

impl KafkaMetadata {
    /// The metadata of a name, or why a column cannot have it.
    pub(super) fn find(name: &str, declared: &DataType, is_sink: bool) -> Result<Self, MetadataColumnError> {
        let Some(&(_, metadata, sql, writable)) = ALL.iter().find(|known| known.0 == name) else {
            return Err(MetadataColumnError::Unknown(name.to_owned()));
        };
        if is_sink && !writable {
            return Err(MetadataColumnError::ReadOnly(name.to_owned()));
        }
        let own = &metadata.data_type();
        let (from, to) = if is_sink { (declared, own) } else { (own, declared) };
        match can_cast_types(from, to) && own.is_nested() == declared.is_nested() {
            true => Ok(metadata),
            false => Err(MetadataColumnError::WrongType {
                name: name.to_owned(),
                sql_type: sql,
            }),
        }
    }

    pub(super) fn data_type(self) -> DataType {
        match self {
            Self::Topic | Self::TimestampType => DataType::Utf8,
            Self::Partition | Self::LeaderEpoch => DataType::Int32,
            Self::Offset => DataType::Int64,
            Self::Timestamp => DataType::Timestamp(TimeUnit::Millisecond, None),
            Self::Headers => nested::map(DataType::Utf8, DataType::Binary),
            Self::HeaderList => nested::array(nested::row([
                ("key", DataType::Utf8),
                ("value", DataType::Binary),
            ])),
        }
    }
}

/// Casts; a value that does not fit is an error and never NULL.
pub(super) fn cast(column: &ArrayRef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    let options = CastOptions {
        safe: false,
        format_options: FormatOptions::new().with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.3f")),
    };
    let DataType::Timestamp(unit, Some(_)) = to else {
        return cast_with_options(column, to, &options);
    };
    // By way of a number the instant stays; Arrow would take it for a time on the zone's clock.
    let scaled = cast(column, &DataType::Timestamp(*unit, None))?;
    cast_with_options(&cast(&scaled, &DataType::Int64)?, to, &options)
}
