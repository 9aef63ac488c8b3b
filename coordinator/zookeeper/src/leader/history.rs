//! The newest batches, which every coordinator keeps. A gateway that changes to a new leader gets those that it has missed.

use holdfast_machine::AppliedBatch;
use holdfast_proto::zookeeper as pb;
use holdfast_tree::DataTree;
use std::collections::VecDeque;

/// Seconds of writes under full load. A gateway that is further behind gets the whole tree, and drops its clients.
const BYTES_MAX: usize = 16 << 20;
/// What a batch takes beside its bytes.
const OVERHEAD_BYTES: usize = 256;

struct KeptBatch {
    /// Of the tree that it was applied to.
    digest_before: u64,
    logged: pb::LoggedBatch,
}

#[derive(Default)]
pub(super) struct BatchHistory {
    /// After the last batch.
    pub(super) tree: DataTree,
    batches: VecDeque<KeptBatch>,
    bytes: usize,
}

impl BatchHistory {
    pub(super) fn starting_at(tree: DataTree) -> Self {
        Self {
            tree,
            ..Self::default()
        }
    }

    pub(super) fn push(&mut self, applied: &AppliedBatch) {
        let logged = pb::LoggedBatch {
            now_ms: applied.now_ms,
            batch: applied.batch.clone(),
        };
        self.bytes += logged.batch.len() + OVERHEAD_BYTES;
        self.batches.push_back(KeptBatch {
            digest_before: self.tree.digest(),
            logged,
        });
        self.tree = applied.tree.clone();
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.batches.pop_front()
        {
            self.bytes -= oldest.logged.batch.len() + OVERHEAD_BYTES;
        }
    }

    fn index_after(&self, position: u64) -> Option<usize> {
        let behind = usize::try_from(self.tree.position().checked_sub(position)?).ok()?;
        self.batches.len().checked_sub(behind)
    }

    /// Whether the batches from that tree on are kept. The digest tells the tree of an earlier cluster from this one's.
    pub(super) fn continues(&self, from: &pb::Subscription) -> bool {
        let digest_at = |index: usize| {
            self.batches
                .get(index)
                .map_or(self.tree.digest(), |kept| kept.digest_before)
        };
        self.index_after(from.position).map(digest_at) == Some(from.digest)
    }

    /// Up to `count` batches after this position; `None` if the first of them is not kept.
    pub(super) fn after(&self, position: u64, count: usize) -> Option<Vec<pb::LoggedBatch>> {
        let kept = self.batches.range(self.index_after(position)?..);
        Some(kept.take(count).map(|kept| kept.logged.clone()).collect())
    }
}
