//! Encoded records on their way from a writer to its sender, and the buffer that keeps only the last one of each key. Pure.

use std::collections::HashMap;
use std::ops::Range;

/// A record whose bytes are in an [`EncodedRecords`].
#[derive(Debug, Clone)]
pub(super) struct EncodedRecord {
    /// Topics are numbered in the order in which the writer has met them.
    pub(super) topic: usize,
    /// How many rows the writer was given before this one.
    pub(super) row: u64,
    pub(super) timestamp_ms: i64,
    pub(super) key: Option<Range<usize>>,
    pub(super) value: Option<Range<usize>>,
    pub(super) headers: Range<usize>,
}

impl EncodedRecord {
    /// What it counts against `buffer.memory`; more than it takes in a batch.
    pub(super) fn charge(&self) -> usize {
        let length = |range: &Option<Range<usize>>| range.as_ref().map_or(0, Range::len);
        32 + length(&self.key) + length(&self.value) + self.headers.len()
    }
}

/// Records in their order, in two allocations.
#[derive(Debug, Default)]
pub(super) struct EncodedRecords {
    pub(super) bytes: Vec<u8>,
    pub(super) entries: Vec<EncodedRecord>,
}

impl EncodedRecords {
    pub(super) fn get(&self, range: &Option<Range<usize>>) -> Option<&[u8]> {
        range.clone().map(|range| &self.bytes[range])
    }

    fn copy(&mut self, from: &Self, entry: &EncodedRecord) {
        let mut copy = |range: Range<usize>| {
            let begin = self.bytes.len();
            self.bytes.extend_from_slice(&from.bytes[range]);
            begin..self.bytes.len()
        };
        self.entries.push(EncodedRecord {
            key: entry.key.clone().map(&mut copy),
            value: entry.value.clone().map(&mut copy),
            headers: copy(entry.headers.clone()),
            ..*entry
        });
    }
}

/// The last record of each topic and key (`sink.buffer-flush.*`).
#[derive(Default)]
pub(super) struct LastByKey {
    indexes: HashMap<Vec<u8>, usize>,
    /// One record each, in the order in which their keys first came.
    records: Vec<EncodedRecords>,
    bytes: usize,
    scratch: Vec<u8>,
}

impl LastByKey {
    pub(super) fn put(&mut self, from: &EncodedRecords, entry: &EncodedRecord) {
        self.scratch.clear();
        self.scratch.extend_from_slice(&entry.topic.to_le_bytes());
        self.scratch
            .extend_from_slice(from.get(&entry.key).unwrap_or_default());
        let index = self
            .indexes
            .get(&self.scratch)
            .copied()
            .unwrap_or(self.records.len());
        if index == self.records.len() {
            self.indexes.insert(self.scratch.clone(), index);
            self.records.push(EncodedRecords::default());
        }
        let record = &mut self.records[index];
        self.bytes -= record.entries.pop().map_or(0, |before| before.charge());
        self.bytes += entry.charge();
        record.bytes.clear();
        record.copy(from, entry);
    }

    pub(super) fn keys(&self) -> usize {
        self.records.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn take(&mut self) -> EncodedRecords {
        let mut all = EncodedRecords::default();
        for record in std::mem::take(self).records {
            all.copy(&record, &record.entries[0]);
        }
        all
    }
}
