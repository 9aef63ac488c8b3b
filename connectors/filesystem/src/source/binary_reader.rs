//! Reads a subtask's Parquet or Avro files, in the same order as the text reader. A position's offset counts rows, and its
//! identity holds the file's fingerprint.
//!
//! In a monitored directory a file is read once it is complete. Its fingerprint decides which subtask reads it, so the same
//! subtask recognises it after a rename. An immutable object keeps its name, so that decides.

use super::background::DetachableReader;
use super::bad_input::{SKIP_FILE, reject};
use super::binary_file::{OpenOutcome, open, report_missing_fields};
use super::file::{FileStat, SourcePath};
use super::losses::{FileChange, FileLosses, RenamedFiles, block_at_emptied_file};
use super::monitor::GONE_FILES_MAX;
use super::objects::Prefetch;
use super::parking::{OpenSplit, ParkingStep, SplitParking};
use super::position::{FileIdentity, FilePosition, FileSegment, LISTED};
use super::scan_schedule::ScanSchedule;
use super::segments::{Segmentation, file_of, id_of, owner, segment_of, stem_of};
use super::table::{FileListing, FileTable, ListedFile};
use crate::io_error;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::{
    ConnectorError, SnapshotChanges, SourceBatch, SourceContext, SourcePoll, SourceReader, SplitDemand,
    SplitState,
};
use holdfast_dataflow::rejection::RowOrigins;
use holdfast_formats::{BinaryCodec, ConformingReader, FileError, RowChunk, identify};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Files that are read concurrently for event time: each holds a page of every column.
const OPEN_MAX: usize = 16;
/// The sizes of the objects that are open before their turn, beyond the first two.
const OPEN_AHEAD_BYTES: u64 = 64 << 20;
/// A monitored file that stays incomplete and unchanged for this long is reported.
const INCOMPLETE_MS: u64 = 60_000;
/// A poll rejects so many small rows, or one large one: the worker writes dead letters between polls.
const REJECTED_PER_POLL_MAX: usize = 256;
const REJECTED_BYTES_SMALL: usize = 16 << 10;

pub(super) struct BinaryReader {
    table: Arc<FileTable>,
    format: Arc<dyn BinaryCodec>,
    context: SourceContext,
    is_one_file: bool,
    /// By their numbers. Of a file that has grown only the newest split is kept.
    splits: BTreeMap<usize, BinarySplit>,
    listed: usize,
    /// Splits that are not finished, with their files once those are open.
    unfinished: BTreeMap<usize, Option<OpenFile>>,
    /// Those of them that are not parked.
    readable: BTreeSet<usize>,
    parking: SplitParking<usize>,
    /// Finished splits that were not reported yet.
    finished: VecDeque<usize>,
    /// All files of a monitored directory at the last scan, so that unchanged ones are not opened again.
    seen: BTreeMap<String, ScannedFile>,
    scans: ScanSchedule,
    losses: FileLosses,
    /// Of the last batch.
    origins: Option<RowOrigins>,
    /// See [`DetachableReader::take_changed`].
    changed: Option<BTreeSet<usize>>,
}

struct BinarySplit {
    id: String,
    path: SourcePath,
    position: FilePosition,
}

struct OpenFile {
    rows: ConformingReader,
    /// The file's rows before the split.
    rows_before: u64,
}

struct ScannedFile {
    stat: FileStat,
    fingerprint: Option<u64>,
    /// When to tell that it lacks its end.
    report_at_ms: Option<u64>,
}

impl BinarySplit {
    fn name(&self) -> &str {
        self.position.moved_to.as_deref().unwrap_or(file_of(&self.id))
    }

    fn fingerprint(&self) -> Option<u64> {
        self.position.identity.map(|identity| identity.first_line)
    }

    /// Whether the file system takes a file for this one. Two files may have the same content, and both count.
    fn is_same_object(&self, stat: FileStat) -> bool {
        self.position
            .identity
            .is_some_and(|known| known.object == stat.object)
            || self.position.mtime_ns == stat.mtime_ns
            || (self.path.is_renamed_without_identity() && stat.size > self.position.size)
    }
}

