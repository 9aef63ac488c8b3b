//! The checkpoints that a job has completed. REST lists only the last ten, and a fault can outlast those.

use crate::cluster::DrillCluster;
use holdfast_rest::client::RestError;
use holdfast_rest::model::CheckpointStatistics;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Between two requests. The built-in job's interval is at least a second, so no checkpoint is missed.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// When each checkpoint ended, by the time of its trigger. Both are Unix milliseconds.
#[derive(Default)]
pub struct CompletedCheckpoints(Mutex<BTreeMap<i64, i64>>);

impl CompletedCheckpoints {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<i64, i64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the checkpoints that the cluster lists now.
    pub async fn refresh(&self, cluster: &DrillCluster, job: &str) -> Result<(), RestError> {
        self.add(&cluster.checkpoints(job).await?);
        Ok(())
    }

    /// Adds the checkpoints of one response.
    pub fn add(&self, listed: &CheckpointStatistics) {
        let completed = listed.history.iter().filter(|one| one.status == "COMPLETED");
        let times = completed.map(|one| (one.trigger_timestamp.cast_signed(), one.latest_ack_timestamp));
        let mut known = self.lock();
        for (trigger_ms, ended_ms) in times {
            known.entry(trigger_ms).or_insert(ended_ms);
        }
    }

    /// When each checkpoint ended.
    pub fn ends(&self) -> Vec<i64> {
        self.lock().values().copied().collect()
    }

    /// Refreshes the list again and again. Requests fail during some faults, and a later one makes up for that.
    pub async fn follow(&self, cluster: &DrillCluster, job: &str) -> Infallible {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let _ = self.refresh(cluster, job).await;
        }
    }

    /// When the first checkpoint ended that was triggered after `from_ms`.
    pub fn first_after(&self, from_ms: i64) -> Option<i64> {
        self.lock()
            .range(from_ms + 1..)
            .next()
            .map(|(_, ended_ms)| *ended_ms)
    }

    /// Forgets the checkpoints of earlier faults.
    pub fn forget(&self) {
        self.lock().clear();
    }
}
