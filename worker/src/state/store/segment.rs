//! Sorted records of one key group in memory, with a hash index. A segment never changes, so a capture shares it.

use super::record::{self, MergedRecords, NEVER_EXPIRES, RecordIter, StateRecord};
use crate::state::StateError;
use crate::state::row_log::page::LogPage;
use prefetch_index::prefetch_index;
use std::sync::Arc;

/// Records that share a bucket. The index takes 8 bytes a bucket, and a lookup reads one bucket's records.
const RECORDS_PER_BUCKET: usize = 3;

#[derive(Debug, Clone, Copy)]
struct Bucket {
    /// Where its records begin.
    offset: u32,
    /// Two bits for each of its keys: most lookups of an absent key end here.
    tags: u32,
}

/// An immutable sorted batch of records.
#[derive(Debug)]
pub struct Segment {
    data: Vec<u8>,
    /// With one more at the end.
    buckets: Vec<Bucket>,
    records: usize,
    /// What a merge with all older segments would free: the records that it replaces there, and its tombstones.
    obsolete_bytes: usize,
    /// Halfway between the oldest and the newest change, if it has values that may expire.
    middle_ms: Option<i64>,
    /// The time of the last change and the offset of each head, the oldest first.
    heads: Vec<(i64, u32)>,
    /// The pages that were among the records of a checkpoint. The store moves them to its row log.
    pub pages: Vec<LogPage>,
}

#[inline]
fn bucket_of(hash: u64, buckets: usize) -> usize {
    (((hash >> 32) * buckets as u64) >> 32) as usize
}

#[inline]
fn tags_of(hash: u64) -> u32 {
    1 << (hash >> 16 & 31) | 1 << (hash >> 21 & 31)
}

