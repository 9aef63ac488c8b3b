//! The newest batches, which every coordinator keeps. A gateway that changes to a new leader gets those that it has missed.

use holdfast_machine::AppliedBatch;
use holdfast_proto::zookeeper as pb;
use holdfast_tree::DataTree;
use std::collections::VecDeque;
use std::sync::Arc;

/// Seconds of writes under full load. A gateway that is further behind gets the whole tree, and drops its clients.
const BYTES_MAX: usize = 16 << 20;
/// At least so many of the largest requests are kept.
const LARGEST_REQUESTS_MIN: usize = 16;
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
    /// Shared with each [`TreeTransfer`].
    transfers: Arc<()>,
}

/// While a gateway is sent the whole tree and catches up, as many more bytes of batches are kept as the tree has. Otherwise a
/// large tree under writes would be out of date whenever it has arrived.
pub(super) struct TreeTransfer {
    _counted: Arc<()>,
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
        let largest_bytes = self.tree.limits().request_bytes_max;
        let mut bytes_max = BYTES_MAX.max(largest_bytes.saturating_mul(LARGEST_REQUESTS_MIN));
        if Arc::strong_count(&self.transfers) > 1 {
            bytes_max += usize::try_from(self.tree.stats().bytes).unwrap_or(0);
        }
        while self.bytes > bytes_max
            && let Some(oldest) = self.batches.pop_front()
        {
            self.bytes -= oldest.logged.batch.len() + OVERHEAD_BYTES;
        }
    }

    pub(super) fn begin_transfer(&self) -> (DataTree, TreeTransfer) {
        let _counted = Arc::clone(&self.transfers);
        (self.tree.clone(), TreeTransfer { _counted })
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

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;

    /// Adds a node of one megabyte.
    fn grow(history: &mut BatchHistory) {
        let node = pb::NodeRecord {
            path: format!("/{}", history.tree.position()),
            data: Some(vec![0; 1_000_000].into()),
            acl: holdfast_tree::acl::open_acl(),
            ..pb::NodeRecord::default()
        };
        let kind = Some(pb::operation::Kind::ImportNodes(pb::ImportNodes {
            nodes: vec![node],
            zxid: 0,
        }));
        let submission = pb::Submission {
            operations: vec![pb::Operation { kind }],
            ..pb::Submission::default()
        };
        let batch = pb::Batch {
            submissions: vec![submission],
        }
        .encode_to_vec()
        .into();
        let mut tree = history.tree.clone();
        let outcome = tree.apply(&batch, 0);
        history.push(&AppliedBatch {
            tree,
            now_ms: 0,
            batch,
            outcome,
        });
    }

    #[test]
    fn the_batches_after_a_tree_are_kept_while_it_is_sent() {
        let mut history = BatchHistory::default();
        let (tree, transfer) = history.begin_transfer();
        (0..20).for_each(|_| grow(&mut history));
        assert_eq!(
            history.after(tree.position(), 100).map(|batches| batches.len()),
            Some(20)
        );
        drop(transfer);
        grow(&mut history);
        assert!(history.after(tree.position(), 100).is_none());
    }
}
