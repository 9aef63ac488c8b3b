//! Reads a subtask's text files: in the order of their names or, with event time, always the one that is furthest behind. All
//! files are splits from the start, so the order of reading makes no row late, and reading them in step lets the watermark
//! advance. (Flink counts a file only once it is being read, and drops the rows of the next file as late.)
//!
//! The files of a bounded table are fixed when the job first starts. Files added later are not read after a restart either,
//! or the result would depend on failures. A restart before the first checkpoint is a first start.
//!
//! In a monitored directory the reader discovers new and growing files. A file is finished once it has not changed for one
//! interval. What is appended later becomes a new split, so a finished file never holds the watermark back. Only the newest
//! split of a file is kept.

use super::background::DetachableReader;
use super::bad_text::{skip_rejected, unclosed_quote};
use super::changelog_order::sort_files;
use super::drain::{DrainStage, choose_splits, report_unread};
use super::file::{FileStat, SourcePath};
use super::fingerprint::first_line;
use super::header::{failure, preamble, report_warning};
use super::losses::{FileLosses, block_at_continued_line};
use super::objects::Prefetch;
use super::parking::{OpenSplit, ParkingStep, SplitParking};
use super::position::{FileIdentity, FilePosition};
use super::repeated_snapshots::SeenSnapshots;
use super::row_sample::RowSample;
use super::scan_schedule::ScanSchedule;
use super::split::FileSplit;
use super::stream::TextStream;
use super::table::{FileListing, FileTable};
use holdfast_base::snapshot_rows::SnapshotWarning;
use holdfast_common::features::FILE_SNAPSHOTS;
use holdfast_common::limits::{SOURCE_FILES_OPEN_MAX, SOURCE_POLL_BYTES_MAX};
use holdfast_dataflow::connector::{
    ConnectorError, ConnectorErrorKind, SnapshotChanges, SourceBatch, SourceContext, SourcePoll,
    SourceReader, SplitDemand, SplitState,
};
use holdfast_dataflow::rejection::RowOrigins;
use holdfast_dataflow::resnapshot::SnapshotMarker;
use holdfast_dataflow::warnings::UNFINISHED_LINES;
use holdfast_formats::{LineEnds, TextCodec, TextDecoder};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A poll skips so many rejected records however few rows it wants: one without rows is followed by a pause.
const REJECTED_PER_POLL_MIN: usize = 256;

pub(super) struct TextFileReader {
    pub(super) table: Arc<FileTable>,
    pub(super) format: Arc<dyn TextCodec>,
    pub(super) context: SourceContext,
    /// Of a monitored table the newest split of every file.
    pub(super) splits: Vec<FileSplit>,
    /// Indexes in `splits` whose split was dropped.
    pub(super) vacant: Vec<usize>,
    /// How many splits there were, those included that a newer one of their file has replaced.
    pub(super) listed: usize,
    /// Open files by their place in `splits`.
    pub(super) open: BTreeMap<usize, TextStream>,
    pub(super) decoder: Box<dyn TextDecoder>,
    snapshot_warning: SnapshotWarning,
    seen_snapshots: SeenSnapshots,
    /// Numbers of finished splits that were not reported yet.
    pub(super) finished: VecDeque<usize>,
    /// The table is one file. Once it was read, it may go.
    pub(super) is_one_file: bool,
    /// Files of a monitored directory that other subtasks read, and backups, as they were when that was decided.
    pub(super) others: BTreeMap<String, FileStat>,
    pub(super) losses: FileLosses,
    /// Until the first scan: the files that the checkpoint knows to have rows, of which none was read.
    pub(super) restored_unread: Vec<FileSplit>,
    /// During the first scan: the samples of the files that other subtasks have read, by name.
    pub(super) restored_samples: BTreeMap<String, Vec<RowSample>>,
    /// The splits were not listed yet: those of the checkpoint must be listed before others replace them.
    pub(super) is_starting: bool,
    /// The indexes of the splits that are not finished, at rest or parked, in the order in which they are read.
    readable: VecDeque<usize>,
    /// It knows a split by its index and its number.
    parking: SplitParking<(usize, usize)>,
    /// Files at rest wait for the next scan: those that have grown are known before more is read, or their rows would be late.
    scans: ScanSchedule,
    /// The time of the first poll, by the clock of `scans`.
    started_ms: Option<u64>,
    /// The last poll has found something to do.
    has_backlog: bool,
    /// Of the last batch.
    origins: Option<RowOrigins>,
    /// See [`DetachableReader::take_changed`].
    changed: Option<BTreeSet<usize>>,
    /// Whether the next record is a truncate event whose first [`SourcePoll::Marker`] was returned.
    has_announced_truncate: bool,
    /// The number of the split that the warning of waiting last lines names.
    named_stuck_line: Option<usize>,
    drain: DrainStage,
}

