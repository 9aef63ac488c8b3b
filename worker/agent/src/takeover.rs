//! Stops the tasks of a leaderless worker once `holdfast recover` has moved its jobs to a cluster that it cannot reach. Sinks
//! without transactions would otherwise keep writing beside their successors.

use super::actor::{Agent, BackgroundResult};
use holdfast_common::{ClusterId, LeaderEpoch, generation, layout};

impl Agent {
    /// Looks into snapshot storage, if there are tasks to stop.
    pub(super) fn check_takeover(&mut self, cluster: Option<ClusterId>) {
        let Some(cluster) =
            cluster.filter(|_| !self.is_checking_takeover && !self.fencing.running().is_empty())
        else {
            return;
        };
        self.is_checking_takeover = true;
        let next = generation::of(self.fencing.epoch().0).saturating_add(1);
        let store = self.store.clone();
        self.tasks.spawn(async move {
            let exists = store.exists(&layout::takeover(cluster, next)).await == Ok(true);
            BackgroundResult::Takeover(exists.then(|| LeaderEpoch(generation::number(next, 0))))
        });
    }

    /// `successor` is below all epochs of the new cluster, and above all of the old one.
    pub(super) fn takeover_found(&mut self, successor: Option<LeaderEpoch>) {
        self.is_checking_takeover = false;
        let Some(epoch) = successor.filter(|epoch| *epoch > self.fencing.epoch()) else {
            return;
        };
        tracing::error!(
            "`holdfast recover` has moved this worker's jobs to another cluster; cancelling its tasks"
        );
        for (job, attempt) in self.fencing.running() {
            if let Err(error) = self.cancel(epoch.0, &job.to_bytes(), attempt) {
                tracing::warn!(%job, %error, "failed to cancel an attempt");
            }
        }
    }
}
