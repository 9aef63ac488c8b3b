//! A worker without a leader runs its tasks on, unless `holdfast recover` has moved its jobs to a cluster that it does not
//! reach. Sinks without transactions would then write beside their successors for ever.

use super::actor::{Agent, BackgroundResult};
use holdfast_common::{ClusterId, LeaderEpoch, generation, layout};

impl Agent {
    /// Looks into snapshot storage, if there are tasks to stop.
    pub(super) fn look_for_takeover(&mut self, cluster: Option<ClusterId>) {
        let Some(cluster) = cluster.filter(|_| !self.looks_for_takeover && !self.ledger.running().is_empty())
        else {
            return;
        };
        self.looks_for_takeover = true;
        let next = generation::of(self.ledger.epoch().0).saturating_add(1);
        let store = self.store.clone();
        self.tasks.spawn(async move {
            let exists = store.exists(&layout::takeover(cluster, next)).await == Ok(true);
            BackgroundResult::Takeover(exists.then(|| LeaderEpoch(generation::number(next, 0))))
        });
    }

    /// `successor` is below all epochs of the new cluster, and above all of the old one.
    pub(super) fn takeover_found(&mut self, successor: Option<LeaderEpoch>) {
        self.looks_for_takeover = false;
        let Some(epoch) = successor.filter(|epoch| *epoch > self.ledger.epoch()) else {
            return;
        };
        tracing::error!("`holdfast recover` has moved this worker's jobs to another cluster; its tasks stop");
        for (job, attempt) in self.ledger.running() {
            if let Err(error) = self.cancel(epoch.0, &job.to_bytes(), attempt) {
                tracing::warn!(%job, %error, "an attempt was not stopped");
            }
        }
    }
}
