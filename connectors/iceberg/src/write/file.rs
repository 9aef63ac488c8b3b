//! One Parquet file of a table, from its first row to its entry in a manifest.

use super::layout::TableLayout;
use super::metrics::{add_metrics, count_nans};
use crate::error::{IcebergError, Result};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use bytes::Bytes;
use iceberg::spec::{
    DataContentType, DataFile, DataFileBuilder, DataFileFormat, PrimitiveType, Schema, Struct,
};
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::arrow::{ArrowSchemaConverter, ArrowWriter};
use parquet::basic::LogicalType;
use parquet::schema::types::{SchemaDescriptor, Type as ParquetType, TypePtr};
use std::collections::HashMap;
use std::sync::Arc;

/// The reserved ids of the two columns of a position delete file.
pub(super) const FILE_PATH_ID: i32 = 2_147_483_546;
pub(super) const POSITION_ID: i32 = 2_147_483_545;

/// Rows stay as they are up to this size. An encoder is large, and a table may have thousands of small partitions open.
const UNENCODED_BYTES_MAX: usize = 2 << 20;
/// What Arrow does not count of an array's allocations. It matters for batches of one row.
const ARRAY_OVERHEAD_BYTES: usize = 256;

pub(super) struct OpenIcebergFile {
    pub location: String,
    pub partition: Struct,
    pub content: DataContentType,
    pub rows: i64,
    columns: SchemaRef,
    /// By the ids of the columns of floats. Parquet's statistics do not have them.
    nan_counts: HashMap<i32, u64>,
    unencoded: Vec<RecordBatch>,
    unencoded_bytes: usize,
    encoder: Option<ArrowWriter<Vec<u8>>>,
}

impl OpenIcebergFile {
    pub(super) fn new(
        location: String,
        partition: Struct,
        content: DataContentType,
        columns: SchemaRef,
    ) -> Self {
        Self {
            location,
            partition,
            content,
            rows: 0,
            columns,
            nan_counts: HashMap::new(),
            unencoded: Vec::new(),
            unencoded_bytes: 0,
            encoder: None,
        }
    }

    pub(super) fn write(&mut self, rows: RecordBatch, layout: &TableLayout) -> Result<()> {
        self.rows += rows.num_rows() as i64;
        count_nans(&rows, &mut self.nan_counts);
        self.unencoded_bytes += rows.get_array_memory_size() + rows.num_columns() * ARRAY_OVERHEAD_BYTES;
        self.unencoded.push(rows);
        if self.unencoded_bytes >= UNENCODED_BYTES_MAX.min(layout.settings.target_file_bytes) {
            self.encode(layout)?;
        }
        Ok(())
    }

    fn encode(&mut self, layout: &TableLayout) -> Result<&mut ArrowWriter<Vec<u8>>> {
        let encoder = match self.encoder.take() {
            Some(encoder) => encoder,
            None => {
                let mut properties = layout.settings.properties.clone();
                // Readers find the data file of a position delete by the bounds of its path.
                if self.content == DataContentType::PositionDeletes {
                    properties = properties
                        .into_builder()
                        .set_statistics_truncate_length(None)
                        .build();
                }
                let plain = ArrowSchemaConverter::new().convert(&self.columns)?;
                let annotated = with_uuids(&plain.root_schema_ptr(), &layout.schema)?;
                let options = ArrowWriterOptions::new()
                    .with_parquet_schema(SchemaDescriptor::new(annotated))
                    .with_properties(properties)
                    .with_skip_arrow_metadata(true);
                ArrowWriter::try_new_with_options(Vec::new(), self.columns.clone(), options)?
            }
        };
        let encoder = self.encoder.insert(encoder);
        self.unencoded_bytes = 0;
        self.unencoded
            .drain(..)
            .try_for_each(|rows| encoder.write(&rows))?;
        Ok(encoder)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.unencoded_bytes
            + self
                .encoder
                .as_ref()
                .map_or(0, |encoder| encoder.bytes_written() + encoder.memory_size())
    }

    /// About the size that the file has so far.
    pub(super) fn encoded_bytes(&self) -> usize {
        self.encoder
            .as_ref()
            .map_or(0, |encoder| encoder.bytes_written() + encoder.in_progress_size())
    }

    /// The file's content and its description.
    pub(super) fn finish(mut self, layout: &TableLayout) -> Result<(Bytes, DataFile)> {
        let encoder = self.encode(layout)?;
        let footer = encoder.finish()?;
        let content = Bytes::from(std::mem::take(encoder.inner_mut()));
        let upserts = layout
            .upserts
            .as_ref()
            .filter(|_| self.content == DataContentType::EqualityDeletes);
        let starts = footer
            .row_groups()
            .iter()
            .map(|group| group.column(0).byte_range().0.cast_signed());
        let mut file = DataFileBuilder::default();
        file.content(self.content)
            .file_path(self.location)
            .file_format(DataFileFormat::Parquet)
            .partition(self.partition)
            .partition_spec_id(upserts.map_or(&layout.spec, |upserts| &upserts.spec).spec_id())
            .record_count(self.rows.cast_unsigned())
            .file_size_in_bytes(content.len() as u64)
            .split_offsets(Some(starts.collect()))
            .equality_ids(upserts.map(|upserts| layout.ids(&upserts.key)));
        add_metrics(&mut file, &footer, self.nan_counts, layout);
        let file = file
            .build()
            .map_err(|error| IcebergError::refused(error.to_string()).caused_by(error))?;
        Ok((content, file))
    }
}

/// Annotates the columns that are uuids in the table. Arrow has them as 16 bytes, which engines do not read as a uuid.
fn with_uuids(ty: &TypePtr, table: &Schema) -> Result<TypePtr> {
    let info = ty.get_basic_info();
    if ty.is_group() {
        let fields = ty.get_fields().iter().map(|field| with_uuids(field, table));
        return Ok(Arc::new(ParquetType::GroupType {
            basic_info: info.clone(),
            fields: fields.collect::<Result<_>>()?,
        }));
    }
    let stored = info.has_id().then(|| table.field_by_id(info.id())).flatten();
    if stored.and_then(|field| field.field_type.as_primitive_type()) != Some(&PrimitiveType::Uuid) {
        return Ok(ty.clone());
    }
    let uuid = ParquetType::primitive_type_builder(info.name(), ty.get_physical_type())
        .with_repetition(info.repetition())
        .with_id(Some(info.id()))
        .with_length(16)
        .with_logical_type(Some(LogicalType::Uuid));
    Ok(Arc::new(uuid.build()?))
}
