//! What the last entries have changed, so that the leader visits only that.
//!
//! This is a hint for readers in the same process. It is not replicated, and snapshots, digests and comparisons leave it out.

use holdfast_common::JobId;
use std::collections::VecDeque;

/// A reader that misses more changes than this visits everything, which then costs little for each of them.
const CHANGES_MAX: usize = 1024;

/// A part of the state that an entry may have changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateChange {
    /// A job, which may also be new or gone.
    Job(JobId),
    /// The registered workers.
    Workers,
    /// The blocked workers.
    Blocks,
    /// All of these, or the feature level.
    Everything,
}

/// The last changes of a state's jobs, workers and blocks.
#[derive(Debug, Clone, Default)]
pub struct RecentChanges {
    count: u64,
    /// Oldest first.
    kept: VecDeque<StateChange>,
}

impl RecentChanges {
    pub(crate) fn record(&mut self, change: StateChange) {
        if self.kept.len() == CHANGES_MAX {
            self.kept.pop_front();
        }
        self.kept.push_back(change);
        self.count += 1;
    }

    /// How many there have been since the state was created or read from a snapshot.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The changes since [`Self::count`] returned `count`, or [`StateChange::Everything`] if some are no longer kept.
    pub fn since(&self, count: u64) -> impl Iterator<Item = StateChange> {
        let missed = self.count.checked_sub(count);
        let first = missed.and_then(|missed| self.kept.len().checked_sub(usize::try_from(missed).ok()?));
        let known = self.kept.range(first.unwrap_or(self.kept.len())..).copied();
        known.chain(first.is_none().then_some(StateChange::Everything))
    }
}

/// States are equal whichever way they came about.
impl PartialEq for RecentChanges {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for RecentChanges {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_gets_what_it_has_missed_or_else_everything() {
        let job = |id: u128| StateChange::Job(JobId(id));
        let mut changes = RecentChanges::default();
        (0..1030).for_each(|id| changes.record(job(id)));
        let since = |count| changes.since(count).collect::<Vec<_>>();
        assert!(since(changes.count()).is_empty());
        assert_eq!(since(1028), [job(1028), job(1029)]);
        assert_eq!(since(6).len(), CHANGES_MAX);
        assert_eq!(since(5), [StateChange::Everything]);
        assert_eq!(since(1031), [StateChange::Everything]);
    }
}