/// What reading a split for one poll came to.
enum ReadProgress {
    /// Rows may be there; there is more to come.
    More,
    /// The split is at its end permanently.
    Finished,
    /// The split is at its end for now.
    Idle,
    /// The split ends before a last line that lacks its line end and is no record yet.
    UnfinishedLine(String),
    /// No rows are there, and a truncate event's marker is due.
    Truncate,
}

impl TextFileReader {
    pub(super) fn new(
        table: Arc<FileTable>,
        format: Arc<dyn TextCodec>,
        context: SourceContext,
        restored: Vec<SplitState>,
        seen_snapshots: SeenSnapshots,
    ) -> Result<Self, ConnectorError> {
        let decoder = format.decoder(&table.origins.content, &table.origins.unread);
        let mut reader = Self {
            is_one_file: table.is_one_file(&restored)?,
            snapshot_warning: table.snapshot_risk.warning(&context, !restored.is_empty()),
            seen_snapshots,
            losses: FileLosses::new(&table, &context, &restored)?,
            restored_unread: Vec::new(),
            restored_samples: BTreeMap::new(),
            format,
            table,
            context,
            splits: Vec::new(),
            vacant: Vec::new(),
            listed: 0,
            open: BTreeMap::new(),
            decoder,
            finished: VecDeque::new(),
            others: BTreeMap::new(),
            is_starting: true,
            readable: VecDeque::new(),
            parking: SplitParking::new(SOURCE_FILES_OPEN_MAX),
            scans: ScanSchedule::default(),
            started_ms: None,
            has_backlog: false,
            origins: None,
            changed: None,
            has_announced_truncate: false,
            named_stuck_line: None,
            drain: DrainStage::NotRequested,
        };
        if reader.table.monitor.is_some() {
            reader.restore_watched(restored)?;
            reader.scan()?;
            reader.restored_samples.clear();
            reader.is_starting = false;
            reader.queue_unfinished();
            return Ok(reader);
        }
        let files = match reader.table.is_read(&restored) {
            true => FileListing::new(),
            false => reader.table.files_if_there(reader.is_one_file)?,
        };
        // Of all subtasks: one that had no files must not take any later.
        match restored.is_empty() {
            true => reader.assign_files(&files)?,
            false => reader.assign_restored(restored, &files)?,
        }
        reader.queue_unfinished();
        Ok(reader)
    }

    /// Makes all unfinished splits readable, and tells a store which files are opened next.
    fn queue_unfinished(&mut self) {
        let splits = &self.splits;
        let parked = (self.parking).retain(|(index, number)| {
            splits
                .get(index)
                .is_some_and(|split| !split.finished && split.number == number)
        });
        let mut indexes: Vec<usize> = (0..splits.len())
            .filter(|index| !splits[*index].finished && !parked.contains(&(*index, splits[*index].number)))
            .filter(|index| self.is_wanted(*index))
            .collect();
        if self.format.is_changelog() {
            sort_files(&mut indexes, |index| self.splits[index].name());
        }
        let unopened = indexes.iter().filter(|index| !self.open.contains_key(index));
        self.table.root.prefetch(unopened.map(|index| {
            let split = &self.splits[*index];
            let prefetch = Prefetch {
                reads_all: split.position.offset == 0 && split.waiting.is_none(),
                ..Prefetch::BEGINNING
            };
            (&split.path, prefetch)
        }));
        self.readable = indexes.into();
    }

    /// Whether a split is still read. A drain leaves a large backlog.
    fn is_wanted(&self, index: usize) -> bool {
        self.drain != DrainStage::Reading || self.splits[index].is_drained
    }

    /// A split that was being read has finished, or rests until the next scan. Such a split is among the first.
    fn unqueue(&mut self, index: usize) {
        if let Some(place) = self.readable.iter().position(|other| *other == index) {
            self.readable.remove(place);
        }
    }