/// Names the file in what goes wrong. The libraries panic on some damaged files.
fn reading<T>(path: &Path, work: impl FnOnce() -> Result<T, FileError>) -> Result<T, ConnectorError> {
    let result = catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(FileError::corrupt("it cannot be decoded")));
    result.map_err(|reason| match reason {
        FileError::Io(error) if error.kind() == std::io::ErrorKind::NotFound => ConnectorError::io(format!(
            "file '{}' is gone. Is its file system mounted here? If it was removed on purpose, {SKIP_FILE}",
            path.display()
        )),
        FileError::Io(error) => io_error("read", path, error),
        _ => ConnectorError::data(format!("{}: {reason}", path.display())).caused_by(reason),
    })
}

impl BinaryReader {
    pub(super) fn new(
        table: Arc<FileTable>,
        format: Arc<dyn BinaryCodec>,
        context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Self, ConnectorError> {
        let mut reader = Self {
            is_one_file: table.is_one_file(&restored)?,
            losses: FileLosses::new(&table, &context, &restored)?,
            table,
            format,
            context,
            splits: BTreeMap::new(),
            listed: 0,
            unfinished: BTreeMap::new(),
            readable: BTreeSet::new(),
            parking: SplitParking::new(OPEN_MAX),
            finished: VecDeque::new(),
            seen: BTreeMap::new(),
            scans: ScanSchedule::default(),
            origins: None,
            changed: None,
        };
        let files = match reader.table.is_read(&restored) {
            true => FileListing::new(),
            false => reader.table.files_if_there(reader.is_one_file)?,
        };
        if restored.is_empty() && reader.table.monitor.is_none() {
            reader.assign_files(&files);
        }
        for state in restored.into_iter().filter(|state| state.split_id != LISTED) {
            let name = file_of(&state.split_id);
            let split = BinarySplit {
                path: files
                    .get(name)
                    .map_or_else(|| reader.table.root.join(name), |found| found.path.clone()),
                position: FilePosition::decode(&state.split_id, &state.position)?,
                id: state.split_id,
            };
            if reader.reads(&split.id, split.fingerprint()) {
                reader.remember(&split, &files);
                let number = reader.push(split);
                if state.finished {
                    reader.finish(number);
                }
            }
        }
        if reader.table.monitor.is_none() {
            reader.prefetch_unread();
        }
        Ok(reader)
    }

    /// Saves the first scan from fetching an object again whose version is that of a restored split.
    fn remember(&mut self, split: &BinarySplit, files: &FileListing) {
        let position = &split.position;
        let found = files.get(split.name()).filter(|found| {
            found.path.is_remote()
                && (found.stat.size, found.stat.mtime_ns) == (position.size, position.mtime_ns)
        });
        if let Some(found) = found.filter(|_| self.table.monitor.is_some()) {
            let scanned = ScannedFile {
                stat: found.stat,
                fingerprint: split.fingerprint(),
                report_at_ms: None,
            };
            self.seen.insert(split.name().to_owned(), scanned);
        }
    }

    fn assign_files(&mut self, files: &FileListing) {
        let unit = if self.format.is_splittable() {
            self.table.segment_bytes
        } else {
            u64::MAX
        };
        for (name, found) in files {
            let segmentation = Segmentation::new(found.stat.size, unit);
            for number in 0..segmentation.count {
                let id = id_of(name, number);
                if self.reads(&id, None) {
                    let segment = (segmentation.count > 1).then(|| FileSegment {
                        segmentation,
                        begin: segmentation.begin_of(number),
                        number,
                    });
                    let position = FilePosition {
                        segment,
                        size: found.stat.size,
                        ..FilePosition::default()
                    };
                    self.push(BinarySplit {
                        id,
                        path: found.path.clone(),
                        position,
                    });
                }
            }
        }
    }

    fn reads(&self, id: &str, fingerprint: Option<u64>) -> bool {
        let (me, all) = (self.context.subtask, self.context.parallelism);
        let may_be_renamed =
            self.table.monitor.is_some() && !self.is_one_file && !self.table.root.is_immutable();
        match fingerprint.filter(|_| may_be_renamed) {
            Some(fingerprint) => fingerprint % u64::from(all.max(1)) == u64::from(me),
            None => owner(file_of(id), segment_of(id), all) == me,
        }
    }

    fn push(&mut self, split: BinarySplit) -> usize {
        let number = self.listed;
        self.listed += 1;
        self.splits.insert(number, split);
        self.unfinished.insert(number, None);
        self.readable.insert(number);
        number
    }

    fn finish(&mut self, number: usize) {
        self.readable.remove(&number);
        if self.unfinished.remove(&number).is_some() {
            self.finished.push_back(number);
        }
    }

    /// Closes and reopens files, so that those furthest behind are among the first readable ones.
    fn park_and_resume(&mut self, demand: &dyn Fn(usize) -> SplitDemand) {
        while self.parking.is_needed(self.readable.len()) && demand(0).is_aligned {
            let first = self.readable.iter().take(OPEN_MAX).map(|number| OpenSplit {
                id: *number,
                demand: demand(*number),
                is_seekable: false,
            });
            let first: Vec<_> = first.collect();
            match self.parking.step(&first, self.readable.len()) {
                Some(ParkingStep::Park(number)) => {
                    self.readable.remove(&number);
                    self.unfinished.insert(number, None);
                }
                // A scan may have found its file gone.
                Some(ParkingStep::Resume(number)) => self
                    .readable
                    .extend(self.unfinished.contains_key(&number).then_some(number)),
                None => return,
            }
        }
    }

    /// Tells a store which files are opened next.
    fn prefetch_unread(&self) {
        let prefetch = Prefetch {
            needs_end: true,
            // The others are read by columns.
            reads_all: !self.format.is_splittable(),
        };
        let unopened = (self.unfinished.iter())
            .filter(|(number, file)| file.is_none() && self.readable.contains(number));
        let splits = unopened.filter_map(|(number, _)| self.splits.get(number));
        self.table
            .root
            .prefetch(splits.map(|split| (&split.path, prefetch)));
    }

    /// Opens the next objects before their turn: only a footer says which ranges are to be fetched.
    fn open_ahead(&mut self) -> Result<(), ConnectorError> {
        let mut bytes = 0;
        for (place, number) in self.candidates().into_iter().enumerate() {
            bytes += self.splits.get(&number).map_or(0, |split| split.position.size);
            if place > 1 && bytes > OPEN_AHEAD_BYTES {
                break;
            }
            self.open_split(number)?;
        }
        Ok(())
    }

    /// Opens a split's file unless it is open. It stays closed if it is empty, or no longer the one that was listed.
    fn open_split(&mut self, number: usize) -> Result<(), ConnectorError> {
        let (Some(split), Some(slot @ None)) =
            (self.splits.get_mut(&number), self.unfinished.get_mut(&number))
        else {
            return Ok(());
        };
        if let Some(changed) = &mut self.changed {
            changed.insert(number);
        }
        let opened = reading(&split.path, || {
            open(
                &self.table,
                &*self.format,
                &split.path,
                &mut split.position,
                &self.context,
            )
        })?;
        match opened {
            OpenOutcome::Open(opened) => {
                if split.position.offset == 0 && segment_of(&split.id) == 0 {
                    report_missing_fields(&self.table, &self.context, &split.path, &opened.fields);
                }
                *slot = Some(OpenFile {
                    rows: ConformingReader::new(opened.chunks, self.table.origins.content.clone()),
                    rows_before: opened.rows_before,
                });
            }
            OpenOutcome::Empty { had_content } => {
                if had_content {
                    block_at_emptied_file(
                        &self.context,
                        &split.path,
                        &format!("row {}", split.position.offset),
                    )?;
                }
                self.finish(number);
            }
            OpenOutcome::Other => self.rescan(number),
        }
        Ok(())
    }

    /// Closes a monitored file that has changed. A scan says what became of it.
    fn rescan(&mut self, number: usize) {
        if let (Some(split), Some(slot)) = (self.splits.get(&number), self.unfinished.get_mut(&number)) {
            *slot = None;
            self.seen.remove(split.name());
            self.scans.request();
        }
    }

    /// The next rows of a split, if it has some now.
    fn step(&mut self, number: usize, max_rows: usize) -> Result<Option<RecordBatch>, ConnectorError> {
        self.open_split(number)?;
        let (Some(split), Some(Some(file))) =
            (self.splits.get_mut(&number), self.unfinished.get_mut(&number))
        else {
            return Ok(None);
        };
        if let Some(changed) = &mut self.changed {
            changed.insert(number);
        }
        for _ in 0..REJECTED_PER_POLL_MAX {
            let first_row = file.rows_before + split.position.offset + 1;
            match reading(&split.path, || file.rows.next(max_rows))? {
                Some(RowChunk::Rows(rows)) => {
                    let path = split.path.to_path_buf();
                    self.origins = Some(Arc::new(move |row| row_origin(&path, first_row + row as u64)));
                    let rows = self.table.origins.complete(rows, &split.path, &split.position)?;
                    split.position.offset += rows.num_rows() as u64;
                    // No checkpoint has the file's last rows without its end, so a restart does not need the file.
                    if self.table.monitor.is_none() && reading(&split.path, || Ok(file.rows.has_ended()))? {
                        self.finish(number);
                    }
                    return Ok(Some(rows));
                }
                Some(RowChunk::Unreadable { reason, bytes }) => {
                    reject(&self.context, row_origin(&split.path, first_row), reason, &bytes)?;
                    split.position.offset += 1;
                    if bytes.len() > REJECTED_BYTES_SMALL {
                        break;
                    }
                }
                Some(RowChunk::Skipped(rows)) => split.position.offset += rows,
                None => {
                    self.finish(number);
                    break;
                }
            }
        }
        Ok(None)
    }
}

fn row_origin(path: &Path, row: u64) -> String {
    format!("{}, row {row}", path.display())
}

/// Of a monitored directory.
impl BinaryReader {
    /// This subtask's complete files, by fingerprint and name.
    fn complete_files(&mut self, now_ms: u64) -> Result<BTreeMap<(u64, String), ListedFile>, ConnectorError> {
        let (mut before, mut mine) = (std::mem::take(&mut self.seen), BTreeMap::new());
        let mut files = self.table.files_if_there(self.is_one_file)?;
        let mut unfinished = self
            .unfinished
            .keys()
            .filter_map(|number| self.splits.get(number));
        if unfinished.any(|split| !files.contains_key(split.name())) {
            // A listing can miss a file that is renamed meanwhile.
            files = self.table.files_if_there(self.is_one_file)?;
        }
        self.losses.begin_scan(&files);
        let is_by_name = self.table.root.is_immutable();
        files.retain(|name, found| found.is_wanted && (!is_by_name || self.reads(name, None)));
        let unknown = files
            .iter()
            .filter(|(name, found)| before.get(*name).is_none_or(|seen| seen.stat != found.stat));
        self.table
            .root
            .prefetch(unknown.map(|(_, found)| (&found.path, Prefetch::BOTH_ENDS)));
        for (name, found) in files {
            let (path, stat) = (&found.path, found.stat);
            let mut seen = match before.remove(&name).filter(|seen| seen.stat == stat) {
                Some(seen) => seen,
                None => {
                    let fingerprint = match reading(path, || {
                        if path.is_being_written() {
                            return Ok(None);
                        }
                        let (file, opened) = path.open()?;
                        identify(&*self.format, &file, stat.size.min(opened.size))
                    }) {
                        Err(_) if path.is_gone() => continue,
                        fingerprint => fingerprint?,
                    };
                    let reports =
                        fingerprint.is_none() && stat.size > 0 && (is_by_name || self.context.subtask == 0);
                    ScannedFile {
                        stat,
                        fingerprint,
                        report_at_ms: reports.then_some(now_ms + INCOMPLETE_MS),
                    }
                }
            };
            if seen.report_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
                self.context
                    .warnings
                    .report("incomplete files that are not read yet", 1, || {
                        path.display().to_string()
                    });
            }
            if let Some(fingerprint) = seen.fingerprint.filter(|_| self.reads(&name, seen.fingerprint)) {
                mine.insert((fingerprint, name.clone()), found);
            }
            self.seen.insert(name, seen);
        }
        Ok(mine)
    }

