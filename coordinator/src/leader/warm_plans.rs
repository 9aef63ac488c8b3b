//! Keeps the plans of running jobs in every coordinator's cache. A new leader would otherwise plan all jobs before it adopts
//! them, and take the processors from the writes that have waited for its election.

use super::log::ReplicatedLog;
use super::ports::TopologyPlanner;
use holdfast_machine::state::JobStatus;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// Plans each revision of a running job once, one job at a time.
pub async fn warm_plans(log: &dyn ReplicatedLog, planner: &dyn TopologyPlanner) -> Infallible {
    let mut planned = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let state = log.state();
        planned.retain(|id, _| state.jobs.contains_key(id));
        for job in state.jobs.values().filter(|job| job.status == JobStatus::Running) {
            if planned.insert(job.id, job.revision) != Some(job.revision) {
                // An error is not cached. A leader plans the job again, and reports it.
                let _ = planner.shape(job).await;
            }
        }
    }
}
