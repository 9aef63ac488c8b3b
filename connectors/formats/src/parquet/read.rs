//! Reads the selected row groups and columns of a Parquet file.

use super::pages::{Interruption, MeteredRowGroups};
use super::spark_calendar::SparkCalendar;
use super::statistics::excluded_groups;
use crate::conform::{find_field, find_name};
use crate::error::FileError;
use crate::file::binary::{BATCH_ROWS, OpenedFile, RowChunk, Selection};
use crate::file::input::{FileRange, InputFile};
use arrow::datatypes::{DataType, Field, Fields, Schema};
use bytes::Bytes;
use holdfast_common::limits::SOURCE_POLL_BYTES_MAX;
use holdfast_dataflow::nested::map_types;
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, RowSelection, RowSelector};
use parquet::arrow::{
    FieldLevels, ProjectionMask, parquet_to_arrow_field_levels, parquet_to_arrow_schema_by_columns,
};
use parquet::basic::{Compression, Type as PhysicalType};
use parquet::errors::ParquetError;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader, RowGroupMetaData};
use parquet::file::reader::{ChunkReader, Length};
use parquet::schema::types::{SchemaDescriptor, Type, TypePtr};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// The file as the library's reader of footers sees it.
struct FooterFile<'a> {
    file: &'a InputFile,
    size: u64,
}

impl Length for FooterFile<'_> {
    fn len(&self) -> u64 {
        self.size
    }
}

impl ChunkReader for FooterFile<'_> {
    type T = FileRange;

    fn get_read(&self, start: u64) -> Result<FileRange, ParquetError> {
        Ok(self.file.section(start..self.size))
    }

    /// The library has checked that the footer fits the file.
    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes, ParquetError> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, start)?;
        Ok(bytes.into())
    }
}

pub(super) fn footer(file: &InputFile) -> Result<ParquetMetaData, FileError> {
    let size = file.size()?;
    let metadata = ParquetMetaDataReader::new().parse_and_finish(&FooterFile { file, size });
    let metadata = metadata.map_err(library_error)?;
    let is_valid = |group: &RowGroupMetaData| group.num_rows() >= 0 && group.compressed_size() >= 0;
    match metadata.row_groups().iter().all(is_valid) {
        true => Ok(metadata),
        false => Err(FileError::corrupt("a row group has a negative size")),
    }
}

/// The row groups decide: some writers leave the footer's own count at 0.
pub(super) fn rows_in(groups: &[RowGroupMetaData]) -> u64 {
    let rows = groups.iter().map(|group| group.num_rows().unsigned_abs());
    rows.fold(0, u64::saturating_add)
}

fn library_error(error: ParquetError) -> FileError {
    match error {
        ParquetError::External(cause) => match cause.downcast() {
            Ok(io_error) => FileError::Io(*io_error),
            Err(cause) => undecodable(ParquetError::External(cause)),
        },
        other => undecodable(other),
    }
}

fn undecodable(error: impl std::error::Error + Send + Sync + 'static) -> FileError {
    let text = error.to_string();
    let detail = text.trim_start_matches("Parquet argument error: ");
    let detail = detail.trim_start_matches("Parquet error: ");
    FileError::Undecodable {
        detail: detail.to_owned(),
        source: Box::new(error),
    }
}

pub(super) fn open(file: InputFile, selection: &Selection<'_>) -> Result<OpenedFile, FileError> {
    let metadata = footer(&file)?;
    let projection = Projection::new(metadata.file_metadata().schema_descr(), selection.columns)?;
    let all_groups = metadata.row_groups();
    let groups = groups_within(all_groups, &selection.bytes, file.size()?);
    let selected = &all_groups[groups.clone()];
    let mut chunks = selected
        .iter()
        .flat_map(|group| group.columns().iter().enumerate());
    if chunks.any(|(leaf, chunk)| {
        projection.mask.leaf_included(leaf)
            && matches!(chunk.compression(), Compression::BROTLI(_) | Compression::LZO)
    }) {
        return Err(
            FileError::Unsupported("it is compressed with Brotli or LZO, which is not supported: write it with Snappy, Zstandard, gzip \
                 or LZ4".to_owned()),
        );
    }
    let stored_row_bytes = |group: &RowGroupMetaData| {
        group.total_byte_size().unsigned_abs() / group.num_rows().unsigned_abs().max(1)
    };
    let row_bytes = selected.iter().map(stored_row_bytes).max().unwrap_or(0);
    let rows_before = rows_in(&all_groups[..groups.start]);
    let calendar = SparkCalendar::of(metadata.file_metadata());
    let excluded = selection
        .filter
        .map(|filter| excluded_groups(metadata.file_metadata(), &projection.fields, selected, filter));
    let excluded = groups.clone().zip(excluded.unwrap_or_default());
    let excluded = excluded
        .filter_map(|(group, is_excluded)| is_excluded.then_some(group))
        .collect();
    let mut reader = RowReader {
        file,
        metadata: Arc::new(metadata),
        levels: projection.levels,
        groups,
        offset: selection.skip,
        excluded,
        skipped: 0,
        batch_rows: rows_per_batch(row_bytes),
        decoder: None,
    };
    // From here on an object's pages are fetched, even if its first row is wanted later.
    reader.start_next_groups()?;
    let chunks = std::iter::from_fn(move || reader.next_chunk().transpose());
    let rebase = move |chunk: RowChunk| match (chunk, &calendar) {
        (RowChunk::Rows(rows), Some(calendar)) => {
            calendar.rebase(&rows).map(RowChunk::Rows).map_err(undecodable)
        }
        (chunk, _) => Ok(chunk),
    };
    Ok(OpenedFile {
        chunks: Box::new(chunks.map(move |chunk| chunk.and_then(&rebase))),
        fields: projection.fields,
        rows_before,
    })
}