    fn scan(&mut self, now_ms: u64) -> Result<(), ConnectorError> {
        let mut free = self.complete_files(now_ms)?;
        let (mut again, mut moved, mut lost) = (Vec::new(), Vec::new(), Vec::new());
        for (number, split) in &self.splits {
            let key = (split.fingerprint().unwrap_or(0), split.name().to_owned());
            match (!split.position.is_gone).then(|| free.remove(&key)).flatten() {
                Some(found) => again.push((*number, key.1, found)),
                None => moved.push((*number, key.0, split)),
            }
        }
        for (number, fingerprint, split) in moved {
            let mut alike = free
                .range((fingerprint, String::new())..)
                .take_while(|(key, _)| key.0 == fingerprint);
            let key = alike
                .find(|(_, found)| split.is_same_object(found.stat))
                .map(|(key, _)| key.clone());
            match key.and_then(|key| free.remove_entry(&key)) {
                Some(((_, name), found)) => again.push((number, name, found)),
                None => lost.push(number),
            }
        }
        for (number, name, found) in again {
            self.rebind(number, name, found);
        }
        let has_unfinished = lost.iter().any(|number| self.unfinished.contains_key(number));
        // With the files of other subtasks, and those that are not complete.
        let mut listed = match has_unfinished {
            true => self.table.files_if_there(self.is_one_file)?,
            false => FileListing::new(),
        };
        listed.retain(|_, found| found.stat.size > 0);
        let renamed = RenamedFiles::among(&listed);
        for number in lost {
            self.handle_missing(number, &renamed)?;
        }
        if !free.is_empty() {
            self.add_new_files(free);
        }
        Ok(())
    }