    pub(super) fn push(
        &mut self,
        id: String,
        path: SourcePath,
        position: FilePosition,
        finished: bool,
    ) -> &mut FileSplit {
        let complete = self.table.monitor.is_none();
        let mut split = FileSplit::new(id, self.listed, path, position, complete);
        split.finished = finished;
        if finished {
            self.finished.push_back(split.number);
        }
        self.listed += 1;
        let index = self.vacant.pop().unwrap_or(self.splits.len());
        match self.splits.get_mut(index) {
            Some(dropped) => *dropped = split,
            None => self.splits.push(split),
        }
        &mut self.splits[index]
    }

    /// Closes and reopens files, so that those furthest behind are among the first readable ones.
    fn park_and_resume(&mut self, demand: &dyn Fn(usize) -> SplitDemand) {
        while self.parking.is_needed(self.readable.len())
            && demand(0).is_aligned
            && !self.format.is_changelog()
        {
            let first = self
                .readable
                .iter()
                .take(SOURCE_FILES_OPEN_MAX)
                .map(|index| OpenSplit {
                    id: (*index, self.splits[*index].number),
                    demand: demand(self.splits[*index].number),
                    is_seekable: self.open.get(index).is_none_or(TextStream::is_plain),
                });
            let first: Vec<_> = first.collect();
            match self.parking.step(&first, self.readable.len()) {
                Some(ParkingStep::Park((index, _))) => {
                    self.splits[index].is_interrupted |= self.open.contains_key(&index);
                    self.rest(index);
                    if let Some(changed) = &mut self.changed {
                        changed.insert(index);
                    }
                }
                Some(ParkingStep::Resume((index, _))) => self.readable.push_back(index),
                None => return,
            }
        }
    }

    /// The next split to read: the open one, else the first that is neither finished nor at rest. By event time, the
    /// least of those that may be read concurrently.
    fn next_split(&self, demand: Option<&dyn Fn(usize) -> SplitDemand>) -> Option<usize> {
        let mut readable = self.readable.iter().copied();
        match demand.filter(|_| !self.format.is_changelog()) {
            None => {
                let open = self.open.keys().copied().find(|index| self.is_wanted(*index));
                open.or_else(|| readable.next())
            }
            Some(demand) => {
                let of = |index: usize| demand(self.splits[index].number);
                let concurrent = readable.by_ref().take(SOURCE_FILES_OPEN_MAX);
                let least = concurrent.min_by_key(|i| (of(*i).event_time_ms, *i))?;
                // A file that is further behind is at rest, unless it waits for one of these to end.
                let waits = of(least).is_paused
                    && self.awaits_input()
                    && readable.next().is_none()
                    && !self.parking.has_split_before(of(least).event_time_ms);
                (!waits).then_some(least)
            }
        }
    }

    /// Opens a split's file at its position. `false` if it is to rest first.
    fn open(&mut self, index: usize) -> Result<bool, ConnectorError> {
        if self.open.contains_key(&index) {
            return Ok(true);
        }
        let split = &mut self.splits[index];
        if split.path.is_being_written() {
            self.unqueue(index);
            return Ok(false);
        }
        if self.table.monitor.is_none() {
            split.find_line_ends(&*self.format)?;
            split.find_segment_layout(&*self.format, &*self.decoder)?;
        }
        if split.position.segment.is_none() && !split.begin_segment(&*self.format)? {
            self.finish(index);
            return Ok(false);
        }
        let opened = TextStream::open(&split.path, &split.position);
        let Some(interval) = self.table.monitor else {
            let (mut stream, stat) = opened?;
            stream.set_line_ends(split.line_ends);
            stream.end_at(split.end(&*self.format)?);
            stream.read_ahead();
            (split.position.size, split.position.mtime_ns) = (stat.size, stat.mtime_ns);
            self.open.insert(index, stream);
            return Ok(true);
        };
        if opened.is_err() && split.path.is_gone() {
            // The next scan says what became of it.
            self.unqueue(index);
            return Ok(false);
        }
        let (mut stream, stat) = opened?;
        let now_ms = self.scans.now_ms();
        let has_text = split.observe(&stream, stat, self.started_ms.unwrap_or(now_ms), now_ms, interval);
        let is_compared = split.limit_to_compared(&mut stream, stat);
        if !has_text || !is_compared {
            if stream.is_plain() && is_compared {
                split.note_no_rows();
            }
            self.unqueue(index);
            return Ok(false);
        }
        // Only now is it known whether the file is complete.
        split.find_line_ends(&*self.format)?;
        if stream.is_plain() && split.has_undecided_line_ends(stat.size)? {
            split.note_no_rows();
            split.position.identity = Some(FileIdentity {
                first_line: 0,
                object: stat.object,
            });
            match split.is_complete() {
                true => {
                    let reason = needs_line_break(split);
                    self.hold_last_line(index, reason)?;
                }
                false => self.unqueue(index),
            }
            return Ok(false);
        }
        if split.line_ends == LineEnds::LineFeed
            && stream.follows_return()
            && split.position.first_line().is_some()
            && first_line(&split.path, &*self.format, &*self.decoder)? != split.position.first_line()
        {
            block_at_continued_line(&self.context, &split.path, &split.position)?;
        }
        stream.set_line_ends(split.line_ends);
        stream.allow_shrinking();
        stream.read_ahead();
        // A file that was replaced before its first read may be another subtask's now.
        let is_known = split.position.offset > 0 || split.last_seen() == Some(stat);
        (split.position.size, split.position.mtime_ns) = (stat.size, stat.mtime_ns);
        split.position.identity = Some(FileIdentity {
            first_line: split.position.first_line().filter(|_| is_known).unwrap_or(0),
            object: stat.object,
        });
        self.open.insert(index, stream);
        Ok(true)
    }

