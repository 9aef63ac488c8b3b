//! Writes one subtask's output between two barriers into part files of limited size. The sink decides where closed files go.
//!
//! Rows of a partitioned table are buffered, and then written one partition after the other. So only one file at a time has
//! buffers, however many partitions there are.

use super::names::WriterNames;
use super::output::{OutputEncoding, SinkOptions};
use crate::io_error;
use arrow::array::{AsArray, BooleanArray, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::datatypes::{DataType, Field, Schema};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use holdfast_common::limits::SINK_BUFFER_BYTES;
use holdfast_dataflow::connector::{Changelog, ConnectorError, RowKind};
use holdfast_dataflow::rows::batch_bytes;
use holdfast_formats::{BinaryEncoder, FileError, LineBatch, TextCodec};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// Files that one writer closes between two checkpoints. The last one grows beyond the size that was asked for.
const CLOSED_MAX: usize = 1000;
/// Files of one writer between two checkpoints, in all partitions: their records travel in one acknowledgement.
const FILES_MAX: usize = 20_000;
/// Files of partitions that keep their descriptors. Further ones are opened whenever they are written.
const KEPT_OPEN_MAX: usize = 64;
/// Rows that are gathered before they go to their partitions; twice this is held while they do.
const GATHERED_BYTES_MAX: usize = 32 << 20;
/// Columns of row groups in files that are not closed. Parquet keeps a description of each in memory for the file's end.
const CHUNKS_MAX: usize = 100_000;
/// Rows that are handed to a binary encoder at once. A file's size is looked at in between.
const STEP_ROWS: usize = 1024;

/// A file that is deleted on drop, unless it is kept.
pub(super) struct TempFile {
    path: PathBuf,
    keep: bool,
}

impl TempFile {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The file has become something else.
    pub(super) fn keep(mut self) {
        self.keep = true;
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if !self.keep {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// A file that is written but not yet durable.
pub(super) struct PartFile {
    pub(super) temp: TempFile,
    file: Option<File>,
    /// Its partition, with a slash at the end; empty in a table without partitions.
    pub(super) folder: String,
    /// Unique within the writer.
    pub(super) number: u64,
    pub(super) size: u64,
    /// The part of its size that precedes the first row of a text file.
    pub(super) header_bytes: u64,
    pub(super) crc32c: u32,
    pub(super) rows: u64,
    /// What its rows took in memory, which is the unit of the write budget.
    pub(super) row_bytes: u64,
}

impl PartFile {
    /// Calls `work` with the file, which is opened for that time if it has no descriptor.
    pub(super) fn with_file<T>(&self, work: impl FnOnce(&File) -> T) -> Result<T, ConnectorError> {
        if let Some(file) = &self.file {
            return Ok(work(file));
        }
        let opened = OpenOptions::new().read(true).append(true).open(&self.temp.path);
        Ok(work(&opened.map_err(|e| io_error("open", &self.temp.path, e))?))
    }

    /// Whether it has kept its descriptor, to which the kernel reports every failed write.
    pub(super) fn is_open(&self) -> bool {
        self.file.is_some()
    }

    /// Reads a file again that was closed in between: the kernel may have forgotten that writing it back has failed.
    pub(super) fn verify(&self) -> Result<(), ConnectorError> {
        let path = &self.temp.path;
        if self.file.is_some()
            || checksum(path).map_err(|e| io_error("read", path, e))? == (self.size, self.crc32c)
        {
            return Ok(());
        }
        Err(ConnectorError::io(format!(
            "'{}' does not contain what was written to it",
            path.display()
        )))
    }
}

/// Size and checksum of a file.
pub(super) fn checksum(path: &Path) -> std::io::Result<(u64, u32)> {
    let mut file = File::open(path)?;
    let mut buffer = vec![0; SINK_BUFFER_BYTES];
    let (mut size, mut crc) = (0, 0);
    loop {
        let read = file.read(&mut buffer)?;
        if read == 0 {
            return Ok((size, crc));
        }
        size += read as u64;
        crc = crc32c::crc32c_append(crc, &buffer[..read]);
    }
}

/// The first failure of a writer. What was lost with it can only come back by replay, so every later call fails too and
/// the attempt with it.
#[derive(Clone, Default)]
pub(super) struct FirstFailure(Arc<Mutex<Option<ConnectorError>>>);

impl FirstFailure {
    pub(super) fn check(&self) -> Result<(), ConnectorError> {
        match &*self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    pub(super) fn set(&self, error: &ConnectorError) {
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        slot.get_or_insert_with(|| error.clone());
    }
}

/// What was written since the last barrier or background sync.
#[derive(Default)]
pub(super) struct UnsyncedFiles {
    pub(super) paths: BTreeSet<PathBuf>,
}

impl UnsyncedFiles {
    fn add(&mut self, part: &PartFile, former_size: u64) {
        if part.size > former_size {
            self.paths.insert(part.temp.path.clone());
        }
    }
}

pub(super) struct PartWriter {
    directory: PathBuf,
    names: WriterNames,
    output: Arc<SinkOptions>,
    next_number: u64,
    gathered: BufferedRows,
    /// By folder.
    open: BTreeMap<String, OpenPart>,
    /// See [`CHUNKS_MAX`].
    chunks: usize,
    closed: Vec<PartFile>,
    /// Files that were created since the last barrier.
    files: usize,
    /// See [`Self::open_row_bytes`].
    row_bytes: u64,
    unsynced: UnsyncedFiles,
    pub(super) failure: FirstFailure,
}

/// Rows that have not gone to their partitions yet.
#[derive(Default)]
struct BufferedRows {
    batches: Vec<RecordBatch>,
    bytes: usize,
    /// Their size without the unused parts of their buffers.
    row_bytes: u64,
    rows: u32,
    /// Each folder's rows, counted through all batches.
    folders: BTreeMap<String, Vec<u32>>,
}

impl PartWriter {
    pub(super) fn new(directory: PathBuf, names: WriterNames, output: Arc<SinkOptions>) -> Self {
        Self {
            directory,
            names,
            output,
            next_number: 0,
            gathered: BufferedRows::default(),
            open: BTreeMap::new(),
            chunks: 0,
            closed: Vec::new(),
            files: 0,
            row_bytes: 0,
            unsynced: UnsyncedFiles::default(),
            failure: FirstFailure::default(),
        }
    }

    /// Without `kinds` all rows are new.
    pub(super) fn write(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        self.failure.check()?;
        let bytes = batch_bytes(rows) as u64;
        self.row_bytes += bytes;
        let result = self
            .stored(rows, kinds)
            .and_then(|stored| match self.output.partitioning.is_none() {
                true => self.write_to("", &stored, bytes.div_ceil(rows.num_rows().max(1) as u64)),
                false => self.gather(rows, stored, bytes),
            });
        result.inspect_err(|error| self.failure.set(error))
    }

    /// At a barrier: all files that were not taken yet.
    pub(super) fn take(&mut self) -> Result<Vec<PartFile>, ConnectorError> {
        self.close_open()?;
        self.files = 0;
        Ok(self.take_closed())
    }

    /// The size in memory of the rows since the last barrier that were not taken for a sync or an upload.
    pub(super) fn open_row_bytes(&self) -> u64 {
        self.row_bytes
    }

    /// The memory of the rows that wait for their files. The files of partitions hold nothing between two writes.
    pub(super) fn memory_bytes(&self) -> usize {
        let unpartitioned = self.open.get("");
        self.gathered.bytes + unpartitioned.map_or(0, |open| open.buffer.len() + open.held_bytes())
    }

    /// At least so many files have those rows.
    pub(super) fn open_files(&self) -> usize {
        self.open.len().max(self.gathered.folders.len())
    }

    /// The size of the files that are not closed.
    pub(super) fn open_file_bytes(&self) -> u64 {
        self.open.values().map(|open| open.part.size).sum()
    }

    /// Whether each open file can have a successor before the barrier. Half of the limit is left for partitions that come later.
    pub(super) fn may_close_early(&self) -> bool {
        self.files + 2 * self.open_files() <= FILES_MAX / 2
    }

    /// Writes all rows, and closes their files.
    pub(super) fn close_open(&mut self) -> Result<(), ConnectorError> {
        self.failure.check()?;
        let result = self.distribute().and_then(|()| self.close_all());
        result.inspect_err(|error| self.failure.set(error))?;
        self.row_bytes = 0;
        Ok(())
    }

    /// The files that are closed, for their upload.
    pub(super) fn take_closed(&mut self) -> Vec<PartFile> {
        self.unsynced = UnsyncedFiles::default();
        let taken_bytes = self.closed.iter().map(|part| part.row_bytes).sum();
        self.row_bytes = self.row_bytes.saturating_sub(taken_bytes);
        std::mem::take(&mut self.closed)
    }

    /// Writes the rows that wait in memory, and returns the files that a sync of all rows must cover.
    pub(super) fn take_unsynced(&mut self) -> Result<UnsyncedFiles, ConnectorError> {
        self.failure.check()?;
        // The files of partitions hold nothing after that.
        let result = self.distribute().and_then(|()| self.spill(""));
        result.inspect_err(|error| self.failure.set(error))?;
        self.row_bytes = 0;
        Ok(std::mem::take(&mut self.unsynced))
    }

    /// The columns that are in the files. Changes have a last one that says whether the row is added, so that it stays
    /// with its row on the way to a partition.
    fn stored(&self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<RecordBatch, ConnectorError> {
        let stored = rows.project(&self.output.stored).map_err(partitioning_error)?;
        if self.output.changelog == Changelog::Append {
            return Ok(stored);
        }
        let adds = (0..rows.num_rows()).map(|row| kinds.get(row).is_none_or(|kind| kind.is_accumulate()));
        let (mut fields, mut columns) = (stored.schema_ref().fields().to_vec(), stored.columns().to_vec());
        fields.push(Arc::new(Field::new("adds", DataType::Boolean, false)));
        columns.push(Arc::new(BooleanArray::new(adds.collect(), None)));
        RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(partitioning_error)
    }

    fn gather(
        &mut self,
        rows: &RecordBatch,
        stored: RecordBatch,
        row_bytes: u64,
    ) -> Result<(), ConnectorError> {
        let Self { gathered, output, .. } = self;
        output.partitioning.folders(rows, |folder| {
            if let Some(known) = gathered.folders.get_mut(folder) {
                known.push(gathered.rows);
            } else {
                check_count(gathered.folders.len(), folder)?;
                if let Some(rule) = &output.success {
                    // A folder without a time is refused before it has a file.
                    rule.due_ms(folder, 0)?;
                }
                gathered.folders.insert(folder.to_owned(), vec![gathered.rows]);
            }
            gathered.rows += 1;
            Ok(())
        })?;
        gathered.bytes += stored.get_array_memory_size() + rows.num_rows() * size_of::<u32>();
        gathered.row_bytes += row_bytes;
        gathered.batches.push(stored);
        if gathered.bytes >= GATHERED_BYTES_MAX {
            self.distribute()?;
        }
        Ok(())
    }

    fn distribute(&mut self) -> Result<(), ConnectorError> {
        let BufferedRows {
            batches,
            folders,
            row_bytes,
            ..
        } = std::mem::take(&mut self.gathered);
        let Some(first) = batches.first() else {
            return Ok(());
        };
        let all = concat_batches(first.schema_ref(), &batches).map_err(partitioning_error)?;
        drop(batches);
        for (folder, rows) in folders {
            self.write_to(
                &folder,
                &take_record_batch(&all, &UInt32Array::from(rows)).map_err(partitioning_error)?,
                row_bytes.div_ceil(all.num_rows().max(1) as u64),
            )?;
            self.spill(&folder)?;
        }
        Ok(())
    }

    /// Writes what a partition's open file holds in memory.
    fn spill(&mut self, folder: &str) -> Result<(), ConnectorError> {
        if let Some(open) = self.open.get_mut(folder) {
            if open.held_bytes() > 0 {
                self.chunks += self.output.stored.len();
            }
            let former_size = open.part.size;
            open.spill()?;
            self.unsynced.add(&open.part, former_size);
        }
        if self.chunks > CHUNKS_MAX {
            self.close_all()?;
        }
        Ok(())
    }

    fn write_to(
        &mut self,
        folder: &str,
        rows: &RecordBatch,
        bytes_per_row: u64,
    ) -> Result<(), ConnectorError> {
        let mut next = 0;
        while next < rows.num_rows() {
            let mut open = match self.open.remove(folder) {
                Some(open) => open,
                None => self.create(folder)?,
            };
            let roll_bytes = if self.files - self.open.len() <= CLOSED_MAX {
                self.output.roll_bytes
            } else {
                u64::MAX
            };
            let former_size = open.part.size;
            let count = open.write(rows, next, roll_bytes)?;
            next += count;
            open.part.row_bytes += count as u64 * bytes_per_row;
            if open.part.size + (open.buffer.len() + open.held_bytes()) as u64 >= roll_bytes {
                let part = open.close()?;
                self.unsynced.add(&part, former_size);
                self.closed.push(part);
            } else {
                self.unsynced.add(&open.part, former_size);
                self.open.insert(folder.to_owned(), open);
            }
        }
        Ok(())
    }

    fn close_all(&mut self) -> Result<(), ConnectorError> {
        self.chunks = 0;
        for open in std::mem::take(&mut self.open).into_values() {
            self.closed.push(open.close()?);
        }
        Ok(())
    }

    fn create(&mut self, folder: &str) -> Result<OpenPart, ConnectorError> {
        let count = self.open.len() + self.closed.len();
        check_count(self.files, folder)?;
        self.files += 1;
        let number = self.next_number;
        self.next_number += 1;
        let path = self.directory.join(self.names.in_progress(number));
        let file = File::create_new(&path).map_err(|e| io_error("create", &path, e))?;
        let part = PartFile {
            temp: TempFile { path, keep: false },
            file: (folder.is_empty() || count < KEPT_OPEN_MAX).then_some(file),
            folder: folder.to_owned(),
            number,
            size: 0,
            header_bytes: 0,
            crc32c: 0,
            rows: 0,
            row_bytes: 0,
        };
        let encoder = match &self.output.encoding {
            OutputEncoding::Text(format) => PartEncoder::Text(format.clone(), self.output.changelog),
            OutputEncoding::Binary(binary) => {
                PartEncoder::Binary((binary.encoders)().map_err(encoding_error)?)
            }
        };
        Ok(OpenPart {
            part,
            encoder,
            buffer: Vec::new(),
        })
    }
}

fn check_count(files: usize, folder: &str) -> Result<(), ConnectorError> {
    if files < FILES_MAX {
        return Ok(());
    }
    Err(ConnectorError::data(format!(
        "partition '{folder}' needs another file, but the subtask has reached its limit of {FILES_MAX} files \
         since the last checkpoint: partition by columns with fewer values, or shorten \
         'execution.checkpointing.interval'"
    )))
}

fn partitioning_error(error: ArrowError) -> ConnectorError {
    ConnectorError::data(format!("failed to assign rows to partitions: {error}")).caused_by(error)
}

fn encoding_error(reason: FileError) -> ConnectorError {
    ConnectorError::data(format!("cannot encode rows: {reason}"))
}

enum PartEncoder {
    Text(Arc<dyn TextCodec>, Changelog),
    Binary(Box<dyn BinaryEncoder>),
}

struct OpenPart {
    part: PartFile,
    encoder: PartEncoder,
    buffer: Vec<u8>,
}

impl OpenPart {
    /// Takes rows from `first` on, at least one, and returns how many.
    fn write(&mut self, rows: &RecordBatch, first: usize, roll_bytes: u64) -> Result<usize, ConnectorError> {
        let Self {
            part,
            encoder,
            buffer,
        } = self;
        let count;
        match encoder {
            PartEncoder::Text(encoder, changelog) => {
                if part.rows == 0 {
                    encoder.write_header(buffer, rows.schema_ref())?;
                    part.header_bytes = buffer.len() as u64;
                }
                let mut stored = rows.clone();
                let flags =
                    (*changelog != Changelog::Append).then(|| stored.remove_column(rows.num_columns() - 1));
                let batch = LineBatch {
                    rows: &stored,
                    accumulates: flags.as_ref().map(AsArray::as_boolean),
                    first_row: first,
                    limit_bytes: roll_bytes.saturating_sub(part.size).min(SINK_BUFFER_BYTES as u64) as usize,
                };
                count = encoder.write_lines(buffer, &batch)?;
            }
            PartEncoder::Binary(encoder) => {
                count = STEP_ROWS.min(rows.num_rows() - first);
                encoder
                    .write(&rows.slice(first, count), buffer)
                    .map_err(encoding_error)?;
            }
        }
        part.rows += count as u64;
        if buffer.len() >= SINK_BUFFER_BYTES {
            self.flush()?;
        }
        Ok(count)
    }

    fn held_bytes(&self) -> usize {
        match &self.encoder {
            PartEncoder::Text(..) => 0,
            PartEncoder::Binary(encoder) => encoder.buffered_bytes(),
        }
    }

    /// Writes what it holds and gives up its memory.
    fn spill(&mut self) -> Result<(), ConnectorError> {
        if let PartEncoder::Binary(encoder) = &mut self.encoder {
            encoder.flush(&mut self.buffer).map_err(encoding_error)?;
        }
        self.flush()?;
        self.buffer = Vec::new();
        Ok(())
    }

    fn close(mut self) -> Result<PartFile, ConnectorError> {
        if let PartEncoder::Binary(encoder) = &mut self.encoder {
            encoder.finish(&mut self.buffer).map_err(encoding_error)?;
        }
        self.flush()?;
        Ok(self.part)
    }

    fn flush(&mut self) -> Result<(), ConnectorError> {
        let Self { part, buffer, .. } = self;
        if buffer.is_empty() {
            return Ok(());
        }
        let written = part.with_file(|mut file| file.write_all(buffer))?;
        written.map_err(|e| io_error("write", &part.temp.path, e))?;
        part.size += buffer.len() as u64;
        part.crc32c = crc32c::crc32c_append(part.crc32c, buffer);
        buffer.clear();
        Ok(())
    }
}
