//! A sliding window over a file's text, decompressed and converted to UTF-8. Knows no format.

use super::bad_input::SKIP_FILE;
use super::file::{FileStat, SourcePath};
use super::header::BYTE_ORDER_MARK;
use super::position::{FilePosition, TAIL_BYTES};
use super::utf16;
use crate::io_error;
use flate2::bufread::MultiGzDecoder;
use holdfast_common::limits::{FILE_LINE_BYTES_MAX, RECORD_BYTES_MAX, SOURCE_CHUNK_BYTES};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_formats::{
    FileEncoding, HEAD_BYTES, InputFile, LineEnds, TextCodec, UnsupportedContent, detect_encoding,
};
use std::io::{BufReader, Cursor, Read};
use std::path::{Path, PathBuf};

/// The longest record with its line end, and so what the window holds at most, unless it is one line. Whether a record is too
/// long must not depend on where a reader began.
pub(super) const WINDOW_BYTES_MAX: usize = RECORD_BYTES_MAX + 1;
/// What the window grows by for a longer line. Less than a record, so that no other one gains from it.
const LONG_LINE_STEP_BYTES: usize = RECORD_BYTES_MAX / 2;
/// The first read of a small file has room for so many times its size, which most compressed text fits into.
const FIRST_READ_FACTOR: usize = 8;

enum StreamInput {
    /// The text is the file's bytes.
    Plain(InputFile),
    /// It comes out of them, and nothing was read yet: a file that is still being written may have only half a beginning.
    Encoded(Option<InputFile>, FileEncoding),
    /// It comes out of them.
    Decoded(Box<dyn Read + Send>),
}

pub(super) struct TextStream {
    path: PathBuf,
    input: StreamInput,
    /// It has been applied to all of `buffer`.
    line_ends: LineEnds,
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    /// What the next read asks for. Clearing a whole chunk would cost more than reading a small file.
    read_bytes: usize,
    /// Offset of `start` in the text.
    offset: u64,
    /// Text still to be skipped before the window begins (what is compressed cannot be entered in the middle).
    to_skip: u64,
    /// Where the text ends for this reader, if not with the file: at the beginning of a record.
    until: Option<u64>,
    /// The size that the file seems to have, although it may have grown.
    visible_bytes: Option<u64>,
    /// It is a log that may be truncated.
    may_shrink: bool,
    at_end: bool,
}

/// What the beginning of an open file says of it.
fn coding_of(path: &Path, file: &InputFile) -> Result<FileEncoding, ConnectorError> {
    let mut head = [0; HEAD_BYTES];
    let length = file
        .read_up_to(&mut head, 0)
        .map_err(|e| io_error("read", path, e))?;
    detect_encoding(&head[..length]).map_err(|foreign| unreadable(path, foreign))
}

fn unreadable(path: &Path, foreign: UnsupportedContent) -> ConnectorError {
    ConnectorError::data(format!(
        "{} is {}: {}, or exclude it with 'source.path.regex-pattern'",
        path.display(),
        foreign.what,
        foreign.remedy
    ))
}

/// The text of a file whose bytes are something else.
fn decode_content(
    path: &Path,
    file: &InputFile,
    coding: FileEncoding,
) -> Result<Box<dyn Read + Send>, ConnectorError> {
    let damaged = |e: std::io::Error| {
        let path = path.display();
        ConnectorError::data(format!(
            "{path}: the compressed content is corrupt at its beginning: {e}"
        ))
        .caused_by(e)
    };
    let file = BufReader::with_capacity(SOURCE_CHUNK_BYTES / 4, file.section(0..u64::MAX));
    let mut decompressed: Box<dyn Read + Send> = match coding {
        FileEncoding::Plain => return Ok(Box::new(file)),
        FileEncoding::Utf16 { big_endian } => return Ok(Box::new(utf16::as_utf8(file, big_endian))),
        FileEncoding::Gzip => Box::new(MultiGzDecoder::new(file)),
        FileEncoding::Zstandard => Box::new(zstd::stream::read::Decoder::with_buffer(file).map_err(damaged)?),
    };
    let mut head = Vec::new();
    (&mut decompressed)
        .take(HEAD_BYTES as u64)
        .read_to_end(&mut head)
        .map_err(damaged)?;
    let within = detect_encoding(&head).map_err(|foreign| unreadable(path, foreign))?;
    let whole = Cursor::new(head).chain(decompressed);
    match within {
        FileEncoding::Plain => Ok(Box::new(whole)),
        FileEncoding::Utf16 { big_endian } => Ok(Box::new(utf16::as_utf8(whole, big_endian))),
        FileEncoding::Gzip | FileEncoding::Zstandard => Err(unreadable(
            path,
            UnsupportedContent {
                what: "compressed twice",
                remedy: "decompress it once",
            },
        )),
    }
}