/// The row groups that start within `bytes`. By sizes, since some writers store wrong offsets. Every group belongs to exactly
/// one split either way.
fn groups_within(groups: &[RowGroupMetaData], bytes: &Range<u64>, file_size: u64) -> Range<usize> {
    let starts = groups.iter().scan(0u64, |next, group| {
        let start = *next;
        *next = start.saturating_add(group.compressed_size().unsigned_abs());
        Some(start.min(file_size.saturating_sub(1)))
    });
    let starts: Vec<u64> = starts.collect();
    let first = starts.partition_point(|start| *start < bytes.start);
    first..starts.partition_point(|start| *start < bytes.end).max(first)
}

fn rows_per_batch(row_bytes: u64) -> u64 {
    (SOURCE_POLL_BYTES_MAX as u64 / row_bytes.max(1)).clamp(1, BATCH_ROWS as u64)
}

/// The columns that are decoded.
struct Projection {
    mask: ProjectionMask,
    levels: FieldLevels,
    /// As [`OpenedFile::fields`].
    fields: Fields,
}

impl Projection {
    /// Arrow's own schema in a file is ignored: it only says how the writer held the values in memory.
    fn new(schema: &SchemaDescriptor, columns: Option<&Schema>) -> Result<Self, FileError> {
        let names = || schema.root_schema().get_fields().iter().map(|root| root.name());
        let mut is_read = vec![columns.is_none(); names().count()];
        for column in columns.iter().flat_map(|columns| columns.fields()) {
            if let Some(index) = find_name(names(), column.name()) {
                is_read[index] = true;
            }
        }
        let mask = ProjectionMask::roots(schema, (0..is_read.len()).filter(|root| is_read[*root]));
        let decoded =
            parquet_to_arrow_schema_by_columns(schema, mask.clone(), None).map_err(library_error)?;
        let mut is_timestamp = Vec::new();
        let declared = columns.map(|columns| DataType::Struct(columns.fields().clone()));
        mark_timestamps(
            &DataType::Struct(decoded.fields().clone()),
            declared.as_ref(),
            &mut is_timestamp,
        );
        let mut is_timestamp = is_timestamp.into_iter();
        let mut leaves = (0..schema.num_columns())
            .map(|leaf| mask.leaf_included(leaf) && is_timestamp.next() == Some(true));
        let root = with_int96_as_bytes(&schema.root_schema_ptr(), &mut leaves);
        let levels = parquet_to_arrow_field_levels(&SchemaDescriptor::new(root), mask.clone(), None);
        let field = |name: &str| match decoded.field_with_name(name) {
            Ok(field) => field.clone(),
            Err(_) => Field::new(name, DataType::Null, true),
        };
        Ok(Self {
            levels: levels.map_err(library_error)?,
            fields: names().map(field).collect(),
            mask,
        })
    }
}

/// For each leaf of `stored`, in the order of Parquet's columns: whether the table declares it as a timestamp.
fn mark_timestamps(stored: &DataType, declared: Option<&DataType>, marks: &mut Vec<bool>) {
    match (stored, map_types(stored)) {
        (DataType::Struct(fields), _) => {
            let mut columns = vec![None; fields.len()];
            if let Some(DataType::Struct(declared)) = declared {
                for column in declared {
                    if let Some(index) = find_field(fields, column.name()) {
                        columns[index] = Some(column.data_type());
                    }
                }
            }
            for (field, column) in fields.iter().zip(columns) {
                mark_timestamps(field.data_type(), column, marks);
            }
        }
        (DataType::List(element), _) => {
            let declared = match declared {
                Some(DataType::List(declared)) => Some(declared.data_type()),
                _ => None,
            };
            mark_timestamps(element.data_type(), declared, marks);
        }
        (_, Some((key, value))) => {
            let (declared_key, declared_value) = declared.and_then(map_types).unzip();
            mark_timestamps(key, declared_key, marks);
            mark_timestamps(value, declared_value, marks);
        }
        _ => marks.push(matches!(declared, Some(DataType::Timestamp(..)))),
    }
}