    /// Parses until `max_rows` rows are gathered, the poll's share of input is used up or the file ends.
    fn step(&mut self, index: usize, max_rows: usize) -> Result<ReadProgress, ConnectorError> {
        let Some(stream) = self.open.get_mut(&index) else {
            return Ok(ReadProgress::More);
        };
        let split = &mut self.splits[index];
        self.decoder.set_file(split.number);
        if let Some(layout) = &split.layout {
            self.decoder.set_layout(layout);
        }
        // Whose a monitored file is, is asked again when more of it was read.
        let is_claimed = self.table.monitor.is_none() || split.position.first_line().is_some();
        let (mut work, mut rejected) = (0, 0);
        // The writer may only have paused within the last line. So that line is decoded by itself, and waits if it is bad.
        let may_continue =
            self.table.monitor.is_some() && split.path.may_grow() && stream.is_plain() && !split.has_ended();
        let may_wait =
            may_continue && (split.needs_line_end() || !self.context.rejections.has_dead_letter_table());
        let needs_line_end = may_continue && split.needs_line_end() && !self.format.has_delimited_records();
        let mut is_at_last_line = false;
        loop {
            let is_complete = split.ends_with(stream);
            let at_end = is_complete && !needs_line_end && (is_at_last_line || !may_wait);
            let preamble = match split.layout {
                Some(_) => None,
                None => match preamble(
                    &mut *self.decoder,
                    stream,
                    split,
                    is_complete && !needs_line_end,
                    &self.context.warnings,
                ) {
                    Err(error)
                        if may_continue
                            && is_complete
                            && error.kind == ConnectorErrorKind::Data
                            && !stream.window().contains(&b'\n') =>
                    {
                        return Ok(ReadProgress::UnfinishedLine(error.message));
                    }
                    other => other?,
                },
            };
            let decoded = match preamble {
                Some(decoded) => decoded,
                None => match self
                    .decoder
                    .decode(stream.window(), at_end, split.position.line, max_rows)
                {
                    Ok(decoded) => decoded,
                    Err(bad) => {
                        if let Some(event) = bad.record.filter(|_| self.decoder.take_truncate_event()) {
                            split.take(stream, event.before);
                            if self.decoder.rows() > 0 {
                                return Ok(ReadProgress::More);
                            }
                            if self.has_announced_truncate {
                                split.take(stream, event.extent);
                            }
                            self.has_announced_truncate = !self.has_announced_truncate;
                            return Ok(ReadProgress::Truncate);
                        }
                        if is_at_last_line {
                            if bad.record.is_none() || self.decoder.rows() > 0 {
                                let columns = &self.table.origins;
                                self.decoder = self.format.decoder(&columns.content, &columns.unread);
                            }
                            return Ok(ReadProgress::UnfinishedLine(failure(split, &bad).message));
                        }
                        work += skip_rejected(&self.context, stream, split, bad)?;
                        rejected += 1;
                        if rejected >= max_rows.max(REJECTED_PER_POLL_MIN) || work >= SOURCE_POLL_BYTES_MAX {
                            return Ok(ReadProgress::More);
                        }
                        continue;
                    }
                },
            };
            match preamble {
                Some(_) => split.skip(stream, decoded),
                None => split.take(stream, decoded),
            }
            work += decoded.bytes;
            if self.decoder.rows() >= max_rows || work >= SOURCE_POLL_BYTES_MAX {
                if self.table.monitor.is_some() || !stream.window().is_empty() {
                    return Ok(ReadProgress::More);
                }
                // No checkpoint has the file's last rows without its end, so a restart does not need the file.
                if !stream.at_end() {
                    stream.fill(|| split.location(split.position.line))?;
                }
                return Ok(match stream.at_end() && stream.window().is_empty() {
                    true => ReadProgress::Finished,
                    false => ReadProgress::More,
                });
            }
            if preamble.is_some() && decoded.bytes > 0 {
                continue;
            }
            if is_complete && !at_end && !stream.window().is_empty() {
                if self.decoder.rows() > 0 {
                    return Ok(ReadProgress::More);
                }
                is_at_last_line = decoded.bytes == 0;
                if is_at_last_line && needs_line_end {
                    return Ok(ReadProgress::UnfinishedLine(needs_line_break(split)));
                }
                continue;
            }
            if !stream.at_end() {
                let full = stream.is_full();
                match full.then(|| self.decoder.skip_line(stream.window())).flatten() {
                    Some(line) => split.skip(stream, line),
                    None if full && let Some(bad) = unclosed_quote(&*self.format, stream, split) => {
                        skip_rejected(&self.context, stream, split, bad)?;
                        return Ok(ReadProgress::More);
                    }
                    None => work += stream.fill(|| split.location(split.position.line))?,
                }
                if is_claimed {
                    continue;
                }
                return Ok(ReadProgress::More);
            }
            return Ok(if split.is_read(stream) {
                ReadProgress::Finished
            } else {
                ReadProgress::Idle
            });
        }
    }