/// A file's text from its start; `None` if the file is gone, or compressed and not complete.
fn text_of(path: &SourcePath) -> Result<Option<Box<dyn Read + Send>>, ConnectorError> {
    let (file, _) = match path.open() {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        file => file.map_err(|e| io_error("open", path, e))?,
    };
    match coding_of(path, &file)? {
        FileEncoding::Plain => Ok(Some(Box::new(file.section(0..u64::MAX)))),
        coding => Ok(decode_content(path, &file, coding).ok()),
    }
}

/// The beginning of a file's text, and whether that is all of it; `None` if the file is gone, or compressed and not complete.
pub(super) fn beginning_of(
    path: &SourcePath,
    bytes_max: usize,
) -> Result<Option<(Vec<u8>, bool)>, ConnectorError> {
    let Some(text) = text_of(path)? else {
        return Ok(None);
    };
    let mut head = Vec::new();
    let read = text.take(bytes_max as u64).read_to_end(&mut head);
    Ok(read.ok().map(|length| (head, length < bytes_max)))
}

/// What ends a file's lines. `is_complete`: it will not grow. That it is gone or corrupt is left for its reader to report.
pub(super) fn line_ends_of(
    path: &SourcePath,
    format: &dyn TextCodec,
    is_complete: bool,
) -> Result<LineEnds, ConnectorError> {
    let Some(text) = text_of(path)? else {
        return Ok(LineEnds::default());
    };
    let mut failure = None;
    let line_ends = {
        let bytes = BufReader::new(text).bytes();
        let mut bytes = bytes.map_while(|byte| byte.map_err(|error| failure = Some(error)).ok());
        let first: Vec<u8> = bytes.by_ref().take(BYTE_ORDER_MARK.len()).collect();
        let first = first.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&first);
        format.line_ends(&mut first.iter().copied().chain(bytes), is_complete)
    };
    match failure {
        Some(error) if error.raw_os_error().is_some() => Err(io_error("read", path, error)),
        _ => Ok(line_ends),
    }
}

/// The bytes just before an offset.
fn read_tail(file: &InputFile, offset: u64) -> std::io::Result<Vec<u8>> {
    let length = offset.min(u64::from(TAIL_BYTES));
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
    file.read_exact_at(&mut bytes, offset - length)?;
    Ok(bytes)
}

pub(super) fn checksum(tail: &[u8]) -> (u16, u32) {
    (
        u16::try_from(tail.len()).unwrap_or(TAIL_BYTES),
        crc32c::crc32c(tail),
    )
}

