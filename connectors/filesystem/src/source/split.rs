//! One split of a text file: its position, and whether it is finished. Knows no other split.

use super::file::{FileStat, SourcePath};
use super::fingerprint::bytes_before;
use super::header::head;
use super::line_locator::LineLocator;
use super::position::{FilePosition, FileSegment, PendingSegments};
use super::segment_boundary::first_record;
use super::segments::{file_of, id_of, stem_of};
use super::stream::{TextStream, line_ends_of};
use super::versions::SuccessorComparison;
use super::writer::WriterState;
use crate::io_error;
use holdfast_dataflow::connector::{ConnectorError, SplitState};
use holdfast_formats::{Consumed, FileLayout, LineEnds, TextCodec, TextDecoder};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

/// How long event time waits for the rest of a last line: a minute, or so many intervals if that is longer. The line is never
/// read because of that, but only if its writer has finished. A writer that has merely closed the file has this time to open it
/// again.
const LAST_LINE_WAIT: Duration = Duration::from_secs(60);
const LAST_LINE_INTERVALS: u32 = 10;
/// So much text without a line feed shows that carriage returns end the lines; see [`TextCodec::line_ends`].
const FIRST_LINE_BYTES_MAX: u64 = 64 << 10;

/// A file that is read, or the segments of one that this subtask reads in turn. Of a monitored file the newest split.
pub(super) struct FileSplit {
    pub(super) id: String,
    /// What callers know it by: its index among all that were ever listed.
    pub(super) number: usize,
    pub(super) path: SourcePath,
    /// Its tail is computed lazily after the offset moves.
    pub(super) position: FilePosition,
    pub(super) finished: bool,
    /// As [`Self::find_line_ends`] has found them.
    pub(super) line_ends: LineEnds,
    /// How the open file's records are read, once its head has said so.
    pub(super) layout: Option<FileLayout>,
    /// The layout of a file that is read in segments, which the search for their first records needs before the file is open.
    segment_layout: Option<FileLayout>,
    /// Segments to read after this one. What comes later in a file may then have been read before only by a subtask whose event
    /// time does not count for it, so that no more rows are late than if one subtask read all.
    pub(super) waiting: Option<PendingSegments>,
    /// Monitored files: what the file looked like when it was last found, and found to be the same.
    pub(super) found: Option<FileStat>,
    /// Monitored files that are gone: the last comparison with the next file of that name.
    pub(super) successor: Option<SuccessorComparison>,
    /// Monitored files: what a scan has last compared with the gone files of its name, while it may still repeat one.
    pub(super) compared: Option<FileStat>,
    /// Monitored files: it may be the copy of one that is about to be emptied, and then it was read already.
    pub(super) is_copy: bool,
    /// Monitored files: another subtask reads it, or it was evicted.
    pub(super) is_dropped: bool,
    /// Monitored files: what the file looked like when it was last opened, and since when.
    seen: Option<(FileStat, u64)>,
    /// Monitored files: what the file looked like when the split ended before a last line without a line end.
    with_unfinished_line: Option<FileStat>,
    /// Monitored files: it was closed before its end, or not opened by this reader yet.
    pub(super) is_interrupted: bool,
    /// Monitored files: a drain reads it to its end.
    pub(super) is_drained: bool,
    /// See [`TextCodec::has_delimited_records`].
    has_delimited_records: bool,
    /// Unchanged for an interval: the file is at its end if that is a line's.
    unchanged: bool,
    /// Monitored files: its writer has continued after a pause, so it may also pause within a line.
    pub(super) has_pausing_writer: bool,
    /// The split ends with the file's last byte, or before its last line if that [needs a line end](Self::needs_line_end).
    complete: bool,
    /// Monitored files: as of the last look at a file that had stopped changing before its end.
    writer: WriterState,
    /// Monitored files: why the split has ended before its last line.
    wait_reason: String,
    locator: Option<Arc<LineLocator>>,
    /// See [`first_record`].
    needs_long_look: Cell<bool>,
}

impl FileSplit {
    /// `complete`: the file is not monitored, and is read as it is.
    pub(super) fn new(
        id: String,
        number: usize,
        path: SourcePath,
        position: FilePosition,
        complete: bool,
    ) -> Self {
        Self {
            id,
            number,
            path,
            position,
            finished: false,
            line_ends: LineEnds::default(),
            layout: None,
            segment_layout: None,
            waiting: None,
            found: None,
            successor: None,
            compared: None,
            is_copy: false,
            is_dropped: false,
            seen: None,
            with_unfinished_line: None,
            is_interrupted: true,
            is_drained: false,
            has_delimited_records: false,
            unchanged: complete,
            has_pausing_writer: false,
            complete,
            writer: match complete {
                true => WriterState::Published,
                false => WriterState::Unknown,
            },
            wait_reason: String::new(),
            locator: None,
            needs_long_look: Cell::new(false),
        }
    }

