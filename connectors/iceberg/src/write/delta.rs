//! The files of one subtask between two checkpoints.
//!
//! An upsert deletes the row of its key and adds its own. An *equality delete* names the key, and applies to the rows of earlier
//! snapshots only. A row of the same checkpoint is therefore deleted by its *position*, which is remembered for each key until
//! the checkpoint.

use super::file::{FILE_PATH_ID, OpenIcebergFile, POSITION_ID};
use super::layout::TableLayout;
use super::partition::PartitionSplitter;
use crate::commit::DataFileGroup;
use crate::error::Result;
use crate::schema::{file_column, file_field};
use arrow::array::{ArrayRef, BooleanArray, Int64Array, StringArray, UInt32Array};
use arrow::compute::{filter_record_batch, take_record_batch};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use arrow::row::{RowConverter, SortField};
use bytes::Bytes;
use holdfast_dataflow::connector::RowKind;
use iceberg::spec::{DataContentType, DataFile, Struct};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The open files of a subtask are in memory. Beyond this size the largest ones are closed.
const OPEN_BYTES_MAX: usize = 128 << 20;
/// File systems take names of 255 bytes. A directory's name has no meaning for readers.
const DIRECTORY_NAME_BYTES_MAX: usize = 200;

/// Stores a file durably.
pub(super) type UploadFile = Box<dyn FnMut(&str, Bytes) -> Result<()> + Send>;

/// Where a row of this checkpoint is.
#[derive(Debug, Clone, Copy)]
struct DataFilePosition {
    /// Index in [`DeltaWriter::files`].
    file: usize,
    row: i64,
}

/// A file of this checkpoint.
struct DeltaFile {
    location: String,
    partition: Struct,
    /// `None` once it is stored.
    open: Option<OpenIcebergFile>,
    deleted_rows: Vec<i64>,
}

/// What upserts need.
struct UpsertIndex {
    key: Vec<usize>,
    columns: SchemaRef,
    converter: RowConverter,
    splitter: PartitionSplitter,
    /// The keys that have an equality delete in this checkpoint, each with its row if it has one.
    rows: HashMap<Box<[u8]>, Option<DataFilePosition>>,
}

pub(super) struct DeltaWriter {
    pub layout: TableLayout,
    splitter: PartitionSplitter,
    index: Option<UpsertIndex>,
    /// What the names of its files begin with.
    name: String,
    file_count: u64,
    upload: UploadFile,
    files: Vec<DeltaFile>,
    /// The open file of each partition, for data and for equality deletes.
    open: HashMap<(i32, Struct), usize>,
    open_bytes: usize,
    /// By the ids of their partition specs.
    stored: BTreeMap<i32, Vec<DataFile>>,
}

fn in_file_form(columns: &[ArrayRef], schema: &SchemaRef) -> Result<RecordBatch> {
    let columns = columns
        .iter()
        .zip(schema.fields())
        .map(|(values, field)| file_column(values, field));
    Ok(RecordBatch::try_new(
        schema.clone(),
        columns.collect::<Result<_>>()?,
    )?)
}

impl DeltaWriter {
    pub(super) fn new(layout: TableLayout, name: String, upload: UploadFile) -> Result<Self> {
        let index = layout.upserts.as_ref().map(|upserts| -> Result<_> {
            let columns = Arc::new(layout.columns.project(&upserts.key)?);
            let ids: Vec<i32> = upserts
                .key
                .iter()
                .map(|index| layout.column_ids[*index])
                .collect();
            Ok(UpsertIndex {
                key: upserts.key.clone(),
                converter: RowConverter::new(
                    columns
                        .fields()
                        .iter()
                        .map(|f| SortField::new(f.data_type().clone()))
                        .collect(),
                )?,
                splitter: PartitionSplitter::new(&layout, &upserts.spec, &ids)?,
                columns,
                rows: HashMap::new(),
            })
        });
        Ok(Self {
            index: index.transpose()?,
            splitter: PartitionSplitter::new(&layout, &layout.spec, &layout.column_ids)?,
            layout,
            name,
            file_count: 0,
            upload,
            files: Vec::new(),
            open: HashMap::new(),
            open_bytes: 0,
            stored: BTreeMap::new(),
        })
    }

