//! The format `raw`: a message, or a line of a file, is the value of the one column. Pure.

use super::column::{Values, sql_name};
use super::columns::Columns;
use super::nested::split;
use super::text::{self, TextColumn};
use super::{BadRecord, Decoded, ParseFailure};
use crate::options::Options;
use arrow::datatypes::{DataType, Schema, SchemaRef};
use holdfast_dataflow::connector::ConnectorError;
use std::borrow::Cow;

pub(super) const KEYS: &[&str] = &["raw.charset", "raw.endianness", "raw.line-delimiter"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Charset {
    Utf8,
    /// A byte is a character, up to this one.
    Narrow(u8),
    /// A `marked` text may begin with a byte order mark, and is written with one.
    Utf16 {
        big_endian: bool,
        marked: bool,
    },
}

impl Charset {
    fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        let name = options.text("raw.charset").unwrap_or("UTF-8");
        let utf16 = |big_endian, marked| Ok(Self::Utf16 { big_endian, marked });
        match name.to_ascii_uppercase().replace(['-', '_', ' '], "").as_str() {
            "UTF8" => Ok(Self::Utf8),
            "USASCII" | "ASCII" => Ok(Self::Narrow(0x7f)),
            "ISO88591" | "LATIN1" => Ok(Self::Narrow(0xff)),
            "UTF16" => utf16(true, true),
            "UTF16BE" => utf16(true, false),
            "UTF16LE" => utf16(false, false),
            _ => Err(options.wrong(
                "raw.charset",
                "is not one of UTF-8, US-ASCII, ISO-8859-1, UTF-16, UTF-16BE, UTF-16LE",
            )),
        }
    }

    /// The text, and whether U+FFFD stands in it for bytes that are no character.
    fn decode(self, bytes: &[u8]) -> (Cow<'_, str>, bool) {
        let mut replaced = false;
        let or_replacement = |character: Option<char>| {
            replaced |= character.is_none();
            character.unwrap_or(char::REPLACEMENT_CHARACTER)
        };
        let text = match self {
            Self::Utf8 => match std::str::from_utf8(bytes) {
                Ok(text) => Cow::Borrowed(text),
                Err(_) => return (String::from_utf8_lossy(bytes), true),
            },
            Self::Narrow(last) => {
                let characters = bytes
                    .iter()
                    .map(|byte| (*byte <= last).then_some(char::from(*byte)));
                characters.map(or_replacement).collect()
            }
            Self::Utf16 { big_endian, marked } => {
                let (big_endian, bytes) = match bytes {
                    [0xfe, 0xff, rest @ ..] if marked => (true, rest),
                    [0xff, 0xfe, rest @ ..] if marked => (false, rest),
                    _ => (big_endian, bytes),
                };
                let unit = if big_endian {
                    u16::from_be_bytes
                } else {
                    u16::from_le_bytes
                };
                let (pairs, odd) = bytes.as_chunks();
                let characters = char::decode_utf16(pairs.iter().copied().map(unit)).map(Result::ok);
                characters
                    .chain(odd.iter().map(|_| None))
                    .map(or_replacement)
                    .collect()
            }
        };
        (text, replaced)
    }

    fn encode(self, out: &mut Vec<u8>, text: &str) -> Result<(), ConnectorError> {
        match self {
            Self::Utf8 => out.extend_from_slice(text.as_bytes()),
            Self::Narrow(last) => {
                for character in text.chars() {
                    let byte = u8::try_from(character).ok().filter(|byte| *byte <= last);
                    out.push(byte.ok_or_else(|| {
                        ConnectorError::Data(format!(
                            "'raw.charset' has no character {character:?}; UTF-8 has all"
                        ))
                    })?);
                }
            }
            Self::Utf16 { big_endian, .. } => {
                let bytes = if big_endian {
                    u16::to_be_bytes
                } else {
                    u16::to_le_bytes
                };
                out.extend(text.encode_utf16().flat_map(bytes));
            }
        }
        Ok(())
    }
}

/// The options `raw.*`. They are all that writing needs.
#[derive(Debug, Clone)]
pub(crate) struct RawOptions {
    charset: Charset,
    big_endian: bool,
    /// Ends each of a message's values.
    delimiter: Option<String>,
    in_file: bool,
}