impl Segment {
    /// Of sorted records with distinct keys. They are at most `records_max`, and take about `bytes`.
    ///
    /// # Errors
    /// If they take more than 4 GiB.
    pub fn build<'a>(
        records: impl Iterator<Item = StateRecord<'a>>,
        records_max: usize,
        bytes: usize,
    ) -> Result<Self, StateError> {
        let count = records_max / RECORDS_PER_BUCKET + 1;
        let mut buckets: Vec<Bucket> = Vec::with_capacity(count + 1);
        let mut data = Vec::with_capacity(bytes);
        let (mut written, mut oldest_ms, mut newest_ms) = (0, i64::MAX, i64::MIN);
        let (mut heads, mut pages) = (Vec::new(), Vec::new());
        let mut previous: Option<StateRecord<'a>> = None;
        for record in records {
            debug_assert!(
                previous
                    .replace(record)
                    .is_none_or(|previous| previous.order(&record).is_lt()),
                "a segment's records are sorted and distinct"
            );
            if let Some(page) = LogPage::of_record(&record) {
                pages.push(page);
                continue;
            }
            let (bucket, offset) = (bucket_of(record.hash, count), data.len() as u32);
            while buckets.len() <= bucket {
                buckets.push(Bucket { offset, tags: 0 });
            }
            buckets[bucket].tags |= tags_of(record.hash);
            record.append_to(&mut data);
            written += 1;
            match record.changed_ms() {
                Some(NEVER_EXPIRES) => {
                    heads
                        .extend(record::head_changed_ms(record.value).map(|changed_ms| (changed_ms, offset)));
                }
                Some(changed_ms) => {
                    (oldest_ms, newest_ms) = (oldest_ms.min(changed_ms), newest_ms.max(changed_ms));
                }
                None => {}
            }
        }
        let offset = u32::try_from(data.len()).map_err(|_| {
            StateError::LimitExceeded(
                "the state of one key group exceeds 4 GiB; choose a finer key, or a greater pipeline.max-parallelism".to_owned(),
            )
        })?;
        heads.sort_unstable();
        buckets.resize(count + 1, Bucket { offset, tags: 0 });
        if data.capacity() - data.len() > data.len() / 8 {
            // An allocator may keep the whole block when it is asked to shrink one.
            data = data.as_slice().to_vec();
        }
        Ok(Self {
            data,
            buckets,
            records: written,
            obsolete_bytes: 0,
            middle_ms: (oldest_ms <= newest_ms).then(|| oldest_ms.midpoint(newest_ms)),
            heads,
            pages,
        })
    }

    /// The newest records of some segments, which come oldest first, as `keep` returns them.
    ///
    /// # Errors
    /// As [`Self::build`].
    pub fn merge<'a>(
        segments: &'a [Arc<Self>],
        keep: impl FnMut(StateRecord<'a>) -> Option<StateRecord<'a>>,
    ) -> Result<Self, StateError> {
        let records = segments.iter().map(|segment| segment.records).sum();
        let bytes = segments.iter().map(|segment| segment.data.len()).sum();
        let obsolete_bytes: usize = segments.iter().map(|segment| segment.obsolete_bytes).sum();
        let merged = Self::build(merged(segments).filter_map(keep), records, bytes)?;
        let freed_bytes = bytes - merged.data.len();
        Ok(merged.with_obsolete_bytes(obsolete_bytes.saturating_sub(freed_bytes)))
    }

    /// Sets how many bytes a merge with all older segments would free.
    pub fn with_obsolete_bytes(self, obsolete_bytes: usize) -> Self {
        Self {
            obsolete_bytes,
            ..self
        }
    }

    /// What a merge with all older segments would free.
    pub fn obsolete_bytes(&self) -> usize {
        self.obsolete_bytes
    }

    pub fn data(&self) -> &[u8] {
        &self.data
    }

    /// The heads of those values that were last changed at `expired_ms` or before.
    pub fn expired_heads(&self, expired_ms: i64) -> impl Iterator<Item = StateRecord<'_>> {
        let count = self
            .heads
            .partition_point(|(changed_ms, _)| *changed_ms <= expired_ms);
        self.heads[..count]
            .iter()
            .filter_map(|(_, offset)| RecordIter(&self.data[*offset as usize..]).next())
    }

    /// The memory that it takes.
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.data.capacity()
            + size_of_val(self.buckets.as_slice())
            + size_of_val(self.heads.as_slice())
    }

    /// Whether about half of its values have expired.
    pub fn is_half_expired(&self, expired_ms: i64) -> bool {
        self.middle_ms.is_some_and(|middle_ms| middle_ms <= expired_ms)
    }

    /// The first of two steps that prepare [`Self::get`].
    #[inline]
    pub fn prefetch_bucket(&self, hash: u64) {
        prefetch_index(&self.buckets, bucket_of(hash, self.buckets.len() - 1));
    }

    /// The second. Returns whether the key may be here.
    #[inline]
    pub fn prefetch_records(&self, hash: u64) -> bool {
        let records = self.candidates(hash);
        for offset in (0..records.len().min(384)).step_by(64) {
            prefetch_index(records, offset);
        }
        !records.is_empty()
    }

    /// The records among which a key must be, if it is here.
    #[inline]
    pub fn candidates(&self, hash: u64) -> &[u8] {
        let at = bucket_of(hash, self.buckets.len() - 1);
        let (bucket, tags) = (self.buckets[at], tags_of(hash));
        if bucket.tags & tags != tags {
            return &[];
        }
        &self.data[bucket.offset as usize..self.buckets[at + 1].offset as usize]
    }

    /// A key's value; empty for a tombstone.
    #[inline]
    pub fn get(&self, hash: u64, key: &[u8]) -> Option<&[u8]> {
        record::find(self.candidates(hash), key)
    }
}

/// The newest record of each key in segments that come oldest first.
pub fn merged(segments: &[Arc<Segment>]) -> MergedRecords<'_> {
    MergedRecords::new(segments.iter().map(|segment| segment.data()))
}
