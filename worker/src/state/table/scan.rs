//! All values of a table as they are at one moment, read one key group after the other.

use crate::state::StateError;
use crate::state::capture::TableCapture;
use crate::state::store::record;
use std::ops::Range;

type KeyValue<'a> = (&'a [u8], &'a [u8]);

/// An iterator over a table's values. It shares the table's segments, and keeps one key group's records.
pub struct TableScan {
    capture: TableCapture,
    unread: Range<u32>,
    records: Vec<u8>,
    offset: usize,
}

impl TableScan {
    pub(super) fn new(capture: TableCapture) -> Self {
        Self {
            unread: capture.key_groups(),
            capture,
            records: Vec::new(),
            offset: 0,
        }
    }

    /// Whether every value has been read.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.offset == self.records.len() && self.unread.is_empty()
    }

    /// The next key with its encoded value.
    pub(super) fn next_record(&mut self) -> Result<Option<KeyValue<'_>>, StateError> {
        while self.offset == self.records.len() {
            let Some(group) = self.unread.next() else {
                return Ok(None);
            };
            self.records.clear();
            self.offset = 0;
            self.capture.visit_state(group, &mut |record| {
                record.append_to(&mut self.records);
                Ok(())
            })?;
            self.capture.release(group);
        }
        let mut rest = &self.records[self.offset..];
        let record = record::take_bytes(&mut rest).zip(record::take_bytes(&mut rest));
        self.offset = self.records.len() - rest.len();
        Ok(record)
    }
}
