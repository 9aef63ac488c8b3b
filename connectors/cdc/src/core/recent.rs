//! What a plain copy has emitted since its sinks were last known to have written everything. A cascade that a sink applies to
//! its table misses these rows, so the source applies it to them (`cascade.rs`).

use super::checksum::hash_rows;
use super::subscription::{CdcReaderStatus, DELIVERIES_MAX};
use super::table::CdcTable;
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::cascade::CascadeBatch;
use holdfast_dataflow::connector::RowKind;
use std::collections::{BTreeSet, VecDeque};

/// With more rows between checkpoints, a cascade waits for them to be written.
const RECENT_BYTES_MAX: usize = 64 << 20;
/// The first checkpoint that completes after a reader has emitted a row may have been taken before.
const CHECKPOINTS_UNTIL_WRITTEN: u64 = 2;

/// The rows of one delivery.
#[derive(Clone)]
pub(super) struct RecentBatch {
    pub rows: RecordBatch,
    pub kinds: Vec<RowKind>,
    /// For each row, a hash that identifies its key.
    keys: Vec<u64>,
    /// For each row, what it adds to the position's sum of keys.
    pub key_hashes: Vec<u64>,
}

impl RecentBatch {
    pub(super) fn new(
        table: &CdcTable,
        rows: RecordBatch,
        kinds: Vec<RowKind>,
        key_hashes: Vec<u64>,
    ) -> Self {
        let key = table.columns.iter().filter(|column| column.is_key);
        Self {
            keys: hash_rows(&rows, key.map(|column| column.field)),
            rows,
            kinds,
            key_hashes,
        }
    }

    fn bytes(&self) -> usize {
        self.rows.get_array_memory_size() + 2 * size_of_val(self.keys.as_slice()) + self.kinds.len()
    }
}

pub(super) enum RecentEvent {
    Rows(RecentBatch),
    /// A restart may apply it to the sinks again.
    Cascade(CascadeBatch),
    /// Events that were not kept.
    Forgotten,
}

struct RecentDelivery {
    event: RecentEvent,
    bytes: usize,
    /// The number of deliveries before it.
    number: u64,
    /// The number of completed checkpoints when the reader was first known to have taken it.
    taken_at: Option<u64>,
}

#[derive(Default)]
pub(crate) struct RecentRows {
    /// The oldest first.
    deliveries: VecDeque<RecentDelivery>,
    bytes: usize,
    /// Of this attempt, also those without an event.
    delivery_count: u64,
}

impl RecentRows {
    /// Notes the event of the next delivery.
    pub(super) fn push(&mut self, mut event: RecentEvent) {
        let mut bytes = match &event {
            RecentEvent::Rows(batch) => batch.bytes(),
            RecentEvent::Cascade(batch) => batch.cascades().map(|cascade| size_of_val(&cascade)).sum(),
            RecentEvent::Forgotten => 0,
        };
        if matches!(event, RecentEvent::Forgotten) || self.bytes + bytes > RECENT_BYTES_MAX {
            self.clear();
            event = RecentEvent::Forgotten;
            bytes = 0;
        }
        self.bytes += bytes;
        self.deliveries.push_back(RecentDelivery {
            event,
            bytes,
            number: self.delivery_count,
            taken_at: None,
        });
    }

    pub(super) fn count_delivery(&mut self) {
        self.delivery_count += 1;
    }

    /// Removes what the sinks have written. `reader` must be newer than the last delivery.
    pub(super) fn expire(&mut self, reader: CdcReaderStatus) {
        let queued = if reader.is_drained {
            0
        } else {
            DELIVERIES_MAX as u64
        };
        let newest_first = self.deliveries.iter_mut().rev();
        for delivery in newest_first.take_while(|delivery| delivery.taken_at.is_none()) {
            if delivery.number + queued < self.delivery_count {
                delivery.taken_at = Some(reader.completed_checkpoints);
            }
        }
        let is_written = |taken_at: u64| reader.completed_checkpoints >= taken_at + CHECKPOINTS_UNTIL_WRITTEN;
        while let Some(oldest) = self.deliveries.front()
            && oldest.taken_at.is_some_and(is_written)
        {
            self.bytes -= oldest.bytes;
            self.deliveries.pop_front();
        }
    }

    /// A completed checkpoint has all deliveries.
    pub(super) fn clear(&mut self) {
        self.deliveries.clear();
        self.bytes = 0;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.deliveries.is_empty()
    }

    /// Whether a cascade must wait until a completed checkpoint has all deliveries.
    pub(super) fn obstructs(&self, batch: &CascadeBatch) -> bool {
        self.deliveries.iter().any(|delivery| match &delivery.event {
            RecentEvent::Rows(_) => false,
            RecentEvent::Cascade(earlier) => batch.may_be_undone_by(earlier),
            RecentEvent::Forgotten => true,
        })
    }

    fn newest_first(&self) -> impl Iterator<Item = &RecentBatch> {
        self.deliveries
            .iter()
            .rev()
            .filter_map(|delivery| match &delivery.event {
                RecentEvent::Rows(batch) => Some(batch),
                RecentEvent::Cascade(_) | RecentEvent::Forgotten => None,
            })
    }

    /// What a cascade does to the newest row of each key.
    pub(super) fn changes(&self, cascade: &CascadeBatch) -> Result<Vec<RecentBatch>, ArrowError> {
        let reached = self.newest_first().map(|batch| cascade.reached(&batch.rows));
        let reached: Vec<Vec<bool>> = reached.collect::<Result<_, _>>()?;
        let mut unvisited = BTreeSet::new();
        for (batch, reached) in self.newest_first().zip(&reached) {
            unvisited.extend(selection(&batch.keys, reached));
        }
        let mut all = Vec::new();
        for (batch, mut selected) in self.newest_first().zip(reached) {
            for row in (0..selected.len()).rev() {
                let is_newest = unvisited.remove(&batch.keys[row]);
                selected[row] &= is_newest && batch.kinds[row].is_accumulate();
            }
            if selected.contains(&true) {
                let changes = cascade.changes(&batch.rows, &selected)?;
                all.push(RecentBatch {
                    rows: changes.batch,
                    kinds: changes.kinds.unwrap_or_default(),
                    keys: selection(&batch.keys, &selected).collect(),
                    key_hashes: selection(&batch.key_hashes, &selected).collect(),
                });
            }
        }
        Ok(all)
    }

    /// Leaves the hashes of those keys that have no recent row. A sink may have an outdated row of the others.
    pub(super) fn remove_recent(&self, key_hashes: &mut Vec<u64>) {
        let mut written: BTreeSet<u64> = key_hashes.iter().copied().collect();
        for hash in self.newest_first().flat_map(|batch| &batch.key_hashes) {
            written.remove(hash);
        }
        key_hashes.retain(|hash| written.contains(hash));
    }
}

fn selection(values: &[u64], selected: &[bool]) -> impl Iterator<Item = u64> {
    let pairs = values.iter().zip(selected);
    pairs.filter_map(|(value, is_selected)| is_selected.then_some(*value))
}
