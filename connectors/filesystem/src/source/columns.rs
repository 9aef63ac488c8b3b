//! Where each column of a source comes from: the file's content, its partition directories, or its metadata. Pure.

use super::position::FilePosition;
use crate::partition::{DEFAULT_NAME_KEY, PartitionColumns, split_folder, value_in};
use arrow::array::{
    ArrayRef, Int64Array, StringArray, TimestampMillisecondArray, UInt32Array, new_null_array,
};
use arrow::compute::{CastOptions, cast_with_options, take};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_formats::FileCodec;
use std::path::Path;
use std::sync::Arc;

const METADATA: [(&str, ColumnSource); 4] = [
    ("file.path", ColumnSource::Path),
    ("file.name", ColumnSource::Name),
    ("file.size", ColumnSource::Size),
    ("file.modification-time", ColumnSource::Modified),
];

#[derive(Debug, Clone, Copy)]
enum ColumnSource {
    /// By its index among the decoded columns.
    Content(usize),
    Unread,
    Folder,
    Path,
    Name,
    Size,
    Modified,
}

/// Why a partition or metadata column cannot be filled.
#[derive(Debug, thiserror::Error)]
enum ColumnError {
    #[error(
        "the table is partitioned by '{0}', but the file is not in a directory '{0}=…'; move it there, or exclude it with \
         'source.path.regex-pattern'"
    )]
    MissingPartition(String),
    #[error(
        "column '{column}': the partition value '{}' is not of the column's type; declare the column as STRING, or set \
         '{DEFAULT_NAME_KEY}' if the value means NULL",
        value.escape_debug()
    )]
    InvalidPartitionValue {
        column: String,
        value: String,
        source: ArrowError,
    },
    #[error("column '{column}': {source}")]
    Cast { column: String, source: ArrowError },
    #[error(transparent)]
    Batch(#[from] ArrowError),
}

/// The origins of a table's columns.
#[derive(Clone)]
pub(super) struct ColumnSources {
    schema: SchemaRef,
    origins: Vec<ColumnSource>,
    partitioning: PartitionColumns,
    /// The columns that are decoded from files.
    pub(super) content: SchemaRef,
    /// Indexes in `content` that the query does not read.
    pub(super) unread: Vec<usize>,
}

impl ColumnSources {
    /// Tells `format` which columns hold metadata of its records.
    pub(super) fn new(
        table: &TableSpec,
        options: &Options<'_>,
        partitioning: &PartitionColumns,
        format: &mut FileCodec,
    ) -> Result<Self, ConnectorError> {
        // These formats find columns by name, and need not know of those that the query does not read.
        let drops_unread = matches!(format, FileCodec::Binary(_));
        let (mut origins, mut content, mut unread) = (Vec::new(), Vec::new(), Vec::new());
        for (index, field) in table.schema.fields().iter().enumerate() {
            let is_unread = table.unread.contains(&index);
            let mut key = table.metadata.get(&index);
            if let FileCodec::Text(format) = format
                && let Some(name) = key.take_if(|key| format.is_changelog() && !key.starts_with("file."))
            {
                *format = format
                    .with_metadata(content.len(), field, name)
                    .map_err(|error| options.invalid_column(field.name(), &error.to_string()))?;
            }
            origins.push(match key {
                Some(key) => metadata(options, field, key)?,
                None if table.partitioned_by.contains(&index) => ColumnSource::Folder,
                None if is_unread && drops_unread => ColumnSource::Unread,
                None => {
                    unread.extend(is_unread.then_some(content.len()));
                    content.push(field.clone());
                    ColumnSource::Content(content.len() - 1)
                }
            });
        }
        Ok(Self {
            schema: table.schema.clone(),
            origins,
            partitioning: partitioning.clone(),
            content: Arc::new(Schema::new_with_metadata(
                content,
                table.schema.metadata().clone(),
            )),
            unread,
        })
    }

    /// Whether the column with this index is decoded from files.
    pub(super) fn is_content(&self, column: usize) -> bool {
        matches!(self.origins.get(column), Some(ColumnSource::Content(_)))
    }

