//! Hashes of a monitored file's first rows, which tell an edited version of the file from another file of the same name. Pure.

use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64;

/// Enough that a few corrected rows leave half of the sample, and a few equal rows of another file do not make half of it.
const ROWS_MAX: usize = 8;
/// Rows after this offset are not sampled, so that a file of equal rows is not hashed to its end.
const SAMPLED_BYTES: u64 = 64 << 10;
/// How much of another file's beginning is searched. An editor may have inserted or sorted rows.
pub(super) const SEARCHED_BYTES: usize = 4 << 20;
/// The bit of the stored number of rows that holds [`RowSample::has_judged_successor`].
const JUDGED: u8 = 1 << 7;

/// The hashes of the first distinct rows that were read. Positions store them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RowSample {
    hashes: Vec<u32>,
    /// The file is gone, and the next file of its name has other rows, or a user has accepted it.
    pub has_judged_successor: bool,
}

/// What the rows of a file say about a sampled file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SampleMatch {
    /// The file has half of the sample, or three of its rows and nothing else. Two may be the banner of a log.
    pub is_version: bool,
    /// How many rows of the sample the file has.
    pub repeated: usize,
    /// The file has so many further rows that appended ones cannot make it a version with its rows in their old places.
    pub is_conclusive: bool,
}

impl RowSample {
    /// `text` has whole records, from `offset` on.
    pub(super) fn add(&mut self, text: &[u8], offset: u64, is_json: bool) {
        let mut hashes = row_hashes(text, is_json);
        while offset < SAMPLED_BYTES
            && self.hashes.len() < ROWS_MAX
            && let Some(hash) = hashes.next()
        {
            if !self.hashes.contains(&hash) {
                self.hashes.push(hash);
            }
        }
    }

    /// Compares the sample with the records in `text`.
    pub(super) fn find_in(&self, text: &[u8], is_json: bool) -> SampleMatch {
        let mut missing = self.hashes.clone();
        let mut has_other_rows = false;
        let mut rows = 0;
        for hash in row_hashes(text, is_json) {
            rows += 1;
            has_other_rows |= !self.hashes.contains(&hash);
            missing.retain(|sampled| *sampled != hash);
        }
        let repeated = self.hashes.len() - missing.len();
        SampleMatch {
            is_version: repeated >= missing.len().max(1) || (repeated > 2 && !has_other_rows),
            repeated,
            is_conclusive: rows - repeated > self.hashes.len() / 2,
        }
    }

    /// Whether half of this sample is in another.
    pub(super) fn is_half_in(&self, other: &Self) -> bool {
        let shared = self
            .hashes
            .iter()
            .filter(|hash| other.hashes.contains(hash))
            .count();
        shared > 0 && 2 * shared >= self.hashes.len()
    }

    /// Whether the next file of a gone file's name, or the original of a backup, is still compared.
    pub(super) fn awaits_successor(&self) -> bool {
        !self.hashes.is_empty() && !self.has_judged_successor
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let flag = if self.has_judged_successor { JUDGED } else { 0 };
        out.push(u8::try_from(self.hashes.len()).unwrap_or(0) | flag);
        out.extend(self.hashes.iter().flat_map(|hash| hash.to_le_bytes()));
    }

    /// Reads [`Self::encode`]'s form, and returns the bytes after it too.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (&count, rest) = bytes.split_first()?;
        let (hashes, rest) = rest.split_at_checked(usize::from(count & !JUDGED) * size_of::<u32>())?;
        let hashes = hashes.as_chunks::<4>().0.iter().copied().map(u32::from_le_bytes);
        let sample = Self {
            hashes: hashes.collect(),
            has_judged_successor: count & JUDGED != 0,
        };
        Some((sample, rest))
    }
}

/// Whether half of the distinct records in `text` are in `other`.
pub(super) fn is_half_in(text: &[u8], other: &[u8], is_json: bool) -> bool {
    let (shared, all) = count_shared(text, other, is_json);
    shared > 0 && 2 * shared >= all
}

/// Whether more than half of the distinct records in `text` are in `other`.
pub(super) fn is_mostly_in(text: &[u8], other: &[u8], is_json: bool) -> bool {
    let (shared, all) = count_shared(text, other, is_json);
    2 * shared > all
}

/// How many distinct records of `text` are in `other`, and how many it has.
fn count_shared(text: &[u8], other: &[u8], is_json: bool) -> (usize, usize) {
    let rows: BTreeSet<u32> = row_hashes(text, is_json).collect();
    let others: BTreeSet<u32> = row_hashes(other, is_json).collect();
    (rows.intersection(&others).count(), rows.len())
}

/// The hashes of the lines or JSON objects. They depend neither on the kind of line break nor on the indentation of JSON.
fn row_hashes(mut text: &[u8], is_json: bool) -> impl Iterator<Item = u32> {
    std::iter::from_fn(move || {
        let hash = match is_json {
            true => xxh3_64(&next_object(&mut text)?),
            false => xxh3_64(next_line(&mut text)?),
        };
        u32::try_from(hash >> 32).ok()
    })
}

/// Takes the next line that is not empty.
fn next_line<'a>(text: &mut &'a [u8]) -> Option<&'a [u8]> {
    let all: &'a [u8] = text;
    let rest = &all[all.iter().position(|byte| !matches!(byte, b'\r' | b'\n'))?..];
    let (line, rest) = rest.split_at(memchr::memchr2(b'\r', b'\n', rest).unwrap_or(rest.len()));
    *text = rest;
    Some(line)
}

/// Takes the next outermost object, without the white space between its tokens.
fn next_object(text: &mut &[u8]) -> Option<Vec<u8>> {
    let all = *text;
    let rest = &all[memchr::memchr(b'{', all)?..];
    let mut object = Vec::new();
    let mut depth = 0usize;
    let mut is_in_string = false;
    let mut is_escaped = false;
    for (at, byte) in rest.iter().copied().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => is_escaped = byte == b'\\',
            b'{' => depth += 1,
            b'}' => depth -= 1,
            _ if byte.is_ascii_whitespace() => continue,
            _ => {}
        }
        object.push(byte);
        if depth == 0 {
            *text = &rest[at + 1..];
            return Some(object);
        }
    }
    None
}
