//! The snapshot of a state table at a barrier. It shares the table's segments, and is read on a thread for blocking work.

use super::bytes::StateWriter;
use super::row_log::page::{LogPage, visit_with_pages};
use super::runs::DueOf;
use super::runs::listing::{RunListing, RunListings};
use super::store::FrozenStore;
use super::store::layers::Layers;
use super::store::record::{MergedRecords, RecordIter, StateRecord};
use super::store::segment::Segment;
use super::{StateError, WriteChunk};
use holdfast_common::CheckpointId;
use holdfast_proto::snapshot::{KeyGroupState, TableState};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// Version of a chunk, the format of small state, in which release 0.1.0 stored all state: the clock, then for each key its
/// bytes and those of its value.
pub(super) const STATE_CHUNK_VERSION: u8 = 1;
/// The size at which a key group continues in another chunk.
const STATE_CHUNK_BYTES: usize = 1 << 20;

/// About so many empty key groups of a job have a chunk with nothing but the clock.
const CLOCK_CHUNKS_MAX: u32 = 128;

/// The clock of the table that wrote a chunk.
#[must_use]
pub fn chunk_clock_ms(chunk: &KeyGroupState) -> Option<i64> {
    Some(i64::from_le_bytes(*chunk.data.get(1..)?.first_chunk()?))
}