    /// Takes rows in the sink's schema. Without kinds all are inserts.
    pub(super) fn write(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>) -> Result<()> {
        let is_added = |row: usize| {
            kinds.is_none_or(|kinds| matches!(kinds[row], RowKind::Insert | RowKind::UpdateAfter))
        };
        // A deletion may have NULL in required columns.
        let added = match kinds {
            Some(_) => filter_record_batch(
                rows,
                &(0..rows.num_rows()).map(|row| Some(is_added(row))).collect(),
            )?,
            None => rows.clone(),
        };
        let added = in_file_form(added.columns(), &self.layout.columns)?;
        let partitions = self.splitter.split(added.columns())?;
        let mut positions = self
            .append(&added, partitions, DataContentType::Data)?
            .into_iter();
        let Some(index) = &mut self.index else {
            return Ok(());
        };
        let keys = in_file_form(rows.project(&index.key)?.columns(), &index.columns)?;
        let mut is_new = Vec::with_capacity(rows.num_rows());
        for (row, key) in index
            .converter
            .convert_columns(keys.columns())?
            .iter()
            .enumerate()
        {
            let position = if is_added(row) { positions.next() } else { None };
            let known = index.rows.get_mut(key.as_ref());
            is_new.push(known.is_none());
            match known.map(|known| std::mem::replace(known, position)) {
                None => _ = index.rows.insert(key.as_ref().into(), position),
                Some(Some(replaced)) => self.files[replaced.file].deleted_rows.push(replaced.row),
                Some(None) => {}
            }
        }
        let keys = filter_record_batch(&keys, &BooleanArray::from(is_new))?;
        let partitions = index.splitter.split(keys.columns())?;
        self.append(&keys, partitions, DataContentType::EqualityDeletes)
            .map(drop)
    }

    /// Adds rows to the files of their partitions. Returns the position of each, if upserts need them.
    fn append(
        &mut self,
        rows: &RecordBatch,
        partitions: Vec<(Struct, Vec<u32>)>,
        content: DataContentType,
    ) -> Result<Vec<DataFilePosition>> {
        let has_positions = self.index.is_some() && content == DataContentType::Data;
        let mut positions =
            vec![DataFilePosition { file: 0, row: 0 }; if has_positions { rows.num_rows() } else { 0 }];
        for (partition, indexes) in partitions.into_iter().filter(|(_, indexes)| !indexes.is_empty()) {
            let file = self.file_of(partition, content, rows.schema_ref());
            let open = self.files[file]
                .open
                .as_mut()
                .expect("the file of a partition is open");
            for (index, row) in indexes.iter().zip(open.rows..).filter(|_| has_positions) {
                positions[*index as usize] = DataFilePosition { file, row };
            }
            self.open_bytes -= open.memory_bytes();
            let own_rows = match indexes.len() == rows.num_rows() {
                true => rows.clone(),
                false => take_record_batch(rows, &UInt32Array::from(indexes))?,
            };
            open.write(own_rows, &self.layout)?;
            self.open_bytes += open.memory_bytes();
            if open.encoded_bytes() >= self.layout.target_file_bytes.max(1) {
                self.close(file)?;
            }
        }
        if self.open_bytes > OPEN_BYTES_MAX {
            let mut largest: Vec<usize> = self.open.values().copied().collect();
            largest.sort_by_key(|file| self.files[*file].open.as_ref().map(OpenIcebergFile::memory_bytes));
            while let Some(file) = largest.pop().filter(|_| self.open_bytes > OPEN_BYTES_MAX / 4 * 3) {
                self.close(file)?;
            }
        }
        Ok(positions)
    }