    fn rows(&mut self, index: usize) -> Result<Option<SourcePoll>, ConnectorError> {
        for run in self.decoder.take_change_runs() {
            if let Some(repetition) = self.seen_snapshots.take(&run) {
                let loss = repetition.loss(&self.table.sql_name, &self.splits[index].location(run.line));
                self.context.warnings.block_unless_accepted(&loss)?;
            }
        }
        let kinds = self.decoder.take_kinds();
        let lines = self.decoder.take_lines();
        let (rows, skipped) = self.decoder.flush()?;
        self.context.bad_records.fetch_add(skipped, Ordering::Relaxed);
        for loss in self.decoder.take_losses() {
            let origin = self.splits[index].location(loss.line);
            loss.block_unless_accepted(&self.table.sql_name, &origin, &self.context)?;
        }
        for warning in self.decoder.take_warnings() {
            report_warning(&self.context.warnings, &self.splits[index], warning);
        }
        let origin = || self.splits[index].path.display().to_string();
        self.snapshot_warning
            .count(self.decoder.take_snapshot_rows(), &self.context, origin);
        if rows.num_rows() == 0 {
            return Ok(None);
        }
        let split = &mut self.splits[index];
        let locator = split.locator();
        self.origins = Some(Arc::new(move |row| locator.name(lines.line_of(row).unwrap_or(1))));
        let rows = self.table.origins.complete(rows, &split.path, &split.position)?;
        let batch = SourceBatch {
            split: split.number,
            rows,
        };
        Ok(Some(match kinds.is_empty() {
            true => SourcePoll::Batch(batch),
            false => SourcePoll::Changes(batch, kinds),
        }))
    }

    /// Closes a file. A monitored one may be opened again, and must be the same up to there then. So must one that is cut, as
    /// long as other segments of it are not finished, and any file that a fallback reads again.
    fn close(&mut self, index: usize) {
        self.splits[index].layout = None;
        if let Some(stream) = self.open.remove(&index) {
            self.splits[index].position.tail = stream.tail();
        }
    }

    fn finish(&mut self, index: usize) {
        let is_plain = self.open.get(&index).is_some_and(TextStream::is_plain);
        self.close(index);
        let split = &mut self.splits[index];
        split.position.text_tail = None;
        // What was appended after the file was opened may have been read, too.
        if is_plain {
            split.position.size = split.position.offset;
        }
        self.finished.push_back(split.number);
        if split.go_to_next_segment(self.listed) {
            self.listed += 1;
        } else {
            split.finished = true;
            self.unqueue(index);
        }
    }

