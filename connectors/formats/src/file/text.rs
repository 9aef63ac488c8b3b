//! The interface of formats whose files are text: CSV, JSON and raw lines.

use super::boundary::BoundaryFinder;
use super::layout::{FileHeader, FileLayout};
use super::line_ends::LineEnds;
use super::row_lines::RowLines;
use crate::builder::batch::RowBatchBuilder;
use crate::{DecodeLoss, DecodeWarning, MetadataError};
use arrow::array::BooleanArray;
use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::{ConnectorError, RowKind};
use holdfast_dataflow::options::Options;
use std::sync::Arc;

/// A text format with the validated options of a table.
pub trait TextCodec: Send + Sync {
    /// The file name extension, without the dot.
    fn extension(&self) -> &'static str;

    /// Whether its records also update and delete rows.
    fn is_changelog(&self) -> bool {
        false
    }

    /// Whether a quoted field may contain line breaks, so that a missing quote makes a record endless.
    fn has_multiline_fields(&self) -> bool {
        false
    }

    /// Whether a record shows its own end, so that the text after it on the same line is not part of it.
    fn has_delimited_records(&self) -> bool {
        false
    }

    /// A codec whose decoders also fill column `index` of their schema with the metadata `key`.
    fn with_metadata(
        &self,
        _index: usize,
        _column: &Field,
        key: &str,
    ) -> Result<Arc<dyn TextCodec>, MetadataError> {
        Err(MetadataError::NotSupported { key: key.to_owned() })
    }

    /// Rejects options that only a source supports.
    fn check_sink(&self, _options: &Options<'_>) -> Result<(), ConnectorError> {
        Ok(())
    }

    /// A decoder. The columns whose indexes are in `unread` are NULL in every row.
    fn decoder(&self, schema: &SchemaRef, unread: &[usize]) -> Box<dyn TextDecoder>;

    /// Starts a search for the first record after an arbitrary offset.
    fn boundary_finder(&self) -> BoundaryFinder {
        BoundaryFinder::for_lines()
    }

    /// What ends the lines of a file, by the start of its text without a byte order mark. `is_complete`: the file will not grow.
    fn line_ends(&self, text: &mut dyn Iterator<Item = u8>, is_complete: bool) -> LineEnds {
        self.boundary_finder().line_ends(text, is_complete)
    }

    /// Appends what precedes the first record of a file.
    fn write_header(&self, _out: &mut Vec<u8>, _schema: &Schema) -> Result<(), ConnectorError> {
        Ok(())
    }

    /// Appends rows with their line breaks, at least one, and returns their number.
    fn write_lines(&self, out: &mut Vec<u8>, batch: &LineBatch<'_>) -> Result<usize, ConnectorError>;
}

/// Rows for [`TextCodec::write_lines`].
pub struct LineBatch<'b> {
    /// The columns that are stored in the file.
    pub rows: &'b RecordBatch,
    /// For each row of a changelog, whether it is accumulated or retracted. `None` for append-only rows.
    pub accumulates: Option<&'b BooleanArray>,
    /// Index of the first row to write.
    pub first_row: usize,
    /// Writing stops once the output has this length.
    pub limit_bytes: usize,
}

impl<'b> LineBatch<'b> {
    /// All rows of an append-only batch.
    #[must_use]
    pub fn new(rows: &'b RecordBatch) -> Self {
        Self {
            rows,
            accumulates: None,
            first_row: 0,
            limit_bytes: usize::MAX,
        }
    }

    /// The loop of [`TextCodec::write_lines`]. `write_row` appends a row without its line break.
    #[inline]
    pub(crate) fn write_with(
        &self,
        out: &mut Vec<u8>,
        mut write_row: impl FnMut(&mut Vec<u8>, usize) -> Result<(), ConnectorError>,
    ) -> Result<usize, ConnectorError> {
        let mut count = 0;
        for row in self.first_row..self.rows.num_rows() {
            write_row(out, row)?;
            out.push(b'\n');
            count += 1;
            if out.len() >= self.limit_bytes {
                break;
            }
        }
        Ok(count)
    }
}

