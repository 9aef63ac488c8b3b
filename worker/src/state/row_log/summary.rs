//! What a checkpoint holds of a row log beside its pages, so that a restore can append and collect without reading them. This
//! is a stored format, and empty if the table has never had a page:
//!
//! ```text
//! summary = number of the next page  first key group  (percent of garbage (u8))*
//! ```
//!
//! Numbers are [trimmed](StateWriter::trimmed).

use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use std::collections::BTreeMap;
use std::ops::Range;

/// The summary of one subtask's row log, or of several.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RowLogSummary {
    /// No page has this number or a greater one.
    pub(super) next_page: u64,
    /// By key group.
    garbage_percents: BTreeMap<u32, u8>,
}

impl RowLogSummary {
    pub(super) fn new(next_page: u64, groups: Range<u32>, percent_of: impl Fn(u32) -> usize) -> Self {
        let groups = if next_page > 0 { groups } else { 0..0 };
        Self {
            next_page,
            garbage_percents: groups
                .map(|group| (group, percent_of(group).min(100) as u8))
                .collect(),
        }
    }

    /// It is 100 if it is not known, so that a collection measures it.
    pub(super) fn garbage_percent(&self, group: u32) -> usize {
        self.garbage_percents
            .get(&group)
            .map_or(100, |percent| usize::from(*percent))
    }

    /// An update has let values expire, which released no rows.
    pub fn forget_garbage(&mut self) {
        self.garbage_percents.clear();
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = StateWriter::default();
        if let Some((first_group, _)) = self.garbage_percents.first_key_value() {
            out.trimmed(self.next_page);
            out.trimmed((*first_group).into());
            out.out.extend(self.garbage_percents.values());
        }
        out.out
    }

    /// Adds the encoded summary of a former subtask.
    ///
    /// # Errors
    /// If the bytes are corrupt.
    pub fn add(&mut self, bytes: &[u8]) -> Result<(), StateError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let mut from = StateReader::new(bytes);
        self.next_page = self.next_page.max(from.trimmed()?);
        let groups = from.trimmed()? as u32..u32::MAX;
        let percents = from.take(from.remaining())?;
        self.garbage_percents.extend(groups.zip(percents.iter().copied()));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_summaries_of_two_subtasks_add_up() {
        let percent_of = |group: u32| 40 * group as usize;
        let [first, second] = [(7, 0..2), (0x0105, 2..4)]
            .map(|(next, groups)| RowLogSummary::new(next, groups, percent_of).encode());
        assert_eq!(second, [2, 5, 1, 1, 2, 80, 100]);
        let mut both = RowLogSummary::default();
        [second, first].iter().for_each(|bytes| both.add(bytes).unwrap());
        assert_eq!(both, RowLogSummary::new(0x0105, 0..4, percent_of));
        assert!(RowLogSummary::new(0, 0..4, percent_of).encode().is_empty());
    }
}
