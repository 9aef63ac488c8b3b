//! CSV to batches. Pure.
//!
//! Records that look alike are cut by the hundred and read column by column. A record that is odd in any way (escapes,
//! too few fields, a value that is none) is read by itself, field by field; only that way knows errors.

use super::fill::{Fields, fill, put, put_nested};
use super::header::{self, CsvLayout};
use super::options::CsvOptions;
use super::records::{OpenQuotes, Scan, is_comment, past_blanks, read_field, scan};
use super::scanner::{Cuts, Marks};
use crate::advice::csv::{self as csv_advice, wrong_count};
use crate::builder::batch::Columns;
use crate::builder::digits::Days;
use crate::message::DecodeMessage;
use crate::{BadRecord, Consumed, FileHeader, FileLayout, ParseFailure, TextDecoder};
use arrow::datatypes::SchemaRef;
use memchr::{memchr, memchr_iter};
use std::sync::Arc;

/// Records that are read one by one after some odd ones: looking for runs among records that are all odd costs more than
/// it gains.
const ODD_RECORDS_MAX: usize = 256;

/// Fills batches from CSV.
pub struct CsvDecoder {
    options: CsvOptions,
    pub(crate) columns: Columns,
    layout: Arc<CsvLayout>,
    cuts: Cuts,
    open: OpenQuotes,
    /// One for each column.
    days: Vec<Days>,
    /// Scratch for fields that need unquoting.
    field: Vec<u8>,
    /// Records still to be read one by one, and how many it will be after the next odd one.
    singly: usize,
    odd: usize,
    /// The input has neither titles nor a spreadsheet's empty rows.
    reads_messages: bool,
}

impl CsvDecoder {
    pub(crate) fn new(schema: &SchemaRef, unread: &[usize], options: CsvOptions) -> Self {
        let columns = Columns::new(schema, unread, options.ignore_errors);
        Self {
            layout: Arc::new(CsvLayout::by_place(columns.columns.len())),
            days: columns.columns.iter().map(|_| Days::default()).collect(),
            columns,
            // The loops over runs take texts as they stand.
            singly: if options.trim || options.empty_is_null || options.has_wide_delimiter() {
                usize::MAX
            } else {
                0
            },
            options,
            cuts: Cuts::default(),
            open: OpenQuotes::default(),
            field: Vec::new(),
            reads_messages: false,
            odd: 1,
        }
    }

    /// Reads the records that look alike; `None` if the first one does not.
    fn run(&mut self, input: &[u8], first_line: u64, max_rows: usize) -> Option<Consumed> {
        let width = self.layout.fields.len();
        let marks = Marks {
            delimiter: self.options.delimiter,
            quote: self.options.quote,
            escape: self.options.escape,
        };
        let mut records = self.cuts.cut(input, marks, width, max_rows);
        let whole = records;
        records = self.without_odd(input, records);
        for (index, column) in self.layout.fields.iter().enumerate() {
            let Some(column) = column.filter(|column| !self.columns.columns[*column].unread) else {
                continue;
            };
            let fields = Fields {
                input,
                cuts: &self.cuts,
                width,
                index,
                records,
                quote: self.options.quote,
                has_blanks: self.options.has_blanks,
            };
            let days = &mut self.days[column];
            records = fill(&mut self.columns.columns[column], fields, &self.options, days);
        }
        let first_row = self.columns.rows();
        self.columns.end_rows(records);
        if records < whole {
            // Some columns have more.
            self.columns.take_back();
        }
        if records < whole || records == 0 {
            self.singly = self.odd;
            self.odd = (self.odd * 2).min(ODD_RECORDS_MAX);
        } else {
            self.odd = 1;
        }
        let bytes = self.cuts.records[records] as usize;
        self.columns.row_lines.run(first_row, first_line);
        let mut lines = records;
        if self.cuts.has_inner_lines {
            let starts = &self.cuts.records[1..=records];
            let mut ended = 0;
            lines = 0;
            for newline in memchr_iter(b'\n', &input[..bytes]) {
                lines += 1;
                if starts
                    .get(ended)
                    .is_some_and(|start| *start as usize == newline + 1)
                {
                    ended += 1;
                    self.columns
                        .row_lines
                        .record(first_row + ended, first_line + lines as u64);
                }
            }
        }
        (records > 0).then_some(Consumed {
            bytes,
            lines: lines as u64,
        })
    }

