//! What stands above the records of a CSV file: which line names the columns, and in which order. Pure.
//!
//! With `csv.skip-header` the names are read: the columns of the table may stand in any order among others, and titles,
//! blank lines and comments may stand above the names. Where no name is one of the table's, columns go by their place.

use super::options::CsvOptions;
use super::records::{Extent, OpenQuotes, Scan, fields, is_comment, scan};
use crate::advice::csv::other_delimiter;
use crate::builder::column::Column;
use crate::{Consumed, DecodeWarning, FileHeader, FileLayout, HEAD_BYTES_MAX, ParseFailure};
use holdfast_dataflow::text::time::Separator;
use std::sync::Arc;

/// Lines that may stand above the column names.
const TITLE_RECORDS_MAX: usize = 32;

/// How one CSV file's fields belong to the table's columns.
#[derive(Debug, Clone, Default)]
pub(crate) struct CsvLayout {
    /// The column of each field; `None` for fields that no column has.
    pub(crate) fields: Vec<Option<usize>>,
    /// The line that names the columns; empty if none does.
    pub(crate) names: Vec<u8>,
    /// Such a line is no row, wherever it stands.
    pub(crate) leaves_names_out: bool,
    /// Blanks stand behind the delimiters, and are no part of the fields.
    pub(crate) has_blanks: bool,
}

impl CsvLayout {
    /// As many fields as the table has columns, in their order.
    pub(crate) fn by_place(columns: usize) -> Self {
        Self {
            fields: (0..columns).map(Some).collect(),
            ..Self::default()
        }
    }
}

/// What a file's head says of its records; `None` if more of it must be seen.
pub(crate) fn parse_header(
    options: &CsvOptions,
    columns: &[Column],
    head: &[u8],
    at_end: bool,
) -> Result<Option<FileHeader>, ParseFailure> {
    let at_end = at_end || head.len() >= HEAD_BYTES_MAX;
    let head = &head[..head.len().min(HEAD_BYTES_MAX)];
    let mut reader = Head {
        options,
        columns,
        head,
        at_end,
        start: Consumed::default(),
        at: Consumed::default(),
    };
    reader.check_line_ends()?;
    if !reader.pass_separator()? {
        return Ok(None);
    }
    if options.skip_header {
        return reader.names();
    }
    Ok(match options.ignore_first_line {
        true => reader.first_line(),
        false => reader.no_names(),
    })
}

/// The records at a file's beginning, one after the other.
struct Head<'a> {
    options: &'a CsvOptions,
    columns: &'a [Column],
    head: &'a [u8],
    at_end: bool,
    /// Where the first record begins, whatever it is.
    start: Consumed,
    /// Where the next record begins.
    at: Consumed,
}

/// One of them.
struct Line<'a> {
    text: &'a [u8],
    fields: Vec<String>,
    number: u64,
    end: Consumed,
}

enum Next<'a> {
    Line(Line<'a>),
    /// The file is longer, and its next record is not whole.
    Unclear,
    End,
}

impl<'a> Head<'a> {
    /// Lines that end as on a Macintosh of old would be one record.
    fn check_line_ends(&self) -> Result<(), ParseFailure> {
        let is_one_line = self.at_end && !self.head.contains(&b'\n');
        let inner = self.head.strip_suffix(b"\r").unwrap_or(self.head);
        if !is_one_line || !inner.contains(&b'\r') {
            return Ok(());
        }
        Err(ParseFailure {
            line: 1,
            reason: "the file's lines end with carriage returns alone: write it anew with tr '\\r' '\\n'"
                .to_owned(),
            record: None,
        })
    }

    /// Passes over the line `sep=;` that tells spreadsheets the delimiter; `false` if more of the file must be seen.
    fn pass_separator(&mut self) -> Result<bool, ParseFailure> {
        let begin = &self.head[..self.head.len().min(7)];
        let (text, end) = match begin {
            [b's', b'e', b'p', b'=', delimiter, b'\r', b'\n'] => (delimiter, 7),
            [b's', b'e', b'p', b'=', delimiter, b'\n', ..] => (delimiter, 6),
            begin => {
                return Ok(self.at_end
                    || begin.len() == 7
                    || !b"sep=".starts_with(&begin[..begin.len().min(4)]));
            }
        };
        if *text != self.options.delimiter {
            let line = &self.head[..5];
            return Err(wrong_delimiter(1, line, &char::from(*text).to_string()));
        }
        self.start = Consumed { bytes: end, lines: 1 };
        self.at = self.start;
        Ok(true)
    }