impl RawOptions {
    pub(super) fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        let delimiter = options.text("raw.line-delimiter");
        if delimiter == Some("") {
            return Err(options.wrong("raw.line-delimiter", "must not be empty"));
        }
        Ok(Self {
            charset: Charset::new(options)?,
            big_endian: options.choice("raw.endianness", &["big-endian", "little-endian"])? == "big-endian",
            delimiter: delimiter.map(|text| {
                text.replace("\\n", "\n")
                    .replace("\\r", "\r")
                    .replace("\\t", "\t")
            }),
            in_file: false,
        })
    }

    /// For files, each of whose lines is a message.
    pub(super) fn of_lines(options: &Options<'_>) -> Result<Self, ConnectorError> {
        let mut raw = Self::new(options)?;
        if matches!(raw.charset, Charset::Utf16 { .. }) {
            return Err(options.wrong(
                "raw.charset",
                "is for messages: a file with a byte order mark is read without this option",
            ));
        }
        raw.delimiter.take_if(|delimiter| delimiter == "\n");
        raw.in_file = true;
        Ok(raw)
    }

    pub(super) fn check(&self, schema: &Schema) -> Result<(), String> {
        let [field] = &schema.fields()[..] else {
            let count = schema.fields().len();
            return Err(format!(
                "the format raw holds one column, not {count}; json and csv hold several"
            ));
        };
        let ty = field.data_type();
        let is_number = ty.is_integer() || ty.is_floating() || *ty == DataType::Boolean;
        let possible = match ty {
            DataType::Utf8 | DataType::Binary => return Ok(()),
            // A number's bytes may be those of a line end.
            _ if self.in_file || self.delimiter.is_some() => "STRING or BYTES in lines",
            _ if is_number => return Ok(()),
            _ => "STRING, BYTES, BOOLEAN, integers, FLOAT or DOUBLE",
        };
        Err(format!(
            "column '{}' is {}; the format raw holds {possible}",
            field.name(),
            sql_name(ty)
        ))
    }

    /// Turns big-endian bytes into those of a message, and back.
    fn ordered<const N: usize>(&self, mut bytes: [u8; N]) -> [u8; N] {
        if !self.big_endian {
            bytes.reverse();
        }
        bytes
    }

    fn number<const N: usize>(&self, column: &str, bytes: &[u8]) -> Result<[u8; N], String> {
        let wrong = |_| {
            let length = bytes.len();
            format!(
                "column '{column}' takes {N} bytes, and the message has {length}; if it is text, declare the column STRING"
            )
        };
        Ok(self.ordered(bytes.try_into().map_err(wrong)?))
    }

    /// Appends a message; `false` for NULL, which has none.
    pub(super) fn message(
        &self,
        out: &mut Vec<u8>,
        column: &TextColumn<'_>,
        row: usize,
    ) -> Result<bool, ConnectorError> {
        use text::Values as V;
        if column.is_null(row) {
            return Ok(false);
        }
        match column.values {
            V::Text(array) => {
                if matches!(self.charset, Charset::Utf16 { marked: true, .. }) && !array.value(row).is_empty()
                {
                    out.extend([0xfe, 0xff]);
                }
                self.charset.encode(out, array.value(row))?;
            }
            V::Bytes(array) => out.extend_from_slice(array.value(row)),
            V::Bool(array) => out.push(array.value(row).into()),
            V::I8(array) => out.extend(array.value(row).to_be_bytes()),
            V::I16(array) => out.extend(self.ordered(array.value(row).to_be_bytes())),
            V::I32(array) => out.extend(self.ordered(array.value(row).to_be_bytes())),
            V::I64(array) => out.extend(self.ordered(array.value(row).to_be_bytes())),
            V::F32(array) => out.extend(self.ordered(array.value(row).to_be_bytes())),
            V::F64(array) => out.extend(self.ordered(array.value(row).to_be_bytes())),
            _ => return Err(ConnectorError::Definition(OTHER_TYPE.to_owned())),
        }
        self.charset
            .encode(out, self.delimiter.as_deref().unwrap_or_default())?;
        Ok(true)
    }

    /// Appends a line without its end.
    pub(super) fn line(
        &self,
        out: &mut Vec<u8>,
        column: &TextColumn<'_>,
        row: usize,
    ) -> Result<(), ConnectorError> {
        let reason =
            "the format raw cannot write NULL into a file: leave such rows out with WHERE, or use COALESCE";
        match self.message(out, column, row)? {
            true => Ok(()),
            false => Err(ConnectorError::Data(reason.to_owned())),
        }
    }
}

