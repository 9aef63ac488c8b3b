//! Turns the stored changes of a source's splits into the splits, for workers and for the leader.

use crate::snapshot::{ObjectRef, OperatorState, SplitEntries, SplitState};
use bytes::Bytes;
use prost::{DecodeError, Message};
use std::collections::BTreeMap;

impl SplitEntries {
    /// The splits that remain if these entries follow the encoded `older` ones, of which the oldest come first.
    ///
    /// # Errors
    /// If some cannot be decoded.
    pub fn merged_with(self, older: impl IntoIterator<Item = Bytes>) -> Result<Vec<SplitState>, DecodeError> {
        let mut by_number = BTreeMap::new();
        for changes in older.into_iter().map(Self::decode).chain([Ok(self)]) {
            by_number.extend(
                changes?
                    .entries
                    .into_iter()
                    .map(|entry| (entry.number, entry.splits)),
            );
        }
        Ok(by_number.into_values().flatten().collect())
    }
}

impl OperatorState {
    /// Takes out the objects that hold splits, with the entries that follow them. See [`SplitEntries::merged_with`].
    pub fn take_stored_splits(&mut self) -> Option<(Vec<ObjectRef>, SplitEntries)> {
        let recent = self.recent_splits.take()?;
        let objects = self
            .objects
            .drain(..)
            .map(|keyed| keyed.object.unwrap_or_default());
        Some((objects.collect(), recent))
    }
}