    fn next(&mut self) -> Next<'a> {
        let rest = &self.head[self.at.bytes..];
        if rest.is_empty() {
            return if self.at_end { Next::End } else { Next::Unclear };
        }
        let extent = match scan(self.options, rest, self.at_end, &mut OpenQuotes::default()) {
            Scan::Incomplete => return Next::Unclear,
            Scan::Record(extent) | Scan::Unclosed(extent) => extent,
        };
        let Extent {
            content,
            total,
            lines,
            ..
        } = extent;
        let number = self.at.lines + 1;
        self.at.bytes += total;
        self.at.lines += lines;
        let text = &rest[..content];
        Next::Line(Line {
            text,
            fields: self.split(text),
            number,
            end: self.at,
        })
    }

    /// The fields of a line; empty ones at its end are none.
    fn split(&self, text: &[u8]) -> Vec<String> {
        let mut fields: Vec<String> = fields(self.options, text)
            .iter()
            .map(|field| String::from_utf8_lossy(field).trim().to_owned())
            .collect();
        while fields.last().is_some_and(String::is_empty) {
            fields.pop();
        }
        fields
    }

    /// Finds the line of column names.
    fn names(&mut self) -> Result<Option<FileHeader>, ParseFailure> {
        let mut first: Option<Line<'_>> = None;
        for _ in 0..TITLE_RECORDS_MAX {
            let line = match self.next() {
                Next::Unclear => return Ok(None),
                Next::End => break,
                Next::Line(line) => line,
            };
            if line.fields.is_empty() || is_comment(self.options, line.text) {
                continue;
            }
            self.check_delimiter(&line)?;
            let places = self.places(&line.fields);
            if places.iter().any(Option::is_some) {
                return self.named(&line, &places, first.as_ref()).map(Some);
            }
            let is_title = line.fields.len() < self.columns.len();
            first.get_or_insert(line);
            if !is_title {
                break;
            }
        }
        Ok(Some(match first {
            None => self.begins(CsvLayout::by_place(self.columns.len()), self.at, Vec::new()),
            Some(line) => self.unnamed(&line),
        }))
    }

    /// Whether the table's names stand in the line, but with another character between them.
    fn check_delimiter(&self, line: &Line<'_>) -> Result<(), ParseFailure> {
        if line.fields.len() > 1 || self.columns.len() == 1 {
            return Ok(());
        }
        match other_delimiter(self.options, line.text, |count| count > 1) {
            Some(delimiter) if self.names_any(line.text, delimiter) => {
                Err(wrong_delimiter(line.number, line.text, delimiter))
            }
            _ => Ok(()),
        }
    }

    fn names_any(&self, text: &[u8], delimiter: &str) -> bool {
        let delimiter = if delimiter == "\\t" { "\t" } else { delimiter };
        let text = String::from_utf8_lossy(text);
        let fields: Vec<String> = text
            .split(delimiter)
            .map(|field| field.trim().to_owned())
            .collect();
        self.places(&fields).iter().any(Option::is_some)
    }

    /// Which field names each column. Of several the one with the very name counts, then the one in the column's own place.
    fn places(&self, fields: &[String]) -> Vec<Option<usize>> {
        let plain: Vec<String> = fields.iter().map(|field| plain_name(field)).collect();
        let mut free = vec![true; fields.len()];
        let mut places = vec![None; self.columns.len()];
        for exactly in [true, false] {
            for (index, column) in self.columns.iter().enumerate() {
                let name = plain_name(&column.name);
                let names = |at: &usize| {
                    free.get(*at) == Some(&true)
                        && if exactly {
                            fields[*at] == column.name
                        } else {
                            plain[*at] == name
                        }
                };
                if places[index].is_none()
                    && let Some(at) = std::iter::once(index).chain(0..fields.len()).find(names)
                {
                    places[index] = Some(at);
                    free[at] = false;
                }
            }
        }
        places
    }

    /// The layout of a file whose line of names has some of the table's.
    fn named(
        &self,
        line: &Line<'_>,
        places: &[Option<usize>],
        title: Option<&Line<'_>>,
    ) -> Result<FileHeader, ParseFailure> {
        let columns = || self.columns.iter().zip(places).enumerate();
        let unknown = columns().find(|(_, (column, place))| place.is_none() && !column.unread);
        let mut warnings = Vec::new();
        if let Some(title) = title {
            warnings.push(DecodeWarning {
                what: "titles above column names left out",
                count: 1,
                line: title.number,
                example: format!("'{}'", shown(title.text)),
            });
        }
        let mut fields = vec![None; line.fields.len()];
        if let Some((index, (column, _))) = unknown {
            // The others stand where the table has them: so does this one, under another name.
            let in_place = columns().all(|(index, (_, place))| place.is_none_or(|place| place == index));
            if !in_place || fields.len() != self.columns.len() {
                let names = line.fields.join(", ");
                return Err(ParseFailure {
                    line: line.number,
                    reason: format!(
                        "no column here is called '{}': there are {names}; give the table's columns these names",
                        column.name
                    ),
                    record: None,
                });
            }
            warnings.push(DecodeWarning {
                what: "column names that are not the table's, read by their place",
                count: 1,
                line: line.number,
                example: format!("'{}' is column '{}'", line.fields[index], column.name),
            });
            fields = CsvLayout::by_place(fields.len()).fields;
        }
        for (index, place) in places.iter().enumerate() {
            if let Some(place) = place {
                fields[*place] = Some(index);
            }
        }
        let layout = CsvLayout {
            fields,
            names: line.text.to_vec(),
            leaves_names_out: true,
            has_blanks: self.has_blanks(line.text),
        };
        Ok(self.begins(layout, line.end, warnings))
    }

    /// Whether a blank follows every delimiter of the line of names.
    fn has_blanks(&self, names: &[u8]) -> bool {
        let mut behind = crate::builder::nested::split(names, &self.options.delimiter_bytes)
            .skip(1)
            .peekable();
        self.options.delimiter != b' ' && behind.peek().is_some() && behind.all(|name| name.starts_with(b" "))
    }

    /// The layout of a file whose first line has none of the table's names: it may have others, or be a row already.
    fn unnamed(&self, line: &Line<'_>) -> FileHeader {
        let mut values = self
            .columns
            .iter()
            .zip(&line.fields)
            .filter(|(column, field)| !column.is_text() && !field.is_empty());
        let layout = CsvLayout::by_place(self.columns.len());
        let has_values = values.clone().next().is_some();
        if has_values && values.all(|(column, field)| column.reads(field.as_bytes(), Separator::Any)) {
            let warning = DecodeWarning {
                what: "files without a line of column names, though 'csv.skip-header' is set",
                count: 1,
                line: line.number,
                example: format!("'{}' is read as a row", shown(line.text)),
            };
            return self.begins(layout, self.start, vec![warning]);
        }
        let warning = DecodeWarning {
            what: "first lines taken for column names though none is the table's",
            count: 1,
            line: line.number,
            example: format!(
                "'{}' is left out and columns go by their place; without 'csv.skip-header' it is a row",
                shown(line.text)
            ),
        };
        self.begins(layout, line.end, vec![warning])
    }

    /// Passes over the first record, as Flink does, whatever it holds.
    fn first_line(&mut self) -> Option<FileHeader> {
        match self.next() {
            Next::Unclear => None,
            Next::End | Next::Line(_) => {
                Some(self.begins(CsvLayout::by_place(self.columns.len()), self.at, Vec::new()))
            }
        }
    }

    /// Without an option for it the first line is a row; that it names the columns is told with that row.
    fn no_names(&mut self) -> Option<FileHeader> {
        let mut layout = CsvLayout::by_place(self.columns.len());
        for _ in 0..TITLE_RECORDS_MAX {
            let line = match self.next() {
                Next::Unclear => return None,
                Next::End => break,
                Next::Line(line) => line,
            };
            if line.fields.is_empty() || is_comment(self.options, line.text) {
                continue;
            }
            let count = self.columns.len();
            if line.fields.len() == count && self.places(&line.fields).iter().all(Option::is_some) {
                layout.names = line.text.to_vec();
            }
            break;
        }
        Some(self.begins(layout, self.start, Vec::new()))
    }

    fn begins(&self, layout: CsvLayout, before: Consumed, warnings: Vec<DecodeWarning>) -> FileHeader {
        FileHeader {
            layout: FileLayout {
                csv: Arc::new(layout),
                ..FileLayout::default()
            },
            before,
            warnings,
        }
    }
}

/// A name without what spreadsheets, databases and people write differently.
fn plain_name(name: &str) -> String {
    let letters = name
        .chars()
        .filter(|c| !matches!(c, ' ' | '_' | '-' | '"' | '\'' | '`'));
    letters.flat_map(char::to_lowercase).collect()
}

fn wrong_delimiter(line: u64, text: &[u8], delimiter: &str) -> ParseFailure {
    ParseFailure {
        line,
        reason: format!(
            "'{}' could not be read as columns, since it has other separators: set 'csv.field-delimiter' = '{delimiter}'",
            shown(text)
        ),
        record: None,
    }
}

fn shown(text: &[u8]) -> String {
    String::from_utf8_lossy(text).chars().take(80).collect()
}
