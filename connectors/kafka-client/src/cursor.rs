//! Iterates over the fetched records of one partition, and skips those of aborted transactions. Pure.

use crate::error::Error;
use crate::records::{BatchesEnd, KafkaBatch, KafkaRecord, next_batch, whole_batches};
use bytes::Bytes;
use std::collections::BTreeSet;

/// A position in fetched records. A batch is verified and decompressed when the cursor reaches it.
#[derive(Debug, Clone)]
pub struct RecordCursor {
    rest: Bytes,
    end: Option<BatchesEnd>,
    /// The batch that is being read, and the place of its next record.
    current: Option<(KafkaBatch, usize)>,
    /// Aborted transactions that are still to come, as producer and first offset, the nearest last.
    coming: Vec<(i64, i64)>,
    /// Producers between the first record of an aborted transaction and its marker.
    aborting: BTreeSet<i64>,
}

impl RecordCursor {
    pub(crate) fn new(records: Bytes, mut aborted: Vec<(i64, i64)>) -> Self {
        aborted.sort_unstable_by_key(|(_, first)| std::cmp::Reverse(*first));
        Self {
            end: whole_batches(&records),
            rest: records,
            current: None,
            coming: aborted,
            aborting: BTreeSet::new(),
        }
    }

    /// Where the next fetch begins; `None` if this one brought no batch.
    #[must_use]
    pub fn end_offset(&self) -> Option<i64> {
        self.end.map(|end| end.offset)
    }

    /// The leader epoch of the last batch, if there is one and it has one, and the first offset that the fetch has of it.
    #[must_use]
    pub fn end_epoch(&self) -> Option<(i32, i64)> {
        self.end?.epoch
    }

    /// Whether compaction has removed records from these batches, or between `offset` and them.
    #[must_use]
    pub fn has_gaps_from(&self, offset: i64) -> bool {
        self.end
            .is_some_and(|end| end.first_offset > offset || end.vacant_offsets > 0)
    }

    /// Bytes of the batches that the cursor has not reached.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.rest.len()
    }

    /// Shows `take` one record after another until it answers `false`; that record comes again with the next call. The first
    /// ones may precede the requested offset. Returns whether all were taken.
    ///
    /// # Errors
    /// If a batch is corrupt.
    pub fn walk(
        &mut self,
        mut take: impl FnMut(&KafkaBatch, &KafkaRecord<'_>) -> bool,
    ) -> Result<bool, Error> {
        loop {
            if let Some((batch, at)) = &mut self.current {
                while let Some((record, next)) = batch.record(*at)? {
                    if !take(batch, &record) {
                        return Ok(false);
                    }
                    *at = next;
                }
            }
            let Some(mut batch) = next_batch(&mut self.rest).transpose()? else {
                return Ok(true);
            };
            while let Some((producer, _)) = self.coming.pop_if(|(_, first)| *first < batch.next_offset) {
                self.aborting.insert(producer);
            }
            if batch.control {
                batch.unpack()?;
                if batch.is_abort() {
                    self.aborting.remove(&batch.producer_id);
                }
            } else if !(batch.transactional && self.aborting.contains(&batch.producer_id)) {
                batch.unpack()?;
                self.current = Some((batch, 0));
            }
        }
    }
}
