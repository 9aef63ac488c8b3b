//! Recognises a header among the rows of a file: below a title, or where two files were joined. Pure.
//!
//! Any row of a table of strings may be such a header. A bitmap over three bytes of the first field rules out nearly all rows.

use super::names::{has_only_first_quoted, letters, positions, split};
use super::options::CsvOptions;
use super::records::fields;
use crate::builder::nested;
use memchr::memchr;

pub(super) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

const SLOT_BITS: u32 = 12;
const SLOT_WORDS: usize = (1 << SLOT_BITS) / 64;

/// A line of names among the rows.
#[derive(Debug)]
pub(super) enum LaterHeader {
    /// The file's header again, with other quotes or after a byte order mark.
    Repeated,
    /// Another line that names all columns, with the field of each column.
    Other(Vec<usize>),
}

/// The names that a later header of one file may have.
#[derive(Debug, Clone)]
pub(crate) struct LaterHeaders {
    columns: Vec<String>,
    /// The fields of the file's header, if it has one.
    header: Vec<Vec<u8>>,
    /// The [`letters`] of both.
    names: Vec<String>,
    /// One bit for the [`slot`] of each name.
    slots: [u64; SLOT_WORDS],
}

impl LaterHeaders {
    /// `header` is the file's line of names, or empty.
    pub(super) fn new(options: &CsvOptions, columns: &[&str], header: &[u8]) -> Self {
        let columns: Vec<String> = columns.iter().map(|column| (*column).to_owned()).collect();
        let header = match header {
            [] => Vec::new(),
            line => fields(options, line),
        };
        let mut spellings = columns.clone();
        spellings.extend(
            header
                .iter()
                .map(|name| String::from_utf8_lossy(name).into_owned()),
        );
        let names: Vec<String> = spellings.iter().map(|name| letters(name).collect()).collect();
        let mut slots = [0u64; SLOT_WORDS];
        for at in spellings
            .iter()
            .chain(&names)
            .filter_map(|name| slot(name.as_bytes()))
        {
            slots[at / 64] |= 1 << (at % 64);
        }
        Self {
            columns,
            header,
            names,
            slots,
        }
    }

    /// `false` if [`Self::find`] finds nothing in a record with this first field, which includes its quotes.
    #[inline]
    pub(super) fn may_begin_with(&self, field: &[u8]) -> bool {
        let is_known = |at: usize| self.slots[at / 64] & (1 << (at % 64)) != 0;
        slot(field).is_some_and(is_known) || field.starts_with(BYTE_ORDER_MARK)
    }

    /// The header that a record is. A record whose only quotes are around its first field is a row: the sink marks rows so.
    pub(super) fn find(&self, options: &CsvOptions, record: &[u8]) -> Option<LaterHeader> {
        let first = &record[..memchr(options.delimiter, record).unwrap_or(record.len())];
        if !self.may_begin_with(first) {
            return None;
        }
        let second = nested::split(record, &options.delimiter_bytes).nth(1);
        let quote_count = first.iter().filter(|byte| Some(**byte) == options.quote).count();
        let is_whole_field = quote_count.is_multiple_of(2);
        let has_names = self.is_name(first) && second.is_none_or(|second| self.is_name(second));
        if !is_whole_field || !has_names || has_only_first_quoted(options, record) {
            return None;
        }
        let after_mark = record.strip_prefix(BYTE_ORDER_MARK);
        let line = after_mark.unwrap_or(record);
        // A single name is too common a value to count, and so are names of one letter.
        if fields(options, line) == self.header && (self.header.len() > 1 || after_mark.is_some()) {
            return Some(LaterHeader::Repeated);
        }
        let columns: Vec<&str> = self.columns.iter().map(String::as_str).collect();
        if columns.len() == 1 || columns.iter().all(|column| column.len() <= 1) {
            return None;
        }
        let named: Option<Vec<usize>> = positions(&columns, &split(options, line)).into_iter().collect();
        named.map(LaterHeader::Other)
    }

    /// Whether a field has the letters of a name, or none.
    fn is_name(&self, field: &[u8]) -> bool {
        std::str::from_utf8(field).is_ok_and(|text| {
            letters(text).next().is_none() || self.names.iter().any(|name| letters(text).eq(name.chars()))
        })
    }
}

/// A hash of the first two bytes and the last byte of a name, whatever their case. `None` for an empty name.
#[inline]
fn slot(field: &[u8]) -> Option<usize> {
    let name = match field {
        [b'"', inner @ .., b'"'] => inner,
        _ => field,
    };
    let (first, last) = (*name.first()?, *name.last()?);
    let second = name.get(1).copied().unwrap_or(last);
    let lower_case = u32::from_le_bytes([first, second, last, 0]) | 0x0020_2020;
    Some((lower_case.wrapping_mul(0x9e37_79b1) >> (32 - SLOT_BITS)) as usize)
}