    /// What its file is called now.
    pub(super) fn name(&self) -> &str {
        self.position.moved_to.as_deref().unwrap_or(file_of(&self.id))
    }

    /// What a monitored file looked like when it was last found or opened; `None` if a checkpoint does not say all of it.
    pub(super) fn last_seen(&self) -> Option<FileStat> {
        let of_position = self.position.identity.map(|identity| FileStat {
            size: self.position.size,
            mtime_ns: self.position.mtime_ns,
            object: identity.object,
        });
        self.found.or(of_position)
    }

    /// Whether nothing happened to a monitored file since then.
    pub(super) fn looks_like(&self, stat: FileStat) -> bool {
        !self.position.is_gone && !self.has_more(stat) && self.last_seen() == Some(stat)
    }

    /// Whether the split is finished, and its monitored file may have new records.
    pub(super) fn has_more(&self, stat: FileStat) -> bool {
        self.finished && self.position.size != stat.size && self.with_unfinished_line != Some(stat)
    }

    /// What follows the position of this finished split is not read again until the file changes, or the job restarts.
    pub(super) fn wait_for_change(&mut self, reason: String) {
        self.wait_reason = reason;
        self.with_unfinished_line = self.seen.map(|(stat, _)| stat);
        self.found = self.with_unfinished_line;
    }

    /// A monitored file is another version with the same text before the position.
    pub(super) fn adopt(&mut self, stat: FileStat) {
        self.found = Some(stat);
        (self.position.size, self.position.mtime_ns) = (stat.size, stat.mtime_ns);
        if let Some(identity) = &mut self.position.identity {
            identity.object = stat.object;
        }
    }

    /// Notes what a monitored file looks like now. `false` if there is nothing to read in it yet.
    pub(super) fn observe(
        &mut self,
        stream: &TextStream,
        stat: FileStat,
        started_ms: u64,
        now_ms: u64,
        interval: Duration,
    ) -> bool {
        if self.is_drained {
            self.seen = Some((stat, now_ms));
            return stream.is_plain() || self.has_ended();
        }
        let is_as_restored = stream.is_plain()
            && self.found.is_none()
            && self.position.offset > 0
            && (self.position.size, self.position.mtime_ns) == (stat.size, stat.mtime_ns);
        let since_ms = match self.seen {
            Some((seen, since_ms)) if seen == stat => since_ms,
            None if is_as_restored => started_ms,
            _ => now_ms,
        };
        let has_grown = self
            .seen
            .is_some_and(|(seen, _)| (1..stat.size).contains(&seen.size));
        let is_within_record = self
            .seen
            .is_some_and(|(seen, _)| self.position.offset < seen.size);
        self.has_pausing_writer |= self.unchanged && has_grown && is_within_record;
        self.seen = Some((stat, since_ms));
        let quiet_ms = match self.path.may_grow() {
            true => now_ms.saturating_sub(since_ms),
            false => u64::MAX,
        };
        self.unchanged = quiet_ms >= nonzero_millis(interval);
        if !stream.is_plain() {
            // A partly written compressed file looks damaged, so it is not read until it stops changing.
            self.complete = self.unchanged;
            return self.complete;
        }
        if self.is_copy && !self.unchanged {
            return false;
        }
        let wait = LAST_LINE_WAIT.max(interval.saturating_mul(LAST_LINE_INTERVALS));
        let may_have_last_line = self.unchanged && self.position.offset < stat.size;
        self.writer = match self.path.may_grow() {
            true if may_have_last_line => WriterState::of(&self.path),
            true => WriterState::Unknown,
            false => WriterState::Published,
        };
        self.complete = self.writer == WriterState::Published || quiet_ms >= nonzero_millis(wait);
        // Of an unchanged file everything was read but a line without its end. That may still become a row, which would be
        // late if the split were finished: event time waits for it, and no longer than this.
        let is_interrupted = std::mem::take(&mut self.is_interrupted);
        self.complete || is_interrupted || !may_have_last_line
    }

