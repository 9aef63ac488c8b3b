//! The files of one subtask between two checkpoints.
//!
//! An upsert deletes the row of its key and adds its own. An *equality delete* names the key, and applies to the rows of earlier
//! snapshots only. A row of the same checkpoint is therefore deleted by its *position*, which is remembered for each key until
//! the checkpoint. With a commit interval, all checkpoints of the interval count as one here.

use super::file::{FILE_PATH_ID, OpenIcebergFile, POSITION_ID};
use super::known_keys::KnownKeys;
use super::layout::TableLayout;
use super::partition::{PartitionSplitter, partition_path};
use crate::commit::{DESCRIPTIONS_WEIGHT_MAX, DataFileGroup, description_weight};
use crate::error::Result;
use crate::schema::file_field;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, StringArray, UInt32Array};
use arrow::compute::{filter_record_batch, take_record_batch};
use arrow::datatypes::{DataType, Int32Type, Int64Type, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use arrow::row::{RowConverter, SortField};
use bytes::Bytes;
use holdfast_dataflow::connector::RowKind;
use iceberg::spec::{DataContentType, DataFile, Struct};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The open files of a subtask are in memory. Beyond this size the largest ones are closed.
const OPEN_BYTES_MAX: usize = 128 << 20;
/// A longer list of files is staged in the table's store, because a task's committables must fit into one message.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// Stores a file durably.
pub(super) type UploadFile = Box<dyn FnMut(&str, Bytes) -> Result<()> + Send>;

/// Where a row of this checkpoint is.
#[derive(Debug, Clone, Copy)]
struct DataFilePosition {
    /// Index in [`DeltaWriter::upsert_files`].
    file: usize,
    row: i64,
}

/// A data file of this checkpoint whose rows may be replaced.
struct DeltaFile {
    location: String,
    partition: Struct,
    deleted_rows: Vec<i64>,
}

/// What upserts need.
struct UpsertIndex {
    key: Vec<usize>,
    columns: SchemaRef,
    converter: RowConverter,
    splitter: PartitionSplitter,
    /// The keys that have no row in earlier snapshots once this checkpoint is committed, each with its own row if it has one.
    rows: HashMap<Box<[u8]>, Option<DataFilePosition>>,
}

pub(super) struct DeltaWriter {
    pub layout: TableLayout,
    splitter: PartitionSplitter,
    index: Option<UpsertIndex>,
    /// `None` if every insert needs an equality delete.
    pub known_keys: Option<KnownKeys>,
    /// What the names of its files begin with.
    name: String,
    file_count: u64,
    upload: UploadFile,
    upsert_files: Vec<DeltaFile>,
    /// The open file of each partition, for data and for equality deletes, with its [`DataFilePosition::file`].
    open: HashMap<(i32, Struct), (usize, OpenIcebergFile)>,
    open_bytes: usize,
    /// The files that are in no group yet, by the ids of their partition specs.
    stored: BTreeMap<i32, Vec<DataFile>>,
    stored_weight: usize,
    groups: Vec<DataFileGroup>,
}

/// The first column of a key, if it is an integer.
fn first_integer(keys: &RecordBatch, row: usize) -> Option<i64> {
    let column = keys.columns().first().filter(|column| column.is_valid(row))?;
    match column.data_type() {
        DataType::Int32 => Some(column.as_primitive::<Int32Type>().value(row).into()),
        DataType::Int64 => Some(column.as_primitive::<Int64Type>().value(row)),
        _ => None,
    }
}

fn data_splitter(layout: &TableLayout) -> Result<PartitionSplitter> {
    let ids: Vec<i32> = layout.columns.iter().map(|column| column.id).collect();
    PartitionSplitter::new(layout, &layout.spec, &ids)
}

impl UpsertIndex {
    fn of(layout: &TableLayout) -> Result<Option<Self>> {
        let Some(upserts) = &layout.upserts else {
            return Ok(None);
        };
        let columns = Arc::new(layout.file_schema.project(&upserts.key)?);
        let types = columns.fields().iter().map(|field| field.data_type().clone());
        let converter = RowConverter::new(types.map(SortField::new).collect())?;
        Ok(Some(Self {
            key: upserts.key.clone(),
            converter,
            splitter: PartitionSplitter::new(layout, &upserts.spec, &layout.ids(&upserts.key))?,
            columns,
            rows: HashMap::new(),
        }))
    }

    fn key_types(&self) -> Vec<&DataType> {
        self.columns
            .fields()
            .iter()
            .map(|field| field.data_type())
            .collect()
    }
}

impl DeltaWriter {
    pub(super) fn new(
        layout: TableLayout,
        known_keys: Option<KnownKeys>,
        name: String,
        upload: UploadFile,
    ) -> Result<Self> {
        Ok(Self {
            index: UpsertIndex::of(&layout)?,
            splitter: data_splitter(&layout)?,
            layout,
            known_keys,
            name,
            file_count: 0,
            upload,
            upsert_files: Vec::new(),
            open: HashMap::new(),
            open_bytes: 0,
            stored: BTreeMap::new(),
            stored_weight: 0,
            groups: Vec::new(),
        })
    }

    /// Continues with a later version of the table, directly after [`Self::finish`].
    pub(super) fn set_layout(&mut self, layout: TableLayout) -> Result<()> {
        let index = UpsertIndex::of(&layout)?;
        // A key of a wider type has other bytes.
        let has_same_keys =
            index.as_ref().map(UpsertIndex::key_types) == self.index.as_ref().map(UpsertIndex::key_types);
        if !has_same_keys
            || layout
                .upserts
                .as_ref()
                .is_none_or(|upserts| upserts.replaces_foreign_rows)
        {
            self.known_keys = None;
        }
        self.splitter = data_splitter(&layout)?;
        self.index = index;
        self.layout = layout;
        Ok(())
    }

    /// Takes rows in the sink's schema. Without kinds all are inserts.
    pub(super) fn write(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>) -> Result<()> {
        let kind = |row: usize| kinds.map_or(RowKind::Insert, |kinds| kinds[row]);
        let is_added = |row: usize| matches!(kind(row), RowKind::Insert | RowKind::UpdateAfter);
        // A deletion may have NULL in required columns.
        let added = match kinds {
            Some(_) => filter_record_batch(
                rows,
                &(0..rows.num_rows()).map(|row| Some(is_added(row))).collect(),
            )?,
            None => rows.clone(),
        };
        let columns = self
            .layout
            .columns
            .iter()
            .map(|column| column.values(added.columns(), added.num_rows()));
        let added = RecordBatch::try_new(self.layout.file_schema.clone(), columns.collect::<Result<_>>()?)?;
        let partitions = self.splitter.split(added.columns())?;
        let mut positions = self
            .append(&added, partitions, DataContentType::Data)?
            .into_iter();
        let Some(index) = &mut self.index else {
            return Ok(());
        };
        let keys = index
            .key
            .iter()
            .map(|column| self.layout.columns[*column].values(rows.columns(), rows.num_rows()));
        let keys = RecordBatch::try_new(index.columns.clone(), keys.collect::<Result<_>>()?)?;
        let mut needs_delete = vec![false; rows.num_rows()];
        for (row, key) in index
            .converter
            .convert_columns(keys.columns())?
            .iter()
            .enumerate()
        {
            let position = if is_added(row) { positions.next() } else { None };
            let known = index.rows.get_mut(key.as_ref());
            match known.map(|known| std::mem::replace(known, position)) {
                None => {
                    index.rows.insert(key.as_ref().into(), position);
                    let known_keys = self.known_keys.as_mut();
                    let is_new =
                        known_keys.is_some_and(|known| known.add(key.as_ref(), first_integer(&keys, row)));
                    needs_delete[row] = !(is_new && kind(row) == RowKind::Insert);
                }
                Some(Some(replaced)) => self.upsert_files[replaced.file].deleted_rows.push(replaced.row),
                Some(None) => {}
            }
        }
        let keys = filter_record_batch(&keys, &BooleanArray::from(needs_delete))?;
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
            let key = (content as i32, partition);
            let (file, mut open) = match self.open.remove(&key) {
                Some(known) => known,
                None => {
                    let open = self.new_file(key.1.clone(), content, rows.schema())?;
                    let file = self.upsert_files.len();
                    self.upsert_files.extend(has_positions.then(|| DeltaFile {
                        location: open.location.clone(),
                        partition: open.partition.clone(),
                        deleted_rows: Vec::new(),
                    }));
                    (file, open)
                }
            };
            for (index, row) in indexes.iter().zip(open.rows..).filter(|_| has_positions) {
                positions[*index as usize] = DataFilePosition { file, row };
            }
            self.open_bytes -= open.memory_bytes();
            let own_rows = match indexes.len() == rows.num_rows() {
                true => rows.clone(),
                false => take_record_batch(rows, &UInt32Array::from(indexes))?,
            };
            open.write(own_rows, &self.layout)?;
            if open.encoded_bytes() >= self.layout.settings.target_file_bytes.max(1) {
                self.store(open)?;
                continue;
            }
            self.open_bytes += open.memory_bytes();
            self.open.insert(key, (file, open));
            if self.open_bytes > OPEN_BYTES_MAX {
                self.close_largest(OPEN_BYTES_MAX / 4 * 3)?;
            }
        }
        Ok(positions)
    }

    fn new_file(
        &mut self,
        partition: Struct,
        content: DataContentType,
        columns: SchemaRef,
    ) -> Result<OpenIcebergFile> {
        let path = match partition.fields().is_empty() {
            true => String::new(),
            false => partition_path(&self.layout.spec, &self.layout.schema, &partition)?,
        };
        self.file_count += 1;
        let suffix = if content == DataContentType::Data {
            ""
        } else {
            "-deletes"
        };
        let name = format!("{}-{:05}{suffix}.parquet", self.name, self.file_count);
        let location = self.layout.settings.location(&path, &name);
        Ok(OpenIcebergFile::new(location, partition, content, columns))
    }

    /// How many files are open.
    pub(super) fn open_files(&self) -> usize {
        self.open.len()
    }

    /// The memory of the open files.
    pub(super) fn open_bytes(&self) -> usize {
        self.open_bytes
    }

    /// Stores open files until the others take less than so many bytes.
    pub(super) fn close_largest(&mut self, kept_bytes: usize) -> Result<()> {
        let mut by_size: Vec<_> = std::mem::take(&mut self.open).into_iter().collect();
        by_size.sort_by_cached_key(|(_, (_, open))| open.memory_bytes());
        while self.open_bytes >= kept_bytes
            && let Some((_, (_, open))) = by_size.pop()
        {
            self.open_bytes -= open.memory_bytes();
            self.store(open)?;
        }
        self.open.extend(by_size);
        Ok(())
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
        self.stored_weight += description_weight(&file);
        self.stored.entry(spec_id).or_default().push(file);
        if self.stored_weight >= DESCRIPTIONS_WEIGHT_MAX {
            self.group_stored(0)?;
        }
        Ok(())
    }

    /// Turns the descriptions of the stored files into groups, and stages those that are longer than `inline_bytes`.
    fn group_stored(&mut self, inline_bytes: usize) -> Result<()> {
        self.stored_weight = 0;
        let layout = &self.layout;
        for (spec_id, files) in std::mem::take(&mut self.stored) {
            let deletes_spec = layout.upserts.as_ref().map(|upserts| &upserts.spec);
            let spec = deletes_spec
                .filter(|spec| spec.spec_id() == spec_id)
                .unwrap_or(&layout.spec);
            self.file_count += 1;
            let directory = &layout.settings.metadata_directory;
            let location = format!("{directory}/{}-{:05}-staged.avro", self.name, self.file_count);
            let group = DataFileGroup::new(&layout.schema, spec, files, |avro| {
                if avro.len() <= inline_bytes {
                    return Ok(None);
                }
                (self.upload)(&location, avro.clone())?;
                Ok(Some(location))
            })?;
            self.groups.push(group);
        }
        Ok(())
    }

    /// Stores another file as those of the writer are stored.
    pub(super) fn upload(&mut self, location: &str, content: Bytes) -> Result<()> {
        (self.upload)(location, content)
    }

    /// Stores all files, and begins the next checkpoint.
    pub(super) fn finish(&mut self) -> Result<Vec<DataFileGroup>> {
        self.close_largest(0)?;
        let columns = Arc::new(Schema::new([
            file_field(FILE_PATH_ID, "file_path", DataType::Utf8, true),
            file_field(POSITION_ID, "pos", DataType::Int64, true),
        ]));
        for mut file in std::mem::take(&mut self.upsert_files)
            .into_iter()
            .filter(|file| !file.deleted_rows.is_empty())
        {
            file.deleted_rows.sort_unstable();
            let mut deletes =
                self.new_file(file.partition, DataContentType::PositionDeletes, columns.clone())?;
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
        self.group_stored(INLINE_BYTES_MAX)?;
        Ok(std::mem::take(&mut self.groups))
    }
}
