//! All values of a table as they are at one moment, read one key group after the other.

use super::chunks::{FetchedChunks, ValueHead};
use super::pieces::SplitValue;
use super::{StateTable, StateValue};
use crate::keys::canonical::KeyBatch;
use crate::state::StateError;
use crate::state::bytes::StateReader;
use crate::state::capture::TableCapture;
use crate::state::layouts::{self, Layouts};
use crate::state::row_log::RowRef;
use crate::state::row_log::page::{LogPage, find_page, missing_row};
use crate::state::store::record::{self, CHUNK_MARK, HEAD_MARK, RecordIter};
use holdfast_common::limits::BATCH_ROWS;
use std::collections::VecDeque;

/// An iterator over a table's values. It shares the table's segments, and keeps one key group's records.
pub struct TableScan {
    capture: TableCapture,
    unread: VecDeque<u32>,
    /// One for each key.
    records: Vec<u8>,
    offset: usize,
    chunks: FetchedChunks,
    pages: Vec<LogPage>,
    /// Whether the capture says which heads have expired.
    knows_ttl: bool,
}

struct ScannedEntry<V> {
    /// Of its record.
    offset: usize,
    value: V,
    /// Of its layout.
    version: u16,
    /// It is chunked or split.
    has_head: bool,
}

/// The key and the value at `offset`, which then follows them.
fn take_record<'a>(records: &'a [u8], offset: &mut usize) -> Option<(&'a [u8], &'a [u8])> {
    let mut rest = &records[*offset..];
    let record = record::take_bytes(&mut rest).zip(record::take_bytes(&mut rest));
    *offset = records.len() - rest.len();
    record
}

impl TableScan {
    pub(super) fn new(capture: TableCapture) -> Self {
        Self {
            unread: capture.key_groups().collect(),
            capture,
            records: Vec::new(),
            offset: 0,
            chunks: FetchedChunks::default(),
            pages: Vec::new(),
            knows_ttl: true,
        }
    }

    /// Reads only these key groups.
    pub(super) fn of_groups(mut self, groups: Vec<u32>) -> Self {
        self.unread = groups.into();
        self
    }

    /// For a table whose TTL is not known. An expired value leaves no tombstone, so an older head of its key may show again,
    /// whose chunks, pieces or logged rows were deleted. The scan skips such a head.
    pub(super) fn without_ttl(mut self) -> Self {
        self.knows_ttl = false;
        self
    }

    fn drop_stale_heads(&mut self) -> Result<(), StateError> {
        let records = std::mem::take(&mut self.records);
        for record in RecordIter(&records) {
            let is_whole = match record
                .value
                .strip_prefix(&HEAD_MARK)
                .map(SplitValue::of_head)
                .transpose()?
            {
                Some(Some(split)) => split.has_pieces_in(&self.chunks, record.key),
                Some(None) => self.chunks.contains(record.key, 0),
                None => true,
            };
            if is_whole {
                record.append_to(&mut self.records);
            }
        }
        Ok(())
    }