    /// Ends a split before a last line without a line end, so that event time does not wait for the line any longer.
    fn hold_last_line(&mut self, index: usize, reason: String) -> Result<(), ConnectorError> {
        let split = &self.splits[index];
        if split.is_drained {
            self.losses
                .block_at_open_line(&split.id, &split.path, &split.position)?;
        }
        self.finish(index);
        self.splits[index].wait_for_change(reason);
        Ok(())
    }

    /// Reports the last lines that wait, for as long as they do.
    fn report_stuck_lines(&mut self) {
        let mut stuck = (self.splits.iter()).filter_map(|split| Some((split.number, split.stuck_line()?)));
        let (first, reason) = stuck.next().unzip();
        let warnings = &self.context.warnings;
        if std::mem::replace(&mut self.named_stuck_line, first) != first {
            // A warning keeps its example until its number is 0.
            warnings.set(UNFINISHED_LINES, 0, String::new);
        }
        if let Some(reason) = reason {
            warnings.set(UNFINISHED_LINES, 1 + stuck.count() as u64, || reason.to_owned());
        }
    }

    /// A monitored file has no more for now, or a file is parked.
    fn rest(&mut self, index: usize) {
        self.close(index);
        self.unqueue(index);
    }
}

fn needs_line_break(split: &FileSplit) -> String {
    format!(
        "{}: the file's writer may not have finished, so the line may be incomplete; end it with a line break",
        split.location(split.position.line)
    )
}

impl TextFileReader {
    /// The table is one file, which another subtask reads. If this one went on waiting, event time would wait for it.
    fn is_unassigned(&self) -> bool {
        self.is_one_file && !self.owns(&self.table.own_name(), 0)
    }

    /// Whether later scans may find more to read.
    fn awaits_input(&self) -> bool {
        self.table.monitor.is_some() && self.drain != DrainStage::Reading
    }

    fn poll_by(
        &mut self,
        demand: &dyn Fn(usize) -> SplitDemand,
        has_event_time: bool,
    ) -> Result<SourcePoll, ConnectorError> {
        if let Some(interval) = self.table.monitor
            && self.awaits_input()
            && self
                .scans
                .is_due(self.context.clock.now_ms(), interval, self.has_backlog)
        {
            self.scan()?;
            if self.drain == DrainStage::Requested {
                self.drain = DrainStage::Reading;
                self.parking = SplitParking::new(SOURCE_FILES_OPEN_MAX);
                choose_splits(&mut self.splits, &mut self.listed);
            }
            self.report_stuck_lines();
            self.changed = None;
            self.queue_unfinished();
            self.scans.scanned(self.context.clock.now_ms(), interval);
        }
        self.started_ms.get_or_insert(self.scans.now_ms());
        self.has_backlog = true;
        if let Some(index) = self.finished.pop_front() {
            return Ok(SourcePoll::SplitFinished(index));
        }
        self.park_and_resume(demand);
        let Some(index) = self.next_split(has_event_time.then_some(demand)) else {
            self.has_backlog = false;
            if self.drain == DrainStage::Reading {
                report_unread(&self.splits, &self.context.warnings);
            }
            return Ok(match self.awaits_input() && !self.is_unassigned() {
                true => SourcePoll::Pending(self.scans.wait()),
                false => SourcePoll::End,
            });
        };
        if let Some(changed) = &mut self.changed {
            changed.insert(index);
        }
        if !self.open(index)? {
            return Ok(SourcePoll::Pending(Duration::ZERO));
        }
        if self.table.monitor.is_some() && !self.claim(index)? {
            self.unqueue(index);
            return Ok(SourcePoll::Pending(Duration::ZERO));
        }
        let max_rows = demand(self.splits[index].number).rows_max;
        let step = match self.step(index, max_rows.max(1)) {
            // The next scan says what became of it.
            Err(_) if self.table.take_replacement() => ReadProgress::Idle,
            step => step?,
        };
        let rows = self.rows(index)?;
        if matches!(step, ReadProgress::Idle) && self.table.monitor.is_some() {
            self.splits[index].note_no_rows();
        }
        let size = self.splits[index].position.size;
        let has_shrunk = (self.open.get(&index)).is_some_and(|stream| {
            stream.is_plain() && stream.offset() + (stream.window().len() as u64) < size
        });
        match (step, self.table.monitor) {
            (ReadProgress::More, _) => {}
            (ReadProgress::Truncate, _) => return Ok(SourcePoll::Marker(SnapshotMarker::Truncate)),
            // Its group would otherwise wait for the next scan at the end of every file of a backlog.
            (ReadProgress::Idle, Some(interval))
                if demand(0).is_aligned
                    && self.splits[index].may_have_settled(self.scans.now_ms(), interval) =>
            {
                self.close(index);
            }
            (ReadProgress::Idle, Some(_)) => self.rest(index),
            // The next scan says what became of the rest.
            (ReadProgress::Finished, Some(_)) if has_shrunk => self.rest(index),
            (ReadProgress::UnfinishedLine(reason), _) => self.hold_last_line(index, reason)?,
            (ReadProgress::Finished | ReadProgress::Idle, _) => {
                self.finish(index);
                // Its next segment gets a position at once: by that a checkpoint notices if the earlier ones have moved.
                while !self.splits[index].finished && !self.open(index)? {}
            }
        }
        Ok(rows.unwrap_or(SourcePoll::Pending(Duration::ZERO)))
    }
}