    fn rebind(&mut self, number: usize, name: String, found: ListedFile) {
        let Some(mut split) = self.splits.remove(&number) else {
            return;
        };
        split.path = found.path;
        split.position.moved_to = (name != file_of(&split.id)).then_some(name);
        split.position.is_gone = false;
        split.position.mtime_ns = found.stat.mtime_ns;
        if let Some(identity) = &mut split.position.identity {
            identity.object = found.stat.object;
        }
        if found.stat.size > split.position.size && !self.unfinished.contains_key(&number) {
            // A finished split never speaks again, so appended blocks are a new one.
            split.id = format!("{}//{}", stem_of(&split.id), split.position.size);
            split.position.size = found.stat.size;
            self.push(split);
        } else {
            self.splits.insert(number, split);
        }
    }

    /// A split's file is not among the complete ones.
    fn handle_missing(&mut self, number: usize, renamed: &RenamedFiles<'_>) -> Result<(), ConnectorError> {
        let Some(split) = self.splits.get_mut(&number) else {
            return Ok(());
        };
        let replacement = self.seen.get(split.name());
        let is_being_written = replacement.is_some_and(|seen| seen.fingerprint.is_none());
        // An update may have changed the pattern.
        let is_wanted = self.table.wanted(&split.path);
        let block = |change: FileChange<'_>| match is_wanted {
            true => self.losses.block(&split.id, &split.path, &split.position, change),
            false => Ok(()),
        };
        match self.unfinished.get(&number) {
            // It can be read to its end as long as it is open.
            Some(Some(_)) => {}
            None => {
                // An Avro file without a block gets another fingerprint with its first one.
                let had_rows = split.position.offset > 0 && !split.position.is_gone;
                if replacement.is_some() && !is_being_written && had_rows {
                    block(FileChange::ReplacedAfterItsEnd)?;
                }
                split.position.is_gone |= !is_being_written;
            }
            // Nothing was read of it: if it comes back, it is new.
            Some(None) if split.position.offset == 0 => {
                let is_removed = replacement.is_none_or(|seen| seen.stat.size == 0);
                if is_removed && !renamed.has(&split.path, &split.position) {
                    block(FileChange::RemovedUnread)?;
                }
                self.splits.remove(&number);
                self.finish(number);
            }
            Some(None) if replacement.is_none() && !split.path.was_removed(split.position.mtime_ns) => {
                return Err(ConnectorError::data(format!(
                    "file '{}' is gone; the job had read {} rows of it. Is its file system mounted here? If it was removed on \
                     purpose, {SKIP_FILE}",
                    split.path.display(),
                    split.position.offset
                )));
            }
            Some(None) => {
                let place = format!("row {}", split.position.offset);
                if replacement.is_none_or(|seen| seen.stat.size == 0) {
                    block(FileChange::Removed(&place))?;
                } else if !is_being_written {
                    block(FileChange::Replaced(&place))?;
                }
                split.position.is_gone |= !is_being_written;
                // Whenever it is found again, it counts as grown and is read on.
                split.position.size = 0;
                self.finish(number);
            }
        }
        Ok(())
    }

    fn add_new_files(&mut self, free: BTreeMap<(u64, String), ListedFile>) {
        let gone = self.splits.iter().filter(|(_, split)| split.position.is_gone);
        let gone: Vec<usize> = gone.map(|(number, _)| *number).collect();
        for number in &gone[..gone.len().saturating_sub(GONE_FILES_MAX).min(free.len())] {
            self.splits.remove(number);
        }
        let mut stems: BTreeSet<String> = self
            .splits
            .values()
            .map(|split| stem_of(&split.id).to_owned())
            .collect();
        let mut new: Vec<_> = free.into_iter().collect();
        new.sort_by(|a, b| a.0.1.cmp(&b.0.1));
        for ((fingerprint, name), ListedFile { path, stat, .. }) in new {
            let mut id = format!("{name}//~{fingerprint:x}");
            while !stems.insert(id.clone()) {
                id.push('+');
            }
            let position = FilePosition {
                size: stat.size,
                mtime_ns: stat.mtime_ns,
                identity: Some(FileIdentity {
                    first_line: fingerprint,
                    object: stat.object,
                }),
                ..FilePosition::default()
            };
            self.push(BinarySplit { id, path, position });
        }
    }

    /// Scans if that is due. Returns the time until the next scan.
    fn watch(&mut self, interval: Duration) -> Result<Duration, ConnectorError> {
        if self
            .scans
            .is_due(self.context.clock.now_ms(), interval, !self.unfinished.is_empty())
        {
            self.scan(self.scans.now_ms())?;
            self.changed = None;
            self.prefetch_unread();
            self.scans.scanned(self.context.clock.now_ms(), interval);
        }
        Ok(self.scans.wait())
    }
}