    /// Whether every value has been read.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.offset == self.records.len() && self.unread.is_empty()
    }

    /// Reads key groups until one has a record that is unread.
    fn read_ahead(&mut self) -> Result<(), StateError> {
        while self.offset == self.records.len()
            && let Some(group) = self.unread.pop_front()
        {
            self.records.clear();
            self.offset = 0;
            self.chunks = FetchedChunks::default();
            let expired_ms = self.capture.expired_ms;
            self.pages = self.capture.visit_values(group, &mut |record| {
                if record.value.starts_with(&CHUNK_MARK) {
                    self.chunks.insert(record.key, record.value);
                } else if !record::is_expired_head(record.value, expired_ms) {
                    record.append_to(&mut self.records);
                }
                Ok(())
            })?;
            self.capture.release(group);
            if !self.knows_ttl {
                self.drop_stale_heads()?;
            }
        }
        Ok(())
    }

    /// The next key. Its value is skipped.
    pub(super) fn next_key(&mut self) -> Result<Option<&[u8]>, StateError> {
        self.read_ahead()?;
        Ok(take_record(&self.records, &mut self.offset).map(|(key, _)| key))
    }

    /// The next key with its value, in the current layout and with all its rows inline.
    pub(super) fn next_value<V: StateValue>(
        &mut self,
        layouts: &Layouts<V>,
    ) -> Result<Option<(&[u8], V)>, StateError> {
        while let Some(mut stored) = self.decode_next::<V>()? {
            let mut is_missing = false;
            let inlined = stored.value.inline_rows(&mut |row: RowRef| {
                let page = find_page(&self.pages, row.page());
                let read = page.ok_or_else(missing_row).and_then(|page| page.read_row(row));
                is_missing = read.is_err();
                read
            });
            if is_missing && stored.has_head && !self.knows_ttl {
                continue;
            }
            inlined?;
            layouts.upgrade(&mut stored.value, stored.version)?;
            return Ok(Some((self.key_at(stored.offset), stored.value)));
        }
        Ok(None)
    }

    /// The next key with its value as it is stored.
    pub(super) fn next_stored<V: StateValue>(&mut self) -> Result<Option<(&[u8], V)>, StateError> {
        let stored = self.decode_next::<V>()?;
        Ok(stored.map(|stored| (self.key_at(stored.offset), stored.value)))
    }

    fn key_at(&self, offset: usize) -> &[u8] {
        record::take_bytes(&mut &self.records[offset..]).unwrap_or_default()
    }

    fn decode_next<V: StateValue>(&mut self) -> Result<Option<ScannedEntry<V>>, StateError> {
        self.read_ahead()?;
        let offset = self.offset;
        let Some((key, stored)) = take_record(&self.records, &mut self.offset) else {
            return Ok(None);
        };
        let decode = |version: u16, mut from: StateReader<'_>| -> Result<(V, u16), StateError> {
            let value = V::decode(&mut from)?;
            from.finish().map(|()| (value, version))
        };
        let (value, version) = match stored.strip_prefix(&HEAD_MARK) {
            Some(head) => match SplitValue::of_head(head)? {
                Some(mut split) => {
                    split.take_pieces(&mut self.chunks, key)?;
                    let (version, encoding) = layouts::take_version(split.checked_encoding()?);
                    decode(version, StateReader::new(encoding))?
                }
                None => {
                    let head = ValueHead::decode(head)?;
                    (self.chunks.take_value::<V>(key, &head)?, head.version)
                }
            },
            None => {
                let (_, version, from) = layouts::split(stored)?;
                decode(version, from)?
            }
        };
        Ok(Some(ScannedEntry {
            offset,
            value,
            version,
            has_head: stored.starts_with(&HEAD_MARK),
        }))
    }
}

impl<V: StateValue> StateTable<V> {
    /// The keys of one key group whose stored values `is_wanted` accepts, in batches. It gets each value as it was last written,
    /// with the version of its layout and without its logged rows.
    ///
    /// # Errors
    /// If the backend fails.
    pub fn find_stored(
        &mut self,
        group: u32,
        mut is_wanted: impl FnMut(&V, usize) -> bool,
    ) -> Result<Vec<KeyBatch>, StateError> {
        let records = self.encoded.store.share_records()?;
        let mut scan = TableScan::new(self.encoded.capture_of(records)).of_groups(vec![group]);
        let (mut batches, mut keys) = (Vec::new(), KeyBatch::default());
        while let Some(stored) = scan.decode_next::<V>()? {
            if is_wanted(&stored.value, usize::from(stored.version)) {
                keys.push(scan.key_at(stored.offset));
            }
            if keys.hashes.len() == BATCH_ROWS {
                batches.push(std::mem::take(&mut keys));
            }
        }
        batches.extend((!keys.hashes.is_empty()).then_some(keys));
        Ok(batches)
    }
}