    /// How many records stand before the first one that may be none: an empty one, a comment, the column names again.
    fn without_odd(&self, input: &[u8], records: usize) -> usize {
        let names = &self.layout.names[..];
        let width = self.layout.fields.len();
        let first = names.first().copied();
        let is_odd = |place: &[u32]| {
            let record = &input[place[0] as usize..place[1] as usize - 1];
            let begin = record.first().copied();
            without_return(record).len() < width
                || (width == 1 && begin == Some(b' '))
                || (self.options.comments && matches!(begin, Some(b' ' | b'#')))
                || (begin == first && without_return(record) == names)
        };
        let places = self.cuts.records[..=records].windows(2);
        places.take_while(|place| !is_odd(place)).count()
    }

    /// Reads one record; `None` if it is not whole.
    fn single(&mut self, input: &[u8], at_end: bool) -> Result<Option<Consumed>, ParseFailure> {
        let (extent, result) = match scan(&self.options, input, at_end, &mut self.open) {
            Scan::Incomplete => return Ok(None),
            Scan::Unclosed(extent) => (extent, Err("a quoted field is not closed".to_owned())),
            Scan::Record(extent) => {
                let result = self.record(&input[..extent.content], extent.plain);
                (extent, result)
            }
        };
        self.singly = self.singly.saturating_sub(1);
        let taken = Consumed {
            bytes: extent.total,
            lines: extent.lines,
        };
        if let Err(reason) = result {
            let record = &input[..extent.content];
            let reason = match self.reads_messages {
                true => reason,
                false => {
                    csv_advice::of_record(&self.options, &self.layout, record, self.columns.line, reason)
                }
            };
            if !self.options.ignore_errors {
                return Err(ParseFailure {
                    line: self.columns.line,
                    reason,
                    record: Some(BadRecord {
                        before: Consumed::default(),
                        extent: taken,
                        length: extent.content,
                    }),
                });
            }
            self.columns.drop_row(reason);
        }
        Ok(Some(taken))
    }

    fn record(&mut self, record: &[u8], plain: bool) -> Result<(), String> {
        if is_comment(&self.options, record) || self.is_empty(record) {
            return Ok(());
        }
        if !record.is_empty() && record == self.layout.names {
            let shown = String::from_utf8_lossy(record);
            if self.layout.leaves_names_out {
                self.columns
                    .leave_out("lines left out that repeat the column names", || {
                        shown.into_owned()
                    });
                return Ok(());
            }
            self.columns.warning("lines of column names taken as rows", || {
                format!("'{shown}'; 'csv.skip-header' = 'true' reads them as names")
            });
        }
        let width = self.layout.fields.len();
        let (mut at, mut index) = (0, 0);
        loop {
            at = past_blanks(&self.options, record, at);
            let end = if plain && !self.options.has_wide_delimiter() {
                let end = memchr(self.options.delimiter, &record[at..]).map_or(record.len(), |end| at + end);
                self.field(index, &record[at..end], false)?;
                end
            } else {
                let quoted = self.options.quote.is_some() && record.get(at).copied() == self.options.quote;
                let mut field = std::mem::take(&mut self.field);
                let end = read_field(&self.options, record, at, &mut field);
                let result = end.and_then(|end| self.field(index, &field, quoted).map(|()| end));
                self.field = field;
                result?
            };
            index += 1;
            if end >= record.len() {
                break;
            }
            at = end + self.options.delimiter_bytes.len();
        }
        if index < width {
            if self.options.fail_on_missing {
                return Err(wrong_count(index, &self.layout));
            }
            for index in index..width {
                if let Some(column) = self.layout.fields[index] {
                    self.columns
                        .settle(column, Err(wrong_count(index, &self.layout)))?;
                }
            }
        }
        self.columns.end_row();
        Ok(())
    }

    fn field(&mut self, index: usize, text: &[u8], quoted: bool) -> Result<(), String> {
        let text = if self.options.trim && !quoted {
            text.trim_ascii()
        } else {
            text
        };
        match self.layout.fields.get(index) {
            Some(Some(column)) if self.columns.columns[*column].unread => Ok(()),
            Some(Some(column)) if self.columns.columns[*column].data_type().is_nested() => {
                self.columns.fill_nested(*column, |column, damage| {
                    put_nested(column, &self.options, text, quoted, damage)
                })
            }
            Some(Some(column)) if self.options.empty_is_null && text.is_empty() => {
                self.columns.columns[*column].null()
            }
            Some(Some(column)) => {
                let filled = &mut self.columns.columns[*column];
                let result = put(filled, &self.options, text, quoted);
                let result =
                    result.map_err(|reason| csv_advice::of_value(filled, &self.options, text, reason));
                self.columns.settle(*column, result)
            }
            Some(None) => Ok(()),
            None if self.options.ignore_trailing => Ok(()),
            // Spreadsheets write separators for empty columns, too.
            None if self.options.allow_trailing_delimiter && text.iter().all(|byte| *byte == b' ') => Ok(()),
            None => Err(wrong_count(index + 1, &self.layout)),
        }
    }