impl SourceReader for BinaryReader {
    fn poll(&mut self, max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        self.poll_by_event_time(&|_| SplitDemand::new(max_rows, 0))
    }

    fn poll_by_event_time(
        &mut self,
        demand: &dyn Fn(usize) -> SplitDemand,
    ) -> Result<SourcePoll, ConnectorError> {
        let until_scan = self
            .table
            .monitor
            .map(|interval| self.watch(interval))
            .transpose()?;
        if let Some(number) = self.finished.pop_front() {
            return Ok(SourcePoll::SplitFinished(number));
        }
        self.park_and_resume(demand);
        let readable = self.readable.iter().copied().take(OPEN_MAX);
        let Some(split) = readable.min_by_key(|number| demand(*number).event_time_ms) else {
            // Event time must not wait for a subtask that can never have the table's one file.
            let may_get_more = !self.is_one_file || self.reads(&self.table.own_name(), None);
            return Ok(until_scan
                .filter(|_| may_get_more)
                .map_or(SourcePoll::End, SourcePoll::Pending));
        };
        if self.table.root.is_remote() {
            self.open_ahead()?;
        }
        let rows = match self.step(split, demand(split).rows_max.max(1)) {
            Err(_) if self.table.take_replacement() => {
                self.rescan(split);
                None
            }
            rows => rows?,
        };
        Ok(match rows {
            Some(rows) => SourcePoll::Batch(SourceBatch { split, rows }),
            None => SourcePoll::Pending(Duration::ZERO),
        })
    }