    fn file_of(&mut self, partition: Struct, content: DataContentType, columns: &SchemaRef) -> usize {
        let key = (content as i32, partition);
        if let Some(file) = self.open.get(&key) {
            return *file;
        }
        let open = self.new_file(key.1.clone(), content, columns.clone());
        self.files.push(DeltaFile {
            location: open.location.clone(),
            partition: key.1.clone(),
            open: Some(open),
            deleted_rows: Vec::new(),
        });
        self.open.insert(key, self.files.len() - 1);
        self.files.len() - 1
    }

    fn new_file(
        &mut self,
        partition: Struct,
        content: DataContentType,
        columns: SchemaRef,
    ) -> OpenIcebergFile {
        let mut location = self.layout.data_directory.clone();
        if !partition.fields().is_empty() {
            // The path is URL-encoded, and so has one byte for each character.
            for name in self
                .layout
                .spec
                .partition_to_path(&partition, self.layout.schema.clone())
                .split('/')
            {
                location.push('/');
                location.extend(name.chars().take(DIRECTORY_NAME_BYTES_MAX));
            }
        }
        self.file_count += 1;
        let suffix = if content == DataContentType::Data {
            ""
        } else {
            "-deletes"
        };
        location += &format!("/{}-{:05}{suffix}.parquet", self.name, self.file_count);
        OpenIcebergFile::new(location, partition, content, columns)
    }

    fn close(&mut self, file: usize) -> Result<()> {
        let Some(open) = self.files[file].open.take() else {
            return Ok(());
        };
        self.open.remove(&(open.content as i32, open.partition.clone()));
        self.open_bytes -= open.memory_bytes();
        self.store(open)
    }

    fn store(&mut self, open: OpenIcebergFile) -> Result<()> {
        let upserts = self
            .layout
            .upserts
            .as_ref()
            .filter(|_| open.content == DataContentType::EqualityDeletes);
        let spec_id = upserts
            .map_or(&self.layout.spec, |upserts| &upserts.spec)
            .spec_id();
        let (content, file) = open.finish(&self.layout)?;
        (self.upload)(file.file_path(), content)?;
        self.stored.entry(spec_id).or_default().push(file);
        Ok(())
    }

    /// Stores all files, and begins the next checkpoint.
    pub(super) fn finish(&mut self) -> Result<Vec<DataFileGroup>> {
        (0..self.files.len()).try_for_each(|file| self.close(file))?;
        let columns = Arc::new(Schema::new([
            file_field(FILE_PATH_ID, "file_path", DataType::Utf8, true),
            file_field(POSITION_ID, "pos", DataType::Int64, true),
        ]));
        for mut file in std::mem::take(&mut self.files)
            .into_iter()
            .filter(|file| !file.deleted_rows.is_empty())
        {
            file.deleted_rows.sort_unstable();
            let mut deletes =
                self.new_file(file.partition, DataContentType::PositionDeletes, columns.clone());
            // The path is repeated for each row.
            for rows in file.deleted_rows.chunks(8192) {
                let paths = StringArray::from_iter_values(rows.iter().map(|_| &file.location));
                let batch: Vec<ArrayRef> = vec![Arc::new(paths), Arc::new(Int64Array::from(rows.to_vec()))];
                deletes.write(RecordBatch::try_new(columns.clone(), batch)?, &self.layout)?;
            }
            self.store(deletes)?;
        }
        if let Some(index) = &mut self.index {
            index.rows = HashMap::new();
        }
        let layout = &self.layout;
        let group = |(spec_id, files)| {
            let other = layout
                .upserts
                .as_ref()
                .map(|upserts| &upserts.spec)
                .filter(|spec| spec.spec_id() == spec_id);
            DataFileGroup::new(&layout.schema, other.unwrap_or(&layout.spec), files)
        };
        std::mem::take(&mut self.stored).into_iter().map(group).collect()
    }
}
