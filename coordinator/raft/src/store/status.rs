//! What the rest of the crate sees of the log's recent writes. Unlike the log itself, it keeps no file open.

use super::SyncTimer;
use crate::timing::VoteChange;
use crate::types::Vote;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::time::Instant;

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct LogStatus {
    vote: Arc<Mutex<Option<(Vote, VoteChange)>>>,
    syncs: Arc<SyncTimer>,
}

impl LogStatus {
    pub(crate) fn syncs(&self) -> &Arc<SyncTimer> {
        &self.syncs
    }

    /// The last vote since the start. The one on disk may be missing its flag `committed`.
    pub(super) fn vote(&self) -> Option<Vote> {
        self.vote.lock().map(|(vote, _)| vote)
    }

    pub(crate) fn last_vote_change(&self) -> Option<VoteChange> {
        self.vote.lock().map(|(_, change)| change)
    }

    pub(super) fn set_vote(&self, vote: Vote) {
        let mut current = self.vote.lock();
        let elections = match *current {
            _ if vote.committed => 0,
            Some((last, change)) if last.leader_id.term == vote.leader_id.term => change.elections.max(1),
            Some((_, change)) => change.elections.saturating_add(1),
            None => 1,
        };
        let at = Instant::now();
        *current = Some((vote, VoteChange { at, elections }));
    }
}
