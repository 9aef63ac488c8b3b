//! Deletes the checkpoints that cancelled jobs keep by default, once they have expired.

use super::damage::cluster_of;
use super::leftovers::{DeleteQuery, delete_job};
use super::{Api, ApiError};
use holdfast_common::JobId;
use holdfast_common::clock::{UnixMillis, millis};
use holdfast_common::limits::{CANCELLED_STATE_AGE_MAX, ENDED_JOBS_MAX};
use holdfast_machine::state::{Job, State};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(60);

/// Deletes expired checkpoints while this coordinator leads, for as long as it is polled.
pub(super) async fn expire_checkpoints(api: Arc<Api>) {
    let leadership = api.deps.handle.watch_leadership();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let is_leader = leadership.borrow().is_leader;
        if is_leader && let Err(error) = expire(&api).await {
            tracing::warn!(
                ?error,
                "failed to delete the checkpoints of a cancelled job; retrying"
            );
        }
    }
}

async fn expire(api: &Api) -> Result<(), ApiError> {
    let due = expired(&api.deps.handle.state(), api.deps.clock.now_ms());
    for job in due {
        let deleted = delete_job(api, cluster_of(&api.moment())?, job, DeleteQuery::default()).await?;
        if deleted.kept_because.is_none() {
            tracing::info!(%job, bytes = deleted.bytes, "deleted the expired checkpoints of a cancelled job");
        }
    }
    Ok(())
}

/// Only the last cancelled job of each name keeps its checkpoints, or of each script without a name. They go well before the
/// cluster forgets the job.
fn expired(state: &State, now_ms: UnixMillis) -> Vec<JobId> {
    let jobs = state.jobs.values().map(Arc::as_ref);
    let mut ended: Vec<&Job> = jobs.filter(|job| job.status.is_terminal()).collect();
    ended.sort_by_key(|job| Reverse(job.status_ms));
    let remembered = state.last_jobs();
    let mut names = BTreeSet::new();
    let mut expired = Vec::new();
    for (later_count, job) in ended.into_iter().enumerate() {
        if !job.retains_by_default() || job.latest_restorable().is_none() {
            continue;
        }
        let is_last_of_name = names.insert((&job.name, (!job.is_named()).then_some(&job.sql)));
        let is_old = now_ms.saturating_sub(job.status_ms) >= millis(CANCELLED_STATE_AGE_MAX)
            || (later_count >= ENDED_JOBS_MAX / 2 && !remembered.contains(&job.id));
        if (is_old || !is_last_of_name) && !job.owes_last_commit && state.reason_to_keep(job.id).is_none() {
            expired.push(job.id);
        }
    }
    expired
}

#[cfg(test)]
mod tests {
    use super::super::view::fixture;
    use super::*;
    use holdfast_common::config::options::CHECKPOINT_RETENTION;
    use holdfast_machine::state::JobStatus;

    #[test]
    fn the_last_cancelled_job_of_a_name_keeps_its_checkpoint_for_a_week() {
        let (mut state, _) = fixture::running();
        for (id, name, status, retention) in [
            (1001, "a", JobStatus::Canceled, None),
            (1002, "a", JobStatus::Canceled, None),
            (1003, "b", JobStatus::Canceled, None),
            (1004, "a", JobStatus::Canceled, Some("RETAIN_ON_CANCELLATION")),
            (1005, "a", JobStatus::Failed, None),
        ] {
            let mut job = Job::clone(&state.jobs[&fixture::JOB]);
            assert!(job.latest_restorable().is_some_and(|last| last.is_committed()));
            job.id = JobId(id);
            job.name = name.to_owned();
            job.status = status;
            job.status_ms = id as u64;
            job.owes_last_commit = false;
            let key = CHECKPOINT_RETENTION.info.key;
            job.settings
                .extend(retention.map(|value| (key.to_owned(), value.to_owned())));
            state.jobs.insert(job.id, Arc::new(job));
        }
        let week_ms = 7 * 24 * 3_600_000;
        assert_eq!(expired(&state, week_ms), [JobId(1001)]);
        assert_eq!(expired(&state, week_ms + 1003), [1003, 1002, 1001].map(JobId));
    }
}