/// Takes records in their order.
pub type VisitRecord<'a> = &'a mut dyn FnMut(&StateRecord<'_>) -> Result<(), StateError>;

/// What a table of blobs adds. Its operator compacts it, and writes small state in a form of its own.
pub(super) struct OwnState {
    pub directory: Vec<u8>,
    /// The key groups that were compacted since the last complete checkpoint.
    pub compacted: BTreeSet<u32>,
}

/// A frozen view of one table.
pub struct TableCapture {
    pub(super) name: &'static str,
    /// The job's number of key groups.
    pub(super) groups: u32,
    pub(super) checkpoint: CheckpointId,
    pub(super) clock_ms: i64,
    pub(super) expired_ms: i64,
    /// Since the capture before, by the worker's clock.
    pub(super) elapsed_ms: u64,
    /// The earliest time at which a key may be due, if one may.
    pub(super) timers_from_ms: Option<i64>,
    pub(super) due_of: DueOf,
    pub(super) own: Option<OwnState>,
    pub(super) store: FrozenStore,
    /// As they were at the barrier: the changes are those since the confirmed one.
    pub(super) listings: RunListings,
    pub(super) table_listings: Arc<Mutex<RunListings>>,
}

impl TableCapture {
    /// What a checkpoint holds beside the runs.
    #[must_use]
    pub fn table_state(&self) -> TableState {
        TableState {
            name: self.name.to_owned(),
            clock_ms: self.clock_ms,
            timers_from_ms: self.timers_from_ms,
            continues_from: Some(self.listings.continues_from(self.checkpoint).0),
            directory: match &self.own {
                Some(own) => own.directory.clone().into(),
                None => self.store.rows.summary.encode().into(),
            },
        }
    }

    pub(crate) fn key_groups(&self) -> Range<u32> {
        self.store.first_group..self.store.first_group + self.store.layers.len() as u32
    }

    fn layers(&self, group: u32) -> &Layers {
        &self.store.layers[(group - self.store.first_group) as usize]
    }

    /// Whether the table still reads from the checkpoint that it was restored from.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.store.stored.is_some()
    }

    /// Whether [`Self::visit_changes`] would miss some, or visit most of the key group.
    pub(super) fn must_be_rewritten(&self, group: u32) -> bool {
        let is_compacted = self
            .own
            .as_ref()
            .is_some_and(|own| own.compacted.contains(&group));
        is_compacted || self.store.rows.is_compacted(group) || self.layers(group).must_be_rewritten()
    }

    pub(super) fn has_changes(&self, group: u32) -> bool {
        let layers = self.layers(group);
        !layers.changes().is_empty() || !layers.spilled.is_empty() || self.store.rows.has_new_pages(group)
    }

    /// Frees a key group's segments, which the table may have merged meanwhile.
    pub(super) fn release(&mut self, group: u32) {
        self.store.layers[(group - self.store.first_group) as usize] = Layers::default();
        self.store.rows.release(group);
    }

    /// The checkpoint names these runs.
    pub(super) fn written(self, listing: RunListing) {
        self.table_listings.lock().written(self.checkpoint, listing);
    }

    /// Visits what has changed in a key group since the last complete checkpoint, tombstones included.
    pub(super) fn visit_changes(&mut self, group: u32, visit: VisitRecord<'_>) -> Result<(), StateError> {
        let layers = self.layers(group).clone();
        let copies = layers.spilled.iter().filter_map(|spilled| spilled.copy.as_ref());
        let spilled: Vec<_> = copies.map(|copy| copy.read()).collect::<Result<_, _>>()?;
        let inputs = spilled
            .iter()
            .map(Vec::as_slice)
            .chain(layers.changes().iter().map(|segment| segment.data()));
        let (expired_ms, may_outlive) = (self.expired_ms, self.store.may_outlive);
        let mut changes = MergedRecords::new(inputs);
        let pages = self.store.rows.new_pages(group);
        visit_with_pages(&pages, (group, self.groups), visit, |visit| {
            changes.try_for_each(|record| match record.is_expired(expired_ms) {
                false => visit(&record),
                true if may_outlive => visit(&record.tombstone()),
                true => Ok(()),
            })
        })
    }

    /// What the restored checkpoint has of a key group that is not loaded yet.
    fn read_stored(&self, group: u32) -> Result<Option<Segment>, StateError> {
        match self
            .store
            .stored
            .as_ref()
            .filter(|_| self.layers(group).is_in_storage)
        {
            Some(runs) => Ok(runs.read_groups(&[group], |_| true)?.pop()),
            None => Ok(None),
        }
    }

    fn pages(&self, group: u32, stored: Option<&Segment>) -> Vec<LogPage> {
        self.store
            .rows
            .pages(group, stored.map_or(&[], |stored| &stored.pages))
    }

    /// Visits the values and the pages of a key group.
    pub(super) fn visit_state(&mut self, group: u32, visit: VisitRecord<'_>) -> Result<(), StateError> {
        let stored = self.read_stored(group)?;
        let pages = self.pages(group, stored.as_ref());
        visit_with_pages(&pages, (group, self.groups), visit, |visit| {
            self.visit_records(group, stored.as_ref(), visit)
        })
    }

    /// Visits the values of a key group, and returns its pages.
    pub(super) fn visit_values(
        &mut self,
        group: u32,
        visit: VisitRecord<'_>,
    ) -> Result<Vec<LogPage>, StateError> {
        let stored = self.read_stored(group)?;
        self.visit_records(group, stored.as_ref(), visit)?;
        Ok(self.pages(group, stored.as_ref()))
    }

    fn visit_records(
        &mut self,
        group: u32,
        stored: Option<&Segment>,
        visit: VisitRecord<'_>,
    ) -> Result<(), StateError> {
        let layers = self.layers(group).clone();
        let expired_ms = self.expired_ms;
        let mut visit_live =
            |record: &StateRecord<'_>| match record.is_tombstone() || record.is_expired(expired_ms) {
                true => Ok(()),
                false => visit(record),
            };
        if let [only] = layers.all()
            && stored.is_none()
            && !layers.is_spilled
        {
            return RecordIter(only.data()).try_for_each(|record| visit_live(&record));
        }
        let in_memory = layers.all().iter().map(|segment| segment.data());
        let inputs = stored.into_iter().map(Segment::data).chain(in_memory);
        let mut others = MergedRecords::new(inputs).peekable();
        // The spill store's records are newer than the stored ones and older than the segments. They are never in memory
        // together.
        if let Some(spill) = self.store.spill.as_mut().filter(|_| layers.is_spilled) {
            spill.visit_group(group, &mut |record| {
                while let Some(other) = others.next_if(|other| other.order(record).is_lt()) {
                    visit_live(&other)?;
                }
                let is_newer = |other: &StateRecord<'_>| {
                    let mut segments = layers.all().iter();
                    segments.any(|segment| segment.get(other.hash, other.key).is_some())
                };
                match others.next_if(|other| other.key == record.key).filter(is_newer) {
                    Some(newer) => visit_live(&newer),
                    None => visit_live(record),
                }
            })?;
        }
        others.try_for_each(|record| visit_live(&record))
    }

    /// All of the state as chunks, if they take `bytes_max` at most. The checkpoint then names no runs.
    ///
    /// # Errors
    /// If the state backend fails.
    pub fn small_chunks(&mut self, bytes_max: usize) -> Result<Option<Vec<KeyGroupState>>, StateError> {
        // Runs are a little larger than their records. State that has shrunk is noticed once they have been rewritten.
        let known_bytes = self
            .listings
            .confirmed
            .base_bytes()
            .max(self.store.changed_bytes / 2);
        if self.own.is_some() || self.is_loading() || known_bytes > bytes_max as u64 {
            return Ok(None);
        }
        let (mut chunks, mut bytes) = (Vec::new(), 0);
        for group in self.key_groups() {
            self.group_chunks(group, &mut |chunk| {
                bytes += chunk.data.len();
                chunks.push(chunk);
                Ok(())
            })?;
            if bytes > bytes_max {
                return Ok(None);
            }
        }
        self.table_listings
            .lock()
            .written(self.checkpoint, RunListing::default());
        Ok(Some(chunks))
    }

    /// Writes the values of a key group as chunks.
    pub(crate) fn group_chunks(&mut self, group: u32, write: WriteChunk<'_>) -> Result<(), StateError> {
        let (name, clock_ms, mut data) = (self.name, self.clock_ms, StateWriter::default());
        let mut end_chunk = |data: &mut StateWriter| {
            write(KeyGroupState {
                table: name.to_owned(),
                key_group: group,
                data: std::mem::take(&mut data.out).into(),
            })
        };
        self.visit_state(group, &mut |record| {
            if data.out.len() >= STATE_CHUNK_BYTES {
                end_chunk(&mut data)?;
            }
            if data.out.is_empty() {
                data.u8(STATE_CHUNK_VERSION);
                data.i64(clock_ms);
            }
            data.bytes(record.key);
            data.bytes(record.value);
            Ok(())
        })?;
        // Empty key groups state the clock too. A subtask that began at zero would lose its values to another one's clock
        // at the next change of parallelism.
        let states_clock =
            group == self.store.first_group || group.is_multiple_of(self.groups.div_ceil(CLOCK_CHUNKS_MAX));
        if data.out.is_empty() && clock_ms != 0 && states_clock {
            data.u8(STATE_CHUNK_VERSION);
            data.i64(clock_ms);
        }
        if data.out.is_empty() {
            Ok(())
        } else {
            end_chunk(&mut data)
        }
    }
}
