//! One Parquet file of a table, from its first row to its entry in a manifest.

use super::layout::TableLayout;
use crate::error::{IcebergError, Result};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use bytes::Bytes;
use iceberg::spec::{
    DataContentType, DataFile, DataFileBuilder, DataFileFormat, Datum, PrimitiveType, Struct,
};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use parquet::file::statistics::Statistics;
use std::collections::HashMap;

/// The reserved ids of the two columns of a position delete file.
pub(super) const FILE_PATH_ID: i32 = 2_147_483_546;
pub(super) const POSITION_ID: i32 = 2_147_483_545;

/// Rows stay as they are up to this size. An encoder is large, and a table may have thousands of small partitions open.
const UNENCODED_BYTES_MAX: usize = 2 << 20;

pub(super) struct OpenIcebergFile {
    pub location: String,
    pub partition: Struct,
    pub content: DataContentType,
    pub rows: i64,
    columns: SchemaRef,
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
            unencoded: Vec::new(),
            unencoded_bytes: 0,
            encoder: None,
        }
    }

    pub(super) fn write(&mut self, rows: RecordBatch, layout: &TableLayout) -> Result<()> {
        self.rows += rows.num_rows() as i64;
        self.unencoded_bytes += rows.get_array_memory_size();
        self.unencoded.push(rows);
        if self.unencoded_bytes >= UNENCODED_BYTES_MAX.min(layout.target_file_bytes) {
            self.encode(layout)?;
        }
        Ok(())
    }

    fn encode(&mut self, layout: &TableLayout) -> Result<&mut ArrowWriter<Vec<u8>>> {
        let encoder = match self.encoder.take() {
            Some(encoder) => encoder,
            None => {
                let mut properties = layout.properties.clone();
                // Readers find the data file of a position delete by the bounds of its path.
                if self.content == DataContentType::PositionDeletes {
                    properties = properties
                        .into_builder()
                        .set_statistics_truncate_length(None)
                        .build();
                }
                let options = ArrowWriterOptions::new()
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
            .equality_ids(upserts.map(|upserts| {
                upserts
                    .key
                    .iter()
                    .map(|index| layout.column_ids[*index])
                    .collect()
            }));
        add_metrics(&mut file, &footer, layout);
        let file = file
            .build()
            .map_err(|error| IcebergError::refused(error.to_string()).caused_by(error))?;
        Ok((content, file))
    }
}

/// Sizes, counts and bounds, by which readers skip files. Only the size is kept of a nested column.
fn add_metrics(file: &mut DataFileBuilder, footer: &ParquetMetaData, layout: &TableLayout) {
    let mut sizes = HashMap::new();
    let mut values = HashMap::new();
    let mut nulls = HashMap::new();
    let mut lower = HashMap::new();
    let mut upper = HashMap::new();
    for (index, column) in footer.file_metadata().schema_descr().columns().iter().enumerate() {
        let id = column.self_type().get_basic_info().id();
        let chunks = || footer.row_groups().iter().map(|group| group.column(index));
        sizes.insert(
            id,
            chunks()
                .map(|chunk| chunk.compressed_size().cast_unsigned())
                .sum(),
        );
        let ty = match id {
            FILE_PATH_ID => Some(&PrimitiveType::String),
            POSITION_ID => Some(&PrimitiveType::Long),
            _ => layout
                .schema
                .as_struct()
                .field_by_id(id)
                .and_then(|field| field.field_type.as_primitive_type()),
        };
        let Some(ty) = ty else { continue };
        values.insert(id, chunks().map(|chunk| chunk.num_values().cast_unsigned()).sum());
        let null_count = |chunk: &ColumnChunkMetaData| chunk.statistics()?.null_count_opt();
        nulls.extend(
            chunks()
                .map(null_count)
                .sum::<Option<u64>>()
                .map(|count| (id, count)),
        );
        let with_values =
            chunks().filter(|chunk| null_count(chunk) != Some(chunk.num_values().cast_unsigned()));
        let bounds: Option<Vec<_>> = with_values.map(|chunk| bounds(chunk.statistics()?, ty)).collect();
        let widest = |a: (Datum, Datum), b: (Datum, Datum)| {
            (
                if b.0 < a.0 { b.0 } else { a.0 },
                if b.1 > a.1 { b.1 } else { a.1 },
            )
        };
        let bounds = bounds.filter(|_| layout.has_bounds || id == FILE_PATH_ID);
        if let Some((least, greatest)) = bounds.into_iter().flatten().reduce(widest) {
            lower.insert(id, least);
            upper.insert(id, greatest);
        }
    }
    file.column_sizes(sizes)
        .value_counts(values)
        .null_value_counts(nulls)
        .lower_bounds(lower)
        .upper_bounds(upper);
}

fn bounds(statistics: &Statistics, ty: &PrimitiveType) -> Option<(Datum, Datum)> {
    let datum = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        // Iceberg has a decimal in big-endian order, also where Parquet has an integer.
        if matches!(ty, PrimitiveType::Decimal { .. })
            && matches!(statistics, Statistics::Int32(_) | Statistics::Int64(_))
        {
            bytes.reverse();
        }
        Datum::try_from_bytes(&bytes, ty.clone())
            .ok()
            .filter(|datum| !datum.is_nan())
    };
    datum(statistics.min_bytes_opt()?).zip(datum(statistics.max_bytes_opt()?))
}