    fn origins(&self) -> Option<RowOrigins> {
        self.origins.clone()
    }

    fn splits(&self) -> Vec<String> {
        self.splits_from(0)
    }

    fn splits_from(&self, first: usize) -> Vec<String> {
        let id = |number| {
            self.splits
                .get(&number)
                .map(|split| split.id.clone())
                .unwrap_or_default()
        };
        (first..self.listed).map(id).collect()
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        let states = self
            .entries()
            .into_iter()
            .flat_map(|number| self.states(number))
            .collect();
        Ok(self.table.snapshot_of(states))
    }

    fn snapshot_changes(&mut self) -> Option<SnapshotChanges> {
        let changes = self.take_changes();
        Some(self.table.snapshot_changes_of(changes))
    }
}

/// An entry is the number of a split.
impl DetachableReader for BinaryReader {
    fn entries(&self) -> Vec<usize> {
        self.splits.keys().copied().collect()
    }

    fn take_changed(&mut self) -> Option<BTreeSet<usize>> {
        self.changed.replace(BTreeSet::new())
    }

    fn states(&mut self, number: usize) -> Vec<SplitState> {
        let state = self.splits.get(&number).map(|split| SplitState {
            split_id: split.id.clone(),
            position: split.position.encode(),
            finished: !self.unfinished.contains_key(&number),
        });
        state.into_iter().collect()
    }

    fn split_of(&self, number: usize) -> usize {
        number
    }

    fn candidates(&self) -> Vec<usize> {
        self.readable.iter().copied().take(OPEN_MAX).collect()
    }
}
