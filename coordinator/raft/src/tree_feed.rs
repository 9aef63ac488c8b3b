//! The feed of ZooKeeper's data tree: every coordinator tells its subscribers of each batch that it applies, since their
//! clients wait for replies and watch events whoever has proposed the entry.

use holdfast_machine::AppliedBatch;
use holdfast_tree::DataTree;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;

/// Written by the state machine, which it never makes wait.
#[derive(Default)]
pub(crate) struct TreeFeed {
    subscriptions: Mutex<TreeSubscriptions>,
    has_sessions: Arc<AtomicBool>,
}

/// Under one lock, so that a new subscriber's first batch is the one after its tree.
#[derive(Default)]
struct TreeSubscriptions {
    /// After the last batch that was sent.
    tree: DataTree,
    senders: Vec<mpsc::Sender<Arc<AppliedBatch>>>,
}

impl TreeFeed {
    /// See [`crate::RaftHandle::subscribe_tree`].
    pub(crate) fn subscribe(&self, capacity: usize) -> (DataTree, mpsc::Receiver<Arc<AppliedBatch>>) {
        let (sender, receiver) = mpsc::channel(capacity.max(1));
        let mut subscriptions = self.subscriptions.lock();
        subscriptions.senders.retain(|sender| !sender.is_closed());
        subscriptions.senders.push(sender);
        (subscriptions.tree.clone(), receiver)
    }

    /// Sends a batch. A subscriber without room for it is dropped, which closes its channel.
    pub(crate) fn send(&self, batch: AppliedBatch) {
        let batch = Arc::new(batch);
        let mut subscriptions = self.subscriptions.lock();
        self.set_tree(&mut subscriptions, &batch.tree);
        subscriptions
            .senders
            .retain(|sender| sender.try_send(Arc::clone(&batch)).is_ok());
    }

    /// The tree has changed without batches, by a snapshot. Closes every channel.
    pub(crate) fn reset(&self, tree: &DataTree) {
        let mut subscriptions = self.subscriptions.lock();
        self.set_tree(&mut subscriptions, tree);
        subscriptions.senders.clear();
    }

    /// A flag that is set while the tree has sessions.
    pub(crate) fn has_sessions(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.has_sessions)
    }

    fn set_tree(&self, subscriptions: &mut TreeSubscriptions, tree: &DataTree) {
        subscriptions.tree = tree.clone();
        self.has_sessions
            .store(tree.stats().sessions > 0, Ordering::Relaxed);
    }
}