    /// Leaves what was written since the last comparison to the next scan, after [`Self::observe`]. `false` if that is all.
    pub(super) fn limit_to_compared(&mut self, stream: &mut TextStream, stat: FileStat) -> bool {
        let Some(compared) = self.compared.filter(|_| !self.is_drained) else {
            return true;
        };
        if stream.is_plain() {
            stream.pause_at(compared.size);
        }
        if stat == compared {
            return true;
        }
        self.unchanged = false;
        self.complete = false;
        stream.is_plain() && stat.object == compared.object
    }

    /// A drain declares the file complete, unless a process has it open for writing.
    pub(super) fn end_input(&mut self) {
        self.is_drained = true;
        self.unchanged = true;
        self.complete = true;
        self.has_pausing_writer = false;
        self.writer = match WriterState::of(&self.path) {
            WriterState::Open => WriterState::Open,
            WriterState::Unknown | WriterState::Closed | WriterState::Published => WriterState::Published,
        };
    }

    /// Whether a drain reads the monitored file as a bounded table does.
    pub(super) fn has_ended(&self) -> bool {
        self.is_drained && self.writer.has_finished()
    }

    /// Whether a monitored file was opened, by this reader or an earlier one.
    pub(super) fn is_begun(&self) -> bool {
        self.position.offset > 0 || self.seen.is_some()
    }

    /// The bytes after the position of a monitored file, as last seen. Of a compressed file, all of them.
    pub(super) fn unread_bytes(&self) -> u64 {
        let stats = self.found.into_iter().chain(self.seen.map(|(stat, _)| stat));
        let size = stats.map(|stat| stat.size).fold(self.position.size, u64::max);
        match self.position.tail {
            Some(_) => size.saturating_sub(self.position.offset),
            None => size,
        }
    }

    /// Whether the last line of a growing file may be the beginning of a longer one, however long the file is unchanged.
    pub(super) fn needs_line_end(&self) -> bool {
        self.has_pausing_writer || !self.writer.has_finished()
    }

    /// Whether the only carriage return of a growing file may turn out to be part of its first line.
    pub(super) fn has_undecided_line_ends(&self, size: u64) -> Result<bool, ConnectorError> {
        let is_final = self.complete && !self.needs_line_end();
        if is_final || self.line_ends != LineEnds::CarriageReturn || self.position.offset > 0 {
            return Ok(false);
        }
        let end = bytes_before(&self.path, size)?;
        let has_one_within =
            |end: Vec<u8>| memchr::memchr_iter(b'\r', &end).count() < 2 && !end.ends_with(b"\r");
        Ok(size < FIRST_LINE_BYTES_MAX && end.is_some_and(has_one_within))
    }

    /// Whether event time has waited long enough for the last line.
    pub(super) fn is_complete(&self) -> bool {
        self.complete
    }

    /// A monitored file had nothing to read. If it is removed now, as after an aborted upload, no row is missing.
    pub(super) fn note_no_rows(&mut self) {
        if self.position.offset == 0 {
            self.position.size = 0;
        }
    }

    /// Whether the split has ended before a last line without a line end.
    pub(super) fn has_unfinished_line(&self) -> bool {
        self.finished
            && self
                .with_unfinished_line
                .is_some_and(|stat| stat.size > self.position.offset)
    }

    /// Why the last line waits, unless a writer is known to be at work on it.
    pub(super) fn stuck_line(&self) -> Option<&str> {
        let is_there = !self.position.is_gone && !self.is_dropped;
        (is_there && self.has_unfinished_line() && self.writer != WriterState::Open)
            .then_some(&self.wait_reason)
    }

    /// Whether a monitored file is the same as when it was last opened.
    pub(super) fn was_opened_as(&self, stat: FileStat) -> bool {
        self.seen.is_some_and(|(seen, _)| seen == stat)
    }

    /// Lets a scan continue the split once the writer of its unfinished line has finished. A close or a rename changes neither
    /// the file's size nor its modification time.
    pub(super) fn check_writer(&mut self) {
        if !self.has_unfinished_line() || self.writer.has_finished() || self.position.is_gone {
            return;
        }
        self.writer = WriterState::of(&self.path);
        if !self.needs_line_end() {
            self.with_unfinished_line = None;
        }
    }

    /// Whether an interval has passed since the file was opened, so that opening it again can show that it is at its end.
    pub(super) fn may_have_settled(&self, now_ms: u64, interval: Duration) -> bool {
        let is_old =
            |(_, since_ms): (FileStat, u64)| now_ms.saturating_sub(since_ms) >= nonzero_millis(interval);
        !self.unchanged && self.seen.is_some_and(is_old)
    }

