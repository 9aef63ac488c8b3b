//! Waits while the job of `drill --state` fills its state.

use super::cluster::Cluster;
use super::state::KeyedState;
use crate::exit::Failure;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Between two looks at the job.
const LOOK: Duration = Duration::from_millis(200);
/// Between two reports of how far it is.
const REPORT: Duration = Duration::from_secs(5);

/// Waits until the job has read all keys, and a checkpoint has them. Its numbered rows come at `load` rows per second.
///
/// # Errors
/// If the job ends or stands still, or gets no further within `timeout`.
pub async fn wait(
    cluster: &Cluster,
    id: &str,
    KeyedState { keys }: KeyedState,
    load: u64,
    timeout: Duration,
) -> Result<(), Failure> {
    say!("filling the state with {keys} keys");
    let (mut read, mut grown_at, mut reported_at) = (0, Instant::now(), Instant::now());
    let mut filled_ms = None;
    loop {
        let job = cluster.job(id).await?;
        if job.end_time > 0 || job.blocked.is_some() || grown_at.elapsed() > timeout {
            let reason = cluster.exception(id).await;
            return Err(Failure::error(format!(
                "the job is {} and has no checkpoint of its {keys} keys, of which it has read about {}: {}; try a smaller \
                 --state",
                job.state,
                read.min(keys),
                reason.as_deref().unwrap_or("no task has failed")
            )));
        }
        // Only the source that fills the state ever finishes.
        if job.vertices.iter().any(|vertex| vertex.status == "FINISHED") {
            let filled_ms = *filled_ms.get_or_insert(job.now);
            let newest = cluster.checkpoints(id).await?.latest.completed;
            if newest.is_some_and(|newest| newest.trigger_timestamp.cast_signed() > filled_ms) {
                return Ok(());
            }
        }
        let numbered = load * job.duration.max(0).unsigned_abs() / 1000;
        if job.records_in > read + numbered {
            (read, grown_at) = (job.records_in - numbered, Instant::now());
        }
        if reported_at.elapsed() > REPORT {
            reported_at = Instant::now();
            say!("{} % filled", (read * 100 / keys).min(100));
        }
        sleep(LOOK).await;
    }
}
