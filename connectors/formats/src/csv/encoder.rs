//! Encodes rows as CSV. Fields are quoted only where necessary. Pure.

use super::ambiguity::{is_psql_footer, rival_delimiter};
use super::later_headers::{BYTE_ORDER_MARK, LaterHeaders};
use super::names::{LineKind, classify};
use super::options::{CsvOptions, FirstLine};
use super::records::is_comment;
use crate::LineBatch;
use crate::print::{TextColumn, TextStyle};
use arrow::datatypes::{DataType, Schema};
use holdfast_dataflow::connector::ConnectorError;

pub(crate) struct CsvEncoder<'o> {
    options: &'o CsvOptions,
}

impl<'o> CsvEncoder<'o> {
    pub(crate) fn new(options: &'o CsvOptions) -> Self {
        Self { options }
    }

    /// The line of column names that tables with `csv.skip-header` have.
    pub(crate) fn header(&self, out: &mut Vec<u8>, schema: &Schema) -> Result<(), ConnectorError> {
        if self.options.first_line != FirstLine::Header {
            return Ok(());
        }
        for (index, field) in schema.fields().iter().enumerate() {
            if index > 0 {
                self.options.write_delimiter(out);
            }
            let start = out.len();
            out.extend_from_slice(field.name().as_bytes());
            if self.must_quote(&out[start..], index == 0) {
                self.quote(out, start)?;
            }
        }
        out.push(b'\n');
        Ok(())
    }

    /// Appends the lines of a file. A row that a source could mistake for a header, or misread otherwise, gets
    /// quotes around its first field.
    pub(crate) fn lines(&self, out: &mut Vec<u8>, batch: &LineBatch<'_>) -> Result<usize, ConnectorError> {
        let columns = TextColumn::all(batch.rows)?;
        let schema = batch.rows.schema_ref();
        let names: Vec<&str> = schema
            .fields()
            .iter()
            .map(|field| field.name().as_str())
            .collect();
        let mut header = Vec::new();
        self.header(&mut header, schema)?;
        header.pop();
        let types: Vec<&DataType> = schema.fields().iter().map(|field| field.data_type()).collect();
        let may_have_names = types.len() > 1 && types.iter().all(|kind| **kind == DataType::Utf8);
        let later_headers = may_have_names.then(|| LaterHeaders::new(self.options, &names, &header));
        let may_have_footer = types.len() == 1 && !header.is_empty();
        let is_special_line = |line: &[u8]| {
            line == header
                || (may_have_footer && is_psql_footer(line))
                || later_headers
                    .as_ref()
                    .is_some_and(|headers| headers.find(self.options, line).is_some())
        };
        let is_special_first_line = |line: &[u8]| {
            line.get(..4).is_some_and(|key| key.eq_ignore_ascii_case(b"sep="))
                || classify(self.options, &names, line, true) != LineKind::Row
                || rival_delimiter(self.options, &types, line).is_some()
        };
        batch.write_with(out, |out, row| {
            let begin = out.len();
            self.line(out, &columns, row)?;
            // Each batch may begin a file.
            let line = &out[begin..];
            if is_special_line(line) || (row == batch.first_row && is_special_first_line(line)) {
                self.quote_first_field(out, begin);
            }
            Ok(())
        })
    }

    /// Quotes the first field of the line at `begin`, unless it is quoted or NULL. An unquoted field has no special character.
    #[cold]
    fn quote_first_field(&self, out: &mut Vec<u8>, begin: usize) {
        let Some(quote) = self.options.quote else { return };
        let delimiter = (begin..out.len()).find(|at| self.options.is_delimiter_at(out, *at));
        let end = delimiter.unwrap_or(out.len());
        let null = self.options.null_literal.as_deref().unwrap_or_default();
        if end > begin && out[begin] != quote && out[begin..end] != *null {
            out.insert(end, quote);
            out.insert(begin, quote);
        }
    }

    /// Appends a file's line without its end.
    pub(crate) fn line(
        &self,
        out: &mut Vec<u8>,
        columns: &[TextColumn<'_>],
        row: usize,
    ) -> Result<(), ConnectorError> {
        let begin = out.len();
        self.row(out, columns, row)?;
        // Readers skip lines without any value.
        if out.len() - begin < columns.len()
            && self.options.null_literal.as_deref() != Some(b"")
            && let Some(quote) = self.options.quote
        {
            out.splice(begin..begin, [quote, quote]);
        }
        Ok(())
    }

    pub(crate) fn row(
        &self,
        out: &mut Vec<u8>,
        columns: &[TextColumn<'_>],
        row: usize,
    ) -> Result<(), ConnectorError> {
        let null = self.options.null_literal.as_deref().unwrap_or_default();
        for (index, column) in columns.iter().enumerate() {
            if index > 0 {
                self.options.write_delimiter(out);
            }
            if column.is_null(row) {
                out.extend_from_slice(null);
                continue;
            }
            let start = out.len();
            match column.inner() {
                Some(inner) => inner.join(out, row, TextStyle::Sql, &self.options.element_delimiter, null),
                None => column.write(out, row, TextStyle::Sql),
            }
            if self.must_quote(&out[start..], index == 0) {
                self.quote(out, start)?;
            }
        }
        Ok(())
    }

    fn must_quote(&self, text: &[u8], first: bool) -> bool {
        let o = self.options;
        let special = |b: &u8| {
            *b == o.delimiter || matches!(b, b'\n' | b'\r') || Some(*b) == o.quote || Some(*b) == o.escape
        };
        text.iter().any(special)
            || o.null_literal.as_deref() == Some(text)
            || o.is_ambiguous_null(text)
            || (first && is_comment(o, text))
            // A reader drops a byte order mark at the start of a file.
            || (first && text.starts_with(BYTE_ORDER_MARK))
    }

    /// Quotes what was written since `start`.
    fn quote(&self, out: &mut Vec<u8>, start: usize) -> Result<(), ConnectorError> {
        let text = out.split_off(start);
        let Some(quote) = self.options.quote else {
            return self.escape_only(out, &text);
        };
        out.push(quote);
        for byte in text {
            if byte == quote {
                out.push(quote);
            } else if Some(byte) == self.options.escape {
                out.push(byte);
            }
            out.push(byte);
        }
        out.push(quote);
        Ok(())
    }

    /// Without a quote character only escapes can keep a field whole.
    fn escape_only(&self, out: &mut Vec<u8>, text: &[u8]) -> Result<(), ConnectorError> {
        // An empty field or a text equal to the NULL literal reads back as such; there is no way to tell them apart.
        let Some(escape) = self.options.escape else {
            if (0..text.len())
                .any(|at| self.options.is_delimiter_at(text, at) || matches!(text[at], b'\n' | b'\r'))
            {
                let shown: String = String::from_utf8_lossy(text).chars().take(80).collect();
                return Err(ConnectorError::data(format!(
                    "'{shown}' cannot be written as a CSV field without a quote or escape character: unset 'csv.disable-quote-character' or set 'csv.escape-character'"
                )));
            }
            out.extend_from_slice(text);
            return Ok(());
        };
        for (at, byte) in text.iter().enumerate() {
            if self.options.is_delimiter_at(text, at) || *byte == escape || matches!(byte, b'\n' | b'\r') {
                out.push(escape);
            }
            out.push(*byte);
        }
        Ok(())
    }
}