const OTHER_TYPE: &str = "the format raw does not hold the column's type";

/// Fills batches of one column.
pub(crate) struct RawDecoder {
    options: RawOptions,
    pub(super) columns: Columns,
}

impl RawDecoder {
    pub(super) fn new(schema: &SchemaRef, unread: &[usize], options: RawOptions) -> Self {
        Self {
            options,
            columns: Columns::new(schema, unread, false),
        }
    }

    pub(super) fn message(&mut self, message: Option<&[u8]>) -> Result<(), String> {
        let Self { options, columns } = self;
        let Some(mut message) = message else {
            if options.delimiter.is_none() {
                columns.columns[0].null()?;
                columns.end_row();
            }
            return Ok(());
        };
        let decoded = columns.columns[0]
            .is_text()
            .then(|| options.charset.decode(message));
        if let Some((text, replaced)) = &decoded {
            message = text.as_bytes();
            if *replaced {
                let example = || {
                    "for Western European text set 'raw.charset' = 'ISO-8859-1'; to get the bytes, declare the column BYTES".to_owned()
                };
                columns.remark(
                    "texts in which U+FFFD stands for bytes that are no character",
                    example,
                );
            }
        }
        match options.delimiter.as_deref().map(str::as_bytes) {
            None => put(columns, options, message),
            Some(_) if message.is_empty() => Ok(()),
            Some(delimiter) => {
                let values = message.strip_suffix(delimiter).unwrap_or(message);
                split(values, delimiter).try_for_each(|value| put(columns, options, value))
            }
        }
    }

    /// As [`super::Decoder::decode`].
    pub(super) fn lines(
        &mut self,
        input: &[u8],
        at_end: bool,
        first_line: u64,
        max_rows: usize,
    ) -> Result<Decoded, ParseFailure> {
        let mut done = Decoded::default();
        while done.bytes < input.len() && self.columns.rows() < max_rows {
            let rest = &input[done.bytes..];
            let (text, total) = match memchr::memchr(b'\n', rest) {
                Some(at) => (rest[..at].strip_suffix(b"\r").unwrap_or(&rest[..at]), at + 1),
                None if at_end => (rest, rest.len()),
                None => break,
            };
            let line = first_line + done.lines;
            self.columns.start_record(line);
            let rows = self.columns.rows();
            if let Err(reason) = self.message(Some(text)) {
                self.columns.truncate(rows);
                let extent = Decoded {
                    bytes: total,
                    lines: 1,
                };
                let record = Some(BadRecord {
                    before: done,
                    extent,
                    length: text.len(),
                });
                return Err(ParseFailure { line, reason, record });
            }
            done.bytes += total;
            done.lines += 1;
        }
        Ok(done)
    }
}

/// Appends a row. A text is in UTF-8 by now.
fn put(columns: &mut Columns, options: &RawOptions, bytes: &[u8]) -> Result<(), String> {
    let column = &mut columns.columns[0];
    let name = &column.name;
    match &mut column.values {
        _ if column.unread => {}
        Values::Text(values) | Values::Bytes(values) => values.push(bytes),
        Values::Bool(values) => values.push(options.number::<1>(name, bytes)? != [0]),
        Values::I8(values) => values.push(i8::from_be_bytes(options.number(name, bytes)?)),
        Values::I16(values) => values.push(i16::from_be_bytes(options.number(name, bytes)?)),
        Values::I32(values) => values.push(i32::from_be_bytes(options.number(name, bytes)?)),
        Values::I64(values) => values.push(i64::from_be_bytes(options.number(name, bytes)?)),
        Values::F32(values) => values.push(f32::from_be_bytes(options.number(name, bytes)?)),
        Values::F64(values) => values.push(f64::from_be_bytes(options.number(name, bytes)?)),
        _ => return Err(OTHER_TYPE.to_owned()),
    }
    columns.end_row();
    Ok(())
}