    /// Looks at the start of the file, wherever the split is in it.
    pub(super) fn find_line_ends(&mut self, format: &dyn TextCodec) -> Result<(), ConnectorError> {
        self.line_ends = line_ends_of(&self.path, format, self.complete)?;
        self.has_delimited_records = format.has_delimited_records();
        Ok(())
    }

    /// Whether the last record in the window is whole, line end or not.
    pub(super) fn ends_with(&self, stream: &TextStream) -> bool {
        stream.at_end() && self.complete
    }

    /// Whether nothing is left of a file whose end was reached.
    pub(super) fn is_read(&self, stream: &TextStream) -> bool {
        self.complete || (self.unchanged && stream.window().is_empty())
    }

    /// Moves past rows that were decoded.
    pub(super) fn take(&mut self, stream: &mut TextStream, decoded: Consumed) {
        if let Some(sample) = &mut self.position.sample {
            let text = &stream.window()[..decoded.bytes];
            sample.add(text, self.position.offset, self.has_delimited_records);
        }
        self.skip(stream, decoded);
    }

    /// Moves past text that is no row, such as a header or a bad record.
    pub(super) fn skip(&mut self, stream: &mut TextStream, decoded: Consumed) {
        if decoded.bytes == 0 {
            return;
        }
        // A byte order mark is not a line.
        self.position.mid_line = decoded.lines > 0 && stream.window().get(decoded.bytes - 1) != Some(&b'\n');
        if let Some(checksum) = &mut self.position.checksum {
            let text = self.line_ends.swapped(&stream.window()[..decoded.bytes]);
            *checksum = crc32c::crc32c_append(*checksum, &text);
        }
        stream.advance(decoded.bytes);
        self.position.offset = stream.offset();
        self.position.line += decoded.lines;
        self.position.tail = None;
        self.position.text_tail = None;
        self.take_next_segments();
    }

    /// Moves past the rest of a last line that was read without its line end, as far as the file has it. The position stays
    /// `mid_line` until the line end arrives. Returns whether that rest was more than the line end: some writers begin each
    /// record with the line end of the one before, and others have paused within a record.
    pub(super) fn skip_rest_of_line(&mut self, format: &dyn TextCodec) -> Result<bool, ConnectorError> {
        self.line_ends = line_ends_of(&self.path, format, true)?;
        let (mut stream, _) = TextStream::open(&self.path, &self.position)?;
        stream.set_line_ends(self.line_ends);
        let mut has_skipped_text = false;
        loop {
            stream.fill(|| self.location(self.position.line))?;
            let end = memchr::memchr(b'\n', stream.window());
            let bytes = end.map_or(stream.window().len(), |end| end + 1);
            let has_text = stream.window()[..bytes]
                .iter()
                .any(|byte| !matches!(byte, b'\r' | b'\n'));
            if has_text && format.has_delimited_records() {
                self.position.mid_line = false;
                break;
            }
            has_skipped_text |= has_text;
            self.skip(&mut stream, Consumed { bytes, lines: 0 });
            self.position.mid_line = end.is_none();
            if end.is_some() || stream.at_end() {
                break;
            }
        }
        self.position.tail = stream.tail();
        self.position.size = self.position.offset;
        Ok(has_skipped_text)
    }

    /// Becomes the split of what was appended: a finished one never speaks again.
    pub(super) fn continue_after_append(&mut self, number: usize) {
        self.id = format!("{}//{}", stem_of(&self.id), self.position.offset);
        self.number = number;
        self.finished = false;
        self.with_unfinished_line = None;
    }

    /// For messages: a line of the file, by its number as the decoder has it.
    pub(super) fn location(&self, line: u64) -> String {
        LineLocator::new(&self.path, self.first_offset(), self.line_ends).name(line)
    }

    /// As [`Self::location`], for many lines and for later.
    pub(super) fn locator(&mut self) -> Arc<LineLocator> {
        let start = self.first_offset();
        self.locator.take_if(|locator| !locator.is_for(&self.path, start));
        let new = || Arc::new(LineLocator::new(&self.path, start, self.line_ends));
        self.locator.get_or_insert_with(new).clone()
    }

    /// The offset from which lines are counted.
    fn first_offset(&self) -> u64 {
        self.position.segment.map_or(0, |segment| segment.begin)
    }
}