/// The library turns INT96 timestamps into nanoseconds, which wrap around after the year 2262. So the marked leaves are read
/// as 12 bytes, which are encoded alike, and converted with a check.
fn with_int96_as_bytes(node: &TypePtr, marks: &mut dyn Iterator<Item = bool>) -> TypePtr {
    let mut copy = Type::clone(node);
    match &mut copy {
        Type::GroupType { fields, .. } => {
            for field in fields {
                *field = with_int96_as_bytes(field, marks);
            }
        }
        Type::PrimitiveType {
            physical_type,
            type_length,
            ..
        } => {
            if marks.next() == Some(true) && *physical_type == PhysicalType::INT96 {
                (*physical_type, *type_length) = (PhysicalType::FIXED_LEN_BYTE_ARRAY, 12);
            }
        }
    }
    Arc::new(copy)
}

/// Reads row groups with batches that fit their rows.
struct RowReader {
    file: InputFile,
    metadata: Arc<ParquetMetaData>,
    levels: FieldLevels,
    /// The groups that are left, and how many of their rows were read.
    groups: Range<usize>,
    offset: u64,
    /// The groups in which no row passes the filter.
    excluded: BTreeSet<usize>,
    /// The rows of such groups before the decoder's, until they are reported.
    skipped: u64,
    /// By the footer's sizes. A group with larger rows gets fewer.
    batch_rows: u64,
    decoder: Option<GroupDecoder>,
}

struct GroupDecoder {
    batches: ParquetRecordBatchReader,
    pages: MeteredRowGroups,
    batch_rows: u64,
    /// By the footer.
    rows_left: u64,
}

impl RowReader {
    fn next_chunk(&mut self) -> Result<Option<RowChunk>, FileError> {
        loop {
            if self.skipped > 0 {
                return Ok(Some(RowChunk::Skipped(std::mem::take(&mut self.skipped))));
            }
            let Some(decoder) = &mut self.decoder else {
                if !self.start_next_groups()? {
                    return Ok(None);
                }
                continue;
            };
            let miscounted =
                || FileError::corrupt("its columns do not have the number of rows that its footer states");
            match decoder.batches.next() {
                Some(Ok(rows)) => {
                    let count = rows.num_rows() as u64;
                    decoder.rows_left = decoder.rows_left.checked_sub(count).ok_or_else(miscounted)?;
                    self.offset += count;
                    return Ok(Some(RowChunk::Rows(rows)));
                }
                None if decoder.rows_left > 0 => return Err(miscounted()),
                None => self.decoder = None,
                Some(Err(error)) => match decoder.pages.take_interruption() {
                    Some(Interruption::LargeRows(bytes)) => {
                        let batch_rows = rows_per_batch(bytes).min(decoder.batch_rows / 2);
                        self.decoder = None;
                        self.drop_finished_groups();
                        if !self.groups.is_empty() {
                            let group = self.groups.start..self.groups.start + 1;
                            self.decoder = Some(self.start(group, batch_rows)?);
                        }
                    }
                    Some(Interruption::Failed(reason)) => return Err(reason),
                    None => return Err(undecodable(error)),
                },
            }
        }
    }

    /// Skips the excluded groups, and decodes those up to the next such one. Returns whether any rows were left.
    fn start_next_groups(&mut self) -> Result<bool, FileError> {
        self.drop_finished_groups();
        while !self.groups.is_empty() && self.excluded.contains(&self.groups.start) {
            let rows = self
                .metadata
                .row_group(self.groups.start)
                .num_rows()
                .unsigned_abs();
            self.skipped = self.skipped.saturating_add(rows - self.offset);
            self.offset = rows;
            self.drop_finished_groups();
        }
        if self.groups.is_empty() {
            return Ok(self.skipped > 0);
        }
        let next_excluded = self.excluded.range(self.groups.start..).next();
        let end = next_excluded.copied().unwrap_or(self.groups.end);
        self.decoder = Some(self.start(self.groups.start..end, self.batch_rows)?);
        Ok(true)
    }

    fn drop_finished_groups(&mut self) {
        for group in &self.metadata.row_groups()[self.groups.clone()] {
            let Some(offset) = self.offset.checked_sub(group.num_rows().unsigned_abs()) else {
                break;
            };
            self.offset = offset;
            self.groups.start += 1;
        }
    }

    /// Decodes `groups` from the offset on.
    fn start(&self, groups: Range<usize>, batch_rows: u64) -> Result<GroupDecoder, FileError> {
        let rows_left = rows_in(&self.metadata.row_groups()[groups.clone()]) - self.offset;
        let selectors = vec![
            RowSelector::skip(usize::try_from(self.offset)?),
            RowSelector::select(usize::try_from(rows_left)?),
        ];
        let selection = (self.offset > 0).then(|| RowSelection::from(selectors));
        let pages = MeteredRowGroups::new(self.file.clone(), self.metadata.clone(), groups, batch_rows)?;
        let batch_size = usize::try_from(batch_rows.min(rows_left))?;
        let batches =
            ParquetRecordBatchReader::try_new_with_row_groups(&self.levels, &pages, batch_size, selection);
        Ok(GroupDecoder {
            batches: batches.map_err(library_error)?,
            pages,
            batch_rows,
            rows_left,
        })
    }
}