/// Decodes text files into batches.
///
/// The caller passes a window of the input that starts at a record, and advances it by the bytes consumed. The next window
/// starts with the remainder.
pub trait TextDecoder: Send {
    /// Consumes complete records from `input` until `max_rows` rows are buffered. With `at_end`, nothing follows `input`, and
    /// its last record needs no line break. `first_line` is the line number of the first byte.
    fn decode(
        &mut self,
        input: &[u8],
        at_end: bool,
        first_line: u64,
        max_rows: usize,
    ) -> Result<Consumed, ParseFailure>;

    /// Parses `head`, the first bytes of a file without a byte order mark. Returns `None` if it needs more bytes;
    /// [`HEAD_BYTES_MAX`](crate::HEAD_BYTES_MAX) always suffice. With `at_end`, nothing follows `head`.
    fn parse_header(&self, _head: &[u8], _at_end: bool) -> Result<Option<FileHeader>, ParseFailure> {
        Ok(Some(FileHeader::default()))
    }

    /// Sets the layout of the file that is decoded next.
    fn set_layout(&mut self, _layout: &FileLayout) {}

    /// Skips the first line of a record that exceeds the size limit, if the options ignore parse errors.
    fn skip_line(&mut self, _input: &[u8]) -> Option<Consumed> {
        None
    }

    /// Turns off bulk decoding, so that a test can compare both paths.
    #[cfg(any(test, feature = "fuzzing"))]
    fn disable_bulk_decoding(&mut self) {}

    /// The number of buffered rows.
    fn rows(&self) -> usize;

    /// The builder of the buffered rows, which the provided methods use.
    fn builder(&mut self) -> &mut RowBatchBuilder;

    /// The warnings since the last call.
    fn take_warnings(&mut self) -> Vec<DecodeWarning> {
        self.builder().take_warnings()
    }

    /// The losses since the last call. The buffered rows may go on only if all are accepted.
    fn take_losses(&mut self) -> Vec<DecodeLoss> {
        std::mem::take(&mut self.builder().losses)
    }

    /// The line numbers of the buffered rows. Call it once per [`Self::flush`].
    fn take_lines(&mut self) -> RowLines {
        self.builder().row_lines.take()
    }

    /// The kinds of the buffered rows; empty for an append-only format. Call it once per [`Self::flush`].
    fn take_kinds(&mut self) -> Vec<RowKind> {
        std::mem::take(&mut self.builder().kinds)
    }

    /// The number of rows since the last call that may belong to the initial snapshot of a database.
    fn take_snapshot_rows(&mut self) -> u64 {
        std::mem::take(&mut self.builder().snapshot_rows)
    }

    /// What the buffered rows show of Debezium's snapshots. Call it before [`Self::flush`].
    fn take_change_runs(&mut self) -> Vec<crate::ChangeRun> {
        std::mem::take(&mut self.builder().change_runs)
    }

    /// The next records are those of the file with this number.
    fn set_file(&mut self, number: usize) {
        self.builder().input_part = crate::cdc::complete_rows::InputPart::File(number);
    }

    /// Whether the last [`ParseFailure`] is no fault, but a [`crate::DecodeError::Truncate`]. Call it once per failure.
    fn take_truncate_event(&mut self) -> bool {
        std::mem::take(&mut self.builder().is_at_truncate_event)
    }

    /// The buffered rows, and the number of records whose errors were ignored.
    fn flush(&mut self) -> Result<(RecordBatch, u64), ConnectorError> {
        self.builder().finish()
    }
}

/// Where and why a record does not parse.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParseFailure {
    /// Line of the record, 1 being the first line of the input.
    pub line: u64,
    /// What is wrong, with the column and the text.
    pub reason: String,
    /// `None` if decoding cannot go on after it.
    pub record: Option<BadRecord>,
}

/// Where a record is that does not parse. The decoder keeps the rows before it, and nothing of the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BadRecord {
    /// What the call took before it.
    pub before: Consumed,
    /// The record with its line end.
    pub extent: Consumed,
    /// Its bytes without the line end.
    pub length: usize,
}

/// What a call of a decoder did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Consumed {
    /// Bytes of whole records that were taken.
    pub bytes: usize,
    /// Lines in them.
    pub lines: u64,
}