impl FileSplit {
    /// Reads the header of a file that has segments, since its delimiter decides where a quoted field can begin.
    pub(super) fn find_segment_layout(
        &mut self,
        format: &dyn TextCodec,
        decoder: &dyn TextDecoder,
    ) -> Result<(), ConnectorError> {
        let has_segments = self.waiting.is_some() || self.position.segment.is_some();
        if has_segments && format.has_multiline_fields() && self.segment_layout.is_none() {
            self.segment_layout = head(decoder, self)?.map(|header| header.layout);
        }
        Ok(())
    }

    /// Goes to the first record of the next segment. `false` if it has none.
    pub(super) fn begin_segment(&mut self, format: &dyn TextCodec) -> Result<bool, ConnectorError> {
        let Some(waiting) = self.waiting.as_mut().filter(|w| !w.segments.is_empty()) else {
            return Ok(true);
        };
        let (number, segmentation) = (waiting.segments.remove(0), waiting.segmentation);
        let cut = segmentation.begin_of(number);
        let found = match number {
            0 => Some(0),
            _ => self.first_record(cut, format)?,
        };
        let begin = found.unwrap_or(cut);
        self.position = FilePosition {
            offset: begin,
            line: if number == 0 { 1 } else { 2 },
            segment: Some(FileSegment {
                segmentation,
                begin,
                number,
            }),
            ..FilePosition::default()
        };
        Ok(found.is_some())
    }

    /// Where the next segment begins that another split reads; `None` if this one reads to the file's end.
    pub(super) fn end(&self, format: &dyn TextCodec) -> Result<Option<u64>, ConnectorError> {
        let Some(FileSegment {
            segmentation, number, ..
        }) = self.position.segment
        else {
            return Ok(None);
        };
        let mine = self.waiting.as_ref().map_or(&[][..], |waiting| &waiting.segments);
        for (step, next) in (number + 1..segmentation.count).enumerate() {
            if mine.get(step) == Some(&next) {
                continue;
            }
            if let Some(begin) = self.first_record(segmentation.begin_of(next), format)? {
                return Ok(Some(begin));
            }
        }
        Ok(None)
    }

    fn first_record(&self, cut: u64, format: &dyn TextCodec) -> Result<Option<u64>, ConnectorError> {
        let failed = |e: std::io::Error| io_error("read", &self.path, e);
        let (file, _) = self.path.open().map_err(failed)?;
        let finder = match &self.segment_layout {
            Some(layout) => format.boundary_finder().in_layout(layout),
            None => format.boundary_finder(),
        };
        first_record(&file, cut, finder, self.line_ends, &self.needs_long_look).map_err(failed)
    }

    /// The segments that follow are read without a break if they are this split's, too.
    fn take_next_segments(&mut self) {
        let (Some(segment), Some(waiting)) = (&mut self.position.segment, &mut self.waiting) else {
            return;
        };
        while waiting.segments.first() == Some(&(segment.number + 1))
            && self.position.offset >= segment.segmentation.begin_of(segment.number + 1)
        {
            waiting.segments.remove(0);
            segment.number += 1;
        }
    }

    /// Whether a segment follows the one that has ended. It is a split of its own then.
    pub(super) fn go_to_next_segment(&mut self, number: usize) -> bool {
        let next = self
            .waiting
            .as_ref()
            .and_then(|waiting| waiting.segments.first().copied());
        let Some(next) = next else {
            return false;
        };
        self.id = id_of(file_of(&self.id), next);
        self.number = number;
        self.position = FilePosition::default();
        true
    }

    /// What a checkpoint holds of it: where it is, and what it has not begun.
    pub(super) fn states(&self) -> impl Iterator<Item = SplitState> {
        let waiting = self
            .waiting
            .as_ref()
            .filter(|waiting| !waiting.segments.is_empty());
        let has_begun = self.position.segment.is_some() || waiting.is_none();
        let current = has_begun.then(|| SplitState {
            split_id: self.id.clone(),
            position: self.position.encode(),
            finished: self.finished,
        });
        let rest = waiting.map(|waiting| SplitState {
            split_id: id_of(file_of(&self.id), waiting.segments[0]),
            position: FilePosition {
                waiting: Some(waiting.clone()),
                ..FilePosition::default()
            }
            .encode(),
            finished: false,
        });
        current.into_iter().chain(rest)
    }
}

pub(super) fn nonzero_millis(duration: Duration) -> u64 {
    holdfast_common::clock::millis(duration).max(1)
}