    /// Whether a line holds no values at all. A row of NULLs and empty texts is written with a quoted field, or with the
    /// option that tells the two apart.
    fn is_empty(&mut self, record: &[u8]) -> bool {
        let delimiter = self.options.delimiter;
        if !record
            .iter()
            .all(|byte| *byte == b' ' || self.options.delimiter_bytes.contains(byte))
        {
            return false;
        }
        let only = match self.layout.fields[..] {
            [Some(column)] => Some(&self.columns.columns[column]),
            _ => None,
        };
        let is_blank_line = !record.contains(&delimiter);
        if only.is_none() && is_blank_line {
            return true;
        }
        let is_value = match only {
            Some(column) => column.is_text(),
            None => record.contains(&b' '),
        };
        if is_value
            || self.reads_messages
            || self.options.empty_is_null
            || self.options.null_literal.as_deref() == Some(b"")
        {
            return false;
        }
        self.columns.leave_out("rows left out that have no values", || {
            "'csv.null-literal' = '' reads them as rows of NULLs".to_owned()
        });
        true
    }
}

impl TextDecoder for CsvDecoder {
    fn decode(
        &mut self,
        input: &[u8],
        at_end: bool,
        first_line: u64,
        max_rows: usize,
    ) -> Result<Consumed, ParseFailure> {
        self.open.enter(input, at_end);
        let mut done = Consumed::default();
        while done.bytes < input.len() && self.columns.rows() < max_rows {
            let rest = &input[done.bytes..];
            let decoded = match self.singly {
                0 => self.run(rest, first_line + done.lines, max_rows - self.columns.rows()),
                _ => None,
            };
            let decoded = match decoded {
                Some(decoded) => decoded,
                None => {
                    self.columns.start_record(first_line + done.lines);
                    match self.single(rest, at_end) {
                        Ok(Some(decoded)) => decoded,
                        Ok(None) => break,
                        Err(mut failure) => {
                            self.columns.take_back();
                            if let Some(record) = &mut failure.record {
                                record.before = done;
                                self.open.leave(rest.len() - record.extent.bytes);
                            }
                            return Err(failure);
                        }
                    }
                }
            };
            done.bytes += decoded.bytes;
            done.lines += decoded.lines;
        }
        self.open.leave(input.len() - done.bytes);
        Ok(done)
    }

    fn parse_header(&self, head: &[u8], at_end: bool) -> Result<Option<FileHeader>, ParseFailure> {
        let mut beginning = header::parse_header(&self.options, &self.columns.columns, head, at_end)?;
        if let Some(beginning) = &mut beginning {
            // The search for a cut does not see quotes behind blanks, or behind a delimiter of several bytes.
            beginning.layout.is_one_piece |= self.options.trim || self.options.has_wide_delimiter();
        }
        Ok(beginning)
    }

    fn set_layout(&mut self, layout: &FileLayout) {
        self.layout = layout.csv.clone();
        self.open = OpenQuotes::default();
        self.options.has_blanks = self.layout.has_blanks || self.options.trim;
    }

    /// Passes over the first line of a record without end, if errors are ignored: what follows may be sound.
    fn skip_line(&mut self, input: &[u8]) -> Option<Consumed> {
        let newline = memchr(b'\n', input).filter(|_| self.options.ignore_errors)?;
        self.columns.drop_row("a quoted field is not closed".to_owned());
        self.open.leave(input.len() - newline - 1);
        Some(Consumed {
            bytes: newline + 1,
            lines: 1,
        })
    }

    /// From now on every record is read by itself.
    #[cfg(any(test, feature = "fuzzing"))]
    fn read_singly(&mut self) {
        self.singly = usize::MAX;
    }

    #[inline]
    fn rows(&self) -> usize {
        self.columns.rows()
    }

    #[inline]
    fn builder(&mut self) -> &mut Columns {
        &mut self.columns
    }
}

impl DecodeMessage for CsvDecoder {
    /// Takes a message.
    fn decode_message(&mut self, mut message: &[u8]) -> Result<(), String> {
        self.reads_messages = true;
        self.open = OpenQuotes::default();
        while !message.is_empty()
            && let Some(record) = self.single(message, true).map_err(|failure| failure.reason)?
        {
            message = &message[record.bytes..];
        }
        Ok(())
    }

    #[inline]
    fn rows(&self) -> usize {
        self.columns.rows()
    }

    #[inline]
    fn builder(&mut self) -> &mut Columns {
        &mut self.columns
    }
}

fn without_return(record: &[u8]) -> &[u8] {
    record.strip_suffix(b"\r").unwrap_or(record)
}