    /// The table's rows, from the decoded columns of a file.
    pub(super) fn complete(
        &self,
        rows: RecordBatch,
        path: &Path,
        file: &FilePosition,
    ) -> Result<RecordBatch, ConnectorError> {
        if self.content.fields().len() == self.origins.len() {
            return Ok(rows);
        }
        let path = path.to_string_lossy();
        let (folders, name) = split_folder(&path);
        let first = UInt32Array::from_value(0, rows.num_rows());
        let column = |origin: ColumnSource, field: &Field| {
            let value: ArrayRef = match origin {
                ColumnSource::Content(index) => return Ok(rows.column(index).clone()),
                ColumnSource::Unread => return Ok(new_null_array(field.data_type(), rows.num_rows())),
                ColumnSource::Folder => self.of_folder(folders, field)?,
                ColumnSource::Path => text(&path),
                ColumnSource::Name => text(name),
                ColumnSource::Size => Arc::new(Int64Array::from(vec![file.size.cast_signed()])),
                ColumnSource::Modified => {
                    Arc::new(TimestampMillisecondArray::from(vec![file.mtime_ns / 1_000_000]))
                }
            };
            let repeated = cast(&value, field.data_type()).and_then(|value| take(&value, &first, None));
            repeated.map_err(|source| ColumnError::Cast {
                column: field.name().clone(),
                source,
            })
        };
        let columns = self.origins.iter().zip(self.schema.fields());
        let columns: Result<_, ColumnError> = columns.map(|(origin, field)| column(*origin, field)).collect();
        columns
            .and_then(|columns| {
                RecordBatch::try_new(self.schema.clone(), columns).map_err(ColumnError::Batch)
            })
            .map_err(|reason| ConnectorError::data(format!("{path}: {reason}")).caused_by(reason))
    }

    /// The value that a partition column has in these folders, if they have a valid one.
    pub(super) fn partition_value(&self, folders: &str, field: &Field) -> Option<ArrayRef> {
        self.of_folder(folders, field).ok()
    }

    fn of_folder(&self, folders: &str, field: &Field) -> Result<ArrayRef, ColumnError> {
        let name = field.name();
        let Some(mut value) = value_in(folders, name) else {
            return Err(ColumnError::MissingPartition(name.clone()));
        };
        if self.partitioning.is_null(&value) {
            return Ok(new_null_array(field.data_type(), 1));
        }
        // Java leaves seconds out if they are zero.
        if matches!(field.data_type(), DataType::Timestamp(..)) && value.matches(':').count() == 1 {
            value = format!("{}:00", value.trim_end_matches('Z'));
        }
        cast(&text(&value), field.data_type()).map_err(|source| ColumnError::InvalidPartitionValue {
            column: name.clone(),
            value,
            source,
        })
    }
}

fn metadata(options: &Options<'_>, field: &Field, key: &str) -> Result<ColumnSource, ConnectorError> {
    let Some((_, origin)) = METADATA.iter().find(|(name, _)| *name == key) else {
        let known = METADATA.map(|(name, _)| name).join(", ");
        return Err(options.invalid_column(
            field.name(),
            &format!("uses the unknown metadata '{key}'; files have {known}"),
        ));
    };
    let declared = field.data_type();
    let (fits, own_type) = match origin {
        ColumnSource::Size => (declared.is_numeric(), "BIGINT"),
        ColumnSource::Modified => (declared.is_temporal(), "TIMESTAMP_LTZ(3)"),
        _ => (*declared == DataType::Utf8, "STRING"),
    };
    match fits {
        true => Ok(*origin),
        false => Err(options.invalid_column(
            field.name(),
            &format!("has the metadata '{key}'; declare it as {own_type}"),
        )),
    }
}

fn text(value: &str) -> ArrayRef {
    Arc::new(StringArray::from(vec![value]))
}

/// A cast that fails where Arrow's usual one makes NULL.
fn cast(values: &ArrayRef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    cast_with_options(
        values,
        to,
        &CastOptions {
            safe: false,
            ..CastOptions::default()
        },
    )
}