impl TextStream {
    /// Opens a file at a position, after checking that it is still the file that the position is of.
    pub(super) fn open(
        path: &SourcePath,
        position: &FilePosition,
    ) -> Result<(Self, FileStat), ConnectorError> {
        let (file, stat) = path.open().map_err(|e| io_error("open", path, e))?;
        let coding = coding_of(path, &file)?;
        let mut tail = Vec::new();
        let (input, to_skip) = match coding {
            FileEncoding::Plain => {
                if stat.size >= position.offset {
                    tail = read_tail(&file, position.offset).map_err(|e| io_error("read", path, e))?;
                }
                (StreamInput::Plain(file), 0)
            }
            _ => (StreamInput::Encoded(Some(file), coding), position.offset),
        };
        if position.offset > 0 {
            check_same(path, coding, stat, position, &tail)?;
        }
        let read_bytes =
            usize::try_from(stat.size).map_or(usize::MAX, |size| size.saturating_mul(FIRST_READ_FACTOR));
        let stream = Self {
            path: path.to_path_buf(),
            input,
            line_ends: LineEnds::default(),
            start: tail.len(),
            end: tail.len(),
            buffer: tail,
            read_bytes: read_bytes.clamp(HEAD_BYTES, SOURCE_CHUNK_BYTES),
            offset: position.offset,
            to_skip,
            until: None,
            visible_bytes: None,
            may_shrink: false,
            at_end: false,
        };
        Ok((stream, stat))
    }

    /// Whether the text is the file's bytes, so that reading can begin anywhere in it.
    pub(super) fn is_plain(&self) -> bool {
        matches!(self.input, StreamInput::Plain(_))
    }

    /// Whether the byte before the position is a carriage return. Call it before [`Self::set_line_ends`].
    pub(super) fn follows_return(&self) -> bool {
        self.buffer[..self.start].ends_with(b"\r")
    }

    /// Has the window show line feeds, whatever ends the file's lines. Call it once, before anything is read.
    pub(super) fn set_line_ends(&mut self, line_ends: LineEnds) {
        self.line_ends = line_ends;
        line_ends.swap(&mut self.buffer);
    }

    /// It is no error that the file becomes shorter while it is read.
    pub(super) fn allow_shrinking(&mut self) {
        self.may_shrink = true;
    }

    /// Lets the text end at an offset.
    pub(super) fn end_at(&mut self, until: Option<u64>) {
        self.until = until;
    }

    /// Hides what follows an offset of a plain file, as if it was not written yet.
    pub(super) fn pause_at(&mut self, offset: u64) {
        self.visible_bytes = Some(offset);
    }

    /// All of the text will be read, up to where it ends for this reader. Call it before anything is read.
    pub(super) fn read_ahead(&mut self) {
        match &mut self.input {
            StreamInput::Plain(file) => *file = file.read_ahead(self.offset..self.until.unwrap_or(u64::MAX)),
            StreamInput::Encoded(Some(file), _) => *file = file.read_ahead(0..u64::MAX),
            StreamInput::Encoded(None, _) | StreamInput::Decoded(_) => {}
        }
    }

    /// Whether more of the file follows than this reader sees.
    pub(super) fn has_limit(&self) -> bool {
        self.until.is_some()
    }

