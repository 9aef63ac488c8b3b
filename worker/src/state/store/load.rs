//! Moves the key groups that a [`StateLoader`] has read into the store: into memory, or in small steps into the spill store.

use super::RecordStore;
use crate::state::StateError;
use crate::state::crash_points;
use crate::state::runs::loader::{LoadedGroup, StateLoader};
use crate::state::store::overflow::Overflow;
use crate::state::store::timers::Timer;
use holdfast_common::inject::points;
use holdfast_common::limits::BATCH_ROWS;

/// Loaded records that go to a spill store in one step. They take a few milliseconds.
const ARRIVING_RECORDS: usize = if cfg!(test) { 2 } else { 2048 };
/// So many more go for each lookup in the checkpoint, which costs about as much. A load so ends under a backlog too.
const ARRIVING_RECORDS_PER_LOOKUP: usize = 4;

impl RecordStore {
    /// A loaded key group stays in memory if it fits, unless newer records are in the spill store.
    pub(super) fn add_loaded(&mut self, mut loaded: LoadedGroup) -> Result<(), StateError> {
        let index = self.index_of(loaded.group)?;
        self.rows
            .add_confirmed(loaded.group, std::mem::take(&mut loaded.segment.pages));
        self.spill_pages()?;
        let fits = |bytes_max| self.bytes + loaded.segment.bytes() <= bytes_max;
        if self.layers[index].is_spilled || !self.segment_bytes_max().is_none_or(fits) {
            self.arriving.push_back(loaded);
            return Ok(());
        }
        if !loaded.segment.data().is_empty() {
            self.change(index, |layers, _| layers.push_restored(loaded.segment));
        }
        self.end_loading(index, loaded.timers)
    }

    /// Writes the next few loaded records to the spill store. Until their key group is there whole, lookups also ask the
    /// checkpoint.
    pub(super) fn write_arriving(&mut self) -> Result<(), StateError> {
        // A task that has started has better things to do than to wait for the spill store.
        let is_lazy = self.loader.as_ref().is_some_and(StateLoader::is_lazy);
        if is_lazy && self.spill.as_ref().is_some_and(Overflow::is_behind) {
            return Ok(());
        }
        let Some(loaded) = self.arriving.pop_front() else {
            return Ok(());
        };
        let index = self.index_of(loaded.group)?;
        let lookups = std::mem::take(&mut self.storage_lookups).min(BATCH_ROWS);
        let count = ARRIVING_RECORDS + ARRIVING_RECORDS_PER_LOOKUP * lookups;
        let (layers, data) = (&mut self.layers[index], loaded.segment.data());
        if let Some(spill) = &mut self.spill {
            self.arrived_bytes +=
                spill.add_restored(&data[self.arrived_bytes..], count, layers.is_spilled)?;
        }
        if self.arrived_bytes < data.len() {
            self.arriving.push_front(loaded);
            return Ok(());
        }
        layers.is_spilled |= std::mem::take(&mut self.arrived_bytes) > 0;
        self.end_loading(index, loaded.timers)
    }

    fn end_loading(&mut self, index: usize, timers: Vec<Timer>) -> Result<(), StateError> {
        debug_assert!(self.layers[index].is_in_storage, "a key group is loaded twice");
        self.layers[index].is_in_storage = false;
        timers
            .into_iter()
            .for_each(|timer| self.timers.push_restored(timer));
        self.groups_in_storage -= 1;
        self.loader.take_if(|_| self.groups_in_storage == 0);
        if self.is_loading() {
            crash_points::pass_often(points::STATE_LOAD_BETWEEN)?;
        } else {
            let (first_group, groups) = (self.first_group, self.layers.len());
            tracing::info!(first_group, groups, "restored state is loaded");
        }
        self.added(index)
    }
}
