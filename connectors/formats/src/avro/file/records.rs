//! Reads an Avro file's records in batches. Memory is bounded by the batch, however large a block is.

use super::blocks::{AvroBlocks, BlockCodec, BlockContent};
use crate::avro::container::{ContainerDecoder, RecordError};
use crate::error::FileError;
use crate::file::binary::{BATCH_ROWS, ReportWarning, RowChunk};
use holdfast_common::limits::{FILE_LINE_BYTES_MAX, SOURCE_POLL_BYTES_MAX};
use std::io::Read as _;

/// Bytes of a block that are decompressed at once. Most blocks are smaller, so that a codec's checksum is verified first.
const WINDOW_BYTES: usize = 1 << 20;

/// The records of one file.
pub(super) struct RecordStream {
    blocks: AvroBlocks,
    codec: BlockCodec,
    decoder: ContainerDecoder,
    /// Records that were read before a restore and are still to be skipped.
    to_skip: u64,
    report: ReportWarning,
    /// Of the current block: its offset, its unread records, and what is not in the window yet.
    block_start: u64,
    records_left: u64,
    content: Option<BlockContent>,
    window: Vec<u8>,
    consumed: usize,
}

impl RecordStream {
    pub(super) fn new(
        blocks: AvroBlocks,
        decoder: ContainerDecoder,
        to_skip: u64,
        report: ReportWarning,
    ) -> Result<Self, FileError> {
        Ok(Self {
            codec: blocks.codec()?,
            blocks,
            decoder,
            to_skip,
            report,
            block_start: 0,
            records_left: 0,
            content: None,
            window: Vec::new(),
            consumed: 0,
        })
    }

    pub(super) fn next_chunk(&mut self) -> Result<Option<RowChunk>, FileError> {
        let mut batch_bytes = 0;
        while self.decoder.rows() < BATCH_ROWS && batch_bytes < SOURCE_POLL_BYTES_MAX {
            if self.records_left == 0 && !self.open_block()? {
                break;
            }
            let bytes = &self.window[self.consumed..];
            let result = match self.to_skip {
                0 => self.decoder.decode(bytes),
                _ => self.decoder.skip(bytes),
            };
            match result {
                Ok(length) => {
                    batch_bytes += if self.to_skip == 0 { length } else { 0 };
                    self.to_skip = self.to_skip.saturating_sub(1);
                    self.end_record(length)?;
                }
                Err(RecordError::Incomplete) => self.extend_window()?,
                // The rows before it go first.
                Err(RecordError::Unreadable { .. }) if self.decoder.rows() > 0 => break,
                Err(RecordError::Unreadable { length, reason }) => {
                    let bytes = bytes[..length].to_vec();
                    self.end_record(length)?;
                    return Ok(Some(RowChunk::Unreadable {
                        reason: reason.to_string(),
                        bytes,
                    }));
                }
            }
        }
        if self.decoder.rows() == 0 {
            return Ok(None);
        }
        self.decoder.take_warnings().into_iter().for_each(&*self.report);
        Ok(Some(RowChunk::Rows(self.decoder.flush()?)))
    }

    /// Goes to the next block with a record that is not skipped. `false` at the end of the file.
    fn open_block(&mut self) -> Result<bool, FileError> {
        while let Some(block) = self.blocks.next_block()? {
            if block.records <= self.to_skip {
                self.to_skip -= block.records;
                continue;
            }
            (self.block_start, self.records_left) = (block.start, block.records);
            let content = self.blocks.content(&block, self.codec);
            self.content = Some(content.map_err(|error| self.failed(error))?);
            self.fill()?;
            return Ok(true);
        }
        Ok(false)
    }

    #[inline]
    fn end_record(&mut self, length: usize) -> Result<(), FileError> {
        self.consumed += length;
        self.records_left -= 1;
        if self.records_left == 0 {
            self.fill()?;
            if !self.window.is_empty() {
                return Err(self.invalid("it has bytes after its last record"));
            }
        }
        Ok(())
    }

    /// The window ends within a record.
    fn extend_window(&mut self) -> Result<(), FileError> {
        if self.content.is_none() {
            return Err(self.invalid("its records do not match the schema"));
        }
        if self.window.len() - self.consumed >= FILE_LINE_BYTES_MAX {
            return Err(FileError::Unsupported(format!(
                "the block at byte {} is corrupt, or has a record of more than {} MB: write the file again with \
                 smaller records",
                self.block_start,
                FILE_LINE_BYTES_MAX >> 20
            )));
        }
        self.fill()
    }

    /// Drops what was consumed and decompresses more. A long record doubles the window, so that it is parsed few times.
    fn fill(&mut self) -> Result<(), FileError> {
        self.window.drain(..std::mem::take(&mut self.consumed));
        let Some(content) = &mut self.content else {
            return Ok(());
        };
        let wanted = WINDOW_BYTES.max(self.window.len());
        let read = content.take(wanted as u64).read_to_end(&mut self.window);
        if read.map_err(|error| self.failed(error))? < wanted {
            self.content = None;
        }
        Ok(())
    }

    fn invalid(&self, detail: impl std::fmt::Display) -> FileError {
        FileError::corrupt(format_args!("the block at byte {}: {detail}", self.block_start))
    }

    fn failed(&self, error: std::io::Error) -> FileError {
        match error.raw_os_error() {
            Some(_) => error.into(),
            None => self.invalid(error),
        }
    }
}