    /// The content from the current offset on, as far as it was read.
    pub(super) fn window(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Moves the window on.
    pub(super) fn advance(&mut self, bytes: usize) {
        self.start += bytes;
        self.offset += bytes as u64;
    }

    /// Offset of the window's first byte.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Length and checksum of the bytes just before the offset, if they are the file's.
    pub(super) fn tail(&self) -> Option<(u16, u32)> {
        self.is_plain().then(|| self.text_tail())?
    }

    /// Length and checksum of the text just before the offset, once it was read.
    pub(super) fn text_tail(&self) -> Option<(u16, u32)> {
        let length = self.offset.min(u64::from(TAIL_BYTES));
        let begin = self.start.checked_sub(usize::try_from(length).ok()?)?;
        (self.to_skip == 0 && length > 0 || self.is_plain())
            .then(|| checksum(&self.line_ends.swapped(&self.buffer[begin..self.start])))
    }

    /// Nothing follows the window.
    pub(super) fn at_end(&self) -> bool {
        self.at_end && !self.is_cut_off()
    }

    /// The record that the window begins with is longer than any may be.
    pub(super) fn is_full(&self) -> bool {
        self.end - self.start >= self.window_bytes_max() || self.is_cut_off()
    }

    fn window_bytes_max(&self) -> usize {
        match self.window().get(..WINDOW_BYTES_MAX) {
            Some(start) if memchr::memchr(b'\n', start).is_none() => FILE_LINE_BYTES_MAX + 1,
            _ => WINDOW_BYTES_MAX,
        }
    }

    /// What is wrong if [`Self::is_full`].
    pub(super) fn too_long(&self) -> String {
        match self.window_bytes_max() {
            WINDOW_BYTES_MAX => format!(
                "the record that begins here is longer than {RECORD_BYTES_MAX} bytes; is a quote not closed? Close it, or \
                 write the record on one line"
            ),
            _ => format!("the line is longer than {FILE_LINE_BYTES_MAX} bytes: shorten or remove it"),
        }
    }

    /// What is left of the window should have ended before the next record begins.
    fn is_cut_off(&self) -> bool {
        self.start < self.end && self.until == Some(self.offset + (self.end - self.start) as u64)
    }

    /// Reads one chunk more; returns how many bytes that was. `location`: file and line of the window, for an error.
    pub(super) fn fill(&mut self, location: impl FnOnce() -> String) -> Result<usize, ConnectorError> {
        if self.is_full() {
            return Err(ConnectorError::data(format!(
                "{}: {}",
                location(),
                self.too_long()
            )));
        }
        // The tail stays in the buffer: the file may have been replaced by the time a checkpoint needs it.
        let gone = self.start.saturating_sub(usize::from(TAIL_BYTES));
        self.buffer.copy_within(gone..self.end, 0);
        self.end -= gone;
        self.start -= gone;
        let shown = self.end - self.start;
        let is_long_line = shown >= WINDOW_BYTES_MAX;
        let mut free_bytes = match is_long_line {
            true => LONG_LINE_STEP_BYTES.min(FILE_LINE_BYTES_MAX + 1 - shown),
            false => self.read_bytes.min(WINDOW_BYTES_MAX - shown),
        };
        if let Some(until) = self.until.or(self.visible_bytes) {
            let left = until.saturating_sub(self.offset + shown as u64);
            free_bytes = free_bytes.min(usize::try_from(left).unwrap_or(free_bytes));
        }
        if free_bytes == 0 {
            self.at_end = true;
            return Ok(0);
        }
        if self.buffer.len() < self.end + free_bytes {
            self.buffer.resize(self.end + free_bytes, 0);
        }
        let mut read = 0;
        // Decompressors return small parts, and the decoder would scan a long line again after each.
        while let part @ 1.. = self.read(free_bytes - read)? {
            self.line_ends.swap(&mut self.buffer[self.end..self.end + part]);
            self.end += part;
            read += part;
            if !is_long_line || read == free_bytes {
                break;
            }
        }
        if read == free_bytes {
            self.read_bytes = SOURCE_CHUNK_BYTES;
        }
        if self.to_skip > 0 {
            let skipped = usize::try_from(self.to_skip).map_or(read, |skip| skip.min(read));
            self.start += skipped;
            self.to_skip -= skipped as u64;
        }
        if read == 0 {
            self.reached_end()?;
        }
        Ok(read)
    }

    fn read(&mut self, length: usize) -> Result<usize, ConnectorError> {
        if let StreamInput::Encoded(file, coding) = &mut self.input
            && let Some(file) = file.take()
        {
            self.input = StreamInput::Decoded(decode_content(&self.path, &file, *coding)?);
        }
        let window_end = self.offset + (self.end - self.start) as u64;
        let target = &mut self.buffer[self.end..self.end + length];
        loop {
            let result = match &mut self.input {
                StreamInput::Plain(file) => file.read_some(target, window_end),
                StreamInput::Decoded(text) => text.read(target),
                StreamInput::Encoded(..) => Ok(0),
            };
            match result {
                Ok(read) => return Ok(read),
                Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {}
                Err(e) if !self.is_plain() => {
                    return Err(ConnectorError::data(format!(
                        "{}: the compressed content is corrupt after byte {}: {e}",
                        self.path.display(),
                        self.offset
                    ))
                    .caused_by(e));
                }
                Err(e) => return Err(io_error("read", &self.path, e)),
            }
        }
    }

    fn reached_end(&mut self) -> Result<(), ConnectorError> {
        self.at_end = true;
        let reached = self.offset + (self.end - self.start) as u64;
        let short = match &self.input {
            StreamInput::Plain(file) => {
                let size = file.size().map_err(|e| io_error("read", &self.path, e))?;
                size < reached && !self.may_shrink
            }
            StreamInput::Encoded(..) | StreamInput::Decoded(_) => self.to_skip > 0,
        };
        if short {
            return Err(ConnectorError::data(format!(
                "file '{}' became shorter while it was read: byte {reached} is no longer there",
                self.path.display()
            )));
        }
        Ok(())
    }
}

/// Opens a file, and moves through its text up to an offset; `None` if it has none there, or cannot be read.
fn read_up_to(path: &SourcePath, offset: u64, mut visit: impl FnMut(&[u8])) -> Option<TextStream> {
    let (mut stream, _) = TextStream::open(path, &FilePosition::default()).ok()?;
    stream.read_ahead();
    while stream.offset < offset {
        if stream.window().is_empty() && stream.fill(String::new).ok()? == 0 {
            return None;
        }
        let left = usize::try_from(offset - stream.offset).unwrap_or(usize::MAX);
        let length = left.min(stream.window().len());
        visit(&stream.window()[..length]);
        stream.advance(length);
    }
    Some(stream)
}

/// Whether a file still has the text before a position in compressed or UTF-16 input, as after a later line was fixed.
pub(super) fn has_text_tail(path: &SourcePath, position: &FilePosition) -> bool {
    let text_tail = || read_up_to(path, position.offset, |_| {})?.text_tail();
    position.text_tail.is_some() && text_tail() == position.text_tail
}

/// A file's text before an offset.
pub(super) struct TextPrefix {
    /// As [`FilePosition::checksum`].
    pub(super) checksum: u32,
    /// The text ends there.
    pub(super) is_all: bool,
}

/// `None` if the text is shorter, or cannot be read.
pub(super) fn text_before(path: &SourcePath, offset: u64) -> Option<TextPrefix> {
    let mut checksum = 0;
    let mut stream = read_up_to(path, offset, |text| {
        checksum = crc32c::crc32c_append(checksum, text)
    })?;
    let is_all = stream.window().is_empty() && stream.fill(String::new).is_ok_and(|read| read == 0);
    Some(TextPrefix { checksum, is_all })
}

fn check_same(
    path: &SourcePath,
    coding: FileEncoding,
    stat: FileStat,
    position: &FilePosition,
    tail: &[u8],
) -> Result<(), ConnectorError> {
    let reason = if coding != FileEncoding::Plain {
        let same = stat.size == position.size && stat.mtime_ns == position.mtime_ns;
        (!same && !has_text_tail(path, position)).then(|| {
            format!(
                "its size was {} bytes and is {}, or its modification time differs",
                position.size, stat.size
            )
        })
    } else if stat.size < position.offset {
        Some(format!("it has only {} bytes now", stat.size))
    } else {
        let differs = position
            .tail
            .or(position.text_tail)
            .is_some_and(|known| known != checksum(tail));
        differs.then(|| "the bytes before that position differ now".to_owned())
    };
    let remedy = match position.segment {
        Some(_) => "subtasks read this large file in parallel segments, so a fixed line must keep its length",
        None => "only lines after that position may change",
    };
    match reason {
        None => Ok(()),
        Some(reason) => Err(ConnectorError::data(format!(
            "file '{}' was changed after it had been read up to {}: {reason}; {remedy}. Undo the change, or else {SKIP_FILE}",
            path.display(),
            position.location()
        ))),
    }
}
