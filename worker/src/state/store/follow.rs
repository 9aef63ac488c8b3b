//! The changes that a hot standby makes to its store. All its records are those of complete checkpoints.

use super::RecordStore;
use super::layers::Layers;
use super::segment::Segment;
use super::timers::Timers;
use crate::state::StateError;

impl RecordStore {
    /// Adds what later checkpoints have changed in a key group, tombstones included.
    pub fn push_confirmed(&mut self, group: u32, mut changes: Segment) -> Result<(), StateError> {
        let index = self.index_of(group)?;
        self.rows.add_confirmed(group, std::mem::take(&mut changes.pages));
        if changes.data().is_empty() {
            return self.spill_pages();
        }
        self.change(index, |layers, _| layers.push_confirmed(changes));
        self.added(index)
    }

    /// Replaces all records of a key group. The new ones have no tombstones.
    pub fn replace_group(&mut self, group: u32, mut records: Segment) -> Result<(), StateError> {
        let index = self.index_of(group)?;
        self.rows.clear(group);
        self.rows.add_confirmed(group, std::mem::take(&mut records.pages));
        self.spill_pages()?;
        let is_spilled = self.layers[index].is_spilled;
        self.change(index, |layers, _| {
            *layers = Layers::default();
            layers.is_spilled = is_spilled;
        });
        if !is_spilled {
            return self.push_confirmed(group, records);
        }
        self.guarded(|store| match &mut store.spill {
            Some(spill) => spill.replace_group(group, records.data()),
            None => Ok(()),
        })
    }

    pub fn timers_mut(&mut self) -> &mut Timers {
        &mut self.timers
    }

    /// Whether a change has failed halfway.
    pub fn is_broken(&self) -> bool {
        self.is_broken
    }
}