impl SourceReader for TextFileReader {
    fn poll(&mut self, max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        self.poll_by(&|_| SplitDemand::new(max_rows, 0), false)
    }

    fn poll_by_event_time(
        &mut self,
        demand: &dyn Fn(usize) -> SplitDemand,
    ) -> Result<SourcePoll, ConnectorError> {
        self.poll_by(demand, true)
    }

    fn end_input(&mut self) -> bool {
        if self.table.monitor.is_some() && self.drain == DrainStage::NotRequested {
            self.drain = DrainStage::Requested;
            self.scans.request();
        }
        self.table.monitor.is_some()
    }

    fn origins(&self) -> Option<RowOrigins> {
        self.origins.clone()
    }

    fn splits(&self) -> Vec<String> {
        self.splits_from(0)
    }

    fn splits_from(&self, first: usize) -> Vec<String> {
        // Those that were replaced keep their numbers, nothing else.
        let mut ids = vec![String::new(); self.listed.saturating_sub(first)];
        if ids.is_empty() {
            return ids;
        }
        for split in &self.splits {
            if let Some(id) = split.number.checked_sub(first).and_then(|at| ids.get_mut(at)) {
                id.clone_from(&split.id);
            }
        }
        ids
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        let table_state = self.table_state();
        let states = (0..self.splits.len()).flat_map(|index| self.states(index));
        let states = states.chain(table_state).collect();
        Ok(self.table.snapshot_of(states))
    }

    fn snapshot_changes(&mut self) -> Option<SnapshotChanges> {
        let changes = self.take_changes();
        Some(self.table.snapshot_changes_of(changes))
    }
}

/// An entry is an index in `splits`.
impl DetachableReader for TextFileReader {
    fn entries(&self) -> Vec<usize> {
        (0..self.splits.len()).collect()
    }

    fn take_changed(&mut self) -> Option<BTreeSet<usize>> {
        self.changed.replace(BTreeSet::new())
    }

    fn states(&mut self, index: usize) -> Vec<SplitState> {
        let split = &mut self.splits[index];
        if split.is_dropped {
            return Vec::new();
        }
        if let Some(stream) = self.open.get(&index)
            && split.position.tail.is_none()
        {
            split.position.tail = stream.tail();
            if !stream.is_plain() && !split.finished {
                split.position.text_tail = stream.text_tail().or(split.position.text_tail);
            }
        }
        split.states().collect()
    }

    fn table_state(&self) -> Option<SplitState> {
        let is_stored = self.format.is_changelog() && self.context.feature_level >= FILE_SNAPSHOTS;
        (is_stored && !self.splits.is_empty()).then(|| self.seen_snapshots.to_split())?
    }

    fn split_of(&self, index: usize) -> usize {
        self.splits[index].number
    }

    fn candidates(&self) -> Vec<usize> {
        let concurrent = self.readable.iter().copied().take(SOURCE_FILES_OPEN_MAX);
        let indexes = concurrent.chain(self.open.keys().copied());
        indexes.map(|index| self.splits[index].number).collect()
    }
}
